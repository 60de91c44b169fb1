# SPDX-License-Identifier: BSD-3-Clause
"""The file systems of each release, and the latest one's mounts and services, in each place."""

import os

import pytest
from compat import file_tree
from compat.build_stack import BuildStack
from compat.releases import BUILD_TIMEOUT_S, CURRENT, RELEASES
from support.fs import Shares, needs_fuse
from support.s3_faults import S3
from support.stack import Stack

pytestmark = [needs_fuse, pytest.mark.timeout(BUILD_TIMEOUT_S)]


@pytest.fixture
def s3(stack, tmp_path):
    with S3(tmp_path / "s3") as started:
        stack.env |= started.environment
        yield started


def assert_mounts_share(first, second):
    for writer, reader in ((first, second), (second, first)):
        data = os.urandom(5 << 20)
        (writer / "new").write_bytes(data)
        is_same = (reader / "new").read_bytes() == data
        assert is_same


def write_in_each_place(shares, s3, directory):
    """Returns the names of the file systems."""
    places = {"volume": (), "directory": ("--data", directory), "s3": ("--data", s3.url())}
    for name, options in places.items():
        shares.fs("create", name, *options)
        point = shares.mount(name)
        file_tree.write(point)
        shares.fs("unmount", point)
    return list(places)


@pytest.mark.parametrize("release", RELEASES[2:], indirect=True)
def test_released_file_systems_open_whole(release, data_folder, tmp_path):
    with (
        S3(tmp_path / "s3") as s3,
        BuildStack(data_folder, release.copygate, env=s3.environment) as stack,
    ):
        with Shares(stack, program=release.copygate) as old:
            service = old.service().start()
            names = write_in_each_place(old, s3, tmp_path / "data")
            for daemon in (service, stack.chunkserver, stack.mds):
                assert daemon.stop() == 0

        stack.install(CURRENT.copygate)
        with Shares(stack.start()) as new:
            new.service().start()
            for name in names:
                new.assert_clean(name)
                new.fs("trash", "restore", name, file_tree.DELETED)
                first, second = (new.mount(name, "--cache-size=none") for _ in range(2))
                file_tree.compare(first)
                assert_mounts_share(first, second)
                new.assert_clean(name)
    assert not s3.overwritten


def test_old_mounts_keep_working_through_an_upgrade_of_the_service(release, stack, s3, tmp_path):
    with Shares(stack, program=release.copygate) as old, Shares(stack) as new:
        service = old.service().start()
        places = write_in_each_place(old, s3, tmp_path / "data")
        survivors = {name: old.mount(name, "--cache-size=none") for name in places}
        assert service.stop() == 0
        service.argv[0] = new.program
        service.start()
        for name, survivor in survivors.items():
            new.assert_clean(name)
            new.fs("trash", "restore", name, file_tree.DELETED)
            point = new.mount(name, "--cache-size=none")
            file_tree.compare(point)
            assert_mounts_share(survivor, point)
            later = old.mount(name, "--cache-size=none")
            file_tree.compare(later)
            assert_mounts_share(later, point)
            new.assert_clean(name)
    assert not s3.overwritten


def test_old_mount_works_on_every_new_file_system(release, stack, s3, tmp_path):
    places = {
        "directory": ("--data", tmp_path / "data"),
        "direct": ("--data", s3.url()),
        "staged": ("--data", s3.url(), "--stage", "64M"),
    }
    with Shares(stack) as new, Shares(stack, program=release.copygate) as old:
        new.service("--service", "b").start()
        for name, options in places.items():
            new.fs("create", name, "--service", "b", *options)
            assert_mounts_share(old.mount(name), new.mount(name))
    assert not s3.overwritten


def test_file_system_moves_between_old_and_new_services(release, stack):
    with Shares(stack, program=release.copygate) as old, Shares(stack) as new:
        old.service().start()
        new.service("--service", "b", name="b").start()
        old.fs("create", "shared", "--service", "default")
        point = old.mount("shared")
        file_tree.write(point)
        old.fs("unmount", point)
        assert old.fs("move", "shared", "b")["service"] == "b"
        new.fs("trash", "restore", "shared", file_tree.DELETED)
        assert new.fs("move", "shared", "default")["service"] == "default"
        point = new.mount("shared", "--cache-size=none")
        file_tree.compare(point)
        assert_mounts_share(old.mount("shared", "--cache-size=none"), point)
        new.assert_clean("shared")


def test_old_mds_serves_the_default_service_and_a_named_one(release, data_folder):
    stack = Stack(data_folder)
    for daemon in (stack.mds, *stack.chunkservers):
        daemon.argv[0] = str(release.copygate)
    with stack, Shares(stack) as new:
        new.service().start()
        new.service("--service", "b").start()
        expected = {"first": "default", "second": "b"}
        for name, service in expected.items():
            new.fs("create", name, "--service", service)
        assert {one["name"]: one["service"] for one in new.fs("list")} == expected
