// SPDX-License-Identifier: BSD-3-Clause
//
// The state of an open volume and of its IO, which all layers of the IO core share
// (docs/internals/architecture.md).
//
// Everything here belongs to the thread that runs the client's reactor at the moment.
#ifndef CG_VOLUME_VOLUME_H
#define CG_VOLUME_VOLUME_H

#include <errno.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/clock.h"
#include "base/list.h"
#include "base/reactor.h"
#include "copygate.h"
#include "rpc/channel.h"
#include "rpc/endpoint.h"
#include "volume/loop/engine.h"
#include "volume/loop/throttle.h"
#include "volume/mds/mds.h"
#include "volume/seen.h"
#include "volume/util/metrics.h"
#include "volume/util/range_lock.h"
#include "volume/util/split.h"

#define VOL_BLOCK            4096U
#define VOL_SEGMENTS_MAX     (1U << 22)
#define VOL_INFLIGHT_DEFAULT 128U
#define VOL_INFLIGHT_MAX     4096U
#define VOL_IO_TIMEOUT_MS    25000U
#define VOL_OPEN_TIMEOUT_MS  10000U
#define VOL_REQUEST_NATIVE   (1U << 20) // longest request, bytes
#define VOL_REQUEST_CURVEBS  (64U << 10)
#define VOL_COMPARE_MAX      (1U << 20) // longest compare-and-write, bytes
#define VOL_COPYSET_BUCKETS  256U

struct vol_transfer;
struct vol_request;
struct vol_segment;
struct vol_clone;
struct vol_copyset;
struct vol_io;
struct vol_more;
struct vol_state_call;
struct cg_waiter;

// ---- Transfers

enum vol_kind {
    VOL_READ,
    VOL_WRITE,
    VOL_WRITE_ZERO_DATA, // a write whose data is zeros: stores without WRITE_ZEROES
    VOL_WRITE_ZEROES,
    VOL_TRIM,
    VOL_COMPARE_AND_WRITE,
    VOL_BLOCK_STATUS,
    VOL_ORIGIN, // a parent's map of a chunk (parents.c), or a question to the witness
};

static inline bool vol_kind_changes(enum vol_kind kind) {
    return kind != VOL_READ && kind != VOL_BLOCK_STATUS && kind != VOL_ORIGIN;
}

// A range of the volume on its way to or from memory, as any number of requests.
struct vol_transfer {
    struct cg_volume *volume;
    struct cg_list node;   // while waiting: the volume's queue or a segment's waiters
    struct cg_timer timer; // armed only while waiting
    uint64_t deadline_ns;
    uint64_t offset;
    uint64_t length;
    uint64_t cursor; // bytes that need no more requests made
    const struct iovec *iov;
    int iovcnt;
    uint32_t pending; // requests in flight, and the call that makes them
    int error;
    uint8_t kind;     // enum vol_kind
    uint8_t view;     // the volume's when its IO began
    bool waiting : 1; // on a list
    bool no_hole : 1;
    bool buffered : 1;        // `iov` is that of a cg_buffered (home.h)
    bool trims : 1;           // zeros are written where the store has no trim
    bool only_missing : 1;    // WRITE: what the volume has itself stays as it is
    bool missing : 1;         // READ: what a clone's chunk lacks
    bool changes : 1;         // BLOCK_STATUS: it is CG_OP_CHANGES
    bool again : 1;           // READ: from the beginning, when all has ended
    bool delayed : 1;         // it waits for the volume's limits
    bool admission : 1;       // it only waits for them (cg_volume_admit)
    bool withdrawn : 1;       // it changes data, and must make no further request
    bool witness : 1;         // it asks the witness, and needs no lease
    bool holes_confirmed : 1; // by a request that was sent after the transfer began
    bool before_question : 1; // it waits for a segment, and began before the MDS was asked
    uint64_t segment_kept;    // 1 + the index of the one that was not given back to it
    void (*done)(struct vol_transfer *transfer);
    union {
        void *owner; // for `done`
        // Of an IO that waits for a limit, a takeover or its range: the next stage.
        void (*resume)(struct vol_io *io);
    };
};

// Starts a transfer: volume, deadline_ns, offset, length (not 0), iov, kind, done are set, the rest
// is zero. `done` comes once, possibly inside this call; transfer->error says how it ended.
void vol_transfer_start(struct vol_transfer *transfer);

// Goes on after a wait: makes requests until it must wait again.
void vol_transfer_advance(struct vol_transfer *transfer);

// Puts the transfer on `list` until it is advanced, failed, or its deadline passes.
void vol_transfer_wait(struct vol_transfer *transfer, struct cg_list *list, bool first);

// Ends a waiting transfer's wait without going on.
void vol_transfer_unwait(struct vol_transfer *transfer);

// Fails the transfer; it ends when its requests in flight have ended.
void vol_transfer_fail(struct vol_transfer *transfer, int error);

// Something has ended that is counted in `pending`.
void vol_transfer_part_done(struct vol_transfer *transfer, int error);

// Calls `done` if nothing is left to do or to wait for.
void vol_transfer_end_if_done(struct vol_transfer *transfer);

// Makes an armed timer fire in the next iteration.
void vol_timer_expire(struct cg_volume *volume, struct cg_timer *timer);

// Lets queued transfers go on: a slot is free, or the lease was renewed, or the volume is fenced.
void vol_queue_run(struct cg_volume *volume);

// What these waited for may be over: each looks again.
void vol_transfers_resume(struct cg_list *waiting);

// ---- One cg_io

struct vol_io {
    struct vol_transfer transfer;
    struct cg_range range;
    void *more;        // what only some operations need
    uint64_t began_ns; // monotonic
};
_Static_assert(sizeof(struct vol_io) <= sizeof(((struct cg_io *)0)->internal),
               "cg_io has room for the core's state");

static inline struct vol_io *vol_io_of(struct cg_io *io) {
    return (struct vol_io *)(void *)io->internal;
}

static inline struct cg_io *vol_io_public(struct vol_io *io) {
    return CG_CONTAINER_OF(io, struct cg_io, internal);
}

// Starts the IO that can have its range now.
void vol_ranges_grant(struct cg_volume *volume);

// Ends an IO: gives the range lock back, counts, completes.
void vol_io_end(struct vol_io *io, int result);

// Its `done` has been called.
void vol_io_delivered(struct cg_volume *volume);

// ---- The volume

struct vol_opening;

// What each part of the core keeps for a volume, under the part's own name.

// session.c: the lease, and what is learned with it.
struct vol_lease {
    atomic_bool granted; // ever
    uint64_t length_ns;
    _Atomic uint64_t end_boot_ns; // IO pauses from here on, CLOCK_BOOTTIME
    char session[CG_MDS_SESSION_MAX];
    struct cg_mds_call call;
    struct cg_timer timer;
    bool refresh_soon; // asked for while one was under way
};

// snapshots.c: what they ask of who writes.
struct vol_snapshots {
    uint64_t shown;  // the volume is this snapshot of one; 0: it is one
    uint64_t newest; // the highest number of a snapshot; 0: there is none
    uint32_t older;  // changes under way that began with lower numbers than the volume's
    bool suspect;    // cg_volume_info
    bool watching;
    struct cg_mds_call call;
    struct cg_timer timer;
    uint64_t asked_ns;
    uint64_t held;          // the last hold (WatchFileResponse), as long as it was kept; 0: none
    bool holding;           // changes wait for a higher number
    struct cg_list waiting; // ... these transfers
    struct cg_timer release;
};

// parents.c: what of a clone's data is not its own.
struct vol_ancestry {
    bool clone;             // the volume makes no holes: they could be taken for a parent's data
    bool needed;            // it may lack data that a parent has
    struct cg_list origins; // which parent has which block, of chunks; oldest first
    uint32_t origin_count;
    uint32_t asking; // transfers of VOL_ORIGIN; they count as IO of the volume, too
    uint32_t ended;  // of these, of which the volume has not been told
    struct cg_deferred ending;
};

// access.h. Zeroed at first.
struct vol_access {
    uint8_t *ticket; // NULL: the identity needs none
    uint32_t ticket_length;
    uint32_t issue;     // counts the replies that were asked for a ticket
    bool wants_ticket;  // the next refresh asks for one
    atomic_bool denied; // the metadata server refuses the identity
    uint64_t logged_ns; // the last refusal by a chunkserver

    struct vol_presentation **presentations; // by vol_server.index; NULL: not used yet
    uint32_t slots;
};

// takeover.h. Zeroed but for the first block.
struct vol_takeover {
    struct cg_volume *volume; // its session has begun
    bool numbered;            // refused if somebody writes who opened the volume later
    // With `numbered`: the position in the open order that decides, in place of the session's
    // number (claim.h). 0: the session's number decides.
    uint64_t position;
    uint64_t deadline_ns;
    char *error; // a sentence of at most error_size bytes on failure
    size_t error_size;
    // 0: the volume's epoch is the new one, and everybody knows it. -ESTALE: somebody else took it
    // over meanwhile; -EAGAIN: the session is gone; -ETIMEDOUT and others. Called last.
    void (*ended)(struct vol_takeover *takeover, int result);

    struct cg_mds_call call;
    void (*stop_fencing)(struct vol_takeover *takeover); // set by vol_engine.fence while it works
    struct vol_fencing *fencing;                         // the chunk store's state meanwhile
    bool probed;                                         // the copysets have passed the probe
    uint64_t former_number; // with `position`: the session's number before it was renewed
};

// first_write.c: the first change.
struct vol_first_write {
    struct cg_list waiting; // vol_io
    struct vol_takeover takeover;
    uint64_t epoch_seen; // the volume's, while we only read
    bool goes_on;        // for clients that have written before; refused unless the epoch
    uint64_t since;      // is still this one

    uint64_t yields_until_ns; // not 0: see cg_volume_yield
    bool or_expired;          // likewise

    uint64_t number;        // of the session in the open order; 0: unknown
    bool renumbered;        // the session was replaced, and the new one has a higher number
    _Atomic uint64_t claim; // the highest position of a connection that has sent a change (claim.h)

    struct cg_timer timer;
    char error[256];
};

// first_write.c: FileInfo.writers.
struct vol_writers {
    uint64_t own;   // this opening; 0: the store does not tell
    uint64_t epoch; // the volume's, as of which they were told
    uint32_t count;
    uint64_t openings[CG_MDS_WRITERS_MAX];
    atomic_bool rewriter; // see cg_mds_file
};

// state.c: the shared state.
struct vol_shared_state {
    struct cg_list calls;
    unsigned call_count;
    struct vol_state_call *follower; // the FOLLOW under way, or NULL
    bool follows;                    // somebody acts by the state
    atomic_bool unknown;             // the session is a new one: IO pauses until FOLLOW is answered
    uint8_t view;                    // counts that; IO that began with an older one ends
    uint32_t sessions;               // counts sessions
};

// events.c: what is told to the program.
struct vol_events {
    void (*on_event)(void *event_user, struct cg_volume *volume, enum cg_event event);
    void *user;
    struct cg_deferred work;
    struct cg_timer lease_timer; // the lease's three quarters
    uint32_t due;                // bits: to be told
    bool paused;                 // that was told
};

// close.c
struct vol_end {
    struct cg_task task;
    void (*closed)(struct cg_volume *volume); // the session is closed; may free the volume
    struct cg_waiter *closer;                 // in cg_volume_close
    void (*done)(void *user);                 // of cg_volume_close_start
    void *user;
    bool hurried; // the metadata server's answer is hardly waited for
    uint64_t ios; // begun and not completed
    void (*drained)(struct cg_volume *volume);
};

// No segment from `first` to `end` existed at some time after `asked_ns`.
struct vol_hole_answer {
    uint64_t first;
    uint64_t end;
    uint64_t asked_ns;
    const struct vol_transfer *woken; // the segment's waiter that goes on now
};

// segment.c, trim.c: where the data is.
struct vol_map {
    struct vol_segment **segments;
    uint32_t slots;
    uint64_t holes_first; // from this segment on to holes_end there was none when we last asked
    uint64_t holes_end;
    uint64_t holes_until_boot_ns; // as long as that holds for who does not write; CLOCK_BOOTTIME
    // While the waiters of a hole are woken: the answer of the metadata server.
    const struct vol_hole_answer *answer;
    struct vol_holes *holes; // holes.c; NULL until it is needed
    unsigned fetches;        // segments for which the metadata server is being asked
    unsigned trims;
    unsigned returns; // segments that are being given back
    bool kept;        // none is given back: the session is being passed on
};

// preload.h. Zeroed at first.
struct vol_preload {
    struct cg_mds_listed *segments; // by index
    uint32_t count;
    uint32_t end; // all segments below this index are listed
    size_t bytes;
    uint32_t sessions; // shared.sessions when loading began
    bool full;         // the rest does not fit
    bool rested;       // the pause before the next page is over
    bool warned;
    uint32_t *copyset_ids; // of `call`
    struct cg_mds_call call;
    struct cg_timer timer;
};

// witness.h
struct vol_witness {
    struct vol_copyset *copyset; // NULL: the MDS has named none
    struct vol_segment *segment; // holds the chunk that is asked for
    struct cg_list this_round;   // transfers that the next answer confirms
    struct cg_list next_round;
    struct vol_transfer transfer;
    bool asking;           // `transfer` is in progress
    bool asked_this_round; // and began in this round
    bool failed;           // the last one did
    uint64_t asked_ns;
    uint64_t answered_ns;
    struct cg_mds_call call;
    struct cg_timer timer;
};

// io.c, merge.c: who has which range.
struct vol_merging {
    struct cg_range_lock ranges;
    bool granting; // ranges are being handed out
    struct vol_more *free;
    unsigned kept;
};

// transfer.c, request.c
struct vol_sending {
    struct vol_request *requests;
    uint32_t inflight_max;
    uint32_t prepared;     // how many of `requests` are initialized
    struct cg_list free;   // the engine's unused requests
    struct cg_list queue;  // transfers that wait for a request or the lease
    struct cg_list paused; // requests that wait for the lease
    struct cg_list unsure; // transfers that wait for it where nothing seems to be
    uint64_t client_id;
    uint64_t next_sequence;
    struct cg_list unsettled; // requests, oldest first
};

struct cg_volume {
    struct cg_client *client;
    struct cg_reactor *reactor;
    struct cg_list node; // the client's volumes
    char *path;
    uint32_t flags;
    bool allows_mixed;
    uint64_t io_timeout_ns;

    uint64_t file_id;
    uint64_t opened_id; // file_id if the metadata server is Copygate's, else 0
    _Atomic uint64_t size;
    _Atomic uint64_t epoch;
    uint64_t seq; // of the volume's next change
    uint32_t block_size;
    uint32_t max_request;
    uint64_t segment_size;
    uint32_t chunks_per_segment;
    struct cg_layout layout;
    uint8_t uuid[16];
    const struct vol_engine *engine; // NULL until the metadata server has described the volume
    struct vol_capabilities can;
    bool native;     // the cluster is Copygate's, not CurveBS
    bool exclusive;  // it is the one that writes
    bool reads_only; // so far: CG_OPEN_ON_WRITE, and nothing was changed
    bool send_epoch; // it writes with `epoch`; otherwise requests carry `writers.epoch`

    int fenced; // 0, or the errno of all IO from now on
    char fence_reason[512];
    atomic_bool fence_explained; // other threads may read fence_reason
    bool closing;
    bool interrupted; // all IO fails until none is left (interrupt.h)
    bool abandoned;   // closing does not wait for IO
    bool passed_on;   // closing leaves the session as it is
    struct vol_opening *opening;

    struct vol_rbd *rbd;           // of a linked volume
    struct vol_clone *clone;       // NULL: all the volume's data is its own
    struct cg_local_reader *local; // NULL: all reads go by request
    struct vol_metrics metrics;
    uint32_t random; // jitter

    struct vol_throttle throttle;
    struct vol_sending sending;
    struct vol_merging merging;
    struct vol_map map;
    struct vol_preload preload;
    struct vol_witness witness;
    struct cg_list copysets[VOL_COPYSET_BUCKETS];
    struct vol_lease lease;
    struct vol_access access;
    struct vol_snapshots snapshots;
    struct vol_ancestry ancestry;
    struct vol_first_write first_write;
    struct vol_writers writers;
    struct vol_shared_state shared;
    struct vol_events told;
    struct vol_end end;
};

static inline void vol_engine_resume(struct cg_volume *volume) {
    if (volume->engine->resume != NULL) {
        volume->engine->resume(volume);
    }
}

// 0, or the errno of all IO at present.
static inline int vol_io_error(const struct cg_volume *volume) {
    if (volume->fenced != 0) {
        return volume->fenced;
    }
    if (volume->interrupted) {
        return -ECANCELED;
    }
    return atomic_load_explicit(&volume->access.denied, memory_order_relaxed) ? -EACCES : 0;
}

// Whether the lease has not run to its three quarters.
static inline bool vol_lease_holds(const struct cg_volume *volume) {
    return !volume->lease.granted || cg_boottime_ns() < volume->lease.end_boot_ns;
}

// Whether the data can change under a reader although the chunkservers accept its epoch: a snapshot
// can be deleted, and a writer whose epoch the reader knows can begin a rewrite in place.
static inline bool vol_reads_need_lease(const struct cg_volume *volume) {
    return volume->snapshots.shown != 0 || (volume->writers.rewriter && !volume->exclusive);
}

// Whether IO may go on. Data that is in one of our chunkservers needs no lease: they refuse who is
// not the owner any more, and a chunk's id never comes again. What is *not* there needs it
// or a confirmation (chunks/witness.h). CurveBS needs it, and so does a client that acts by the
// shared state without writing the volume: others change the state without that client once its
// lease has expired, but have to take the volume over from its writer. See
// docs/internals/decisions/0021-leases.md.
static inline bool vol_may_go_on(const struct cg_volume *volume) {
    bool needs_lease = !volume->native || vol_reads_need_lease(volume) ||
                       (volume->shared.follows && !volume->exclusive);
    return !volume->shared.unknown && (!needs_lease || vol_lease_holds(volume));
}

// The flag that chooses how the volume is opened.
static inline uint32_t vol_open_mode(const struct cg_volume_options *options) {
    return options->flags & ~(uint32_t)CG_OPEN_ALLOW_MIXED;
}

// ---- Events

void vol_events_init(struct cg_volume *volume, const struct cg_volume_options *options);
// To be told at the end of this iteration.
void vol_event(struct cg_volume *volume, enum cg_event event);
// The lease has a new end.
void vol_events_watch_lease(struct cg_volume *volume);
// IO pauses, or goes on: told if it is news.
void vol_events_pausing(struct cg_volume *volume);
void vol_events_stop(struct cg_volume *volume);

#endif
