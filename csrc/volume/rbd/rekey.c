// SPDX-License-Identifier: BSD-3-Clause
//
// Moves an open volume to a new connection when its Ceph user's key has been replaced. librados
// reads the key only once, so the old connection hangs for good when it next has to authenticate.
//
// 1. The successor connects with the new key, while the old connection still serves the volume.
// 2. For a writer, the old connection is suspended. The successor evicts it and takes the lock as
//    in a takeover (fence.c), but with the same epoch.
// 3. The successor becomes the volume's connection, and repeats the requests that were in flight.
//
// Until step 3, those requests stay with the old connection, whose writes can still land.
#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "base/log.h"
#include "volume/rbd/rbd.h"

#define CHECK_NS  (3 * CG_NS_PER_S)
#define RETRY_NS  (10 * CG_NS_PER_S)
#define RELOCK_NS (60 * CG_NS_PER_S)

static void rekey_check(struct cg_timer *timer);

static void rekey_check_after(struct vol_rbd *rbd, uint64_t delay_ns) {
    struct cg_reactor *reactor = rbd->volume->reactor;
    rbd->rekey.timer.fire = rekey_check;
    if (cg_timer_arm(reactor, &rbd->rekey.timer, cg_reactor_now(reactor) + delay_ns) != 0) {
        cg_log(CG_LOG_ERROR, "%s: out of memory: a replaced Ceph key will not be used",
               rbd->volume->path);
    }
}

void vol_rbd_rekey_start(struct vol_rbd *rbd) {
    rekey_check_after(rbd, CHECK_NS);
}

void vol_rbd_rekey_stop(struct vol_rbd *rbd) {
    cg_timer_disarm(&rbd->rekey.timer);
    if (rbd->rekey.successor != NULL) {
        vol_takeover_cancel(&rbd->rekey.relock);
        vol_rbd_retire(rbd->rekey.successor);
        rbd->rekey.successor = NULL;
    }
}

// The old connection continues. If it was evicted already, it finds itself fenced.
static void rekey_fail(struct vol_rbd *rbd, const char *reason) {
    if (strcmp(reason, rbd->rekey.logged) != 0) {
        snprintf(rbd->rekey.logged, sizeof(rbd->rekey.logged), "%s", reason);
        cg_log(CG_LOG_ERROR, "%s: cannot use the new key of client.%s yet: %s", rbd->volume->path,
               rbd->image.link.user, reason);
    }
    vol_rbd_rekey_stop(rbd);
    rekey_check_after(rbd, RETRY_NS);
    if (rbd->rekey.suspended) {
        rbd->rekey.suspended = false;
        vol_rbd_follow(rbd);
    }
}

static void rekey_switch(struct vol_rbd *old) {
    struct cg_volume *volume = old->volume;
    struct vol_rbd *rbd = old->rekey.successor;
    struct vol_takeover *takeover = old->takeover;
    cg_log(CG_LOG_WARNING, "%s: reconnected to Ceph with the new key of client.%s", volume->path,
           rbd->image.link.user);
    if (takeover != NULL) {
        takeover->stop_fencing(takeover);
    }
    rbd->recorded_size = old->recorded_size;
    rbd->recorded_name_crc = old->recorded_name_crc;
    rbd->connected = true;
    vol_rbd_adopt(rbd);
    vol_rbd_follow(rbd); // requests wait for its verification
    vol_rbd_rekey_start(rbd);
    if (takeover != NULL) {
        vol_rbd_fence_with(rbd, takeover);
    }
    vol_rbd_repeat_requests(old);
    vol_rbd_retire(old);
}

static void rekey_relock(struct vol_rbd *rbd);

static void rekey_on_relocked(struct vol_takeover *takeover, int result) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(takeover, struct vol_rbd, rekey.relock);
    if (rbd->volume->fenced != 0) {
        rekey_fail(rbd, "the volume is fenced");
    } else if (result == -ESTALE || result == -ENOENT) {
        rekey_fail(rbd, takeover->error);
        vol_fence(rbd->volume, result, takeover->error); // last, because it may close the volume
    } else if (result == 0) {
        rekey_switch(rbd);
    } else if (result == -ETIMEDOUT) {
        rekey_relock(rbd);
    } else {
        rekey_fail(rbd, takeover->error);
    }
}

static void rekey_relock(struct vol_rbd *rbd) {
    struct rbd_rekey *rekey = &rbd->rekey;
    rekey->relock = (struct vol_takeover){
        .volume = rbd->volume,
        .deadline_ns = cg_reactor_now(rbd->volume->reactor) + RELOCK_NS,
        .error = rekey->error,
        .error_size = sizeof(rekey->error),
        .ended = rekey_on_relocked,
    };
    vol_rbd_fence_with(rekey->successor, &rekey->relock);
}

static void rekey_on_connected(struct vol_rbd *successor, struct rbd_job *job) {
    struct cg_volume *volume = successor->volume;
    struct vol_rbd *rbd = volume->rbd;
    assert(rbd->rekey.successor == successor);
    if (job->result != 0) {
        rekey_fail(rbd, job->error);
    } else if (volume->fenced != 0) {
        rekey_fail(rbd, "the volume is fenced");
    } else if (!volume->exclusive) {
        rekey_switch(rbd);
    } else if (!vol_lease_holds(volume)) {
        rekey_fail(rbd, "no metadata server responds"); // the old connection may still work
    } else {
        rbd->rekey.suspended = true;
        vol_rbd_suspend(rbd);
        successor->continues_lock = true;
        rekey_relock(rbd);
    }
}

// On a helper, because the worker may be waiting for Ceph.
static int rekey_run_check(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    struct rbd_key key = vol_rbd_read_key(&rbd->image);
    return key.exists && key.crc != rbd->image.key.crc ? -EKEYEXPIRED : 0;
}

static void rekey_on_checked(struct vol_rbd *rbd, struct rbd_job *job) {
    if (job->result != -EKEYEXPIRED || rbd->volume->opening != NULL) {
        rekey_check_after(rbd, CHECK_NS);
        return;
    }
    int result = vol_rbd_create(rbd->volume, &rbd->image.link, &rbd->rekey.successor);
    result = result != 0 ? result : vol_rbd_start(rbd->rekey.successor, rekey_on_connected);
    if (result != 0) {
        rekey_fail(rbd, strerror(-result));
    }
}

static void rekey_check(struct cg_timer *timer) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(timer, struct vol_rbd, rekey.timer);
    if (rbd->volume->fenced == 0) {
        vol_rbd_run_beside(rbd, &rbd->rekey.checking, rekey_run_check, rekey_on_checked);
    }
}
