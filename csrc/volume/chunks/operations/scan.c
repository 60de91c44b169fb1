// SPDX-License-Identifier: BSD-3-Clause
//
// The course of a scan, and the extents that follow from its answers.
#include "volume/chunks/operations/scan.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "volume/chunks/operations/witness.h"

#define WINDOW_MAX    8192U // queries; their answers take at most 4 MiB
#define WINDOW_GROWTH 8U

static struct vol_io *io_of(struct vol_transfer *transfer) {
    return CG_CONTAINER_OF(transfer, struct vol_io, transfer);
}

static uint64_t row_bytes(const struct vol_scan *scan) {
    return scan->row * scan->transfer->volume->layout.chunk_size;
}

static uint64_t position(const struct vol_scan *scan) {
    return scan->transfer->offset + scan->transfer->cursor;
}

static bool is_over(const struct vol_transfer *transfer) {
    return transfer->error != 0 || transfer->cursor == transfer->length;
}

static bool needs_parents(const struct vol_transfer *transfer) {
    return transfer->volume->ancestry.needed && !transfer->changes;
}

// ---- Windows

// Empties the window, and begins the next one at the transfer's position.
static void window_reset(struct vol_scan *scan) {
    assert(scan->ask_count == 0);
    for (uint32_t i = 0; i < scan->chunk_count; i++) {
        struct vol_scan_chunk *chunk = &scan->chunks[i];
        free(chunk->own != scan->all ? chunk->own : NULL);
        free(chunk->inherited != scan->all ? chunk->inherited : NULL);
    }
    free(scan->groups);
    scan->groups = NULL;
    cg_list_init(&scan->ready);
    scan->chunk_count = scan->query_count = scan->reported = 0;
    scan->first = scan->planned = position(scan) / row_bytes(scan) * scan->row;
    scan->closed = false;
}

// Answers beyond the end of the caller's array are wasted, so the next window is sized by the
// density of extents so far.
static void window_advance(struct vol_scan *scan) {
    const struct cg_io *io = vol_io_public(io_of(scan->transfer));
    assert(io->extent_count > 0);
    scan->queries_done += scan->query_count;
    uint64_t room = (uint64_t)io->extent_capacity - io->extent_count + 1;
    uint64_t fitting = room * scan->queries_done / io->extent_count;
    uint64_t limit = WINDOW_GROWTH * scan->queries_done;
    limit = (fitting < limit ? fitting : limit) + 1;
    scan->limit = limit < WINDOW_MAX ? (uint32_t)limit : WINDOW_MAX;
    window_reset(scan);
}

// ---- Extents

// Adds the next bytes, as far as they are in the range. False: the scan is over.
static bool report(struct vol_scan *scan, uint64_t length, enum vol_extent extent) {
    struct vol_transfer *transfer = scan->transfer;
    uint64_t left = transfer->length - transfer->cursor;
    length = length < left ? length : left;
    bool room = vol_status_add(io_of(transfer), length, extent);
    transfer->cursor = room ? transfer->cursor + length : transfer->length;
    return transfer->cursor < transfer->length;
}

// What the chunk has at `block`. Reduces `count` to the blocks for which that is the same.
static enum vol_extent extent_at(const struct vol_scan_chunk *chunk, uint32_t block,
                                 uint32_t *count) {
    if (chunk->own != NULL) {
        *count = cg_blockmap_run(chunk->own, block, *count);
        if (cg_blockmap_test(chunk->own, block)) {
            return VOL_EXTENT_DATA;
        }
    }
    if (chunk->inherited == NULL) {
        return VOL_EXTENT_HOLE;
    }
    *count = cg_blockmap_run(chunk->inherited, block, *count);
    return cg_blockmap_test(chunk->inherited, block) ? VOL_EXTENT_PARENTS : VOL_EXTENT_HOLE;
}

static bool report_piece(struct vol_scan *scan, const struct vol_scan_chunk *chunk,
                         const struct cg_piece *piece) {
    uint32_t end = piece->chunk_offset + piece->length;
    for (uint32_t at = piece->chunk_offset; at < end;) {
        uint32_t block = at / VOL_BLOCK;
        uint32_t count = (end - 1) / VOL_BLOCK - block + 1;
        enum vol_extent extent = extent_at(chunk, block, &count);
        uint32_t next = (block + count) * VOL_BLOCK < end ? (block + count) * VOL_BLOCK : end;
        if (!report(scan, next - at, extent)) {
            return false;
        }
        at = next;
    }
    return true;
}

// Whether all blocks of a whole row are of one kind, which spares the walk through its stripes.
static bool row_is_uniform(const struct vol_scan *scan, const struct vol_scan_chunk *chunks,
                           uint32_t count) {
    for (uint32_t i = 0; i < count; i++) {
        if (chunks[i].own != chunks[0].own || chunks[i].inherited != chunks[0].inherited ||
            chunks[i].unallocated) {
            return false;
        }
    }
    return count == scan->row && count > 1; // chunks share no map but NULL and `all`
}

static int compare_chunk(const void *key, const void *element) {
    uint64_t wanted = *(const uint64_t *)key;
    uint64_t index = ((const struct vol_scan_chunk *)element)->index;
    return wanted < index ? -1 : wanted > index;
}

// Reports a row, of which `chunks` are listed, up to the offset `end`.
static bool report_row(struct vol_scan *scan, const struct vol_scan_chunk *chunks, uint32_t count,
                       uint64_t end) {
    struct vol_transfer *transfer = scan->transfer;
    for (uint32_t i = 0; i < count; i++) {
        transfer->error = chunks[i].error;
        if (chunks[i].error != 0 || chunks[i].unanswered > 0) {
            return false;
        }
    }
    if (row_is_uniform(scan, chunks, count)) {
        return report(scan, end - position(scan), extent_at(chunks, 0, &(uint32_t){1}));
    }
    while (position(scan) < end) {
        struct cg_piece piece;
        cg_split_next(&transfer->volume->layout, position(scan),
                      transfer->length - transfer->cursor, UINT32_MAX, &piece);
        const struct vol_scan_chunk *chunk =
            bsearch(&piece.chunk_index, chunks, count, sizeof(*chunks), compare_chunk);
        // Another writer may have allocated the segment.
        if ((chunk == NULL || chunk->unallocated) && !vol_witness_admit(transfer)) {
            return false;
        }
        if (chunk == NULL ? !report(scan, piece.length, VOL_EXTENT_HOLE)
                          : !report_piece(scan, chunk, &piece)) {
            return false;
        }
    }
    return true;
}

// Reports as much as is answered. True: that was the whole window, and the range goes on.
static bool report_window(struct vol_scan *scan) {
    for (;;) {
        uint32_t first = scan->reported;
        uint64_t row =
            (first < scan->chunk_count ? scan->chunks[first].index : scan->planned) / scan->row;
        uint64_t start = row * row_bytes(scan);
        if (position(scan) < start && !(vol_witness_admit(scan->transfer) &&
                                        report(scan, start - position(scan), VOL_EXTENT_HOLE))) {
            return false;
        }
        if (first == scan->chunk_count) {
            return true;
        }
        uint32_t end = first + 1;
        while (end < scan->chunk_count && scan->chunks[end].index / scan->row == row) {
            end++;
        }
        if (!report_row(scan, &scan->chunks[first], end - first, start + row_bytes(scan))) {
            return false;
        }
        scan->reported = end;
    }
}

// ---- The scan

static bool scan_step(struct vol_scan *scan) {
    struct vol_transfer *transfer = scan->transfer;
    // Flattening has ended. It may have filled what the clone lacked when that was asked for.
    if (scan->inherits != needs_parents(transfer)) {
        if (scan->ask_count > 0) {
            return false;
        }
        scan->inherits = needs_parents(transfer);
        vol_scan_forget_map(scan);
        window_reset(scan);
    }
    if (!scan->closed) {
        if (!vol_scan_plan(scan)) {
            return false;
        }
        scan->closed = true;
        transfer->error = vol_scan_group(scan);
    }
    if (transfer->error == 0 && report_window(scan)) {
        window_advance(scan);
        return true;
    }
    return !transfer->waiting && !is_over(transfer) && vol_scan_send(scan);
}

static void scan_on_done(struct vol_transfer *transfer) {
    struct vol_scan *scan = io_of(transfer)->more;
    io_of(transfer)->more = NULL;
    transfer->done = scan->done;
    vol_scan_forget_map(scan);
    window_reset(scan);
    free(scan->chunks);
    free(scan->queries);
    free(scan->segment);
    free(scan);
    transfer->done(transfer);
}

// One of the scan's requests has ended. -ENOTSUP: the chunkserver lacks ScanChunks.
static void scan_on_request(struct vol_transfer *transfer, const struct vol_request *request,
                            int result) {
    struct vol_scan *scan = io_of(transfer)->more;
    vol_scan_take(scan, request, result);
    transfer->pending--;
    if (result == 0 && !is_over(transfer)) {
        vol_status_progress(io_of(transfer));
    }
    if (scan->running || transfer->waiting || is_over(transfer)) {
        vol_transfer_end_if_done(transfer);
    } else {
        vol_transfer_advance(transfer);
    }
}

static struct vol_scan *scan_create(struct vol_transfer *transfer) {
    struct cg_volume *volume = transfer->volume;
    struct vol_scan *scan = calloc(1, sizeof(*scan));
    struct vol_segment *segment = calloc(1, sizeof(*segment));
    if (scan == NULL || segment == NULL) {
        free(scan);
        free(segment);
        return NULL;
    }
    segment->volume = volume;
    scan->segment = segment;
    scan->transfer = transfer;
    scan->row = volume->layout.stripe_count != 0 ? volume->layout.stripe_count : 1;
    scan->end = ((transfer->offset + transfer->length - 1) / row_bytes(scan) + 1) * scan->row;
    scan->inherits = needs_parents(transfer);
    scan->limit = 1;
    memset(scan->all, 0xff, sizeof(scan->all));
    cg_list_init(&scan->asks);
    window_reset(scan);
    scan->done = transfer->done;
    scan->request_done = scan_on_request;
    transfer->done = scan_on_done;
    return scan;
}

bool vol_scan_submit(struct vol_transfer *transfer) {
    struct vol_io *io = io_of(transfer);
    if (transfer->volume->layout.chunk_size > (uint64_t)CG_BLOCKMAP_BLOCKS * VOL_BLOCK) {
        transfer->error = -EIO; // Copygate's chunkservers have no such chunks
        return false;
    }
    if (io->more == NULL && (io->more = scan_create(transfer)) == NULL) {
        transfer->error = -ENOMEM;
        return false;
    }
    struct vol_scan *scan = io->more;
    scan->running = true;
    bool more = scan_step(scan);
    scan->running = false;
    if (is_over(transfer)) {
        vol_scan_abandon(scan);
    }
    return more;
}
