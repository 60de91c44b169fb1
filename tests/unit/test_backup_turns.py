# SPDX-License-Identifier: BSD-3-Clause
"""A backup works and rests in turn, so that clients keep most of their rate."""

import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from gateway.backup.turns import LONG_S, LONGEST_S, LOSS, QUIET, SHORT_S, Plan, Turns
from gateway.core import VolumeStats


def take_turns(plan: Plan, alone: float, beside: float, count: int = 30) -> tuple[float, float]:
    """What of their rate clients keep, who have these rates while it rests and while it works; and
    which part of the time it works."""
    served = worked = took = 0.0
    for _ in range(count):
        work, rest = plan.work_s, plan.rest_s
        plan.learn((round(beside * work), work), (round(alone * rest), rest))
        served, worked, took = (
            served + beside * work + alone * rest,
            worked + work,
            took + work + rest,
        )
    return served / (alone * took) if alone else 1.0, worked / took


@pytest.mark.parametrize("beside", [0, 100, 3000, 7000, 8500])
def test_clients_lose_little_however_much_a_backup_is_in_their_way(beside: float) -> None:
    plan = Plan()
    take_turns(plan, 10_000, beside)
    kept, works = take_turns(plan, 10_000, beside)
    assert kept > 1 - LOSS - 0.03
    assert works > 0.1


@pytest.mark.parametrize(("alone", "beside"), [(0, 0), (10, 1), (10_000, 9500), (10_000, 10_500)])
def test_a_backup_that_costs_nobody_anything_hardly_rests(alone: float, beside: float) -> None:
    plan = Plan()
    take_turns(plan, alone, beside)
    assert take_turns(plan, alone, beside)[1] > 0.9
    assert plan.work_s == (LONG_S if alone > QUIET else LONGEST_S)


def test_it_learns_when_clients_come_and_go() -> None:
    plan = Plan()
    take_turns(plan, 0, 0)
    take_turns(plan, 10_000, 4000, 3)
    assert plan.rest_s > 3 * SHORT_S
    take_turns(plan, 0, 0, 5)
    assert plan.work_s == LONGEST_S


class BusyVolume:
    """Clients lose all while somebody works."""

    def __init__(self, clients: int = 1000) -> None:
        self.clients = clients
        self.working = 0
        self.served = 0
        self.asked_at: list[int] = []
        self.lock = threading.Lock()

    def block_status(self, _length: int, _offset: int) -> Any:
        self.asked_at.append(self.working)
        self.served += self.clients

    def stats(self) -> VolumeStats:
        return VolumeStats(*[0] * len(VolumeStats._fields), self.served)


def test_nobody_works_while_it_rests_and_an_error_stops_nobody_else() -> None:
    volume: Any = BusyVolume()
    turns = Turns(volume)

    def work(number: int) -> None:
        with turns.work(number):
            with volume.lock:
                volume.working += 1
            threading.Event().wait(SHORT_S / 5)
            with volume.lock:
                volume.working -= 1
            if number % 7 == 0:
                raise ValueError

    with ThreadPoolExecutor(4) as pool:
        ended = [pool.submit(work, number) for number in range(60)]
    assert sum(isinstance(one.exception(), ValueError) for one in ended) == 9
    assert len(volume.asked_at) > 3
    assert not any(volume.asked_at)


def test_nobody_is_waited_for_where_nobody_is() -> None:
    plan = Plan()
    plan.learn((0, plan.work_s), (0, plan.rest_s))
    assert not plan.yields
    assert plan.work_s == LONGEST_S


def test_it_rests_only_where_there_is_somebody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gateway.backup.turns.LONGEST_S", SHORT_S)
    volume: Any = BusyVolume(clients=0)
    turns, learn, rests = Turns(volume), Plan.learn, []
    monkeypatch.setattr(Plan, "learn", lambda *seen: (rests.append(seen), learn(*seen)))

    def work() -> int:
        rests.clear()
        for _ in range(6):
            with turns.work(0):
                threading.Event().wait(SHORT_S)
        return len(rests)

    assert work() == 1  # before the first one
    assert work() == 0
    volume.clients = 1000
    assert work() > 0
