# SPDX-License-Identifier: BSD-3-Clause
"""Tests of the chunk store's NBD and ublk front ends that hold unchanged for linked volumes."""

# ruff: noqa: F401 - pytest collects the imported tests and fixtures

import copygate
import pytest
from cluster.test_io_limits import (
    test_nbd_front_ends_obey_the_limit,
    test_waiting_for_a_limit_is_no_timeout,
)
from cluster.test_nbd_limits import (
    serve,
    server,
    test_shutdown_completes_waiting_requests,
    test_waiting_requests_complete_when_the_limit_is_removed,
    test_waiting_write_fails_after_a_takeover,
)
from cluster.test_takeover import (
    test_fenced_reader_never_sees_old_data,
    test_late_writes_into_a_segment_that_was_never_allocated_are_refused,
    test_looking_at_a_volume_does_not_take_it_away,
    test_reopening_by_the_first_takes_the_volume_back,
    test_second_writer_takes_over_and_the_first_is_refused,
    test_takeover_under_load_keeps_every_acknowledged_write,
    test_who_opened_it_later_and_writes_is_not_overruled_by_a_sleeper,
)
from cluster.test_ublk_server import (
    served,
    test_a_server_that_died_when_it_took_over_has_a_successor,
    test_a_volume_that_somebody_else_has_written_is_not_taken_back,
)
from interop.test_fio import (
    test_fio_verifies_in_four_jobs_over_four_connections,
    test_fio_verifies_small_unaligned_writes,
    test_fio_verifies_unaligned_writes_of_512_bytes_to_1_mib,
    test_fio_verifies_while_trims_and_zeroes_race_beside_it,
)
from interop.test_libnbd import (
    test_data_written_through_one_connection_is_read_through_another,
    test_fast_zero_is_fast_or_refused_but_never_wrong,
    test_handshake_promises_what_the_store_keeps,
    test_last_bytes_can_be_written_and_nothing_beyond,
    test_random_io_matches_a_model_in_four_threads,
    test_read_only_export_refuses_writes_and_fences_nobody,
    test_unwritten_bytes_read_as_zeros,
)


@pytest.fixture
def cluster(stack):
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as connected:
        yield connected


@pytest.fixture
def volume(stack, cluster):
    def link(**limits):
        name = f"vol{len(stack.images)}"
        stack.create_volume(name, "64M")
        if limits:
            cluster.limits.set(name, **limits)
        return name

    return link


@pytest.fixture
def name(volume):
    return volume()
