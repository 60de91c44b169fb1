# SPDX-License-Identifier: BSD-3-Clause
"""Real daemons with a renewed or expired authority, and with certificates from the future."""

import asyncio
import base64
import json
import os
import signal
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from support import libnbd, nbdkit
from support.advice import advised, await_end, await_health, follow_advice
from support.cells import default_layout
from support.doors import PLUGINS
from support.etcd import Etcd
from support.process import runs, says
from support.secured import SecuredStack
from support.tools import COPYGATE, run
from support.waiting import wait_until
from support.writer import Writer

from gateway.health import health
from gateway.mds.security import authority
from gateway.mds.store import Space, put_record
from gateway.mds.store.sqlite import SqliteStore
from gateway.security import certificates, directory, pem
from gateway.security.identity import Identity

pytestmark = pytest.mark.timeout(400)

DAY = timedelta(days=1)


def stored_authority(stack, change=lambda found: found):
    """The authority of a stopped MDS, after `change`."""

    def work(txn):
        record = authority.get(txn)
        changed = change(certificates.Authority(record.certificate, record.key))
        record.certificate = changed.certificate
        put_record(txn, Space.AUTHORITY, authority.KEY, record)
        return changed

    async def transact():
        store = await SqliteStore.open(stack.folder / "mds/metadata.sqlite")
        try:
            return await store.run(work)
        finally:
            await store.close()

    return asyncio.run(transact())


def issue_again(issuer, path, when):
    """Gives an identity a certificate that was issued at another time."""
    own, key = Identity(path).principal, certificates.new_key()
    subject = certificates.Subject(own.name, own.roles, own.credential_id)
    certificate = issuer.issue(subject, certificates.signing_request(key), when, 90 * DAY)
    directory.store_certificate(path, certificate, key)
    return certificate


def authorities(stack):
    return {Identity(path).read().authority for path in stack.identities.iterdir()}


def writes(uri):
    handle = libnbd.connect(uri)
    handle.pwrite(b"data", 0)
    found = handle.pread(4, 0)
    libnbd.close(handle)
    return found == b"data"


def test_authority_is_renewed_under_io_with_several_metadata_servers(tmp_path):
    etcd = Etcd(tmp_path).start()
    try:
        with SecuredStack(tmp_path / "cluster", etcd=etcd.endpoints) as stack:
            stack.create_volume("disk", "1G")
            writer = Writer(stack.gateway("disk").uri, default_layout(1 << 30), seed=1, depth=4)
            writer.start().advance(50)
            (old,), token = authorities(stack), stack.security.create_token().token
            stack.copygate("cluster", "renew-authority")
            wait_until(lambda: old not in authorities(stack), "all identities", interval=0.5)
            leader = stack.leading_metadata_server(etcd)
            leader.kill()
            stored = json.loads(etcd.ctl("get", "--prefix", "copygate", "-w", "json").stdout)
            values = b"".join(base64.b64decode(one.get("value", "")) for one in stored["kvs"])
            issuer = certificates.Authority(old, pem.extract(values, pem.KEY)[0])
            issue_again(issuer, stack.identities / leader.name, datetime.now(UTC) + 40 * DAY)
            stack.chunkserver.stop()
            stack.chunkserver.start()
            writer.advance(100)
            leader.start()
            wait_until(lambda: says(leader.log, "which was not valid yet"), "a standby's renewal")
            (tmp_path / "token").write_text(token)
            late = "--identity", stack.identities / "late"
            stack.copygate(*late, "join", "--name", "late", "--token-file", tmp_path / "token")
            assert len(authorities(stack)) == 1
            stats = writer.stop()
            assert (stats.errors, stats.reconnects) == ([], 0)
    finally:
        etcd.stop()


def test_daemons_recover_when_an_expired_authority_is_renewed(tmp_path):
    def expire(found):
        name, key = certificates._load(found.certificate).subject, certificates._load_key(found.key)
        now = datetime.now(UTC)
        certificate = certificates._self_signed(name, key, now - 9 * DAY, now - DAY)
        return replace(found, certificate=certificate)

    with SecuredStack(tmp_path) as stack:
        stack.create_volume("disk", "1G")
        gateway = stack.gateway("disk")
        stack.mds.stop()
        stack.chunkserver.stop()
        expired = stored_authority(stack, expire).certificate
        for path in stack.identities.iterdir():
            (path / "ca-cert.pem").write_bytes(expired)
        stack.mds.start()
        stack.chunkserver.launch()
        assert "authority expired" in stack.copygate("volume", "list", status=6).stderr
        stack.copygate("cluster", "renew-authority")
        wait_until(lambda: expired not in authorities(stack), "all identities", interval=0.5)
        assert writes(gateway.uri)


def age(found):
    name, key = certificates._load(found.certificate).subject, certificates._load_key(found.key)
    now = datetime.now(UTC)
    certificate = certificates._self_signed(name, key, now - 3650 * DAY, now + DAY)
    return replace(found, certificate=certificate)


def test_ending_authority_is_renewed_as_advised(tmp_path):
    with SecuredStack(tmp_path) as stack:
        stack.mds.stop()
        stored_authority(stack, age)
        stack.mds.start()
        follow_advice(stack, "cluster renew-authority")
        await_health(stack)
        assert "renew-authority" not in stack.copygate("status").stdout


def test_overdue_certificate_is_renewed_as_advised(tmp_path):
    with SecuredStack(tmp_path) as stack:
        stack.mds.stop()
        issuer = stored_authority(stack)
        stack.mds.start()
        own = stack.user("late", ["monitor"])
        issue_again(issuer, own, datetime.now(UTC) - 80 * DAY)
        stack.env = {**stack.env, "COPYGATE_IDENTITY": str(own)}
        (own / "ca-cert.pem").write_bytes(age(issuer).certificate)
        run("mount", "--bind", "-o", "ro", own, own)  # otherwise each command renews them
        try:
            assert stack.copygate("status").stdout.count("copygate user renew") == 2
            [command] = advised(stack, "user renew")
        finally:
            run("umount", own)
        stack.copygate(*command)
        await_end(stack, "user renew")


def test_daemons_start_with_certificates_from_the_future(tmp_path):
    with SecuredStack(tmp_path) as stack:
        stack.create_volume("disk", "1G")
        gateway = stack.gateway_daemon("disk")
        stack.chunkserver.stop()
        stack.mds.stop()
        issuer = stored_authority(stack)
        for path in stack.identities.iterdir():
            issue_again(issuer, path, datetime.now(UTC) + 40 * DAY)
        stack.mds.start()
        wait_until(lambda: says(stack.mds.log, "not valid yet"), "the MDS's renewal")
        stack.chunkserver.start()
        gateway.daemon.start()
        assert writes(gateway.uri)
        wait_until(lambda: health.status(stack.session).healthy, "a healthy cluster", interval=0.5)


@pytest.mark.parametrize("plugin", PLUGINS)
def test_nbdkit_plugin_renews_its_certificate(tmp_path, plugin):
    with SecuredStack(tmp_path) as stack:
        stack.create_volume("disk", "1G")
        stack.mds.stop()
        issuer = stored_authority(stack)
        stack.mds.start()
        own, now = Identity(stack.user("kit", ["gateway"])), datetime.now(UTC)
        issue_again(issuer, own.directory, now + 40 * DAY)
        sockets, pidfile = stack.sockets / "kit", tmp_path / "pid"
        options = f"mds={stack.mds_address}", "volume=disk", f"identity={own.directory}"
        # The Python plugin finds the command of its own installation.
        path = f"{Path(COPYGATE).parent}:/usr/bin" if plugin == "c" else "/usr/bin"
        environment = {"COPYGATE_MDS_GRPC": stack.session.grpc_address, "PATH": path}
        flags = "-U", str(sockets), "-P", str(pidfile)  # it forks into the background
        run(*nbdkit.command(plugin, *options, nbdkit=flags), env=environment)
        pid = int(wait_until(lambda: pidfile.exists() and pidfile.read_text(), "the PID"))
        try:
            due = issue_again(issuer, own.directory, now - 31 * DAY)
            wait_until(lambda: own.read(fresh=True).certificate != due, "a renewal", interval=0.2)
            assert writes(libnbd.unix_uri(str(sockets), "disk"))
            children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        finally:
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not any(runs(int(child)) for child in children), "its child to exit")
