// SPDX-License-Identifier: BSD-3-Clause
//
// Calls to the metadata servers: asynchronous, retried, and moved to another server when that one
// leads. All functions belong to the reactor's thread.
#ifndef CG_VOLUME_MDS_H
#define CG_VOLUME_MDS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/clock.h"
#include "base/reactor.h"
#include "rpc/channel.h"
#include "volume/mds/refusal.h"
#include "volume/util/limiter.h"
#include "volume/util/metrics.h"

#define CG_MDS_SERVERS_MAX  8U
#define CG_MDS_SESSION_MAX  64U
#define CG_MDS_ADDRESS_MAX  96U
#define CG_MDS_CHUNKS_MAX   16384U     // in a segment
#define CG_MDS_RANGES_MAX   (1U << 20) // of copysets in one reply
#define CG_MDS_SERVERS_TOLD 4096U      // chunkservers in one reply
#define CG_MDS_PEERS_MAX    8U         // replicas of a copyset
#define CG_MDS_PATH_MAX     1024U      // bytes of a volume's path
#define CG_MDS_SOURCE_MAX   (1U << 22) // segments of a clone's source
#define CG_MDS_ENTRIES_MAX  (1U << 16) // of a folder; more are left out
#define CG_MDS_NAME_MAX     255U       // bytes of a name in a folder
#define CG_MDS_PARENTS_MAX  120U       // snapshots that a clone's data may be in
#define CG_MDS_WRITERS_MAX  8U         // FileInfo.writers
#define CG_MDS_PAGE_MAX     4096U      // segments in a page of the segment map
#define CG_MDS_TICKET_MAX   2048U      // bytes

// A reply is overdue after this time, which doubles for each attempt that the call has lost.
#define CG_MDS_OVERDUE_NS (500 * CG_NS_PER_MS)
// The deadline of a call that is repeated until it succeeds, and the limit of any one attempt.
#define CG_MDS_PATIENCE_NS (30 * CG_NS_PER_S)

// Asks a server whether it leads, while another one is silent.
struct cg_mds_probe {
    struct cg_rpc_call rpc;
    struct cg_mds *mds;
    uint64_t sent_ns;
    unsigned silent; // that other server
    bool in_flight;
};

// The servers, and who we are to them. One per client.
struct cg_mds {
    struct cg_reactor *reactor;
    struct cg_channel *channels[CG_MDS_SERVERS_MAX];
    struct cg_endpoint addresses[CG_MDS_SERVERS_MAX]; // when the channel was created
    uint64_t heard_ns[CG_MDS_SERVERS_MAX];            // when it last answered anything
    uint64_t reconnected_ns[CG_MDS_SERVERS_MAX];      // after a refusal
    struct cg_identity *identity;                     // the client's; NULL: plain TCP
    struct cg_mds_probe probes[CG_MDS_SERVERS_MAX];
    unsigned count;
    unsigned current;
    unsigned addresses_left; // of a host name, for their silence, since the last prompt answer
    uint64_t listed_ns;      // when cg_mds_learn_listed() last read its file
    uint32_t random;         // jitter
    bool down;               // a try has failed or met silence since the last answer
    uint64_t cluster; // that the open volumes are of; other clusters' servers are not listened to
    char *owner;
    char *root_password; // NULL: not root
    char client_ip[64];  // how the metadata server tells one client of a volume from another
    uint32_t client_port;
    int client_socket; // keeps that port ours; -1: none
};

// Parses "host:port,host:port". Blocks while it looks up host names. Returns 0, -EINVAL,
// -EHOSTUNREACH if no name resolves, -E2BIG for too many servers, -ENAMETOOLONG, -ENOMEM or
// -EMFILE.
int cg_mds_create(struct cg_mds *mds, struct cg_reactor *reactor, const char *servers,
                  const char *owner, const char *root_password, struct cg_identity *identity);
void cg_mds_destroy(struct cg_mds *mds);
// After a failure: adds the servers that setup lists on this machine, if the client has an identity
// and knows one of them. The cluster may have had only that one when the client started.
void cg_mds_learn_listed(struct cg_mds *mds);

enum cg_mds_op {
    CG_MDS_OPEN,
    CG_MDS_INFO,
    CG_MDS_CLOSE,
    CG_MDS_REFRESH,
    CG_MDS_RAISE_EPOCH,
    CG_MDS_WATCH,
    CG_MDS_SEGMENT,
    CG_MDS_MAP,
    CG_MDS_DEALLOCATE,
    CG_MDS_PEERS,
    CG_MDS_LIST,
    CG_MDS_SNAPSHOTS,
    CG_MDS_UPDATE_LINK,
    CG_MDS_STATE_GET,
    CG_MDS_STATE_SET,
    CG_MDS_STATE_AWAIT,
};

static inline bool cg_mds_is_state(enum cg_mds_op op) {
    return op >= CG_MDS_STATE_GET;
}

// What the calls about the volume's shared state have besides.
struct cg_mds_state {
    uint64_t revision; // GET: the known one; SET: the expected one; AWAIT: the one to be known
    bool follow;       // GET
    uint32_t wait_ms;  // GET, AWAIT: the server may take this long; it counts as no failure
    uint64_t token;    // SET
    const void *data;  // SET
    uint32_t length;
    uint32_t capacity; // of `buffer`: where the state goes that is told
    void *buffer;

    // The answer.
    uint64_t revision_now;
    uint32_t buffer_length;
    bool too_long; // the state did not fit
    bool acknowledged;
    bool silent_owner; // only the volume's writer is waited for, and has no lease
};

// UpdateLinkRequest. Zero and NULL are not sent.
struct cg_mds_link_update {
    uint64_t file_id;
    uint64_t length;
    const char *name;
    uint64_t generation; // sent with `name`
    const char *released;
    const char *writer;
    bool has_full;
    bool full;
    char recorded[CG_MDS_ADDRESS_MAX]; // the answer
};

struct cg_mds_file {
    uint64_t id;
    uint64_t length;
    uint64_t seq;
    uint64_t newest_snapshot; // 0: none
    uint64_t epoch;
    uint64_t last_opening; // the highest number that an open has received; 0: not reported
    uint64_t stripe_unit;
    uint64_t stripe_count;
    uint32_t type;
    uint32_t chunk_size;
    uint32_t segment_size;
    uint32_t block_size; // 0: not told
    uint32_t features;
    int32_t status;        // FileStatus; -1: not told
    uint64_t clone_length; // bytes that came from the source; 0: no clone
    bool clone;            // of our own store; `complete`: it has all its data
    bool complete;
    bool suspect;  // FileInfo
    bool rewriter; // a rewrite in place can begin with this epoch, or Ceph checks no epoch
    uint32_t writer_count;
    uint64_t writers[CG_MDS_WRITERS_MAX]; // FileInfo
    struct cg_rate_limit limits[CG_LIMIT_KINDS];
    bool limits_resolved; // they include the pool's defaults
    bool linked;          // to a Ceph image
    uint64_t link_generation;
    uint32_t link_name_crc;
    bool present;
    bool has_uuid;
    uint8_t uuid[16];
};

struct cg_mds_chunk {
    uint64_t chunk_id;
    uint32_t copyset_id;
};

// Of a clone: a segment as a snapshot shows it.
struct cg_mds_parent {
    uint64_t file_id;
    uint64_t snapshot;
    uint32_t pool;
    struct cg_mds_chunk *chunks;
    uint32_t chunk_count;
};

// ListedSegment.
struct cg_mds_listed {
    uint32_t index;
    uint32_t pool;
    uint64_t first_chunk;
    uint64_t file_id;
    uint64_t snapshot; // 0: the segment is the volume's own
    uint32_t first_copyset;
    uint32_t spread;
    uint32_t copyset_count;
    uint32_t chunk_count;
    uint32_t *copysets; // NULL: they follow from first_copyset and spread
    uint64_t *chunks;   // NULL: they count up from first_chunk
};

// Frees an array and the arrays of its elements.
void cg_mds_listed_free(struct cg_mds_listed *segments, uint32_t count);

// ListSegmentsRequest and ListSegmentsResponse.
struct cg_mds_page {
    uint32_t first;
    uint32_t limit;

    // The answer.
    uint32_t end;
    bool last;
    uint32_t witness_pool;
    uint32_t witness_copyset;       // 0: none
    struct cg_mds_listed *segments; // released by cg_mds_call_free
    uint32_t count;
};

// A chunkserver: where replicas name it, and where clients reach it ("ip:port" each).
struct cg_mds_server {
    uint32_t copyset_id; // PEERS
    char internal[CG_MDS_ADDRESS_MAX];
    char external[CG_MDS_ADDRESS_MAX];
};

// Consecutive copyset IDs.
struct cg_mds_range {
    uint32_t first;
    uint32_t count;
};

// A volume, directory or snapshot.
struct cg_mds_entry {
    uint32_t type;
    bool deleting;
    bool suspect;
    char name[CG_MDS_NAME_MAX + 1]; // of a snapshot: "@NAME", or "" on CurveBS
};

struct cg_mds_call {
    // The caller's, unchanged until `done`. Zero the struct before the first use.
    struct cg_mds *mds;
    enum cg_mds_op op;
    uint64_t deadline_ns;     // monotonic
    const char *path;         // all but PEERS
    uint64_t opened_id;       // with a session, and OPEN after one: the volume's ID; 0: not sent
    const char *session_id;   // all but OPEN, INFO, PEERS; "": none
    uint64_t offset;          // SEGMENT, DEALLOCATE
    uint64_t epoch;           // SEGMENT, MAP, DEALLOCATE, STATE_*: sent when not 0; WATCH
    bool reads;               // WATCH: `read_epoch` is sent
    uint64_t read_epoch;      // WATCH: see WatchFileRequest
    bool allocate;            // SEGMENT
    bool numbered;            // OPEN, REFRESH, RAISE_EPOCH: see OpenFileRequest
    uint64_t opening;         // RAISE_EPOCH: see IncreaseFileEpochRequest
    bool has_since;           // likewise
    uint64_t since;           // likewise
    bool or_closed;           // likewise
    bool or_expired;          // likewise
    bool never_writes;        // OPEN, REFRESH: snapshots need not wait for it
    bool allows_mixed;        // OPEN, REFRESH, RAISE_EPOCH: see OpenFileRequest
    bool can_probe;           // RAISE_EPOCH: see IncreaseFileEpochRequest
    bool shares;              // OPEN: see OpenFileRequest
    bool forces;              // OPEN, RAISE_EPOCH: see their requests
    bool only_writer;         // OPEN: see OpenFileRequest
    const char *proposed_id;  // OPEN: its sessionID; NULL or "": none
    bool inherits;            // REFRESH: the session was another program's
    bool wants_ticket;        // REFRESH
    uint64_t seq;             // WATCH: answered when the volume's is higher
    uint64_t held;            // WATCH: see WatchFileRequest
    bool holding;             // WATCH: likewise
    uint32_t wait_ms;         // WATCH: or after so long, which counts as no failure
    uint32_t pool;            // PEERS
    const uint32_t *copysets; // PEERS
    uint32_t copyset_count;
    const char *after;          // LIST: a page behind this name; NULL: from the first one on
    struct cg_mds_state *state; // STATE_*
    struct cg_mds_page page;    // MAP

    const struct vol_metrics *metrics; // REFRESH, WATCH, CLOSE: to report; may be NULL
    struct cg_mds_link_update update;  // UPDATE_LINK
    // 0: answered, see `status`; last_text may say what the server has against it. -ETIMEDOUT: see
    // last_error and last_text for what went wrong. -ENOTSUP: STATE_*, WATCH or MAP, and the server
    // has no such method. -EACCES: the identity is refused, and last_text says why.
    void (*done)(struct cg_mds_call *call, int result);

    // The answer.
    int32_t status; // StatusCode; PEERS: 0 is success
    struct cg_mds_file file;
    char session[CG_MDS_SESSION_MAX];
    uint64_t hold;         // WATCH: see WatchFileResponse
    uint32_t lease_us;     // 0: none told
    uint64_t sent_boot_ns; // when the request that was answered was sent, CLOCK_BOOTTIME; WATCH: or
                           // later, when the lease was renewed
    uint32_t segment_pool;
    uint64_t segment_offset;
    uint32_t segment_chunk_size;
    uint64_t unallocated_until;  // SEGMENT that is none: nor is there one below this offset; 0: ?
    uint32_t unallocated_for_ms; // that stays so for so long from when the request was sent
    // Arrays that cg_mds_call_free releases.
    struct cg_mds_chunk *chunks;
    uint32_t chunk_count;
    struct cg_mds_parent *parents; // SEGMENT, also one that is none; nearest first
    uint32_t parent_count;
    struct cg_mds_server *servers;
    uint32_t server_count;
    // RAISE_EPOCH: see IncreaseFileEpochResponse. 0 and NULL: not told.
    uint32_t replicas;
    struct cg_mds_range *ranges; // of copysets in segment_pool
    uint32_t range_count;
    bool must_probe;
    struct cg_mds_entry *entries; // LIST, SNAPSHOTS
    uint32_t entry_count;
    char next[CG_MDS_NAME_MAX + 1]; // LIST: there may be more behind this name; "": that is all
    // OPEN: what a clone's missing data comes from, and which of its segments exist. NULL, 0: not
    // told. Released by cg_mds_call_free, too.
    char *clone_source;
    bool has_source_segments;
    uint32_t source_segment_size;
    uint64_t *source_segments; // offsets
    uint32_t source_segment_count;
    uint8_t *ticket; // OPEN, REFRESH; NULL: none. Released by cg_mds_call_free.
    uint32_t ticket_length;
    struct _curve_mds_RbdLink *link; // OPEN; NULL: none. Released likewise.

    int last_error;
    char last_text[400];

    // The implementation's.
    struct cg_rpc_call rpc;
    struct cg_timer timer;
    uint64_t timeout_ns;
    uint64_t sent_ns;
    uint64_t due_ns;       // `sent_ns` plus the time that the server was asked to wait
    unsigned server;       // index that the try in flight went to
    unsigned failures;     // at this server in a row
    unsigned refused;      // servers in a row that could not be reached
    unsigned tls_failures; // in this round of the servers
    unsigned lacked_tls;   // handshakes that ended as they do at a server without TLS
    bool denied;           // a server has refused the identity
    bool active;
    bool in_flight;
    bool cancelled;
    bool bad_reply;
};

// Starts `call`; `done` comes once, later.
void cg_mds_call_start(struct cg_mds_call *call);

// Ends `call` without `done`. Harmless if it is not under way.
void cg_mds_call_cancel(struct cg_mds_call *call);

// Releases the answer's arrays; the call may be started again.
void cg_mds_call_free(struct cg_mds_call *call);

// The errno for a StatusCode: 0, or -ENOENT, -EACCES, -ENOSPC, -ESTALE, -EINVAL, -EBUSY, -EAGAIN,
// -EIO.
int cg_mds_status_errno(int32_t status);

// ---- mds_overdue.c

// The `overdue` callback of a call's `rpc`.
uint64_t cg_mds_on_overdue(struct cg_rpc_call *rpc);

// ---- mds_messages.c: the wire

// Sends one try. 0 or -errno (the message does not fit).
int cg_mds_send(struct cg_mds_call *call, struct cg_channel *channel);

// Decodes the reply into the answer. 0, -EPROTO or -ENOMEM.
int cg_mds_decode(struct cg_mds_call *call, const uint8_t *bytes, size_t length);

#endif
