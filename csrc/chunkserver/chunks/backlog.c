// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/backlog.h"

#include <assert.h>

#include "chunkserver/chunks/state.h"
#include "chunkserver/log/defect.h"

_Static_assert(CG_REGIONS_MAX < CG_WAL_BLOCK, "the index has the sum of an lsn and a region");

// ---- Looking

static struct cg_backlog_block block_at(const struct cg_chunk *chunk, uint32_t block) {
    uint64_t value = cg_block_index_get(&chunk->backlog, block);
    uint8_t region = (uint8_t)(value % CG_WAL_BLOCK);
    return (struct cg_backlog_block){value - region, cg_cell(region, block)};
}

uint64_t cg_backlog_find(const struct cg_chunk *chunk, uint32_t cell) {
    struct cg_backlog_block found = block_at(chunk, cg_cell_block(cell));
    return found.cell == cell ? found.lsn : 0;
}

void cg_backlog_gather(struct cg_store *store, struct cg_wal_gather *gather, uint64_t lsn,
                       uint8_t *data) {
    if (cg_backlog_shadow(lsn) == 0) {
        cg_wal_gather_add(gather, lsn, data);
        return;
    }
    struct cg_shadow *shadow = cg_shadow_find(store, cg_backlog_shadow(lsn));
    cg_wal_gather_add_file(gather, shadow->handle, cg_location_offset(lsn), &shadow->users, data);
}

void cg_backlog_publish(struct cg_chunk *chunk, uint32_t block) {
    uint8_t region = cg_versions_region(&chunk->versions, block);
    bool home = cg_backlog_find(chunk, cg_cell(region, block)) == 0 || CG_DEFECT(BACKLOG_HIDDEN);
    cg_local_slot_begin(chunk->slot, &chunk->slot_pending);
    cg_local_set_region(chunk->slot, block, home ? region : CG_LOCAL_REGION_FAR);
    cg_local_slot_end(chunk->slot, &chunk->slot_pending);
}

struct cg_backlog_stats cg_backlog_stats(const struct cg_store *store) {
    return store->cache->backlog.stats;
}

// ---- Changing

bool cg_backlog_takes(struct cg_chunk *chunk, uint32_t first, uint32_t count, uint64_t lsn) {
    assert(chunk->exists && lsn != 0 && lsn % CG_WAL_BLOCK == 0);
    // A write that finds no space has to hold up its own copyset, not everybody's checkpoint.
    assert(cg_chunk_has_space(chunk, cg_cell_block(first), count));
    const struct cg_store *store = chunk->copyset->store;
    const struct cg_backlog *backlog = cg_backlog_of(chunk);
    // Some file systems need new space for every write.
    if (lsn < backlog->from_lsn || backlog->stats.blocks + count > CG_BACKLOG_BLOCKS_MAX ||
        cg_space_room(store) < store->options.wal_bytes) {
        return false;
    }
    for (uint32_t cell = first; cell < first + count; cell++) {
        struct cg_backlog_block there = block_at(chunk, cg_cell_block(cell));
        bool for_snapshot = there.lsn != 0 && there.cell != cell && !CG_DEFECT(SNAPSHOT_DISPLACED);
        if (for_snapshot) {
            return false;
        }
    }
    return cg_block_index_reserve(&chunk->backlog, cg_cell_block(first), count) == 0;
}

void cg_backlog_add(struct cg_chunk *chunk, uint32_t first, uint32_t count, uint64_t lsn) {
    struct cg_backlog_stats *stats = &cg_backlog_of(chunk)->stats;
    uint32_t before = chunk->backlog.count;
    for (uint32_t i = 0; i < count; i++) {
        uint32_t block = cg_cell_block(first + i);
        cg_block_index_set(&chunk->backlog, block,
                           lsn + (uint64_t)i * CG_WAL_BLOCK + cg_cell_region(first));
        cg_backlog_publish(chunk, block);
    }
    stats->blocks += chunk->backlog.count - before;
    stats->added_blocks += count;
}

void cg_backlog_drop(struct cg_chunk *chunk, uint32_t first, uint32_t count) {
    for (uint32_t cell = first; chunk->backlog.count > 0 && cell < first + count; cell++) {
        if (cg_backlog_find(chunk, cell) != 0) {
            cg_block_index_remove(&chunk->backlog, cg_cell_block(cell));
            cg_backlog_of(chunk)->stats.blocks--;
            cg_backlog_publish(chunk, cg_cell_block(cell));
        }
    }
}

void cg_backlog_clear(struct cg_chunk *chunk) {
    if (chunk->shadow != NULL) {
        cg_shadow_detach(chunk);
    }
    if (chunk->backlog.count > 0) {
        cg_backlog_of(chunk)->stats.blocks -= chunk->backlog.count;
    }
    cg_block_index_clear(&chunk->backlog);
}

// ---- Going home

void cg_backlog_checkpoint(struct cg_store *store, uint64_t lsn, uint64_t tail) {
    struct cg_backlog *backlog = &store->cache->backlog;
    assert(lsn <= tail);
    backlog->due_lsn = tail;
    backlog->from_lsn = lsn > backlog->from_lsn ? lsn : backlog->from_lsn;
    backlog->read_before = backlog->stats.read_blocks;
    CG_LIST_FOREACH (node, &store->shadows->all) {
        struct cg_shadow *shadow = CG_CONTAINER_OF(node, struct cg_shadow, node);
        shadow->due = shadow->applied > 0;
    }
}

bool cg_backlog_next_due(const struct cg_chunk *chunk, uint32_t block,
                         struct cg_backlog_block *out) {
    for (; (block = cg_block_index_next(&chunk->backlog, block)) < CG_BLOCKMAP_BLOCKS; block++) {
        *out = block_at(chunk, block);
        uint32_t shadow = cg_backlog_shadow(out->lsn);
        if (shadow != 0 ? cg_shadow_find(chunk->copyset->store, shadow)->due
                        : out->lsn < cg_backlog_of(chunk)->due_lsn) {
            return true;
        }
    }
    return false;
}

void cg_backlog_arrived(struct cg_chunk *chunk, uint32_t cell) {
    cg_backlog_drop(chunk, cell, 1);
    cg_backlog_of(chunk)->stats.home_blocks++;
}
