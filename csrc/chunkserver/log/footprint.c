// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/log/footprint.h"

#include <assert.h>
#include <stdlib.h>

// Whether the chunk is there; *at is where it is, or belongs.
static bool find(const struct log_footprint *footprint, uint64_t chunk_id, uint32_t *at) {
    uint32_t end = footprint->count;
    for (*at = 0; *at < end;) {
        uint32_t middle = (*at + end) / 2;
        if (footprint->chunk[middle].chunk_id < chunk_id) {
            *at = middle + 1;
        } else {
            end = middle;
        }
    }
    return *at < footprint->count && footprint->chunk[*at].chunk_id == chunk_id;
}

static bool make_room(struct log_footprint *footprint) {
    if (footprint->count < footprint->capacity) {
        return true;
    }
    uint32_t capacity = footprint->capacity != 0 ? 2 * footprint->capacity : 4;
    struct log_touched *larger = capacity <= LOG_FOOTPRINT_CHUNKS_MAX
                                     ? realloc(footprint->chunk, capacity * sizeof(*larger))
                                     : NULL;
    if (larger != NULL) {
        footprint->chunk = larger;
        footprint->capacity = capacity;
    }
    return larger != NULL;
}

static bool insert(struct log_footprint *footprint, uint64_t chunk_id, uint32_t at) {
    uint8_t *blocks = make_room(footprint) ? calloc(1, CG_BLOCKMAP_BYTES) : NULL;
    if (blocks == NULL) {
        return false;
    }
    struct log_touched *chunk = &footprint->chunk[at];
    memmove(chunk + 1, chunk, (footprint->count++ - at) * sizeof(*chunk));
    *chunk = (struct log_touched){.chunk_id = chunk_id, .blocks = blocks};
    return true;
}

bool log_footprint_add(struct log_footprint *footprint, uint64_t index,
                       const struct cg_log_range *range) {
    assert(index > 0 && range->first + range->count <= CG_BLOCKMAP_BLOCKS);
    uint32_t at;
    if (!find(footprint, range->chunk_id, &at) && !insert(footprint, range->chunk_id, at)) {
        footprint->unnoted = index > footprint->unnoted ? index : footprint->unnoted;
        return true;
    }
    struct log_touched *chunk = &footprint->chunk[at];
    bool touched = cg_blockmap_any(chunk->blocks, range->first, range->count);
    cg_blockmap_set(chunk->blocks, range->first, range->count);
    chunk->index = index > chunk->index ? index : chunk->index;
    chunk->deleted = range->deletes && index > chunk->deleted ? index : chunk->deleted;
    return touched || footprint->unnoted != 0;
}

bool log_footprint_has_chunk(const struct log_footprint *footprint, uint64_t chunk_id) {
    uint32_t at;
    return footprint->unnoted != 0 || find(footprint, chunk_id, &at);
}

bool log_footprint_deletes(const struct log_footprint *footprint, uint64_t chunk_id) {
    uint32_t at;
    return footprint->unnoted != 0 ||
           (find(footprint, chunk_id, &at) && footprint->chunk[at].deleted != 0);
}

void log_footprint_forget(struct log_footprint *footprint, uint64_t index) {
    uint32_t kept = 0;
    for (uint32_t i = 0; i < footprint->count; i++) {
        if (footprint->chunk[i].deleted <= index) {
            footprint->chunk[i].deleted = 0;
        }
        if (footprint->chunk[i].index > index) {
            footprint->chunk[kept++] = footprint->chunk[i];
        } else {
            free(footprint->chunk[i].blocks);
        }
    }
    footprint->count = kept;
    footprint->unnoted = footprint->unnoted > index ? footprint->unnoted : 0;
    if (kept == 0) {
        free(footprint->chunk);
        footprint->chunk = NULL;
        footprint->capacity = 0;
    }
}
