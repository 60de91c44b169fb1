# SPDX-License-Identifier: BSD-3-Clause
"""Short concurrent histories of three mounts. test_fs_history_long.py has long ones."""

import pytest
from support.fs import needs_fuse
from support.fs_campaign import CARELESS, EVERYTHING, WRITERS, Campaign
from support.waiting import LIMIT_S

pytestmark = [needs_fuse, pytest.mark.timeout(5 * LIMIT_S)]


def test_history_is_consistent_across_kills(stack):
    with Campaign(stack, [*EVERYTHING, "linger"]) as campaign:
        campaign.work(30)
        campaign.pause_mount()
        campaign.kill_service()
        campaign.work(20)
        campaign.kill_mount()
        campaign.work(20)
        assert "killed" in campaign.assert_consistent()


def test_histories_on_two_services_are_consistent_while_one_is_dead(stack):
    class Small(Campaign):
        mount_options = ((), ())

    workloads = ["overwrite", "append", "names"]
    with (
        Small(stack, workloads, service="a") as first,
        Small(stack, workloads, service="b") as other,
    ):
        with first.service_down():
            other.work(25)
        first.work(25)
        first.assert_consistent(move_to="b")
        other.assert_consistent()


def test_careless_programs_lose_nothing_in_a_small_capacity_or_a_long_pause(stack):
    with Campaign(stack, CARELESS) as campaign:
        with campaign.full("10M"):  # the logs begin with 8 MiB
            campaign.work(60)
            campaign.work_until("ENOSPC")
        with campaign.mount_expired():
            campaign.work(10)
        campaign.work(30)
        assert "ENOSPC" in campaign.assert_consistent()


def test_failed_writes_do_not_appear_later(stack):
    with Campaign(stack, WRITERS) as campaign:
        for _ in range(2):
            with campaign.full():
                campaign.work(20)
            campaign.work(20)
        assert "ENOSPC" in campaign.assert_consistent()
