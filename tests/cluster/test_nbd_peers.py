# SPDX-License-Identifier: BSD-3-Clause
"""By default, an NBD server admits neither other machines nor other users of this one."""

import contextlib
import os
import pwd
import shlex
import stat
import tempfile
from pathlib import Path

import pytest
from support import nbdkit
from support.doors import DOORS, PLUGINS, Server, choice
from support.nbd_tls import OwnAuthority
from support.process import Daemon, free_port, says, tcp_accepts
from support.tools import CLEAN_ENV, COPYGATE, copygate, run
from support.up import Up
from support.waiting import wait_until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as other users")

MEMBER, STRANGER = "games", "nobody"  # Debian has both, and the group games
REMOTE = "192.0.2.1"


@pytest.fixture(scope="module")
def up():
    with (
        tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as folder,
        Up(Path(folder), "--group", MEMBER) as cluster,
    ):
        yield cluster


def admits(uri, user):
    who = pwd.getpwnam(user)
    become = ("setpriv", f"--reuid={who.pw_uid}", f"--regid={who.pw_gid}", "--clear-groups")
    size = run(*become, "nbdinfo", "--size", uri, status=None)
    listing = run(*become, "nbdinfo", "--list", uri, status=None)
    assert not size.returncode or "disk" not in listing.stdout
    return not size.returncode


@contextlib.contextmanager
def serving(folder, *words):
    """Yields the URI of `copygate WORDS` on a loopback port."""
    port = free_port()
    argv = [COPYGATE, *words, "--listen", f"127.0.0.1:{port}"]
    daemon = Daemon("server", argv, folder / "log", lambda: tcp_accepts(port), env=CLEAN_ENV)
    daemon.start()
    try:
        yield f"nbd://127.0.0.1:{port}"
    finally:
        daemon.stop()


@pytest.mark.parametrize("door", DOORS)
def test_loopback_port_admits_only_the_users_of_the_cluster(up, door, tmp_path):
    serve = ("--mds", up.ready["mds"], "nbd", "serve", "disk", *choice(door))
    with serving(tmp_path, *serve) as uri:
        assert [admits(uri, user) for user in ("root", MEMBER, STRANGER)] == [True, True, False]
    with serving(tmp_path, *serve, "--allow-remote") as uri:
        assert admits(uri, STRANGER)


def test_served_backup_admits_no_other_user(up, tmp_path):
    copygate("--mds", up.ready["mds"], "backup", "create", "disk", tmp_path / "target")
    serve = ("backup", "serve", str(tmp_path / "target"), "disk")
    with serving(tmp_path, *serve) as uri:
        assert [admits(uri, user) for user in ("root", STRANGER)] == [True, False]
        wait_until(lambda: says(tmp_path / "log", "--allow-remote"), "the relayed refusal")
    with serving(tmp_path, *serve, "--allow-remote") as uri:
        assert admits(uri, STRANGER)


@pytest.mark.parametrize("plugin", PLUGINS)
def test_nbdkit_admits_another_address_only_with_credentials_or_a_parameter(up, plugin, tmp_path):
    def connects(uri, *flags, parameters=()):
        """Starts nbdkit on all addresses of a new network namespace."""
        flags = (*flags, "--run", shlex.join(["nbdinfo", "--size", uri]))
        command = nbdkit.command(plugin, f"mds={up.ready['mds']}", *parameters, nbdkit=flags)
        prepare = f'ip link set lo up && ip address add {REMOTE}/32 dev lo && exec "$@"'
        done = run("unshare", "--net", "sh", "-c", prepare, "sh", *command, status=None)
        assert not done.returncode or "allow-remote=yes" in done.stderr, done.stderr
        return not done.returncode

    keys, authority = tmp_path / "keys.psk", OwnAuthority()
    keys.write_text(f"alice:{'ab' * 32}\n")
    authority.issue(tmp_path / "server", "server", "server", ip=REMOTE)
    authority.issue(tmp_path / "client", "client", "client")
    plain, psk = f"nbd://{REMOTE}/disk", f"nbds://alice@{REMOTE}/disk?tls-psk-file={keys}"
    x509 = f"nbds://{REMOTE}/disk?tls-certificates={tmp_path}/client"
    certificates = ("--tls=require", f"--tls-certificates={tmp_path}/server")

    assert connects("nbd://[::1]/disk")
    assert connects("nbd://[::ffff:127.0.0.1]/disk")
    assert not connects(plain)
    assert connects(plain, parameters=["allow-remote=yes"])
    assert connects(psk, "--tls=on", f"--tls-psk={keys}")
    assert not connects(plain, "--tls=on", f"--tls-psk={keys}")
    assert connects(x509, *certificates, "--tls-verify-peer")
    assert not connects(x509, *certificates)  # any client could connect


def test_unix_socket_of_nbdkit_is_closed_whatever_the_umask(up, tmp_path):
    old = os.umask(0)
    try:
        with Server(tmp_path, "c", f"mds={up.ready['mds']}") as server:
            assert not server.socket.stat().st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    finally:
        os.umask(old)
