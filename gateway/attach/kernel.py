# SPDX-License-Identifier: BSD-3-Clause
"""The kernel's NBD client, told what to do by generic netlink.

The kernel keeps what there is to know about an attached volume, its name too, so nothing of ours
can be out of date.
"""

import errno
import os
import socket
import subprocess
import time

from pyroute2.netlink import NETLINK_GENERIC, NLM_F_ACK, NLM_F_REQUEST, genlmsg, nla
from pyroute2.netlink.exceptions import NetlinkError
from pyroute2.netlink.generic import GenericNetlinkSocket

from gateway.attach.device import BLOCK_SIZE, OWNER, Device, find, need_root, whole_blocks
from gateway.errors import BusyError, CopygateError, UnavailableError
from gateway.nbd.client import ExportInfo

RESEND_MS = 5000
"""A request whose connection was lost is sent again on the next one when it is so old. The kernel
logs each request that takes so long, whatever the reason."""

FOREVER_S = 1 << 31

END_TIMEOUT_S = 2.0
"""udev may have it open."""

_CONNECT, _DISCONNECT, _RECONFIGURE, _LINK_DEAD = 1, 2, 3, 4
_SOL_NETLINK, _ADD_MEMBERSHIP = 270, 1
_EVENT_MAX = 4096


class _Message(genlmsg):  # type: ignore[misc]  # pyroute2 has no types
    """linux/nbd-netlink.h."""

    nla_map = (
        ("NBD_ATTR_UNSPEC", "none"),
        ("NBD_ATTR_INDEX", "uint32"),
        ("NBD_ATTR_SIZE_BYTES", "uint64"),
        ("NBD_ATTR_BLOCK_SIZE_BYTES", "uint64"),
        ("NBD_ATTR_TIMEOUT", "uint64"),
        ("NBD_ATTR_SERVER_FLAGS", "uint64"),
        ("NBD_ATTR_CLIENT_FLAGS", "uint64"),
        ("NBD_ATTR_SOCKETS", "sockets"),
        ("NBD_ATTR_DEAD_CONN_TIMEOUT", "uint64"),
        ("NBD_ATTR_DEVICE_LIST", "hex"),
        ("NBD_ATTR_BACKEND_IDENTIFIER", "asciiz"),
    )

    class sockets(nla):  # type: ignore[misc]  # noqa: N801 - pyroute2 finds it by this name
        nla_map = (("NBD_SOCK_ITEM_UNSPEC", "none"), ("NBD_SOCK_ITEM", "item"))

        class item(nla):  # type: ignore[misc]  # noqa: N801
            nla_map = (("NBD_SOCK_UNSPEC", "none"), ("NBD_SOCK_FD", "uint32"))


def take_name(device: Device) -> None:
    """Has udev take away the name of one that was disconnected, when it has ended: the kernel says
    so before it is true. It goes on while it is open."""
    deadline = time.monotonic() + END_TIMEOUT_S
    while find(device.volume) is not None and time.monotonic() < deadline:
        time.sleep(0.01)
    (device.sys / "uevent").write_text("change")


class Kernel:
    """The way to the kernel's NBD client. Loads its module if that is missing."""

    def __init__(self) -> None:
        need_root()
        self._netlink = GenericNetlinkSocket()
        try:
            self._bind()
        except NetlinkError:
            subprocess.run(["modprobe", "nbd"], check=False, capture_output=True)
            try:
                self._bind()
            except NetlinkError as error:
                self.close()
                raise UnavailableError(
                    "this kernel has no NBD driver",
                    hint="run `modprobe nbd` to see the cause; Debian's cloud kernels lack it",
                ) from error

    def close(self) -> None:
        """Closes the netlink socket. Devices stay attached."""
        self._netlink.close()

    def _bind(self) -> None:
        self._netlink.bind("nbd", _Message)

    def _ask(self, command: int, **attributes: object) -> None:
        message = _Message()
        message["cmd"] = command
        message["version"] = 1
        message["attrs"] = [(f"NBD_ATTR_{name}", value) for name, value in attributes.items()]
        flags = NLM_F_REQUEST | NLM_F_ACK
        # Its answers are read, or the next one's would be this one's.
        list(self._netlink.nlm_request(message, msg_type=self._netlink.prid, msg_flags=flags))

    def connect(
        self, volume: str, connection: socket.socket, export: ExportInfo, timeout_s: int | None
    ) -> Device:
        """Makes a device of a connection. `timeout_s`: so long requests wait for another one when
        it is lost; None: for ever."""
        try:
            self._ask(
                _CONNECT,
                SIZE_BYTES=whole_blocks(export.size),
                BLOCK_SIZE_BYTES=BLOCK_SIZE,
                # With a time-out for requests the kernel would take a slow server for a dead one,
                # and send a write a second time while the first one is under way.
                TIMEOUT=0,
                SERVER_FLAGS=export.flags,
                DEAD_CONN_TIMEOUT=timeout_s or FOREVER_S,
                BACKEND_IDENTIFIER=OWNER + volume,
                SOCKETS=_sockets(connection),
            )
        except NetlinkError as error:
            raise CopygateError(
                f"the kernel refused to attach volume {volume}: {os.strerror(error.code)}",
                hint="check the kernel log with dmesg",
            ) from error
        device = find(volume)
        if device is None:
            raise CopygateError(
                f"volume {volume} was detached immediately after it was attached",
                hint="check the kernel log with dmesg",
            )
        (device.sys / "queue/io_timeout").write_text(str(RESEND_MS))
        return device

    def check(self, device: Device) -> None:
        """Raises BusyError if the device was disconnected, and only exists because it is open."""
        self._reconfigure(device)

    def reconnect(self, device: Device, connection: socket.socket) -> None:
        """Gives the device another connection, if it has lost its own. Raises as `check`."""
        self._reconfigure(device, SOCKETS=_sockets(connection))

    def resize(self, device: Device, size: int) -> None:
        """Tells the device a new size. It has to have a connection: newer kernels wait for the
        requests under way first. Raises as `check`."""
        self._reconfigure(device, SIZE_BYTES=size, BLOCK_SIZE_BYTES=BLOCK_SIZE)

    def _reconfigure(self, device: Device, **changes: object) -> None:
        backend = OWNER + device.volume
        try:
            self._ask(_RECONFIGURE, INDEX=device.index, BACKEND_IDENTIFIER=backend, **changes)
        except NetlinkError as error:
            if error.code != errno.EINVAL:
                raise
            raise BusyError(
                f"{device.path} was disconnected from volume {device.volume} but is still in use",
                hint="unmount it, then attach the volume again",
            ) from error

    def disconnect(self, device: Device) -> None:
        """Requests that are under way, or come later, fail. It may still be open."""
        self._ask(_DISCONNECT, INDEX=device.index)

    def lost_connections(self) -> LostConnections:
        """Those from now on."""
        return LostConnections(self._netlink.mcast_groups["nbd_mc_group"])


class LostConnections:
    """What the kernel tells when a device loses its connection."""

    def __init__(self, group: int) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_GENERIC)
        self._socket.bind((0, 0))
        self._socket.setsockopt(_SOL_NETLINK, _ADD_MEMBERSHIP, group)

    def close(self) -> None:
        self._socket.close()

    def wait(self, device: Device, timeout_s: float) -> bool:
        """Whether the device lost its own within this time."""
        self._socket.settimeout(timeout_s)
        try:
            message = _Message(self._socket.recv(_EVENT_MAX))
        except TimeoutError:
            return False
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            return True  # some were missed
        message.decode()
        lost = (message["cmd"], message.get_attr("NBD_ATTR_INDEX"))
        return lost == (_LINK_DEAD, device.index)


def _sockets(connection: socket.socket) -> dict[str, object]:
    item = {"attrs": [("NBD_SOCK_FD", connection.fileno())]}
    return {"attrs": [("NBD_SOCK_ITEM", item)]}
