# SPDX-License-Identifier: BSD-3-Clause
"""Two Windows hosts get new CHAP secrets while they write, and then survive a failover."""

import asyncio
import contextlib
import json
from asyncio import to_thread

import pytest
from chaos.floating import site as sites
from chaos.floating.hosts import REST_S, known_to_standbys
from chaos.floating.site import CHEAP, CLIENTS, FLOATING, GATEWAYS, portal, with_prefix
from support.iscsi_login import options
from support.iscsi_service import PREFIX, secret_file
from support.raw_iscsi import LoginRefusedError, RawSession
from support.waiting import eventually
from support.windows.cluster import Node
from support.windows.timers import WITH_TCP_LIMIT
from support.windows.workload import REGION, Workload

pytestmark = [
    pytest.mark.skipif(sites.missing() is not None, reason=str(sites.missing())),
    pytest.mark.timeout(600),
]

TARGET = f"{PREFIX}:csv"
OLD = "hv", "the-old-secret"


@pytest.fixture
def site(tmp_path):
    with sites.running(tmp_path / "site", CHEAP) as site, site.network.entered(CLIENTS):
        site.copygate("volume", "create", "csv", "1G")
        yield site


@pytest.mark.parametrize("mpio", [False, True], ids=["floating", "mpio"])
async def test_hosts_change_their_secrets_under_load_and_survive_a_failover(site, tmp_path, mpio):
    async def export(*words, status=0):
        return await to_thread(site.copygate, "iscsi", "export", "csv", *words, status=status)

    where = ["--all-gateways"] if mpio else ["--floating", with_prefix(FLOATING)]
    await export(*where, "--shared", *options(tmp_path, OLD))
    await to_thread(site.healthy)
    portals = [portal(site.network.address(one)) for one in GATEWAYS] if mpio else [portal()]
    nodes = [Node(n, portals, TARGET, WITH_TCP_LIMIT, mpio=mpio, chap=OLD) for n in (1, 2)]
    loads = [Workload(n.disk, n.number * REGION, seed=n.number, rest_s=REST_S) for n in nodes]

    async def progress():
        await asyncio.gather(*(load.progress(20) for load in loads))

    async with contextlib.AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node.multipath.running())
            await eventually(lambda n=node: all(s.connected for s in n.multipath.sessions), "paths")
        async with loads[0].running(), loads[1].running():
            for node in nodes:
                await progress()
                user, secret = f"hv{node.number}", f"the-new-secret-{node.number}"
                await export(
                    "--add-chap", user, "--chap-secret-file", secret_file(tmp_path, secret)
                )
                for session in node.multipath.sessions:
                    refusal = (await export("--remove-chap", "hv", status=5)).stderr
                    assert "microsoft:node2" in refusal
                    assert ("microsoft:node1" in refusal) == (node.number == 1)
                    await session.switch_account((user, secret))
            await export("--remove-chap", "hv")
            with pytest.raises(LoginRefusedError):
                await to_thread(RawSession, portals[0], TARGET, chap=OLD)

            await known_to_standbys(site, "csv")
            listed = await to_thread(site.copygate, "iscsi", "sessions", "csv", "--json")
            found = json.loads(listed.stdout)
            used = {(one["initiator"][-5:], one["chap_user"]) for one in found["sessions"]}
            assert used == {("node1", "hv1"), ("node2", "hv2")}
            active = found["export"]["luns"][0]["active_gateway"]
            if mpio:  # MPIO would need 35 s to notice a power cut
                await to_thread(site.daemons[active]["iscsi"].stop)
            else:
                await to_thread(site.power_off, active)
                await to_thread(site.holder, other_than=active)
            await progress()
        for load in loads:
            await load.verify(nodes[0].disk)
    assert not any(session.timeouts for node in nodes for session in node.multipath.sessions)
