// SPDX-License-Identifier: BSD-3-Clause
//
// Collects the facts from which chunks/route.c decides how a write reaches its chunk file.
#include "chunkserver/ops/state.h"

static enum cg_write_size size_of(const struct cg_store_options *options, uint32_t length) {
    if (length >= options->direct_bytes) {
        return CG_WRITE_LARGE;
    }
    return length / CG_BLOCK_SIZE <= options->backlog_blocks ? CG_WRITE_SMALL : CG_WRITE_MEDIUM;
}

// Since the chunk's last sync.
static bool was_written(const struct cg_chunk *chunk, uint32_t block) {
    return cg_blockmap_test(chunk->unsynced_blocks, block) ||
           cg_block_index_get(&chunk->backlog, block) != 0;
}

static bool is_repeated(const struct cg_chunk *chunk, uint32_t first, uint32_t count) {
    for (uint32_t block = first; block < first + count; block++) {
        if (was_written(chunk, block)) {
            return true;
        }
    }
    return false;
}

static bool is_recent(const struct cg_chunk *chunk, uint32_t block) {
    return cg_blockmap_test(chunk->applying, block) || was_written(chunk, block);
}

// It takes two predecessors, because a random write often has one.
static bool is_sequential(const struct cg_chunk *chunk, uint32_t first, uint32_t count) {
    return first > count && is_recent(chunk, first - 1) && is_recent(chunk, first - 1 - count);
}

enum cg_route cg_step_route(const struct cg_op *op, const uint8_t *data,
                            const struct cg_step_run *run) {
    struct cg_chunk *chunk = op->chunk;
    bool aligned = ((uintptr_t)data | run->offset | run->length) % CG_BLOCK_SIZE == 0;
    struct cg_route_facts facts = {
        .size = size_of(&op->store->options, run->length),
        .replayed = op->index <= chunk->copyset->recovery_end,
        .can_direct = data != NULL && aligned && cg_direct_write_possible(chunk, run->length),
        .evicts_file = cg_chunk_open_evicts(chunk),
    };
    if (facts.size != CG_WRITE_LARGE && chunk->exists && cg_step_is_whole_write(op, run)) {
        uint32_t first = cg_cell_block(run->cell);
        uint32_t count = run->length / CG_BLOCK_SIZE;
        facts.overwrite =
            run->place == CG_VERSION_PRESENT && cg_chunk_has_space(chunk, first, count);
        facts.repeated = is_repeated(chunk, first, count);
        facts.sequential = is_sequential(chunk, first, count);
        cg_backlog_note_write(chunk, count);
    }
    cg_backlog_describe(chunk, &facts);
    return cg_route_choose(&facts);
}
