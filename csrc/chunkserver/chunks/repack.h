// SPDX-License-Identifier: BSD-3-Clause
//
// Repacking moves the current versions of blocks back to region 0, from where snapshots have
// redirected them (decision 80). A step locks one chunk, copies some versions to unused cells and
// saves the metadata. No log entry records a step, so it must be safe by itself:
//
// 1. No entry since the last checkpoint touches the chunk, and no payload bypasses the log into it.
// 2. The copies are durable before a metadata slot refers to them.
// 3. Both slots are durable before a vacated cell is freed or reused.
// 4. The log no longer trusts the locations of the chunk's bypassed payloads.
//
// One reactor thread.
#ifndef CG_CHUNKSERVER_CHUNKS_REPACK_H
#define CG_CHUNKSERVER_CHUNKS_REPACK_H

#include "chunkserver/chunks/chunk.h"

// ---- repack_plan.c

#define CG_REPACK_MOVES  128U
#define CG_REPACK_BLOCKS 1024U

// Adjacent blocks whose versions go from one region to another.
struct cg_move {
    uint32_t block;
    uint32_t count;
    uint8_t from, to;
    bool hole; // there is nothing to copy
};

// Chooses the next moves, and applies them to `next`, a copy of the chunk's versions. Runs of
// `long_blocks` or more stay while snapshots exist. Returns the number of moves. Pure.
uint32_t cg_repack_plan(const struct cg_chunk *chunk, uint32_t long_blocks,
                        struct cg_versions *next, struct cg_move out[CG_REPACK_MOVES]);

// ---- repack.c

// Starts a step if one is due. For the store's tick, and the end of a checkpoint.
void cg_repack_tend(struct cg_store *store);
// The bytes that were copied since the start.
uint64_t cg_repack_bytes(const struct cg_store *store);

#endif
