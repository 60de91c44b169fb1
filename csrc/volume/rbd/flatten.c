// SPDX-License-Identifier: BSD-3-Clause
//
// Copies a clone's inherited data before librbd gets another client's request to flatten it.
//
// librbd's flatten can lose that data in the same ways as its writes (copyup.c). It cannot once
// every object with inherited data exists, and none is ever removed.
//
// Until then the request gets no answer, and its sender repeats it every 5 s.
#include <string.h>
#include <sys/eventfd.h>
#include <sys/param.h>

#include "base/log.h"
#include "volume/rbd/rbd.h"

#define SEARCH_OBJECTS 1024U
#define ABANDONED_NS   (30 * CG_NS_PER_S)

// ---- On a thread of librados

bool vol_rbd_flatten_admit(struct vol_rbd *rbd, const struct rbd_note *note) {
    struct rbd_flatten *flatten = &rbd->flatten;
    struct rbd_image *image = &rbd->image;
    if (image->layer_count == 1 || flatten->ready) {
        return true;
    }
    if (!vol_rbd_has_lock(image)) {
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

// Selects the next objects with data, and moves `next` beyond them.
static void flatten_select(struct rbd_flatten *flatten, const struct rbd_clone *layout) {
    const struct rbd_runs *runs = &flatten->runs;
    uint64_t end = runs->offset, *at = &flatten->next;
    for (const struct rbd_run *run = runs->found; run < runs->found + runs->count; run++) {
        end = MIN(end + run->length, layout->overlap);
        for (; run->data && *at < end; *at += layout->unit - *at % layout->unit) {
            unsigned i = 0;
            while (i < flatten->count &&
                   flatten->copies[i].number != vol_rbd_object_at(layout, *at)) {
                i++;
            }
            if (i == RBD_HELPERS_MAX) {
                return;
            }
            if (i == flatten->count) {
                flatten->copies[flatten->count++].number = vol_rbd_object_at(layout, *at);
            }
        }
        *at = MAX(*at, end);
    }
}

static int flatten_run_select(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    struct rbd_flatten *flatten = &rbd->flatten;
    struct rbd_clone layout;
    int result = vol_rbd_read_clone(rbd, &layout);
    if (result != 0) {
        return vol_rbd_failed(&rbd->image, result, "cannot read the image's layout");
    }
    if (flatten->offset >= layout.overlap) {
        flatten->ready = true;
        vol_rbd_answer(&rbd->image, flatten->waiting, 0);
        return 0;
    }
    flatten_select(flatten, &layout);
    return flatten->next == flatten->offset ? flatten_search(rbd, &layout) : 0;
}

// ---- On a helper

static int flatten_run_copy(struct vol_rbd *rbd, struct rbd_job *job) {
    uint64_t number = CG_CONTAINER_OF(job, struct rbd_flatten_copy, job)->number;
    return vol_rbd_copy_up(rbd, number, false, job->error);
}

// ---- On the reactor

static void flatten_note_result(struct vol_rbd *rbd, const struct rbd_job *job) {
    struct rbd_flatten *flatten = &rbd->flatten;
    if (job->result == 0) {
        return;
    }
    flatten->next = flatten->offset;
    if (job->result == -ETIMEDOUT || flatten->failure != 0) {
        return;
    }
    // The sender takes EINVAL for an image that is flat already.
    flatten->failure = job->result == -EINVAL ? -EIO : job->result;
    vol_rbd_answer(&rbd->image, flatten->waiting, 0);
    const char *reason = job->error[0] != '\0' ? job->error : strerror(-job->result);
    if (job->result == -ESTALE || rbd->image.broken != 0) {
        vol_fence(rbd->volume, -ESTALE, reason);
    } else {
        cg_log(CG_LOG_WARNING, "%s: cannot copy from the parent for `rbd flatten`: %s",
               rbd->volume->path, reason);
    }
}

static void flatten_on_copied(struct vol_rbd *rbd, struct rbd_job *job) {
    rbd->flatten.pending--;
    flatten_note_result(rbd, job);
}

static void flatten_on_selected(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_flatten *flatten = &rbd->flatten;
    for (; flatten->pending < flatten->count; flatten->pending++) {
        vol_rbd_run_beside(rbd, &flatten->copies[flatten->pending].job, flatten_run_copy,
                           flatten_on_copied);
    }
    flatten_note_result(rbd, job);
}

void vol_rbd_flatten(struct vol_rbd *rbd) {
    struct rbd_flatten *flatten = &rbd->flatten;
    if (flatten->failure == 0 && cg_reactor_now(rbd->volume->reactor) < flatten->wanted_until_ns &&
        !flatten->ready && !flatten->selecting.busy && flatten->pending == 0 && rbd->locked &&
        rbd->volume->fenced == 0) {
        flatten->offset = flatten->next;
        flatten->count = 0;
        vol_rbd_run(rbd, &flatten->selecting, flatten_run_select, flatten_on_selected);
    }
}
