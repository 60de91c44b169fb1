// SPDX-License-Identifier: BSD-3-Clause
//
// Keeps a full pool from damaging a clone.
//
// librbd marks an object in the object map before it copies the parent's data to it. If the pool
// then refuses the copy, the mark remains, and `rbd flatten` before Ceph 18.2.5 skips the object
// and loses that data. A mark cannot be removed, so these functions force the copy. That takes at
// most one object for each request that was in flight when the pool became full.
//
// librbd also runs `rbd flatten` for other clients, and does not tell us when that fails. A sweep
// of the whole map finds those objects.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/log.h"
#include "volume/rbd/rbd.h"

#define MAP_HEADER  18U    // bytes; two bits for each object follow, highest bits first
#define MAP_WINDOW  16384U // objects
#define SWEEP_STATS 64U    // in one job
// While the pool is full, a flatten can fail at any time, and must not be repeated before a sweep.
#define SWEEP_PAUSE_NS (200 * CG_NS_PER_MS)
#define NAME_SIZE      128U

// Stripe units go round `width` objects. One such set of objects covers a `period` of the image.
struct layout {
    uint64_t object_size;
    uint64_t unit;
    uint64_t width;
    uint64_t period;
    uint64_t overlap; // with the parent
    uint64_t objects; // that can inherit data; 0 if the image is no clone or has no object map
    char prefix[NAME_SIZE - 20];
};

static int layout_read(void *image, struct layout *layout) {
    struct rbd_info info;
    uint64_t features;
    layout->objects = 0;
    int result = vol_ceph.rbd_get_overlap(image, &layout->overlap);
    result = result != 0 ? result : vol_ceph.rbd_get_features(image, &features);
    if (result != 0 || layout->overlap == 0 || (features & RBD_FEATURE_OBJECT_MAP) == 0) {
        return result;
    }
    if ((result = vol_ceph.rbd_stat(image, &info, sizeof(info))) != 0 ||
        (result = vol_ceph.rbd_get_stripe_unit(image, &layout->unit)) != 0 ||
        (result = vol_ceph.rbd_get_stripe_count(image, &layout->width)) != 0 ||
        (result = vol_ceph.rbd_get_block_name_prefix(image, layout->prefix,
                                                     sizeof(layout->prefix))) != 0) {
        return result;
    }
    layout->object_size = info.object_size;
    layout->period = info.object_size * layout->width;
    layout->objects = layout->overlap / layout->period * layout->width +
                      MIN(layout->width, howmany(layout->overlap % layout->period, layout->unit));
    return 0;
}

// Reads the layout, and the objects [*first, *end) that may hold inherited data of the request.
static int layout_locate(void *image, const struct rbd_request *request, struct layout *layout,
                         uint64_t *first, uint64_t *end) {
    int result = layout_read(image, layout);
    *first = *end = 0;
    if (layout->objects > 0) {
        *first = request->offset / layout->period * layout->width;
        *end = MIN(layout->objects,
                   howmany(request->offset + request->length, layout->period) * layout->width);
    }
    return result;
}

// ---- One object

static int object_force(struct vol_rbd *rbd, const char *name, const char *data, size_t length) {
    void *operation = vol_ceph.rados_create_write_op();
    // It does nothing if a write has created the object meanwhile.
    vol_ceph.rados_write_op_exec(operation, "rbd", "copyup", data, length, NULL);
    int result =
        vol_ceph.rados_write_op_operate(operation, rbd->space.pool, name, NULL, RADOS_FULL_FORCE);
    vol_ceph.rados_release_write_op(operation);
    return result;
}

// Copies the parent's data to a missing object. Without `force`, -ENOSPC if there is any.
static int object_copy_up(struct vol_rbd *rbd, const struct layout *layout, uint64_t number,
                          bool force) {
    char name[NAME_SIZE];
    uint64_t size;
    snprintf(name, sizeof(name), "%s.%016" PRIx64, layout->prefix, number);
    int result = vol_ceph.rados_stat(rbd->space.pool, name, &size, NULL);
    if (result != -ENOENT) {
        return result;
    }
    char *data = malloc(layout->object_size);
    result = data == NULL ? -ENOMEM : 0;
    uint64_t at = number / layout->width * layout->period + number % layout->width * layout->unit;
    size_t length = 0;
    for (; result >= 0 && length < layout->object_size && at < layout->overlap;
         at += layout->unit * layout->width) {
        result = (int)vol_ceph.rbd_read(rbd->image.handle, at,
                                        MIN(layout->unit, layout->overlap - at), data + length);
        length += (size_t)MAX(result, 0);
    }
    while (length > 0 && data[length - 1] == 0) {
        length--;
    }
    if (result >= 0 && (result = vol_rbd_confirm(&rbd->image, cg_boottime_ns())) == 0 &&
        length > 0) {
        result = force ? object_force(rbd, name, data, length) : -ENOSPC;
    }
    free(data);
    return MIN(result, 0);
}

int vol_rbd_check_trim(struct vol_rbd *rbd, const struct rbd_request *request) {
    struct layout layout;
    uint64_t number, end;
    int result = layout_locate(rbd->image.handle, request, &layout, &number, &end);
    for (; result == 0 && number < end; number++) {
        result = object_copy_up(rbd, &layout, number, false);
    }
    return result;
}

// ---- Marked objects

// Repairs objects from *end down to `first`, and lowers *end. It may stop early.
static int map_repair(struct vol_rbd *rbd, const struct layout *layout, uint64_t first,
                      uint64_t *end) {
    struct rbd_space *space = &rbd->space;
    // The overlap never grows, and objects within it are never removed.
    if (space->sound == NULL && (space->sound = calloc(layout->objects / 8 + 1, 1)) == NULL) {
        return -ENOMEM;
    }
    char name[NAME_SIZE], map[MAP_WINDOW / 4] = {0};
    uint64_t base = (*end - 1) / MAP_WINDOW * MAP_WINDOW;
    snprintf(name, sizeof(name), "rbd_object_map.%s", rbd->image.link.imageId);
    int result =
        vol_ceph.rados_read(rbd->image.pool, name, map, sizeof(map), MAP_HEADER + base / 4);
    for (unsigned stats = 0; result >= 0 && stats<SWEEP_STATS && * end> MAX(first, base);) {
        uint64_t number = --*end;
        bool marked = ((uint8_t)map[(number - base) / 4] >> (6 - number % 4 * 2) & 3) != 0;
        if (marked && !isset(space->sound, number)) {
            stats++;
            if ((result = object_copy_up(rbd, layout, number, true)) == 0) {
                setbit(space->sound, number);
            }
        }
    }
    return MIN(result, 0);
}

void vol_rbd_repair(struct vol_rbd *rbd, const struct rbd_request *request) {
    struct layout layout;
    uint64_t first, end;
    int result = layout_locate(rbd->image.handle, request, &layout, &first, &end);
    while (result == 0 && end > first) {
        result = map_repair(rbd, &layout, first, &end);
    }
    if (result != 0) {
        atomic_store(&rbd->space.sweep_due, true);
    }
}

// Downwards, because a flatten fails above the objects that it has copied. 1: there is more to do.
static int sweep_run(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    struct rbd_space *space = &rbd->space;
    if (space->unswept == 0 && atomic_exchange(&space->sweep_due, false)) {
        space->unswept = UINT64_MAX;
    }
    struct layout layout;
    int result = layout_read(rbd->image.handle, &layout);
    space->unswept = MIN(space->unswept, layout.objects);
    if (space->unswept > 0) {
        result = map_repair(rbd, &layout, 0, &space->unswept);
    }
    if (result != 0) {
        atomic_store(&space->sweep_due, true);
        return vol_rbd_failed(&rbd->image, result, "cannot complete the copies from the parent");
    }
    return space->unswept > 0;
}

static void sweep_on_timer(struct cg_timer *timer) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(timer, struct vol_rbd, space.sweep_timer);
    atomic_store(&rbd->space.sweep_due, true);
    vol_rbd_sweep(rbd);
}

static void sweep_done(struct vol_rbd *rbd, struct rbd_job *job) {
    struct cg_reactor *reactor = rbd->volume->reactor;
    if (job->result < 0) {
        cg_log(CG_LOG_WARNING, "%s: %s", rbd->volume->path, job->error);
    } else if (job->result > 0) {
        vol_rbd_run(rbd, job, sweep_run, sweep_done);
    } else if (rbd->space.full) {
        rbd->space.sweep_timer.fire = sweep_on_timer;
        (void)cg_timer_arm(reactor, &rbd->space.sweep_timer,
                           cg_reactor_now(reactor) + SWEEP_PAUSE_NS);
    }
}

void vol_rbd_sweep(struct vol_rbd *rbd) {
    if (rbd->locked && rbd->volume->fenced == 0 && rbd->space.sweep_due &&
        !rbd->space.sweeping.busy) {
        vol_rbd_run(rbd, &rbd->space.sweeping, sweep_run, sweep_done);
    }
}

void vol_rbd_sweep_finish(struct vol_rbd *rbd) {
    struct rbd_space *space = &rbd->space;
    while (rbd->image.locked && (space->unswept > 0 || space->sweep_due) &&
           sweep_run(rbd, NULL) >= 0) {
    }
    free(space->sound);
}
