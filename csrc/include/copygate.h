// SPDX-License-Identifier: BSD-3-Clause
//
// The public C interface of Copygate's IO core: open a volume, submit IO, take completions. Every
// front end (the nbdkit plugins, tgtd's backing store, Python through Cython, tests through cffi)
// uses this and nothing else.
//
// Two ways to run a client:
//  - CG_CLIENT_OWN_THREAD: the client has a reactor thread. cg_submit may be called from any
//  thread;
//    completions run on the reactor's thread; the blocking calls (cg_pread and the like) may be
//    used from any other thread. While nothing was submitted with cg_submit, a blocking caller
//    drives the reactor itself, so that a lone read needs no hop to another thread.
//  - CG_CLIENT_FOREIGN_LOOP: no thread. The owner polls cg_client_fd for input in its own event
//  loop and
//    calls cg_client_progress when it is readable. All calls belong to that one thread; completions
//    run inside cg_client_progress. The blocking calls drive the loop until they are done;
//    cg_volume_open_start and cg_volume_close_start do not block.
//
// Errors are negative errno values:
//   -EINVAL          an argument is out of range (beyond the volume's end, overflow)
//   -EROFS           a write to a volume that was opened read-only
//   -ENOSPC          the store is full, of data or of files
//   -ESTALE          fenced: another client has taken the volume over
//   -ETIMEDOUT       the deadline passed; a write may or may not have taken effect
//   -EILSEQ          compare-and-write found other data; nothing was written
//   -EBADMSG         the stored data fails its checksum
//   -ENOENT          the volume does not exist
//   -EACCES          the owner does not match, or the cluster refuses the identity; the log says
//                    why. An open volume works again once the identity is accepted
//   -EAGAIN          submitted by an older shared state (see cg_state_call): check and submit again
//   -EBUSY           more requests than `inflight_max` (CG_CLIENT_FOREIGN_LOOP only; else they
//   wait) -EIO             the store reported a failure -ESHUTDOWN       the volume is being closed
//
// Compatibility. A program compiled with an earlier version of this header runs with every later
// library. Functions, constants and the offsets of fields never change, and a struct grows only
// behind a size, so that the library never accesses memory beyond the caller's struct:
//  - cg_client_options and cg_volume_options carry their size in `struct_size`. The library treats
//    the fields beyond it as zero. A size larger than the library's own gives -EINVAL.
//  - cg_volume_info and cg_volume_stats are filled by functions that take their size.
//  - cg_io, cg_extent and cg_state_call are frozen. An operation that needs more fields gets a new
//    struct with a `struct_size`, and a new function.
// A new field goes after the previous end of its struct, never into padding. The library asserts
// the released layouts in csrc/volume/abi.c.
#ifndef COPYGATE_H
#define COPYGATE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

#ifdef __cplusplus
extern "C" {
#endif

#define CG_API __attribute__((visibility("default")))

struct cg_client;
struct cg_volume;

enum cg_client_mode {
    CG_CLIENT_OWN_THREAD = 0,
    CG_CLIENT_FOREIGN_LOOP = 1,
};

struct cg_client_options {
    uint32_t struct_size; // sizeof(struct cg_client_options): lets later versions add fields
    enum cg_client_mode mode;
    // Comma-separated metadata servers, "host:port" or "unix:/path" each; tried in turn. If this is
    // exactly "127.0.0.1:6700", no server listens there, and this user runs one cluster on this
    // machine, the client uses that cluster's unix socket. cg_client_create decides this once.
    // A host is a name, an IPv4 address or an IPv6 address in brackets. cg_client_create looks
    // names up, and at least one must resolve. Later lookups run in the background.
    const char *mds;
    // Who we are to the metadata server. NULL: "copygate". Only the owner may open a volume.
    const char *owner;
    // The password of owner "root" (CurveBS signs root's requests with it); NULL for other owners.
    const char *root_password;
    // Where log lines go; NULL: dropped. See base/log.h for the levels (0 debug to 3 error).
    void (*log)(void *context, int level, const char *line);
    void *log_context;
    // The identity directory for TCP connections (docs/security.md), or "none" for plain TCP. NULL:
    // the directory in COPYGATE_IDENTITY, else this user's or this machine's identity, else none.
    // Renewed files are used without a restart.
    const char *identity;
    // If not NULL, receives a sentence of at most `error_size` bytes when cg_client_create fails.
    char *error;
    size_t error_size;
};

// Creates a client; no request is sent yet. Returns 0, -EINVAL (mds missing, unparsable or
// unresolvable), -ENOKEY (the identity is unusable), -ENOPROTOOPT (the environment variable
// COPYGATE_RDMA is neither on nor off; see docs/rdma.md), -ENOMEM, -EMFILE. The strings are copied.
CG_API int cg_client_create(const struct cg_client_options *options, struct cg_client **out);

// Closes all volumes (as cg_volume_close does) and frees the client. Not from a completion.
// Openings under way end with -ECANCELED, closings under way are waited for; their `done` run
// inside this call.
CG_API void cg_client_destroy(struct cg_client *client);

// FOREIGN_LOOP: the descriptor to poll for input.
CG_API int cg_client_fd(struct cg_client *client);

// FOREIGN_LOOP: makes progress without blocking. Returns the number of events handled or -errno.
CG_API int cg_client_progress(struct cg_client *client);

// FOREIGN_LOOP: the caller promises to call cg_client_progress before its loop waits again, so that
// what is submitted until then need not make the descriptor readable (a system call and a turn of
// the loop less). Cheap; harmless when repeated.
CG_API void cg_client_will_progress(struct cg_client *client);

enum {
    CG_OPEN_READ_ONLY = 1U << 0, // does not raise the epoch; writes give -EROFS
    // Opens without raising the epoch: several writers share the volume and nobody is fenced, as
    // CurveBS itself does. For tools that know what they give up.
    CG_OPEN_SHARED = 1U << 1,
    // Takes the volume over with the first change, not now: until then it only reads and disturbs
    // nobody. The change fails with -ESTALE if somebody writes who opened the volume later.
    CG_OPEN_ON_WRITE = 1U << 2,
    // Opens for writing, but fails with -EBUSY if another client has the volume open for writing.
    // Of simultaneous callers, one succeeds. CurveBS and earlier metadata servers do not refuse.
    CG_OPEN_NO_TAKEOVER = 1U << 3,
    // Can be added to any of the others. Also opens a volume that a rollback or an import is
    // rewriting: for the operation itself, and for tools that pass none of the data on.
    CG_OPEN_ALLOW_MIXED = 1U << 4,
};

// What may happen to an open volume by itself.
enum cg_event {
    CG_EVENT_RESIZED = 0, // cg_volume_info has another size
    // The lease was not renewed in time: all IO waits, up to its deadline. Only on a CurveBS
    // cluster and where the shared state is followed; elsewhere only what needs the metadata server
    // waits.
    CG_EVENT_PAUSED = 1,
    CG_EVENT_RESUMED = 2, // IO goes on
    CG_EVENT_FENCED = 3,  // another client has the volume, or it was deleted: all IO fails from now
                          // on, with -ESTALE or -ENOENT. Nothing comes after it.
};

// A time-out that never comes: IO waits for the store as long as it takes (136 years).
#define CG_TIMEOUT_FOREVER_MS (UINT32_MAX * UINT64_C(1000))

struct cg_volume_options {
    uint32_t struct_size;     // sizeof(struct cg_volume_options)
    const char *path;         // "/name" or "name"; directories as in "/a/b"
    uint32_t flags;           // none or one of CG_OPEN_*; READ_ONLY | SHARED is READ_ONLY
    uint32_t inflight_max;    // requests to chunkservers at once; 0: 128
    uint64_t io_timeout_ms;   // deadline of each IO; 0: 25000; or CG_TIMEOUT_FOREVER_MS
    uint64_t open_timeout_ms; // 0: 10000
    // FOREIGN_LOOP only (else NULL): called after an event, on the loop's thread at the end of the
    // iteration that noticed it, while the volume is open and not being closed. Several of a kind
    // in one iteration are one. It may call anything that a completion may.
    void (*on_event)(void *event_user, struct cg_volume *volume, enum cg_event event);
    void *event_user;
};

// Opens a volume and waits for it. On failure returns -errno and, if `error` is not NULL, a
// sentence of at most `error_size` bytes that says what was wrong and what to do. OWN_THREAD: any
// thread but the reactor's. FOREIGN_LOOP: drives the loop meanwhile.
CG_API int cg_volume_open(struct cg_client *client, const struct cg_volume_options *options,
                          struct cg_volume **out, char *error, size_t error_size);

// Waits for the IO in flight (at most its deadline), ends the session, frees the volume. New IO
// gets -ESHUTDOWN. Not from a completion.
CG_API void cg_volume_close(struct cg_volume *volume);

// Counts as having opened the volume just now (see CG_OPEN_ON_WRITE): for a program that shares one
// opening among its own clients, when another one comes. Blocks; returns 0 or -errno. Nothing
// happens if the volume was written already, or is not open with CG_OPEN_ON_WRITE.
CG_API int cg_volume_reopen(struct cg_volume *volume);

// FOREIGN_LOOP: the same without blocking. Returns 0, and then `done` comes once, inside a later
// cg_client_progress; the volume must not be closed before. Or returns -ENOMEM or -ENOTSUP
// (OWN_THREAD); then `done` does not come. Allowed from completions.
CG_API int cg_volume_reopen_start(struct cg_volume *volume, void (*done)(void *user, int result),
                                  void *user);

// The paths of the store's volumes ("/name", "/folder/name"), sorted; without what is in folders
// that only others may see, in the recycle bin, or deeper than 8 folders; 10000 at most. 0 or
// -errno. Blocks as cg_volume_open does. Give them to cg_volume_names_free.
CG_API int cg_volume_names(struct cg_client *client, char ***names, unsigned *count);
CG_API void cg_volume_names_free(char **names, unsigned count);

// How a list ended: 0 and the names, to be given to cg_volume_names_free; or -errno and none.
typedef void cg_names_done(void *user, int result, char **names, unsigned count);

// FOREIGN_LOOP: as cg_volume_names, without blocking. Returns 0, and then `done` comes once, inside
// a later cg_client_progress; the client must not be destroyed before. Or returns -ENOMEM or
// -ENOTSUP (OWN_THREAD); then `done` does not come. Allowed from completions.
CG_API int cg_volume_names_start(struct cg_client *client, cg_names_done *done, void *user);

// How an opening ended. 0: `volume` is open. -errno: `volume` is NULL and `error` is a sentence
// that says what was wrong and what to do; it is valid inside the call only.
typedef void cg_open_done(void *user, int result, struct cg_volume *volume, const char *error);

// FOREIGN_LOOP: opens a volume without blocking; the options are copied. Returns 0, and then `done`
// comes once, inside a later cg_client_progress, at the latest when open_timeout_ms has passed. Or
// returns -EINVAL (the options; the log says what is wrong), -ENOMEM, -ESHUTDOWN (the client is
// being destroyed) or -ENOTSUP (OWN_THREAD); then `done` does not come. Allowed from completions.
CG_API int cg_volume_open_start(struct cg_client *client, const struct cg_volume_options *options,
                                cg_open_done *done, void *user);

// FOREIGN_LOOP: ends the opening that was started with this `user`: its `done` runs inside this
// call, with -ECANCELED. An epoch that was raised already stays raised. Harmless if there is none.
CG_API void cg_volume_open_cancel(struct cg_client *client, const void *user);

// FOREIGN_LOOP: closes the volume as cg_volume_close does, without blocking: `done` comes once,
// inside a later cg_client_progress, and by then the volume is freed. No other call with the volume
// is allowed from now on, but for cg_submit, which gives -ESHUTDOWN. Returns 0, or -ENOTSUP
// (OWN_THREAD). Allowed from completions.
CG_API int cg_volume_close_start(struct cg_volume *volume, void (*done)(void *user), void *user);

// FOREIGN_LOOP: the same without waiting for the store: IO in flight ends with -ESHUTDOWN, inside
// the next cg_client_progress. What had left may still take effect, until somebody opens the volume
// for writing.
CG_API int cg_volume_abandon(struct cg_volume *volume, void (*done)(void *user), void *user);

struct cg_volume_info {
    uint64_t size;      // bytes
    uint64_t volume_id; // the file's id at the MDS
    uint8_t uuid[16];   // the same on every gateway; derived from the id on a CurveBS cluster
    uint64_t epoch;
    uint32_t block_size;   // what the store merges or the core reads, merges and writes; 4096
    uint32_t chunk_size;   // bytes
    uint64_t segment_size; // bytes; trim of a whole segment returns it to the pool
    uint32_t stripe_unit;  // bytes; 0: none
    uint32_t stripe_count;
    uint32_t max_io; // longest single request to a chunkserver; longer IO is split
    bool read_only;
    bool native;       // our own store (fast zero, compare-and-write, block status are real)
    bool suspect;      // a snapshot since which CHANGES cannot tell everything any more
    uint64_t snapshot; // the number of the snapshot that it is; 0: a volume
};

// Writes exactly `out_size` bytes of the volume's information. Fields that the library does not
// know are zero. Bindings that load symbols by name call this function: the exported symbol
// "cg_volume_info" has no size argument and writes only the 72 bytes before `snapshot`.
CG_API void cg_volume_info_sized(const struct cg_volume *volume, struct cg_volume_info *out,
                                 size_t out_size);

// The volume as known now; cheap, never blocks. The size follows a resize within a quarter lease.
static inline void cg_volume_info(const struct cg_volume *volume, struct cg_volume_info *out) {
    cg_volume_info_sized(volume, out, sizeof(*out));
}

enum cg_op {
    CG_OP_READ = 0,
    CG_OP_WRITE = 1,
    CG_OP_WRITE_ZEROES = 2, // no data; the range reads as zeros afterwards
    CG_OP_TRIM = 3,         // returns space; the range reads as zeros where blocks were whole
    CG_OP_FLUSH = 4,        // succeeds when all writes completed before it are durable: at once
    CG_OP_COMPARE_AND_WRITE = 5, // iov: first half compare, second half write; `length` one half
    CG_OP_BLOCK_STATUS = 6,      // fills `extents`
    // Fills `extents` with what differs from the volume's snapshot of the number `since`, which is
    // there still; of a snapshot, from an older one. -ENOTSUP on a CurveBS cluster.
    CG_OP_CHANGES = 7,
};

enum {
    CG_IO_FUA = 1U << 0,       // accepted and implied: every completed write is durable
    CG_IO_NO_HOLE = 1U << 1,   // WRITE_ZEROES: keep the range allocated
    CG_IO_FAST_ZERO = 1U << 2, // WRITE_ZEROES: -ENOTSUP rather than writing zero data
    // WRITE to a clone of our own store, of what was read there: only blocks are written that it
    // does not have itself, so that nobody can see a difference. Needs not be the volume's writer.
    CG_IO_ONLY_MISSING = 1U << 3,
};

enum {
    CG_EXTENT_DATA = 0,
    CG_EXTENT_HOLE = 1U << 0, // not allocated
    CG_EXTENT_ZERO = 1U << 1, // reads as zeros
    // CHANGES: it may read differently; 0: it does not.
    CG_EXTENT_CHANGED = 1U << 2,
    CG_EXTENT_PARENTS = 1U << 3, // data that a clone does not have itself
};

struct cg_extent {
    uint64_t offset; // bytes, within the request's range
    uint64_t length;
    uint32_t flags;
};

// One IO. The caller owns the struct and the memory that it points to; both stay valid and
// unchanged until `done`. Set every field of the first block; zero the rest before the first use.
struct cg_io {
    enum cg_op op;
    uint32_t flags;          // CG_IO_*
    uint64_t offset;         // bytes, any alignment
    uint64_t length;         // bytes, any length; 0 completes at once
    const struct iovec *iov; // READ, WRITE: `length` bytes; COMPARE_AND_WRITE: 2 * `length`
    int iovcnt;
    uint64_t timeout_ms;       // 0: the volume's
    struct cg_extent *extents; // BLOCK_STATUS, CHANGES: the caller's array
    uint32_t extent_capacity;  // at least 1
    void (*done)(struct cg_io *io);
    void *user;

    // The result, valid from `done` on.
    int result;            // 0 or -errno
    uint32_t extent_count; // BLOCK_STATUS, CHANGES: extents filled; they cover the range from its
                           // start, all of it unless the capacity ran out
    uint64_t mismatch_offset; // COMPARE_AND_WRITE with -EILSEQ: first differing byte in the range

    uint64_t internal[24]; // the core's

    // CHANGES: a snapshot's number. No other operation may access it: the struct ends before this
    // field in programs that were compiled without CG_OP_CHANGES.
    uint64_t since;
};

// Submits one IO. Always leads to exactly one `done`, never inside this call. Errors come in
// io->result. The order between IOs in flight at once is not defined.
CG_API void cg_submit(struct cg_volume *volume, struct cg_io *io);

// Submits several with one wake-up of the reactor.
CG_API void cg_submit_batch(struct cg_volume *volume, struct cg_io *const *ios, unsigned count);

// FOREIGN_LOOP: whether a submitted IO is waiting for the volume's limits (`copygate volume
// limit`). Its timeout begins when that wait ends. Closing the volume ends the wait.
CG_API bool cg_io_is_delayed(const struct cg_io *io);

// FOREIGN_LOOP: reads what needs no request (data on this machine, see decision 5) at once. 0, or
// -EAGAIN when it takes a cg_submit, which then also tells what is wrong, if anything is.
CG_API int cg_read_now(struct cg_volume *volume, void *data, uint64_t length, uint64_t offset);

// Blocking forms: 0 or -errno.
CG_API int cg_pread(struct cg_volume *volume, void *data, uint64_t length, uint64_t offset);
CG_API int cg_pwrite(struct cg_volume *volume, const void *data, uint64_t length, uint64_t offset);
// With CG_IO_ONLY_MISSING.
CG_API int cg_write_missing(struct cg_volume *volume, const void *data, uint64_t length,
                            uint64_t offset);
CG_API int cg_write_zeroes(struct cg_volume *volume, uint64_t length, uint64_t offset,
                           uint32_t flags);
CG_API int cg_trim(struct cg_volume *volume, uint64_t length, uint64_t offset);
CG_API int cg_flush(struct cg_volume *volume);
CG_API int cg_compare_and_write(struct cg_volume *volume, const void *compare, const void *write,
                                uint64_t length, uint64_t offset, uint64_t *mismatch_offset);
// Returns the number of extents filled (at least 1) or -errno.
CG_API int cg_block_status(struct cg_volume *volume, uint64_t length, uint64_t offset,
                           struct cg_extent *extents, uint32_t capacity);
// The same for CG_OP_CHANGES.
CG_API int cg_changes(struct cg_volume *volume, uint64_t since, uint64_t length, uint64_t offset,
                      struct cg_extent *extents, uint32_t capacity);

// ---- The volume's shared state

// Some bytes that all who have a volume open share, kept by the metadata server, with a revision
// that grows by one with every change. iSCSI gateways keep reservations in it. FOREIGN_LOOP only.
enum cg_state_op {
    CG_STATE_GET = 0,
    // Replaces the state if its revision is `revision_known`. It ends when the change is durable
    // and everybody who follows the state acts by it (has submitted a FOLLOW that knows it), is
    // fenced, or has lost their lease: from then on nobody does IO by an older state.
    CG_STATE_SET = 1,
    // Waits until the revision is another one than `revision_known`, and tells the metadata server
    // that we act by that one. See below.
    CG_STATE_FOLLOW = 2,
};

enum {
    // SET: ends when the change is durable. FOLLOW: only watches; changes do not wait for this
    // client, so it must not do IO by the state. Use it in all FOLLOW calls of a volume or in none.
    CG_STATE_NO_WAIT = 1U << 0,
};

#define CG_STATE_MAX     65536U     // bytes of a state that every release accepts
#define CG_STATE_LIMIT   393216U    // bytes of the largest state
#define CG_STATE_UNKNOWN UINT64_MAX // FOLLOW: tell the state now, whatever its revision

// One call. As with cg_io, the caller owns the struct and the memory that it points to until
// `done`. At most 16 calls of a volume at once, and one FOLLOW; one more gets -EBUSY.
//
// Following. Who acts by the state (lets IO through or not) submits FOLLOW with CG_STATE_UNKNOWN
// after the opening and does no IO before it is answered, and then always has one FOLLOW under way:
// inside `done`, take over the new state, wait for nothing else but the IO that it forbids, and
// submit FOLLOW again with its revision. Whoever set it waits for that. If the lease runs out, the
// metadata server stops waiting for us and ends our session. When the lease is there again, IO
// waits until a FOLLOW is answered, and IO that was submitted before and has not ended yet ends
// with -EAGAIN (a write may have taken effect): check it by the new state and submit it again.
// The volume's writer first completes the changes that it has already sent.
struct cg_state_call {
    enum cg_state_op op;
    uint32_t flags;          // CG_STATE_*
    uint64_t revision_known; // SET, FOLLOW; 0: never set
    const void *data;        // SET: `length` bytes, at most CG_STATE_LIMIT
    uint32_t length;
    uint32_t capacity; // of `buffer`; a longer state ends the call with -EMSGSIZE
    void *buffer;      // where the state goes that is told; not in `data`
    // SET: fail with -ESTALE unless this is the volume's epoch now; the volume's own epoch (see
    // cg_volume_info) to claim something for its owner. 0: no matter.
    uint64_t epoch;
    uint64_t timeout_ms; // 0: the volume's io_timeout_ms; FOLLOW: no limit
    void (*done)(struct cg_state_call *call);
    void *user;

    // The result, valid from `done` on.
    // 0; -EAGAIN (SET: the revision is another one; it and its state are told), -ESTALE (the epoch;
    // or the volume is fenced: close it), -ENOTSUP (a CurveBS cluster, or a snapshot), -ETIMEDOUT,
    // -EBUSY, -EMSGSIZE, -EINVAL, -ENOENT, -EACCES, -EIO, -ENOMEM, -ESHUTDOWN (the volume is being
    // closed), -EOWNERDEAD (SET: durable, but whoever writes the volume is silent and goes on by
    // the older state: open it for writing, claim it by its epoch, and set the state again).
    int result;
    // GET, FOLLOW, SET with -EAGAIN: what is there. SET: the new one. SET with -ETIMEDOUT: not 0 if
    // the change is durable but somebody who follows did not answer; else it may or may not be
    // made.
    uint64_t revision;
    uint32_t buffer_length; // bytes told

    uint64_t internal[4]; // the core's
};

// Submits one call. Always leads to exactly one `done`, inside a later cg_client_progress (or
// cg_client_destroy). With an OWN_THREAD client it only sets `result` to -ENOTSUP, without `done`.
CG_API void cg_state_submit(struct cg_volume *volume, struct cg_state_call *call);

struct cg_volume_stats {
    uint64_t reads, writes, others; // IOs completed
    uint64_t read_bytes, written_bytes;
    uint64_t errors;
    uint64_t requests; // to chunkservers
    uint64_t retries, redirects, timeouts;
    uint64_t overloads;   // answers OVERLOAD
    uint64_t local_reads; // of `reads`: without a request, on the store's machine
    uint64_t inflight;    // IOs at this moment
    // Reads and writes of all volumes and clients that the chunkserver which was last asked for a
    // block status had answered then, since its start; 0: it does not say.
    uint64_t served_requests;
};

// Like cg_volume_info_sized, for the counters. The exported symbol "cg_volume_stats" writes only
// the 104 bytes before `served_requests`.
CG_API void cg_volume_stats_sized(const struct cg_volume *volume, struct cg_volume_stats *out,
                                  size_t out_size);

// The volume's counters since it was opened; cheap, never blocks.
static inline void cg_volume_stats(const struct cg_volume *volume, struct cg_volume_stats *out) {
    cg_volume_stats_sized(volume, out, sizeof(*out));
}

// What is counted of all volumes that are open in this process, in the text form that Prometheus
// reads. The caller frees it; NULL when memory is short. Any thread. Where the environment has
// COPYGATE_METRICS, "ip:port" or "unix:/path", a thread serves it there over HTTP as /metrics, as
// long as the process has a client.
CG_API char *cg_metrics(void);

// The library's name and version, as "copygate MAJOR.MINOR.PATCH".
CG_API const char *cg_version(void);

#ifdef __cplusplus
}
#endif

#endif
