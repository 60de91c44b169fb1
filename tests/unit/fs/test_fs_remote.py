# SPDX-License-Identifier: BSD-3-Clause
"""A mount's requests to an S3 store that misbehaves, and those of commands."""

import asyncio
import errno
import os
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest
from support.s3_faults import ERRORS, FULL, S3
from support.s3_servers import KEYS, SECRET, Reply
from support.waiting import eventually

from gateway.backup.target import Target
from gateway.errors import AccessError, ConfigError, CopygateError, StorageError
from gateway.fs.client import remote as remotes
from gateway.fs.client.remote import Remote
from gateway.fs.data import objects, ownership, retries
from gateway.fs.data.backend import DamagedError, PassingError, TakenError
from gateway.fs.data.objects import ObjectBackend
from gateway.fs.data.ownership import Ownership
from gateway.fs.data.retries import Kind
from gateway.fs.layout import BUNDLE, CHUNK
from gateway.proto import fs_pb2 as pb

DATA = bytes(range(256)) * 4
FIRST, MARKER = "data/u/000000/0000000000000", "data/u/filesystem"


@pytest.fixture
def s3(tmp_path, monkeypatch):
    monkeypatch.setattr(retries, "PAUSES_S", dict.fromkeys(retries.PAUSES_S, (0.002, 0.01)))
    monkeypatch.setattr(remotes, "PROBE_S", 0.01)
    monkeypatch.setattr(remotes, "GRACE_S", 0.02)
    monkeypatch.setattr(objects, "CONFIRMED_S", 0.0)
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
    with S3(tmp_path / "s3") as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        server.system = pb.FileSystem(
            name="shared", uuid="u", data=server.url(), endpoint=server.endpoint, region="r"
        )
        objects.create(server.system)
        yield server


@pytest.fixture
def remote(s3):
    return Remote(ObjectBackend(s3.system))


def garbage(*addresses):
    ranges = [{"start": address, "end": address + 4096} for address in addresses]
    return [pb.Garbage(ranges=ranges)]


async def test_no_error_of_the_store_ends_a_request(s3, remote):
    for number, code in enumerate(ERRORS):
        address = number * 4096
        rules = [
            s3.inject("error", on=kind, code=code, times=2, name="0{6}/")
            for kind in ("PUT", "GET", "DELETE")
        ]
        await remote.write(address, DATA)
        assert await remote.read(address, 10, 20) == DATA[10:20]
        await remote.reclaim(garbage(address))
        assert [rule.hits for rule in rules] == [2, 2, 2], code
        assert (list(s3.objects()), remote.problem) == ([MARKER], None)


@pytest.mark.parametrize("conditional", ["honored", "ignored", "refused"])
async def test_object_is_not_overwritten_and_a_lost_reply_is_no_conflict(s3, remote, conditional):
    s3.conditional = conditional
    await remote.write(4096, DATA)
    lost = s3.inject("reset", on="PUT", after=True)
    await remote.write(0, DATA)
    s3.inject("error", on="HEAD", name=FIRST, code="AccessDenied")
    with pytest.raises(TakenError):
        await remote.write(0, DATA[::-1])
    with pytest.raises(TakenError):
        ObjectBackend(s3.system).write(0, DATA[:-1])
    ObjectBackend(s3.system).write(0, DATA)  # as a restore that is repeated
    assert (lost.hits, s3.get(FIRST), s3.overwritten) == (1, DATA, [])


async def test_condition_stops_a_write_that_lands_late(s3, remote):
    await remote.write(4096, DATA)
    late = s3.inject("land_late", on="PUT")
    writing = asyncio.ensure_future(remote.write(0, DATA))
    await eventually(lambda: late.hits)
    await writing
    s3.put(FIRST, b"other")
    late.remove()
    await eventually(lambda: any("land_late" in line for line in s3.log))
    assert s3.get(FIRST) == b"other"


@pytest.mark.parametrize("action", ["corrupt", "truncate", "reset"])
async def test_broken_reply_is_fetched_again(s3, remote, action):
    await remote.write(0, DATA)
    rule = s3.inject(action, on="GET", times=7)
    assert await remote.read(0, 0, len(DATA), lambda data: data == DATA) == DATA
    assert rule.hits == 7


@pytest.mark.parametrize("content", [None, b"", DATA[:600], bytes(1024)], ids=range(4))
async def test_damaged_object_ends_the_read(s3, remote, content):
    if content is not None:
        s3.put(FIRST, content)
    with pytest.raises(DamagedError):
        await remote.read(0, 512, 1024, lambda data: data == DATA[512:])
    assert remote.problem is None


async def test_empty_store_at_the_address_is_not_believed_and_not_written(s3, remote):
    await remote.write(0, DATA)
    s3.delete(FIRST)
    s3.delete(MARKER)
    asked = s3.requests["GET"]
    work = asyncio.gather(remote.read(0, 0, 9), remote.write(4096, DATA))
    await eventually(lambda: work.done() or s3.requests["GET"] > asked + 20)
    assert "does not contain" in remote.problem.cause
    assert not s3.objects()
    s3.put(FIRST, DATA)
    s3.put(MARKER, b"shared")
    assert (await work)[0] == DATA[:9]


async def test_store_that_returns_empty_after_a_failure_is_not_written(s3, remote, monkeypatch):
    monkeypatch.setattr(objects, "CONFIRMED_S", 3600)
    await remote.write(0, DATA)
    s3.delete(MARKER)
    s3.inject("reset", on="PUT")
    writing = asyncio.ensure_future(remote.write(4096, DATA))
    await eventually(lambda: remote.problem or writing.done())
    assert list(s3.objects()) == [FIRST]
    s3.put(MARKER, b"shared")
    await writing


async def test_write_to_a_store_that_was_just_replaced_is_repeated(s3, remote, monkeypatch):
    monkeypatch.setattr(objects, "CONFIRMED_S", 3600)
    await remote.write(4096, DATA)
    s3.delete(MARKER)
    writing = asyncio.ensure_future(remote.write(0, DATA))
    await eventually(lambda: remote.problem or writing.done())
    s3.delete(FIRST)
    s3.put(MARKER, b"shared")
    await writing
    assert s3.get(FIRST) == DATA


async def test_idle_mount_reports_that_only_writes_are_denied(s3, monkeypatch):
    asked = []

    async def ask(_, request):
        asked.append(request.renew)
        return os.urandom(32)

    monkeypatch.setattr(Ownership, "_ask", ask)
    monkeypatch.setattr(ownership, "BUSY_S", 0.01)
    backend = ObjectBackend(s3.system, cluster=object())
    remote = Remote(backend)
    for address, renewals in ((0, 1), (4096, 1), (BUNDLE, 2)):  # each bundle needs a claim
        await remote.write(address, DATA)
        assert sum(asked) == renewals

    monkeypatch.setattr(ownership, "IDLE_S", 0.05)
    denial = s3.inject("error", on="PUT", code="AccessDenied", times=None)
    watching = asyncio.gather(remote.watch(), backend.objects.ownership.keep())
    await eventually(lambda: remote.problem and "AccessDenied" in remote.problem.cause)
    denial.remove()
    await eventually(lambda: not remote.problem)
    watching.cancel()
    await asyncio.wait([watching])


async def test_404_that_is_not_from_s3_is_not_a_missing_object(s3, remote, monkeypatch):
    await remote.write(0, DATA)
    monkeypatch.setitem(ERRORS, "404", 404)
    s3.inject("error", on="GET", name=FIRST, code="404", times=5)
    assert await remote.read(0, 0, 9) == DATA[:9]


@pytest.mark.parametrize("code", FULL)
async def test_full_store_fails_a_write_at_once_but_no_read(s3, remote, code):
    await remote.write(0, DATA)
    s3.capacity, s3.full_code, asked = 1500, code, s3.requests["PUT"]
    with pytest.raises(OSError, match="full") as raised:
        await remote.write(4096, DATA)
    assert (raised.value.errno, s3.requests["PUT"]) == (errno.ENOSPC, asked + 1)
    s3.inject("error", on="GET", code=code)
    assert await remote.read(0, 0, 9) == DATA[:9]


async def test_stuck_uploads_hold_up_nothing_else_and_can_be_cancelled(s3, remote, monkeypatch):
    monkeypatch.setattr(retries, "REPLY_S", 600)
    stuck, large = s3.inject("delay", on="PUT", name="/000001/", times=None), bytes(300 << 10)
    uploads = [
        asyncio.ensure_future(remote.write(BUNDLE + n * CHUNK // 8, large)) for n in range(20)
    ]
    await eventually(lambda: stuck.hits == retries.LARGE_SLOTS)
    await remote.write(0, DATA)
    assert await remote.read(0, 0, 9) == DATA[:9]
    await remote.reclaim(garbage(0))
    for upload in uploads:
        upload.cancel()
    await remote.write(0, large)


async def test_attempts_are_replaced_and_grow_until_a_slow_store_answers(s3, remote, monkeypatch):
    monkeypatch.setattr(retries, "REPLY_S", 0.02)
    s3.inject("delay", on="PUT")
    s3.inject("delay", seconds=0.05, times=None)
    await remote.write(0, DATA)
    assert s3.get(FIRST) == DATA


async def test_large_transfer_gets_more_time_while_the_store_answers(s3, monkeypatch):
    monkeypatch.setattr(retries, "REPLY_S", 0.05)
    monkeypatch.setattr(retries, "REPLY_MAX_S", 0.1)
    monkeypatch.setattr(remotes, "Retries", partial(retries.Retries, bytes_per_s=10 << 20))
    remote = Remote(ObjectBackend(s3.system))
    s3.put(FIRST, bytes(1 << 20))
    s3.inject("delay", on="GET", seconds=0.4, times=None)
    watching = asyncio.ensure_future(remote.watch())
    reading = asyncio.ensure_future(remote.read(0, 0, 1 << 20))
    await eventually(reading.done)
    watching.cancel()
    assert reading.result() == bytes(1 << 20)


async def test_idle_mount_reports_an_outage_and_its_end(s3, remote, caplog):
    watching = asyncio.ensure_future(remote.watch())
    s3.stop()
    await eventually(lambda: remote.problem and "refused" in remote.problem.cause)
    s3.start()
    await eventually(lambda: not remote.problem)
    watching.cancel()
    assert "connection was refused" in caplog.text
    assert "works again" in caplog.text


async def test_problem_of_writes_outlasts_reads_and_the_writer(s3, remote):
    await remote.write(0, DATA)
    watching = asyncio.ensure_future(remote.watch())
    denial = s3.inject("error", on="PUT", code="AccessDenied", times=None)
    writing = asyncio.ensure_future(remote.write(4096, DATA))
    await eventually(lambda: remote.problem)
    writing.cancel()
    hits = denial.hits
    await eventually(lambda: denial.hits > hits + 3)
    await remote.read(0, 0, 9)
    assert "AccessDenied" in remote.problem.cause
    denial.remove()
    await eventually(lambda: not remote.problem)
    watching.cancel()
    assert not [name for name in s3.objects() if "probe" in name]


@pytest.mark.parametrize("source", ["profile", "env-file"])
async def test_new_key_is_taken_and_a_half_written_one_does_no_harm(s3, source, monkeypatch):
    file = Path(os.environ["AWS_SHARED_CREDENTIALS_FILE"])
    text = f"[default]\naws_access_key_id={KEYS[1]}\naws_secret_access_key={SECRET}\n"
    if source == "env-file":
        file = file.with_name("env")
        text = f"export AWS_ACCESS_KEY_ID={KEYS[1]}\nAWS_SECRET_ACCESS_KEY={SECRET}\n"
        monkeypatch.setenv("COPYGATE_S3_ENV_FILE", str(file))
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEYS[0])
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    backend = ObjectBackend(s3.system)
    remote = Remote(backend)
    await remote.write(0, DATA)
    for length in range(0, len(text), 7):
        file.write_text(text[:length])
        await backend.objects.refresh_keys()
        assert await remote.read(0, 0, 9) == DATA[:9]
    assert not any(" 403" in line for line in s3.log)
    file.write_text("")
    s3.keys = {KEYS[1]}
    writing = asyncio.ensure_future(remote.write(4096, DATA))
    await eventually(lambda: remote.problem)
    assert "InvalidAccessKeyId" in remote.problem.cause
    file.write_text(text)
    await writing
    assert remote.problem is None


async def test_unreadable_keys_are_logged_once(s3, tmp_path, monkeypatch, caplog):
    (file := tmp_path / "env").write_text("set KEY secret\n")
    monkeypatch.setenv("COPYGATE_S3_ENV_FILE", str(file))
    backend = ObjectBackend(s3.system)
    for _ in range(3):
        await backend.objects.refresh_keys()
    assert caplog.text.count(f"line 1 of {file}") == 1
    assert "secret" not in caplog.text


async def test_problem_is_reported_while_the_second_attempt_waits(s3, remote):
    await remote.write(0, DATA)
    attempts = []

    async def attempt():
        attempts.append(None)
        if len(attempts) == 1:
            raise PassingError("no reply")
        await asyncio.Event().wait()

    running = asyncio.ensure_future(remote.run(Kind.READ, attempt, None))
    await eventually(lambda: remote.problem)
    assert remote.problem.cause == "no reply"
    running.cancel()


async def test_key_that_a_bulk_deletion_reports_as_failed_is_deleted_again(s3, remote, monkeypatch):
    await remote.write(0, DATA)
    await remote.write(4096, DATA)
    failed = f"<Error><Key>{FIRST}</Key><Code>AccessDenied</Code><Message>No</Message></Error>"
    replies = [Reply(200, f"<DeleteResult>{failed}</DeleteResult>".encode())]
    execute = s3._execute
    monkeypatch.setattr(
        s3, "_execute", lambda r: replies.pop() if r.method == "POST" and replies else execute(r)
    )
    reserved = pb.Garbage(ranges=[{"start": 0, "end": BUNDLE}], reserved=True)
    assert await remote.reclaim([reserved]) == [(0, 4096), (4096, 8192)]
    assert (replies, list(s3.objects())) == ([], [MARKER])


def test_creation_warns_of_versioning_and_names_the_cure_for_object_lock(s3, monkeypatch, caplog):
    def serve(request, plain=s3._server):
        if request.kind == "PUT" and "x-amz-checksum-sha256" not in request.headers:
            text = "Content-MD5 OR x-amz-checksum- HTTP header is required"
            return Reply(400, f"<Code>InvalidRequest</Code><Message>{text}</Message>".encode())
        reply = plain(request)
        return Reply(reply.status, reply.body, reply.headers | {"x-amz-version-id": "1"})

    objects.create(s3.system)
    assert "versioning" not in caplog.text
    s3.system.uuid = "other"
    with monkeypatch.context() as patch:
        patch.setattr(s3, "_server", serve)
        with pytest.raises(CopygateError) as caught:
            objects.create(s3.system)
        patch.setenv(*caught.value.hint.split()[-1].split("="))
        objects.create(s3.system)
    assert "versioning" in caplog.text


def test_commands_and_backups_repeat_passing_errors_and_give_up_on_others(s3, monkeypatch):
    backend, target = ObjectBackend(s3.system), Target(s3.url("backups"))
    for code in ("RequestTimeout", "ConditionalRequestConflict", "Throttling"):
        for write in (target.put, lambda *_: backend.write(0, DATA)):
            rule = s3.inject("error", on="PUT", code=code)
            write("name", DATA)
            assert rule.hits
    s3.inject("error", on="GET", code="AccessDenied", times=2)  # the marker too
    with pytest.raises(AccessError, match="data store denied"):
        backend.read(0, 0, 9)
    assert list(backend.stored((0, 1 << 40))) == [(0, 4096)]
    objects.destroy(s3.system)
    assert list(s3.objects()) == ["backups/name"]
    with pytest.raises(ConfigError, match="does not contain"):
        ObjectBackend(s3.system)
    s3.stop()
    monkeypatch.setattr(objects, "FIRST_PATIENCE", timedelta(0))
    with pytest.raises(StorageError, match="data store: the connection was refused"):
        ObjectBackend(s3.system)
