# SPDX-License-Identifier: BSD-3-Clause
"""Which version a process runs, and when it needs a restart."""

import shutil

from gateway.proto.cluster_pb2 import SessionStatus
from gateway.proto.daemons_pb2 import DaemonStatus, Installation
from gateway.proto.nameserver2_pb2 import ClientProcess

from gateway.daemon.installation import Installed
from gateway.health import daemons


def install(site, version):
    """Replaces the files as pip does."""
    new = site.with_name("new")
    (new / "gateway").mkdir(parents=True)
    (new / "gateway/__init__.py").touch()
    (new / f"copygate-{version}.dist-info").mkdir()
    (new / f"copygate-{version}.dist-info/METADATA").write_text(f"Version: {version}\n")
    shutil.rmtree(site, ignore_errors=True)
    return new.rename(site)


def state(installed):
    found = installed.describe()
    return found.version, found.replaced_by


def test_reinstallation_with_pip_is_noticed(tmp_path):
    running = Installed(install(tmp_path / "site", "1.0"), tmp_path / "releases")
    assert state(running) == ("1.0", "")
    install(tmp_path / "site", "1.0")
    assert state(running) == ("1.0", "1.0")
    install(tmp_path / "site", "1.1")
    assert state(running) == ("1.0", "1.1")
    shutil.rmtree(tmp_path / "site")
    assert state(running) == ("1.0", "unknown")


def test_activation_of_another_package_is_noticed(tmp_path):
    active = tmp_path / "active"
    active.symlink_to(install(tmp_path / "first", "1.0"))
    running = Installed(tmp_path / "first", tmp_path)
    assert state(running) == ("1.0", "")
    active.unlink()
    active.symlink_to(install(tmp_path / "second", "1.1"))
    assert state(running) == ("1.0", "1.1")


def session(host, version):
    return SessionStatus(process=ClientProcess(host=host, program="nbdkit", pid=7, version=version))


def test_client_needs_a_restart_only_if_its_machine_has_a_later_version():
    upgraded = Installation(version="0.9.0", host="a", replaced_by="0.10.0")
    reports = [
        DaemonStatus(kind="chunkserver", name="1", installation=upgraded),
        DaemonStatus(kind="chunkserver", name="2"),
    ]
    sessions = [session("a", "0.9.0"), session("a", "0.9.0"), session("b", "0.9.0")]
    sessions += [session("c", "0.10.0"), session("c", None), SessionStatus()]
    found = daemons.describe(reports, sessions, Installation(version="0.9.0", host="c"))
    assert [(one.host, one.version, one.needs_restart) for one in found] == [
        ("a", "0.9.0", True),
        (None, None, False),
        ("a", "0.9.0", True),
        ("b", "0.9.0", False),
        ("c", "0.10.0", False),
        ("c", None, False),
    ]
    (warning,) = daemons.warnings(found)
    assert warning.endswith(": chunkserver 1, client nbdkit (pid 7)")


def test_standby_and_client_before_the_last_release_are_named():
    reports = [
        DaemonStatus(kind="mds", name="a", installation=Installation(version="0.7.0")),
        DaemonStatus(kind="mds", name="b", installation=Installation(version="unknown")),
        DaemonStatus(kind="mds", name="c"),
        DaemonStatus(kind="fs", name="only registered"),
    ]
    found = daemons.describe(reports, [session("d", "0.6.0")], Installation())
    (warning,) = daemons.warnings(found)
    assert warning.startswith("each of MDS c, client nbdkit (pid 7) is older than")
