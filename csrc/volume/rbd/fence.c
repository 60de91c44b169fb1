// SPDX-License-Identifier: BSD-3-Clause
//
// A takeover. The metadata server records the one Ceph address that may write, and accepts a claim
// only with the present epoch. The gateway repeats its claim after each step:
//
// 1. Another address is recorded: evict that client, and report it as released.
// 2. Our address is recorded: lock the image.
// 3. The image is locked: the reply confirms the epoch.
//
// An address is recorded before it can write, and is forgotten only when it cannot. A gateway may
// therefore stop at any step.
#include <assert.h>
#include <string.h>

#include "base/log.h"
#include "volume/loop/client.h"
#include "volume/rbd/rbd.h"

static void fence_claim(struct vol_rbd *rbd, const char *released);

void vol_rbd_update(struct vol_rbd *rbd, struct cg_mds_call *call, uint64_t deadline_ns,
                    void (*done)(struct cg_mds_call *call, int result)) {
    call->mds = &rbd->volume->client->mds;
    call->op = CG_MDS_UPDATE_LINK;
    call->path = rbd->volume->path;
    call->update.file_id = rbd->volume->file_id;
    call->epoch = rbd->volume->epoch;
    call->deadline_ns = deadline_ns;
    call->done = done;
    cg_mds_call_start(call);
}

static void fence_fail(struct vol_rbd *rbd) {
    vol_takeover_fail(rbd->takeover, rbd->fencing.result, "%s: rbd:%s: %s", rbd->volume->path,
                      rbd->image.link.name, rbd->fencing.error);
}

static void fence_on_retracted(struct cg_mds_call *call, int result) {
    (void)result;
    fence_fail(CG_CONTAINER_OF(call, struct vol_rbd, claim));
}

// Another Ceph client may have broken the lock and written while the former connection hung.
static int fence_check_former(struct vol_rbd *rbd) {
    struct rbd_locker locker;
    int result = vol_rbd_get_locker(&rbd->image, RBD_LOCK_NAME, &locker);
    if (result == -ERANGE || (result == 0 && strcmp(locker.address, rbd->former) != 0)) {
        return vol_rbd_refuse(&rbd->image, -ESTALE, "the image's lock was broken");
    }
    return result == 0 ? 0 : vol_rbd_failed(&rbd->image, result, "cannot read the image's lock");
}

static int fence_evict(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    int result = rbd->continues_lock ? fence_check_former(rbd) : 0;
    if (result != 0) {
        return result;
    }
    rbd->continues_lock = false;
    rbd->space.sweeps_asked++;
    return vol_rbd_evict(&rbd->image, rbd->former);
}

static int fence_lock(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    return vol_rbd_lock_for_writing(rbd);
}

// The job may be from an earlier attempt that has timed out.
static void fence_on_step(struct vol_rbd *rbd, struct rbd_job *job) {
    bool evicted = job->result == 0 && job->run == fence_evict;
    if (evicted) {
        cg_log(CG_LOG_WARNING, "%s: blocklisted the previous writer %s", rbd->volume->path,
               rbd->former);
    } else if (job->result == 0) {
        rbd->locked = true;
    }
    if (rbd->takeover == NULL) {
        return;
    }
    if (job->result == 0) {
        fence_claim(rbd, evicted ? rbd->former : NULL);
    } else if (job->result == -EBUSY && rbd->volume->opening != NULL) {
        // Otherwise each refused attempt would leave a blocklist entry.
        rbd->claim.update = (struct cg_mds_link_update){.released = rbd->image.address};
        vol_rbd_update(rbd, &rbd->claim, rbd->takeover->deadline_ns, fence_on_retracted);
    } else {
        fence_fail(rbd);
    }
}

static void fence_on_claim(struct cg_mds_call *call, int result) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(call, struct vol_rbd, claim);
    struct vol_takeover *takeover = rbd->takeover;
    if (result != 0 || call->status != curve_mds_StatusCode_kOK ||
        call->update.recorded[0] == '\0') {
        result = vol_mds_failure(rbd->volume, call, result, takeover->error, takeover->error_size);
        vol_takeover_finish(takeover, result != 0 ? result : -EIO);
    } else if (strcmp(call->update.recorded, rbd->image.address) != 0) {
        memcpy(rbd->former, call->update.recorded, sizeof(rbd->former));
        vol_rbd_run(rbd, &rbd->fencing, fence_evict, fence_on_step);
    } else if (!rbd->locked) {
        vol_rbd_run(rbd, &rbd->fencing, fence_lock, fence_on_step);
    } else {
        vol_takeover_finish(takeover, 0);
    }
}

static void fence_claim(struct vol_rbd *rbd, const char *released) {
    assert(!rbd->fencing.busy);
    rbd->claimed = true;
    rbd->claim.update =
        (struct cg_mds_link_update){.released = released, .writer = rbd->image.address};
    vol_rbd_update(rbd, &rbd->claim, rbd->takeover->deadline_ns, fence_on_claim);
}

static void fence_on_deadline(struct cg_timer *timer) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(timer, struct vol_rbd, takeover_timer);
    vol_takeover_fail(rbd->takeover, -ETIMEDOUT,
                      "%s: cannot take the image over: %s does not respond", rbd->volume->path,
                      rbd->fencing.busy ? "Ceph" : "the metadata server");
}

static void fence_stop(struct vol_takeover *takeover) {
    struct vol_rbd *rbd = takeover->volume->rbd;
    if (takeover == &rbd->rekey.relock) {
        rbd = rbd->rekey.successor;
    }
    rbd->takeover = NULL;
    cg_timer_disarm(&rbd->takeover_timer);
    cg_mds_call_cancel(&rbd->claim);
}

void vol_rbd_fence(struct vol_takeover *takeover) {
    vol_rbd_fence_with(takeover->volume->rbd, takeover);
}

void vol_rbd_fence_with(struct vol_rbd *rbd, struct vol_takeover *takeover) {
    struct cg_volume *volume = takeover->volume;
    rbd->takeover = takeover;
    takeover->stop_fencing = fence_stop;
    rbd->takeover_timer.fire = fence_on_deadline;
    if (cg_timer_arm(volume->reactor, &rbd->takeover_timer, takeover->deadline_ns) != 0) {
        vol_takeover_fail(takeover, -ENOMEM, "%s: out of memory", volume->path);
    } else if (!rbd->fencing.busy) {
        fence_claim(rbd, NULL);
    }
}
