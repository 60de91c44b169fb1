# SPDX-License-Identifier: BSD-3-Clause
"""What the chunkserver's engine takes and gives. The engine itself is compiled (engine.pyx); tests
bring another."""

from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple, Protocol

Change = Literal["add-learner", "promote", "remove", "force", "demote"]


class Scrub(NamedTuple):
    """How far the scrub is. Blocks have 4 KiB; times are seconds since 1970, 0: never."""

    rate: int
    """Bytes per second at most; 0: it is off."""
    running: bool
    request: int
    """What the pass under way was asked for by; 0: it was due."""
    queued: int
    completed: int
    """The newest request whose pass is complete."""
    started_s: int
    completed_s: int
    checked: int
    skipped: int
    """Written while the pass went on."""
    found: int
    bad_blocks: int
    bad_blocks_more: bool
    """There are more than can be listed."""
    omitted: int = 0
    """Chunks that the last complete pass could not check or protect."""
    differing: int = 0
    differing_more: bool = False
    replaced: int = 0
    uncompared: int = 0
    """These four are as in ScrubReport of cluster.proto."""
    suspects: int = 0
    """Chunks that may differ, which depends on the snapshots that their volumes have."""


class Difference(NamedTuple):
    """A chunk that differs from another replica, as DifferingChunk of cluster.proto.

    A suspect has no `blocks`.
    """

    logical_pool_id: int
    copyset_id: int
    chunk_id: int
    file_id: int
    offset: int
    blocks: int
    only_in_snapshots: bool
    majority: bool


class BadBlock(NamedTuple):
    """A block that is known to be bad."""

    pool: int
    copyset: int
    chunk: int
    file_id: int
    """The volume's; 0 if it is not known."""
    offset: int | None
    """Bytes in the chunk; None: the chunk's metadata."""
    shown_first: int = 0
    shown_end: int = 0
    """These two are as in BadBlock of cluster.proto."""


class Chunk(NamedTuple):
    """A chunk as it knows itself."""

    id: int
    file_id: int
    """The volume's; 0: it is not known."""
    volume_offset: int | None
    """Where in the volume it begins, bytes."""


class Member(NamedTuple):
    """A member of a copyset: the chunkserver's id in the low 32 bits of ``id``, above it the
    incarnation that the MDS gave."""

    id: int
    learner: bool


class Progress(NamedTuple):
    """A member as its leader sees it."""

    id: int
    learner: bool
    match: int
    """Durable there and equal to the leader's log up to this index."""
    heard_ms_ago: int
    copying: bool
    """It lacks entries that are gone, and is being sent the state."""
    answered: bool
    """It has answered since the last `probe`."""
    left_bytes: int | None
    """An estimate of what it lacks, of the log or of the state. None: not known."""
    sent_bytes: int | None
    """Of the state, in this round of its copy. None: it needs no copy."""


class Copyset(NamedTuple):
    """A replica on this chunkserver."""

    pool: int
    copyset: int
    member: int
    """Its member id."""
    role: str
    """follower, pre-candidate, candidate, leader or retired."""
    ready: bool
    """It leads and serves."""
    term: int
    leader: int
    """Member id; 0: unknown."""
    last_index: int
    durable_index: int
    commit_index: int
    applied_index: int
    members: tuple[Member, ...]
    """The last configuration in the log; empty while a joining replica knows none."""
    members_index: int
    members_committed: bool
    progress: tuple[Progress, ...]
    """Of the other members; where it leads."""
    incomplete: bool
    """Its state is being copied here: what its log had does not count."""
    last_term: int
    """Of the entry at `last_index`."""
    idle: bool = False
    """No request and no epoch waits for a leader."""


class Transport(NamedTuple):
    """The connections of a chunkserver that has RDMA on, as in curve.mds.Transport."""

    rdma: int
    tcp: int
    reason: str
    detail: str


class Stats(NamedTuple):
    """Counters since the start, and the state of log and disk; sizes in bytes."""

    reads: int
    writes: int
    others: int
    overloads: int
    errors: int
    read_bytes: int
    written_bytes: int
    wal_batches: int
    wal_records: int
    wal_bytes: int
    wal_used: int
    wal_capacity: int
    log_position: int
    """Of what is durable in the log. It never becomes less, not by a crash either."""
    checkpoints: int
    capacity_bytes: int
    free_bytes: int
    room_bytes: int
    """For new data."""
    free_inodes: int
    total_inodes: int
    """0: no limit."""
    shortage: int
    """As SpaceReport.Shortage."""
    copysets: int
    leaders: int
    """Copysets that it leads and serves."""
    connections: int
    disk_error: int
    """0, or the errno that retired the disk."""
    highest_chunk: int
    scrub: Scrub
    raft_frames_sent: int
    raft_messages_sent: int
    raft_bytes_sent: int
    raft_frames_received: int
    raft_messages_received: int
    raft_bytes_received: int
    raft_messages_dropped: int
    """Not sent: no connection, or too much is under way."""
    raft_frames_refused: int
    """Rubbish, or damaged."""
    raft_messages_strayed: int
    """For copysets that are not here."""
    peers_down: int
    """Chunkservers that do not answer."""
    log_entries: int
    """Durable entries of the logs that are in memory."""
    log_bytes: int
    log_fetches: int
    """Reads of the log on disk for entries that were not."""
    snapshots_receiving: int
    """Copysets whose state is being copied here, or has to be."""
    snapshots_sending: int
    """To other chunkservers."""
    copies_completed: int
    copied_bytes: int
    """Received, of chunks."""
    repaired_blocks: int
    """Bad ones that others had."""
    repaired_chunks: int
    """Whose metadata were bad."""
    transport: Transport | None = None
    """None if RDMA is off."""


class Refusal(NamedTuple):
    """A connection or a request that access control refused."""

    user: str
    """Empty without a verified certificate."""
    credential_id: int
    address: str
    method: str
    """Empty for a connection."""
    volume_id: int
    """0 if the request named none."""
    reason: str


class AccessReport(NamedTuple):
    """What access control has seen."""

    refusals: list[Refusal]
    dropped: int
    """Further refusals, for which the engine had no room."""
    plain_peers: list[str]
    """IP addresses of open plain TCP connections that have sent a request."""


class Engine(Protocol):
    """One disk. Calls block for as long as a durable write takes, and raise OSError; they may come
    from any thread."""

    @property
    def uuid(self) -> str: ...
    @property
    def address(self) -> str: ...
    @property
    def home(self) -> object: ...
    @property
    def event_fd(self) -> int: ...
    def admit(self, chunkserver: int, cluster: int, incarnation: int) -> None: ...
    def set_peer(self, chunkserver: int, address: str, incarnation: int = 0) -> None: ...
    def set_access(
        self, credentials: Mapping[int, int], ticket_key: bytes, *, provisional: bool = False
    ) -> None: ...
    def set_next_chunk(self, number: int) -> None: ...
    def access_report(self) -> AccessReport: ...
    def add_copyset(
        self, pool: int, copyset: int, *, member: int, founders: Sequence[int] = ()
    ) -> None: ...
    def remove_copyset(self, pool: int, copyset: int, *, member: int) -> None: ...
    def change_members(  # noqa: PLR0917
        self,
        pool: int,
        copyset: int,
        change: Change,
        member: int,
        term: int = 0,
        voters: int = 0,
    ) -> None: ...
    def transfer(self, pool: int, copyset: int, member: int) -> None: ...
    def probe(self, pool: int, copyset: int) -> None: ...
    def silence(self, pool: int, copyset: int, member: int) -> None: ...
    def copysets(self) -> list[Copyset]: ...
    def raise_epochs(self, epochs: Sequence[tuple[int, int]]) -> None: ...
    def reclaim(
        self,
        pool: int,
        copyset: int,
        chunk: int,
        *,
        file_id: int = 0,
        volume_offset: int | None = None,
    ) -> None: ...
    def prune(
        self,
        pool: int,
        copyset: int,
        chunk: int,
        sn: int,
        snapshots: Sequence[int],
        *,
        file_id: int = 0,
        volume_offset: int | None = None,
    ) -> None: ...
    def lacks(self, pool: int, copyset: int, chunks: Sequence[int]) -> bytes: ...
    def stats(self) -> Stats: ...
    def metrics(self) -> str: ...
    def scrub(self, request: int) -> None: ...
    def limit_copies(self, rate: int) -> None: ...
    def hold_back(self, size: int) -> None: ...
    def yield_leadership(self, yields: bool) -> None: ...
    def bad_blocks(self) -> list[BadBlock]: ...

    def differences(self) -> list[Difference]: ...

    def tell_snapshots(self, file_id: int, numbers: Sequence[int] | None) -> None: ...
    def inventory(self, pool: int, copyset: int, start: int) -> tuple[list[Chunk], int]: ...
    def epochs(self, pool: int, copyset: int) -> tuple[dict[int, int], list[tuple[int, int]]]: ...
    def stop(self) -> None: ...
