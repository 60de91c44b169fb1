# SPDX-License-Identifier: BSD-3-Clause
"""The client of etcd, with a real one: certificates, wrong addresses, lost members."""

import asyncio
import contextlib
import socket

import grpc.aio
import pytest
from support.etcd import Etcd, make_certificates
from support.waiting import eventually

from gateway.errors import ConfigError, UnavailableError
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd import DEFRAGMENT, CompactedError, EtcdClient, EtcdConfig
from gateway.rpc.etcd_member import STATUS, Member


def put(key, value=b""):
    return et.TxnRequest(success=[et.Operation(put=et.PutRequest(key=key, value=value))])


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    """Two authorities, with a key and a certificate for 127.0.0.1 from each."""
    folder = tmp_path_factory.mktemp("certificates")
    make_certificates(folder)
    return folder


async def test_certificates_are_checked_on_both_sides(certificates, tmp_path):
    def files(ca, own):
        return {
            "ca": certificates / f"{ca}-ca.crt",
            "certificate": certificates / f"{own}.crt",
            "key": certificates / f"{own}.key",
        }

    etcd = Etcd(
        tmp_path, 1, "--client-cert-auth", f"--trusted-ca-file={certificates}/good-ca.crt",
        f"--cert-file={certificates}/good.crt", f"--key-file={certificates}/good.key",
        scheme="https",
    )  # fmt: skip
    etcd.members[0].start()
    try:
        good = EtcdClient(EtcdConfig(etcd.endpoints, **files("good", "good")))
        while True:
            try:
                await good.try_txn(put(b"a", b"1"))
                break
            except UnavailableError:
                continue  # it starts
        assert (await good.get(b"a")).value == b"1"
        await good.close()
        for wrong in (files("other", "good"), files("good", "other"), {}):
            client = EtcdClient(EtcdConfig(etcd.endpoints, **wrong))
            with pytest.raises(UnavailableError, match="etcd does not answer") as caught:
                await client.try_txn(put(b"a"))
            assert "certificates" in caught.value.hint
            await client.close()
    finally:
        etcd.stop()


@pytest.mark.parametrize(
    ("encoding", "comment"), [("utf-8-sig", ""), ("utf-16", ""), ("latin-1", "Zürich\n")]
)
async def test_certificates_saved_on_windows_are_accepted(
    certificates, tmp_path, encoding, comment
):
    files = [tmp_path / name for name in ("good-ca.crt", "good.crt", "good.key")]
    for file in files:
        text = comment + (certificates / file.name).read_text()
        file.write_text(text, encoding=encoding, newline="\r\n")
    etcd = Etcd(
        tmp_path, 1, "--client-cert-auth", f"--trusted-ca-file={certificates}/good-ca.crt",
        f"--cert-file={certificates}/good.crt", f"--key-file={certificates}/good.key",
        scheme="https",
    )  # fmt: skip
    client = EtcdClient(EtcdConfig(etcd.endpoints, *files))
    etcd.members[0].start()

    async def revision():
        with contextlib.suppress(UnavailableError):
            return await client.revision()

    try:
        assert await eventually(revision, "etcd to accept the certificate") > 0
    finally:
        await client.close()
        etcd.stop()


@pytest.mark.parametrize("url", ["ftp://a", "http://", "http://a:x", "http://a:99999"])
def test_wrong_addresses_are_named(url):
    with pytest.raises(ConfigError, match="invalid etcd address") as caught:
        EtcdClient(EtcdConfig((url,)))
    assert "http://a:2379" in caught.value.hint


async def test_it_goes_on_to_a_member_that_answers(etcd):
    client = EtcdClient(EtcdConfig(("http://127.0.0.1:1", *etcd.endpoints)))
    assert await client.revision() > 0
    await client.close()


async def test_two_requests_that_a_silent_member_keeps_go_on_to_the_next_one(etcd):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = "http://127.0.0.1:{1}".format(*silent.getsockname())
        client = EtcdClient(EtcdConfig((address, *etcd.endpoints, *etcd.endpoints)))
        assert min(await asyncio.gather(client.revision(), client.revision())) > 0
        assert client.member.url == etcd.endpoints[0]
        await client.close()


async def test_nobody_answers(etcd):
    client = EtcdClient(EtcdConfig(("http://127.0.0.1:1",)))
    with pytest.raises(UnavailableError, match="etcd does not answer"):
        await client.try_txn(put(b"a"))
    await client.close()


async def test_history_that_is_gone_is_told(etcd):
    client = EtcdClient(EtcdConfig(etcd.endpoints))
    await client.revision()  # retries until it is connected, which try_txn does not
    first = (await client.try_txn(put(b"h"))).header.revision
    await client.try_txn(put(b"h"))
    await client.compact(first + 1)
    await client.compact(first)  # done already
    with pytest.raises(CompactedError):
        await client.get(b"h", first)
    with pytest.raises(CompactedError):
        await client.get(b"h", 1 << 40)
    with pytest.raises(CompactedError):
        async for _ in client.watch(b"h", first):
            pass
    await client.close()


@pytest.fixture
def defragmented(monkeypatch):
    """Whether each member that is defragmented leads at that moment."""
    found, ask = [], Member.ask

    async def observed(member, method, *arguments):
        if method == DEFRAGMENT:
            status = await ask(member, STATUS, et.StatusRequest(), et.StatusResponse)
            found.append(status.leader == status.header.member_id)
        return await ask(member, method, *arguments)

    monkeypatch.setattr(Member, "ask", observed)
    return found


async def test_leader_passes_its_leadership_on_before_it_is_defragmented(tmp_path, defragmented):
    etcd = Etcd(tmp_path, 3)
    client = EtcdClient(EtcdConfig(etcd.endpoints))
    try:
        etcd.start()
        await client.tidy(-1)
        assert defragmented == [False] * 3
        etcd.members[min({0, 1} - {etcd.leader()})].kill()
        await client.tidy(-1)
        assert defragmented == [False] * 5
    finally:
        await client.close()
        etcd.stop()


async def test_only_member_is_defragmented_only_if_it_may_pause(etcd, defragmented):
    client = EtcdClient(EtcdConfig(etcd.endpoints))
    await client.tidy(-1, may_pause=False)
    assert defragmented == []
    await client.tidy(-1)
    assert defragmented == [True]
    await client.close()


@pytest.mark.parametrize("code", ["UNAVAILABLE", "CANCELLED", "UNKNOWN", "INTERNAL", "ABORTED"])
async def test_what_may_have_been_done_is_not_called_refused(etcd, monkeypatch, code):
    """A member that stops answers so, and its leader may make the transaction all the same."""

    async def fail(*_):
        raise grpc.aio.AioRpcError(grpc.StatusCode[code], grpc.aio.Metadata(), grpc.aio.Metadata())

    monkeypatch.setattr("gateway.rpc.etcd_member.Member.ask", fail)
    client = EtcdClient(EtcdConfig(etcd.endpoints))
    with pytest.raises(UnavailableError):
        await client.try_txn(put(b"a"))
    await client.close()
