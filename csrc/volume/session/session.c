// SPDX-License-Identifier: BSD-3-Clause
//
// The lease of an open volume. The metadata server renews it with its answers to WatchFile, every
// quarter; where these do not come it is refreshed. At three quarters of its length without a
// renewal all IO pauses that needs it (vol_may_go_on). Lengths, sequence numbers and epochs are
// learned with each refresh.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/log.h"
#include "gateway/proto/nameserver2.pb.h"
#include "volume/loop/client.h"
#include "volume/session/session.h"

#define LEASE_DEFAULT_NS (5 * CG_NS_PER_S)
#define RETRY_NS         (100 * CG_NS_PER_MS)

static void refresh(struct cg_volume *volume);

static void on_refresh_time(struct cg_timer *timer) {
    refresh(CG_CONTAINER_OF(timer, struct cg_volume, lease.timer));
}

static void refresh_after(struct cg_volume *volume, uint64_t delay_ns) {
    volume->lease.timer.fire = on_refresh_time;
    uint64_t at = cg_reactor_now(volume->reactor) + delay_ns;
    if (cg_timer_arm(volume->reactor, &volume->lease.timer, at) != 0) {
        cg_log(CG_LOG_ERROR, "%s: out of memory for the lease timer: IO will pause", volume->path);
    }
}

static uint64_t quarter(const struct cg_volume *volume) {
    return volume->lease.length_ns / 4;
}

void vol_session_take(struct cg_volume *volume, const struct cg_mds_call *call) {
    if (call->lease_us != 0) {
        volume->lease.length_ns = call->lease_us * CG_NS_PER_US;
        volume->lease.granted = true;
    }
    // Counted from when the request left: the server granted it later than that.
    uint64_t end = call->sent_boot_ns + volume->lease.length_ns / 4 * 3;
    if (end > volume->lease.end_boot_ns) {
        volume->lease.end_boot_ns = end;
    }
}

// Volumes of the name may be there in another cluster, too, or none: neither says anything of ours.
static void learn_cluster(struct cg_volume *volume) {
    if (volume->client->mds.cluster == 0) {
        volume->client->mds.cluster = volume->lease.call.rpc.cluster;
    }
}

void vol_resume(struct cg_volume *volume) {
    vol_events_pausing(volume);
    vol_engine_resume(volume);
    vol_queue_run(volume);
    vol_transfers_resume(&volume->sending.unsure);
    vol_transfers_resume(&volume->snapshots.waiting);
}

void vol_fence(struct cg_volume *volume, int error, const char *why) {
    if (volume->fenced != 0) {
        return;
    }
    volume->fenced = error;
    snprintf(volume->fence_reason, sizeof(volume->fence_reason), "%s", why);
    atomic_store(&volume->fence_explained, true);
    vol_event(volume, CG_EVENT_FENCED);
    cg_log(CG_LOG_ERROR, "%s: %s; all further IO fails", volume->path, why);
    vol_state_stop(volume, error);
    vol_throttle_fail(volume, error);
    vol_first_write_stop(volume, error);
    volume->engine->cancel(volume, error, false);
    vol_resume(volume);
}

void vol_resize(struct cg_volume *volume, uint64_t size) {
    if (size != volume->size) {
        cg_log(CG_LOG_INFO, "%s: resized to %" PRIu64 " bytes", volume->path, size);
        volume->size = size;
        vol_event(volume, CG_EVENT_RESIZED);
    }
}

// A number of an opening goes with its session. Whether somebody who took the volume over meanwhile
// had opened it before us or after us, nobody can tell any more.
static bool lost_its_turn(struct cg_volume *volume, uint64_t epoch, bool new_session) {
    bool others = epoch > volume->epoch && epoch > volume->first_write.epoch_seen;
    volume->first_write.epoch_seen = epoch;
    return others && new_session;
}

// What a refresh or a second opening says of the file. False: fenced.
static bool take_file(struct cg_volume *volume, const struct cg_mds_file *file, bool new_session) {
    if (!file->present) {
        return true;
    }
    if (file->id != volume->file_id) {
        vol_fence(volume, -ENOENT, "the volume was deleted and another volume now has its name");
        return false;
    }
    if (volume->snapshots.shown != 0 && file->seq != volume->snapshots.shown) {
        vol_fence(volume, -ENOENT,
                  "the snapshot was deleted and another snapshot now has its name");
        return false;
    }
    // An answer from before we took it over has a lower one.
    if (volume->exclusive && file->epoch > volume->epoch) {
        vol_fence(volume, -ESTALE, "another client has taken it over");
        return false;
    }
    if (volume->reads_only && vol_writers_changed(volume, file)) {
        vol_fence(volume, -ESTALE,
                  "another client has written to it since this gateway's clients last did");
        return false;
    }
    vol_writers_learn(volume, file);
    if (volume->reads_only && lost_its_turn(volume, file->epoch, new_session)) {
        vol_fence(volume, -ESTALE,
                  "another client has taken it over while this client had no session");
        return false;
    }
    vol_snapshots_learn(volume, file);
    if (volume->engine->learn != NULL) {
        volume->engine->learn(volume, file);
    }
    vol_throttle_learn(volume, file);
    return volume->fenced == 0;
}

bool vol_session_take_file(struct cg_volume *volume, const struct cg_mds_file *file) {
    struct cg_mds_file news = *file;
    if (news.length < volume->size) {
        news.length = volume->size; // volumes only grow: a refresh has told of it meanwhile
    }
    return take_file(volume, &news, false);
}

static void on_session(struct cg_mds_call *call, int result);

static void call_mds(struct cg_volume *volume, enum cg_mds_op op) {
    struct cg_mds_call *call = &volume->lease.call;
    cg_mds_call_free(call);
    call->mds = &volume->client->mds;
    call->op = op;
    call->path = volume->path;
    call->opened_id = volume->opened_id;
    call->session_id = volume->lease.session;
    call->metrics = &volume->metrics;
    call->numbered = op == CG_MDS_OPEN && volume->reads_only;
    call->never_writes = (volume->flags & CG_OPEN_READ_ONLY) != 0;
    call->allows_mixed = volume->allows_mixed;
    call->proposed_id = NULL;
    call->only_writer = false;
    call->inherits = false;
    call->wants_ticket = volume->access.wants_ticket;
    call->deadline_ns = cg_reactor_now(volume->reactor) + volume->lease.length_ns;
    call->done = on_session;
    cg_mds_call_start(call);
}

static void refresh(struct cg_volume *volume) {
    volume->lease.refresh_soon = false;
    call_mds(volume, CG_MDS_REFRESH);
}

void vol_session_refresh_now(struct cg_volume *volume) {
    if (volume->lease.call.active) {
        volume->lease.refresh_soon = true;
    } else if (!volume->closing) {
        cg_timer_disarm(&volume->lease.timer);
        refresh(volume);
    }
}

void vol_session_keep(struct cg_volume *volume, const struct cg_mds_call *watch) {
    if (watch->lease_us == 0) {
        return;
    }
    vol_session_take(volume, watch);
    vol_events_watch_lease(volume);
    if (!volume->lease.call.active && !volume->access.wants_ticket) {
        refresh_after(volume, quarter(volume) + quarter(volume) / 2);
    }
    vol_resume(volume);
}

static void on_session(struct cg_mds_call *call, int result) {
    struct cg_volume *volume = CG_CONTAINER_OF(call, struct cg_volume, lease.call);
    bool opening = call->op == CG_MDS_OPEN;
    if (volume->fenced != 0) {
        return; // nothing left to keep
    }
    if (result == -EACCES) {
        refresh_after(volume, VOL_REFUSED_RETRY_NS);
        vol_access_denied(volume, call->last_text);
        return;
    }
    if (result != 0) {
        bool tls = call->last_error != -EREMOTEIO && call->last_text[0] != '\0';
        cg_log(CG_LOG_WARNING, "%s: cannot renew the lease: no metadata server responds%s%s",
               volume->path, tls ? ": " : "", tls ? call->last_text : "");
        refresh_after(volume, RETRY_NS);
        return;
    }
    if (!opening && call->status == curve_mds_StatusCode_kSessionNotExist) {
        cg_log(CG_LOG_WARNING, "%s: the session has expired; reopening the volume", volume->path);
        call_mds(volume, CG_MDS_OPEN);
        return;
    }
    if (call->status == curve_mds_StatusCode_kFileNotExists) {
        vol_fence(volume, -ENOENT, "the volume was deleted");
        return;
    }
    if (call->status == curve_mds_StatusCode_kEpochTooOld) {
        vol_fence(volume, -ESTALE,
                  "it is held, or a rollback, import, transfer or new link is replacing it");
        volume->engine->cancel(volume, -ESTALE, true);
        call_mds(volume, CG_MDS_CLOSE); // the rewrite need not wait for the lease any longer
        return;
    }
    if (call->status != curve_mds_StatusCode_kOK) {
        cg_log(CG_LOG_WARNING, "%s: the metadata server refused to renew the lease (status %d)%s%s",
               volume->path, call->status, call->last_text[0] != '\0' ? ": " : "", call->last_text);
        refresh_after(volume, RETRY_NS);
        return;
    }
    if (!take_file(volume, &call->file, opening)) {
        return;
    }
    if (opening) {
        memcpy(volume->lease.session, call->session, sizeof(volume->lease.session));
        volume->first_write.renumbered = true;
        vol_state_session_replaced(volume);
    }
    learn_cluster(volume);
    vol_session_take(volume, call);
    vol_access_granted(volume, call);
    vol_events_watch_lease(volume);
    refresh_after(volume, volume->lease.refresh_soon ? 0 : quarter(volume));
    vol_resume(volume);
}

void vol_session_begin(struct cg_volume *volume) {
    learn_cluster(volume);
    if (volume->lease.length_ns == 0) {
        volume->lease.length_ns = LEASE_DEFAULT_NS;
    }
    vol_events_watch_lease(volume);
    // Opening may have taken a while: part of the lease is gone.
    uint64_t now = cg_boottime_ns();
    uint64_t due = volume->lease.end_boot_ns - volume->lease.length_ns / 2;
    refresh_after(volume, volume->lease.granted && due <= now ? 0 : quarter(volume));
    vol_snapshots_watch(volume);
}

void vol_session_end(struct cg_volume *volume) {
    cg_timer_disarm(&volume->lease.timer);
    cg_mds_call_cancel(&volume->lease.call);
    cg_mds_call_free(&volume->lease.call);
    vol_snapshots_stop(volume);
}
