# SPDX-License-Identifier: BSD-3-Clause
"""Logins that wait at a floating address."""

import asyncio
import socket
from types import SimpleNamespace

from support.waiting import eventually

from gateway.iscsi.portals import Portals

NAME = "iqn.2026-11.test:a"


class Target:
    """Also its own tgtd."""

    is_behind = checks_user = False

    def __init__(self, portal):
        self.wanted = SimpleNamespace(iqn=NAME, floating="127.0.0.1", portals=[portal])
        self.hosts = []

    async def send(self, connection, keys):
        self.hosts.append(connection.getpeername())


def log_in(address):
    text = f"TargetName={NAME}\0".encode().ljust(32, b"\0")
    connection = socket.create_connection(address)
    connection.sendall(b"\x43\x87\0\0" + len(text).to_bytes(4, "big") + bytes(40) + text)
    return connection


async def test_abandoned_login_cannot_replace_the_session_of_its_successor():
    with socket.create_server(("127.0.0.1", 0)) as unused:
        address = unused.getsockname()
    waiting, is_active = [], asyncio.Event()

    async def await_luns(name):
        waiting.append(name)
        await is_active.wait()

    portals, target = Portals(await_luns), Target(portal := f"127.0.0.1:{address[1]}")
    portals.add(target)
    portals.open(target, portal, target)
    with log_in(address):
        await eventually(lambda: len(waiting) == 1, "the first login")
    with log_in(address) as second:
        await eventually(lambda: len(waiting) == 2, "the second login")
        is_active.set()
        await eventually(lambda: target.hosts, "the hand-over")
        assert target.hosts == [second.getsockname()]
    portals.remove(target)
