// SPDX-License-Identifier: BSD-3-Clause
//
// The pool of requests, and the request for one piece of a transfer.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "volume/chunks/requests/requests.h"
#include "volume/home.h"

// The data of VOL_WRITE_ZERO_DATA, whatever its length.
static const uint8_t zeros[VOL_REQUEST_CURVEBS];

// Requests are initialized one ahead of their use, so an idle volume touches little memory, and the
// free list is empty only when all are in use.
static void prepare_request(struct cg_volume *volume) {
    struct vol_sending *sending = &volume->sending;
    if (!cg_list_empty(&sending->free) || sending->prepared == sending->inflight_max) {
        return;
    }
    struct vol_request *request = &sending->requests[sending->prepared++];
    memset(request, 0, sizeof(*request));
    request->volume = volume;
    request->call.overdue = vol_request_on_overdue;
    request->call.done = vol_request_on_reply;
    cg_list_init(&request->unsettled);
    cg_list_init(&request->call.node);
    cg_list_init(&request->node);
    cg_list_push_back(&sending->free, &request->node);
}

struct vol_request *vol_request_get(struct cg_volume *volume) {
    struct cg_list *node = cg_list_pop_front(&volume->sending.free);
    prepare_request(volume);
    return node == NULL ? NULL : CG_CONTAINER_OF(node, struct vol_request, node);
}

// Appends `length` bytes of the transfer's memory, from byte `skip` on, to the request's iovecs, of
// which `before` are in use.
static int slice_into(struct vol_request *request, uint64_t skip, uint64_t length, int before) {
    const struct vol_transfer *transfer = request->transfer;
    int count = vol_iov_slice(transfer->iov, transfer->iovcnt, skip, length, NULL);
    struct iovec *out = request->iov_heap != NULL ? request->iov_heap : request->iov;
    if (before + count > VOL_REQUEST_IOV) {
        struct iovec *heap = malloc((size_t)(before + count) * sizeof(*heap));
        if (heap == NULL) {
            return -ENOMEM;
        }
        memcpy(heap, out, (size_t)before * sizeof(*heap));
        free(request->iov_heap);
        request->iov_heap = heap;
        out = heap;
    }
    vol_iov_slice(transfer->iov, transfer->iovcnt, skip, length, out + before);
    request->iovcnt = before + count;
    return 0;
}

int vol_request_slice(struct vol_request *request, uint64_t skip, uint32_t length) {
    const struct vol_transfer *transfer = request->transfer;
    request->iovcnt = 0;
    request->iov_heap = NULL;
    switch (transfer->kind) {
    case VOL_READ:
    case VOL_WRITE:
        // The common case: one piece of memory.
        if (transfer->iovcnt == 1) {
            request->iov[0] = (struct iovec){(uint8_t *)transfer->iov->iov_base + skip, length};
            request->iovcnt = 1;
            return 0;
        }
        return slice_into(request, skip, length, 0);
    case VOL_COMPARE_AND_WRITE: {
        int error = slice_into(request, skip, length, 0);
        return error != 0 ? error
                          : slice_into(request, transfer->length + skip, length, request->iovcnt);
    }
    case VOL_WRITE_ZERO_DATA:
        assert(length <= sizeof(zeros));
        request->iov[0] = (struct iovec){(void *)(uintptr_t)zeros, length};
        request->iovcnt = 1;
        return 0;
    default:
        return 0;
    }
}

int vol_requests_create(struct cg_volume *volume) {
    volume->sending.requests =
        malloc(volume->sending.inflight_max * sizeof(*volume->sending.requests));
    if (volume->sending.requests == NULL) {
        return -ENOMEM;
    }
    volume->sending.search_ended = vol_requests_search_ended;
    prepare_request(volume);
    return 0;
}

void vol_transfer_pass_hole(struct vol_transfer *transfer, uint64_t length) {
    if (transfer->kind == VOL_READ) {
        uint64_t skip = transfer->cursor;
        uint64_t left = length;
        for (int i = 0; left > 0; i++) {
            assert(i < transfer->iovcnt);
            const struct iovec *one = &transfer->iov[i];
            if (skip >= one->iov_len) {
                skip -= one->iov_len;
                continue;
            }
            uint64_t run = one->iov_len - skip < left ? one->iov_len - skip : left;
            memset((uint8_t *)one->iov_base + skip, 0, run);
            left -= run;
            skip = 0;
        }
    } else if (transfer->kind == VOL_BLOCK_STATUS) {
        struct vol_io *io = CG_CONTAINER_OF(transfer, struct vol_io, transfer);
        if (!vol_status_add(io, length, VOL_EXTENT_HOLE)) {
            transfer->cursor = transfer->length;
            return;
        }
    }
    transfer->cursor += length;
}

static uint64_t segment_offset(const struct cg_volume *volume, const struct cg_piece *piece) {
    return piece->chunk_index % volume->chunks_per_segment * volume->layout.chunk_size +
           piece->chunk_offset;
}

static void piece_done(struct vol_transfer *transfer, const struct vol_request *request,
                       int result) {
    if (transfer->kind == VOL_ORIGIN && !transfer->witness && result == 0) {
        result = vol_origin_take(transfer, request);
    }
    vol_transfer_part_done(transfer, result);
}

bool vol_transfer_request(struct vol_transfer *transfer, const struct cg_piece *piece,
                          struct vol_segment *segment, const struct vol_parent *parent) {
    struct cg_volume *volume = transfer->volume;
    const struct vol_chunk *chunks = parent != NULL ? parent->chunks : segment->chunks;
    const struct vol_chunk *chunk = &chunks[piece->chunk_index % volume->chunks_per_segment];
    struct vol_request *request = vol_request_get(volume);
    if (request == NULL) {
        vol_transfer_wait(transfer, &volume->sending.queue, true);
        return false;
    }
    request->transfer = transfer;
    request->segment = segment;
    request->parent = parent;
    request->copyset = chunk->copyset;
    request->chunk_id = chunk->id;
    request->chunk_offset = piece->chunk_offset;
    request->length = piece->length;
    request->segment_offset = segment_offset(volume, piece);
    request->volume_offset = transfer->offset + transfer->cursor;
    request->kind = transfer->kind;
    request->bulk = false;
    request->done = piece_done;
    int error = vol_request_slice(request, transfer->cursor, piece->length);
    if (error != 0) {
        cg_list_push_front(&volume->sending.free, &request->node);
        transfer->error = error;
        return false;
    }
    transfer->cursor += transfer->kind == VOL_ORIGIN ? 1 : piece->length;
    transfer->pending++;
    segment->requests++;
    vol_request_start(request);
    return true;
}
