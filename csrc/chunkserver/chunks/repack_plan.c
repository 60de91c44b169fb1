// SPDX-License-Identifier: BSD-3-Clause
//
// Which versions a step of repacking moves. An old version leaves region 0 in one step, and the
// current version takes its cell in a later one.
#include <assert.h>

#include "chunkserver/chunks/repack.h"
#include "chunkserver/chunks/versions_internal.h"

static bool is_zeros(const struct cg_chunk *chunk, uint32_t block) {
    return cg_blockmap_test(chunk->slot->allocated, block) &&
           chunk->slot->crc[block] == CG_ZERO_BLOCK_CRC;
}

// The end of the blocks from `first` on that are in one region, and are all zeros or all not.
static uint32_t run_end(const struct cg_chunk *chunk, uint32_t first, uint32_t end) {
    uint32_t block = first + 1;
    while (block < end && is_zeros(chunk, block) == is_zeros(chunk, first)) {
        block++;
    }
    return block;
}

static uint32_t region_end(const struct cg_chunk *chunk, uint32_t first) {
    uint8_t region = cg_versions_region(&chunk->versions, first);
    uint32_t block = first + 1;
    while (block < CG_BLOCKMAP_BLOCKS && cg_versions_region(&chunk->versions, block) == region) {
        block++;
    }
    return block;
}

struct plan {
    const struct cg_chunk *chunk;
    struct cg_versions *next;
    struct cg_move *moves;
    uint32_t count;
    uint32_t blocks;
};

// False: the step is full.
static bool add(struct plan *plan, uint32_t block) {
    struct cg_version *version = newest_of(plan->next, block);
    assert(version != NULL && version->region != 0);
    struct cg_version *occupant = version;
    while (occupant != NULL && occupant->region != 0) {
        occupant = at(plan->next, occupant->older);
    }
    uint32_t to = occupant != NULL ? cg_versions_free_region(plan->next, block) : 0;
    if (to >= CG_REGIONS_MAX) {
        return true;
    }
    version = occupant != NULL ? occupant : version;
    struct cg_cell_content content;
    bool hole = !cg_chunk_cell(plan->chunk, cg_cell(version->region, block), &content);
    struct cg_move *last = plan->count > 0 ? &plan->moves[plan->count - 1] : NULL;
    if (last != NULL && last->block + last->count == block && last->from == version->region &&
        last->to == to && last->hole == hole) {
        last->count++;
    } else if (plan->count < CG_REPACK_MOVES) {
        plan->moves[plan->count++] = (struct cg_move){block, 1, version->region, (uint8_t)to, hole};
    } else {
        return false;
    }
    version->region = (uint8_t)to;
    plan->blocks += hole ? 0 : 1;
    return plan->blocks < CG_REPACK_BLOCKS;
}

// Long runs of zeros stay, because the metadata does not tell whether they should occupy space.
static bool add_run(struct plan *plan, uint32_t first, uint32_t end, uint32_t long_blocks) {
    while (first < end) {
        uint32_t stop = run_end(plan->chunk, first, end);
        bool stays = is_zeros(plan->chunk, first) && stop - first >= long_blocks;
        for (uint32_t block = first; !stays && block < stop; block++) {
            if (!add(plan, block)) {
                return false;
            }
        }
        first = stop;
    }
    return true;
}

uint32_t cg_repack_plan(const struct cg_chunk *chunk, uint32_t long_blocks,
                        struct cg_versions *next, struct cg_move out[CG_REPACK_MOVES]) {
    struct plan plan = {.chunk = chunk, .next = next, .moves = out};
    bool has_snapshots = cg_versions_have_numbers(&chunk->versions);
    for (uint32_t first = 0, end; first < CG_BLOCKMAP_BLOCKS; first = end) {
        end = region_end(chunk, first);
        bool stays = cg_versions_region(&chunk->versions, first) == 0 ||
                     (has_snapshots && end - first >= long_blocks);
        if (!stays && !add_run(&plan, first, end, long_blocks)) {
            break;
        }
    }
    return plan.count;
}
