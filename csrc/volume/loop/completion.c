// SPDX-License-Identifier: BSD-3-Clause
//
// The end of an IO: its range lock, its metrics and its callback.
#include <errno.h>

#include "volume/loop/client.h"
#include "volume/loop/volume.h"

void vol_ranges_grant(struct cg_volume *volume) {
    if (volume->merging.granting) {
        return; // further up the stack: it sees to these too
    }
    volume->merging.granting = true;
    struct cg_range *range;
    while ((range = cg_range_granted(&volume->merging.ranges)) != NULL) {
        struct vol_io *io = CG_CONTAINER_OF(range, struct vol_io, range);
        cg_timer_disarm(&io->transfer.timer);
        io->transfer.resume(io);
    }
    volume->merging.granting = false;
}

// The store's fault, not an answer to the caller's own doing.
static bool is_failure(int result) {
    return result == -EIO || result == -ETIMEDOUT || result == -EBADMSG || result == -ENOSPC ||
           result == -ENOMEM;
}

static void count(struct cg_volume *volume, const struct cg_io *io, uint64_t began_ns) {
    struct vol_metrics *metrics = &volume->metrics;
    // A local read can end in the iteration in which it began.
    uint64_t took_ns = cg_reactor_clock(volume->reactor) - began_ns;
    if (io->result == -ECANCELED) {
        return;
    }
    if (io->result != 0) {
        cg_count(&metrics->errors, 1);
        cg_count(&metrics->failures, is_failure(io->result));
    }
    switch (io->op) {
    case CG_OP_READ:
        cg_latency_add(&metrics->reads, took_ns);
        cg_count(&metrics->read_bytes, io->length);
        break;
    case CG_OP_WRITE:
        cg_latency_add(&metrics->writes, took_ns);
        cg_count(&metrics->written_bytes, io->length);
        break;
    default:
        cg_latency_add(&metrics->others, took_ns);
        break;
    }
}

void vol_io_end(struct vol_io *state, int result) {
    struct cg_volume *volume = state->transfer.volume;
    struct cg_io *io = vol_io_public(state);
    io->result = result == -ETIMEDOUT && state->transfer.withdrawn ? -ECANCELED : result;
    bool ranged = state->range.state != CG_RANGE_IDLE;
    cg_range_release(&state->range);
    count(volume, io, state->began_ns);
    cg_client_complete(volume->client, io);
    if (ranged && !cg_list_empty(&volume->merging.ranges.waiting)) {
        vol_ranges_grant(volume);
    }
}

void vol_io_delivered(struct cg_volume *volume) {
    volume->end.ios--;
    cg_count(&volume->metrics.inflight, (uint64_t)-1);
    if (volume->end.ios == 0 && volume->interrupted) {
        volume->interrupted = false;
        vol_engine_resume(volume);
    }
    if (volume->end.ios == 0 && volume->end.drained != NULL) {
        void (*drained)(struct cg_volume *) = volume->end.drained;
        volume->end.drained = NULL;
        drained(volume);
    }
}
