# SPDX-License-Identifier: BSD-3-Clause
"""What hosts do besides aligned reads and writes, and `iscsi list` with many exports."""

import contextlib
import itertools
import json
import os
from collections.abc import Iterator
from functools import partial

import iscsi
from everyday import MIB, Setting, per_second
from measure import Job
from qemu_img import Load, rate
from support.doors import PLUGINS
from support.iscsi_service import Iscsi
from support.libnbd import unix_uri
from support.process import Daemon, free_port, unix_accepts
from support.stack import Stack, temporary_stack
from support.tools import CLEAN_ENV, run
from support.waiting import wait_until
from targets import Target
from window import settle

from gateway.api.exports import Exports

_KIB, _GIB = 1 << 10, 1 << 30
_LIST = 256
"""Ranges in one UNMAP."""


@contextlib.contextmanager
def _lun(setting: Setting, size: int) -> Iterator[tuple[Stack, str]]:
    """The URL of an empty volume with three replicas."""
    with temporary_stack(setting.folder, replicas=3) as stack:
        stack.create_volume("disk", str(size))
        lun = ["--bstype", "copygate", "-b", "disk", "--bsopts", f"mds={stack.mds_address}"]
        tgtd = iscsi.Target("ours", lun, stack.folder, 31, tuned=True, ours=True).start()
        try:
            yield stack, tgtd.url
        finally:
            tgtd.kill()


def measure_map(setting: Setting) -> list[Target]:
    """Every eighth block has data, in a volume with three replicas and in a file."""
    size = (4 if setting.quick else 256) * MIB
    offsets, block = range(0, size, 32 * _KIB), os.urandom(4 * _KIB)

    def walk(uri: str) -> float:
        found = []
        words = ("qemu-img", "map", "-f", "raw", "--output=json", uri)
        speed = per_second(2 * len(offsets), lambda: found.append(run(*words, timeout=600).stdout))
        if (count := len(json.loads(found[0]))) != 2 * len(offsets):
            raise RuntimeError(f"{uri} has {count} extents, expected {2 * len(offsets)}")
        return speed

    with temporary_stack(setting.folder, replicas=3) as stack, contextlib.ExitStack() as running:
        stack.create_volume("disk", str(size))
        path, socket = stack.folder / "file", stack.sockets / "file"
        with (
            stack.new_session() as session,
            session.core() as core,
            core.open_volume("disk") as volume,
            path.open("wb") as file,
        ):
            file.truncate(size)
            for offset in offsets:
                volume.pwrite(block, offset)
                os.pwrite(file.fileno(), block, offset)
        words = ["nbdkit", "--foreground", "--unix", str(socket), "file", str(path)]
        log = stack.folder / "file.log"
        peer = Daemon("file plugin", words, log, lambda: unix_accepts(socket), env=CLEAN_ENV)
        running.callback(peer.start().kill)
        settle(stack.folder)
        found = []
        for door in PLUGINS:
            turns = (
                partial(walk, u) for u in (stack.gateway("disk", door=door).uri, unix_uri(socket))
            )
            what = f"qemu-img map, {door.capitalize()} plugin / file plugin"
            found.append(setting.compare(what, 0.3, "extents/s", *turns))
            stack.stop_gateways()
        return found


def measure_unmap(setting: Setting) -> list[Target]:
    """Each turn fills the LUN, and then unmaps every second range of 64 KiB."""
    size, program = (32 if setting.quick else 512) * MIB, iscsi.build_initiator(setting.build)
    with _lun(setting, size) as (stack, url):

        def unmap(ranges: int, depth: int) -> float:
            iscsi.run_load(program, [url], Job("write", "256k", 16, str(size)), {})
            settle(stack.folder)
            job = Job("unmap", f"{128 * ranges}k", depth, str(size))
            return ranges * iscsi.run_load(program, [url], job, {}, ranges).iops

        what = f"iSCSI, UNMAP of {_LIST} ranges / separate commands at depth 32"
        turns = partial(unmap, _LIST, 1), partial(unmap, 1, 32)
        return [setting.compare(what, 0.7, "ranges/s", *turns)]


def measure_misaligned(setting: Setting) -> list[Target]:
    """Overwrites at depth 16."""
    size_mib = 16 if setting.quick else 512
    with _lun(setting, (size_mib + 1) * MIB) as (stack, url):
        rate(url, Load(True, MIB, 8, size_mib + 1), stack.folder)
        stream = Load(True, 64 * _KIB, 16, 16 * size_mib, step=64 * _KIB)
        turns = (partial(rate, url, stream._replace(offset=at), stack.folder) for at in (512, 0))
        what = "iSCSI, 64 KiB stream shifted by 512 bytes / aligned"
        return [setting.compare(what, 0.7, "writes/s", *turns)]


def measure_new_segments(setting: Setting) -> list[Target]:
    """Each turn writes 4 KiB to GiBs that have no data yet, at depth 32."""
    count = 8 if setting.quick else 256
    size = count * _GIB * setting.rounds * 4  # rounds are added
    with _lun(setting, size) as (stack, url):
        with (path := stack.folder / "file").open("wb") as file:
            file.truncate(size)
        lun = ["--bstype", "rdwr", "-b", str(path), "--bsoflags", "direct:sync"]
        peer = iscsi.Target("file", lun, stack.folder, 32, tuned=True, ours=False).start()

        def write(url: str, offsets: Iterator[int]) -> float:
            return rate(url, Load(True, 4 * _KIB, 32, count, _GIB, next(offsets)), stack.folder)

        try:
            turns = (partial(write, u, itertools.count(0, count * _GIB)) for u in (url, peer.url))
            what = "iSCSI, first writes to new segments / tgtd on a sparse file"
            return [setting.compare(what, None, "writes/s", *turns)]
        finally:
            peer.kill()


def measure_iscsi_list(setting: Setting) -> list[Target]:
    """One gateway serves each volume as a target of its own."""
    count, portal = 5 if setting.quick else 200, f"127.0.0.1:{free_port()}"
    with (
        temporary_stack(setting.folder) as stack,
        stack.new_session() as session,
        contextlib.closing(Iscsi(stack)) as gateway,
    ):
        gateway.daemon.start()
        exports = Exports(session, gateway.folder)
        for number in range(count):
            stack.create_volume(f"disk{number}", "1G")
            exports.create(f"disk{number}", gateway=gateway.name, portals=[portal])

        def is_served() -> bool:
            return all(one.gateways[0].state == "serving" for one in exports.list().exports)

        wait_until(is_served, "all targets", interval=1)
        ours = partial(per_second, count, gateway.command, "list")
        volumes = partial(per_second, count, stack.copygate, "volume", "list")
        what = f"iscsi list with {count} exports / volume list"
        return [setting.compare(what, None, "lines/s", ours, volumes)]
