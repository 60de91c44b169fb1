# SPDX-License-Identifier: BSD-3-Clause
"""What each role may call, and what a client sees and changes within its scope."""

import hmac
import json
import ssl
import struct
from types import SimpleNamespace as Fake

import pytest
import pytest_asyncio
from support import pki
from support.gated import METHODS, ON_BAIDU, Gated, request_for

from gateway.errors import AccessError, UnavailableError
from gateway.mds.security import rules
from gateway.mds.volumes import tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import iscsi_pb2, limits_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import security_pb2 as sec
from gateway.rpc.service import Reply

GIB = 1 << 30
PORTS = ("baidu", "grpc")
IQN = "iqn.2026-01.example:disk"
CHAP = b"chap-secret-1234"

# Roles: admin, monitor, mds, chunkserver, gateway, and a client that may write or read the volume.
TABLE = {
    "admin monitor mds chunkserver gateway writer reader": """
        GetAuthority Join FetchAuthority Reissue CheckIn Renew""",
    "admin monitor chunkserver gateway writer reader": "Status",
    "admin monitor gateway writer reader": """
        GetFileInfo ListDir GetAllocatedSize GetFileSize FindFileMountPoint ListSnapShot GetState
        CheckSnapShotStatus GetSnapShotFileSegment GetOrAllocateSegment ListSegments ListExports
        GetChunkServerListInCopySets GetClusterInfo GetTopology PoolLimits GetAttributes
        CreateLogin GetLogin ListLogins RevokeLogin WebServers FindVolumes GetConditions
        GetPassword SetPassword RemovePassword ListClients""",
    "admin gateway writer reader": """
        OpenFile RefreshSession WatchFile CloseFile UpdateLink AuthorizeIo NoteBackupTarget""",
    "admin gateway writer": """
        CreateFile DeleteFile RecoverFile RenameFile ExtendFile DeAllocateSegment IncreaseFileEpoch
        CreateSnapShot DeleteSnapShot ProtectSnapShot UnprotectSnapShot ScheduleSnapshots CloneFile
        CreateCloneFile SetCloneFileStatus DetachClone SetState AwaitState SetAttributes
        MarkRollback SetBlockSize RecordJob ForgetJobs""",
    "admin gateway": "RestoreFile GetExport GetAccess ReportFileService RedeemLink LogIn",
    "admin monitor chunkserver": "ListCopysets",
    "admin monitor": "ListPools Schedule GetMove GetSecurity ListUsers",
    "admin monitor mds": "GetTimeline",
    "admin monitor mds chunkserver": "ListDaemons",
    "admin mds chunkserver": "PlanStop",
    "admin chunkserver": "RecordDisks",
    "admin mds gateway": "GetSetup RecordUnit",
    "mds": "SetSetup ReportNetwork",
    "admin": """
        ChangeOwner PutExport DeleteExport BeginMove NoteMove CopySnapshot FenceMove FinishMove
        CancelMove Recover ForceCopyset ListLosses ApplyTopology StartScrub MoveReplica CancelChange
        TransferLeader SetPoolReplicas RetireChunkserver InitAuthority SetPolicy CreateToken
        RenewAuthority CreateLink ListAuditEvents CheckPortals
        ListTokens RevokeToken CreateUser ChangeUser RotateUser DeleteUser SetVolumeLimits""",
    "chunkserver": """
        RegisterChunkserver Heartbeat ReclaimDone PruneDone ReportInventory FollowDescriptions
        ReportDescriptions""",
}
ALLOWED = {name: set(who.split()) for who, names in TABLE.items() for name in names.split()}
PUBLIC = {"GetAuthority", "Join", "FetchAuthority", "Reissue"}
PATH_FIELDS = ("fileName", "oldFileName", "newFileName", "snapFileName")
BY_THE_GATE = ("may not call", "access to")


def arguments(name, path="/in/absent"):
    known = METHODS[name].input_type.fields_by_name
    fields = dict.fromkeys(PATH_FIELDS, path) | {"sessionID": "1234", "look": True}
    return {field: value for field, value in fields.items() if field in known}


def calls():
    """Each method on each port that serves it."""
    for name, method in METHODS.items():
        service = method.containing_service.name
        if service in ON_BAIDU:
            yield name, "baidu"
        if service != "JoinService":
            yield name, "grpc"


@pytest_asyncio.fixture
async def gated(mds, tmp_path, tmp_path_factory):
    async with Gated(mds, tmp_path, tmp_path_factory.mktemp("s") / "g") as made:
        await made.initialise()
        await made.user("mds", "mds")
        await made.restart()
        yield made


@pytest_asyncio.fixture
async def client(gated):
    """May write /in and /one, and read /shared/base."""
    for directory in ("/in", "/inner", "/shared"):
        await gated.local.create_folder(directory)
    for path in ("/in/vol", "/inner/vol", "/one", "/one2", "/shared/base", "/shared/secret"):
        await gated.local.create_volume(path, GIB)
    identity = await gated.user("carol", "client", write=("/in", "/one"), read=("/shared/base",))
    return gated.caller(identity)


def test_every_method_has_a_rule():
    ruled = {f"{service}.{name}" for service, names in rules.RULES.items() for name in names}
    assert ruled == {method.full_name for method in METHODS.values()}
    assert set(ALLOWED) == set(METHODS)


async def test_each_role_may_call_exactly_its_methods(gated):
    roles = ("admin", "monitor", "mds", "chunkserver", "gateway")
    identities = {role: await gated.user(f"the-{role}", role) for role in roles}
    identities["writer"] = await gated.user("writer", "client", write=("/in",))
    identities["reader"] = await gated.user("reader", "client", read=("/in",))
    wrong = []
    for role, identity in identities.items():
        caller = gated.caller(identity)
        for name, port in calls():
            refusal = await caller.refusal(name, port, **arguments(name))
            if any(text in refusal for text in BY_THE_GATE) == (role in ALLOWED[name]):
                wrong.append((role, name, port, refusal))
    assert not wrong


async def test_only_the_role_mds_reads_the_secrets_of_setup(gated):
    for role in ("admin", "gateway", "mds"):
        caller = gated.caller(await gated.user(f"the-{role}", role))
        refusal = await caller.refusal("GetSetup", "grpc", with_secret=True)
        assert ("may not call" in refusal) == (role != "mds")


async def test_client_cannot_change_its_limits(client):
    change = limits_pb2.LimitChange(clear=True)
    own = await client.refusal("SetVolumeLimits", "grpc", fileName="/one", change=change)
    pool = await client.refusal("PoolLimits", "grpc", pool="default", change=change)
    assert "may not call" in own
    assert "may not call" in pool


async def test_client_is_refused_every_path_outside_its_scope(client):
    for name, port in calls():
        for field in set(arguments(name)) & set(PATH_FIELDS):
            refusal = await client.refusal(name, port, **arguments(name) | {field: "/inner/vol"})
            assert any(text in refusal for text in BY_THE_GATE), (name, port, field)


async def test_callers_without_a_valid_identity_may_call_only_the_join_methods(gated, monkeypatch):
    # The MDS would close these connections after seconds, or when newer ones displace them.
    monkeypatch.setattr("gateway.rpc.acceptor.DEADLINE_S", 3600)
    monkeypatch.setattr("gateway.rpc.acceptor.GUESTS_MAX", 10_000)
    disabled = gated.caller(await gated.user("dave", "admin", "chunkserver"))
    for port in PORTS:  # its connections are open when it is disabled
        assert not await disabled.refusal("ListDir", port, fileName="/")
    await gated.change("dave", disabled=True)
    unlisted = gated.authority.identity(gated.directory / "unlisted", "dave", ["admin"])
    callers = [
        (lambda: disabled, "dave has been disabled"),
        (lambda: gated.caller(unlisted), "dave has been disabled"),
        (gated.caller, "refuses connections without TLS"),
    ]
    for connect, reason in callers:
        for name, port in calls():
            assert (reason in await connect().refusal(name, port)) == (name not in PUBLIC), name


async def test_tls_without_a_certificate_may_call_only_the_join_methods(gated):
    context = ssl.create_default_context(cafile=gated.directory / "mds/ca-cert.pem")
    for name in (name for name, port in calls() if port == "baidu"):
        refusal = await gated.caller(context=context).refusal(name)
        assert ("no certificate" in refusal) == (name not in PUBLIC), name
    assert (await gated.caller(context=context).call("GetAuthority")).certificate


@pytest.mark.parametrize("fault", ["expired", "foreign"])
async def test_bad_certificate_is_refused_on_both_ports(gated, fault):
    identity = await gated.user("erin", "admin", expired=fault == "expired")
    if fault == "foreign":  # the same name and credential, and it trusts this cluster
        trusted, number = identity.read().authority, identity.credential_id
        identity = pki.Authority().identity(
            gated.directory / "foreign", "erin", ["admin"], credential_id=number
        )
        identity.authority_file.write_bytes(trusted)
        identity.read(fresh=True)
    caller = gated.caller(identity)
    with pytest.raises(UnavailableError):
        await caller.call("ListDir", fileName="/")
    with pytest.raises(AccessError, match="erin expired on" if fault == "expired" else "rejected"):
        await caller.call("Status")
    reasons = {record["reason"] for record in gated.audit("refusal")}
    assert reasons == {
        "TLS: certificate has expired"
        if fault == "expired"
        else "TLS: unable to get local issuer certificate"
    }


@pytest.mark.parametrize(
    ("role", "name", "fields"),
    [
        ("monitor", "Schedule", {"paused": False}),
        ("monitor", "Schedule", {"copy_rate": 0}),
        ("monitor", "Schedule", {"spread_leaders": True}),
        ("monitor", "ListExports", {"report": {"gateway": "g"}}),
        ("monitor", "GetOrAllocateSegment", {"fileName": "/v", "allocateIfNotExist": True}),
        ("client", "GetOrAllocateSegment", {"fileName": "/v", "allocateIfNotExist": True}),
        ("client", "OpenFile", {"fileName": "/v", "numbered": True}),
        ("client", "OpenFile", {"fileName": "/v", "watches": True}),
        ("client", "RefreshSession", {"fileName": "/v", "sessionID": "1", "numbered": True}),
        ("client", "CloseFile", {"fileName": "/v", "sessionID": ""}),
        ("client", "CloseFile", {"fileName": "/v", "sessionID": "@127.0.0.1:9000"}),
        ("client", "GetState", {"fileName": "/v", "follow": True}),
        ("client", "UpdateLink", {"fileName": "/v", "writer": "127.0.0.1:0/1"}),
        ("client", "UpdateLink", {"fileName": "/v", "released": "127.0.0.1:0/1"}),
    ],
)
def test_changing_form_of_a_reading_method_needs_more(role, name, fields):
    service = METHODS[name].containing_service.full_name
    rule = rules.rule_for(service, name, request_for(name, **fields))
    assert role not in rule.roles or rule.writes == ("/v",)


async def test_scope_ends_at_name_boundaries(gated, client):
    def add_former_name(txn):  # early versions allowed it
        tree.move(txn, tree.find(txn, "/one2", None).info, tree.ROOT_ID, "one@old")

    await gated.server.store.run(add_former_name)
    for path in ("/in/../inner/vol", "/in//vol", "in/vol", "/one2", "/one@old", "/shared/secret"):
        assert "no access" in await client.refusal("OpenFile", fileName=path), path
    assert "no access" in await client.refusal("GetFileSize", fileName="/shared")
    assert "no access" in await client.refusal(
        "CreateSnapShot", fileName="/one@s", others=["/inner/vol@s"]
    )
    assert "no access" in await client.refusal(
        "CreateCloneFile", fileName="/in/new", cloneSource="/shared/secret"
    )
    assert "only read" in await client.refusal("CreateSnapShot", fileName="/shared/base@s")
    assert (await client.call("CreateSnapShot", fileName="/one@s")).statusCode == ns.kOK
    assert (await client.call("OpenFile", fileName="/one@s")).statusCode == ns.kOK


async def names(client, directory, limit):
    """All names that the pages of a listing reveal."""
    found, after = [], ""
    while True:
        page = await client.call("ListDir", fileName=directory, after=after, limit=limit)
        found += [info.fileName for info in page.fileInfo]
        if not (after := page.next):
            return found
        assert after in found


@pytest.mark.parametrize("limit", [0, 1, 2])
async def test_listing_reveals_only_the_scope(client, limit):
    assert await names(client, "/", limit) == ["in", "one", "shared"]
    assert await names(client, "/shared", limit) == ["base"]


async def test_deleted_volume_stays_in_the_scope_that_it_was_in(gated, client):
    for path in ("/in/vol", "/inner/vol"):
        await gated.local.delete(path)
    own, other = (f"/RecycleBin/{volume.name}" for volume in await gated.local.list_deleted())
    assert await names(client, "/RecycleBin", 1) == [own.rpartition("/")[2]]
    assert "no access" in await client.refusal("DeleteFile", fileName=other, forceDelete=True)
    assert "no access" in await client.refusal("RecoverFile", fileName=other)
    absent = await client.call("GetFileInfo", fileName="/RecycleBin/vol-99-1")
    assert absent.statusCode == ns.kFileNotExists
    for new, old in (("/in/new", "/inner/vol"), ("/inner/new", "/in/vol")):
        assert "no access" in await client.refusal("RecoverFile", fileName=new, deletedAt=old)
    assert (await client.call("RecoverFile", fileName=own)).statusCode == ns.kOK


def read_ticket(ticket, key):
    body, signature = ticket[:-32], ticket[-32:]
    assert signature == hmac.digest(key, body, "sha256")
    form, flags, count, version, credential = struct.unpack_from("<BBHIQ", body)
    volumes = list(struct.iter_unpack("<QI", body[16:]))
    assert (form, count) == (1, len(volumes))
    return flags, version, credential, volumes


async def test_ticket_names_the_volume_and_its_parents(gated, client):
    admin = gated.caller(await gated.user("root", "admin"))
    taken = (await admin.call("CreateSnapShot", fileName="/shared/base@s")).snapShotFileInfo
    made = await client.call("CloneFile", fileName="/shared/base@s", newFileName="/in/clone")
    expected = {
        "/in/clone": (1, [(made.fileInfo.id, 1), (taken.id, 1)]),
        "/shared/base": (0, [(taken.id, 2)]),
        "/shared/base@s": (0, [(taken.id, 2)]),
    }
    for path, (flags, volumes) in expected.items():
        opened = await client.call("OpenFile", fileName=path, clones=True)
        found = read_ticket(opened.ticket, gated.ticket_key)
        assert found == (flags, 0, client.identity.credential_id, volumes)
    assert not (await admin.call("OpenFile", fileName="/one")).ticket


async def test_refreshed_ticket_follows_the_scope(gated, client):
    session = (await client.call("OpenFile", fileName="/one")).protoSession.sessionID
    refresh = {"fileName": "/one", "sessionID": session, "wantsTicket": True}
    await gated.change("carol", grant=[sec.ScopeEntry(path="/one", write=False)])
    ticket = (await client.call("RefreshSession", **refresh)).ticket
    assert read_ticket(ticket, gated.ticket_key)[:2] == (0, 1)
    await gated.change("carol", revoke=["/one"])
    assert "no access" in await client.refusal("RefreshSession", **refresh)


async def test_rename_voids_tickets_only_if_it_takes_access_away(gated, client):
    def version():
        users = gated.server.term.service.context.users
        return users.find(client.identity.credential_id).scope_version

    await gated.local.rename("/in/vol", "/in/other")
    assert version() == 0
    await gated.local.rename("/in/other", "/inner/other")
    assert version() == 1


async def test_status_and_exports_show_a_client_only_its_volumes(gated, client):
    admin = gated.caller(await gated.user("root", "admin"))
    for number, path in enumerate(("/one", "/inner/vol")):
        await admin.call("OpenFile", fileName=path)
        luns = [iscsi_pb2.ExportLun(lun=1, volume=path)]
        record = iscsi_pb2.ExportRecord(iqn=f"{IQN}{number}", luns=luns, chap_secret=CHAP)
        record.more_accounts.add(user="second", secret=CHAP)
        reply = await admin.call("PutExport", record=record, knows_accounts=True)
        assert reply.statusCode == ns.kOK
    status, exports = await client.call("Status"), await client.call("ListExports")
    assert [(s.volume, s.session_id) for s in status.sessions] == [("/one", "")]
    assert [entry.record.iqn for entry in exports.exports] == [f"{IQN}0"]
    assert CHAP not in exports.SerializeToString()
    assert CHAP.decode() not in json.dumps(gated.audit("change"))
    assert {"acl", "chap_user", "gateways"} <= gated.audit("change")[-1]["arguments"].keys()
    assert gated.audit("change")[-1]["arguments"]["more_chap_users"] == ["second"]
    assert gated.audit("change")[-1]["arguments"]["volumes"] == ["/inner/vol"]


async def test_access_list_is_sent_once_and_never_in_plain(gated, register, beat):
    def fields(message):
        return {field.name: value for field, value in message.ListFields()}

    server = gated.caller(await gated.user("node", "chunkserver"))
    access = (await server.call("RegisterChunkserver", **fields(register()))).access
    assert access.ticket_key == gated.ticket_key
    assert server.identity.credential_id in {credential.id for credential in access.credentials}
    current = fields(beat(access_revision=access.revision))
    assert not (await server.call("Heartbeat", **current)).HasField("access")
    await gated.allow_plain("any")
    assert (await server.call("Heartbeat", **current)).access.allow_plain == ["any"]
    assert not (await gated.caller().call("Heartbeat", **current)).HasField("access")


async def test_outdated_store_updates_only_the_access_lists_that_it_has_sent(gated):
    async def heartbeat(*_):
        return Reply(cl.HeartbeatResponse())

    async def gets_list(disk, revision):
        request = cl.HeartbeatRequest(uuid=disk, access_revision=revision)
        peer = Fake(principal="node", ip="10.0.0.1")
        reply = await service.heartbeats._with_access(heartbeat, request, b"", peer)
        return reply.message.HasField("access")

    service = gated.server.term.service
    service.context.age.confirmed = False
    assert not await gets_list("running", 2)
    assert await gets_list("restarted", 0)
    assert await gets_list("restarted", 2)


async def test_audit_log_names_user_address_action_and_volume(gated, client):
    before = len(gated.audit("change"))
    await client.call("ExtendFile", fileName="/one", newSize=2 * GIB, signature="signed")
    await client.call("ExtendFile", fileName="/one", newSize=GIB)  # fails, and changes nothing
    await client.call("GetFileInfo", fileName="/one")
    await client.refusal("DeleteFile", "grpc", fileName="/one2")
    (change,), (failure, refusal) = gated.audit("change")[before:], gated.audit("refusal")
    assert (failure["action"], failure["result"], "result" in refusal) == (
        "ExtendFile",
        "failed",
        False,
    )
    assert change["arguments"] == {"owner": "alice", "newSize": 2 * GIB}
    for record, what in ((change, ("ExtendFile", "/one")), (refusal, ("DeleteFile", "/one2"))):
        assert (record["user"], record["action"], record["volume"]) == ("carol", *what)
        assert record["address"].startswith("127.0.0.1:")
