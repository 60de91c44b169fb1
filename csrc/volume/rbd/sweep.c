// SPDX-License-Identifier: BSD-3-Clause
//
// Searches a whole clone for incomplete copies from the parent (copyup.c): after a
// former writer was evicted, after a change has failed, and after `rbd flatten` has failed.
#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/log.h"
#include "volume/rbd/rbd.h"

static bool sweep_is_due(const struct vol_rbd *rbd) {
    return rbd->space.swept != rbd->space.sweeps_asked;
}

// ---- On the worker

int vol_rbd_lock_for_writing(struct vol_rbd *rbd) {
    struct rbd_space *space = &rbd->space;
    int result = vol_rbd_lock(&rbd->image);
    if (result != 0) {
        return result;
    }
    result = vol_rbd_read_clone(rbd, &space->layout);
    if (result == 0 && (space->copied = calloc(space->layout.objects / 8 + 1, 1)) == NULL) {
        result = -ENOMEM;
    }
    if (result != 0) {
        return vol_rbd_failed(&rbd->image, result, "cannot read the image's layout");
    }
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
    space->sweeps_asked += space->full && rbd->image.layer_count > 1;
    int result = 0;
    while (result == 0 && rbd->image.locked && sweep_is_due(rbd)) {
        uint64_t size;
        result = vol_rbd_refresh(&rbd->image, &size);
        result = result != 0 ? result : sweep_run(rbd, NULL);
    }
    free(space->sound);
    free(space->copied);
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
