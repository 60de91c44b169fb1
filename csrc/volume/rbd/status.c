// SPDX-License-Identifier: BSD-3-Clause
//
// Block status of a Ceph image.
#include <stdlib.h>
#include <sys/param.h>

#include "volume/rbd/rbd.h"

// Block status asks for every object. After this time, the rest of the range counts as data.
#define STATUS_NS (5 * CG_NS_PER_S)

// Extents of parents and of striped images overlap, and come in any order.
static int status_on_extent(uint64_t offset, size_t length, int exists, void *context) {
    struct rbd_request *request = context;
    uint64_t end = MIN(offset + length, request->offset + request->length);
    uint64_t first = request->offset / VOL_BLOCK;
    for (uint64_t block = MAX(offset / VOL_BLOCK, first); exists && block * VOL_BLOCK < end;
         block++) {
        request->buffer[block - first] = 1;
    }
    return 0;
}

// Whole-object mode would be faster, but it takes the lock. Gateways also use block status to learn
// that they are not fenced.
static int status_run(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    uint64_t size;
    int result =
        vol_ceph.rbd_diff_iterate2(rbd->image.handle, NULL, request->offset, request->length, true,
                                   false, status_on_extent, request);
    return result < 0 ? vol_rbd_failed(&rbd->image, result, "block status")
                      : vol_rbd_verify(&rbd->image, &size);
}

static void status_done(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    struct vol_transfer *transfer = request->transfer;
    if (transfer != NULL && job->result == 0) {
        struct vol_io *io = CG_CONTAINER_OF(transfer, struct vol_io, transfer);
        const uint8_t *flag = request->buffer;
        bool room = true;
        for (uint64_t at = request->offset, end = at + request->length; room && at < end; flag++) {
            uint64_t run = MIN(VOL_BLOCK - at % VOL_BLOCK, end - at);
            room = vol_status_add(io, run, *flag ? VOL_EXTENT_DATA : VOL_EXTENT_HOLE);
            at += run;
        }
        bool late = cg_reactor_now(rbd->volume->reactor) - io->began_ns >= STATUS_NS;
        if (room && late && transfer->cursor < transfer->length) {
            vol_status_add(io, transfer->length - transfer->cursor, VOL_EXTENT_DATA);
        }
        if (!room || late) {
            transfer->cursor = transfer->length;
        }
    }
    vol_rbd_finish(rbd, request, job->result);
}

int vol_rbd_status(struct vol_rbd *rbd, struct rbd_request *request) {
    request->buffer = calloc(request->length / VOL_BLOCK + 2, 1);
    if (request->buffer == NULL) {
        return -ENOMEM;
    }
    vol_rbd_run(rbd, &request->job, status_run, status_done);
    return 0;
}
