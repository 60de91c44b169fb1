# SPDX-License-Identifier: BSD-3-Clause
"""An iSCSI initiator and a mail server on the network of support.machines."""

import contextlib
import email
import email.policy
import itertools
import random
import threading

from aiosmtpd.controller import Controller

from support import scsi
from support.machines import HOST
from support.raw_iscsi import RawSession
from support.waiting import LIMIT_S, wait_until

BLOCKS, SECTORS = 256, 8
SIZE = 512 * SECTORS


class Load:
    """Reads, verifies and overwrites blocks. Like multipath, it repeats on the next portal."""

    def __init__(self, network, iqn, lun, portals):
        self.portals, self.writes = portals, 0
        self.active_portal = None
        """It has acknowledged the last write."""
        self._portal = None
        self._network, self._iqn, self._lun = network, iqn, lun
        self._model, self._session, self._error = {}, None, None
        self._stop, self._verify = threading.Event(), threading.Event()
        self._log_out = threading.Event()
        self._turns = itertools.count()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()

    def check(self):
        """Waits for new writes, and then reads all blocks that were ever written."""
        goal = self.writes + 10
        wait_until(lambda: self._error or self.writes >= goal, "iSCSI writes", limits=2)
        self._verify.set()
        wait_until(lambda: self._error or not self._verify.is_set(), "the verification", limits=2)
        assert self._error is None

    def log_out_when_refused(self):
        """The remedy for an outdated cache."""
        self._log_out.set()
        wait_until(lambda: self._error or not self._log_out.is_set(), "a refusal", limits=2)
        assert self._error is None, self._error

    def _run(self):
        self._network.move_thread_here()
        rng = random.Random(1)
        try:
            while not self._stop.wait(0.1):
                if self._verify.is_set():
                    for block in self._model:
                        self._compare(block)
                    self._verify.clear()
                block, data = rng.randrange(BLOCKS), rng.randbytes(SIZE)
                self._compare(block)
                self._execute(scsi.write10(block * SECTORS, SECTORS), data)
                self._model[block], self.active_portal = data, self._portal
                self.writes += 1
        except (AssertionError, InterruptedError) as error:
            self._error = error
        finally:
            self._disconnect()

    def _compare(self, block):
        found = self._execute(scsi.read10(block * SECTORS, SECTORS), in_length=SIZE)
        assert found == self._model.get(block, bytes(SIZE)), f"block {block} is wrong"

    def _execute(self, cdb, data=b"", in_length=0):
        while not self._stop.is_set():
            with contextlib.suppress(OSError):
                if self._session is None:
                    self._portal = self.portals[next(self._turns) % len(self.portals)]
                    self._session = RawSession(self._portal, self._iqn, lun=self._lun, timeout_s=3)
                task = self._session.submit(cdb, data, in_length=in_length)
                self._session.wait([task], 20)
                if task.answer and task.answer.status == scsi.GOOD:
                    return bytes(task.answer.data)
                if task.answer and task.answer.key == scsi.UNIT_ATTENTION:
                    continue
                is_refused = task.answer and task.answer.status == scsi.RESERVATION_CONFLICT
                if is_refused and self._log_out.is_set():
                    self._session.logout()
                    self._log_out.clear()
            self._disconnect()
            self._stop.wait(0.5)
        raise InterruptedError

    def _disconnect(self):
        if self._session is not None:
            self._session.close()
        self._session = None


class Mailbox:
    """Keeps the subject of each mail, with the address of the machine that sent it."""

    def __init__(self, network):
        self.mails, self._network = [], network
        self._server = Controller(self, HOST, 25, server_hostname="mail", ready_timeout=LIMIT_S)

    def __enter__(self):
        self._network.call(self._server.start)
        return self

    def __exit__(self, *_):
        self._network.call(self._server.stop)

    def take(self):
        mails, self.mails = self.mails, []
        return mails

    async def handle_DATA(self, server, session, envelope):  # noqa: N802
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        self.mails.append((session.peer[0], str(mail["subject"])))
        return "250 OK"
