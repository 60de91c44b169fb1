// SPDX-License-Identifier: BSD-3-Clause
//
// When a checkpoint is due, and how much time it has.
#include "chunkserver/checkpoint/state.h"

// When the next checkpoint begins: the log is so full, or a start would have to apply that much.
// The longer that takes, the more blocks go to the disk once that were written several times, and
// side by side. What is left of the log is for what comes while the checkpoint works.
#define FULL_EIGHTHS 4U

// How much has to have been logged since the last one: what the log keeps for others does not go
// away by a checkpoint.
#define PART_OF_LOG 8U

// How much of what is left of the log may be used while one that nobody waits for writes back: the
// longer it takes, the less the log's writes wait behind it.
#define ROOM_QUARTERS 3U

// What may bypass the log until the next one: who writes it again before has to wait for a recall.
#define BYPASSED_PART_OF_LOG 8U

// Dirty chunks cannot leave the cache. With so many of them one begins, and takes its time no more.
#define DIRTY_QUARTERS 2U
#define HURRY_QUARTERS 3U

// Writes do not wait for one that stands still: if the disk hangs, it takes a write of the log that
// hangs, too, for others to take the lead (slow_disk.c).
#define STANDS_STILL_NS CG_NS_PER_S

static bool much_logged(const struct cg_store *store) {
    return cg_wal_tail(store->wal) - store->checkpoint->saved_tail >
           cg_wal_capacity(store->wal) / PART_OF_LOG;
}

bool cg_store_unsaved(const struct cg_store *store) {
    return store->delivered != store->checkpoint->saved_delivered || cg_chunks_dirty(store) > 0 ||
           much_logged(store);
}

static bool log_needs_one(const struct cg_store *store) {
    uint64_t full = cg_wal_capacity(store->wal) / 8 * FULL_EIGHTHS;
    uint64_t applied_again = cg_wal_tail(store->wal) - store->checkpoint->saved_lsn;
    return much_logged(store) && (applied_again > full || cg_wal_used(store->wal) > full);
}

static bool much_bypassed(const struct cg_store *store) {
    return cg_log_set_bypassed(store->log_set) - store->checkpoint->bypassed >
           cg_wal_capacity(store->wal) / BYPASSED_PART_OF_LOG;
}

static bool cache_is_dirty(const struct cg_store *store, uint32_t quarters) {
    return cg_chunks_dirty(store) > store->options.chunks_max * quarters / 4;
}

bool cg_checkpoint_is_due(const struct cg_store *store) {
    return log_needs_one(store) || much_bypassed(store) || cache_is_dirty(store, DIRTY_QUARTERS);
}

bool cg_checkpoint_is_urgent(const struct cg_store *store) {
    return cache_is_dirty(store, HURRY_QUARTERS);
}

uint64_t cg_checkpoint_room(const struct cg_wal *wal) {
    uint64_t capacity = cg_wal_capacity(wal);
    uint64_t used = cg_wal_used(wal);
    uint64_t left = used < capacity ? capacity - used : 0;
    uint64_t most = capacity / 8 * (8 - FULL_EIGHTHS); // a start has to apply it
    return (left < most ? left : most) / 4 * ROOM_QUARTERS;
}

uint64_t cg_checkpoint_delay_ns(const struct cg_store *store, uint64_t lsn) {
    const struct cg_checkpoint *checkpoint = store->checkpoint;
    bool works = checkpoint->flushing > 0 || checkpoint->stage == CG_CHECKPOINT_FOLDERS;
    if (!works || checkpoint->schedule.steps == 0 || lsn <= checkpoint->flush_tail ||
        cg_reactor_now(store->reactor) - checkpoint->moved_ns >= STANDS_STILL_NS) {
        return 0;
    }
    return cg_schedule_delay_ns(&checkpoint->schedule, lsn - checkpoint->flush_tail);
}
