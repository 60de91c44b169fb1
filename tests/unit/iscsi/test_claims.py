# SPDX-License-Identifier: BSD-3-Clause
"""When a gateway with a floating address takes LUNs over, with a simulated clock."""

import asyncio
from types import SimpleNamespace

import pytest

from gateway.iscsi import claims


class Gateway:
    """One target. A takeover succeeds unless the volume is in `occupied`."""

    def __init__(self, monkeypatch):
        self.now_s, self.until_s, self.holds, self.requests = 0.0, 15, True, []
        self.luns, self.occupied = {"/a": "standby", "/b": "standby"}, ()
        self.wanted, self.hosts = SimpleNamespace(floating="ip"), SimpleNamespace(connected={})
        self.withheld = {}
        monkeypatch.setattr(claims, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        clock = SimpleNamespace(sleep=self._sleep, gather=asyncio.gather)
        monkeypatch.setattr(claims, "asyncio", clock)
        self.claims = claims.Claims({"t": self}, lambda _: self.holds)

    async def _sleep(self, seconds):
        self.now_s += seconds
        if self.now_s > self.until_s:
            raise TimeoutError

    def states(self):
        return self.luns

    def standby(self):
        return [volume for volume, state in self.luns.items() if state == "standby"]

    async def take_if_free(self, volume):
        self.requests.append(volume)
        self.luns[volume] = "standby" if volume in self.occupied else "active"

    async def run(self, seconds):
        self.until_s = self.now_s + seconds
        with pytest.raises(TimeoutError):
            await self.claims.run()


@pytest.fixture
def gateway(monkeypatch):
    return Gateway(monkeypatch)


async def test_login_takes_all_luns_and_an_idle_holder_takes_none(gateway):
    await gateway.run(60)
    assert not gateway.requests
    gateway.until_s += 15
    await gateway.claims.await_luns("t")
    assert set(gateway.luns.values()) == {"active"}


async def test_login_that_has_lost_the_address_takes_nothing(gateway):
    gateway.holds = False
    with pytest.raises(TimeoutError):
        await gateway.claims.await_luns("t")
    assert not gateway.requests


async def test_login_waits_for_the_first_lun_but_only_briefly_for_the_others(gateway):
    gateway.occupied = ("/a", "/b")
    with pytest.raises(TimeoutError):
        await gateway.claims.await_luns("t")
    gateway.occupied, gateway.until_s = ("/b",), gateway.now_s + 5
    await gateway.claims.await_luns("t")
    assert gateway.luns == {"/a": "active", "/b": "standby"}


async def test_lun_that_hosts_cannot_get_is_reported_until_it_is_free(gateway):
    gateway.occupied, gateway.hosts.connected = ("/a",), {"host": 0}
    await gateway.run(9)
    assert not gateway.withheld
    await gateway.run(3)
    assert gateway.withheld == {"/a"}
    gateway.occupied = ()
    await gateway.run(2)
    assert (gateway.withheld, set(gateway.luns.values())) == (set(), {"active"})
