# SPDX-License-Identifier: BSD-3-Clause
"""Tests that run side by side do not meet each other's servers."""

import itertools
import socket

from support import process


def test_workers_share_neither_a_port_nor_the_next_one(monkeypatch):
    used = []
    for worker in range(8):
        monkeypatch.setenv("PYTEST_XDIST_WORKER", f"gw{worker}")
        ports = set(itertools.islice(process._own_ports(), 5000))
        used += [port + above for port in ports for above in (0, 1)]
    assert len(used) == len(set(used))


def test_port_below_a_server_is_not_free(monkeypatch):
    below, free = process.free_port(), process.free_port()
    monkeypatch.setattr(process, "_ports", iter((below, free)))
    with socket.create_server(("127.0.0.1", below + 1)):
        assert process.free_port() == free
