# SPDX-License-Identifier: BSD-3-Clause
"""What the ublk driver and udev are told."""

import struct
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.attach import device, foreground, manager, ublk
from gateway.attach.device import Device, format_name, parse_name
from gateway.errors import UnavailableError


def test_the_driver_is_told_size_and_limits() -> None:
    told = ublk.parameters(10 << 30, read_only=True)
    length, kinds, attributes = struct.unpack_from("<3I", told)
    assert (length, kinds, attributes) == (len(told), 3, 1)
    assert tuple(told[12:16]) == (9, 12, 12, 12)
    sectors, _, size = struct.unpack_from("<IIQ", told, 16)
    assert (sectors * 512, size * 512) == (ublk.IO_MAX, 10 << 30)
    granularity, discard, zeroes, segments = struct.unpack_from("<3IH", told, 44)
    assert (granularity, discard, zeroes, segments) == (4096, 1 << 21, 1 << 21, 1)


def test_a_volume_s_devices_have_its_tag() -> None:
    assert ublk.tag_of("a") == ublk.tag_of("a") != ublk.tag_of("b")


@pytest.mark.parametrize("release", ["6.1.0-59-amd64", "6.11.0", "5.14.0-611.el9", "strange"])
def test_a_kernel_that_is_too_old_is_refused(release: str) -> None:
    with pytest.raises(UnavailableError, match=release) as caught:
        ublk.check_kernel(release)
    assert "--by nbd" in caught.value.hint


@pytest.mark.parametrize("release", ["6.12.121+deb12-amd64", "6.18.4", "7.0.0-rc1"])
def test_newer_kernels_are_taken(release: str) -> None:
    ublk.check_kernel(release)


@given(st.text(st.characters(exclude_categories=["Cc", "Cs"]), min_size=1).filter(str.strip))
def test_a_device_s_name_is_read_as_it_was_written(volume: str) -> None:
    assert parse_name(format_name(volume)) == f"copygate/{volume}"


def test_who_serves_a_device_is_in_its_name() -> None:
    assert [(d.by, d.index) for d in (Device(n, "", 0, False) for n in ("nbd12", "ublkb3"))] == [
        ("nbd", 12),
        ("ublk", 3),
    ]


def test_a_server_that_nobody_has_waited_for_serves(monkeypatch: pytest.MonkeyPatch) -> None:
    """Who starts one reads from a pipe when it is ready, unless they were interrupted."""

    def tell(_attached: manager.Attached) -> None:
        raise BrokenPipeError

    monkeypatch.setattr(manager, "LINK_TIMEOUT_S", 0)
    foreground._announce(Device("ublkb99", "one", 0, False), tell)


def test_the_name_of_a_disk_that_comes_meanwhile_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two volumes are attached at the same moment."""
    monkeypatch.setattr(device, "NAMES", tmp_path)
    (tmp_path / "old").touch()

    def sequence(disk: Path) -> str:
        (tmp_path / "other").touch()
        return disk.name

    monkeypatch.setattr(device, "_sequence", sequence)
    device._forget_old_names()
    assert [file.name for file in tmp_path.iterdir()] == ["other"]
