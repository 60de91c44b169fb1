# SPDX-License-Identifier: BSD-3-Clause
"""File systems and mounts of the releases that have them, with data in each kind of place."""

import os

import pytest
from compat import file_tree
from compat.releases import BUILD_TIMEOUT_S, RELEASES, enable_mounts
from support.fs import Shares, needs_fuse
from support.process import ProcessError, says
from support.s3_faults import S3
from support.stack import Stack

pytestmark = [needs_fuse, pytest.mark.timeout(BUILD_TIMEOUT_S)]

with_file_systems = pytest.mark.parametrize("release", RELEASES[2:], indirect=True)
# Stages and named services were released together, in a93e1b36.
before_a93e1b36 = pytest.mark.parametrize("release", RELEASES[2:4], indirect=True)
since_a93e1b36 = pytest.mark.parametrize("release", RELEASES[4:], indirect=True)


@pytest.fixture(autouse=True)
def _mounts(release):
    enable_mounts(release)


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


@with_file_systems
def test_file_systems_open_whole_and_old_mounts_keep_working(release, stack, s3, tmp_path):
    places = {"volume": (), "directory": ("--data", tmp_path / "data"), "s3": ("--data", s3.url())}
    with Shares(stack, program=release.copygate) as old, Shares(stack) as new:
        service = old.service().start()
        for name, options in places.items():
            old.fs("create", name, *options)
            point = old.mount(name)
            file_tree.write(point)
            old.fs("unmount", point)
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


@before_a93e1b36
def test_old_mount_works_on_new_file_system_unless_it_is_staged(release, stack, s3, tmp_path):
    with Shares(stack) as new, Shares(stack, program=release.copygate) as old:
        new.service().start()
        new.fs("create", "directory", "--data", tmp_path / "data")
        new.fs("create", "direct", "--data", s3.url())
        for name in ("directory", "direct"):
            assert_mounts_share(old.mount(name), new.mount(name))
        new.fs("create", "staged", "--data", s3.url(), "--stage", "64M")
        for options in ((), ("--read-only",)):
            with pytest.raises(ProcessError, match="upgrade Copygate"):
                old.mount("staged", *options)


@before_a93e1b36
def test_old_programs_work_on_the_default_service_and_are_refused_elsewhere(release, stack):
    with Shares(stack, program=release.copygate) as old, Shares(stack) as new:
        service = old.service().start()
        old.fs("create", "first")
        survivor = old.mount("first")
        new.service("--service", "b", name="b").start()
        for words in (("create", "first2", "--service", "b"), ("move", "first", "b")):
            assert "too old" in new.fs(*words, status=None)["error"]["message"]

        assert service.stop() == 0
        service.argv[0] = new.program
        service.start()
        new.fs("create", "first", "--service", "b", status=4)
        new.fs("create", "second", "--service", "b")
        assert_mounts_share(survivor, old.mount("first"))
        with pytest.raises(ProcessError, match="upgrade Copygate"):
            old.mount("second")
        for words in (("create", "second"), ("delete", "second", "--yes"), ("list",)):
            assert "upgrade Copygate" in old.fs(*words, status=None)["error"]["message"]

        for name, reason in ((service.name, "too old"), ("b", "another --etcd-prefix")):
            for running in (service, *new.services):
                running.stop()
            refused = old.service(name=name)
            refused.launch()
            assert (refused.wait() != 0, says(refused.log, reason)) == (True, True)


@before_a93e1b36
def test_old_mds_serves_the_default_service_and_refuses_a_named_one(release, data_folder):
    stack = Stack(data_folder)
    for daemon in (stack.mds, *stack.chunkservers):
        daemon.argv[0] = str(release.copygate)
    with stack, Shares(stack) as new:
        new.service().start()
        new.fs("create", "shared")
        assert [one["name"] for one in new.fs("list")] == ["shared"]
        named = new.service("--service", "b")
        named.launch()
        assert (named.wait(), says(named.log, "MDS is too old")) == (2, True)


@since_a93e1b36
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


@since_a93e1b36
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


@since_a93e1b36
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
