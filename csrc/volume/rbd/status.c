// SPDX-License-Identifier: BSD-3-Clause
//
// Block status of a Ceph image. Each request describes the next part of the transfer's range.
#include <stdlib.h>
#include <sys/param.h>

#include "base/log.h"
#include "volume/rbd/rbd.h"

// Block status may ask for every object. After this time, the rest of the range counts as data.
#define STATUS_NS (5 * CG_NS_PER_S)

// Gateways also use block status to learn that they are not fenced.
static int status_run(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    uint64_t size;
    int result = vol_rbd_find_holes(&rbd->image, &rbd->chain, (void *)request->buffer);
    return result != 0 ? result : vol_rbd_verify(&rbd->image, &size);
}

static void status_report(struct vol_transfer *transfer, const struct rbd_runs *runs) {
    struct vol_io *io = CG_CONTAINER_OF(transfer, struct vol_io, transfer);
    bool room = true;
    for (const struct rbd_run *run = runs->found; room && run < runs->found + runs->count; run++) {
        room = vol_status_add(io, run->length, run->data ? VOL_EXTENT_DATA : VOL_EXTENT_HOLE);
        transfer->cursor += run->length;
    }
    bool late = cg_reactor_now(transfer->volume->reactor) - io->began_ns >= STATUS_NS;
    if (room && late && transfer->cursor < transfer->length) {
        vol_status_add(io, transfer->length - transfer->cursor, VOL_EXTENT_DATA);
    }
    if (!room || late) {
        transfer->cursor = transfer->length;
    }
}

// If the cursor stays, the request is repeated until the transfer's deadline.
static void status_done(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    struct cg_volume *volume = rbd->volume;
    int result = job->result == -ETIMEDOUT ? 0 : job->result;
    if (result == -ESTALE || result == -ENOENT) {
        vol_fence(volume, result, job->error);
    } else if (result != 0) {
        cg_log(CG_LOG_ERROR, "%s: block status: %s", volume->path, job->error);
    } else if (job->result == 0 && request->transfer != NULL &&
               (!vol_reads_need_lease(volume) || vol_lease_holds(volume))) {
        status_report(request->transfer, (void *)request->buffer);
    }
    vol_rbd_finish(rbd, request, result);
}

int vol_rbd_status(struct vol_rbd *rbd, struct rbd_request *request) {
    struct vol_transfer *transfer = request->transfer;
    const struct cg_io *io = vol_io_public(CG_CONTAINER_OF(transfer, struct vol_io, transfer));
    struct rbd_runs *runs = malloc(sizeof(*runs));
    if (runs == NULL) {
        return -ENOMEM;
    }
    runs->offset = request->offset;
    runs->end = transfer->offset + transfer->length;
    // One more than there is room for shows that the last extent is complete.
    runs->capacity = MIN(io->extent_capacity - io->extent_count, RBD_RUNS_MAX - 1) + 1;
    request->buffer = (uint8_t *)runs;
    request->length = 0; // status_report moves the cursor
    vol_rbd_run(rbd, &request->job, status_run, status_done);
    return 0;
}
