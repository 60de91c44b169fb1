# SPDX-License-Identifier: BSD-3-Clause
"""The audit log says who did what to which volume, for every method, and never has a secret."""

import asyncio
import contextlib
import json
from base64 import b64encode

import pytest
import pytest_asyncio
from gateway.proto.iscsi_pb2 import ExportRecord
from gateway.proto.web_pb2 import ListAuditEventsResponse
from google.protobuf.message_factory import GetMessageClass
from support.gated import METHODS, Gated

from gateway.api import audit, audit_words
from gateway.base.session import Session
from gateway.daemon import audit as audit_log
from gateway.errors import CopygateError
from gateway.mds.security import export_changes, rules, trail
from gateway.proto import nameserver2_pb2 as ns


def names(text):
    return set(text.split())


GIB = 1 << 30
IQN = "iqn.2026-01.example:disk"
HIDDEN = "hush-hush-1234"
SECRETS = names("""
    secret chap_secret mutual_secret password current signature digest proof signing_request
    certificate if_certificate sessionID value state public
""")
"""Fields that are secret or may hold a secret. The `user` of LogIn may be a mistyped password."""
OMITTED = names("""
    date fileId fileID oldFileID newFileID openedId epoch opening openings since token waitMs
    sparesFileSystem allowsMixed orClosed orExpired canProbe clientVersion clones onlyWriter links
    shares chunkSize cloneSource fileStatus ip port logicalBlockSize usedBy generation full
    rootOwner expected_revision choose_lun_of refuse_reuse knows_accounts copy_id snapshot offset
    data_directory capacity_bytes zone cluster_uuid incarnation start_id log_position mds_mark
    highest_chunk previous_start_ids place has_replicas keeps server knows_grants widths look
    if_survivor reduce if_replicas ahead expect began_s until_s overdue credential_id recheck
    created_s own_credential_id if_revision record user
""")
"""Fields that do not say what has changed, or that `trail` handles itself."""
PATHS = {"fileName", "oldFileName", "snapFileName"}
NOT_CHANGES = names("""
    GetOrAllocateSegment DeAllocateSegment RefreshSession WatchFile CloseFile NoteMove Heartbeat
    ReclaimDone PruneDone FollowDescriptions RecordJob RecordUnit RecordDisks NoteBackupTarget
    WebServers Status FetchAuthority AwaitState
""")
"""IO, and reports of state. Methods with a name in QUERIES are not changes either."""
QUERIES = ("Get", "List", "Find", "Check", "Report")


def filled(descriptor, **fields):
    """A message in which every field is set, and each secret one to HIDDEN."""
    message = GetMessageClass(descriptor)()
    for field in descriptor.fields:
        if field.message_type and field.message_type.GetOptions().map_entry:
            continue
        if field.message_type:
            value = filled(field.message_type)
        elif field.type in (field.TYPE_STRING, field.TYPE_BYTES):
            is_secret = field.name in SECRETS or field.full_name.endswith("LogInRequest.user")
            value = HIDDEN if is_secret else "/vol" if field.name in PATHS else "text"
            value = value.encode() if field.type == field.TYPE_BYTES else value
        elif field.type == field.TYPE_BOOL:
            value = field.name not in ("look", "recheck")
        else:
            value = field.enum_type.values[0].number if field.enum_type else 3600
        value = fields.get(field.name, [value] if field.is_repeated else value)
        message.MergeFrom(type(message)(**{field.name: value}))
    return message


def rule_of(name, request):
    return rules.rule_for(METHODS[name].containing_service.full_name, name, request)


CHANGES = [n for n, method in METHODS.items() if rule_of(n, filled(method.input_type)).audited]


def test_every_changing_method_is_audited_with_its_arguments():
    unaudited = {name for name in METHODS if name not in CHANGES and not name.startswith(QUERIES)}
    assert unaudited == {name for name in NOT_CHANGES if not name.startswith(QUERIES)}
    assert not trail.FIELDS & SECRETS
    for name in CHANGES:
        fields = set(METHODS[name].input_type.fields_by_name)
        assert not fields - trail.FIELDS - SECRETS - OMITTED - PATHS, f"decide for {name}"


def test_every_method_has_words_whatever_its_arguments():
    assert audit_words.ACTIONS.keys() == {*METHODS, "Connect"}
    for name, method in METHODS.items():
        for request in (filled(method.input_type), GetMessageClass(method.input_type)()):
            facts = trail.Entry(name, rule_of(name, request), request).facts(None)
            words = audit_words.summary({"action": name} | facts)
            assert words and words != name and "{" not in words, (name, facts)


@pytest_asyncio.fixture
async def gated(mds, tmp_path, tmp_path_factory):
    async with Gated(mds, tmp_path, tmp_path_factory.mktemp("s") / "g") as made:
        await made.initialise()
        await made.user("mds", "mds")
        await made.restart()
        for path in ("/vol", "/other"):
            await made.local.create_volume(path, GIB)
        yield made


@pytest_asyncio.fixture
async def admin(gated):
    return gated.caller(await gated.user("ann", "admin"))


async def events(gated, *arguments, **options):
    session = Session().through(gated.local)
    return await asyncio.to_thread(audit.recent_events, session, *arguments, **options)


async def test_every_change_is_recorded_without_secrets_even_if_it_fails(gated, admin, monkeypatch):
    monkeypatch.setattr(audit_log, "REFUSALS_PER_CALLER", 1000)
    stranger = gated.caller(await gated.user("eve", "client", write=("/elsewhere",)))
    for user, caller in (("eve", stranger), ("ann", admin)):
        for name in CHANGES:
            request = filled(METHODS[name].input_type, owner="alice", fileType=ns.INODE_PAGEFILE)
            fields = {field.name: value for field, value in request.ListFields()}
            with contextlib.suppress(CopygateError):
                await caller.call(name, "baidu" if name == "Join" else "grpc", **fields)
        found = {
            e.action: e for e in await events(gated, limit=1000, internal=True) if e.user == user
        }
        steps = {"CopySnapshot", "FenceMove"} if user == "ann" else set()  # their failures
        assert set(CHANGES) - found.keys() <= steps
        for name in set(CHANGES) - steps:
            assert found[name].summary != name
            assert bool(found[name].reason) == (found[name].outcome in ("failed", "refused"))
            if PATHS.intersection(METHODS[name].input_type.fields_by_name):
                assert "/vol" in found[name].volumes, name
    text = gated.mds.config.store.with_name("audit.log").read_text()
    assert not any(one in text for one in (HIDDEN, b64encode(HIDDEN.encode()).decode()[:12]))


@pytest.mark.parametrize(
    ("method", "fields", "secret"),
    [
        ("RevokeLogin", {"id": "cgw_" + "5e" * 24}, "5e5e"),
        ("DeleteUser", {"name": "cgjoin1.Zm9v-Zm9v_"}, "Zm9v"),
        ("ForgetJobs", {"fileName": "/vol", "target": "s3://AKID:hu/sh@bucket/path"}, "hu/sh"),
    ],
)
async def test_secret_in_the_wrong_place_is_masked(gated, admin, method, fields, secret):
    await admin.refusal(method, "grpc", **fields)
    [event] = await events(gated, method)
    assert "..." in event.summary and secret not in repr(event)


async def test_changes_of_an_export_name_what_changed_and_the_volumes(gated, admin):
    record = ExportRecord(iqn=IQN, chap_user="win", chap_secret=HIDDEN.encode())
    record.luns.add(lun=1, volume="/vol", exclusive=True)
    record.gateways.add(gateway="g1", group=1, portals=["127.0.0.1:3260"])
    revision = 0

    async def put(**fields):
        nonlocal revision
        reply = await admin.call("PutExport", record=record, expected_revision=revision, **fields)
        revision = reply.revision or revision
        [event] = await events(gated, limit=1)
        assert (event.who, event.volume) == ("ann", event.volumes[0])
        return event.summary.replace(f" iSCSI export {IQN}", ""), *event.volumes, event.outcome

    assert await put() == (
        "Create: add LUN 1 (vol); add gateway g1 at 127.0.0.1:3260; add CHAP account win",
        *("/vol", "ok"),
    )
    record.luns.add(lun=9, volume="/other", exclusive=True)
    assert await put(choose_lun_of="/other") == ("Change: add LUN 2 (other)", "/other", "ok")
    record.luns[1].lun, record.chap_secret = 2, HIDDEN[::-1].encode()
    assert await put() == ("Change: change the secret of CHAP account win", "/vol", "/other", "ok")
    del record.luns[1]
    assert await put() == ("Change: remove LUN 2 (other)", "/other", "ok")
    record.luns.add(lun=3, volume="/absent", exclusive=True)
    assert await put() == ("Change: add LUN 3 (absent)", "/absent", "failed")
    await admin.call("DeleteExport", iqn=IQN, expected_revision=revision)
    [event] = await events(gated, "remove iscsi")
    assert event.volumes == ("/vol",)
    assert "hush" not in gated.mds.config.store.with_name("audit.log").read_text()


def test_every_setting_of_an_export_has_words():
    def leaves(message):
        for field, value in message.ListFields():
            if field.message_type:
                yield from ((field.name, name) for _, name in leaves(value[0]))
            else:
                yield None, field.name

    full = filled(ExportRecord.DESCRIPTOR)
    full.more_accounts[0].user = "second"
    for part, name in set(leaves(full)) - {
        (None, "iqn"),
        ("luns", "uuid"),
        ("luns", "renamed_from"),
    }:
        old = ExportRecord()
        old.CopyFrom(full)
        (getattr(old, part)[0] if part else old).ClearField(name)
        for pair in ((old, full), (full, old)) if name != "address" else ((old, full),):
            changes, _ = export_changes.describe(*pair)
            assert changes and HIDDEN not in str(changes), name
    assert export_changes.describe(full, full)[0] == []


async def test_volume_events_say_what_was_there_before(gated, admin):
    await admin.call("ExtendFile", fileName="/vol", newSize=2 * GIB)
    taken = (await admin.call("CreateSnapShot", fileName="/vol@daily")).snapShotFileInfo
    await admin.call("DeleteFile", fileName="/vol")
    await admin.call("DeleteSnapShot", fileName="/vol", seq=taken.seqNum)
    await admin.call("CreateFile", fileName="/dir", fileType=ns.INODE_DIRECTORY)
    await admin.call("DeleteFile", fileName="/dir")
    assert [(one.summary, one.outcome) for one in reversed(await events(gated, "ann"))] == [
        ("Resize volume from 1 GiB to 2 GiB", "ok"),
        ("Take snapshot daily", "ok"),
        ("Delete volume", "failed"),
        ("Delete snapshot daily", "ok"),
        ("Create directory", "ok"),
        ("Remove directory", "ok"),
    ]
    assert [one.action for one in await events(gated, "from 1 gib")] == ["ExtendFile"]
    assert not await events(gated, "arguments")


async def test_only_the_routine_calls_of_daemons_are_hidden(gated):
    gateway = gated.caller(await gated.user("gate", "gateway"))
    person = gated.caller(await gated.user("pat", "client", write=("/vol",)))
    for caller in (gateway, person):
        await caller.call("OpenFile", fileName="/vol", process={"gateway": "g1"})
    await gateway.call("ExtendFile", fileName="/vol", newSize=2 * GIB)
    await gateway.call("OpenFile", fileName="/absent")
    await gateway.refusal("RegisterChunkserver", "grpc")
    shown = [("gate", "RegisterChunkserver"), ("gate", "ExtendFile"), ("pat", "OpenFile")]
    assert [(one.user, one.action) for one in await events(gated, limit=3)] == shown
    found = await events(gated, limit=4, internal=True)
    assert [(one.user, one.action) for one in found] == [*shown, ("gate", "OpenFile")]


def test_lines_of_0_7_are_worded_and_filtered():
    def line(action, volume="", event="change", **arguments):
        who = {"time": "2027-01-02T20:20:35.000Z", "daemon": "mds", "user": "u", "address": "a"}
        result = {"result": "ok"} if event == "change" else {"reason": "no"}
        what = {"event": event, "action": action, "volume": volume, "arguments": arguments}
        return json.dumps(who | what | result)

    class OldServer:
        def call(self, _request):
            lines = [
                line("OpenFile", "/v", numbered=True),
                line("OpenFile", "/v", "refusal"),
                line(
                    "PutExport",
                    iqn=IQN,
                    volumes=["/v", "/w"],
                    acl=[],
                    chap_user="c",
                    gateways=["g"],
                ),
                line("CreateFile", "/v", fileLength=GIB),
                line("CreateFile", "/d"),
                line("MarkRollback", "/v", source="/v@s", incomplete=True),
                line("SetVolumeLimits", "/v"),
                line("FromALaterRelease"),
                '{"time": "2027-01-02T20:20:35.000Z", "event": "suppressed", "refusals": 7}',
            ]
            return ListAuditEventsResponse(lines=lines)

    assert [(e.summary, *e.volumes, e.outcome) for e in audit.recent_events(OldServer())] == [
        ("Open volume", "/v", "refused"),
        (f"Set iSCSI export {IQN}: gateways g; CHAP accounts c; initiators any", "/v", "/w", "ok"),
        ("Create volume: 1 GiB", "/v", "ok"),
        ("Create directory", "/d", "ok"),
        ("Roll back volume to snapshot s", "/v", "ok"),
        ("Change IO limits", "/v", "ok"),
        ("FromALaterRelease", "ok"),
        ("7 further refusals were not recorded", "refused"),
    ]
