# SPDX-License-Identifier: BSD-3-Clause
"""`copygate up` with TLS for its NBD clients."""

import pytest
from support.nbd_tls import psk_uri, qemu_io, x509_uri
from support.process import free_port
from support.tools import copygate, run
from support.up import Up


def opens(uri):
    return not run("nbdinfo", "--size", uri, status=None).returncode


def test_only_clients_with_the_key_connect_also_after_a_crash(tmp_path):
    keys, port = tmp_path / "keys.psk", free_port()
    keys.write_text(f"alice:{'ab' * 32}\n")
    for command in ("write", "read"):
        with Up(tmp_path, f"--nbd=tcp:127.0.0.1:{port}", f"--nbd-tls-psk={keys}") as up:
            assert (up.uri, up.ready["tcp"]) == (f"nbds://127.0.0.1:{port}/disk", [])
            qemu_io(port, "disk", f"psk,dir={tmp_path},username=alice", f"{command} -P 7 0 1M")
            assert opens(psk_uri(port, "disk", "alice", keys))
            assert not opens(up.uri.replace("nbds", "nbd"))


def test_cluster_users_get_their_scope(tmp_path):
    machine, alice, port = tmp_path / "machine", tmp_path / "alice", free_port()
    with Up(tmp_path, "--volume=secret:1G") as up:
        admin = ("--mds", up.ready["mds"], "--identity", tmp_path / "admin")
        copygate(*admin, "cluster", "init", "--machine-identity", machine, "--host", "127.0.0.1")
        copygate(*admin, "user", "create", "alice", "--write", "disk", "--output", alice)
    with Up(tmp_path, f"--nbd=tcp:127.0.0.1:{port}", "--nbd-tls", f"--identity={machine}"):
        qemu_io(port, "disk", f"x509,dir={alice}", "write -P 7 0 1M", "read -P 7 0 1M")
        assert not opens(x509_uri(port, "secret", alice))


@pytest.mark.parametrize(
    ("options", "word"),
    [(["--nbd-tls", "--plugin=c"], "built-in"), (["--nbd-tls-certificates=/absent"], "ca-cert")],
)
def test_bad_options_create_nothing(tmp_path, options, word):
    assert word in copygate("up", "--data", tmp_path / "data", *options, status=2).stderr
    assert not (tmp_path / "data").exists()
