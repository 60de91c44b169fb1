// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/scrub/comparison.h"

#include <inttypes.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/scrub/state.h"

#define FAILURES_AWAITED 4U // of a copyset, before the pass ends without it
#define LOOKS_AWAITED    6U // at a difference that a majority can repair
#define CHUNK_COST (UINT64_C(3) * CG_CHUNK_SLOTS_SIZE) // bytes: each replica reads its metadata

// From half a second to about a minute.
static uint64_t retry_time(const struct cg_store *store, uint32_t tries) {
    return cg_reactor_now(store->reactor) + (CG_NS_PER_S / 2 << (tries < 7 ? tries : 7));
}

uint32_t cg_comparison_left(const struct cg_store *store) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        count += store->copysets[i]->comparison.due;
    }
    return count;
}

static void note_completeness(struct cg_store *store) {
    struct cg_differences *table = &store->scrub->differences;
    bool incomplete = cg_comparison_left(store) > 0;
    table->change += table->incomplete != incomplete;
    table->incomplete = incomplete;
}

void cg_comparison_begin(struct cg_store *store) {
    struct cg_differences *table = &store->scrub->differences;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        copyset->comparison = (struct cg_copyset_comparison){.due = cg_copyset_has_others(copyset)};
    }
    for (uint32_t i = 0; i < table->count; i++) {
        table->item[i].looks = 0;
        table->item[i].due_ns = 0;
    }
    table->full = false;
    note_completeness(store);
}

bool cg_comparison_awaited(const struct cg_store *store) {
    const struct cg_differences *table = &store->scrub->differences;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        const struct cg_copyset *copyset = store->copysets[i];
        if (copyset->comparison.due && copyset->comparison.failures < FAILURES_AWAITED) {
            return true;
        }
    }
    for (uint32_t i = 0; i < table->count; i++) {
        if (table->item[i].looks < (table->item[i].majority ? LOOKS_AWAITED : 1)) {
            return true;
        }
    }
    return false;
}

static void forget(struct cg_store *store, struct cg_difference *item) {
    struct cg_differences *table = &store->scrub->differences;
    cg_differences_remove(table, item);
    if (table->count == 0 && table->full) {
        cg_comparison_begin(store); // finds those that had no room
    }
}

// ---- What is next

static bool next_difference(struct cg_store *store, struct cg_comparison *out) {
    struct cg_differences *table = &store->scrub->differences;
    for (uint32_t i = table->count; i-- > 0;) {
        struct cg_difference *item = &table->item[i];
        struct cg_copyset *copyset = cg_copyset_of_group(store, item->group);
        if (copyset == NULL || !cg_copyset_has_others(copyset)) {
            forget(store, item);
        } else if (item->due_ns <= cg_reactor_now(store->reactor)) {
            *out = (struct cg_comparison){copyset, item->chunk_id, false, item->count > 0};
            return true;
        }
    }
    return false;
}

static bool next_of_pass(struct cg_store *store, struct cg_comparison *out) {
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        if (!copyset->comparison.due ||
            copyset->comparison.retry_ns > cg_reactor_now(store->reactor)) {
            continue;
        }
        const struct cg_chunk_table *table = &copyset->table;
        uint32_t at = cg_chunk_table_from(table, copyset->comparison.chunk_id);
        if (at < table->count && cg_copyset_has_others(copyset)) {
            *out = (struct cg_comparison){copyset, table->entry[at].id, true, false};
            return true;
        }
        copyset->comparison.due = false;
    }
    note_completeness(store);
    return false;
}

uint64_t cg_comparison_next(struct cg_store *store, struct cg_comparison *out) {
    struct cg_scrub *scrub = store->scrub;
    if (scrub->pace.rate == 0 || scrub->stopped) {
        return UINT64_MAX;
    }
    if (next_difference(store, out)) {
        return 0;
    }
    if ((scrub->record.running && !scrub->all_read) || !next_of_pass(store, out)) {
        return UINT64_MAX;
    }
    struct cg_scrub_view view = cg_scrub_view(store);
    uint64_t wait_ns = cg_scrub_pause(&scrub->pace, &view);
    if (wait_ns == 0) {
        cg_scrub_charge(&scrub->pace, CHUNK_COST, view.now_ns, view.now_ns);
    }
    return wait_ns;
}

// ---- Results

static void record(const struct cg_comparison *comparison, const struct cg_difference *found) {
    struct cg_copyset *copyset = comparison->copyset;
    struct cg_store *store = copyset->store;
    struct cg_differences *table = &store->scrub->differences;
    struct cg_difference *item = cg_differences_find(table, copyset->group, comparison->chunk_id);
    bool known = item != NULL && item->count > 0;
    if (found != NULL && found->count > 0) {
        item = cg_differences_put(table, found);
    } else if (item != NULL && (found != NULL || !known)) {
        forget(store, item);
        return;
    }
    if (item != NULL && known) { // otherwise it is due at once, which tells the other replicas
        item->due_ns = retry_time(store, item->looks++);
    } else if (found != NULL && found->count > 0) {
        cg_log(CG_LOG_ERROR,
               "replicas differ: volume %" PRIu64 ", chunk %" PRIu64 " of copyset %" PRIu32
               "-%" PRIu32 ", %" PRIu32 " blocks from offset %" PRIu32 "%s",
               found->file_id, found->chunk_id, copyset->pool, copyset->id, found->count,
               found->first * CG_BLOCK_SIZE, found->present ? "" : ", only in snapshots");
    }
}

void cg_comparison_done(const struct cg_comparison *comparison, const struct cg_difference *found) {
    struct cg_copyset *copyset = comparison->copyset;
    struct cg_store *store = copyset->store;
    const struct cg_chunk_table *table = &copyset->table;
    uint32_t at = cg_chunk_table_from(table, copyset->comparison.chunk_id);
    if (comparison->of_pass && found == NULL) {
        copyset->comparison.retry_ns = retry_time(store, copyset->comparison.failures++);
    } else if (comparison->of_pass && at < table->count &&
               table->entry[at].id == comparison->chunk_id) { // or else a new pass has begun
        copyset->comparison.chunk_id = comparison->chunk_id + 1;
        copyset->comparison.failures = 0;
    }
    record(comparison, found);
    if (!store->scrub->active && cg_scrub_save_due(store)) {
        cg_scrub_look_in(store, 0);
    }
}

void cg_comparison_suspect(struct cg_copyset *copyset, uint64_t chunk_id) {
    struct cg_scrub *scrub = copyset->store->scrub;
    struct cg_differences *table = &scrub->differences;
    if (scrub->pace.rate != 0 && table->count < CG_DIFFERENCES_MAX &&
        cg_differences_find(table, copyset->group, chunk_id) == NULL) {
        cg_differences_put(table,
                           &(struct cg_difference){.group = copyset->group, .chunk_id = chunk_id});
    }
}

void cg_comparison_replaced(struct cg_copyset *copyset, uint64_t chunk_id) {
    struct cg_differences *table = &copyset->store->scrub->differences;
    struct cg_difference *item = cg_differences_find(table, copyset->group, chunk_id);
    table->replaced++;
    if (item != NULL && item->looks < LOOKS_AWAITED) {
        item->due_ns = 0;
    }
}
