// SPDX-License-Identifier: BSD-3-Clause
//
// For front ends of this source tree that live in one thread with the IO core, and perhaps with a
// chunkserver too: what copygate.h cannot offer to others.
#ifndef CG_VOLUME_HOME_H
#define CG_VOLUME_HOME_H

#include <sys/uio.h>

#include "base/buffer.h"
#include "copygate.h"
#include "rpc/home.h"
#include "volume/seen.h"

// As cg_client_create with CG_CLIENT_FOREIGN_LOOP, on a reactor that somebody runs already:
// cg_client_fd and cg_client_progress are not for this client, nor are blocking calls from inside
// the reactor. All its volumes must have been closed before cg_client_destroy. The reactor's
// thread.
int cg_client_create_at(const struct cg_client_options *options, const struct cg_home *home,
                        struct cg_client **out);

// ---- Passing an open volume on to another program

#define CG_SESSION_ID_MAX 64U

// What the metadata server knows an opening by.
struct cg_volume_session {
    char id[CG_SESSION_ID_MAX];
    uint64_t epoch; // the volume's, as it was last seen
    bool writes;    // it has taken the volume over
    bool goes_on;   // cg_volume_reconnect: it may only if the epoch is still this one

    uint64_t number; // of the session in the open order; 0: unknown
    bool renumbered; // the session was replaced, and the new one has a higher number
};

// The volume's session. 0; its errno if the volume is fenced; -ENOTSUP if its engine cannot;
// -EBUSY: not now, a segment is being given back or the volume is being taken over. No IO may be
// under way, and none may follow unless cg_volume_stay is called first.
int cg_volume_session(struct cg_volume *volume, struct cg_volume_session *out);

// Starts all IO that waits for the volume's limits, and delays no more. A shutdown then does not
// depend on how low the limits are.
void cg_volume_lift_limits(struct cg_volume *volume);

// No other program goes on with the session.
void cg_volume_stay(struct cg_volume *volume);

// As cg_volume_open_start, but goes on with a session, so that nobody else loses or wins the volume
// by it. `done` gets -ESTALE if somebody has taken it over meanwhile.
int cg_volume_resume_start(struct cg_client *client, const struct cg_volume_options *options,
                           const struct cg_volume_session *session, cg_open_done *done, void *user);

// As cg_volume_close_start, but the session stays: it is another program's now.
int cg_volume_leave_start(struct cg_volume *volume, void (*done)(void *user), void *user);

// ---- Clients that come back

// Runs `function` where the calls that need "the reactor's thread" are allowed, and waits for it.
// For a client in CG_CLIENT_OWN_THREAD mode. Any thread.
void cg_volume_call(struct cg_volume *volume, void (*function)(void *context), void *context);

// What a client sees that connects now. The reactor's thread.
struct cg_volume_seen cg_volume_seen(const struct cg_volume *volume);

// A client has lost its connection, with which it may have written, and comes back; `seen` is what
// it saw when that began. 0: nobody else has written since, and should somebody do so before its
// next write, that is refused. -ESTALE: somebody has. -EAGAIN: not now, the volume is being taken
// over. The reactor's thread.
int cg_volume_reconnect(struct cg_volume *volume, const struct cg_volume_seen *seen);

// Whether no other client is known to have written since `seen`. Changes nothing.
bool cg_volume_is_unchanged(const struct cg_volume *volume, const struct cg_volume_seen *seen);

// Whether the handle has taken the volume over. It may have been fenced since.
bool cg_volume_is_writer(const struct cg_volume *volume);

// For a client that may be a fenced one: the handle's first write fences it. With `or_expired`, the
// write first waits a few seconds for the last writer to close the volume or to lose its lease, and
// then takes the volume over.
void cg_volume_yield(struct cg_volume *volume, bool or_expired);

// As cg_volume_open_start, for a client that may have written; `seen` NULL: it has not. An
// exclusive opening takes the volume over only if nobody else has written since; `done` gets
// -ESTALE if somebody has.
int cg_volume_open_again_start(struct cg_client *client, const struct cg_volume_options *options,
                               const struct cg_volume_seen *seen, cg_open_done *done, void *user);

// ---- IO that waits

// How much longer than the chunk store the volume's engine may be silent while it recovers from the
// loss of one server. Add it to every limit that detects an outage; the default IO timeout has it.
uint64_t cg_volume_grace_ns(const struct cg_volume *volume);

// Any IO of the volume may have to wait for its limits. The reactor's thread.
bool cg_volume_is_limited(const struct cg_volume *volume);

// cg_io.flags: the IO is a further part of a request that has already waited for the limits. It
// starts immediately, and only its bytes are charged.
#define CG_IO_CONTINUED (1U << 30)

// Queues a request in the limiter before it has any memory for its data. While the MDS is down,
// a request that needs it first waits for it, at most for the volume's IO timeout, and `timeout_ms`
// is set to the rest. Only `op`, `flags`, `offset`, `length` and `done` of `io` are read. `done`
// comes once, possibly inside this call, when the request has been charged or the volume has
// failed; it must not call the core. The caller then submits `io` with CG_IO_ADMITTED. The wait
// does not count towards inflight_max, and must be over before the volume is closed. The reactor's
// thread.
void cg_volume_admit(struct cg_volume *volume, struct cg_io *io);

// Ends the wait of cg_volume_admit without `done` and without a charge.
void cg_volume_admit_cancel(struct cg_volume *volume, struct cg_io *io);

// cg_io.flags: the IO neither waits for the limits nor is charged. Except for CG_OP_CHANGES,
// `since` is 0 or what cg_volume_admit has set: the time from which the IO's latency counts.
#define CG_IO_ADMITTED (1U << 28)

// cg_io.flags: set by cg_io_withdraw. Clear it before the struct is submitted again.
#define CG_IO_WITHDRAWN (1U << 29)

// Drops the parts of a submitted IO that no chunkserver can execute yet, wherever they wait. If
// there are any, the IO ends with -ECANCELED. Requests that a chunkserver may have accepted are
// completed as usual, so nothing of the IO takes effect after `done`. A compare-and-write is never
// left half done. `done` does not come inside this call. FOREIGN_LOOP, on the reactor's thread.
void cg_io_withdraw(struct cg_volume *volume, struct cg_io *io);

// ---- Buffers

// cg_io.flags of a write whose data is in a buffer, from the buffer's start on: cg_io.iov is
// cg_buffered.iov. A chunkserver at home keeps a reference instead of a copy, also when the write
// is done: the bytes must not be changed any more.
#define CG_IO_BUFFERED (1U << 31)

// No longer write is handed over as a whole.
#define CG_HOME_BUFFER_MAX (1U << 20)

struct cg_buffered {
    struct iovec iov;
    struct cg_buffer *buffer;
};

#endif
