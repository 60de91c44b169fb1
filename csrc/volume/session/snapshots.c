// SPDX-License-Identifier: BSD-3-Clause
//
// The volume's sequence number, which a snapshot raises. Snapshot n shows what was written with
// numbers up to n, so a snapshot is taken when every writer uses the higher number and none of its
// writes with a lower one is under way: then nothing can change it any more. A change keeps the
// number with which it began. One that begins after another was acknowledged never has a lower
// number than that, which is why a snapshot holds no later write without all earlier ones.
//
// The metadata server is asked for a higher number all the time (WatchFile). The question tells it
// how far we are; it answers when there is news, or renews the lease.
#include <assert.h>
#include <errno.h>

#include "base/log.h"
#include "gateway/proto/nameserver2.pb.h"
#include "volume/loop/client.h"
#include "volume/session/session.h"

#define RETRY_NS     (100 * CG_NS_PER_MS)
#define UNKNOWN_NS   (30 * CG_NS_PER_S) // to a metadata server that does not know the method
#define ANSWER_TRIES 4U                 // waits that a question outlives
#define HOLD_NS      (1 * CG_NS_PER_S)  // who asked for it may be gone

static void ask(struct cg_volume *volume);

// ---- Holding
//
// Several volumes have a snapshot of the same moment if no change of any of them begins from when
// the first gets its higher number until the last one does. So all are asked to begin none, and say
// that they do not; then the numbers are raised. Afterwards each says whether it kept to that.

static void on_release(struct cg_timer *timer) {
    struct cg_volume *volume = CG_CONTAINER_OF(timer, struct cg_volume, snapshots.release);
    if (volume->snapshots.holding) {
        volume->snapshots.holding = false;
        volume->snapshots.held = 0;
    }
    vol_transfers_resume(&volume->snapshots.waiting);
}

static void release(struct cg_volume *volume) {
    if (volume->snapshots.holding) {
        volume->snapshots.holding = false;
        // In this turn of the loop something else may be under way. The timer is armed: it moves.
        int result = cg_timer_arm(volume->reactor, &volume->snapshots.release,
                                  cg_reactor_now(volume->reactor));
        assert(result == 0);
        (void)result;
    }
}

// What the metadata server asks for now; 0: nothing. True: changes wait from now on.
static bool take_hold(struct cg_volume *volume, uint64_t hold) {
    struct vol_snapshots *snapshots = &volume->snapshots;
    if (hold != 0 && hold == snapshots->held) {
        return false;
    }
    if (snapshots->holding) { // for nothing; and once more after a pause, if at all
        snapshots->held = 0;
        release(volume);
        return false;
    }
    uint64_t until = cg_reactor_now(volume->reactor) + HOLD_NS;
    snapshots->release.fire = on_release;
    if (hold == 0 || cg_timer_arm(volume->reactor, &snapshots->release, until) != 0) {
        return false;
    }
    snapshots->held = hold;
    snapshots->holding = true;
    return true;
}

bool vol_snapshots_hold(struct vol_transfer *transfer) {
    struct vol_snapshots *snapshots = &transfer->volume->snapshots;
    if (snapshots->holding) {
        vol_transfer_wait(transfer, &snapshots->waiting, false);
    }
    return snapshots->holding;
}

// ---- Numbers

void vol_snapshots_learn(struct cg_volume *volume, const struct cg_mds_file *file) {
    struct vol_snapshots *snapshots = &volume->snapshots;
    if (file->seq < volume->seq) {
        return; // an older answer
    }
    if (file->seq == volume->seq) {
        // At the same number snapshots are only deleted.
        if (file->newest_snapshot < snapshots->newest) {
            snapshots->newest = file->newest_snapshot;
        }
        return;
    }
    volume->seq = file->seq;
    snapshots->newest = file->newest_snapshot;
    snapshots->older = 0;
    CG_LIST_FOREACH (node, &volume->sending.unsettled) {
        (void)node;
        snapshots->older++;
    }
    release(volume);
}

void vol_snapshots_ended(struct cg_volume *volume, uint64_t sn) {
    struct vol_snapshots *snapshots = &volume->snapshots;
    if (sn < volume->seq) {
        assert(snapshots->older > 0);
        if (--snapshots->older == 0) {
            ask(volume);
        }
    }
}

// ---- Watching

static void on_time(struct cg_timer *timer) {
    ask(CG_CONTAINER_OF(timer, struct cg_volume, snapshots.timer));
}

static void ask_after(struct cg_volume *volume, uint64_t delay_ns) {
    struct vol_snapshots *snapshots = &volume->snapshots;
    snapshots->timer.fire = on_time;
    uint64_t at = cg_reactor_now(volume->reactor) + delay_ns;
    if (cg_timer_arm(volume->reactor, &snapshots->timer, at) != 0) {
        cg_log(CG_LOG_ERROR,
               "%s: out of memory: cannot watch for snapshots, so creating one will take longer",
               volume->path);
    }
}

static void on_answer(struct cg_mds_call *call, int result) {
    struct cg_volume *volume = CG_CONTAINER_OF(call, struct cg_volume, snapshots.call);
    if (volume->fenced != 0 || volume->closing) {
        return;
    }
    if (result == 0 && call->status == curve_mds_StatusCode_kOK) {
        bool news = call->file.present && call->file.seq > call->seq;
        if (!vol_session_take_file(volume, &call->file)) {
            return;
        }
        vol_session_keep(volume, call);
        bool held = take_hold(volume, call->hold);
        uint64_t took_ns = cg_reactor_now(volume->reactor) - volume->snapshots.asked_ns;
        if (news || held || took_ns >= RETRY_NS) {
            ask(volume);
        } else {
            ask_after(volume, RETRY_NS); // it answers early: not in a busy loop
        }
        return;
    }
    if (result == -EACCES) {
        if (!volume->access.denied) {
            vol_session_refresh_now(volume);
        }
        ask_after(volume, VOL_REFUSED_RETRY_NS);
        return;
    }
    if (result == 0 && call->status == curve_mds_StatusCode_kSessionNotExist) {
        vol_session_refresh_now(volume);
    }
    ask_after(volume, result == -ENOTSUP ? UNKNOWN_NS : RETRY_NS);
}

// Unless it is being asked, or writes with a lower number are under way.
static void ask(struct cg_volume *volume) {
    struct vol_snapshots *snapshots = &volume->snapshots;
    struct cg_mds_call *call = &snapshots->call;
    if (!snapshots->watching || call->active || cg_timer_armed(&snapshots->timer) ||
        snapshots->older > 0 || volume->fenced != 0 || volume->closing) {
        return;
    }
    uint64_t wait_ns = volume->lease.length_ns / 4;
    cg_mds_call_free(call);
    call->mds = &volume->client->mds;
    call->op = CG_MDS_WATCH;
    call->path = volume->path;
    call->opened_id = volume->opened_id;
    call->session_id = volume->lease.session;
    call->metrics = &volume->metrics;
    call->seq = volume->seq;
    call->held = snapshots->held;
    call->holding = snapshots->holding;
    call->epoch = volume->exclusive ? volume->epoch : 0;
    call->reads = !volume->send_epoch;
    call->read_epoch = volume->writers.epoch;
    call->wait_ms = (uint32_t)(wait_ns / CG_NS_PER_MS);
    snapshots->asked_ns = cg_reactor_now(volume->reactor);
    call->deadline_ns = snapshots->asked_ns + ANSWER_TRIES * wait_ns;
    call->done = on_answer;
    cg_mds_call_start(call);
}

void vol_snapshots_watch(struct cg_volume *volume) {
    if (volume->native && volume->snapshots.shown == 0) {
        volume->snapshots.watching = true;
        ask(volume);
    }
}

void vol_snapshots_owner(struct cg_volume *volume) {
    cg_timer_disarm(&volume->snapshots.timer);
    cg_mds_call_cancel(&volume->snapshots.call);
    ask(volume);
}

void vol_snapshots_stop(struct cg_volume *volume) {
    volume->snapshots.watching = false;
    cg_timer_disarm(&volume->snapshots.timer);
    cg_timer_disarm(&volume->snapshots.release);
    cg_mds_call_cancel(&volume->snapshots.call);
    cg_mds_call_free(&volume->snapshots.call);
}
