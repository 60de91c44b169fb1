// SPDX-License-Identifier: BSD-3-Clause
//
// Which reads go past the page cache, and which belong to a stream (decision 117).
#ifndef CG_CHUNKSERVER_CHUNKS_READ_ROUTE_H
#define CG_CHUNKSERVER_CHUNKS_READ_ROUTE_H

#include "chunkserver/chunks/file_read.h"

// Shorter reads always use the page cache.
static inline bool cg_read_is_long(const struct cg_store *store, uint32_t blocks) {
    return blocks >= 4 * store->options.direct_bytes / CG_BLOCK_SIZE;
}

struct cg_read_route {
    bool direct;
    bool sequential; // it begins where the chunk's last long read ended
};

// Call it once for a long read, while the chunk's file is open.
struct cg_read_route cg_read_route_choose(const struct cg_block_range *range);

#endif
