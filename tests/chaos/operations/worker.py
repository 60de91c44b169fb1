# SPDX-License-Identifier: BSD-3-Clause
"""A long-lived Python program that makes the library calls of one administrator.

It reads pickled requests from standard input, and writes a result or an exception for each.
"""

import faulthandler
import itertools
import operator
import os
import pickle
import re
import signal
import sys
import threading
import time
import traceback
from pathlib import Path

import copygate
from support.tools import run

from chaos.operations.content import BLOCK, decode, store
from gateway.api.copysets import Copysets
from gateway.api.recovery import recover_metadata
from gateway.base.session import Session
from gateway.core import Client


class Tools:
    """A request names a method of this object, such as "site.volumes.create"."""

    def __init__(self, mds, second_site, target, scratch):
        self._mds = mds
        self._scratch = Path(scratch)
        self._session = Session(mds)
        self.site = copygate.connect(mds)
        self.second = copygate.connect(second_site, identity="none")
        self.backups = self.site.backups(target)
        self.copysets = Copysets(self._session)
        self._held = {}

    def hold(self, name):
        self._held[name] = self.site.volumes.open(name, "r+b")

    def write_held(self, name, blocks):
        store(self._held[name], blocks)

    def release(self):
        while self._held:
            self._held.popitem()[1].close()

    def write(self, name, blocks):
        with self.site.volumes.open(name, "r+b") as file:
            store(file, blocks)

    def read(self, name):
        with self.site.volumes.open(name) as file:
            return decode(file)

    def read_as(self, identity, name):
        with (
            copygate.connect(self._mds, identity=identity) as site,
            site.volumes.open(name) as file,
        ):
            return decode(file)

    def read_replica(self, name):
        with self.second.volumes.open(name) as file:
            return decode(file)

    def read_export(self, name, **monitor):
        self.site.images.export_image(name, self._scratch, format="raw", overwrite=True, **monitor)
        return self._read_scratch()

    def read_backup(self, name):
        self.backups.export_image(name, self._scratch, format="raw", overwrite=True)
        return self._read_scratch()

    def read_lun(self, url):
        done = run("qemu-img", "convert", "-f", "raw", url, self._scratch, status=None)
        if done.returncode:
            raise copygate.UnavailableError(done.stderr.strip())
        return self._read_scratch()

    def _read_scratch(self):
        with self._scratch.open("rb") as file:
            return decode(file)

    def import_image(self, name, image, **options):
        with self._scratch.open("wb") as file:
            store(file, image.blocks)
            file.truncate(image.size)
        self.site.images.import_image(self._scratch, name, format="raw", **options)

    def destroy(self, site, path):
        """An earlier attempt may have left the volume in the recycle bin. The error says so."""
        volumes = getattr(self, site).volumes
        try:
            volumes.delete(path, permanent=True, with_snapshots=True)
        except copygate.BusyError as error:
            if not (number := re.search(r"--permanent --id (\d+)$", error.hint or "")):
                raise
            self.purge(site, path, int(number[1]))

    def purge(self, site, path, number):
        """An earlier attempt may have begun it."""
        try:
            getattr(self, site).volumes.delete(path, permanent=True, volume_id=number)
        except copygate.BusyError as error:
            if error.context.get("code") != "kFileUnderDeleting":
                raise

    def snapshot_group(self, first, second, label):
        self.site.snapshots.create_group(f"{first}@{label}", second)

    def can_write(self, name, offsets, seconds):
        try:
            with Client(self._mds, log_level=None) as client:
                volume = client.open_volume(name, io_timeout=seconds, open_timeout=seconds)
                for offset in offsets:
                    volume.pwrite(b"probe".ljust(BLOCK), offset)
        except copygate.UnavailableError:
            return False
        return True

    def recover_metadata(self, progress, cancel):
        def notice(text):
            print(text, file=sys.stderr, flush=True)
            progress(text)

        return recover_metadata(self._session, cancel=cancel, notice=notice)


class Interruption:
    """Ends one call in the way `how`: after `reports` progress reports, or else after `delay`."""

    def __init__(self, how, reports, delay):
        self.cancel = threading.Event()
        self._how, self._reports = how, reports
        self._count = itertools.count(1)
        self._timer = threading.Timer(0 if reports else delay, self._fire)

    def __enter__(self):
        signal.signal(signal.SIGINT, signal.default_int_handler)
        if not self._reports:
            self._timer.start()

    def __exit__(self, *_):
        signal.signal(signal.SIGINT, signal.SIG_IGN)

    def close(self):
        self._timer.cancel()
        if self._timer.is_alive():
            self._timer.join()

    def report(self):
        if next(self._count) == self._reports:
            self._fire()

    def _fire(self):
        if self._how == "cancel":
            self.cancel.set()
        elif self._how:
            os.kill(os.getpid(), {"ctrl-c": signal.SIGINT, "kill": signal.SIGKILL}[self._how])


def serve(tools, requests, replies):
    while requests.peek():
        call, args, kwargs, pause, stop = pickle.load(requests)  # noqa: S301 - from the campaign
        interruption = Interruption(*stop)
        pauses = iter([pause] * 4)

        def progress(_, interruption=interruption, pauses=pauses):
            interruption.report()
            time.sleep(next(pauses, 0))

        if pause is not None:
            kwargs |= {"progress": progress, "cancel": interruption.cancel}
        try:
            with interruption:
                reply = operator.attrgetter(call)(tools)(*args, **kwargs), None
        except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001 - the campaign judges it
            # As an interactive interpreter does. Garbage collection must not hide a leaked lock.
            sys.last_value = error
            reply = None, (type(error), str(error), traceback.format_exc())
        interruption.close()
        pickle.dump(reply, replies)
        replies.flush()


def main(*args):
    faulthandler.enable()
    faulthandler.register(signal.SIGUSR1)
    serve(Tools(*args), sys.stdin.buffer, sys.stdout.buffer)
    sys.exit()
