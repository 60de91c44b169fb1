// SPDX-License-Identifier: BSD-3-Clause
//
// Reads a range of blocks from a chunk's file. After snapshots the range lies in several regions
// (versions.h), and its pieces go to the disk together. Nothing here verifies data or diagnoses an
// error: block_read.c does both.
#ifndef CG_CHUNKSERVER_CHUNKS_FILE_READ_H
#define CG_CHUNKSERVER_CHUNKS_FILE_READ_H

#include "chunkserver/chunks/chunk.h"

// Pieces in flight. A read's first one does not wait for the store's limit, which leaves half of
// the reactor's queue to the log.
#define CG_READ_PIECES_MAX  32U
#define CG_STORE_PIECES_MAX 128U

struct cg_block_range {
    struct cg_chunk *chunk; // READY
    uint64_t snapshot;      // 0: the current data
    uint32_t first;
    uint32_t count;
};

static inline struct cg_version_found cg_block_find(const struct cg_chunk *chunk, uint64_t snapshot,
                                                    uint32_t block) {
    if (snapshot != 0) {
        return cg_versions_find(&chunk->versions, block, snapshot);
    }
    return (struct cg_version_found){.view = CG_VIEW_PRESENT,
                                     .region = cg_versions_region(&chunk->versions, block)};
}

// Returns true unless all blocks of the range are holes.
bool cg_range_has_data(const struct cg_block_range *range);

// `complete`: every piece was read whole. Otherwise the data is undefined.
typedef void cg_file_read_done(void *user, bool complete);

struct cg_file_read;

// Starts to read a range that has data into `data`. `handle` is one of `file`, to which the read
// takes a reference. It needs the chunk only during this call. Holes come out as anything that
// their cells hold, or as zeros. The result is valid until `done`, which is called later.
// NULL: there is no memory.
struct cg_file_read *cg_file_read_start(const struct cg_block_range *range,
                                        struct cg_chunk_file *file, int handle, uint8_t *data,
                                        cg_file_read_done *done, void *user);

// Replaces the callback.
void cg_file_read_redirect(struct cg_file_read *read, cg_file_read_done *done, void *user);

#endif
