// SPDX-License-Identifier: BSD-3-Clause
//
// Which blocks a group's entries since its last checkpoint touch. It may say more than they do,
// never less. Pure.
#ifndef CG_CHUNKSERVER_LOG_FOOTPRINT_H
#define CG_CHUNKSERVER_LOG_FOOTPRINT_H

#include "base/blockmap.h"
#include "chunkserver/log/bypass.h"

#define LOG_FOOTPRINT_CHUNKS_MAX 4096U

struct log_touched {
    uint64_t chunk_id;
    uint64_t index;   // the highest of an entry that touched it
    uint64_t deleted; // the highest of an entry that deletes it, or 0
    uint8_t *blocks;
};

// Zeros are an empty one.
struct log_footprint {
    struct log_touched *chunk; // ascending by id
    uint32_t count;
    uint32_t capacity;
    uint64_t unnoted; // the highest entry for which there was no room: it may touch anything
};

// Returns whether one that was noted before may touch some of these blocks, too.
bool log_footprint_add(struct log_footprint *footprint, uint64_t index,
                       const struct cg_log_range *range);
bool log_footprint_has_chunk(const struct log_footprint *footprint, uint64_t chunk_id);
bool log_footprint_deletes(const struct log_footprint *footprint, uint64_t chunk_id);
// A checkpoint contains the entries up to `index`. UINT64_MAX frees all memory.
void log_footprint_forget(struct log_footprint *footprint, uint64_t index);

#endif
