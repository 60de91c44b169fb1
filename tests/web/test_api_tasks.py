# SPDX-License-Identifier: BSD-3-Clause
"""The operations behind the everyday tasks: their guards, roles and interruptions."""

import re

import pytest
from gateway.proto.export_pb2 import GatewayReport, ListExportsRequest
from support.waiting import wait_until
from support.web import Web

from gateway.iscsi.export_records import put_change
from gateway.iscsi.records import Change

SIZE = 8 << 20
ACL = ["iqn.2026-11.test:a"]


def _ended(api, job):
    wait_until(lambda: api(f"GET /jobs/{job['id']}")["state"] != "running", interval=0.1)
    return api(f"GET /jobs/{job['id']}")


def test_requests_of_powershell_are_accepted(api):
    assert api("POST /volumes", 201, name="ps", size=1.5 * (1 << 30), pool="")["size"] == 3 << 29
    api("POST /volumes", 400, name="half", size=4096.5)
    api("POST /volumes", 400, name="typo", size="4M", pol="")
    api("PATCH /exports/ps", iqn="", mutual_user="", mutual_secret="", no_chap=None, lun=1.0)
    assert api("DELETE /exports/ps?gateway=&if_id=")["changed"]
    api("DELETE /volumes/ps?with_snapshots=True&if_id=")


def test_empty_gateway_does_not_remove_an_export_with_several(api, secured):
    api("POST /volumes", 201, name="paths", size="4M")
    for gateway in ("one", "two"):
        put_change(secured.session, Change("/paths", gateway))
    api("DELETE /exports/paths?gateway=", 400)
    assert len(api("GET /exports/paths")["export"]["gateways"]) == 2
    api("DELETE /exports/paths")
    assert not api("DELETE /exports/paths?gateway=")["changed"]


def test_change_applies_only_to_the_export_that_was_seen(api):
    for name in ("seen", "extra"):
        api("POST /volumes", 201, name=name, size="4M")
    exports_before = api("GET /exports")["total"]
    iqn = api("PATCH /exports/seen", acl=ACL)["iqn"]
    stale = f"?if_revision={api('GET /exports/seen')['revision']}"
    api(f"PATCH /exports/seen{stale}", acl=[])
    api(f"PATCH /exports/seen{stale}", 404, acl=ACL)
    api(f"PATCH /exports/extra{stale}", 404, iqn=iqn)
    api(f"DELETE /exports/seen{stale}", 404)
    found = api("GET /exports/seen")
    assert (found["export"]["acl"], len(found["export"]["luns"])) == ([], 1)
    last = f"?if_revision={found['revision']}"
    api(f"DELETE /exports/seen{last}")
    api(f"PATCH /exports/seen{last}", 404, acl=ACL)
    api(f"PATCH /exports/extra{last}", 404, iqn=iqn)
    assert api("GET /exports")["total"] == exports_before


@pytest.mark.parametrize("role", ["gateway", "client", "monitor"])
def test_tasks_need_their_role(web, secured, cluster, role):
    own, other = (cluster.volumes.create(f"{n}-{role}", "4M").path for n in ("own", "other"))
    made = cluster.backups(secured.folder / "backups").create(other)
    scope = {"write": [own, f"new-{role}"]} if role == "client" else {}
    api = web.api(secured.user(role, [role], **scope))
    for request in ("GET /audit-events", "PUT /retirements/1", "DELETE /retirements/1"):
        api(request, 403)
    api("DELETE /chunkservers/1", 403)
    api(f"PUT /schedules{own}", 403 if role == "monitor" else 200, every="1d", keep="7d")
    if role != "gateway":
        api(f"PUT /schedules{other}", 403, every="1d", keep="7d")
        api("POST /directories", 403, name="forbidden")
        api("GET /backup-history", 403)
        api("POST /backups", 403, volume=own)
        api("POST /restore", 403, backup=made.id, name=f"new-{role}")


def test_restore_replaces_nothing_and_resumes_after_a_kill(api, secured, cluster):
    cluster.volumes.create("source", SIZE)
    with cluster.volumes.open("source", "r+b") as file:
        file.write(b"1" * SIZE)
    backup = _ended(api, api("POST /backups", 202, volume="source", initialize=True))["result"][
        "id"
    ]
    assert api("GET /backup-history?search=source")["items"][0]["id"] == backup
    api("POST /backups", 400, volume="source", target="/tmp")
    api("POST /restore", 409, backup=backup, name="source")
    api("POST /restore", 404, backup="none", name="copy")
    api("POST /restore", 400, backup="source", name="copy")

    cluster.limits.set_pool("default", write_bandwidth="64K")
    with Web(secured, config=secured.folder / "web.toml") as doomed:
        doomed.api()("POST /restore", 202, backup=backup, name="copy")
        wait_until(lambda: api("GET /volumes?search=copy.part")["total"])
        doomed.daemon.kill()
    cluster.limits.set_pool("default", clear=True)
    wait_until(lambda: "idle" in str(api("GET /volumes?search=copy.part")), interval=0.5)
    api("GET /volumes/copy", 404)
    assert _ended(api, api("POST /restore", 202, backup=backup, name="copy"))["result"]["resumed"]
    with cluster.volumes.open("copy") as file:
        assert file.read().count(b"1") == SIZE


def test_audit_events_are_those_of_the_command(api, web, secured):
    api("POST /directories", 201, name="audited")
    web.api(secured.user("eve", read=["x"]))("POST /directories", 403, name="audited/Ü\x1b[2J")
    refusal, change = api("GET /audit-events?search=/AUDITED")["items"]
    assert (refusal["user"], refusal["event"], change["result"]) == ("eve", "refusal", "ok")
    assert secured.copygate_json("cluster", "audit", "--search", "/audited") == [refusal, change]
    shown = secured.copygate("cluster", "audit", "--search", "ü", "--limit", "1").stdout
    assert "eve" in shown
    assert api("GET /audit-events?search=Refused")["items"][0] == refusal
    assert "\x1b" not in shown


def test_list_names_the_initiators_only_of_a_target_within_the_scope(api, web, secured, cluster):
    for name in ("lun-a", "lun-b"):
        cluster.volumes.create(name, "4M")
    iqn = api("PATCH /exports/lun-a", lun=1)["iqn"]
    report = GatewayReport(gateway="far", installation={"knows_grants": True})
    report.addresses.add(ip="192.0.2.7", interface="eth1")
    logins = report.targets.add(iqn=iqn, serving=True).logins
    logins.sessions.add(initiator="iqn.2026-11.test:<i>host", address="192.0.2.9")
    scoped = web.api(secured.user("sam", read=["lun-a"]))

    def sees(client):
        secured.session.call(ListExportsRequest(report=report))
        return "&lt;i&gt;host" in client.get("/volumes?search=lun-a").text

    assert sees(scoped)
    for client in (scoped, *(web.api(secured.user(f"a-{r}", [r])) for r in ("gateway", "monitor"))):
        page = client.get("/connect/lun-a").text
        assert (iqn in page, "data-open" in page) == (True, False)
    assert api("GET /gateway-portals")[0]["portal"] == "192.0.2.7:3260"
    assert "192.0.2.7" not in str(scoped("GET /gateway-portals"))
    api("PATCH /exports/lun-b", iqn=iqn)
    assert (sees(api), sees(scoped)) == (True, False)


def test_directories_are_listed_within_the_scope(api, web, secured):
    for name in ("top", "top/mine", "top/mine/deep", "top/theirs"):
        api("POST /directories", 201, name=name)
    scoped = web.api(secured.user("dora", write=["top/mine"]))
    assert [one["path"] for one in scoped("GET /directories")["items"]] == [
        "/top/mine",
        "/top/mine/deep",
    ]
    assert "RecycleBin" not in str(api("GET /directories"))


def test_stale_forms_spare_the_successor_of_a_name(api, cluster, secured):
    old = cluster.volumes.create("reused", "4M")
    cluster.backups(secured.folder / "backups").create("reused")
    cluster.volumes.rename("reused", "former")
    cluster.volumes.create("reused", "4M")
    for request, body in {
        "PATCH /volumes/reused": {"size": "8M"},
        "PATCH /limits/reused": {"iops": 100},
        "PATCH /exports/reused": {"lun": 1},
        "PUT /schedules/reused": {"every": "1h", "keep": "1h"},
        "DELETE /schedules/reused": {},
        "POST /backups": {"volume": "reused"},
    }.items():
        assert "no longer" in api(f"{request}?if_id={old.id}", 404, **body)["error"]["message"]
    _ended(api, api("POST /backups", 202, volume="reused"))
    for name, is_marked in (("former", True), ("reused", False)):
        link = re.search(r'/backups/history\?[^"]*', api.get(f"/volumes/{name}").text)[0]
        page = api.get(link).text
        assert (page.count('data-open="restore"'), "this name now" in page) == (1, is_marked)


def test_schedule_is_replaced_only_if_its_rules_were_seen(api):
    api("POST /volumes", 201, name="kept", size="4M")
    api("PUT /schedules/kept?if_keep=none", every="1h", keep="48h,6mo")
    for stale in ("none", "48h"):
        api(f"PUT /schedules/kept?if_keep={stale}", 404, every="1h", keep="1h")
    api("PUT /schedules/kept?if_keep=48h,6mo", every="1h", keep="1h")


def test_empty_mount_point_is_not_taken_for_a_new_target(secured, cluster, tmp_path):
    cluster.volumes.create("first", "4M")
    (target := tmp_path / "mount").mkdir()
    (tmp_path / "web.toml").write_text(f'[backup]\ntarget = "{target}"\n')
    with Web(secured, config=tmp_path / "web.toml") as web:
        api = web.api()
        assert "has no backups" in api.get("/backups").text
        assert "mounted" in api("POST /backups", 404, volume="first")["error"]["hint"]
        assert not [*target.iterdir()]
        _ended(api, api("POST /backups", 202, volume="first", initialize=True))
        assert api("GET /backups?search=first")["items"][0]["state"] == "current"


def test_every_page_of_a_volume_shows_an_outage_of_its_pool(stack):
    stack.create_volume("dark", "4M")
    with Web(stack) as web:
        api = web.api()
        stack.chunkserver.kill()
        wait_until(lambda: api("GET /volumes?level=fault")["total"], interval=0.2)
        for path in ("volumes", "volumes/dark", "connect/dark", "connect/dark?via=nbd"):
            assert "pool unavailable" in api.get(f"/{path}").text
        stack.chunkserver.start()
