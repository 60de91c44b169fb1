// SPDX-License-Identifier: BSD-3-Clause
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "volume/home.h"
#include "volume/interrupt.h"
#include "volume/io/io.h"
#include "volume/lifecycle.h"
#include "volume/loop/client.h"
#include "volume/session/session.h"

#define CLOSE_TIMEOUT_NS (2 * CG_NS_PER_S)
#define HURRIED_NS       (100 * CG_NS_PER_MS)

static void on_closed(struct cg_mds_call *call, int result) {
    // Unanswered: the session runs out by itself.
    (void)result;
    struct cg_volume *volume = CG_CONTAINER_OF(call, struct cg_volume, lease.call);
    cg_mds_call_free(call);
    cg_list_remove(&volume->node);
    if (cg_list_empty(&volume->client->volumes)) {
        volume->client->mds.cluster = 0;
    }
    volume->end.closed(volume);
}

void vol_close_session(struct cg_volume *volume, struct cg_mds_call *call) {
    call->mds = &volume->client->mds;
    call->op = CG_MDS_CLOSE;
    call->path = volume->path;
    call->opened_id = volume->opened_id;
    call->session_id = volume->lease.session;
    call->metrics = &volume->metrics;
    call->deadline_ns =
        cg_reactor_now(volume->reactor) + (volume->end.hurried ? HURRIED_NS : CLOSE_TIMEOUT_NS);
    cg_mds_call_start(call);
}

static void close_session(struct cg_volume *volume) {
    struct cg_mds_call *call = &volume->lease.call;
    if (volume->passed_on) {
        on_closed(call, 0);
        return;
    }
    call->done = on_closed;
    vol_close_session(volume, call);
}

// No IO is left.
static void on_drained(struct cg_volume *volume) {
    vol_session_end(volume);
    vol_first_write_stop(volume, -ESHUTDOWN);
    vol_events_stop(volume);
    vol_merge_free(volume);
    if (volume->engine != NULL) {
        volume->engine->close(volume, close_session);
    } else {
        close_session(volume);
    }
}

static void end_io(struct cg_volume *volume) {
    if (volume->fenced == 0) {
        volume->fenced = -ESHUTDOWN;
    }
    vol_io_fail_all(volume);
}

static void begin(struct cg_task *task) {
    struct cg_volume *volume = CG_CONTAINER_OF(task, struct cg_volume, end.task);
    volume->closing = true;
    vol_state_stop(volume, -ESHUTDOWN);
    if (volume->abandoned) {
        end_io(volume);
    }
    cg_volume_lift_limits(volume);
    if (volume->end.ios == 0) {
        on_drained(volume);
    } else {
        volume->end.drained = on_drained;
    }
}

static void start(struct cg_volume *volume, void (*closed)(struct cg_volume *volume)) {
    volume->end.closed = closed;
    volume->end.task.run = begin;
    cg_client_post(volume->client, &volume->end.task);
}

static void wake_closer(struct cg_volume *volume) {
    cg_waiter_done(volume->client, volume->end.closer);
}

static void tell_and_free(struct cg_volume *volume) {
    void (*done)(void *user) = volume->end.done;
    void *user = volume->end.user;
    vol_free(volume);
    done(user);
}

static void hurry(struct cg_volume *volume) {
    struct cg_mds_call *call = &volume->lease.call;
    if (call->active && call->done == on_closed) {
        cg_mds_call_cancel(call);
        on_closed(call, -ECANCELED);
    } else {
        volume->end.hurried = true;
        vol_interrupt(volume);
    }
}

void vol_close_and_wait(struct cg_volume *volume) {
    struct cg_client *client = volume->client;
    if (volume->end.done != NULL) {
        // cg_client_destroy: the loop is ours for a moment.
        cg_reactor_wait(client->reactor, UINT64_MAX);
        return;
    }
    struct cg_waiter waiter;
    cg_waiter_init(&waiter);
    volume->end.closer = &waiter;
    start(volume, wake_closer);
    vol_wait(client, &waiter, hurry, volume);
    vol_free(volume);
}

CG_API void cg_volume_close(struct cg_volume *volume) {
    if (volume != NULL) {
        vol_close_and_wait(volume);
    }
}

CG_API int cg_volume_close_start(struct cg_volume *volume, void (*done)(void *user), void *user) {
    if (volume->client->mode != CG_CLIENT_FOREIGN_LOOP) {
        return -ENOTSUP;
    }
    // From now on, though it may be called from a completion of the volume's: what closing does
    // waits for the loop.
    volume->closing = true;
    volume->end.done = done;
    volume->end.user = user;
    start(volume, tell_and_free);
    return 0;
}

int cg_volume_session(struct cg_volume *volume, struct cg_volume_session *out) {
    if (volume->fenced != 0 || !volume->can.hand_over) {
        return volume->fenced != 0 ? volume->fenced : -ENOTSUP;
    }
    // Done late, under the same epoch, it would take away what the other program has written.
    volume->map.kept = true;
    if (volume->map.returns > 0 || vol_first_write_busy(volume)) {
        return -EBUSY;
    }
    _Static_assert(sizeof(out->id) == sizeof(volume->lease.session), "a session's id fits");
    memcpy(out->id, volume->lease.session, sizeof(out->id));
    out->writes = volume->exclusive;
    out->goes_on = volume->reads_only && volume->first_write.goes_on;
    out->number = volume->first_write.number;
    out->renumbered = volume->first_write.renumbered;
    out->epoch = volume->epoch;
    if (!out->writes && volume->first_write.epoch_seen > out->epoch) {
        out->epoch = volume->first_write.epoch_seen;
    }
    return 0;
}

void cg_volume_stay(struct cg_volume *volume) {
    volume->map.kept = false;
}

int cg_volume_leave_start(struct cg_volume *volume, void (*done)(void *user), void *user) {
    int result = cg_volume_close_start(volume, done, user);
    volume->passed_on = result == 0;
    return result;
}

CG_API int cg_volume_abandon(struct cg_volume *volume, void (*done)(void *user), void *user) {
    int result = cg_volume_close_start(volume, done, user);
    volume->abandoned = result == 0;
    return result;
}
