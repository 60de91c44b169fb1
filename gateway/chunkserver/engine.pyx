# SPDX-License-Identifier: BSD-3-Clause
# cython: language_level=3
"""The chunkserver's C engine as Python sees it: a skin over csrc/chunkserver/chunkserver.h. What it
takes and gives is in gateway/chunkserver/engine_api.py.

The engine serves the data path on a thread of its own, which never takes the GIL. The calls here hand
work to that thread and wait for it without the GIL; they may come from any thread. A failed start
raises one of :mod:`gateway.errors`, a failed call OSError.
"""

import errno as _errno
import os
import threading
from collections.abc import Mapping, Sequence

from cpython.pycapsule cimport PyCapsule_New
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset

from gateway import errors
from gateway.chunkserver.engine_api import (
    AccessReport,
    BadBlock,
    Change,
    Chunk,
    Copyset,
    Difference,
    Member,
    Progress,
    Refusal,
    Scrub,
    Stats,
    Transport,
)

cdef extern from *:
    """
    #include "base/log_stderr.h"

    // Runs on any thread, without the GIL.
    static void cg_engine_log(void *context, enum cg_log_level level, const char *line) {
        (void)context;
        cg_log_to_stderr("chunkserver", (int)level, line);
    }

    static void cg_engine_log_from(int lowest) {
        cg_log_set_sink(cg_engine_log, NULL, (enum cg_log_level)lowest);
    }
    """
    void cg_engine_log_from(int lowest) noexcept nogil


cdef extern from "raft/raft.h" nogil:
    const uint32_t CG_RAFT_MEMBERS_MAX

    struct cg_raft_member:
        uint64_t id
        bint learner

    struct cg_raft_config:
        uint32_t count
        cg_raft_member member[9]

    enum cg_raft_change:
        CG_RAFT_ADD_LEARNER
        CG_RAFT_PROMOTE
        CG_RAFT_REMOVE
        CG_RAFT_FORCE
        CG_RAFT_DEMOTE

    struct cg_raft_plan:
        uint64_t term
        uint32_t voters

    struct cg_raft_progress_t "cg_raft_progress":
        uint64_t match
        uint64_t heard_ns
        bint learner
        bint snapshot
        bint answered


cdef extern from "chunkserver/log/copyset_log.h" nogil:
    struct cg_copyset_log_peer_status:
        uint64_t id
        cg_raft_progress_t progress

    struct cg_copyset_log_status_t "cg_copyset_log_status":
        int role
        bint ready
        uint64_t term
        uint64_t leader
        uint64_t last_index
        uint64_t last_term
        uint64_t durable_index
        uint64_t commit_index
        uint64_t applied_index
        cg_raft_config config
        uint64_t config_index
        uint64_t now_ns
        uint32_t peer_count
        cg_copyset_log_peer_status peer[9]


cdef extern from "chunkserver/log/log_set.h" nogil:
    struct cg_log_set_stats_t "cg_log_set_stats":
        uint64_t cached_entries
        uint64_t cached_bytes
        uint64_t fetches


cdef extern from "chunkserver/recovery/recovery.h" nogil:
    struct cg_recovery_stats_t "cg_recovery_stats":
        uint32_t receiving
        uint32_t sending
        uint64_t received_bytes
        uint64_t received_chunks
        uint64_t sent_bytes
        uint64_t completed
        uint64_t repaired_blocks
        uint64_t repaired_chunks


cdef extern from "chunkserver/peers/peers.h" nogil:
    struct cg_peers_stats_t "cg_peers_stats":
        uint64_t frames_sent
        uint64_t messages_sent
        uint64_t bytes_sent
        uint64_t frames_received
        uint64_t messages_received
        uint64_t bytes_received
        uint64_t messages_dropped
        uint64_t frames_refused
        uint64_t messages_strayed
        uint32_t peers_down


cdef extern from "rpc/rdma.h" nogil:
    struct cg_rdma_report_t "cg_rdma_report":
        uint32_t rdma
        uint32_t tcp
        char reason[24]
        char detail[128]


cdef extern from "chunkserver/store/store.h" nogil:
    struct cg_copyset_spec:
        uint32_t pool
        uint32_t copyset
        uint64_t self
        const uint64_t *founders
        uint32_t founder_count


cdef extern from "chunkserver/scrub/scrub.h" nogil:
    struct cg_scrub_stats:
        uint64_t rate
        bint running
        uint64_t request
        uint64_t queued
        uint64_t completed
        uint64_t started_s
        uint64_t completed_s
        uint64_t checked
        uint64_t skipped
        uint64_t found
        uint32_t omitted
        uint32_t bad_blocks
        bint bad_blocks_more
        uint32_t differing
        bint differing_more
        uint32_t suspects
        uint32_t replaced
        uint32_t uncompared

    struct cg_difference:
        uint64_t group
        uint64_t chunk_id
        uint64_t file_id
        uint32_t first
        uint32_t count
        bint present
        bint majority

    enum:
        CG_DIFFERENCES_MAX
        CG_REGIONS_MAX

    struct cg_snapshot_list:
        bint known
        uint32_t count
        uint32_t number[CG_REGIONS_MAX]


cdef extern from "chunkserver/chunks/bad_blocks.h" nogil:
    struct cg_bad_block:
        uint64_t group
        uint64_t chunk_id
        uint64_t file_id
        uint32_t block
        uint64_t shown_first
        uint64_t shown_end

    bint CG_IS_BAD_SLOT(uint32_t block)


cdef extern from "chunkserver/chunks/format.h" nogil:
    const uint32_t CG_BLOCK_SIZE
    uint32_t cg_cell_block(uint32_t cell)


cdef extern from "rpc/home.h" nogil:
    struct cg_home:
        pass


cdef extern from "chunkserver/service/access.h" nogil:
    enum:
        CG_TICKET_KEY_SIZE
        CG_REFUSALS_MAX
        CG_PLAIN_PEERS_MAX
        CG_ENDPOINT_TEXT_MAX

    struct cg_principal:
        uint64_t credential_id
        char *name

    struct cg_credential:
        uint64_t id
        uint32_t scope_version

    struct cg_access_list:
        bint provisional
        const cg_credential *credentials
        uint32_t count
        uint8_t ticket_key[CG_TICKET_KEY_SIZE]

    struct cg_refusal:
        cg_principal principal
        char *address
        const char *method
        uint64_t volume
        char *reason

    struct cg_access_report:
        cg_refusal refusal[CG_REFUSALS_MAX]
        uint32_t refusal_count
        uint64_t refusals_dropped
        char plain_peer[CG_PLAIN_PEERS_MAX][CG_ENDPOINT_TEXT_MAX]
        uint32_t plain_peer_count


cdef extern from "chunkserver/chunkserver.h" nogil:
    struct cg_chunkserver:
        pass

    struct cg_chunkserver_options:
        const char *folder
        const char *listen
        const char *advertise
        const char *identity
        uint64_t wal_bytes
        uint64_t memory_bytes
        uint64_t chunk_cache_bytes
        uint32_t inflight_max
        uint64_t reserve_bytes
        uint64_t scrub_rate
        uint64_t scrub_period_s
        uint64_t copy_rate
        int backlog
        int reactor_backend
        bint no_fair_admission
        bint silent

    struct cg_epoch:
        uint64_t file_id
        uint64_t epoch

    struct cg_chunkserver_stats_t "cg_chunkserver_stats":
        uint64_t reads
        uint64_t writes
        uint64_t others
        uint64_t overloads
        uint64_t errors
        uint64_t read_bytes
        uint64_t written_bytes
        uint64_t wal_batches
        uint64_t wal_records
        uint64_t wal_bytes
        uint64_t wal_used
        uint64_t wal_capacity
        uint64_t log_position
        uint64_t checkpoints
        uint64_t capacity_bytes
        uint64_t free_bytes
        uint64_t room_bytes
        uint64_t free_inodes
        uint64_t total_inodes
        int shortage
        uint32_t copysets
        uint32_t leaders
        uint32_t connections
        int disk_error
        uint64_t highest_chunk
        cg_scrub_stats scrub
        cg_peers_stats_t peers
        bint uses_rdma
        cg_rdma_report_t transport
        cg_log_set_stats_t log
        cg_recovery_stats_t copy

    struct cg_chunkserver_lag:
        bint needs_copy
        uint64_t left_bytes
        uint64_t sent_bytes

    struct cg_chunkserver_copyset:
        uint32_t pool
        uint32_t copyset
        uint64_t member
        bint incomplete
        bint idle
        cg_copyset_log_status_t log
        cg_chunkserver_lag lag[9]

    int cg_chunkserver_start(
        const cg_chunkserver_options *options, cg_chunkserver **out, char *error, size_t error_size)
    struct cg_raft_speaker:
        uint32_t cluster
        uint32_t incarnation

    int cg_chunkserver_admit(cg_chunkserver *server, uint32_t chunkserver, cg_raft_speaker self,
                             char *error, size_t error_size)
    void cg_chunkserver_stop(cg_chunkserver *server)
    void cg_chunkserver_stop_waiting(cg_chunkserver *server)
    void cg_chunkserver_uuid(const cg_chunkserver *server, char *out)
    void cg_chunkserver_address(const cg_chunkserver *server, char *out, size_t size)
    void cg_chunkserver_home(cg_chunkserver *server, cg_home *out)
    int cg_chunkserver_event_fd(const cg_chunkserver *server)
    int cg_chunkserver_set_peer(
        cg_chunkserver *server, uint32_t chunkserver, uint32_t incarnation, const char *address)
    int cg_chunkserver_set_access(cg_chunkserver *server, cg_access_list listed)
    int cg_chunkserver_set_next_chunk(cg_chunkserver *server, uint64_t next_chunk)
    int cg_chunkserver_access_report(cg_chunkserver *server, cg_access_report *out)
    int cg_chunkserver_add_copyset(cg_chunkserver *server, const cg_copyset_spec *spec)
    int cg_chunkserver_remove_copyset(
        cg_chunkserver *server, uint32_t pool, uint32_t copyset, uint64_t member)
    int cg_chunkserver_change(cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                              cg_raft_change kind, uint64_t member, cg_raft_plan plan)
    int cg_chunkserver_transfer(
        cg_chunkserver *server, uint32_t pool, uint32_t copyset, uint64_t member)
    int cg_chunkserver_probe(cg_chunkserver *server, uint32_t pool, uint32_t copyset)
    int cg_chunkserver_silence(
        cg_chunkserver *server, uint32_t pool, uint32_t copyset, uint64_t member)
    uint32_t cg_chunkserver_copysets(
        cg_chunkserver *server, cg_chunkserver_copyset *out, uint32_t max)
    int cg_chunkserver_raise_epochs(
        cg_chunkserver *server, const cg_epoch *epochs, uint32_t count)
    int cg_chunkserver_reclaim(
        cg_chunkserver *server, uint32_t pool, uint32_t copyset, uint64_t chunk,
        uint64_t file_id, uint64_t place)
    int cg_chunkserver_prune(
        cg_chunkserver *server, uint32_t pool, uint32_t copyset, uint64_t chunk,
        uint64_t file_id, uint64_t place, uint64_t sn, const uint64_t *snapshots, uint32_t count)
    int cg_chunkserver_lacks(
        cg_chunkserver *server, uint32_t pool, uint32_t copyset, const uint64_t *ids,
        uint32_t count, uint8_t *lacks)
    int cg_chunkserver_scrub(cg_chunkserver *server, uint64_t request)
    void cg_chunkserver_limit_copies(cg_chunkserver *server, uint64_t rate)
    void cg_chunkserver_hold_back(cg_chunkserver *server, uint64_t bytes)
    enum:
        CG_INVENTORY_PAGE

    struct cg_chunkserver_chunk:
        uint64_t id
        uint64_t file_id
        uint64_t place

    int cg_chunkserver_inventory(
        cg_chunkserver *server, uint32_t pool, uint32_t copyset, uint64_t start,
        cg_chunkserver_chunk *out, uint64_t *next)
    int cg_chunkserver_epochs(
        cg_chunkserver *server, uint32_t pool, uint32_t copyset, cg_epoch *out, uint32_t max)
    uint32_t cg_chunkserver_bad_blocks(cg_chunkserver *server, cg_bad_block *out, uint32_t max)
    uint32_t cg_chunkserver_differences(cg_chunkserver *server, cg_difference *out)
    void cg_chunkserver_tell_snapshots(cg_chunkserver *server, uint64_t file_id,
                                       const cg_snapshot_list *snapshots)
    char *cg_chunkserver_metrics(cg_chunkserver *server)
    void cg_chunkserver_stats_of "cg_chunkserver_stats"(
        cg_chunkserver *server, cg_chunkserver_stats_t *out)


cdef extern from "chunkserver/yield.h" nogil:
    int cg_chunkserver_yield(cg_chunkserver *server, bint yields)


_ROLES = ("follower", "pre-candidate", "candidate", "leader", "retired")
_CHANGES = {
    "add-learner": CG_RAFT_ADD_LEARNER,
    "promote": CG_RAFT_PROMOTE,
    "remove": CG_RAFT_REMOVE,
    "force": CG_RAFT_FORCE,
    "demote": CG_RAFT_DEMOTE,
}
_LOG_LEVELS = {"debug": 0, "info": 1, "warning": 2, "error": 3}
_BACKLOGS = {"auto": 0, "never": 1, "always": 2}
_BACKENDS = {"auto": 0, "uring": 1, "epoll": 2}
_UINT32_MAX = 2**32 - 1
_UINT64_MAX = 2**64 - 1
_SECONDS_MAX = 100 * 365 * 86400


def set_log(level: str) -> None:
    """Sends the engine's log lines from ``level`` on to standard error. The first call comes before
    the start; later ones change the level."""
    if level not in _LOG_LEVELS:
        raise errors.ConfigError(
            "the log level must be one of " + ", ".join(_LOG_LEVELS), context={"level": level}
        )
    cg_engine_log_from(_LOG_LEVELS[level])


def _start_error(int code, str text, str folder):
    """The exception for a start that failed with errno ``code`` and the sentence ``text``."""
    context = {"folder": folder}
    if code in (_errno.EBUSY, _errno.EADDRINUSE):
        return errors.BusyError(text, context=context, hint="stop the other process")
    if code in (_errno.ENOSPC, _errno.EDQUOT):
        return errors.NoSpaceError(
            text, context=context, hint="free up space on the disk or configure a smaller log"
        )
    if code in (_errno.EACCES, _errno.EPERM, _errno.EROFS):
        return errors.AccessError(
            text, context=context, hint="use a directory that this user can write to"
        )
    if code in (_errno.ENOENT, _errno.ENOTDIR):
        return errors.NotFoundError(text, context=context, hint="create the directory first")
    if code in (_errno.EINVAL, _errno.ENOTEMPTY, _errno.ENAMETOOLONG, _errno.EHOSTUNREACH,
                _errno.EADDRNOTAVAIL):
        return errors.ConfigError(text, context=context)
    hint = ""
    if code == _errno.EBADMSG:
        hint = f"if other replicas exist, resync from them: copygate rejoin {folder}"
    return errors.CopygateError(text, context=context, hint=hint)


def _one_of(str name, object value, dict choices):
    """The number that C has for ``value``."""
    if value not in choices:
        raise errors.ConfigError(
            f"the {name} must be one of " + ", ".join(choices), context={name: value}
        )
    return choices[value]


def _in_range(str name, object value, object highest):
    """``value`` if it is an integer from 0 to ``highest``."""
    if not 0 <= value <= highest:
        raise errors.InvalidArgumentError(
            f"{name} must be between 0 and {highest}", context={name: value}
        )
    return value


cdef _copyset(const cg_chunkserver_copyset *c):
    """A replica as Python sees it."""
    cdef const cg_copyset_log_status_t *log = &c.log
    return Copyset(
        pool=c.pool,
        copyset=c.copyset,
        member=c.member,
        role=_ROLES[log.role],
        ready=log.ready,
        term=log.term,
        leader=log.leader,
        last_index=log.last_index,
        durable_index=log.durable_index,
        commit_index=log.commit_index,
        applied_index=log.applied_index,
        members=tuple(
            Member(log.config.member[i].id, log.config.member[i].learner)
            for i in range(log.config.count)
        ),
        members_index=log.config_index,
        members_committed=log.config_index <= log.commit_index,
        progress=tuple(
            Progress(
                id=log.peer[i].id,
                learner=log.peer[i].progress.learner,
                match=log.peer[i].progress.match,
                heard_ms_ago=max(
                    0, (<int64_t>(log.now_ns - log.peer[i].progress.heard_ns)) // 1000000
                ),
                copying=log.peer[i].progress.snapshot,
                answered=log.peer[i].progress.answered,
                left_bytes=c.lag[i].left_bytes,
                sent_bytes=c.lag[i].sent_bytes if c.lag[i].needs_copy else None,
            )
            for i in range(log.peer_count)
        ),
        incomplete=c.incomplete,
        idle=c.idle,
        last_term=log.last_term,
    )


cdef str _text(const char *text):
    return (<bytes>text).decode(errors="replace")


cdef _refusal(const cg_refusal *r):
    return Refusal(
        user=_text(r.principal.name),
        credential_id=r.principal.credential_id,
        address=_text(r.address),
        method=_text(r.method) if r.method != NULL else "",
        volume_id=r.volume,
        reason=_text(r.reason),
    )


cdef class Chunkserver:
    """A running chunkserver on one folder. The start blocks while the log is replayed."""

    cdef cg_chunkserver *_server
    cdef cg_home _home
    cdef object _condition
    cdef int _users

    def __cinit__(self):
        self._server = NULL
        self._users = 0

    def __init__(
        self,
        folder: str,
        listen: str,
        *,
        advertise: str | None = None,
        wal_bytes: int = 0,
        memory_bytes: int = 0,
        chunk_cache_bytes: int = 0,
        inflight_max: int = 0,
        reserve_bytes: int = 0,
        scrub_rate: int = 0,
        scrub_period_s: int = 0,
        copy_rate: int = 0,
        backlog: str = "auto",
        fair_admission: bool = True,
        backend: str = "auto",
        silent: bool = False,
        identity: str | None = None,
    ) -> None:
        if self._server != NULL:
            raise RuntimeError("the chunkserver is already running")
        self._condition = threading.Condition()
        folder_bytes = os.fsencode(folder)
        listen_bytes = os.fsencode(listen)
        advertise_bytes = os.fsencode(advertise) if advertise is not None else None
        cdef cg_chunkserver_options options
        memset(&options, 0, sizeof(options))  # what is not told is the engine's default
        options.folder = folder_bytes
        options.listen = listen_bytes
        if advertise_bytes is not None:
            options.advertise = advertise_bytes
        identity_bytes = os.fsencode(identity) if identity is not None else None
        if identity_bytes is not None:
            options.identity = identity_bytes
        options.wal_bytes = _in_range("wal_bytes", wal_bytes, _UINT64_MAX)
        options.memory_bytes = _in_range("memory_bytes", memory_bytes, _UINT64_MAX)
        options.chunk_cache_bytes = _in_range("chunk_cache_bytes", chunk_cache_bytes, _UINT64_MAX)
        options.inflight_max = _in_range("inflight_max", inflight_max, _UINT32_MAX)
        options.reserve_bytes = _in_range("reserve_bytes", reserve_bytes, _UINT64_MAX)
        options.scrub_rate = _in_range("scrub_rate", scrub_rate, _UINT64_MAX)
        options.scrub_period_s = _in_range("scrub_period_s", scrub_period_s, _SECONDS_MAX)
        options.copy_rate = _in_range("copy_rate", copy_rate, _UINT64_MAX)
        options.backlog = _one_of("backlog", backlog, _BACKLOGS)
        options.no_fair_admission = not fair_admission
        options.reactor_backend = _one_of("backend", backend, _BACKENDS)
        options.silent = silent
        cdef char text[1024]
        text[0] = 0
        cdef int result
        with nogil:
            result = cg_chunkserver_start(&options, &self._server, text, sizeof(text))
        if result != 0:
            self._server = NULL
            message = (<bytes>text).decode(errors="replace") or os.strerror(-result)
            raise _start_error(-result, message, folder)

    def __dealloc__(self):
        if self._server != NULL:
            with nogil:
                cg_chunkserver_stop(self._server)
            self._server = NULL

    cdef cg_chunkserver *_enter(self) except NULL:
        """Counts a call in, so that a stop waits for it."""
        with self._condition:
            if self._server == NULL:
                raise OSError(_errno.ESHUTDOWN, os.strerror(_errno.ESHUTDOWN))
            self._users += 1
            return self._server

    cdef _leave(self, int result):
        with self._condition:
            self._users -= 1
            self._condition.notify_all()
        if result < 0:
            raise OSError(-result, os.strerror(-result))

    @property
    def uuid(self) -> str:
        """The disk's uuid, made when its folder was first used."""
        cdef char text[37]
        cdef cg_chunkserver *server = self._enter()
        cg_chunkserver_uuid(server, text)
        self._leave(0)
        return (<bytes>text).decode("ascii")

    @property
    def address(self) -> str:
        """The endpoint that was bound: the first TCP one, else the unix socket."""
        cdef char text[256]
        cdef cg_chunkserver *server = self._enter()
        cg_chunkserver_address(server, text, sizeof(text))
        self._leave(0)
        return os.fsdecode(<bytes>text)

    @property
    def home(self) -> object:
        """Where front ends of this process may live, for gateway.nbd.server.Server; they have to stop
        before the chunkserver does."""
        cdef cg_chunkserver *server = self._enter()
        cg_chunkserver_home(server, &self._home)
        self._leave(0)
        return PyCapsule_New(&self._home, "copygate.home", NULL)

    @property
    def event_fd(self) -> int:
        """An eventfd that becomes readable when who leads, the term or the members of any copyset
        have changed. The engine's; open until `stop`."""
        cdef cg_chunkserver *server = self._enter()
        cdef int descriptor = cg_chunkserver_event_fd(server)
        self._leave(0)
        return descriptor

    def admit(self, chunkserver: int, cluster: int, incarnation: int) -> None:
        """Lets the replicas of a `silent` chunkserver take part, and clients in. Blocks until those
        that have no others have applied their log. Others are told who speaks: `cluster` is a
        part of the cluster's uuid; 0: the MDS does not know such things."""
        cdef uint32_t c_chunkserver = _in_range("chunkserver", chunkserver, _UINT32_MAX)
        cdef cg_raft_speaker speaker
        speaker.cluster = _in_range("cluster", cluster, _UINT32_MAX)
        speaker.incarnation = _in_range("incarnation", incarnation, _UINT32_MAX)
        cdef char text[1024]
        text[0] = 0
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_admit(server, c_chunkserver, speaker, text, sizeof(text))
        self._leave(0)
        if result != 0:
            message = (<bytes>text).decode(errors="replace") or os.strerror(-result)
            raise errors.CopygateError(message)

    def set_peer(self, chunkserver: int, address: str, incarnation: int = 0) -> None:
        """Where a chunkserver of the cluster is, this one included: "ip:port", and which start of
        it is the last one (0: that is not known)."""
        cdef uint32_t c_chunkserver = _in_range("chunkserver", chunkserver, _UINT32_MAX)
        cdef uint32_t c_incarnation = _in_range("incarnation", incarnation, _UINT32_MAX)
        address_bytes = os.fsencode(address)
        cdef const char *c_address = address_bytes
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_set_peer(server, c_chunkserver, c_incarnation, c_address)
        self._leave(result)

    def set_access(
        self, credentials: Mapping[int, int], ticket_key: bytes, *, provisional: bool = False
    ) -> None:
        """Admits these credential IDs, each with its scope version, and closes the connections of
        others. `provisional` admits every valid certificate. OSError with ENOTSUP without an
        identity."""
        if len(ticket_key) != CG_TICKET_KEY_SIZE:
            raise errors.InvalidArgumentError(f"a ticket key has {CG_TICKET_KEY_SIZE} bytes")
        cdef cg_access_list listed
        cdef cg_chunkserver *server
        cdef int result
        cdef cg_credential *array = <cg_credential *>calloc(
            len(credentials) + 1, sizeof(cg_credential))
        if array == NULL:
            raise MemoryError
        try:
            for i, (credential, version) in enumerate(credentials.items()):
                array[i].id = _in_range("credential", credential, _UINT64_MAX)
                array[i].scope_version = _in_range("scope version", version, _UINT32_MAX)
            listed.provisional = provisional
            listed.credentials = array
            listed.count = len(credentials)
            memcpy(listed.ticket_key, <const char *>ticket_key, CG_TICKET_KEY_SIZE)
            server = self._enter()
            with nogil:
                result = cg_chunkserver_set_access(server, listed)
            self._leave(result)
        finally:
            free(array)

    def set_next_chunk(self, number: int) -> None:
        """Lets clients with tickets change chunks whose numbers are lower."""
        cdef uint64_t c_number = _in_range("number", number, _UINT64_MAX)
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_set_next_chunk(server, c_number)
        self._leave(result)

    def access_report(self) -> AccessReport:
        """The refusals since the last call, and the callers that use plain TCP."""
        cdef cg_chunkserver *server
        cdef int result
        cdef cg_access_report *report = <cg_access_report *>calloc(1, sizeof(cg_access_report))
        if report == NULL:
            raise MemoryError
        try:
            server = self._enter()
            with nogil:
                result = cg_chunkserver_access_report(server, report)
            self._leave(result)
            return AccessReport(
                [_refusal(&report.refusal[i]) for i in range(report.refusal_count)],
                report.refusals_dropped,
                [_text(report.plain_peer[i]).strip("[]") for i in range(report.plain_peer_count)],
            )
        finally:
            free(report)

    def add_copyset(
        self, pool: int, copyset: int, *, member: int, founders: Sequence[int] = ()
    ) -> None:
        """Makes the replica durably if it is not there.

        `founders` are all members of a new copyset, `member` included; empty: the replica joins one
        that is there. OSError with EEXIST: it is there as another member.
        """
        cdef uint64_t c_founders[9]
        cdef cg_copyset_spec spec
        if len(founders) > CG_RAFT_MEMBERS_MAX:
            raise errors.InvalidArgumentError(
                f"a copyset has at most {CG_RAFT_MEMBERS_MAX} members",
                context={"pool": pool, "copyset": copyset, "founders": len(founders)},
            )
        for i, founder in enumerate(founders):
            c_founders[i] = _in_range("founder", founder, _UINT64_MAX)
        spec.pool = _in_range("pool", pool, _UINT32_MAX)
        spec.copyset = _in_range("copyset", copyset, _UINT32_MAX)
        spec.self = _in_range("member", member, _UINT64_MAX)
        spec.founders = c_founders
        spec.founder_count = len(founders)
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_add_copyset(server, &spec)
        self._leave(result)

    def remove_copyset(self, pool: int, copyset: int, *, member: int) -> None:
        """Deletes a replica that the copyset has removed. No error if it is not there; OSError with
        EEXIST if it is there as another member."""
        cdef uint32_t c_pool = _in_range("pool", pool, _UINT32_MAX)
        cdef uint32_t c_copyset = _in_range("copyset", copyset, _UINT32_MAX)
        cdef uint64_t c_member = _in_range("member", member, _UINT64_MAX)
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_remove_copyset(server, c_pool, c_copyset, c_member)
        self._leave(result)

    def change_members(
        self,
        pool: int,
        copyset: int,
        change: Change,
        member: int,
        term: int = 0,
        voters: int = 0,
    ) -> None:
        """Begins a change of the members at the leader; `copysets` tells when it is committed.

        OSError: ENOENT not here, EPERM not the leader, EAGAIN later (the change before is not
        committed, or the learner lags), EINVAL no such member or already one, ENOSPC too many.
        With `voters`, ESTALE unless the replica has that many voters and is in `term`.
        """
        cdef uint32_t c_pool = _in_range("pool", pool, _UINT32_MAX)
        cdef uint32_t c_copyset = _in_range("copyset", copyset, _UINT32_MAX)
        cdef uint64_t c_member = _in_range("member", member, _UINT64_MAX)
        if change not in _CHANGES:
            raise errors.InvalidArgumentError(
                "the change must be one of " + ", ".join(_CHANGES), context={"change": change}
            )
        cdef cg_raft_change c_change = _CHANGES[change]
        cdef cg_raft_plan plan
        plan.term = _in_range("term", term, _UINT64_MAX)
        plan.voters = _in_range("voters", voters, _UINT32_MAX)
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_change(server, c_pool, c_copyset, c_change, c_member, plan)
        self._leave(result)

    def transfer(self, pool: int, copyset: int, member: int) -> None:
        """Begins to hand leadership over to `member`. OSError as for `change_members`."""
        cdef uint32_t c_pool = _in_range("pool", pool, _UINT32_MAX)
        cdef uint32_t c_copyset = _in_range("copyset", copyset, _UINT32_MAX)
        cdef uint64_t c_member = _in_range("member", member, _UINT64_MAX)
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_transfer(server, c_pool, c_copyset, c_member)
        self._leave(result)

    def probe(self, pool: int, copyset: int) -> None:
        """Asks the other members for an answer now; see `Progress.answered`. OSError as for
        `change_members`."""
        cdef uint32_t c_pool = _in_range("pool", pool, _UINT32_MAX)
        cdef uint32_t c_copyset = _in_range("copyset", copyset, _UINT32_MAX)
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_probe(server, c_pool, c_copyset)
        self._leave(result)

    def silence(self, pool: int, copyset: int, member: int) -> None:
        """Stops a replica until the next start. OSError with ENOENT if that member is not here."""
        cdef uint32_t c_pool = _in_range("pool", pool, _UINT32_MAX)
        cdef uint32_t c_copyset = _in_range("copyset", copyset, _UINT32_MAX)
        cdef uint64_t c_member = _in_range("member", member, _UINT64_MAX)
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_silence(server, c_pool, c_copyset, c_member)
        self._leave(result)

    def copysets(self) -> list[Copyset]:
        """The replicas here."""
        cdef uint32_t room = 64
        cdef uint32_t count
        cdef cg_chunkserver_copyset *found
        while True:
            found = <cg_chunkserver_copyset *>calloc(room, sizeof(cg_chunkserver_copyset))
            if found == NULL:
                raise MemoryError
            try:
                server = self._enter()
                with nogil:
                    count = cg_chunkserver_copysets(server, found, room)
                self._leave(0)
                if count <= room:
                    return [_copyset(&found[i]) for i in range(count)]
                room = count
            finally:
                free(found)

    def raise_epoch(self, file_id: int, epoch: int) -> None:
        """`raise_epochs` for one volume."""
        self.raise_epochs([(file_id, epoch)])

    def raise_epochs(self, epochs: Sequence[tuple[int, int]]) -> None:
        """Raises volumes' epochs, given by id, in every copyset; a lower one than known changes
        nothing. OSError with EAGAIN: they are in the copysets that this server leads, and not yet
        in all others; with EBUSY: not even that."""
        cdef uint32_t count = len(epochs)
        cdef cg_epoch *raised = <cg_epoch *>calloc(max(count, 1), sizeof(cg_epoch))
        if raised == NULL:
            raise MemoryError
        try:
            for i, (file_id, epoch) in enumerate(epochs):
                raised[i].file_id = file_id
                raised[i].epoch = epoch
            server = self._enter()
            with nogil:
                result = cg_chunkserver_raise_epochs(server, raised, count)
            self._leave(result)
        finally:
            free(raised)

    def reclaim(
        self, pool: int, copyset: int, chunk: int, *, file_id: int = 0,
        volume_offset: int | None = None,
    ) -> None:
        """Deletes a chunk that the MDS has given up; no error if it is not there.

        ``file_id`` and ``volume_offset`` say which volume had it and where in it, if that is
        known: another volume's chunk stays.
        """
        cdef uint32_t c_pool = pool
        cdef uint32_t c_copyset = copyset
        cdef uint64_t c_chunk = chunk
        cdef uint64_t c_file_id = file_id
        cdef uint64_t c_place = 0 if volume_offset is None else volume_offset + 1
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_reclaim(
                server, c_pool, c_copyset, c_chunk, c_file_id, c_place)
        self._leave(result)

    def prune(
        self, pool: int, copyset: int, chunk: int, sn: int, snapshots: Sequence[int], *,
        file_id: int = 0, volume_offset: int | None = None,
    ) -> None:
        """Has a chunk forget what none of these snapshots of its volume needs, whose numbers are
        ascending and below the volume's, ``sn``. Else as `reclaim`."""
        cdef uint32_t c_pool = pool
        cdef uint32_t c_copyset = copyset
        cdef uint64_t c_chunk = chunk
        cdef uint64_t c_file_id = file_id
        cdef uint64_t c_place = 0 if volume_offset is None else volume_offset + 1
        cdef uint64_t c_sn = sn
        cdef uint32_t count = len(snapshots)
        cdef uint64_t *numbers = <uint64_t *>calloc(count + 1, sizeof(uint64_t))
        cdef cg_chunkserver *server
        cdef int result
        if numbers == NULL:
            raise MemoryError
        try:
            for i, number in enumerate(snapshots):
                numbers[i] = number
            server = self._enter()
            with nogil:
                result = cg_chunkserver_prune(server, c_pool, c_copyset, c_chunk, c_file_id,
                                              c_place, c_sn, numbers, count)
            self._leave(result)
        finally:
            free(numbers)

    def lacks(self, pool: int, copyset: int, chunks: Sequence[int]) -> bytes:
        """For each chunk, 1 if the copyset does not have it, and 0 if it may have it. That is as
        recent as the last `reclaim` or `prune` that has succeeded in the copyset."""
        cdef uint32_t c_pool = pool
        cdef uint32_t c_copyset = copyset
        cdef uint32_t count = len(chunks)
        cdef bytearray found = bytearray(count + 1)
        cdef uint8_t *lacks = <uint8_t *><char *>found
        cdef uint64_t *ids = <uint64_t *>calloc(count + 1, sizeof(uint64_t))
        cdef cg_chunkserver *server
        cdef int result
        if ids == NULL:
            raise MemoryError
        try:
            for i, chunk in enumerate(chunks):
                ids[i] = chunk
            server = self._enter()
            with nogil:
                result = cg_chunkserver_lacks(server, c_pool, c_copyset, ids, count, lacks)
            self._leave(result)
        finally:
            free(ids)
        return bytes(found[:count])

    def metrics(self) -> str:
        """The counters now, as text for Prometheus."""
        cdef char *text
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            text = cg_chunkserver_metrics(server)
        self._leave(0 if text != NULL else -_errno.ENOMEM)
        try:
            return (<bytes>text).decode()
        finally:
            free(text)

    def stats(self) -> Stats:
        """The counters now."""
        cdef cg_chunkserver_stats_t s
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            cg_chunkserver_stats_of(server, &s)
        self._leave(0)
        return Stats(
            reads=s.reads,
            writes=s.writes,
            others=s.others,
            overloads=s.overloads,
            errors=s.errors,
            read_bytes=s.read_bytes,
            written_bytes=s.written_bytes,
            wal_batches=s.wal_batches,
            wal_records=s.wal_records,
            wal_bytes=s.wal_bytes,
            wal_used=s.wal_used,
            wal_capacity=s.wal_capacity,
            log_position=s.log_position,
            checkpoints=s.checkpoints,
            capacity_bytes=s.capacity_bytes,
            free_bytes=s.free_bytes,
            room_bytes=s.room_bytes,
            free_inodes=s.free_inodes,
            total_inodes=s.total_inodes,
            shortage=s.shortage,
            copysets=s.copysets,
            leaders=s.leaders,
            connections=s.connections,
            disk_error=s.disk_error,
            highest_chunk=s.highest_chunk,
            scrub=Scrub(
                rate=s.scrub.rate,
                running=s.scrub.running,
                request=s.scrub.request,
                queued=s.scrub.queued,
                completed=s.scrub.completed,
                started_s=s.scrub.started_s,
                completed_s=s.scrub.completed_s,
                checked=s.scrub.checked,
                skipped=s.scrub.skipped,
                found=s.scrub.found,
                omitted=s.scrub.omitted,
                bad_blocks=s.scrub.bad_blocks,
                bad_blocks_more=s.scrub.bad_blocks_more,
                differing=s.scrub.differing,
                differing_more=s.scrub.differing_more,
                suspects=s.scrub.suspects,
                replaced=s.scrub.replaced,
                uncompared=s.scrub.uncompared,
            ),
            raft_frames_sent=s.peers.frames_sent,
            raft_messages_sent=s.peers.messages_sent,
            raft_bytes_sent=s.peers.bytes_sent,
            raft_frames_received=s.peers.frames_received,
            raft_messages_received=s.peers.messages_received,
            raft_bytes_received=s.peers.bytes_received,
            raft_messages_dropped=s.peers.messages_dropped,
            raft_frames_refused=s.peers.frames_refused,
            raft_messages_strayed=s.peers.messages_strayed,
            peers_down=s.peers.peers_down,
            log_entries=s.log.cached_entries,
            log_bytes=s.log.cached_bytes,
            log_fetches=s.log.fetches,
            snapshots_receiving=s.copy.receiving,
            snapshots_sending=s.copy.sending,
            copies_completed=s.copy.completed,
            copied_bytes=s.copy.received_bytes,
            repaired_blocks=s.copy.repaired_blocks,
            repaired_chunks=s.copy.repaired_chunks,
            transport=Transport(
                s.transport.rdma, s.transport.tcp, s.transport.reason.decode(),
                s.transport.detail.decode(),
            ) if s.uses_rdma else None,
        )

    def scrub(self, request: int) -> None:
        """Begins a pass of the scrub, or after the one that serves another request. Requests are
        numbered upwards; one that is known changes nothing. OSError with ENOTSUP if it is off."""
        cdef uint64_t c_request = _in_range("request", request, _UINT64_MAX)
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_scrub(server, c_request)
        self._leave(result)

    def limit_copies(self, rate: int) -> None:
        """Copies replicas with at most so many bytes per second, and never with more than
        ``copy_rate``; 0: no other limit."""
        cdef uint64_t c_rate = _in_range("rate", rate, _UINT64_MAX)
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            cg_chunkserver_limit_copies(server, c_rate)
        self._leave(0)

    def hold_back(self, size: int) -> None:
        """Keeps so many free bytes from new data, besides the reserve."""
        cdef uint64_t c_size = _in_range("size", size, _UINT64_MAX)
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            cg_chunkserver_hold_back(server, c_size)
        self._leave(0)

    def yield_leadership(self, yields: bool) -> None:
        """While this is set, other replicas lead wherever they can."""
        cdef bint c_yields = yields
        cdef int result
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            result = cg_chunkserver_yield(server, c_yields)
        self._leave(result)

    def bad_blocks(self) -> list[BadBlock]:
        """The known bad blocks, at most 64 of them."""
        cdef cg_bad_block found[64]
        cdef uint32_t count
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            count = cg_chunkserver_bad_blocks(server, found, 64)
        self._leave(0)
        return [
            BadBlock(
                pool=found[i].group >> 32,
                copyset=found[i].group & _UINT32_MAX,
                chunk=found[i].chunk_id,
                file_id=found[i].file_id,
                offset=None
                if CG_IS_BAD_SLOT(found[i].block)
                else <uint64_t>cg_cell_block(found[i].block) * CG_BLOCK_SIZE,
                shown_first=found[i].shown_first,
                shown_end=found[i].shown_end,
            )
            for i in range(count)
        ]

    def differences(self) -> list[Difference]:
        """The chunks that are known or suspected to differ from another replica."""
        cdef cg_difference found[CG_DIFFERENCES_MAX]
        cdef uint32_t count
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            count = cg_chunkserver_differences(server, found)
        self._leave(0)
        return [
            Difference(
                logical_pool_id=found[i].group >> 32,
                copyset_id=found[i].group & _UINT32_MAX,
                chunk_id=found[i].chunk_id,
                file_id=found[i].file_id,
                offset=found[i].first * CG_BLOCK_SIZE,
                blocks=found[i].count,
                only_in_snapshots=not found[i].present,
                majority=found[i].majority,
            )
            for i in range(count)
        ]

    def tell_snapshots(self, file_id: int, numbers: Sequence[int] | None) -> None:
        """Lets the volume's `differences` be compared. `numbers` are ascending; None: not known."""
        cdef uint64_t c_file_id = file_id
        cdef cg_snapshot_list snapshots
        snapshots.known = numbers is not None and len(numbers) <= CG_REGIONS_MAX
        snapshots.count = len(numbers) if snapshots.known else 0
        for i in range(CG_REGIONS_MAX):
            snapshots.number[i] = numbers[i] if i < snapshots.count else 0
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            cg_chunkserver_tell_snapshots(server, c_file_id, &snapshots)
        self._leave(0)

    def inventory(self, pool: int, copyset: int, start: int) -> tuple[list[Chunk], int]:
        """Some chunks of a copyset that this server leads, from the id ``start`` on, and where the
        next ones begin (0: there are none). OSError: ENOENT not here, EPERM not the leader, EAGAIN
        later."""
        cdef cg_chunkserver_chunk[CG_INVENTORY_PAGE] found
        cdef uint32_t c_pool = _in_range("pool", pool, _UINT32_MAX)
        cdef uint32_t c_copyset = _in_range("copyset", copyset, _UINT32_MAX)
        cdef uint64_t c_start = _in_range("start", start, _UINT64_MAX)
        cdef uint64_t after = 0
        cdef int count
        cdef cg_chunkserver *server = self._enter()
        with nogil:
            count = cg_chunkserver_inventory(server, c_pool, c_copyset, c_start, found, &after)
        self._leave(count)
        chunks = [
            Chunk(
                id=found[i].id,
                file_id=found[i].file_id,
                volume_offset=found[i].place - 1 if found[i].place else None,
            )
            for i in range(count)
        ]
        return chunks, after

    def epochs(self, pool: int, copyset: int) -> tuple[dict[int, int], list[tuple[int, int]]]:
        """The epochs of volumes, by id, that a copyset which this server leads knows, and the first
        and last ids of those that are gone for good. OSError with EPERM: it does not lead."""
        cdef uint32_t c_pool = _in_range("pool", pool, _UINT32_MAX)
        cdef uint32_t c_copyset = _in_range("copyset", copyset, _UINT32_MAX)
        cdef uint32_t room = 1024
        cdef int count
        cdef cg_epoch *found
        while True:
            found = <cg_epoch *>calloc(room, sizeof(cg_epoch))
            if found == NULL:
                raise MemoryError
            try:
                server = self._enter()
                with nogil:
                    count = cg_chunkserver_epochs(server, c_pool, c_copyset, found, room)
                self._leave(count)
                if <uint32_t>count <= room:
                    live = {
                        found[i].file_id: found[i].epoch
                        for i in range(count) if found[i].epoch != _UINT64_MAX
                    }
                    purged = [
                        (found[i].file_id, found[i + 1].file_id)
                        for i in range(len(live), count, 2)
                    ]
                    return live, purged
                room = count
            finally:
                free(found)

    def stop(self) -> None:
        """Finishes what is in flight, writes a checkpoint, frees the folder. Twice is harmless."""
        cdef cg_chunkserver *server
        with self._condition:
            server = self._server
            self._server = NULL
            if server != NULL:
                with nogil:
                    cg_chunkserver_stop_waiting(server)
            self._condition.wait_for(lambda: self._users == 0)
        if server != NULL:
            with nogil:
                cg_chunkserver_stop(server)
