// SPDX-License-Identifier: BSD-3-Clause
//
// libcopygate reads and writes the volumes of a Copygate or CurveBS cluster. A program creates a
// client, opens volumes with it, and submits IO. Link with `pkg-config --libs copygate`.
// `copygate manual c-api` has two complete examples.
//
// Threads
//
// A client runs in one of two modes:
//
//   CG_CLIENT_OWN_THREAD     The client starts a thread, which runs all completions. Any thread
//                            may call the library, and several may do so concurrently.
//   CG_CLIENT_FOREIGN_LOOP   The client has no thread. The program polls cg_client_fd for input
//                            and calls cg_client_progress, which runs the completions. All calls
//                            for the client and its volumes must come from that one thread.
//
// A completion is any `done` or `on_event` callback. It delays all other IO of the client, so it
// should return quickly. The comment of each function has one of these labels:
//
//   Blocking      Waits for the cluster. Never call it from a completion. With FOREIGN_LOOP it
//                 runs the event loop meanwhile, so completions can run inside the call.
//   Non-blocking  Does not wait for the cluster. A completion may call it.
//   Loop only     Like "Non-blocking", but only for a FOREIGN_LOOP client.
//
// Ownership
//
// The library copies option structs and their strings. It borrows a cg_io or cg_state_call, and
// all memory that the struct points to, from submission until `done` is called. Pointer arguments
// must not be NULL unless a comment allows it.
//
// Errors
//
// Functions and completions report 0 or a negative errno value. These are the IO errors, which
// any request on an open volume can return:
//
//   -EACCES      The cluster refuses the owner or the identity; the log has the reason. An open
//                volume works again as soon as its identity is accepted.
//   -EAGAIN      The shared state may have changed since the request was submitted. This happens
//                only on a volume that uses CG_STATE_FOLLOW; see struct cg_state_call.
//   -EBADMSG     The stored data fails its checksum.
//   -EBUSY       A FOREIGN_LOOP client already has `inflight_max` requests on this volume.
//   -EINVAL      An argument is invalid, or the range extends beyond the end of the volume.
//   -EIO         The cluster reported another failure.
//   -ENOENT      The volume was deleted. Close it.
//   -ENOMEM      The library is out of memory.
//   -ENOSPC      The cluster is full.
//   -EPERM       The first write of CG_OPEN_ON_WRITE was refused: an iSCSI host uses the volume.
//   -EROFS       The request would change a volume that is open read-only.
//   -ESHUTDOWN   The volume is being closed.
//   -ESTALE      The volume is fenced: another client has taken it over. Close it.
//   -ETIMEDOUT   The request's timeout has passed. A write may or may not have taken effect.
//
// The library retries after lost connections and leader changes until the timeout. It prints
// nothing; set `log` in struct cg_client_options to receive its messages.
//
// Compatibility
//
// A program compiled with an earlier version of this header runs with every later library.
// Functions, constants and the offsets of fields never change, and the library never accesses
// memory beyond the caller's struct:
//
//   - cg_client_options and cg_volume_options carry their size in `struct_size`. The library treats
//     the fields beyond it as zero. A size larger than the library's own gives -EINVAL.
//   - cg_volume_info and cg_volume_stats are filled by functions that take their size.
//   - cg_io, cg_extent and cg_state_call are frozen. An operation that needs more fields gets a new
//     struct with a `struct_size`, and a new function.
//   - A new field goes after the previous end of its struct, never into padding.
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

// ---- Clients

struct cg_client; // the connections to one cluster, and the event loop that serves them
struct cg_volume; // an open volume or snapshot; it belongs to one client

enum cg_client_mode {
    CG_CLIENT_OWN_THREAD = 0,
    CG_CLIENT_FOREIGN_LOOP = 1,
};

// Set `struct_size`. Every other field may be zero.
struct cg_client_options {
    uint32_t struct_size; // sizeof(struct cg_client_options)
    enum cg_client_mode mode;
    // If `mds`, `owner`, `root_password` or `identity` is NULL, it comes from its environment
    // variable, else from [client] in the configuration file, as for the copygate command. The
    // defaults below apply if neither has it.
    //
    // The metadata servers, separated by commas and tried in turn. Each is "host:port" or
    // "unix:/path". A host is a name, an IPv4 address or an IPv6 address in brackets.
    // cg_client_create looks names up, and at least one must resolve. Later lookups run in the
    // background. The default is the cluster that runs on this machine.
    const char *mds;
    // The owner in whose name volumes are opened, at most 256 bytes. The default is "copygate".
    const char *owner;
    // The password of the owner "root". NULL for other owners.
    const char *root_password;
    // Receives each log line, which is valid only during the call. `level` is 1 (information),
    // 2 (warning) or 3 (error). A process has one log function: the last client that sets one
    // replaces it for all clients. It must be thread-safe, and must stay valid with its context
    // while any client exists. NULL keeps the present function, which at first drops all lines.
    void (*log)(void *context, int level, const char *line);
    void *log_context;
    // The identity directory that `copygate join` wrote, for TLS on TCP connections, or "none" for
    // plain TCP. The default is this user's or this machine's identity, else none. Renewed
    // certificates are used without a restart.
    const char *identity;
    // If not NULL, receives a message of at most `error_size` bytes, including its terminating
    // zero, when cg_client_create fails for any reason but a wrong `struct_size`.
    char *error;
    size_t error_size;
};

// Creates a client and stores it in `*out`. Release it with cg_client_destroy. Any thread may call
// this. It waits for name lookups, but does not contact the cluster. Returns 0, or:
//
//   -EINVAL        An option is invalid, or no name in `mds` resolves. Or `mds` is NULL, and the
//                  configuration file is unusable or no single cluster is found.
//   -ENOKEY        The identity is unusable.
//   -ENOPROTOOPT   The environment variable COPYGATE_RDMA is neither "on" nor "off".
//   other          The process lacks a resource, for example -ENOMEM or -EMFILE.
CG_API int cg_client_create(const struct cg_client_options *options, struct cg_client **out);

// Closes all volumes of the client as cg_volume_close does, and frees the client. Does nothing if
// `client` is NULL. Blocking. No other thread may still use the client or its volumes.
//
// Opens that are in progress complete with -ECANCELED, and closes that are in progress are waited
// for. Their `done` callbacks run inside this call.
CG_API void cg_client_destroy(struct cg_client *client);

// Returns a descriptor that is readable when cg_client_progress has work, including timers. The
// client owns the descriptor: do not read from it or close it. Loop only. Cannot fail.
CG_API int cg_client_fd(struct cg_client *client);

// Handles the events that are ready and runs their completions, without waiting. Call it whenever
// the descriptor is readable, also while no IO is in flight, because it renews the volumes' leases.
// Returns the number of events handled, or a negative errno value if polling failed.
// For FOREIGN_LOOP clients only, and never from a completion.
CG_API int cg_client_progress(struct cg_client *client);

// Promises that the caller will call cg_client_progress before its loop sleeps again. Requests
// that are submitted until then do not make the descriptor readable, which saves a system call.
// It is optional, and may be repeated. Loop only.
CG_API void cg_client_will_progress(struct cg_client *client);

// ---- Opening and closing volumes

// A volume has one writer. With no flag, an open takes the volume over: it raises the volume's
// epoch, which fences the previous writer, whose IO then fails with -ESTALE.
//
// Give at most one of the first four flags. READ_ONLY with SHARED is accepted and means READ_ONLY.
enum {
    // Opens for reading, without affecting the writer.
    CG_OPEN_READ_ONLY = 1U << 0,
    // Opens for writing without a takeover. The library does not coordinate such writers.
    CG_OPEN_SHARED = 1U << 1,
    // Delays the takeover until the first write, and does not affect other clients before that. The
    // first write fails with -ESTALE if a client that opened the volume later has taken it over.
    CG_OPEN_ON_WRITE = 1U << 2,
    // Opens for writing, but fails with -EBUSY if another client has the volume open for writing.
    // Of simultaneous callers, one succeeds. CurveBS and earlier metadata servers do not refuse.
    CG_OPEN_NO_TAKEOVER = 1U << 3,
    // Can be added to any of the others. Also opens a volume that a rollback or an import is
    // rewriting, and that therefore holds a mix of old and new data. It is meant for that operation
    // itself, and for tools that do not pass the data on.
    CG_OPEN_ALLOW_MIXED = 1U << 4,
    // Can be added to any of the others. Takes the volume over even while an iSCSI host uses it.
    // That host's commands then fail until it has logged out.
    CG_OPEN_FORCE = 1U << 5,
};

// The events that `on_event` reports.
enum cg_event {
    // The volume's size has changed. cg_volume_info returns the new size.
    CG_EVENT_RESIZED = 0,
    // The lease was not renewed in time, and each request now waits up to its timeout. This happens
    // only on a CurveBS cluster, or on a volume that uses CG_STATE_FOLLOW. On other volumes, only
    // the requests that need the metadata server wait for it.
    CG_EVENT_PAUSED = 1,
    // IO continues after CG_EVENT_PAUSED.
    CG_EVENT_RESUMED = 2,
    // Another client has taken the volume over, or it was deleted. All IO fails from now on, with
    // -ESTALE or -ENOENT. This is the volume's last event.
    CG_EVENT_FENCED = 3,
};

// The largest IO timeout, 136 years. Requests wait for the cluster as long as it takes.
#define CG_TIMEOUT_FOREVER_MS (UINT32_MAX * UINT64_C(1000))

// Set `struct_size` and `path`. Every other field may be zero. For a volume that is linked to a
// Ceph image, both default timeouts are 35 seconds longer.
struct cg_volume_options {
    uint32_t struct_size; // sizeof(struct cg_volume_options)
    // "name", "/name" or "/directory/name", at most 1024 bytes. "name@snapshot" opens a snapshot,
    // which is always read-only.
    const char *path;
    uint32_t flags; // CG_OPEN_*
    // The most requests in flight, up to 4096. 0 means 128. Further requests wait with OWN_THREAD,
    // and fail with -EBUSY with FOREIGN_LOOP.
    uint32_t inflight_max;
    uint64_t io_timeout_ms;   // of each request, up to CG_TIMEOUT_FOREVER_MS; 0 means 25000
    uint64_t open_timeout_ms; // up to UINT32_MAX; 0 means 10000
    // Called after an event, until the program starts to close the volume. Events of one kind in
    // one iteration of the event loop are merged. Must be NULL with OWN_THREAD.
    void (*on_event)(void *event_user, struct cg_volume *volume, enum cg_event event);
    void *event_user;
};

// Opens a volume and stores it in `*out`. Release it with cg_volume_close. Blocking.
//
// On failure, `error` receives a message of at most `error_size` bytes, including its terminating
// zero. `error` may be NULL. Returns 0, or:
//
//   -EACCES      The volume has another owner, or the cluster refuses the identity.
//   -EBUSY       The volume has a writer and CG_OPEN_NO_TAKEOVER was given, or an iSCSI host or
//                an operation such as a rollback is using the volume.
//   -EINVAL      An option is invalid, or the path is not a volume that this client can open.
//   -ENOENT      The volume does not exist.
//   -ESTALE      Another client took the volume over during the call.
//   -ETIMEDOUT   The cluster did not respond within `open_timeout_ms`.
//   other        Another failure, for example -ENOMEM or -EIO. The message describes it.
CG_API int cg_volume_open(struct cg_client *client, const struct cg_volume_options *options,
                          struct cg_volume **out, char *error, size_t error_size);

// Waits until the requests in flight complete or time out, releases the lease and frees the volume.
// Requests that completions submit meanwhile fail with -ESHUTDOWN. Does nothing if `volume` is
// NULL. Blocking. Cannot fail: if the metadata server does not respond, the lease expires later.
CG_API void cg_volume_close(struct cg_volume *volume);

// Makes a volume that is open with CG_OPEN_ON_WRITE count as opened just now, so that its first
// write can take it over from clients that opened it earlier. A server that shares one open volume
// among its own clients calls this when a new client connects. It has no effect with other flags,
// or after the first write. Blocking, for at most 10 seconds.
// Returns 0, -EACCES, -EIO, -ENOENT, -ENOMEM, -ESTALE or -ETIMEDOUT, as for IO.
CG_API int cg_volume_reopen(struct cg_volume *volume);

// The asynchronous form of cg_volume_reopen. Loop only.
//
// If it returns 0, `done` receives the result once, inside a later cg_client_progress. Do not close
// the volume before that. If it returns -ENOMEM, or -ENOTSUP for OWN_THREAD, `done` is not called.
CG_API int cg_volume_reopen_start(struct cg_volume *volume, void (*done)(void *user, int result),
                                  void *user);

// Lists the paths of at most 10000 volumes, such as "/name" and "/directory/name", in sorted order.
// It omits the recycle bin, directories that the owner may not read, and directories more than
// eight levels deep. Blocking; each request to the metadata server may take 5 seconds.
//
// Returns 0, and the caller must then pass `*names` and `*count` to cg_volume_names_free.
// Otherwise returns -EACCES, -EIO, -ENOENT, -ENOMEM or -ETIMEDOUT, and changes neither.
CG_API int cg_volume_names(struct cg_client *client, char ***names, unsigned *count);

// Frees a list of names and its strings. Any thread may call this.
CG_API void cg_volume_names_free(char **names, unsigned count);

// Receives the result of cg_volume_names_start. If `result` is 0, the callback owns `names` and
// must pass it to cg_volume_names_free. Otherwise `names` is NULL.
typedef void cg_names_done(void *user, int result, char **names, unsigned count);

// The asynchronous form of cg_volume_names. Loop only.
//
// If it returns 0, `done` is called once, inside a later cg_client_progress. Do not destroy the
// client before that. If it returns -ENOMEM, or -ENOTSUP for OWN_THREAD, `done` is not called.
CG_API int cg_volume_names_start(struct cg_client *client, cg_names_done *done, void *user);

// Receives the result of cg_volume_open_start. If `result` is 0, the program owns `volume` and must
// close it. Otherwise `result` is -ECANCELED or an error of cg_volume_open, `volume` is NULL, and
// `error` is a message that is valid only during the call.
typedef void cg_open_done(void *user, int result, struct cg_volume *volume, const char *error);

// The asynchronous form of cg_volume_open. Loop only.
//
// If it returns 0, `done` is called once, inside a later cg_client_progress, at the latest after
// `open_timeout_ms`. After these errors, `done` is not called:
//
//   -EINVAL      An option is invalid. The log has the reason.
//   -ENOMEM      The library is out of memory.
//   -ENOTSUP     The client's mode is OWN_THREAD.
//   -ESHUTDOWN   The client is being destroyed.
CG_API int cg_volume_open_start(struct cg_client *client, const struct cg_volume_options *options,
                                cg_open_done *done, void *user);

// Cancels the open that was started with `user`, if it is still in progress. Its `done` runs inside
// this call, with -ECANCELED. A writer that the open has already fenced stays fenced. Loop only.
CG_API void cg_volume_open_cancel(struct cg_client *client, const void *user);

// The asynchronous form of cg_volume_close. Loop only.
//
// `done` must not be NULL. It is called once, inside a later cg_client_progress, after the volume
// was freed. Until then the only call allowed on the volume is cg_submit, whose requests fail with
// -ESHUTDOWN. Returns 0, or -ENOTSUP for OWN_THREAD, in which case the volume stays open.
CG_API int cg_volume_close_start(struct cg_volume *volume, void (*done)(void *user), void *user);

// Like cg_volume_close_start, but does not wait for the requests in flight. They complete with
// -ESHUTDOWN inside the next cg_client_progress. A write that was already sent can still take
// effect, until a client takes the volume over. Loop only.
CG_API int cg_volume_abandon(struct cg_volume *volume, void (*done)(void *user), void *user);

// ---- Volume information

// All sizes are in bytes.
struct cg_volume_info {
    uint64_t size;
    uint64_t volume_id;    // the metadata server's ID for the volume
    uint8_t uuid[16];      // the same for all clients; on CurveBS it is derived from `volume_id`
    uint64_t epoch;        // rises with each takeover
    uint32_t block_size;   // 4096; a write of part of a block has to read the rest of it
    uint32_t chunk_size;   // the unit of placement on chunkservers
    uint64_t segment_size; // the unit of allocation; trimming a whole segment frees it in its pool
    uint32_t stripe_unit;  // 0 if the volume is not striped
    uint32_t stripe_count; // chunks per stripe
    uint32_t max_io;       // the longest request to a chunkserver; the library splits longer ones
    bool read_only;
    bool native;       // zeroing and trimming need not write data; false on CurveBS
    bool suspect;      // a snapshot that may have lost data; CG_OP_CHANGES cannot rely on it
    uint64_t snapshot; // the snapshot's number, or 0 if this is not a snapshot
};

// Like cg_volume_info, but writes exactly `out_size` bytes. Fields that the library does not know
// are zero. Bindings that load symbols by name must call this function. Non-blocking.
CG_API void cg_volume_info_sized(const struct cg_volume *volume, struct cg_volume_info *out,
                                 size_t out_size);

// Fills `*out` with what the client knows about the volume. A resize shows at the next renewal of
// the lease, by default within 5 seconds. Non-blocking. Cannot fail.
static inline void cg_volume_info(const struct cg_volume *volume, struct cg_volume_info *out) {
    cg_volume_info_sized(volume, out, sizeof(*out));
}

// ---- Asynchronous IO

// Each operation can fail with the IO errors, and with the errors that its comment adds.
enum cg_op {
    // Reads into `iov`. A range that was never written reads as zeros.
    CG_OP_READ = 0,
    // Writes from `iov`. The data is durable when the request completes. A request can be split,
    // so a failed write may have changed part of its range.
    CG_OP_WRITE = 1,
    // Makes the range read as zeros. It may free the space, unless CG_IO_NO_HOLE is set.
    CG_OP_WRITE_ZEROES = 2,
    // Frees the space of the range. The whole blocks in it then read as zeros.
    CG_OP_TRIM = 3,
    // Completes without contacting the cluster, because every completed write is already durable.
    CG_OP_FLUSH = 4,
    // Compares the range with the first `length` bytes of `iov`. If they are equal, writes the next
    // `length` bytes. Otherwise fails with -EILSEQ and writes nothing. `length` is at most 1 MiB.
    // No other write through this open volume comes between the two steps.
    CG_OP_COMPARE_AND_WRITE = 5,
    // Fills `extents` with the allocation of the range. For this operation and the next, the timeout
    // limits the time without progress.
    CG_OP_BLOCK_STATUS = 6,
    // Fills `extents` with the differences between the open volume or snapshot and its earlier
    // snapshot number `since`, which must still exist. Fails with -ENOTSUP on CurveBS and Ceph.
    CG_OP_CHANGES = 7,
};

// The flags of struct cg_io. All other bits are reserved and must be zero.
enum {
    // Has no effect, because every completed write is durable.
    CG_IO_FUA = 1U << 0,
    // WRITE_ZEROES: keeps the range allocated.
    CG_IO_NO_HOLE = 1U << 1,
    // WRITE_ZEROES: fails with -ENOTSUP if the library would have to write zeros as data.
    CG_IO_FAST_ZERO = 1U << 2,
    // WRITE: copies a parent's data into a clone. Pass the data that you read from the same range.
    // Only the blocks that the clone does not have yet are written, so its contents do not change,
    // and the volume may be open read-only. Does nothing on a volume that needs no parent. Fails
    // with -ENOTSUP on a snapshot, on CurveBS and on Ceph.
    CG_IO_ONLY_MISSING = 1U << 3,
};

// The flags of struct cg_extent.
enum {
    CG_EXTENT_DATA = 0,          // BLOCK_STATUS: allocated. CHANGES: unchanged
    CG_EXTENT_HOLE = 1U << 0,    // BLOCK_STATUS: not allocated
    CG_EXTENT_ZERO = 1U << 1,    // BLOCK_STATUS: reads as zeros
    CG_EXTENT_CHANGED = 1U << 2, // CHANGES: may differ from the snapshot
    CG_EXTENT_PARENTS = 1U << 3, // BLOCK_STATUS: data that a clone still reads from its parent
};

struct cg_extent {
    uint64_t offset; // bytes from the start of the volume
    uint64_t length; // bytes
    uint32_t flags;  // CG_EXTENT_*
};

// One request. Zero the struct, then set `op`, `done` and the fields that the operation uses. The
// caller owns the struct, its iovecs, buffers and extents, and must neither change nor free them
// between cg_submit and `done`. `done` may free the struct or submit it again.
struct cg_io {
    enum cg_op op;
    uint32_t flags;  // CG_IO_*
    uint64_t offset; // bytes; needs no alignment
    uint64_t length; // bytes; needs no alignment, and may be 0
    // READ, WRITE: at least `length` bytes. COMPARE_AND_WRITE: at least twice `length`.
    const struct iovec *iov;
    int iovcnt;
    uint64_t timeout_ms;       // 0 means the volume's `io_timeout_ms`
    struct cg_extent *extents; // BLOCK_STATUS, CHANGES: the array to fill
    uint32_t extent_capacity;  // its number of elements, at least 1
    void (*done)(struct cg_io *io);
    void *user; // for the caller

    // The library sets the next three fields before it calls `done`.
    int result; // 0 or a negative errno value
    // BLOCK_STATUS, CHANGES: the number of extents filled. They are contiguous and start at
    // `offset`. If the array was too small, they end early: submit another request for the rest.
    uint32_t extent_count;
    // COMPARE_AND_WRITE with -EILSEQ: the first byte that differs, counted from `offset`.
    uint64_t mismatch_offset;

    uint64_t internal[24]; // reserved for the library

    // CHANGES: the earlier snapshot's number. No other operation accesses this field, because the
    // struct ends before it in programs that were compiled without CG_OP_CHANGES.
    uint64_t since;
};

// Submits one request. `io->done` is called exactly once, never inside this call, and every error
// arrives in `io->result`. Requests that are in flight together take effect and complete in any
// order. Non-blocking.
CG_API void cg_submit(struct cg_volume *volume, struct cg_io *io);

// Submits `count` requests as cg_submit does, but wakes the event loop only once. The array `ios`
// is needed only during the call. Non-blocking.
CG_API void cg_submit_batch(struct cg_volume *volume, struct cg_io *const *ios, unsigned count);

// Returns true while a submitted request is waiting for the volume's IO limits (`copygate volume
// limit`). Its timeout begins when that wait ends. Closing the volume ends the wait. Loop only.
CG_API bool cg_io_is_delayed(const struct cg_io *io);

// Reads into `data` during the call, if a chunkserver on this machine shares the data and it is
// available without waiting. Returns 0, or else -EAGAIN, also for invalid arguments. After -EAGAIN
// the contents of `data` are undefined: read the range with cg_submit. Loop only.
CG_API int cg_read_now(struct cg_volume *volume, void *data, uint64_t length, uint64_t offset);

// ---- Blocking IO
//
// Each of these functions performs one operation of enum cg_op, with the volume's `io_timeout_ms`.
// All are Blocking, and use the caller's memory only during the call. Note that `length` precedes
// `offset`. They return 0 or an IO error, unless their comment says more.

// CG_OP_READ. There are no short reads.
CG_API int cg_pread(struct cg_volume *volume, void *data, uint64_t length, uint64_t offset);

// CG_OP_WRITE. There are no short writes, and the data is durable on success.
CG_API int cg_pwrite(struct cg_volume *volume, const void *data, uint64_t length, uint64_t offset);

// CG_OP_WRITE with CG_IO_ONLY_MISSING. Can also return -ENOTSUP.
CG_API int cg_write_missing(struct cg_volume *volume, const void *data, uint64_t length,
                            uint64_t offset);

// CG_OP_WRITE_ZEROES. `flags` may have CG_IO_NO_HOLE, and CG_IO_FAST_ZERO, which can give -ENOTSUP.
CG_API int cg_write_zeroes(struct cg_volume *volume, uint64_t length, uint64_t offset,
                           uint32_t flags);

// CG_OP_TRIM.
CG_API int cg_trim(struct cg_volume *volume, uint64_t length, uint64_t offset);

// CG_OP_FLUSH. It does not wait for the requests that are still in flight.
CG_API int cg_flush(struct cg_volume *volume);

// CG_OP_COMPARE_AND_WRITE. `compare` and `write` each have `length` bytes. If the range differs,
// returns -EILSEQ and sets `*mismatch_offset` as in struct cg_io. `mismatch_offset` may be NULL.
CG_API int cg_compare_and_write(struct cg_volume *volume, const void *compare, const void *write,
                                uint64_t length, uint64_t offset, uint64_t *mismatch_offset);

// CG_OP_BLOCK_STATUS. Fills at most `capacity` extents, and returns their number or an IO error.
// The number is 0 only if `length` is 0.
CG_API int cg_block_status(struct cg_volume *volume, uint64_t length, uint64_t offset,
                           struct cg_extent *extents, uint32_t capacity);

// CG_OP_CHANGES since the snapshot number `since`. Returns as cg_block_status does, or -ENOTSUP.
CG_API int cg_changes(struct cg_volume *volume, uint64_t since, uint64_t length, uint64_t offset,
                      struct cg_extent *extents, uint32_t capacity);

// ---- Shared state
//
// The metadata server keeps one byte string for each volume, which all of its clients share. The
// string's revision is 0 at first, and rises by one with each change. The iSCSI gateways keep their
// reservations in it. Most programs do not need it.
//
// A follower is a client that permits or refuses IO according to the state. A change waits until
// every follower has acknowledged it. A follower must proceed like this:
//
//   1. After opening the volume, submit FOLLOW with CG_STATE_UNKNOWN. Submit no IO until it
//      completes.
//   2. Adopt the new state inside `done`. Then wait only for the IO in flight that the new state
//      forbids, because the client that changed the state is waiting too.
//   3. Submit FOLLOW with the new revision, which acknowledges it. Continue with step 2.
//
// If a follower's lease expires, the metadata server stops waiting for it and ends its session.
// Once the library has a new session, new IO waits until the metadata server has answered a FOLLOW.
// Earlier requests that are still in flight fail with -EAGAIN, and such a write may have taken
// effect. Check each against the new state, and submit it again. The volume's writer first
// completes the writes that it has already sent.
enum cg_state_op {
    // Copies the state into `buffer`.
    CG_STATE_GET = 0,
    // Replaces the state with `data`, if its revision is `revision_known`. Completes when the
    // change is durable, and every follower has acknowledged it, is fenced or has lost its lease.
    // From then on, no follower performs IO under an older state.
    CG_STATE_SET = 1,
    // Acknowledges `revision_known`, waits for a different revision, and copies that state into
    // `buffer`.
    CG_STATE_FOLLOW = 2,
};

// The flags of struct cg_state_call.
enum {
    // SET: completes when the change is durable, without waiting for the followers.
    // FOLLOW: only watches the state. Changes do not wait for this client, so it must not base IO
    // on the state. Set the flag in all FOLLOW calls of a volume, or in none.
    CG_STATE_NO_WAIT = 1U << 0,
};

#define CG_STATE_MAX     65536U     // bytes of a state that every release accepts
#define CG_STATE_LIMIT   393216U    // bytes of the largest state
#define CG_STATE_UNKNOWN UINT64_MAX // as `revision_known` of FOLLOW: return the state without delay

// One call on the shared state. The caller owns the struct, `data` and `buffer`, and must neither
// change nor free them between cg_state_submit and `done`. `result` is 0, or:
//
//   -EAGAIN       SET: the revision is not `revision_known`. The call returns the present state.
//   -EBUSY        The volume already has 16 calls in flight, or this is a second FOLLOW.
//   -EMSGSIZE     The state is longer than `capacity`.
//   -ENOTSUP      The volume is a snapshot, or the cluster is CurveBS.
//   -EOWNERDEAD   SET: the change is durable, but the volume's writer does not respond and may
//                 still write under the older state. Take the volume over, and set the state again
//                 with the new epoch in `epoch`.
//   -ESTALE       SET: `epoch` is not the volume's epoch. Any call: the volume is fenced.
//   -ETIMEDOUT    After a SET, a `revision` other than 0 means that the change is durable, but a
//                 follower did not respond. Otherwise the change may or may not have been made.
//   other         -EACCES, -EINVAL, -EIO, -ENOENT, -ENOMEM or -ESHUTDOWN, as for IO.
struct cg_state_call {
    enum cg_state_op op;
    uint32_t flags;          // 0 or CG_STATE_NO_WAIT
    uint64_t revision_known; // SET, FOLLOW: the last revision that the caller has seen
    const void *data;        // SET: the new state
    uint32_t length;         // bytes of `data`, at most CG_STATE_LIMIT
    uint32_t capacity;       // bytes of `buffer`
    void *buffer;            // receives the state; must not overlap `data`
    // SET: if not 0, the call fails unless this is the volume's present epoch. A writer passes the
    // epoch from cg_volume_info to make a change only while it is still the writer.
    uint64_t epoch;
    uint64_t timeout_ms; // 0 means the volume's `io_timeout_ms`, or no limit for FOLLOW
    void (*done)(struct cg_state_call *call);
    void *user; // for the caller

    // The library sets the next three fields before it calls `done`.
    int result;
    uint64_t revision;      // of the state in `buffer`, or the new revision after a successful SET
    uint32_t buffer_length; // bytes of the state in `buffer`

    uint64_t internal[4]; // reserved for the library
};

// Submits one call. `call->done` is called exactly once, inside a later cg_client_progress or
// cg_client_destroy. Loop only: with OWN_THREAD it sets `call->result` to -ENOTSUP and returns, and
// `done` is not called.
CG_API void cg_state_submit(struct cg_volume *volume, struct cg_state_call *call);

// ---- Statistics and version

// The counters of one open volume, since it was opened.
struct cg_volume_stats {
    uint64_t reads, writes, others; // completed requests of the program
    uint64_t read_bytes, written_bytes;
    uint64_t errors;   // requests of the program that failed
    uint64_t requests; // requests sent to chunkservers
    // Of the requests to chunkservers: repeated, redirected to another leader, and not answered.
    uint64_t retries, redirects, timeouts;
    uint64_t overloads;   // requests that an overloaded chunkserver refused
    uint64_t local_reads; // reads served on this machine without a request to a chunkserver
    uint64_t inflight;    // requests of the program that are in flight now
    // The reads and writes that one chunkserver has served for all clients since it started, as
    // reported in the latest reply to a block status request. 0 if no reply has reported it.
    uint64_t served_requests;
};

// Like cg_volume_stats, but writes exactly `out_size` bytes. Fields that the library does not know
// are zero. Bindings that load symbols by name must call this function. Non-blocking.
CG_API void cg_volume_stats_sized(const struct cg_volume *volume, struct cg_volume_stats *out,
                                  size_t out_size);

// Fills `*out` with the volume's counters. Non-blocking. Cannot fail.
static inline void cg_volume_stats(const struct cg_volume *volume, struct cg_volume_stats *out) {
    cg_volume_stats_sized(volume, out, sizeof(*out));
}

// Returns the metrics of all open volumes of this process in Prometheus's text format, or NULL if
// memory is short. The caller frees the string with free(). Any thread may call this.
//
// If the environment variable COPYGATE_METRICS is "ip:port" or "unix:/path", a thread of the
// library serves the same text there over HTTP, as /metrics, while the process has a client.
CG_API char *cg_metrics(void);

// Returns the library's name and version, "copygate MAJOR.MINOR.PATCH", as a static string. Any
// thread may call this.
CG_API const char *cg_version(void);

#ifdef __cplusplus
}
#endif

#endif
