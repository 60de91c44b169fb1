// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/read_route.h"

#include "base/disk_cache.h"
#include "chunkserver/chunks/state.h"

#define STRETCH 16U // times a write that goes past the page cache: 1 MiB

static bool goes_direct(const struct cg_block_range *range, bool sequential) {
    const struct cg_chunk *chunk = range->chunk;
    struct cg_store *store = chunk->copyset->store;
    uint32_t stretch = STRETCH * store->options.direct_bytes / CG_BLOCK_SIZE;
    uint32_t last = range->first + range->count - 1;
    // The page cache alone may have unsynced blocks.
    if (store->cache->refuses_direct ||
        cg_blockmap_any(chunk->unsynced_blocks, range->first, range->count)) {
        return false;
    }
    // These are the reads of backups and copies, which are not repeated soon.
    if (range->snapshot != 0 && range->count >= stretch) {
        return true;
    }
    // A stream asks once in each stretch, because a miss costs the disk a request.
    if (sequential && (range->first - 1) / stretch == last / stretch) {
        return chunk->long_read_direct;
    }
    // Only region 0 is sure to have a page for a hole.
    struct cg_block_range tail = {range->chunk, range->snapshot, last, 1};
    uint8_t region =
        cg_range_has_data(&tail) ? cg_block_find(chunk, range->snapshot, last).region : 0;
    uint64_t offset = cg_region_offset(store->format.chunk_size, region, last);
    return cg_read_goes_direct(store->disk, chunk->file->handle, offset + CG_BLOCK_SIZE);
}

struct cg_read_route cg_read_route_choose(const struct cg_block_range *range) {
    struct cg_chunk *chunk = range->chunk;
    bool sequential = range->first > 0 && range->first == chunk->long_read_end;
    chunk->long_read_direct = goes_direct(range, sequential);
    chunk->long_read_end = range->first + range->count;
    return (struct cg_read_route){.direct = chunk->long_read_direct, .sequential = sequential};
}
