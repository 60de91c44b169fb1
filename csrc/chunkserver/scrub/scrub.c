// SPDX-License-Identifier: BSD-3-Clause
//
// The scrub: reads all blocks of the disk, one piece after the other, and checks their CRCs, so
// that damage is found while there may be another copy, not when the data is needed. plan.c
// decides when; this is what happens then. At most one operation is under way, into a buffer of its
// own.
//
// It checks the medium (read.c), so it may compare only what is known to be there: a block
// that was applied and has not been synced since is passed over. A pass begins with a checkpoint,
// so these are the blocks that were written while it went on. A block that does not match is read
// again under its lock, with nothing of it on its way, before it is called bad.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/ops/op.h"
#include "chunkserver/scrub/state.h"

#define REST_MAX_NS         (10 * CG_NS_PER_S)
#define CHECKPOINT_LIMIT_NS (60 * CG_NS_PER_S)
#define CHECKPOINT_POLL_NS  (20 * CG_NS_PER_MS)
#define RECOVERY_LIMIT_NS   (30 * CG_NS_PER_S)

bool cg_scrub_is_short(int64_t result) {
    return result < 0 && cg_disk_fault(CG_CALL_READ, result) == CG_FAULT_PASSING;
}

void cg_scrub_look_in(struct cg_store *store, uint64_t wait_ns) {
    struct cg_scrub *scrub = store->scrub;
    if (scrub->stopped || store->disk_error != 0) {
        cg_timer_disarm(&scrub->timer);
        if (store->disk_error == 0 && !scrub->active && cg_scrub_unsaved(store)) {
            cg_scrub_save(store);
        }
        return;
    }
    uint64_t wait = wait_ns < REST_MAX_NS ? wait_ns : REST_MAX_NS;
    if (cg_timer_arm(store->reactor, &scrub->timer, cg_reactor_now(store->reactor) + wait) != 0) {
        cg_log(CG_LOG_ERROR, "out of memory: the scrub is stopped");
        scrub->stopped = true;
    }
}

// ---- What comes next

static struct cg_copyset *copyset_from(const struct cg_store *store, uint64_t group) {
    struct cg_copyset *found = NULL;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        if (!copyset->paused && copyset->group >= group &&
            (found == NULL || copyset->group < found->group)) {
            found = copyset;
        }
    }
    return found;
}

void cg_scrub_set_position(struct cg_scrub *scrub, uint64_t group, uint64_t chunk_id,
                           uint32_t block) {
    scrub->record.position = (struct cg_scrub_position){group, chunk_id, block};
    scrub->moved = true;
}

static void pass_over(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    cg_scrub_complete(&scrub->record, cg_wall_us() / 1000000U);
    scrub->moved = true;
    scrub->saved_ns = 0; // save it at once
    scrub->listed = false;
    cg_log(CG_LOG_INFO,
           "scrub: pass complete, %" PRIu64 " blocks checked, %" PRIu64
           " skipped because of concurrent writes, %" PRIu64 " newly found bad, %" PRIu32
           " bad in total",
           scrub->record.checked, scrub->record.skipped, store->bad->found, store->bad->count);
    if (scrub->record.omitted > 0) {
        cg_log(CG_LOG_WARNING,
               "scrub: %" PRIu32 " chunks could not be checked or given their parity",
               scrub->record.omitted);
    }
    cg_scrub_look_in(store, 0);
}

static void choose_next(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    struct cg_scrub_position *position = &scrub->record.position;
    if (scrub->listed && scrub->id_at == scrub->id_count) {
        scrub->listed = false;
        if (!scrub->list_cut) {
            cg_scrub_set_position(scrub, position->group + 1, 0, 0);
        }
    }
    struct cg_copyset *copyset = copyset_from(store, position->group);
    if (cg_scrub_awaits_renewal(scrub, copyset == NULL)) {
        return;
    }
    scrub->all_read = copyset == NULL;
    if (copyset == NULL && cg_comparison_awaited(store)) {
        cg_scrub_look_in(store, CHECKPOINT_POLL_NS);
        return;
    }
    if (copyset == NULL) {
        pass_over(store);
        return;
    }
    if (copyset->group != position->group) {
        cg_scrub_set_position(scrub, copyset->group, 0, 0);
        scrub->listed = false;
    }
    // What was written before the start, and is not known to be committed yet, is not compared.
    if (!cg_copyset_recovered(copyset)) {
        if (cg_reactor_now(store->reactor) < scrub->recovery_until_ns) {
            cg_scrub_look_in(store, CHECKPOINT_POLL_NS);
            return;
        }
        const struct cg_chunk_table *table = &copyset->table;
        scrub->record.omitting += table->count - cg_chunk_table_from(table, position->chunk_id);
        cg_scrub_set_position(scrub, copyset->group + 1, 0, 0);
        cg_scrub_look_in(store, 0);
        return;
    }
    if (!scrub->listed) {
        cg_scrub_list(scrub, copyset);
        cg_scrub_look_in(store, 0);
        return;
    }
    uint64_t id = scrub->ids[scrub->id_at++];
    uint32_t first = id == position->chunk_id ? position->block : 0;
    cg_scrub_set_position(scrub, copyset->group, id, first);
    scrub->target = (struct cg_scrub_target){
        .set = true,
        .of_pass = true,
        .stage = CG_SCRUB_PROBE,
        .copyset = copyset,
        .chunk_id = id,
        .first = first,
        .end = UINT32_MAX,
    };
    cg_scrub_look_in(store, 0);
}

// A block that is known to be bad, to be looked at again: it may have been repaired, or the table
// may be older than the disk.
static bool choose_known(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    struct cg_bad_block *bad;
    while ((bad = cg_bad_blocks_unseen(store->bad)) != NULL) {
        struct cg_copyset *copyset = cg_copyset_of_group(store, bad->group);
        bool is_slot = CG_IS_BAD_SLOT(bad->block);
        uint32_t blocks = store->format.chunk_size / CG_BLOCK_SIZE;
        bool is_cell =
            bad->block < CG_REGIONS_MAX * CG_BLOCKMAP_BLOCKS && cg_cell_block(bad->block) < blocks;
        if (copyset == NULL || (!is_slot && !is_cell)) {
            cg_bad_blocks_clear(store->bad, bad->group, bad->chunk_id, bad->block, 1);
            continue;
        }
        if (!cg_copyset_recovered(copyset) || copyset->paused) {
            continue;
        }
        scrub->target = (struct cg_scrub_target){
            .set = true,
            .stage = CG_SCRUB_PROBE,
            .copyset = copyset,
            .chunk_id = bad->chunk_id,
            .first = is_slot ? 0 : bad->block,
            .end = is_slot ? 0 : bad->block + 1,
        };
        return true;
    }
    return false;
}

void cg_scrub_target_done(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    struct cg_scrub_target *target = &scrub->target;
    struct cg_chunk *chunk = cg_chunk_find(target->copyset, target->chunk_id);
    if (target->brought && chunk != NULL && chunk->state == CG_CHUNK_READY && chunk->refs == 0 &&
        !cg_list_linked(&chunk->dirty)) {
        cg_chunk_cool(chunk);
    }
    target->set = false;
    if (target->of_pass && scrub->record.running) {
        scrub->record.omitting += target->omitted;
        cg_scrub_set_position(scrub, target->copyset->group, target->chunk_id + 1, 0);
    }
    cg_scrub_look_in(store, 0);
}

// ---- Going on

static void checkpoint_first(struct cg_store *store) {
    store->scrub->checkpoints = 2;
    store->scrub->checkpoint_until_ns = cg_reactor_now(store->reactor) + CHECKPOINT_LIMIT_NS;
}

static void begin(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    cg_scrub_begin(&scrub->record, cg_wall_us() / 1000000U);
    scrub->moved = true;
    scrub->listed = false;
    scrub->renewal = (struct cg_scrub_renewal){0};
    store->bad->round++;
    store->bad->found = 0;
    scrub->all_read = false;
    scrub->differences.replaced = 0;
    cg_comparison_begin(store);
    checkpoint_first(store);
    cg_log(CG_LOG_INFO, "scrub: pass started");
    cg_scrub_look_in(store, 0);
}

// Before a pass, and before one goes on after a restart, what was written so far goes to the
// medium, so that it can be compared. True while that is under way. A checkpoint that was running
// already may have missed something: after it comes another one.
static bool checkpoint_runs(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    if (cg_reactor_now(store->reactor) >= scrub->checkpoint_until_ns) {
        scrub->checkpoints = 0;
    }
    if (scrub->checkpoints > 0 && !cg_store_checkpointing(store)) {
        scrub->checkpoints--;
        if (scrub->checkpoints > 0) {
            cg_store_checkpoint(store);
        }
    }
    if (scrub->checkpoints > 0) {
        cg_scrub_look_in(store, CHECKPOINT_POLL_NS);
    }
    return scrub->checkpoints > 0;
}

struct cg_scrub_view cg_scrub_view(const struct cg_store *store) {
    return (struct cg_scrub_view){
        .now_ns = cg_reactor_now(store->reactor),
        .busy = cg_ops_busy(store, 0) || cg_store_checkpointing(store),
    };
}

static void look(struct cg_timer *timer) {
    struct cg_scrub *scrub = CG_CONTAINER_OF(timer, struct cg_scrub, timer);
    struct cg_store *store = scrub->store;
    if (scrub->active || scrub->stopped || store->disk_error != 0) {
        return;
    }
    if (cg_scrub_count(&scrub->record, cg_reactor_now(store->reactor))) {
        scrub->moved = true;
    }
    if (cg_scrub_save_due(store)) {
        cg_scrub_save(store);
        return;
    }
    struct cg_scrub_view view = cg_scrub_view(store);
    bool known = scrub->pace.rate != 0 && (scrub->target.set || choose_known(store));
    uint64_t wait = known ? cg_scrub_pause(&scrub->pace, &view) : 0;
    if (known) {
        if (wait > 0) {
            cg_scrub_look_in(store, wait);
        } else {
            cg_scrub_go_on(store);
        }
        return;
    }
    struct cg_scrub_decision decision = cg_scrub_decide(&scrub->record, &scrub->pace, &view);
    switch (decision.step) {
    case CG_SCRUB_REST:
        cg_scrub_look_in(store, decision.wait_ns);
        break;
    case CG_SCRUB_BEGIN:
        begin(store);
        break;
    case CG_SCRUB_CHECK:
        if (!checkpoint_runs(store)) {
            choose_next(store);
        }
        break;
    }
}

int cg_store_scrub(struct cg_store *store, uint64_t request) {
    struct cg_scrub *scrub = store->scrub;
    if (scrub->pace.rate == 0 || scrub->stopped) {
        return -ENOTSUP;
    }
    cg_scrub_ask(&scrub->record, request);
    scrub->moved = true;
    if (!scrub->active) {
        if (!scrub->record.running) {
            scrub->target.set = false;
        }
        cg_scrub_look_in(store, 0);
    }
    return 0;
}

void cg_store_scrub_stop(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    if (scrub->stopped) {
        return;
    }
    scrub->stopped = true;
    cg_timer_disarm(&scrub->timer);
    if (!scrub->active && cg_scrub_unsaved(store) && store->disk_error == 0) {
        cg_scrub_save(store);
    }
}

int cg_scrub_create(struct cg_store *store) {
    struct cg_scrub *scrub = calloc(1, sizeof(*scrub));
    store->scrub = scrub;
    if (scrub == NULL) {
        return -ENOMEM;
    }
    scrub->store = store;
    scrub->timer.fire = look;
    scrub->pace.rate = store->options.scrub_rate;
    scrub->pace.period_s = store->options.scrub_period_s;
    scrub->read.disk = store->disk;
    scrub->file = malloc(CG_SCRUB_FILE_MAX);
    scrub->read.data = aligned_alloc(CG_BLOCK_SIZE, CG_SCRUB_PIECE_BLOCKS * CG_BLOCK_SIZE);
    if (scrub->file == NULL || scrub->read.data == NULL) {
        return -ENOMEM;
    }
    return 0;
}

void cg_scrub_load(struct cg_store *store) {
    store->bad->round = 1;
    cg_scrub_load_saved(store);
}

void cg_scrub_start(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    scrub->saved_change = 0; // replay may have repaired what was loaded
    scrub->recovery_until_ns = cg_reactor_now(store->reactor) + RECOVERY_LIMIT_NS;
    if (scrub->differences.incomplete) {
        cg_comparison_begin(store);
    }
    checkpoint_first(store);
    cg_scrub_look_in(store, 0);
}

void cg_scrub_destroy(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    if (scrub != NULL) {
        cg_timer_disarm(&scrub->timer);
        free(scrub->file);
        free(scrub->read.data);
        free(scrub);
    }
}

// ---- Looking at it

bool cg_scrub_idle(const struct cg_store *store) {
    return !store->scrub->active;
}

void cg_scrub_forget(struct cg_store *store, const struct cg_copyset *copyset) {
    struct cg_scrub *scrub = store->scrub;
    assert(!scrub->active);
    if (scrub->target.set && scrub->target.copyset == copyset) {
        scrub->target.set = false;
    }
    scrub->listed = false;
}

void cg_scrub_stats(const struct cg_store *store, struct cg_scrub_stats *out) {
    const struct cg_scrub_record *record = &store->scrub->record;
    const struct cg_differences *differences = &store->scrub->differences;
    *out = (struct cg_scrub_stats){
        .rate = store->scrub->pace.rate,
        .running = record->running,
        .request = record->request,
        .queued = record->queued,
        .completed = record->completed,
        .started_s = record->started_s,
        .completed_s = record->completed_s,
        .checked = record->checked,
        .skipped = record->skipped,
        .found = store->bad->found,
        .omitted = record->omitted,
        .bad_blocks = store->bad->count,
        .bad_blocks_more = store->bad->full,
        .differing = differences->count - cg_differences_suspects(differences),
        .suspects = cg_differences_suspects(differences),
        .differing_more = differences->full,
        .replaced = differences->replaced,
        .uncompared = cg_comparison_left(store),
    };
}

struct cg_differences *cg_scrub_differences(struct cg_store *store) {
    return &store->scrub->differences;
}
