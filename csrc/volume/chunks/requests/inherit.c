// SPDX-License-Identifier: BSD-3-Clause
//
// What the requests of a clone do besides those of other volumes: they keep its cached block maps
// up to date, and read from its parents what its chunks lack. See operations/parents.h.
#include <errno.h>
#include <stdlib.h>

#include "base/varint.h"
#include "volume/chunks/requests/requests.h"

static uint32_t chunk_of(const struct vol_request *request) {
    return (uint32_t)(request->segment_offset / request->volume->layout.chunk_size);
}

void vol_parents_changing(const struct vol_request *request) {
    const struct vol_parents *parents = request->segment->parents;
    struct vol_origin *origin = parents != NULL ? parents->origins[chunk_of(request)] : NULL;
    if (origin == NULL) {
        return;
    }
    uint32_t end = (request->chunk_offset + request->length + VOL_BLOCK - 1) / VOL_BLOCK;
    for (uint32_t block = request->chunk_offset / VOL_BLOCK; block < end; block++) {
        origin->place[block] |= VOL_ORIGIN_OWN;
    }
}

// Answers come in any order.
static void note_place(uint8_t *place, uint8_t number) {
    uint8_t parent = *place & (uint8_t)~VOL_ORIGIN_OWN;
    if (number == VOL_ORIGIN_OWN) {
        *place |= VOL_ORIGIN_OWN;
    } else if (parent == VOL_ORIGIN_NOWHERE || number < parent) {
        *place = (uint8_t)((*place & VOL_ORIGIN_OWN) | number);
    }
}

int vol_origin_take(struct vol_transfer *transfer, const struct vol_request *request) {
    struct vol_origin *origin = CG_CONTAINER_OF(transfer, struct vol_origin, transfer);
    uint8_t number = VOL_ORIGIN_OWN;
    if (request->parent != NULL) {
        number = (uint8_t)(1 + (request->parent - origin->segment->parents->parent));
    }
    if (request->hole) {
        return 0;
    }
    const uint8_t *at = request->runs;
    const uint8_t *end = at + request->runs_length;
    uint32_t count = request->length / VOL_BLOCK;
    for (uint32_t block = 0; block < count;) {
        uint64_t run = 0;
        at = at == end ? NULL : cg_varint_get(at, end, &run);
        if (at == NULL || (run >> 1) == 0 || (run >> 1) > count - block) {
            return -EIO;
        }
        for (uint32_t left = (uint32_t)(run >> 1); left > 0; left--, block++) {
            if ((run & 1) != 0) {
                note_place(&origin->place[block], number);
            }
        }
    }
    return 0;
}

// A part of another transfer, its owner, that its chunk lacks.
struct missing {
    struct vol_transfer transfer;
    struct iovec iov[];
};

static void on_missing(struct vol_transfer *transfer) {
    struct vol_transfer *owner = transfer->owner;
    int error = transfer->error;
    free(CG_CONTAINER_OF(transfer, struct missing, transfer));
    vol_transfer_part_done(owner, error);
}

static int read_missing(const struct vol_request *request, uint32_t skip, uint32_t length) {
    const struct cg_rpc_call *call = &request->call;
    int count = vol_iov_slice(call->receive_iov, call->receive_iovcnt, skip, length, NULL);
    struct missing *missing = calloc(1, sizeof(*missing) + (size_t)count * sizeof(missing->iov[0]));
    if (missing == NULL) {
        return -ENOMEM;
    }
    vol_iov_slice(call->receive_iov, call->receive_iovcnt, skip, length, missing->iov);
    struct vol_transfer *owner = request->transfer;
    missing->transfer = (struct vol_transfer){
        .volume = request->volume,
        .deadline_ns = owner->deadline_ns,
        .view = owner->view,
        .offset = request->volume_offset + skip,
        .length = length,
        .iov = missing->iov,
        .iovcnt = count,
        .kind = VOL_READ,
        .missing = true,
        .done = on_missing,
        .owner = owner,
    };
    owner->pending++;
    vol_transfer_start(&missing->transfer);
    return 0;
}

int vol_parents_read_missing(struct vol_request *request) {
    if (request->hole) { // the chunk does not exist
        request->hole = false;
        return read_missing(request, 0, request->length);
    }
    const uint8_t *at = request->runs;
    const uint8_t *end = at + request->runs_length;
    uint32_t before = request->chunk_offset % VOL_BLOCK; // of the first run's bytes
    for (uint32_t done = 0; done < request->length;) {
        uint64_t run = 0;
        at = at == end ? NULL : cg_varint_get(at, end, &run);
        if (at == NULL || (run >> 1) == 0 || (run >> 1) > VOL_ORIGIN_BLOCKS) {
            return -EPROTO; // a chunkserver that does not know clones would tell nothing
        }
        uint32_t length = (uint32_t)(run >> 1) * VOL_BLOCK - before;
        length = length < request->length - done ? length : request->length - done;
        int error = (run & 1) != 0 ? 0 : read_missing(request, done, length);
        if (error != 0) {
            return error;
        }
        done += length;
        before = 0;
    }
    return 0;
}
