// SPDX-License-Identifier: BSD-3-Clause
//
// What the chunk's metadata say of the pieces that were written, and where a piece goes: that
// depends on what snapshots need (chunks/versions.h).
#include "chunkserver/ops/state.h"

#include <string.h>

#include "chunkserver/log/defect.h"

bool cg_step_has_versions(const struct cg_op *op) {
    return op->change.snapshot != 0 || op->chunk->versions.used > 0 ||
           op->chunk->versions.born != 0;
}

// The same for what went to several versions: block by block. Returns whether the present one has
// the new content, and notes what the others have.
static bool note_version(struct cg_op *op, uint32_t block, bool hole, uint32_t crc) {
    struct cg_local_slot *slot = op->chunk->slot;
    bool before = cg_blockmap_test(slot->allocated, block);
    bool present = cg_versions_write(&op->chunk->versions, block, op->change.sn,
                                     op->change.snapshot, !before, slot->crc[block], hole, crc);
    cg_backlog_publish(op->chunk, block);
    return present;
}

static void note_allocated(struct cg_op *op, uint32_t first, uint32_t count) {
    uint32_t had = cg_blockmap_count(op->chunk->slot->allocated, first, count);
    cg_space_taken(op->store, (uint64_t)(count - had) * CG_BLOCK_SIZE);
    cg_blockmap_set(op->chunk->slot->allocated, first, count);
    cg_damage_repaired(op->chunk, first, count);
}

bool cg_step_cell(const struct cg_op *op, uint32_t block, uint32_t *cell) {
    struct cg_version_target target =
        cg_versions_target(&op->chunk->versions, block, op->change.sn, op->change.snapshot);
    *cell = cg_cell(target.region, block);
    return target.place != CG_VERSION_GONE;
}

// Applied again, it went to an older version, if to any.
static void note_old(struct cg_op *op, uint32_t block) {
    uint32_t cell;
    if (cg_step_cell(op, block, &cell)) {
        cg_damage_cells_repaired(op->chunk, cell, 1);
    }
}

void cg_step_note_written(struct cg_op *op, uint32_t first, uint32_t count, const uint32_t *crcs) {
    if (cg_step_has_versions(op)) {
        for (uint32_t i = 0; i < count; i++) {
            if (note_version(op, first + i, false, crcs[i])) {
                note_allocated(op, first + i, 1);
                op->chunk->slot->crc[first + i] = crcs[i];
            } else {
                note_old(op, first + i);
            }
        }
        return;
    }
    note_allocated(op, first, count);
    memcpy(op->chunk->slot->crc + first, crcs, count * sizeof(*crcs));
}

void cg_step_note_holes(struct cg_op *op, uint32_t first, uint32_t count) {
    struct cg_chunk *chunk = op->chunk;
    if (!cg_step_has_versions(op)) {
        cg_blockmap_clear(chunk->slot->allocated, first, count);
        cg_damage_repaired(chunk, first, count);
        return;
    }
    for (uint32_t block = first; block < first + count; block++) {
        if (note_version(op, block, true, 0)) {
            cg_blockmap_clear(chunk->slot->allocated, block, 1);
            cg_damage_repaired(chunk, block, 1);
        }
    }
}

void cg_step_note(struct cg_op *op) {
    struct cg_chunk *chunk = op->chunk;
    // A crash may have left a torn slot, which the next one replaces.
    bool needs_slot = op->index <= chunk->copyset->recovery_end;
    // Operations of different ranges end in any order: the last one counts, as on other replicas.
    if (op->index > chunk->applied_index) {
        chunk->applied_index = op->index;
    }
    // Rebuilt metadata may lack the number. That of a PRUNE can be older than the chunk's data.
    if (op->change.sn > chunk->sn && (chunk->sn != 0 || op->change.type != CG_ENTRY_PRUNE)) {
        chunk->sn = op->change.sn;
        needs_slot = true;
    }
    if (op->change.file_id != 0 && chunk->file_id != op->change.file_id) {
        chunk->file_id = op->change.file_id;
        atomic_store_explicit(&chunk->slot->file_id, chunk->file_id, memory_order_relaxed);
        needs_slot = true;
    }
    if (op->change.place != 0 && chunk->place != op->change.place) {
        chunk->place = op->change.place;
        needs_slot = true;
    }
    if (needs_slot) {
        cg_chunk_mark_dirty(chunk);
    } else {
        cg_chunk_mark_changed(chunk, op->first, op->count);
    }
}

struct cg_step_run cg_step_run_at(const struct cg_op *op, uint32_t offset, uint32_t length) {
    const struct cg_chunk *chunk = op->chunk;
    uint32_t block = offset / CG_BLOCK_SIZE;
    uint32_t inside = offset % CG_BLOCK_SIZE;
    struct cg_version_target target = {.place = CG_VERSION_PRESENT};
    if (cg_step_has_versions(op)) {
        uint32_t count = (inside + length + CG_BLOCK_SIZE - 1) / CG_BLOCK_SIZE;
        uint32_t run = cg_versions_run(&chunk->versions, block, count, op->change.sn,
                                       op->change.snapshot, &target);
        length = run < count ? run * CG_BLOCK_SIZE - inside : length;
    }
    uint32_t size = op->store->format.chunk_size;
    return (struct cg_step_run){target.place, length,
                                cg_region_offset(size, target.region, block) + inside,
                                cg_cell(target.region, block)};
}

bool cg_step_can_note(struct cg_op *op) {
    if (op->reserved == 0 && cg_step_has_versions(op) &&
        cg_versions_reserve(&op->chunk->versions, op->count) == 0) {
        op->reserved = op->count;
    }
    return op->reserved != 0 || !cg_step_has_versions(op);
}

// ---- The backlog

bool cg_step_may_stay_in_log(struct cg_op *op) {
    uint64_t lsn = op->logged_entry->payload_lsn;
    uint32_t count = op->change.length / CG_BLOCK_SIZE; // a leader may have locked more
    struct cg_step_run run = cg_step_run_at(op, op->change.offset, op->change.length);
    op->route = cg_step_route(op, op->logged_entry->payload, &run);
    return op->route == CG_ROUTE_BACKLOG && lsn != 0 &&
           cg_backlog_takes(op->chunk, run.cell, count, lsn) && cg_step_can_note(op);
}

void cg_step_leave_in_log(struct cg_op *op) {
    const struct cg_log_entry *logged = op->logged_entry;
    uint32_t cell = cg_step_run_at(op, op->change.offset, op->change.length).cell;
    uint32_t count = op->change.length / CG_BLOCK_SIZE;
    cg_backlog_add(op->chunk, cell, count, logged->payload_lsn);
    cg_step_note_written(op, cg_cell_block(cell), count, logged->block_crcs);
    cg_step_note(op);
}

bool cg_step_leave_in_shadow(struct cg_op *op) {
    const struct cg_log_entry *logged = op->logged_entry;
    if (cg_location_shadow(logged->home_offset) == 0 || logged->damaged) {
        return false;
    }
    struct cg_step_run run = cg_step_run_at(op, op->change.offset, op->change.length);
    uint32_t count = op->change.length / CG_BLOCK_SIZE;
    if (run.place != CG_VERSION_PRESENT || !cg_step_can_note(op) ||
        !cg_shadow_apply(op->chunk, run.cell, count, logged->home_offset)) {
        return false;
    }
    cg_step_note_written(op, run.cell, count, logged->block_crcs);
    cg_step_note(op);
    return true;
}

void cg_step_drop_backlog(struct cg_op *op, uint32_t offset, uint32_t length) {
    while (length > 0 && op->chunk->backlog.count > 0 && !CG_DEFECT(BACKLOG_NOT_DROPPED)) {
        struct cg_step_run run = cg_step_run_at(op, offset, length);
        if (run.place != CG_VERSION_GONE && run.place != CG_VERSION_FULL) {
            cg_backlog_drop(op->chunk, run.cell, run.length / CG_BLOCK_SIZE);
        }
        offset += run.length;
        length -= run.length;
    }
}
