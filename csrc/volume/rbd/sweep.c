// SPDX-License-Identifier: BSD-3-Clause
//
// Searches a whole clone for incomplete copies from the parent (copyup.c): after a
// former writer was evicted, after a change has failed, and after `rbd flatten` has failed.
//
// librbd runs a flatten for another client without telling us, and none may start while a sweep is
// due. So a writer has a second watch on the header. It sees librbd announce the lock or a failed
// operation, and sweeps before it returns. librados delivers no other notification until then.
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/log.h"
#include "volume/rbd/rbd.h"

// A notification has two versions, a length and its type. These types continue with an ID.
#define NOTIFY_TYPE_AT  6U
#define NOTIFY_ID_AT    10U
#define NOTIFY_COMPLETE 5U // it ends with a result
#define NOTIFY_FLATTEN  6U
#define RETRY_US        200000U

static bool sweep_is_due(const struct vol_rbd *rbd) {
    return rbd->space.swept != rbd->space.sweeps_asked;
}

bool vol_rbd_may_be_damaged(const struct vol_rbd *rbd) {
    return rbd->space.layout.objects > 0 && (rbd->space.flattening || sweep_is_due(rbd));
}

// ---- On a thread of librados

static void sweep_learn(struct vol_rbd *rbd, const uint8_t *bytes, size_t size) {
    struct rbd_space *space = &rbd->space;
    if (size < NOTIFY_ID_AT + sizeof(space->flatten_id)) {
        return;
    }
    uint32_t type = cg_get_u32(bytes + NOTIFY_TYPE_AT);
    if (type == NOTIFY_FLATTEN) {
        memcpy(space->flatten_id, bytes + NOTIFY_ID_AT, sizeof(space->flatten_id));
        space->flattening = true;
        if (vol_rbd_must_confirm(&rbd->image)) { // a verification can still stop the flatten
            rbd->image.changed = true;
            eventfd_write(rbd->image.event_fd, 1);
        }
    } else if (type == NOTIFY_COMPLETE) {
        int result = (int)cg_get_u32(bytes + size - 4);
        bool flatten =
            memcmp(space->flatten_id, bytes + NOTIFY_ID_AT, sizeof(space->flatten_id)) == 0;
        if (flatten && result != 0 && result != -ERESTART) {
            space->flatten_failed = true;
        }
        space->sweeps_asked += result != 0;
        if (flatten) {
            space->flattening = false;
        }
    }
}

static bool sweep_is_wanted(const struct vol_rbd *rbd) {
    return sweep_is_due(rbd) && !rbd->space.unwatching && rbd->image.broken == 0;
}

// It cannot wait for the worker, whose callbacks librados may have queued behind this one.
static void sweep_on_notify(void *context, uint64_t id, uint64_t watch, uint64_t sender, void *data,
                            size_t size) {
    (void)sender;
    struct vol_rbd *rbd = context;
    sweep_learn(rbd, data, size);
    vol_ceph.rados_notify_ack(rbd->image.pool, rbd->image.header, id, watch, NULL, 0);
    for (int result = 0;
         result != -ESHUTDOWN && result != -ESTALE && result != -ENOENT && sweep_is_wanted(rbd);) {
        unsigned asked = rbd->space.sweeps_asked;
        if ((result = vol_rbd_repair_all(rbd, sweep_is_wanted)) == 0) {
            rbd->space.swept = asked;
        } else if (result != -ECANCELED) {
            usleep(RETRY_US);
        }
    }
}

// ---- On the worker

static int sweep_watch(struct vol_rbd *rbd) {
    struct rbd_image *image = &rbd->image;
    uint64_t watch;
    int result =
        vol_ceph.rados_watch2(image->pool, image->header, &watch, sweep_on_notify, NULL, rbd);
    if (result == 0) {
        if (rbd->space.watch != 0) {
            vol_ceph.rados_unwatch2(image->pool, rbd->space.watch);
        }
        rbd->space.watch = watch;
    }
    return result;
}

void vol_rbd_sweep_rewatch(struct vol_rbd *rbd) {
    if (rbd->space.watch != 0 &&
        vol_ceph.rados_watch_check(rbd->image.pool, rbd->space.watch) < 0) {
        sweep_watch(rbd);
        rbd->space.flatten_failed = true; // perhaps
        rbd->space.sweeps_asked++;
    }
}

int vol_rbd_lock_for_writing(struct vol_rbd *rbd) {
    struct rbd_space *space = &rbd->space;
    int result = rbd->image.layer_count > 1 && space->watch == 0 ? sweep_watch(rbd) : 0;
    if (result != 0) {
        return vol_rbd_failed(&rbd->image, result, "cannot watch the image");
    }
    if ((result = vol_rbd_lock(&rbd->image)) != 0) {
        return result;
    }
    result = vol_rbd_read_clone(rbd, &space->layout);
    size_t size = space->layout.objects / 8 + 1;
    if (result == 0 &&
        ((space->copied = calloc(size, 1)) == NULL || (space->empty = calloc(size, 1)) == NULL)) {
        result = -ENOMEM;
    }
    if (result != 0) {
        return vol_rbd_failed(&rbd->image, result, "cannot read the image's layout");
    }
    vol_rbd_count_empty(rbd);
    return 0;
}

// Downwards, because a flatten fails above the objects that it has copied.
static int sweep_run(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    struct rbd_space *space = &rbd->space;
    if (space->unswept == 0) {
        space->sweeping_for = space->sweeps_asked;
        space->unswept = UINT64_MAX;
    }
    struct rbd_clone layout;
    int result = vol_rbd_read_clone(rbd, &layout);
    if (result == 0 && (space->unswept = MIN(space->unswept, layout.exposed)) > 0) {
        result = vol_rbd_repair_some(rbd, &layout, 0, &space->unswept);
    }
    if (result != 0) {
        return vol_rbd_failed(&rbd->image, result, "cannot complete the copies from the parent");
    }
    if (space->unswept == 0) {
        space->swept = space->sweeping_for;
    }
    return 0;
}

int vol_rbd_sweep_finish(struct vol_rbd *rbd) {
    struct rbd_space *space = &rbd->space;
    if (space->watch != 0) {
        space->unwatching = true;
        vol_ceph.rados_unwatch2(rbd->image.pool, space->watch);
        vol_ceph.rados_watch_flush(rbd->image.cluster);
        if (space->full || (space->flattening && space->was_full)) {
            space->flatten_failed |= space->flattening; // it may have, just now
            space->sweeps_asked++;
        }
    }
    int result = 0;
    while (result == 0 && rbd->image.locked && sweep_is_due(rbd)) {
        uint64_t size;
        result = vol_rbd_refresh(&rbd->image, &size);
        result = result != 0 ? result : sweep_run(rbd, NULL);
    }
    free(space->sound);
    free(space->copied);
    free(space->empty);
    return result;
}

// ---- On the reactor

static void sweep_done(struct vol_rbd *rbd, struct rbd_job *job) {
    if (job->result != 0) {
        cg_log(CG_LOG_WARNING, "%s: %s", rbd->volume->path, job->error);
    } else {
        vol_rbd_sweep(rbd);
    }
}

void vol_rbd_sweep(struct vol_rbd *rbd) {
    if (rbd->locked && rbd->volume->fenced == 0 && sweep_is_due(rbd) && !rbd->space.sweeping.busy) {
        vol_rbd_run(rbd, &rbd->space.sweeping, sweep_run, sweep_done);
    }
}
