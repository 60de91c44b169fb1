// SPDX-License-Identifier: BSD-3-Clause
//
// Copies a clone's inherited data before librbd gets another client's request to flatten it.
//
// If the clone has snapshots, librbd's flatten sends two operations for each object: the copy, and
// an empty write. Should a full pool refuse only the copy, the write would create an object that
// hides the parent's data. Ceph 16 also skips objects whose copy has failed before (copyup.c).
// Neither matters once every object with inherited data exists, and none is ever removed.
//
// Until then the request gets no answer, and its sender repeats it every 5 s.
#include <string.h>
#include <sys/eventfd.h>
#include <sys/param.h>

#include "base/log.h"
#include "volume/rbd/objects.h"
#include "volume/rbd/rbd.h"

#define COPIES_MAX     10U // at a time, as in librbd
#define SEARCH_OBJECTS 1024U
#define ABANDONED_NS   (30 * CG_NS_PER_S)

// ---- On a thread of librados

bool vol_rbd_flatten_admit(struct vol_rbd *rbd, const struct rbd_note *note) {
    struct rbd_flatten *flatten = &rbd->flatten;
    struct rbd_image *image = &rbd->image;
    if (image->layer_count == 1 || flatten->ready) {
        return true;
    }
    struct rbd_locker locker;
    if (vol_rbd_get_locker(image, RBD_LOCK_NAME, &locker) != 0 ||
        strcmp(locker.address, image->address) != 0) {
        vol_rbd_answer(image, note->id, 0); // librbd might have the lock by the time it looks
        return false;
    }
    int failure = flatten->failure;
    bool fails = failure != 0 && cg_now_ns() < flatten->wanted_until_ns;
    flatten->wanted_until_ns = fails ? 0 : cg_now_ns() + ABANDONED_NS;
    if (failure != 0) {
        flatten->failure = 0;
    }
    if (fails) {
        vol_rbd_answer(image, note->id, failure);
    } else {
        flatten->waiting = note->id;
        eventfd_write(image->event_fd, 1);
    }
    return false;
}

// ---- On the worker

static int flatten_search(struct vol_rbd *rbd, const struct rbd_clone *layout) {
    struct rbd_runs *runs = &rbd->flatten.runs;
    runs->offset = rbd->flatten.offset;
    runs->end = MIN(layout->overlap, runs->offset + SEARCH_OBJECTS * layout->object_size);
    runs->capacity = RBD_RUNS_MAX;
    int result = vol_rbd_find_holes(&rbd->image, &rbd->chain, runs);
    runs->count = result == 0 ? runs->count : 0;
    return result;
}

// Finds an offset in each of the next objects with data, and moves *at beyond them.
static size_t flatten_select(const struct rbd_runs *runs, const struct rbd_clone *layout,
                             uint64_t *at, uint64_t offsets[COPIES_MAX]) {
    size_t count = 0;
    uint64_t end = runs->offset;
    for (const struct rbd_run *run = runs->found; run < runs->found + runs->count; run++) {
        end = MIN(end + run->length, layout->overlap);
        for (; run->data && *at < end; *at += layout->unit - *at % layout->unit) {
            size_t i = 0;
            while (i < count &&
                   vol_rbd_object_at(layout, offsets[i]) != vol_rbd_object_at(layout, *at)) {
                i++;
            }
            if (i == COPIES_MAX) {
                return count;
            }
            if (i == count) {
                offsets[count++] = *at;
            }
        }
        *at = MAX(*at, end);
    }
    return count;
}

static int flatten_copy(struct vol_rbd *rbd, const struct rbd_clone *layout,
                        const uint64_t *offsets, size_t count) {
    struct rbd_object objects[COPIES_MAX];
    for (size_t i = 0; i < count; i++) {
        vol_rbd_name_object(layout, vol_rbd_object_at(layout, offsets[i]), objects[i].name);
    }
    int result = vol_rbd_stat_objects(rbd->space.pool, objects, count);
    result = result != 0 ? result : vol_rbd_confirm(&rbd->image, cg_boottime_ns());
    void *copies[COPIES_MAX];
    size_t started = 0;
    for (size_t i = 0; result == 0 && i < count; i++) {
        if (objects[i].result == 0) {
            continue;
        }
        result = rbd->space.full ? -ENOSPC
                                 : vol_ceph.rbd_aio_create_completion(NULL, NULL, &copies[started]);
        if (result == 0 && (result = vol_rbd_start_copy(rbd, offsets[i], copies[started++])) != 0) {
            vol_ceph.rbd_aio_release(copies[--started]);
        }
    }
    for (size_t i = 0; i < started; i++) {
        vol_ceph.rbd_aio_wait_for_complete(copies[i]);
        int value = (int)vol_ceph.rbd_aio_get_return_value(copies[i]);
        vol_ceph.rbd_aio_release(copies[i]);
        if (value < 0 && value != -EILSEQ) {
            rbd->space.sweeps_asked++;
            result = value;
        }
    }
    return result;
}

static int flatten_step(struct vol_rbd *rbd, const struct rbd_clone *layout) {
    struct rbd_flatten *flatten = &rbd->flatten;
    uint64_t offsets[COPIES_MAX], next = flatten->offset;
    if (next >= layout->overlap) {
        flatten->ready = true;
        return 0;
    }
    size_t count = flatten_select(&flatten->runs, layout, &next, offsets);
    if (next == flatten->offset) {
        return flatten_search(rbd, layout);
    }
    int result = flatten_copy(rbd, layout, offsets, count);
    flatten->offset = result == 0 ? next : flatten->offset;
    uint64_t size;
    bool has_shrunk =
        result == -EINVAL && vol_ceph.rbd_get_size(rbd->image.handle, &size) == 0 && size < next;
    return has_shrunk ? 0 : result; // the next step gets the new overlap
}

static int flatten_run(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    struct rbd_clone layout;
    int result = vol_rbd_read_clone(rbd, &layout);
    result = result != 0 ? result : flatten_step(rbd, &layout);
    if (result != 0 && result != -ETIMEDOUT) {
        // The sender takes EINVAL for an image that is flat already.
        rbd->flatten.failure = result == -EINVAL ? -EIO : result;
    } else if (!rbd->flatten.ready) {
        return 0;
    }
    vol_rbd_answer(&rbd->image, rbd->flatten.waiting, 0);
    return result;
}

// ---- On the reactor

static void flatten_done(struct vol_rbd *rbd, struct rbd_job *job) {
    if (job->result == -ESTALE || rbd->image.broken != 0) {
        vol_fence(rbd->volume, -ESTALE, job->error);
    } else if (job->result != 0) {
        cg_log(CG_LOG_WARNING, "%s: cannot copy from the parent for `rbd flatten`: %s",
               rbd->volume->path, strerror(-job->result));
        vol_rbd_sweep(rbd);
    }
}

void vol_rbd_flatten(struct vol_rbd *rbd) {
    struct rbd_flatten *flatten = &rbd->flatten;
    if (flatten->failure == 0 && cg_reactor_now(rbd->volume->reactor) < flatten->wanted_until_ns &&
        !flatten->ready && !flatten->copying.busy && rbd->locked && rbd->volume->fenced == 0) {
        vol_rbd_run(rbd, &flatten->copying, flatten_run, flatten_done);
    }
}
