# SPDX-License-Identifier: BSD-3-Clause
"""Sizes, parameters and names in CSI requests."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.csi import arguments, catalog
from gateway.csi.status import RangeError
from gateway.errors import InvalidArgumentError
from gateway.mds.volumes import rules
from gateway.proto import csi_pb2 as csi

MIB = 1 << 20
SIZES = st.integers(0, 1 << 14) | st.integers(0, 1 << 24) | st.integers(0, 1 << 51)


@given(SIZES, SIZES)
def test_size_is_within_the_range_whenever_a_size_can_be(required, limit):
    wanted = csi.CapacityRange(required_bytes=required, limit_bytes=limit)
    smallest = max(4096, -(-required // 4096) * 4096)
    if smallest > min(limit or 1 << 50, 1 << 50):
        with pytest.raises(RangeError):
            arguments.size(wanted)
    else:
        size = arguments.size(wanted)
        assert arguments.fits(size, wanted)
        assert size % 4096 == 0


def test_decimal_size_is_rounded_up_to_whole_mib():
    assert arguments.size(csi.CapacityRange(required_bytes=10**9)) == 954 * MIB


def test_parameters_are_read_in_any_spelling():
    given = {"Pool": " ssd\r\n", "FSTYPE": "XFS", "read-iops": "100", "writeBandwidth": "10Mi"}
    assert arguments.parameters(given | {"csi.storage.k8s.io/pvc/name": "claim"}) == {
        "pool": "ssd",
        "fs_type": "xfs",
        "read_iops": "100",
        "write_bandwidth": "10Mi",
    }


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"poool": "ssd"}, "unknown parameter"),
        ({"pool": ""}, "one value"),
        ({"readIops": "100", "read_iops": "200"}, "one value"),
        ({"fsType": "btrfs"}, "not supported"),
        ({"iops": "many"}, "not a number"),
        ({"iopsBurst": "100"}, "requires a limit"),
        ({"iops": "100", "iopsBurst": "200", "burstSeconds": "1.5"}, "whole seconds"),
    ],
)
def test_bad_parameter_is_refused(given, text):
    with pytest.raises(InvalidArgumentError, match=text):
        arguments.parameters(given)


def test_mount_flags_are_split_except_in_quotes():
    capability = csi.VolumeCapability(mount={"mount_flags": ["noatime, ro", 'context="s0:c1,c2"']})
    assert arguments.mount_flags(capability) == ["noatime", "ro", 'context="s0:c1,c2"']


@given(st.text(min_size=1, max_size=200), st.text(min_size=1, max_size=200))
def test_any_name_gives_its_own_valid_id(name, other):
    stem = catalog.stem_of_name(name)
    identifier = f"{'d' * catalog.DIRECTORY_MAX}/{catalog.unique_name(stem)}"
    rules.check_new_name(rules.split_path(f"/{identifier}")[-1])
    assert catalog.is_path(identifier)
    assert len(identifier.encode()) <= 128
    assert catalog.stem_of_id(identifier) == stem
    assert (stem == catalog.stem_of_name(other)) == (name == other)
