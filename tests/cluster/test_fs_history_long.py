# SPDX-License-Identifier: BSD-3-Clause
"""Long concurrent histories of three mounts, and defects that their checks must find."""

import random
from functools import partial

import pytest
from support.fs import needs_fuse
from support.fs_campaign import CARELESS, EVERYTHING, NEW_FILES, SEED, WRITERS, Campaign
from support.waiting import LIMIT_S

pytestmark = [needs_fuse, pytest.mark.timeout(10 * LIMIT_S)]

SEEDS = range(100 * SEED, 100 * SEED + 3)

PRELUDE = """
from gateway.fs.client import files, fuse, listing, pages, writer, writes
from gateway.fs.service import content, leases, locks, turns
async def nothing(*_): pass
def put(owner, name, value):
    global real
    real = getattr(owner, name)
    setattr(owner, name, value)
"""
DEFECTS = {
    "close does not commit": ("overwrite", "close-to-open", "put(writes.Writes, 'close', nothing)"),
    "open keeps old pages": (
        "overwrite",
        "close-to-open",
        # After a change of the times, the kernel would mostly drop the pages by itself.
        "put(pages.Pages, 'refresh', nothing)\n"
        "put(fuse, '_attributes', lambda inode: (*real(inode)[:-3], 0, 0, 0))",
    ),
    "appends take no turns": (
        "append",
        "appends",
        "put(turns.Turns, 'take', lambda *_: None)",
    ),
    "the turn changes within a write": (
        "append",
        "appends",
        "put(writes, '_may_continue', lambda *_: False)",
    ),
    "shared locks exclude nothing": (
        "lock",
        "locks",
        "put(locks, '_conflicts', lambda *a: (found for found in real(*a) if found[1].kind > 1))",
    ),
    "unlock does not commit": ("lock", "data under locks", "put(writer.Writer, 'flush', nothing)"),
    "a rename does not publish": (
        "publish",
        "renames publish",
        "put(fuse.Operations, '_publish_all', nothing)",
    ),
    "a closed file is not committed": (
        "archive",
        "closed files",
        # Otherwise the release commits it a moment later, and few reads fall in between.
        "put(writes.Writes, 'close', nothing)\nput(files.Files, '_retire', lambda *_: None)",
    ),
    "names are not recalled": ("names", "names", "put(leases.Leases, '_recall', nothing)"),
    "a listing skips entries": (
        "entries",
        "listings",
        "put(listing.Listing, 'read', lambda self, at: real(self, at + (at > 2)))",
    ),
}


@pytest.mark.parametrize("seed", SEEDS)
def test_history_is_consistent_across_many_kills(stack, seed):
    with Campaign(stack, EVERYTHING + NEW_FILES, seed) as campaign:
        kill_both = partial(campaign.kill_mount, with_service=True)
        kills = [campaign.kill_service, campaign.kill_mount, kill_both] * 2
        for kill in random.Random(seed).sample(kills, len(kills)):
            campaign.work(150)
            kill()
        campaign.work(150)
        assert "killed" in campaign.assert_consistent()


@pytest.mark.parametrize("seed", SEEDS)
def test_failed_writes_do_not_appear_after_a_restart(stack, seed):
    with Campaign(stack, WRITERS, seed) as campaign:
        for _ in range(5):
            with campaign.full():
                campaign.work(50)
                campaign.kill_service()
            campaign.work(50)
        assert "ENOSPC" in campaign.assert_consistent()


@pytest.mark.parametrize("seed", SEEDS)
def test_history_is_consistent_across_many_pauses_in_a_small_capacity(stack, seed):
    with Campaign(stack, [*CARELESS, "follow", "names", "entries"], seed) as campaign:
        for capacity in ("10M", "1T", "20M"):
            with campaign.full(capacity):
                campaign.work(50)
                with campaign.mount_expired():
                    campaign.work(25)
                campaign.work(50)
        assert "ENOSPC" in campaign.assert_consistent()


@pytest.mark.parametrize("seed", SEEDS)
def test_writes_keep_their_order_across_short_pauses_and_restarts(stack, seed):
    with Campaign(stack, ["linger", "overwrite"], seed) as campaign:
        for disturb in [campaign.pause_mount, campaign.pause_mount, campaign.kill_service] * 2:
            campaign.work(75)
            disturb()
        campaign.work(75)
        assert campaign.assert_consistent() == {None}


def test_overwriting_by_buffered_data_is_found(stack):
    code = "from gateway.fs import late\nput(late, 'changed', lambda *_: [])"
    with Campaign(stack, ["linger"], defect=PRELUDE + code) as campaign:
        campaign.work(200)
        _, faults = campaign.finish()
    assert list(faults) == ["order of writes"], faults


def test_dropping_of_accepted_data_is_found(stack):
    code = """
put(writer.Shared, 'fits', lambda *_: True)
put(content, '_keep_capacity', lambda *given, **_: real(*given, is_accepted=False))
"""
    with Campaign(stack, ["replace"], defect=PRELUDE + code) as campaign:
        with campaign.full():
            campaign.work(50)
        _, faults = campaign.finish()
    assert list(faults) == ["errors"], faults  # no incomplete file has replaced another


def test_histories_on_two_services_are_consistent_across_kills(stack):
    with (
        Campaign(stack, EVERYTHING + NEW_FILES, service="a") as first,
        Campaign(stack, EVERYTHING + NEW_FILES, SEED + 1, service="b") as second,
    ):
        for dead, alive in ((first, second), (second, first)):
            with dead.service_down():
                alive.work(50)
            dead.kill_mount()
            dead.work(50)
        assert "killed" in first.assert_consistent(move_to="b")
        assert "killed" in second.assert_consistent()


@pytest.mark.parametrize("defect", DEFECTS)
def test_planted_defect_is_found(stack, defect):
    workload, check, code = DEFECTS[defect]
    with Campaign(stack, [workload] * 2, defect=PRELUDE + code) as campaign:
        campaign.work(400)
        _, faults = campaign.finish()
    assert check in faults, faults
