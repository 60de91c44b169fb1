// SPDX-License-Identifier: BSD-3-Clause
//
// A number for some of a chunk's blocks, in order of place. It takes 8 to 32 bytes for each, and
// half a KiB unless it is empty. Pure but for its memory.
#ifndef CG_CHUNKSERVER_CHUNKS_BLOCK_INDEX_H
#define CG_CHUNKSERVER_CHUNKS_BLOCK_INDEX_H

#include <stdint.h>

#include "base/blockmap.h"

// All zeros: empty.
struct cg_block_index {
    struct cg_block_group **group;
    uint32_t count; // of blocks with a number
};

// Makes room for numbers of these blocks, until something else is set or removed. 0 or -ENOMEM.
int cg_block_index_reserve(struct cg_block_index *index, uint32_t first, uint32_t count);
// There is room for it. `value` is not 0.
void cg_block_index_set(struct cg_block_index *index, uint32_t block, uint64_t value);
// Of a block that has one.
void cg_block_index_remove(struct cg_block_index *index, uint32_t block);
// Removes all, and frees its memory.
void cg_block_index_clear(struct cg_block_index *index);

// 0: the block has none.
uint64_t cg_block_index_get(const struct cg_block_index *index, uint32_t block);
// The first block from `block` on that has one; CG_BLOCKMAP_BLOCKS: there is none.
uint32_t cg_block_index_next(const struct cg_block_index *index, uint32_t block);

#endif
