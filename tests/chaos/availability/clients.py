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
from support.windows.single_path import SinglePath

from chaos.availability.site import CLIENTS, NBD_PORTS
from chaos.availability.volumes import volume_name
from chaos.network import SUBNET

_FLOATING = f"{SUBNET}.200"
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

    def _portals(self):
        return [*map(self._portal, self.gateways)]

    def _paths(self, sessions):
        return (Multipath if self.name == "windows" else _OnePath)(sessions, self._timers)

    def _export(self):
        for gateway in self._site.gateways:
            portal = self._portal(gateway)
            self._export_luns(gateway, "--gateway", gateway, "--portal", portal, "--allow-remote")

    def _export_luns(self, gateway, *options):
        shared = "clone" if self.name == "windows" else "volume"
        for lun, kind in enumerate(KINDS, 1):
            words = ["export", volume_name(self.name, kind), "--iqn", self._target, "--512e"]
            words += ["--lun", lun, *["--shared"] * (kind == shared), "--acl", self._iqn]
            self._site.iscsi(gateway, *words, *options)

    @property
    def _iqn(self):
        return f"iqn.2026-11.test:{self.name}"

    async def connect(self, cleanup):
        await asyncio.to_thread(self._export)
        for lun, kind in enumerate(KINDS, 1):
            sessions = [
                Session(portal, self._target, self._iqn, n, self._timers, lun=lun)
                for n, portal in enumerate(self._portals(), 2 * lun)
            ]
            paths = self._paths(sessions)
            await cleanup.enter_async_context(paths.running())
            disk = _ScsiDisk(paths, self._timers)
            self.disks |= {use: disk for use in USES if USES[use] == kind}

    def _finds_disk(self, portal):
        timeout_s = self._timers.login_s
        with (
            contextlib.suppress(OSError),
            RawSession(portal, self._target, initiator=self._iqn, timeout_s=timeout_s) as session,
        ):
            return session.run(scsi.read_capacity16(), in_length=32).status == scsi.GOOD
        return False

    def log_in(self):
        """One attempt, which succeeds if a new session reads the volume's size."""
        return any(map(self._finds_disk, reversed(self._portals())))

    async def restore_paths(self):
        """Waits for all paths of a host that has several, and makes the first gateway active."""
        if len(self.gateways) > 1:
            paths = [disk.multipath for disk in self.disks.values()]
            await eventually(lambda: all(len(each.usable()) == 2 for each in paths), "all paths")
            for kind in ("volume", "clone"):
                name = volume_name(self.name, kind)
                await asyncio.to_thread(self._site.iscsi, "gw1", "take", name)
                await self.disks[kind].read(0, SECTOR)  # an idle host would not notice the change


class FloatingInitiator(Initiator):
    """The model of Windows without MPIO, at a floating address that begins on `holder`."""

    def __init__(self, site, timers, holder):
        super().__init__(site, "floating", timers)
        self.gateways, self._holder = site.gateways, holder

    def _portals(self):
        return [f"{_FLOATING}:3260"]

    def _paths(self, sessions):
        return SinglePath(*sessions)

    def _export(self):
        self._export_luns(self._holder, "--floating", f"{_FLOATING}/24")
        self._site.move_address(_FLOATING, self._holder)

    async def restore_paths(self):
        await self._site.healthy()
        await asyncio.to_thread(self._site.move_address, _FLOATING, self._holder)
        for kind in KINDS:
            await self.disks[kind].read(0, SECTOR)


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
