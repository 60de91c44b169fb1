// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/file_read.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/chunks/state.h"

#define NOWHERE (-1)

struct piece {
    struct cg_file_op op;
    struct iovec iov;
    struct cg_file_read *read;
};

struct cg_file_read {
    struct cg_store *store;
    struct cg_chunk_file *file;
    cg_file_read_done *done;
    void *user;
    uint32_t count; // of pieces
    uint32_t submitted;
    uint32_t in_flight;
    bool failed;
    struct piece pieces[];
};

// ---- Where the blocks are

static bool is_hole(const struct cg_chunk *chunk, struct cg_version_found found, uint32_t block) {
    return found.view == CG_VIEW_PRESENT ? !cg_blockmap_test(chunk->slot->allocated, block)
                                         : found.view == CG_VIEW_HOLE;
}

bool cg_range_has_data(const struct cg_block_range *range) {
    const struct cg_chunk *chunk = range->chunk;
    if (range->snapshot == 0) {
        return cg_blockmap_any(chunk->slot->allocated, range->first, range->count);
    }
    for (uint32_t block = range->first; block < range->first + range->count; block++) {
        if (!is_hole(chunk, cg_block_find(chunk, range->snapshot, block), block)) {
            return true;
        }
    }
    return false;
}

// A hole in region 0 is read with its neighbours. One in another region may lie beyond the end of
// the file.
static int region_of(const struct cg_block_range *range, uint32_t at) {
    uint32_t block = range->first + at;
    struct cg_version_found found = cg_block_find(range->chunk, range->snapshot, block);
    return found.region != 0 && is_hole(range->chunk, found, block) ? NOWHERE : found.region;
}

// Returns the end of the blocks from `at` on that are in the same `region`.
static uint32_t run_end(const struct cg_block_range *range, uint32_t at, int *region) {
    *region = region_of(range, at);
    uint32_t end = range->chunk->versions.used > 0 ? at + 1 : range->count;
    while (end < range->count && region_of(range, end) == *region) {
        end++;
    }
    return end;
}

// ---- Reading

static void submit_pieces(struct cg_file_read *read) {
    struct cg_store *store = read->store;
    while (read->submitted < read->count && !read->failed && read->in_flight < CG_READ_PIECES_MAX &&
           (read->in_flight == 0 || store->cache->read_pieces < CG_STORE_PIECES_MAX)) {
        read->in_flight++;
        store->cache->read_pieces++;
        store->disk->ops->submit(store->disk, &read->pieces[read->submitted++].op);
    }
}

static void piece_done(struct cg_file_op *op) {
    struct piece *piece = CG_CONTAINER_OF(op, struct piece, op);
    struct cg_file_read *read = piece->read;
    struct cg_store *store = read->store;
    assert(read->in_flight > 0 && store->cache->read_pieces > 0);
    read->in_flight--;
    store->cache->read_pieces--;
    read->failed = read->failed || op->result != (int64_t)piece->iov.iov_len;
    submit_pieces(read);
    if (read->in_flight == 0) {
        store->file_ops--;
        cg_chunk_file_unref(store, read->file);
        read->done(read->user, !read->failed);
        free(read);
    }
}

static void plan_pieces(struct cg_file_read *read, const struct cg_block_range *range, int handle,
                        uint8_t *data) {
    struct piece *piece = read->pieces;
    for (uint32_t at = 0, end; at < range->count; at = end) {
        int region;
        end = run_end(range, at, &region);
        struct iovec iov = {data + (size_t)at * CG_BLOCK_SIZE, (size_t)(end - at) * CG_BLOCK_SIZE};
        if (region == NOWHERE) {
            // If a write fills the hole meanwhile, the buffer's former content must not pass for
            // it.
            memset(iov.iov_base, 0, iov.iov_len);
            continue;
        }
        *piece = (struct piece){
            .op = {.opcode = CG_FILE_READ,
                   .fd = handle,
                   .iov = &piece->iov,
                   .iovcnt = 1,
                   .offset = cg_region_offset(read->store->format.chunk_size, (uint8_t)region,
                                              range->first + at),
                   .done = piece_done},
            .iov = iov,
            .read = read,
        };
        piece++;
    }
    assert(piece == read->pieces + read->count);
}

struct cg_file_read *cg_file_read_start(const struct cg_block_range *range,
                                        struct cg_chunk_file *file, int handle, uint8_t *data,
                                        cg_file_read_done *done, void *user) {
    uint32_t count = 0;
    for (uint32_t at = 0; at < range->count;) {
        int region;
        at = run_end(range, at, &region);
        count += region != NOWHERE;
    }
    assert(count > 0);
    struct cg_file_read *read = malloc(sizeof(*read) + count * sizeof(struct piece));
    if (read == NULL) {
        return NULL;
    }
    *read = (struct cg_file_read){
        .store = range->chunk->copyset->store,
        .file = cg_chunk_file_ref(file),
        .done = done,
        .user = user,
        .count = count,
    };
    plan_pieces(read, range, handle, data);
    read->store->file_ops++;
    submit_pieces(read);
    return read;
}

void cg_file_read_redirect(struct cg_file_read *read, cg_file_read_done *done, void *user) {
    read->done = done;
    read->user = user;
}
