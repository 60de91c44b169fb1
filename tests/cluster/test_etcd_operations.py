# SPDX-License-Identifier: BSD-3-Clause
"""The etcd client while operators replace members, enable authentication or hit the quota."""

import asyncio
import json
from dataclasses import replace
from functools import partial

import grpc.aio
import pytest
from support.etcd import Etcd
from support.process import free_port
from support.waiting import LIMIT_S, eventually

from gateway.client.mds import MdsClient
from gateway.errors import AccessError, ConfigError
from gateway.mds import election
from gateway.mds.config import MdsConfig
from gateway.mds.server import MdsServer
from gateway.rpc.etcd import EtcdClient, EtcdConfig

KEY = b"copygate/trial"


@pytest.fixture
def start(tmp_path):
    started = []

    def make(name, *options):
        (tmp_path / name).mkdir()
        started.append(Etcd(tmp_path / name, 1, *options))
        return started[-1]

    yield make
    for etcd in started:
        etcd.stop()


async def ctl(etcd, *words):
    done = await asyncio.to_thread(etcd.ctl, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


async def accepted(etcd, *words):
    """etcd rejects a change of members until the present ones have been connected for a while."""

    async def attempt():
        return (await asyncio.to_thread(etcd.ctl, *words)).returncode == 0

    await eventually(attempt, " ".join(words), interval=0.3)


async def shows(client, wanted):
    async def matches():
        return await client.look(KEY) == wanted

    await eventually(matches, f"the members {wanted}", interval=0.1)


def option(etcd, name):
    return next(word for word in etcd.members[0].argv if word.startswith(name)).partition("=")[2]


async def test_client_follows_the_replacement_of_all_members_across_a_restart(start, tmp_path):
    old, new = start("old").start(), start("new")
    config, file = EtcdConfig(old.endpoints), tmp_path / "members"
    client = EtcdClient(config, file)
    peers = [option(etcd, "--listen-peer-urls") for etcd in (old, new)]
    await ctl(old, "member", "add", "m1", "--learner", f"--peer-urls={peers[1]}")
    new.members[0].argv += [
        *("--name=m1", "--initial-cluster-state=existing"),
        f"--initial-cluster=m0={peers[0]},m1={peers[1]}",
    ]
    await asyncio.to_thread(new.members[0].start)
    await shows(client, dict.fromkeys(old.endpoints + new.endpoints, ""))
    client.leave(client.member)
    assert client.member.url == old.endpoints[0], "a learner gets no requests"
    listed = json.loads(await ctl(old, "member", "list", "--write-out=json"))["members"]
    ids = {member["name"]: f"{member['ID']:x}" for member in listed}
    await accepted(old, "member", "promote", ids["m1"])
    await eventually(lambda: _discovered(client, file))
    await accepted(new, "member", "remove", ids["m0"])
    old.stop()
    for each in (client, EtcdClient(config, file)):
        await shows(each, {new.endpoints[0]: ""})
        await each.check_writable(KEY)
        await each.close()


async def _discovered(client, file):
    await client.look(KEY)
    return file.exists()


async def test_member_that_answers_as_a_learner_of_etcd_3_6_is_skipped(etcd):
    class Learner(grpc.GenericRpcHandler):
        def service(self, _):
            async def refuse(_, context):
                text = "etcdserver: rpc not supported for learner"
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, text)

            return grpc.unary_unary_rpc_method_handler(refuse)

    learner = grpc.aio.server(handlers=[Learner()])
    port = learner.add_insecure_port("127.0.0.1:0")
    await learner.start()
    client = EtcdClient(EtcdConfig((f"127.0.0.1:{port}", *etcd.endpoints)))
    try:
        assert await client.revision() > 0
    finally:
        await client.close()
        await learner.stop(None)


async def test_name_and_ipv6_reach_one_member_and_a_stranger_is_reported(start, etcd):
    ours, port = start("ours"), free_port()
    ours.members[0].argv.append(f"--listen-client-urls={ours.endpoints[0]},http://[::1]:{port}")
    ours.start()
    urls = (ours.endpoints[0].replace("127.0.0.1", "localhost"), f"http://[::1]:{port}")
    client = EtcdClient(EtcdConfig((*etcd.endpoints, *urls)))
    stranger = {etcd.endpoints[0]: "belongs to another etcd cluster"}
    await shows(client, dict.fromkeys(urls, "") | stranger)
    assert client.member.url in urls
    await client.close()


async def test_quota_alarm_is_reported_as_refused_writes(start):
    etcd = start("full", "--quota-backend-bytes=100000").start()
    await eventually(lambda: "space exceeded" in etcd.ctl("put", "x", value="x" * 200_000).stderr)
    client = EtcdClient(EtcdConfig(etcd.endpoints))
    await shows(client, {etcd.endpoints[0]: "refuses writes: mvcc: database space exceeded"})
    await client.close()


@pytest.mark.parametrize("tokens", ["simple", "jwt"])
async def test_servers_work_through_changes_of_authentication(
    start, tmp_path, caplog, monkeypatch, tokens
):
    """Simple tokens are lost when etcd restarts; JWT tokens expire when any user changes."""
    monkeypatch.setattr(election, "PREFLIGHT_S", LIMIT_S)
    caplog.set_level("DEBUG", "gateway")
    (tmp_path / "key").write_text("a key for signing")
    signed = f",sign-method=HS512,priv-key={tmp_path}/key" if tokens == "jwt" else ""
    etcd = start("auth", "--bcrypt-cost=4", f"--auth-token={tokens}{signed}").start()
    password = tmp_path / "password"
    password.write_text("Swordfish 9\r\n", encoding="utf-16")
    login = EtcdConfig(etcd.endpoints, user="mds", password_file=password)

    def server(name, etcd_config=login):
        (tmp_path / name).mkdir()
        local = ("127.0.0.1:0",)
        store = tmp_path / name / "copy"
        return MdsServer(MdsConfig(store, local, local, etcd=etcd_config, leader_lease_s=60))

    leader, standby, anonymous = server("a"), server("b"), EtcdClient(EtcdConfig(etcd.endpoints))
    root = partial(ctl, etcd, "--user=root:example")
    try:
        await leader.start()
        await eventually(lambda: leader.term)
        await standby.start()
        for words in (
            "user add root:example", "user grant-role root root", "role add mds",
            "role grant-permission mds readwrite copygate/ --prefix",
        ):  # fmt: skip
            await ctl(etcd, *words.split())
        await ctl(etcd, "user", "add", "mds:Swordfish 9")
        await ctl(etcd, "user", "grant-role", "mds", "mds")
        await ctl(etcd, "auth", "enable")
        refused = "refuses writes: access denied (user name is empty)"
        await shows(anonymous, {etcd.endpoints[0]: refused})
        with pytest.raises(AccessError, match="authentication failed"):
            await server("c", replace(login, user="nobody")).start()
        async with MdsClient(leader.grpc_address, timeout_s=LIMIT_S) as client:
            await client.create_folder("/enabled")
            await root("user", "add", "another:user")
            await client.create_folder("/changed")
            password.write_text("Swordfish10\n")
            changed = partial(etcd.ctl, "--user=root:example", value="Swordfish10\n")
            await asyncio.to_thread(changed, "user", "passwd", "mds", "--interactive=false")
            await asyncio.to_thread(etcd.members[0].stop)
            await asyncio.to_thread(etcd.members[0].start)
            await client.create_folder("/restarted")
        await leader.stop()
        async with MdsClient(standby.grpc_address, timeout_s=LIMIT_S) as client:
            assert {v.name for v in await client.list("/")} == {"enabled", "changed", "restarted"}
        assert "Swordfish" not in caplog.text
    finally:
        await asyncio.gather(leader.stop(), standby.stop(), anonymous.close())


@pytest.mark.parametrize(
    "settings",
    [
        {"endpoints": ("http://root:Swordfish@127.0.0.1:1",)},
        {"endpoints": ("http://root:Swordfish", "9@127.0.0.1:1")},
        {"endpoints": ("127.0.0.1:1",), "user": "root:Swordfish"},
    ],
)
def test_password_in_an_option_is_rejected_and_not_shown(settings):
    with pytest.raises(ConfigError, match="must not contain") as caught:
        EtcdConfig(**settings)
    assert "Swordfish" not in f"{caught.value} {caught.value.hint}"


async def test_server_reports_refused_writes_and_stops_cleanly(start, tmp_path):
    etcd, local = start("auth", "--bcrypt-cost=4").start(), ("127.0.0.1:0",)
    shared = EtcdConfig(etcd.endpoints)
    server = MdsServer(MdsConfig(tmp_path / "copy", local, local, etcd=shared, leader_lease_s=600))
    await server.start()
    try:
        await eventually(lambda: server.term)
        for words in ("user add root:example", "user grant-role root root", "auth enable"):
            await ctl(etcd, *words.split())
        async with MdsClient(server.grpc_address, timeout_s=LIMIT_S) as client:

            async def problem():
                return (await client.status()).etcd[0].problem

            assert (await eventually(problem)).startswith("refuses writes: access denied")
    finally:
        await server.stop()
