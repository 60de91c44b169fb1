# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""The iSCSI tests of the chunk store, on linked volumes. Pytest collects what is imported."""

import pytest
from interop import test_iscsi_conformance as conformance
from interop.conftest import target, targets
from interop.test_iscsi_busy import (
    test_abort_is_answered_though_the_store_is_silent,
    test_compare_and_write_that_ended_with_busy_can_be_repeated,
    test_what_ended_with_busy_changes_nothing_that_was_read,
)
from interop.test_iscsi_copy import (
    login,
    test_copies_agree_with_a_model,
    test_qemu_img_offloads_a_conversion,
    test_status_reports_each_list_to_its_own_session,
    volumes,
)
from interop.test_iscsi_data import (
    test_all_writing_commands_leave_what_the_model_holds,
    test_sector_writes_within_one_block_never_lose_each_other,
)
from interop.test_iscsi_fencing import (
    make,
    test_fence_through_the_standby_gateway_drops_waiting_changes,
    test_preemption_waits_for_a_sent_write_and_drops_those_behind_it,
    test_waiting_changes_do_not_survive_a_takeover_and_a_takeover_back,
)
from interop.test_iscsi_limits import (
    test_all_bytes_of_a_split_command_are_charged,
    test_split_commands_queue_once,
)
from interop.test_iscsi_reservations import (
    test_other_gateway_knows_registrations_and_enforces_the_reservation,
    test_preempt_and_abort_ends_what_the_loser_has_in_flight,
)
from interop.test_iscsi_takeover import (
    pair,
    test_gateway_that_is_gone_is_replaced_by_one_of_another_name,
    test_gateway_that_slept_through_the_takeover_changes_nothing,
    test_takeover_under_load_refuses_late_writes_and_keeps_acknowledged_ones,
)
from interop.test_iscsi_task_management import (
    test_ordered_command_waits_for_earlier_commands_and_holds_later_ones,
)


@pytest.mark.timeout(1800)
def test_libiscsi_suite_ends_as_on_the_chunk_store(targets, tmp_path, monkeypatch):
    # Unmap.Simple trims tens of thousands of single blocks, each with a request to Ceph.
    monkeypatch.setattr(conformance, "LIMIT", 5 * conformance.LIMIT)
    conformance.test_every_conformance_test_ends_as_the_tables_say(targets, tmp_path, "thin")
