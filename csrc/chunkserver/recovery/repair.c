// SPDX-License-Identifier: BSD-3-Clause
//
// Who repairs a block: it is fetched from another member. Without the log: a block's checksum in
// our metadata says what has to be there, so that a member which has applied at least as much and
// has a block with that checksum has the right one. The block is locked meanwhile. Of a member that
// is ahead of us the block may differ: then the entry that changed it is on its way to us and
// repairs it.
//
// A metadata slot that is bad while the chunk is in memory is written anew by checkpoints. If the
// chunk cannot be loaded any more it is copied whole. As in any copy its blocks may be ahead of
// what is applied here: what is missing in between is applied to them again (recovery.h).
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "chunkserver/recovery/kept.h"
#include "chunkserver/recovery/state.h"

#define REPAIRS_MAX 4U
#define LOCK_NS     (5 * CG_NS_PER_MS)
#define AGAIN_NS    (50 * CG_NS_PER_MS) // before the members are asked once more

static void look(struct cg_repair *repair);
static void repair_next(struct cg_recovery *recovery, struct cg_repair_wait *wait);

static struct cg_store *store_of(const struct cg_repair *repair) {
    return repair->recovery->store;
}

static uint64_t now_of(const struct cg_repair *repair) {
    return cg_reactor_now(store_of(repair)->reactor);
}

// ---- The end

static void free_repair(struct cg_repair *repair) {
    struct cg_recovery *recovery = repair->recovery;
    cg_list_remove(&repair->node);
    recovery->repair_count--;
    if (repair->pull != NULL) {
        cg_chunk_pull_free(repair->pull);
        free(repair->pull);
    }
    struct cg_list waiting;
    cg_list_init(&waiting);
    cg_list_splice_back(&waiting, &repair->waiting);
    int status = repair->status;
    free(repair);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&waiting)) != NULL) {
        struct cg_repair_wait *wait = CG_CONTAINER_OF(node, struct cg_repair_wait, node);
        if (status == 0 && !wait->metadata) {
            repair_next(recovery, wait); // there may be more
        } else {
            wait->done(wait, status);
        }
    }
    cg_recovery_ended(recovery);
}

static void end(struct cg_repair *repair, int status) {
    struct cg_chunk *chunk = repair->chunk;
    repair->status = status;
    cg_timer_disarm(&repair->timer);
    cg_buffer_unref(repair->buffer);
    repair->buffer = NULL;
    if (chunk != NULL) {
        repair->chunk = NULL;
        if (repair->locked) {
            cg_blockmap_clear(chunk->busy, cg_cell_block(repair->cell), 1);
            cg_chunk_wake(chunk);
        }
        cg_chunk_put(chunk);
    }
    if (repair->held != NULL) {
        cg_chunk_release(repair->held);
        repair->held = NULL;
    }
    free_repair(repair);
}

static void look_in(struct cg_repair *repair, uint64_t wait_ns) {
    if (cg_repair_late(repair) ||
        cg_timer_arm(store_of(repair)->reactor, &repair->timer, now_of(repair) + wait_ns) != 0) {
        end(repair, -EAGAIN);
    }
}

static void fetched(struct cg_repair *repair, int status) {
    if (status == -EINPROGRESS) {
        look_in(repair, AGAIN_NS);
    } else {
        end(repair, status);
    }
}

// ---- The beginning

static void repair_whole(struct cg_repair *repair) {
    repair->whole = true;
    // Payloads that bypassed the log are lost with the file, so the copy has to contain them.
    uint64_t delivered = cg_copyset_delivered(repair->copyset);
    uint64_t bypassed = cg_bypass_last(repair->copyset->log, repair->chunk_id);
    repair->index =
        cg_chunk_complete_at(repair->held, bypassed > delivered ? bypassed : delivered).index;
    cg_repair_fetch(repair);
}

// The block is locked, so that all entries for it that were delivered are applied.
static void locked(struct cg_repair *repair) {
    struct cg_chunk *chunk = repair->chunk;
    if (!chunk->exists || !cg_chunk_cell(chunk, repair->cell, &repair->content)) {
        // There is nothing any more that could be bad.
        cg_damage_cells_repaired(chunk, repair->cell, 1);
        end(repair, 0);
        return;
    }
    repair->buffer = cg_buffer_alloc(store_of(repair)->pool, CG_BLOCK_SIZE);
    if (repair->buffer == NULL) {
        end(repair, -EAGAIN);
        return;
    }
    repair->index = cg_copyset_delivered(repair->copyset);
    cg_repair_fetch(repair);
}

// Takes the chunk and the lock.
static void look(struct cg_repair *repair) {
    if (cg_repair_late(repair)) {
        end(repair, -EAGAIN);
        return;
    }
    // All members once more.
    if (repair->locked || repair->held != NULL) {
        cg_repair_fetch(repair);
        return;
    }
    if (repair->chunk == NULL && repair->copyset->paused) {
        end(repair, -EAGAIN); // its files are being replaced: nothing of it may be in memory
        return;
    }
    if (repair->chunk == NULL) {
        repair->chunk = cg_chunk_get(repair->copyset, repair->chunk_id, false);
    }
    struct cg_chunk *chunk = repair->chunk;
    if (chunk == NULL || chunk->state == CG_CHUNK_LOADING) {
        look_in(repair, LOCK_NS);
        return;
    }
    if (chunk->state == CG_CHUNK_BROKEN) {
        if (chunk->load_status == CG_STATUS(CRC_FAIL)) {
            repair->held = chunk;
            repair->chunk = NULL;
            cg_chunk_hold(chunk);
            repair_whole(repair);
        } else {
            end(repair, -EAGAIN);
        }
        return;
    }
    if (CG_IS_BAD_SLOT(repair->cell)) {
        if (chunk->exists) {
            cg_chunk_mark_dirty(chunk);
        }
        cg_store_checkpoint(store_of(repair));
        end(repair, 0);
        return;
    }
    uint32_t block = cg_cell_block(repair->cell);
    if (cg_blockmap_test(chunk->busy, block) || cg_blockmap_test(chunk->applying, block)) {
        look_in(repair, LOCK_NS);
        return;
    }
    cg_blockmap_set(chunk->busy, block, 1);
    repair->locked = true;
    locked(repair);
}

static void timer_fired(struct cg_timer *timer) {
    look(CG_CONTAINER_OF(timer, struct cg_repair, timer));
}

static struct cg_repair *repair_of(const struct cg_recovery *recovery,
                                   const struct cg_copyset *copyset, uint64_t chunk_id,
                                   uint32_t cell) {
    CG_LIST_FOREACH (node, &recovery->repairs) {
        struct cg_repair *repair = CG_CONTAINER_OF(node, struct cg_repair, node);
        if (repair->copyset == copyset && repair->chunk_id == chunk_id &&
            (repair->cell == cell || repair->whole)) {
            return repair;
        }
    }
    return NULL;
}

// A new one begins at the next turn of the loop. NULL: there is nobody to repair it from, or memory
// is short.
static struct cg_repair *repair_make(struct cg_recovery *recovery, struct cg_copyset *copyset,
                                     uint64_t chunk_id, uint32_t cell) {
    struct cg_raft_config others;
    cg_replica_others(copyset, &others);
    struct cg_repair *repair = others.count > 0 ? calloc(1, sizeof(*repair)) : NULL;
    if (repair == NULL) {
        return NULL;
    }
    repair->recovery = recovery;
    repair->copyset = copyset;
    repair->chunk_id = chunk_id;
    repair->cell = cell;
    repair->members = others;
    repair->timer.fire = timer_fired;
    repair->fetched = fetched;
    repair->began_ns = cg_reactor_now(recovery->store->reactor);
    cg_list_init(&repair->waiting);
    if (cg_timer_arm(recovery->store->reactor, &repair->timer, repair->began_ns) != 0) {
        free(repair);
        return NULL;
    }
    cg_list_push_back(&recovery->repairs, &repair->node);
    recovery->repair_count++;
    return repair;
}

// ---- A chunk that a majority contradicts

static void keep_call(struct cg_file_op *op) {
    struct cg_repair *repair = CG_CONTAINER_OF(op, struct cg_repair, op);
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(repair->copyset, repair->chunk_id, path);
    op->result =
        cg_kept_save_outvoted(store_of(repair)->disk, path, &repair->known, repair->outvoted);
}

static void kept(struct cg_file_op *op) {
    struct cg_repair *repair = CG_CONTAINER_OF(op, struct cg_repair, op);
    free(repair->known.patch);
    repair->began_ns = now_of(repair);
    if (op->result != 0) {
        cg_log(CG_LOG_WARNING, "cannot keep the outvoted blocks of chunk %" PRIu64 ": %s",
               repair->chunk_id, strerror((int)-op->result));
    }
    if (op->result != 0 || cg_repair_late(repair)) {
        end(repair, -EAGAIN);
    } else {
        repair_whole(repair);
    }
}

void cg_repair_outvoted(struct cg_recovery *recovery, struct cg_chunk *held, uint64_t source,
                        const uint8_t *blocks, struct cg_repair_wait *wait) {
    struct cg_repair *repair = repair_make(recovery, held->copyset, held->id, CG_BAD_SLOT(0));
    if (repair == NULL) {
        cg_chunk_release(held);
        wait->done(wait, -ENOMEM);
        return;
    }
    cg_timer_disarm(&repair->timer);
    cg_list_push_back(&repair->waiting, &wait->node);
    repair->held = held;
    repair->whole = true;
    repair->outvoted = blocks;
    repair->members = (struct cg_raft_config){.count = 1, .member = {{.id = source}}};
    if (cg_chunk_table_copy_entry(&held->copyset->table, held->id, &repair->known) != 0) {
        end(repair, -ENOMEM);
        return;
    }
    struct cg_disk *disk = recovery->store->disk;
    repair->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = keep_call, .done = kept};
    disk->ops->submit(disk, &repair->op);
}

// ---- Those who wait

// Whether it is what the waiting one reads: a block may be there several times.
static bool is_read(const struct cg_repair_wait *wait, uint32_t cell) {
    uint32_t block = cg_cell_block(cell);
    if (CG_IS_BAD_SLOT(cell) || block < wait->first || block - wait->first >= wait->count) {
        return false;
    }
    const struct cg_chunk *chunk = cg_chunk_find(wait->copyset, wait->chunk_id);
    if (chunk == NULL || chunk->state != CG_CHUNK_READY) {
        return true;
    }
    uint64_t shown = wait->snapshot != 0 ? wait->snapshot : CG_SHOWS_PRESENT;
    return cg_versions_find(&chunk->versions, block, shown).region == cg_cell_region(cell);
}

// The first bad block in the range, or a bad slot of the chunk.
static const struct cg_bad_block *bad_in(const struct cg_store *store,
                                         const struct cg_repair_wait *wait) {
    const struct cg_bad_block *found = NULL;
    for (uint32_t i = 0; i < store->bad->count; i++) {
        const struct cg_bad_block *bad = &store->bad->item[i];
        if (bad->group != wait->copyset->group || bad->chunk_id != wait->chunk_id) {
            continue;
        }
        bool wanted = wait->metadata ? CG_IS_BAD_SLOT(bad->block) : is_read(wait, bad->block);
        if (wanted && (found == NULL || bad->block < found->block)) {
            found = bad;
        }
    }
    return found;
}

static void repair_next(struct cg_recovery *recovery, struct cg_repair_wait *wait) {
    const struct cg_bad_block *bad = bad_in(recovery->store, wait);
    if (bad == NULL) {
        wait->done(wait, 0); // by now
        return;
    }
    struct cg_repair *repair = repair_of(recovery, wait->copyset, wait->chunk_id, bad->block);
    if (repair == NULL) {
        repair = repair_make(recovery, wait->copyset, wait->chunk_id, bad->block);
    }
    if (repair == NULL) {
        wait->done(wait, -EIO);
        return;
    }
    cg_list_push_back(&repair->waiting, &wait->node);
}

void cg_recovery_repair(struct cg_recovery *recovery, struct cg_repair_wait *wait) {
    assert(recovery->store != NULL);
    // One that is being removed is not found any more.
    if (recovery->stopped ||
        cg_copyset_of_group(recovery->store, wait->copyset->group) != wait->copyset) {
        wait->done(wait, -ECANCELED);
        return;
    }
    repair_next(recovery, wait);
}

// ---- Time

void cg_recovery_damaged(struct cg_recovery *recovery, struct cg_copyset *copyset,
                         uint64_t chunk_id, uint32_t block) {
    (void)copyset;
    (void)chunk_id;
    (void)block;
    if (recovery->store != NULL && !recovery->stopped) {
        // At the next turn of the loop; should memory be short, at the next tick.
        cg_timer_arm(recovery->store->reactor, &recovery->tick,
                     cg_reactor_now(recovery->store->reactor));
    }
}

// Takes some of the known bad blocks; the others have their turn at the next ticks.
void cg_repair_tick(struct cg_recovery *recovery) {
    struct cg_store *store = recovery->store;
    for (uint32_t i = 0; i < store->bad->count && recovery->repair_count < REPAIRS_MAX; i++) {
        recovery->repair_at =
            recovery->repair_at + 1 < store->bad->count ? recovery->repair_at + 1 : 0;
        const struct cg_bad_block *bad = &store->bad->item[recovery->repair_at];
        struct cg_copyset *copyset = cg_copyset_of_group(store, bad->group);
        if (copyset != NULL && !copyset->paused &&
            repair_of(recovery, copyset, bad->chunk_id, bad->block) == NULL) {
            repair_make(recovery, copyset, bad->chunk_id, bad->block);
        }
    }
}

void cg_repair_stop(struct cg_recovery *recovery, const struct cg_copyset *copyset) {
    CG_LIST_FOREACH_SAFE (node, next, &recovery->repairs) {
        struct cg_repair *repair = CG_CONTAINER_OF(node, struct cg_repair, node);
        if (copyset != NULL && repair->copyset != copyset) {
            continue;
        }
        repair->forgotten = true;
        if (cg_timer_armed(&repair->timer)) {
            end(repair, -ECANCELED);
        } else if (repair->call.active) {
            cg_replica_cancel(&repair->call);
        } else if (repair->pull != NULL) {
            cg_chunk_pull_cancel(repair->pull);
        }
    }
}
