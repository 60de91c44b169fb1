# SPDX-License-Identifier: BSD-3-Clause
"""The step of `recover last-server` that continues copysets with their surviving replica."""

import contextlib
from types import SimpleNamespace

from gateway.errors import BusyError
from gateway.setup import actions
from gateway.setup.last_server import actions as last_server_actions


def test_copyset_that_recovers_after_the_listing_causes_no_error(monkeypatch):
    members, forced = {"1-1": (1, 2, 3), "1-2": (1, 2, 3)}, []

    def member(number):
        return SimpleNamespace(chunkserver=number, role="voter", online=number == 1)

    def listing():
        return [
            SimpleNamespace(copyset=name, change=None, members=[*map(member, numbers)])
            for name, numbers in members.items()
        ]

    def force(names):
        forced.append(names)
        assert len(forced) < 3, "the refused request is repeated"
        members["1-1"] = (1,)  # an earlier request has just taken effect
        for name in names:
            if len(members[name]) == 1:
                raise BusyError(f"copyset {name} has a majority of its members")
            members[name] = (1,)

    copysets = SimpleNamespace(list=listing, force=force)
    monkeypatch.setattr(last_server_actions, "Copysets", lambda _: copysets)
    monkeypatch.setattr(last_server_actions, "await_mds", lambda _: None)
    monkeypatch.setattr(actions, "session", lambda *_: contextlib.nullcontext())
    monkeypatch.setattr("gateway.cancellation.sleep", lambda _: None)
    last_server_actions.force(None, members, lost=(2, 3))
    assert forced == [["1-1", "1-2"], ["1-2"]]
