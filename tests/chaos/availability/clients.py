# SPDX-License-Identifier: BSD-3-Clause
"""The hosts. Each uses a volume, a clone and a snapshot, and has no limit on how long it waits.

`disks` has an object with read(), write() and trim() for each entry of USES. They raise any error
that an application would see.
"""

import asyncio
import contextlib
import dataclasses

from support import libnbd, scsi
from support.iscsi_service import PREFIX
from support.process import unix_accepts
from support.raw_iscsi import RawSession
from support.waiting import LIMIT_S, eventually
from support.windows.disk import SECTOR, Disk
from support.windows.mpio import Multipath
from support.windows.session import Command, Session

from chaos.availability.site import CLIENTS, NBD_PORTS
from chaos.availability.volumes import volume_name

KINDS = ("volume", "clone", "snapshot")
USES = {kind: kind for kind in KINDS} | dict.fromkeys(
    ("cold", "hole", "overwrite", "allocate", "trim"), "volume"
)


class _ScsiDisk(Disk):
    async def trim(self, offset, length):
        ranges = scsi.unmap_list([(offset // SECTOR, length // SECTOR)])
        await self.execute(Command(scsi.unmap(len(ranges)), ranges))


class _OnePath:
    """An initiator without multipath software. It retries, but never activates a port group."""

    def __init__(self, sessions, timers):
        [self._session], self._timers = sessions, timers

    @contextlib.asynccontextmanager
    async def running(self):
        task = asyncio.create_task(self._session.run(lambda: None, lambda: None))
        try:
            await eventually(lambda: self._session.connected, self._session.name)
            yield
        finally:
            task.cancel()

    async def execute(self, command):
        while True:
            answer = await self._session.execute(command)
            if answer.key not in (scsi.NOT_READY, scsi.UNIT_ATTENTION):
                return answer
            await asyncio.sleep(self._timers.retry_s)


class Initiator:
    """The model of Windows with a path to each gateway, or a host with one path to the first.

    The three disks are LUNs of one target. Of each host's volume and clone, one is shared and the
    other exclusive.
    """

    def __init__(self, site, name, timers):
        self.name, self.disks = name, {}
        self._site, self._target = site, f"{PREFIX}:{name}"
        self.gateways = site.gateways if name == "windows" else site.gateways[:1]
        if len(self.gateways) == 1:
            timers = dataclasses.replace(timers, link_down_s=4 * LIMIT_S, disk_s=LIMIT_S)
        self._timers = timers

    def _portal(self, gateway):
        return f"{self._site.network.address(gateway)}:3260"

    def _export(self):
        shared = "clone" if self.name == "windows" else "volume"
        for gateway in self._site.gateways:
            for lun, kind in enumerate(KINDS, 1):
                words = ["export", volume_name(self.name, kind), "--iqn", self._target, "--512e"]
                words += ["--lun", lun, "--gateway", gateway, "--portal", self._portal(gateway)]
                words += ["--shared"] * (kind == shared)
                self._site.iscsi(gateway, *words, "--allow-remote", "--acl", self._iqn)

    @property
    def _iqn(self):
        return f"iqn.2026-11.test:{self.name}"

    async def connect(self, cleanup):
        await asyncio.to_thread(self._export)
        for lun, kind in enumerate(KINDS, 1):
            sessions = [
                Session(self._portal(gateway), self._target, self._iqn, n, self._timers, lun=lun)
                for n, gateway in enumerate(self.gateways, 2 * lun)
            ]
            paths = (Multipath if self.name == "windows" else _OnePath)(sessions, self._timers)
            await cleanup.enter_async_context(paths.running())
            disk = _ScsiDisk(paths, self._timers)
            self.disks |= {use: disk for use in USES if USES[use] == kind}

    def _finds_disk(self, gateway):
        portal, timeout_s = self._portal(gateway), self._timers.login_s
        with (
            contextlib.suppress(OSError),
            RawSession(portal, self._target, initiator=self._iqn, timeout_s=timeout_s) as session,
        ):
            return session.run(scsi.read_capacity16(), in_length=32).status == scsi.GOOD
        return False

    def log_in(self):
        """One attempt, which succeeds if a new session reads the volume's size."""
        return any(self._finds_disk(gateway) for gateway in reversed(self.gateways))

    async def restore_paths(self):
        """Waits for all paths of a host that has several, and makes the first gateway active."""
        if len(self.gateways) > 1:
            paths = [disk.multipath for disk in self.disks.values()]
            await eventually(lambda: all(len(each.usable()) == 2 for each in paths), "all paths")
            for kind in ("volume", "clone"):
                name = volume_name(self.name, kind)
                await asyncio.to_thread(self._site.iscsi, "gw1", "take", name)
                await self.disks[kind].read(0, SECTOR)  # an idle host would not notice the change


class _QemuDisk:
    """qemu-nbd passes each request to QEMU's NBD client, which has one connection."""

    def __init__(self, socket):
        self._uri = libnbd.unix_uri(socket)

    async def _call(self, method, *arguments):
        def call():
            handle = libnbd.nbd.NBD()
            handle.set_request_structured_replies(False)  # or qemu-nbd would not read holes
            handle.connect_uri(self._uri)
            try:
                return getattr(handle, method)(*arguments)
            finally:
                libnbd.close(handle)

        return await asyncio.to_thread(call)

    async def read(self, offset, length):
        return bytes(await self._call("pread", length, offset))

    async def write(self, offset, data):
        await self._call("pwrite", data, offset)

    async def trim(self, offset, length):
        await self._call("trim", length, offset)


class Qemu:
    """QEMU on the built-in server ("nbd"), or on the Python plugin ("nbdkit").

    Each use has its own QEMU. Beside a request that waits, QEMU 7.2 can leave another request
    unfinished although it has received the reply.
    """

    def __init__(self, site, name):
        self.name, self.disks, self.gateways = name, {}, [site.nbd_host]
        self._site, self._address = site, site.network.address(site.nbd_host)

    async def connect(self, _cleanup):
        for use, kind in USES.items():
            socket = self._site.sockets / f"{self.name}-{use}"
            options = f"driver=nbd,server.type=inet,server.host={self._address}"
            options += f",server.port={NBD_PORTS[self.name]},reconnect-delay={4 * LIMIT_S:.0f}"
            options += f",export={volume_name(self.name, kind)}"
            argv = ["qemu-nbd", "--persistent", "--shared=0", f"--socket={socket}"]
            argv += ["--read-only" if kind == "snapshot" else "--discard=unmap"]
            argv += ["--image-opts", options]
            qemu = self._site.add(CLIENTS, socket.name, argv, lambda s=socket: unix_accepts(s))
            await asyncio.to_thread(qemu.wait_ready)
            self.disks[use] = _QemuDisk(socket)

    def log_in(self):
        """One attempt, which succeeds if a new connection reads the volume's size."""
        with contextlib.suppress(libnbd.nbd.Error):
            uri = f"nbd://{self._address}:{NBD_PORTS[self.name]}/{self.name}"
            libnbd.close(libnbd.connect(uri))
            return True
        return False

    async def restore_paths(self):
        """QEMU has one path, and reconnects by itself."""
