# SPDX-License-Identifier: BSD-3-Clause
"""What a chunkserver's engine lets each caller do. The tests play the MDS: they set the access list
and sign the tickets."""

import hmac
import itertools
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.chunk_caller import BLOCK, CHUNK, CHUNKS, OPERATIONS, Caller, Reply, chunk_request
from support.descriptors import any_readable
from support.pki import Authority
from support.waiting import wait_until

from gateway.chunkserver.engine import Chunkserver
from gateway.proto import chunk_pb2, cli2_pb2, recovery_pb2, ticket_pb2
from gateway.rpc import frame
from gateway.security.identity import ROLES

pytestmark = pytest.mark.timeout(60)

KEY = bytes(range(32))
IDS = {role: number for number, role in enumerate(ROLES, 1)}
SCOPE_VERSION = 5
MINE, OTHER = 10, 20
"""Volumes. Each has a chunk with the same number."""
NEXT_CHUNK = 1000
SUCCESS = chunk_pb2.CHUNK_OP_STATUS_SUCCESS

METHODS = {
    method.name: method
    for module in (chunk_pb2, cli2_pb2, recovery_pb2, ticket_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
READS = ["ReadChunk", "ReadChunkSnapshot", "GetBlockStatus", "ScanChunks"]
CHANGES = ["WriteChunk", "WriteZeroesChunk", "TrimChunk", "CompareAndWriteChunk"]
RAFT = ["Step", "Ping", "LogEntry", "CopyState", "CopyBegin", "CopyBytes", "CopyChunks"]
RAFT += ["CopyChanges", "CopyBlocks", "CopyEnd", "ChunkDigests"]
TRUSTED = {"admin", "gateway"}
# "reader" and "writer" are clients that have presented a ticket for the volume.
RULES = {
    **dict.fromkeys(READS, TRUSTED | {"reader", "writer"}),
    **dict.fromkeys([*CHANGES, "UpdateEpoch"], TRUSTED | {"writer"}),
    **dict.fromkeys(["GetLeader", "Present"], TRUSTED | {"client", "reader", "writer"}),
    **dict.fromkeys(["GetChunkInfo", "GetChunkHash", "CreateCloneChunk", "RecoverChunk"], TRUSTED),
    **dict.fromkeys(["DeleteChunk", "DeleteChunkSnapshotOrCorrectSn"], TRUSTED),
    **{name: {"chunkserver"} for name in RAFT},
    "Identify": {*ROLES, "reader", "writer"},
}


def ticket(*volumes, write=True, version=SCOPE_VERSION, credential=IDS["client"], key=KEY) -> bytes:
    """`volumes` are pairs of an ID and a sequence number."""
    signed = struct.pack("<BBHIQ", 1, write, len(volumes), version, credential)
    signed += b"".join(struct.pack("<QI", *volume) for volume in volumes)
    return signed + hmac.digest(key, signed, "sha256")


class Site:
    """An authority, an identity for each role, and the chunkservers that were started."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = Authority()
        self.identities = {role: self.identity(role, role, IDS[role]) for role in ROLES}
        self.listed = dict.fromkeys(IDS.values(), SCOPE_VERSION)
        self.servers = []

    def identity(self, name, role, number, **options):
        path = self.folder / name
        return self.authority.identity(path, name, [role], credential_id=number, **options)

    def start(self, identity=None) -> Chunkserver:
        data = self.folder / f"data-{len(self.servers)}"
        data.mkdir()
        directory = (identity or self.identities["chunkserver"]).directory
        server = Chunkserver(str(data), "127.0.0.1:0", wal_bytes=64 << 20, identity=str(directory))
        self.servers.append(server)
        return server

    def serve(self, identity=None) -> Chunkserver:
        """Starts a chunkserver with one copyset and the chunks of both volumes."""
        server = self.start(identity)
        server.set_access(self.listed, KEY)
        server.set_next_chunk(NEXT_CHUNK)
        server.add_copyset(1, 1, member=1, founders=[1])
        wait_until(lambda: server.copysets()[0].ready)
        with self.caller("gateway") as gateway:
            for volume, fill in ((MINE, b"m"), (OTHER, b"o")):
                reply = gateway.chunk("WriteChunk", fill, chunkId=volume, fileId=volume)
                assert reply.status == SUCCESS
        return server

    def connect(self, pem: Path | None) -> Caller:
        return Caller(self.servers[0].address, self.identities["admin"].authority_file, pem)

    def caller(self, kind: str) -> Caller:
        if kind in ROLES:
            return self.connect(self.identities[kind].pem_file)
        return self.client(ticket((MINE, 2), write=kind == "writer"))

    def client(self, presented: bytes) -> Caller:
        caller = self.caller("client")
        assert caller.present(presented) == "ACCEPTED"
        return caller

    def refusals(self):
        return self.servers[0].access_report().refusals

    def read(self, chunk: int) -> bytes:
        with self.caller("admin") as admin:
            return admin.chunk("ReadChunk", chunkId=chunk).data


@pytest.fixture
def bare(tmp_path: Path) -> Iterator[Site]:
    made = Site(tmp_path)
    yield made
    for server in made.servers:
        server.stop()


@pytest.fixture
def site(bare: Site) -> Site:
    bare.serve()
    return bare


def call(caller: Caller, name: str) -> Reply:
    """Calls any method, for the volume MINE where its request names one."""
    if name in OPERATIONS:
        return caller.chunk(name, chunkId=MINE, fileId=MINE)
    place = {"logicPoolId": 1, "copysetId": 1}
    request = {
        "UpdateEpoch": chunk_pb2.UpdateEpochRequest(fileId=MINE, epoch=1),
        "GetChunkInfo": chunk_pb2.GetChunkInfoRequest(**place, chunkId=MINE),
        "GetChunkHash": chunk_pb2.GetChunkHashRequest(**place, chunkId=MINE, offset=0, length=1),
        "GetLeader": cli2_pb2.GetLeaderRequest2(**place),
        "Present": ticket_pb2.PresentTicketRequest(ticket=ticket((99, 1))),
    }.get(name)
    message = request.SerializeToString() if request is not None else b""
    return caller.call(METHODS[name].containing_service.full_name, name, message)


def is_cut_off(caller: Caller, name: str = "GetLeader") -> bool:
    try:
        # With OpenSSL 3.6, EPIPE stays in the thread's error queue and fails its other connections.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(call, caller, name).result().refused
    except (ConnectionError, TimeoutError, OSError) as error:
        assert not isinstance(error, TimeoutError)
        return True


def test_every_method_of_the_proto_files_has_a_rule():
    assert METHODS.keys() == RULES.keys()


@pytest.mark.parametrize("kind", [*ROLES, "reader", "writer"])
def test_role_may_call_exactly_its_methods(site, kind):
    with site.caller(kind) as caller:
        replies = {name: call(caller, name) for name in METHODS}
    refused = [name for name, reply in replies.items() if reply.refused]
    assert refused == [name for name in METHODS if kind not in RULES[name]]
    assert frame.ENOMETHOD not in {reply.error for reply in replies.values()}
    user = kind if kind in ROLES else "client"
    assert [(r.user, r.method) for r in site.refusals()] == [(user, name) for name in refused]


@pytest.mark.parametrize("kind", ["plain", "no certificate", "foreign", "expired", "disabled"])
def test_caller_without_valid_identity_may_call_nothing(site, kind):
    roles = {"name": "all", "roles": ROLES, "path": site.folder / "all"}
    pem = {
        "foreign": lambda: Authority().identity(**roles, credential_id=1).pem_file,
        "expired": lambda: site.authority.identity(**roles, credential_id=1, expired=True).pem_file,
        "disabled": lambda: site.authority.identity(**roles, credential_id=77).pem_file,
    }.get(kind, lambda: None)()
    for name in METHODS:
        with Caller(site.servers[0].address) if kind == "plain" else site.connect(pem) as caller:
            assert is_cut_off(caller, name), name
    refusals = []
    wait_until(lambda: refusals.extend(site.refusals()) or len(refusals) == len(METHODS))
    assert all(r.address.startswith("127.0.0.1:") and r.reason for r in refusals)
    assert site.read(MINE) == b"m" * BLOCK


@pytest.mark.parametrize(
    "fields",
    [
        {"fileId": OTHER},
        {"fileId": MINE},
        {"fileId": 0},
        {"fileId": None},
        {"fileId": OTHER, "epochFileId": MINE},
        {"fileId": None, "epochFileId": MINE},
        {"fileId": MINE, "onlyMissing": True, "clone": True},
    ],
    ids=str,
)
def test_client_cannot_use_chunk_of_another_volume(site, fields):
    with site.caller("writer") as writer:
        for name in READS + CHANGES:
            assert writer.chunk(name, b"o", chunkId=OTHER, **fields).refused, name
    assert [r.method for r in site.refusals()] == READS + CHANGES
    assert site.read(OTHER) == b"o" * BLOCK


def test_client_cannot_use_chunk_of_unknown_volume_until_a_gateway_names_it(site):
    with site.caller("gateway") as gateway, site.caller("writer") as writer:
        assert gateway.chunk("WriteChunk", b"u", chunkId=30).status == SUCCESS
        for name in READS + CHANGES:
            assert writer.chunk(name, b"u", chunkId=30, fileId=MINE).refused, name
        reply = gateway.chunk("WriteChunk", chunkId=30, fileId=MINE, offset=BLOCK, sn=2)
        assert reply.status == SUCCESS
        assert writer.chunk("ReadChunk", chunkId=30, fileId=MINE).data == b"u" * BLOCK


def test_concurrent_first_requests_for_a_new_chunk_are_all_served(site):
    size = 16 * BLOCK
    with site.caller("writer") as writer:
        for chunk in range(100, 110):
            for i in range(16):
                name = "ReadChunk" if i % 2 else "WriteChunk"
                fields = {"chunkId": chunk, "fileId": MINE, "offset": i * size, "size": size}
                writer.send(CHUNKS, name, *chunk_request(name, b"n" * 16, **fields))
            statuses = {writer.receive().status for _ in range(16)}
            assert statuses <= {SUCCESS, chunk_pb2.CHUNK_OP_STATUS_CHUNK_NOTEXIST}


def test_client_cannot_create_chunk_that_the_mds_has_not_allocated(site):
    server = site.servers[0]
    with site.caller("writer") as writer:
        for name, chunk in itertools.product(CHANGES, (NEXT_CHUNK, 3 << 40 | NEXT_CHUNK)):
            status = writer.chunk(name, chunkId=chunk, fileId=MINE).status
            assert status == chunk_pb2.CHUNK_OP_STATUS_OVERLOAD
        for name in READS:
            writer.chunk(name, chunkId=NEXT_CHUNK, fileId=MINE)
        assert server.stats().highest_chunk == OTHER
        assert any_readable([server.event_fd])
        server.set_next_chunk(NEXT_CHUNK + 1)
        reply = writer.chunk("WriteChunk", chunkId=3 << 40 | NEXT_CHUNK, fileId=MINE, sn=2)
        assert reply.status == SUCCESS


def test_client_cannot_raise_or_use_epochs_outside_its_ticket(site):
    with site.client(ticket((MINE, 1), (OTHER, 1))) as writer:
        for volume in (0, 99, OTHER, MINE | 1 << 63, MINE | 1 << 62):
            request = chunk_pb2.UpdateEpochRequest(fileId=volume, epoch=9).SerializeToString()
            assert writer.call(CHUNKS, "UpdateEpoch", request).refused
        assert writer.chunk("ReadChunk", chunkId=MINE, fileId=MINE, epochFileId=99).refused
        assert writer.chunk("WriteChunk", chunkId=MINE, fileId=MINE, epochFileId=OTHER).refused
    assert site.servers[0].epochs(1, 1) == ({}, [])


def test_reader_cannot_block_the_writer_by_naming_a_future_snapshot(site):
    mine = {"chunkId": MINE, "fileId": MINE}
    with site.caller("reader") as reader, site.caller("writer") as writer:
        assert reader.chunk("ReadChunkSnapshot", **mine, sn=1).data == b"m" * BLOCK
        assert reader.chunk("ReadChunkSnapshot", **mine, sn=2).refused
        assert reader.chunk("GetBlockStatus", **mine, sn=2).refused
        assert reader.chunk("ReadChunk", **mine, changedSince=2).refused
        assert writer.chunk("WriteChunk", **mine, sn=2).status == SUCCESS
        assert reader.present(ticket((MINE, 3), write=False)) == "ACCEPTED"
        assert reader.chunk("ReadChunkSnapshot", **mine, sn=2).data == b"x" * BLOCK


def test_parent_can_be_read_only_at_the_cloned_snapshot(site):
    parent = {"chunkId": OTHER, "fileId": OTHER}
    with site.caller("gateway") as gateway:
        assert gateway.chunk("WriteChunk", b"s", **parent, sn=2, newestSnapshot=1).status == SUCCESS
    with site.client(ticket((MINE, 1), (OTHER, 1))) as clone:
        assert clone.chunk("ReadChunkSnapshot", **parent, epochFileId=MINE).data == b"o" * BLOCK
        assert clone.chunk("GetBlockStatus", **parent).status == SUCCESS
        assert clone.chunk("ReadChunkSnapshot", **parent, sn=2).refused
        assert clone.chunk("GetBlockStatus", **parent, sn=None).refused
        assert clone.chunk("GetBlockStatus", **parent, changedSince=2).refused
        for name in ["ReadChunk", *CHANGES]:
            assert clone.chunk(name, **parent).refused, name


def test_scan_reveals_nothing_of_another_volume_or_snapshot(site):
    mine, absent, other = (MINE, 0), (500, CHUNK), (OTHER, 0)
    first_block = b"\2\1" + bytes(511)
    with site.caller("reader") as reader:
        assert reader.scan(absent, mine, absent, fileId=MINE).data == b"\0" + first_block + b"\0"
        assert reader.scan(mine, other, absent, fileId=MINE).data == first_block
        assert reader.scan(other, mine, fileId=MINE).refused
        assert reader.scan(other, fileId=OTHER).refused
        assert reader.scan(mine, fileId=MINE, sn=2).refused
        assert reader.scan(mine, fileId=MINE, changedSince=2).refused


def test_scan_seals_its_snapshot_and_checks_the_epoch(site):
    mine = {"chunkId": MINE, "fileId": MINE}
    with site.caller("gateway") as gateway:
        assert gateway.scan((500, 0), (501, CHUNK), fileId=MINE, sn=1).data == bytes(2)
        late = gateway.chunk("WriteChunk", **mine, sn=1)
        assert late.status == chunk_pb2.CHUNK_OP_STATUS_BACKWARD
        site.servers[0].raise_epochs([(MINE, 2)])
        fenced = gateway.scan((500, 0), fileId=MINE, strictEpoch=True, epoch=1)
        assert (fenced.status, fenced.data) == (chunk_pb2.CHUNK_OP_STATUS_EPOCH_TOO_OLD, b"")


def test_scan_is_bounded_and_refuses_malformed_lists(site):
    invalid = chunk_pb2.CHUNK_OP_STATUS_INVALID_REQUEST
    with site.caller("gateway") as gateway:
        assert gateway.scan(*[(500 + i, 0) for i in range(512)], fileId=MINE).data == bytes(512)
        assert len(gateway.scan(*[(MINE, 0)] * 512, fileId=MINE).data) == 16 * 513
        for chunks in ([], [(500, 0)] * 513, [(500, 0), (501, 1)], [(500, 2**64 - CHUNK)]):
            assert gateway.scan(*chunks).status == invalid
        assert gateway.scan((500, 0), size=BLOCK).status == invalid
        message, _ = chunk_request("ScanChunks", chunkId=0, size=CHUNK)
        assert gateway.call(CHUNKS, "ScanChunks", message, bytes(17)).status == invalid


def test_bad_ticket_grants_nothing(site):
    good = ticket((MINE, 1))
    flipped = [good[:i] + bytes([good[i] ^ 1]) + good[i + 1 :] for i in range(len(good))]
    malformed = [b"", good[:-1], good + b"\0", ticket(), ticket((MINE, 1), write=2)]
    malformed.append(ticket(*[(MINE, 1)] * 129))
    stolen = [ticket((MINE, 1), credential=IDS["admin"]), ticket((MINE, 1), key=bytes(32))]
    with site.caller("client") as client:
        assert {client.present(bad) for bad in flipped + malformed + stolen} == {"INVALID"}
        assert client.present(ticket((MINE, 1), version=SCOPE_VERSION - 1)) == "OUTDATED"
        assert client.present(ticket((MINE, 1), version=SCOPE_VERSION + 1)) == "TOO_EARLY"
        assert call(client, "ReadChunk").refused


def test_tickets_of_a_connection_are_bounded(site):
    volumes = [(number, 1) for number in range(4096, 0, -1)]
    with site.caller("client") as client:
        for at in [*range(0, 4096, 128), 0]:
            assert client.present(ticket(*volumes[at : at + 128])) == "ACCEPTED"
        assert call(client, "ReadChunkSnapshot").status == SUCCESS
        with pytest.raises(ConnectionError):
            client.present(ticket((5000, 1)))


@pytest.mark.parametrize(
    ("change", "closed"),
    [
        ("nothing", set()),
        ("disabled", {"writer", "gateway"}),
        ("scope", {"writer"}),
        ("key", {"writer"}),
    ],
)
def test_new_access_list_closes_the_connections_that_it_voids(site, change, closed):
    affected = (IDS["client"], IDS["gateway"])
    listed = {
        "disabled": {number: v for number, v in site.listed.items() if number not in affected},
        "scope": site.listed | dict.fromkeys(affected, SCOPE_VERSION + 1),
    }.get(change, site.listed)
    with site.caller("writer") as w, site.caller("gateway") as g, site.caller("admin") as a:
        callers = {"writer": w, "gateway": g, "admin": a}
        assert not any(is_cut_off(caller, "ReadChunk") for caller in callers.values())
        site.servers[0].set_access(listed, bytes(32) if change == "key" else KEY)
        assert {k for k, caller in callers.items() if is_cut_off(caller, "ReadChunk")} == closed


def test_no_certificate_is_admitted_before_the_first_list_unless_provisional(bare):
    server = bare.start()
    with bare.caller("admin") as admin:
        assert is_cut_off(admin)
    server.set_access({}, bytes(32), provisional=True)
    with bare.caller("chunkserver") as peer, bare.caller("client") as client:
        assert not is_cut_off(peer, "Ping")
        assert not is_cut_off(client, "ReadChunk")
        server.set_access(bare.listed, KEY)
        assert not is_cut_off(peer, "Ping")
        assert is_cut_off(client, "ReadChunk")


@pytest.mark.parametrize(("line", "roles"), [("any", set(ROLES)), ("127.0.0.0/8", {"gateway"})])
def test_allowed_plain_caller_has_its_roles_and_is_reported(bare, line, roles):
    server = bare.serve(bare.identity("node", "chunkserver", 50, allow_plain=[line]))
    with Caller(server.address) as plain, Caller(server.address) as second:
        assert server.access_report().plain_peers == []
        allowed = [name for name in METHODS if not call(plain, name).refused]
        assert allowed == [name for name in METHODS if roles & RULES[name]]
        call(second, "GetLeader")
        assert server.access_report().plain_peers == ["127.0.0.1"]


def test_secured_chunkserver_has_no_socket_without_permissions(site):
    sockets = Path("/proc/net/unix").read_text()
    assert f"@copygate-rpc/{site.servers[0].address}" not in sockets


def test_refusals_beyond_the_engines_limit_are_counted(site):
    with site.caller("monitor") as monitor:
        assert all(call(monitor, "ReadChunk").refused for _ in range(200))
    report = site.servers[0].access_report()
    assert report.dropped > 0
    assert len(report.refusals) + report.dropped == 200


def test_replicas_replicate_and_recover_over_tls_and_drop_a_disabled_peer(bare):
    servers = [bare.start(bare.identity(f"node{n}", "chunkserver", 50 + n)) for n in (1, 2)]
    listed = bare.listed | {51: 0, 52: 0}
    for server in servers:
        server.set_access(listed, KEY)
        for number, other in enumerate(servers, 1):
            server.set_peer(number, other.address)
    first, second = servers
    first.add_copyset(1, 1, member=1, founders=[1])
    wait_until(lambda: first.copysets()[0].ready)
    with bare.caller("gateway") as gateway:
        assert gateway.chunk("WriteChunk", chunkId=MINE, fileId=MINE).status == SUCCESS
    second.add_copyset(1, 1, member=2)
    first.change_members(1, 1, "add-learner", 2)
    wait_until(lambda: second.stats().highest_chunk == MINE)
    assert first.stats().peers_down == second.stats().peers_down == 0
    del listed[52]
    first.set_access(listed, KEY)
    wait_until(lambda: first.stats().peers_down == second.stats().peers_down == 1)


def test_peers_meet_without_a_restart_when_expired_certificates_are_replaced(bare):
    servers = [
        bare.start(bare.identity(f"node{n}", "chunkserver", 50 + n, expired=True)) for n in (1, 2)
    ]
    for member, server in enumerate(servers, 1):
        server.set_access({51: 0, 52: 0}, KEY)
        for number, other in enumerate(servers, 1):
            server.set_peer(number, other.address)
        server.add_copyset(1, 1, member=member, founders=[1, 2])
    wait_until(lambda: any(server.stats().peers_down for server in servers))
    assert not any(server.stats().raft_frames_received for server in servers)
    for n in (1, 2):
        bare.identity(f"node{n}", "chunkserver", 50 + n)
    wait_until(lambda: any(server.copysets()[0].ready for server in servers))
