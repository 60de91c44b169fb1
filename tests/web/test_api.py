# SPDX-License-Identifier: BSD-3-Clause
"""The HTTP API gives the results and errors of the commands."""

import contextlib
import random

import pytest
from support.disks import partitioned
from support.fs import Shares
from support.waiting import wait_until
from support.web import Web

from gateway.api.limits import LimitSettings
from gateway.api.volumes import Volumes
from gateway.errors import CopygateError
from gateway.fs.link import BlockingLink
from gateway.iscsi.export_records import put_change
from gateway.iscsi.host import default_gateway
from gateway.iscsi.records import Change
from gateway.volumes.jobs import JobLog
from gateway.web.api_volumes import NewLimits
from gateway.web.jobs import PER_USER_MAX

SIZE = 32 << 20


def _paths(page):
    return [item["path"] for item in page["items"]]


def _write(cluster, name, data):
    with cluster.volumes.open(name, "r+b") as file:
        file.write(data)


def _ended(api, job):
    wait_until(lambda: api(f"GET /jobs/{job['id']}")["state"] != "running", interval=0.1)
    return api(f"GET /jobs/{job['id']}")


@pytest.fixture
def slow_rollback(cluster, request):
    """A volume whose limit makes the rollback to its snapshot "s" take minutes."""
    name = request.node.name.replace("[", "-").rstrip("]")
    cluster.volumes.create(name, SIZE)
    _write(cluster, name, b"1" * SIZE)
    cluster.snapshots.create(f"{name}@s")
    _write(cluster, name, b"2" * SIZE)
    cluster.limits.set(name, write_bandwidth="256K")
    return name


def _start(api, name):
    job = api("POST /rollback", 202, snapshot=f"{name}@s")
    wait_until(lambda: "partial_rollback" in str(api(f"GET /volumes?search={name}")), interval=0.1)
    return job


def test_results_and_errors_are_those_of_the_commands(api, secured, cluster):
    command = secured.copygate_json
    api("POST /volumes", 201, name="same", size="64M")
    _write(cluster, "same", b"x" * 8192)
    assert api("PATCH /volumes/same", size="+1M")["size"] == 65 << 20
    assert api("PATCH /limits/same", iops=500) == command("volume", "limit", "same")
    assert [api("POST /snapshots", 201, volume="same")] == command("snapshot", "list", "same")
    assert api("GET /volumes/same") == command("volume", "info", "same")
    assert api("GET /volumes?search=SAME")["items"][0] in command("volume", "list")
    refused = api("PATCH /volumes/same", 400, size="1M")
    assert refused == command("volume", "resize", "same", "1M", status=2)
    assert api("GET /volumes/none", 404) == command("volume", "info", "none", status=3)
    assert NewLimits.model_fields.keys() == {"clear", *LimitSettings.__annotations__}


def test_list_is_searched_sorted_and_paged_and_follows_changes(api, cluster):
    assert api("GET /volumes?search=dir/")["total"] == 0
    cluster.volumes.create_directory("dir")
    for name, size in (("a", "2M"), ("b", "10M"), ("c", "1M")):
        cluster.volumes.create(f"dir/{name}", size)
    page = api("GET /volumes?search=dir/&sort=-size&offset=1&limit=1")
    assert (_paths(page), page["total"]) == (["/dir/a"], 3)
    cluster.volumes.resize("dir/c", "20M")
    cluster.volumes.rename("dir/a", "dir/z")
    cluster.volumes.delete("dir/b")
    assert _paths(api("GET /volumes?search=dir/&sort=-size")) == ["/dir/c", "/dir/z"]
    assert _paths(api("GET /recycle-bin?search=dir/")) == ["/dir/b"]
    for name in ("x", "y", "w"):
        cluster.snapshots.create(f"dir/c@{name}")
    assert _paths(api("GET /snapshots?search=dir/&sort=-name&limit=2")) == ["/dir/c@y", "/dir/c@x"]
    for query in ("volumes?sort=key", "snapshots?sort=nothing", "volumes?limit=1001"):
        api(f"GET /{query}", 400)


def test_emptied_last_page_does_not_claim_that_nothing_matches(api, cluster):
    cluster.volumes.create("paged", "4M")
    assert "on earlier pages" in api.get("/volumes?search=paged&offset=50").text
    assert "Nothing matches" in api.get("/volumes?search=unpaged").text


def test_search_agrees_with_the_listing_after_random_changes(web):
    choose = random.Random(1).choice
    names = [f"{directory}r{n}" for directory in ("", "d/", "d/e/") for n in range(2)]
    with web.session(owner="random") as session:
        volumes = Volumes(session)
        changes = [
            lambda name: volumes.create(name, choose(["1M", "2M"])),
            lambda name: volumes.resize(name, "+1M"),
            lambda name: volumes.rename(name, choose(names)),
            lambda _: choose([volumes.create_directory, volumes.delete])(choose(["d", "d/e"])),
            volumes.delete,
            volumes.recover,
        ]
        for _ in range(150):
            with contextlib.suppress(CopygateError):
                choose(changes)(choose(names))
            live = [one for one in volumes.list(recursive=True) if one.type == "volume"]
            for deleted, listed in ((False, live), (True, volumes.list_deleted())):
                listed.sort(key=lambda one: (one.size, one.path, one.id))
                assert volumes.search(sort="size", deleted=deleted) == (listed, len(listed))
        assert live


def test_deleting_spares_a_successor_of_the_same_name(api):
    old = api("POST /volumes", 201, name="twice", size="4M")["id"]
    api(f"DELETE /volumes/twice?if_id={old}")
    new = api("POST /volumes", 201, name="twice", size="4M")["id"]
    api(f"DELETE /volumes/twice?if_id={old}", 404)
    api(f"DELETE /volumes/twice?ifid={old}", 400)
    api("DELETE /volumes/twice%0A", 400)
    api(f"DELETE /recycle-bin/twice?volume_id={new}", 404)
    api(f"POST /recycle-bin/twice?volume_id={old}", 409)
    api(f"DELETE /recycle-bin/twice?volume_id={old}")
    assert api("GET /volumes/twice")["id"] == new


def test_export_detects_the_block_size(api, cluster, tmp_path):
    cluster.images.import_image(partitioned(tmp_path / "disk.raw", 4096), "native")
    assert api("PATCH /exports/native", lun=1)["detected_block_size"] == 4096
    api("DELETE /exports/native")


def test_export_never_returns_or_logs_its_secret(api, web):
    api("POST /volumes", 201, name="lun", size="4M")
    chap = {"chap_user": "u", "chap_secret": "hush-hush-hush"}
    answers = [
        api("PATCH /exports/lun", **chap),
        api("PATCH /exports/lun", 409, **chap, only_new=True),
        api("PATCH /exports/lun", 400, **chap, lun="one"),
        api("PATCH /exports/lun", 400, chap_secret=chap["chap_secret"]),
        api("GET /exports"),
        api("GET /connect-scripts/lun?system=linux"),
        api.get("/connect/lun?via=linux").text,
    ]
    assert "hush" not in f"{answers}{web.log.read_text()}"
    api("DELETE /volumes/lun", 409)


def test_export_takes_its_earlier_settings_only_on_request(api, secured):
    api("POST /volumes", 201, name="back", size="4M")
    api("PATCH /exports/back", 404, as_before=True)
    api("PATCH /exports/back", acl=["iqn.2026-11.test:a"], portals=["127.0.0.1:3999"])
    before = api("GET /exports/back")["export"]
    for options in (["--as-before"], []):
        api("DELETE /exports/back")
        secured.copygate("iscsi", "export", "back", *options)
        assert (api("GET /exports/back")["export"] == before) == bool(options)


def test_change_does_not_add_the_web_servers_machine_as_a_gateway(api, secured):
    api("POST /volumes", 201, name="far", size="4M")
    put_change(secured.session, Change("/far", "elsewhere"))
    assert api("PATCH /exports/far", acl=["iqn.2026-11.test:a"])["gateway"] == "elsewhere"
    api("POST /volumes", 201, name="near", size="4M")
    api("PATCH /exports/near", gateway=default_gateway(), portals=["127.0.0.1:3996"])
    api("PATCH /exports/far", 400, portals=["127.0.0.1:3997"])
    for name in ("far", "near"):
        api(f"DELETE /exports/{name}")


def test_shared_target_is_not_changed_by_accident(api, web, secured):
    for name in ("data", "log"):
        api("POST /volumes", 201, name=name, size="4M")
    api("PATCH /exports/log", iqn=api("PATCH /exports/data", lun=1)["iqn"])
    web.api(secured.user("lou", write=["log"]))("DELETE /exports/log", 403)
    api("POST /rollback", 409, snapshot=api("POST /snapshots", 201, volume="log")["path"])
    before = api("GET /exports/log")["export"]
    api("DELETE /exports/data")
    api("PATCH /exports/data", 409, only_new=True, portals=["127.0.0.1:3998"])
    api("PATCH /exports/data", as_before=True)
    assert api("GET /exports/log")["export"] == before


def test_one_user_cannot_take_all_jobs(api, web, secured, cluster):
    cluster.volumes.create("golden", "4M")
    _write(cluster, "golden", b"1" * (4 << 20))
    snapshot = cluster.snapshots.create("golden").path
    *names, last = (cluster.clones.create(snapshot, f"c{n}").path for n in range(PER_USER_MAX + 1))
    greedy = web.api(secured.user("greedy", write=["/"]))
    jobs = [greedy("POST /flatten", 202, name=name, rate=1) for name in names]
    greedy("POST /flatten", 409, name=last)
    assert _ended(api, api("POST /flatten", 202, name=last))["result"]["copied"] == 4 << 20
    for job in jobs:
        assert _ended(api, api(f"DELETE /jobs/{job['id']}", 202))["state"] == "cancelled"


def test_rollback_does_not_fence_a_writer(api, cluster):
    cluster.volumes.create("busy", "4M")
    cluster.snapshots.create("busy@s")
    with cluster.volumes.open("busy", "r+b") as file:
        assert "--take-over" in api("POST /rollback", 409, snapshot="busy@s")["error"]["hint"]
        file.write(b"still mine")


def test_cancelled_job_says_how_to_resume(api, web, secured, slow_rollback):
    job = _start(api, slow_rollback)
    api("POST /rollback", 409, snapshot=f"{slow_rollback}@s")
    web.api(secured.user("other", ["monitor"]))(f"DELETE /jobs/{job['id']}", 404)
    api(f"DELETE /jobs/{job['id']}", 202)
    job = _ended(api, job)
    assert job["state"] == "cancelled"
    assert "to resume" in job["error"]["hint"]


def test_job_outlasts_a_logout(api, web, secured, cluster, slow_rollback):
    leaving = web.api()
    job = _start(leaving, slow_rollback)
    assert leaving.post("/logout").ok
    leaving(f"GET /jobs/{job['id']}", 401)
    with (
        secured.session.core() as client,
        client.open_volume(slow_rollback, read_only=True, allow_mixed=True) as volume,
    ):

        def content():
            return volume.pread(SIZE, 0)

        wait_until(lambda: content().count(b"1") > 1 << 20, interval=0.5)  # more than one recheck
        cluster.limits.set(slow_rollback, clear=True)
        job = _ended(api, job)
        assert job["result"]["written"] == job["progress"]["done"] == content().count(b"1") == SIZE


def test_job_ends_with_its_user(api, web, secured, slow_rollback):
    job = _start(web.api(secured.user("dave", write=[slow_rollback])), slow_rollback)
    secured.users.disable("dave")
    assert _ended(api, job)["state"] == "cancelled"
    assert api(f"GET /volumes/{slow_rollback}")["partial_rollback"]


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_other_servers_warn_of_an_interrupted_rollback(api, secured, cluster, slow_rollback, end):
    with Web(secured) as second:
        _start(second.api(), slow_rollback)
        getattr(second.daemon, end)()
    for page in ("volumes", "connect"):
        assert "was interrupted" in api.get(f"/{page}/{slow_rollback}").text
    assert "partially" in secured.copygate("volume", "info", slow_rollback).stdout
    assert not cluster.volumes.get(f"{slow_rollback}@s").partial_rollback
    cluster.limits.set(slow_rollback, clear=True)
    job = api("POST /rollback", 202, snapshot=f"{slow_rollback}@s", take_over=end == "kill")
    assert _ended(api, job)["state"] == "done"
    assert "was interrupted" not in api.get(f"/volumes/{slow_rollback}").text


def test_backup_follows_the_volume_and_not_its_name(api, web, secured, cluster):
    cluster.volumes.create("saved", "4M")
    made = cluster.backups(secured.folder / "backups").create("saved")
    cluster.volumes.rename("saved", "saved-old")
    cluster.volumes.create("saved", "4M")
    new, old = api("GET /backups?search=saved&sort=created")["items"]
    assert (new["volume"], new["state"]) == ("/saved", "none")
    assert (old["backup"]["id"], old["state"]) == (made.id, "current")
    assert web.api(secured.user("bea", read=["saved"]))("GET /backups")["items"] == [new]

    # An unfinished volume is listed only because it has a job.
    secured.session.run(lambda mds: mds.create_volume("half", 4 << 20, unfinished="import"))
    JobLog(secured.session, "backup", "/b", 60, pytest.fail).fail(["/half"], OSError("no space"))
    (row,) = api("GET /backups?search=half")["items"]
    assert (row["error"], row["condition"]["level"]) == ("no space", "warning")
    assert "backup failed" in api.get("/backups?search=half").text
    assert "no space" in api.get("/backups?search=saved").text
    cluster.volumes.delete("half")


def test_file_systems_are_narrowed_to_the_scope(api, web, secured, cluster):
    with Shares(secured) as shares:
        shares.service("--identity", secured.user("files", ["gateway"])).start()
        for name in ("mine", "theirs"):
            cluster.filesystems.create(name)
        assert api("GET /filesystems")["total"] == 2
        [data] = _paths(api("GET /volumes?search=filesystems/mine"))
        assert api.get(f"/usage{data}").ok
        assert "shared file system" in api.get(f"/connect{data}").text
        for number, name in enumerate(("mine", "theirs"), 1):
            with BlockingLink(secured.session, name) as link:
                link.call(open_session={"id": number, "client": "host:/mnt"})
                link.call(session=number, renew={"health": {"problem": {"cause": f"<i>{name}"}}})
        wait_until(lambda: sum(one.failing_mounts for one in cluster.status().file_systems) == 2)
        fred = web.api(secured.user("fred", read=["filesystems/mine"]))
        for page in fred.get("/filesystems").text, fred.get("/").text:
            assert ("&lt;i&gt;mine" in page, "theirs" in page) == (True, False)

        other = shares.service("--identity", secured.user("more", ["gateway"]), "--service", "b")
        other.start()
        cluster.filesystems.create("far")
        assert other.stop() == 0
        page = api.get("/filesystems").text
        assert all(text in page for text in ("service b", "does not answer", "theirs"))
