// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/scrub/comparison.h"

#include <assert.h>
#include <inttypes.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/scrub/state.h"

#define FAILURES_AWAITED 4U  // of a copyset, before the pass ends without it
#define LOOKS_AWAITED    6U  // at a difference that a majority can repair
#define TIE_LOOKS        3U  // at another one, by which a deletion of snapshots has arrived here
#define SUSPECTS_MAX     32U // without a first look, at which the pass waits for them
#define CHUNK_COST (UINT64_C(3) * CG_CHUNK_SLOTS_SIZE) // bytes: each replica reads its metadata

// Half a second, doubled with each try: up to 4 s for a copyset, and about a minute for a chunk.
#define COPYSET_DOUBLINGS 3U
#define CHUNK_DOUBLINGS   7U
static uint64_t retry_time(const struct cg_store *store, uint32_t tries, uint32_t most) {
    return cg_reactor_now(store->reactor) + (CG_NS_PER_S / 2 << (tries < most ? tries : most));
}

// A suspect of it could not be compared.
static bool has_open_suspect(const struct cg_copyset *copyset) {
    const struct cg_differences *table = &copyset->store->scrub->differences;
    for (uint32_t i = 0; i < table->count; i++) {
        if (table->item[i].group == copyset->group && table->item[i].count == 0 &&
            table->check[i].looks > 0) {
            return true;
        }
    }
    return false;
}

uint32_t cg_comparison_left(const struct cg_store *store) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        count += store->copysets[i]->comparison.due || has_open_suspect(store->copysets[i]);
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
        table->check[i] = (struct cg_difference_check){0};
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
        if (table->check[i].looks <
            (table->item[i].majority || table->item[i].count == 0 ? LOOKS_AWAITED : TIE_LOOKS)) {
            return true;
        }
    }
    return false;
}

static void forget(struct cg_store *store, uint32_t at) {
    struct cg_differences *table = &store->scrub->differences;
    cg_differences_remove(table, at);
    if (table->count == 0 && table->full) {
        cg_comparison_begin(store); // finds those that had no room
    }
}

// ---- What is next

static bool next_difference(struct cg_store *store, struct cg_comparison *out) {
    struct cg_differences *table = &store->scrub->differences;
    for (uint32_t i = table->count; i-- > 0;) {
        const struct cg_difference *item = &table->item[i];
        const struct cg_difference_check *check = &table->check[i];
        struct cg_copyset *copyset = cg_copyset_of_group(store, item->group);
        if (copyset == NULL || !cg_copyset_has_others(copyset)) {
            forget(store, i);
        } else if (check->told && check->due_ns <= cg_reactor_now(store->reactor)) {
            *out = (struct cg_comparison){
                .copyset = copyset,
                .chunk_id = item->chunk_id,
                .differed = item->count > 0,
                .tied = item->count > 0 && !item->majority,
                .file_id = item->file_id,
                .snapshots = check->snapshots,
            };
            return true;
        }
    }
    return false;
}

// A suspect that could not be compared may stay for as long as a member is down, so it does not
// count.
static uint32_t new_suspects(const struct cg_differences *table) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < table->count; i++) {
        count += table->item[i].count == 0 && table->check[i].looks == 0;
    }
    return count;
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
            *out = (struct cg_comparison){
                .copyset = copyset, .chunk_id = table->entry[at].id, .of_pass = true};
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
    if ((scrub->record.running && !scrub->all_read) ||
        new_suspects(&scrub->differences) >= SUSPECTS_MAX || !next_of_pass(store, out)) {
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

static void record_of_pass(const struct cg_comparison *comparison,
                           const struct cg_difference *found) {
    struct cg_copyset *copyset = comparison->copyset;
    struct cg_differences *differences = &copyset->store->scrub->differences;
    if (found == NULL) {
        copyset->comparison.retry_ns =
            retry_time(copyset->store, copyset->comparison.failures++, COPYSET_DOUBLINGS);
        return;
    }
    const struct cg_chunk_table *table = &copyset->table;
    uint32_t at = cg_chunk_table_from(table, copyset->comparison.chunk_id);
    if (at < table->count && table->entry[at].id == comparison->chunk_id) { // or a new pass began
        copyset->comparison.chunk_id = comparison->chunk_id + 1;
        copyset->comparison.failures = 0;
    }
    if (found->count > 0 && !cg_differences_suspect(differences, copyset->group,
                                                    comparison->chunk_id, found->file_id)) {
        differences->change += !differences->full;
        differences->full = true;
    }
}

static void record_of_listed(const struct cg_comparison *comparison,
                             const struct cg_difference *found) {
    struct cg_copyset *copyset = comparison->copyset;
    struct cg_store *store = copyset->store;
    struct cg_differences *table = &store->scrub->differences;
    uint32_t at = cg_differences_find(table, copyset->group, comparison->chunk_id);
    assert(at < table->count);
    struct cg_difference *item = &table->item[at];
    if (found != NULL && found->count == 0) {
        forget(store, at);
        return;
    }
    if (found != NULL && item->count == 0) { // it stays due, which tells the other replicas
        cg_log(CG_LOG_ERROR,
               "replicas differ: volume %" PRIu64 ", chunk %" PRIu64 " of copyset %" PRIu32
               "-%" PRIu32 ", %" PRIu32 " blocks from offset %" PRIu32 "%s",
               found->file_id, found->chunk_id, copyset->pool, copyset->id, found->count,
               found->first * CG_BLOCK_SIZE, found->present ? "" : ", only in snapshots");
    } else {
        table->check[at].due_ns = retry_time(store, table->check[at].looks++, CHUNK_DOUBLINGS);
    }
    if (found != NULL) {
        table->change += item->count != found->count || item->first != found->first ||
                         item->present != found->present || item->majority != found->majority;
        *item = *found;
    }
}

void cg_comparison_done(const struct cg_comparison *comparison, const struct cg_difference *found) {
    struct cg_store *store = comparison->copyset->store;
    if (comparison->of_pass) {
        record_of_pass(comparison, found);
    } else {
        record_of_listed(comparison, found);
    }
    if (!store->scrub->active && cg_scrub_save_due(store)) {
        cg_scrub_look_in(store, 0);
    }
}

void cg_comparison_suspect(struct cg_copyset *copyset, uint64_t chunk_id, uint64_t file_id) {
    struct cg_scrub *scrub = copyset->store->scrub;
    if (scrub->pace.rate != 0) { // without room, the other replica's next request does it
        (void)cg_differences_suspect(&scrub->differences, copyset->group, chunk_id, file_id);
    }
}

void cg_comparison_replaced(struct cg_copyset *copyset, uint64_t chunk_id) {
    struct cg_differences *table = &copyset->store->scrub->differences;
    struct cg_difference_check *check =
        &table->check[cg_differences_find(table, copyset->group, chunk_id)];
    table->replaced++;
    if (check->looks < LOOKS_AWAITED) {
        check->due_ns = 0;
    }
}
