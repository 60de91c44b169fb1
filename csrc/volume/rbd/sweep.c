// SPDX-License-Identifier: BSD-3-Clause
//
// Searches a clone for objects that librbd has marked in the object map but not copied from the
// parent (copyup.c): after a former writer was evicted, and after an operation such as `rbd resize`
// has failed. A mark cannot be removed, so the copy is forced even into a full pool.
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/log.h"
#include "volume/rbd/map.h"
#include "volume/rbd/objects.h"
#include "volume/rbd/rbd.h"

#define MAP_WINDOW  16384U // objects
#define SWEEP_STATS 64U    // in one job

static bool sweep_is_due(const struct vol_rbd *rbd) {
    return rbd->space.swept != rbd->space.sweeps_asked;
}

// ---- On a helper, or on the worker when the helpers have ended

// Repairs some objects below `unswept`, and lowers it.
static int sweep_step(struct vol_rbd *rbd, char *error) {
    struct rbd_space *space = &rbd->space;
    uint8_t map[MAP_WINDOW / 4];
    struct rbd_object objects[SWEEP_STATS];
    uint64_t numbers[SWEEP_STATS], next = space->unswept;
    uint64_t base = (next - 1) / MAP_WINDOW * MAP_WINDOW;
    size_t count = 0;
    int result = vol_rbd_map_read(&rbd->image, base, next - base, map);
    if (result == -ENOENT) {
        space->unswept = 0; // the image has no map
        return 0;
    }
    while (result == 0 && count < SWEEP_STATS && next > base) {
        next--;
        if (vol_rbd_map_state(map, next - base) % 2 == 1) {
            vol_rbd_name_object(&rbd->gate.layout, next, objects[count].name);
            numbers[count++] = next;
        }
    }
    result = result != 0 ? result : vol_rbd_stat_objects(space->pool, objects, count);
    for (size_t i = 0; result == 0 && i < count; i++) {
        result = objects[i].result == 0 ? 0 : vol_rbd_copy_up(rbd, numbers[i], true, error);
    }
    space->unswept = result == 0 ? next : space->unswept;
    return result;
}

// Downwards, because a flatten fails above the objects that it has copied.
static int sweep_run(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_space *space = &rbd->space;
    if (space->unswept == 0) {
        space->sweeping_for = space->sweeps_asked;
        space->unswept = rbd->gate.layout.objects; // the overlap never grows
    }
    int result = space->unswept > 0 ? sweep_step(rbd, job->error) : 0;
    if (result == 0 && space->unswept == 0) {
        space->swept = space->sweeping_for;
    }
    return result;
}

int vol_rbd_sweep_finish(struct vol_rbd *rbd) {
    rbd->space.sweeps_asked += rbd->space.full && rbd->image.layer_count > 1;
    struct rbd_job job;
    int result = 0;
    while (result == 0 && rbd->image.locked && sweep_is_due(rbd)) {
        result = rbd->locked ? sweep_run(rbd, &job) : -EAGAIN;
    }
    return result;
}

// ---- On the reactor

static void sweep_done(struct vol_rbd *rbd, struct rbd_job *job) {
    if (job->result != 0) {
        cg_log(CG_LOG_WARNING, "%s: cannot complete the copies from the parent: %s",
               rbd->volume->path, job->error[0] != '\0' ? job->error : strerror(-job->result));
    } else {
        vol_rbd_sweep(rbd);
    }
}

void vol_rbd_sweep(struct vol_rbd *rbd) {
    if (rbd->locked && rbd->volume->fenced == 0 && sweep_is_due(rbd) && !rbd->space.sweeping.busy) {
        vol_rbd_run_beside(rbd, &rbd->space.sweeping, sweep_run, sweep_done);
    }
}
