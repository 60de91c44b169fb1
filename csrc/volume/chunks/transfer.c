// SPDX-License-Identifier: BSD-3-Clause
#include <assert.h>
#include <errno.h>
#include <string.h>

#include "volume/chunks/chunks.h"
#include "volume/chunks/clone.h"
#include "volume/chunks/parents.h"
#include "volume/chunks/scan.h"
#include "volume/chunks/witness.h"

// The longest piece that one request may carry.
static uint32_t piece_max(const struct vol_transfer *transfer) {
    const struct cg_volume *volume = transfer->volume;
    switch (transfer->kind) {
    case VOL_WRITE_ZEROES:
    case VOL_TRIM:
    case VOL_BLOCK_STATUS:
        return UINT32_MAX; // no data: up to the chunk's end
    default:
        return volume->max_request;
    }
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

// How many bytes from the piece on are certainly unallocated. No request is needed, so this may be
// much longer than one.
static uint64_t hole_length(struct vol_transfer *transfer, const struct cg_piece *piece) {
    const struct cg_volume *volume = transfer->volume;
    uint64_t offset = transfer->offset + transfer->cursor;
    uint64_t left = transfer->length - transfer->cursor;
    struct cg_piece whole;
    cg_split_next(&volume->layout, offset, left, UINT32_MAX, &whole);
    uint64_t index = piece->chunk_index / volume->chunks_per_segment;
    // A stripe goes through a row of chunks, which has to be unallocated as a whole.
    uint64_t row = volume->layout.stripe_count != 0 ? volume->layout.stripe_count : 1;
    if (whole.length == left || volume->clone != NULL ||
        piece->chunk_index / row * row < index * volume->chunks_per_segment) {
        return whole.length;
    }
    uint64_t chunks = vol_segment_holes_end(transfer, index) * volume->chunks_per_segment;
    uint64_t end = chunks / row * row * volume->layout.chunk_size;
    if (end <= offset) {
        return whole.length;
    }
    return end - offset < left ? end - offset : left;
}

// The volume has no segment there; `segment` says what is known of it, if anything is.
static bool pass_unallocated(struct vol_transfer *transfer, const struct cg_piece *piece,
                             struct vol_segment *segment) {
    struct cg_volume *volume = transfer->volume;
    if (vol_clone_has(volume, piece->chunk_index / volume->chunks_per_segment)) {
        return vol_clone_pass(transfer);
    }
    if (segment != NULL && vol_inherits(segment)) {
        return vol_parents_pass(transfer, piece, segment);
    }
    if (!vol_witness_admit(transfer)) {
        return false;
    }
    vol_transfer_pass_hole(transfer, hole_length(transfer, piece));
    return true;
}

bool vol_chunks_submit(struct vol_transfer *transfer) {
    struct cg_volume *volume = transfer->volume;
    if (vol_kind_changes(transfer->kind) && vol_snapshots_hold(transfer)) {
        return false;
    }
    if (transfer->kind == VOL_ORIGIN) {
        return transfer->witness ? vol_witness_submit(transfer) : vol_origin_ask(transfer);
    }
    if (transfer->kind == VOL_BLOCK_STATUS && volume->native) {
        return vol_scan_submit(transfer);
    }
    struct cg_piece piece;
    cg_split_next(&volume->layout, transfer->offset + transfer->cursor,
                  transfer->length - transfer->cursor, piece_max(transfer), &piece);
    struct vol_segment *segment = NULL;
    switch (vol_segment_find(transfer, piece.chunk_index, &segment)) {
    case VOL_FOUND_CHUNK:
        break;
    case VOL_FOUND_HOLE:
        return pass_unallocated(transfer, &piece, segment);
    case VOL_FOUND_WAIT:
        return false;
    case VOL_FOUND_ERROR:
        transfer->error = -ENOMEM;
        return false;
    }
    if (transfer->kind == VOL_BLOCK_STATUS) {
        // CurveBS does not tell; what is allocated may hold data.
        struct vol_io *io = CG_CONTAINER_OF(transfer, struct vol_io, transfer);
        bool room = vol_status_add(io, piece.length, VOL_EXTENT_DATA);
        transfer->cursor = room ? transfer->cursor + piece.length : transfer->length;
        return true;
    }
    if (transfer->trims && vol_trim_whole(transfer, segment)) {
        return false;
    }
    if (transfer->missing && vol_inherits(segment)) {
        return vol_parents_pass(transfer, &piece, segment);
    }
    const struct vol_parent *parent = NULL;
    if (transfer->kind == VOL_READ && vol_inherits(segment)) {
        piece.length = vol_parents_split(segment, &piece, &parent);
    }
    return vol_transfer_request(transfer, &piece, segment, parent);
}

void vol_transfer_request_done(struct vol_transfer *transfer, struct vol_request *request,
                               int result) {
    if (transfer->kind == VOL_BLOCK_STATUS) {
        vol_scan_request_done(transfer, request, result);
        return;
    }
    if (transfer->kind == VOL_ORIGIN && !transfer->witness && result == 0) {
        result = vol_origin_take(transfer, request);
    }
    vol_transfer_part_done(transfer, result);
}
