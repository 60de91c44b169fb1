// SPDX-License-Identifier: BSD-3-Clause
//
// A group's records go to the log on disk in the order in which they were made. Most go at once.
// An entry is held, with all behind it, while its payload is written home, or one that it would
// write over is recalled (bypass.h).
#include <assert.h>
#include <string.h>

#include "chunkserver/log/state.h"

// What is at home alone may be so much: a start reads it, and all of it may be recalled.
#define PART_OF_LOG 2U

// ---- Coming

static void hold(struct cg_copyset_log *log, struct cg_wal_append *append) {
    if (cg_list_empty(&log->bypass.held)) {
        log->bypass.held_ns = cg_reactor_now(log->set->options.reactor);
        cg_list_push_back(&log->set->holding, &log->bypass.holding);
    }
    cg_list_push_back(&log->bypass.held, &append->node);
    log_defer(log);
}

static void submit(struct cg_copyset_log *log, struct cg_wal_append *append, bool waits) {
    cg_list_init(&append->node);
    log->appending++;
    if (waits || !cg_list_empty(&log->bypass.held)) {
        hold(log, append);
    } else {
        cg_wal_append(log->set->wal, append);
    }
}

void log_append(struct cg_copyset_log *log, struct cg_wal_append *append) {
    assert(append->record.type >= CG_WAL_TYPE_STATE);
    submit(log, append, false);
}

static bool is_worth_bypassing(const struct cg_log_set *set, const struct cg_log_entry *entry,
                               const struct cg_log_range *range) {
    return entry->payload_length >= set->options.bypass_bytes &&
           entry->payload_length == range->count * CG_WAL_BLOCK &&
           set->at_home_bytes + entry->payload_length <= cg_wal_capacity(set->wal) / PART_OF_LOG;
}

void log_append_entry(struct cg_copyset_log *log, struct cg_log_entry *entry) {
    assert(entry->log == log && entry->bypassed == NULL);
    struct cg_log_range range;
    if (!log_touches(log, &entry->append.record, &range)) {
        submit(log, &entry->append, false);
        return;
    }
    entry->overlaps = log_footprint_add(&log->bypass.footprint, entry->index, &range);
    if (is_worth_bypassing(log->set, entry, &range) &&
        !log_footprint_deletes(&log->bypass.footprint, range.chunk_id)) {
        entry->bypassed = log_bypassed_make(log, &entry->append.record, &range);
    }
    if (entry->bypassed != NULL) {
        entry->bypassed->entry = entry;
        cg_list_push_back(&log->bypass.unwritten, &entry->bypassed->node);
    }
    bool recalls = entry->overlaps && log_bypassed_under(log, &range) != NULL;
    submit(log, &entry->append, entry->bypassed != NULL || recalls);
}

// ---- Home

static void compute_digests(struct cg_deferred *deferred) {
    struct log_bypassed *bypassed = CG_CONTAINER_OF(deferred, struct log_bypassed, digesting);
    const uint8_t *payload = bypassed->entry->payload;
    for (size_t i = 0; i < bypassed->range.count; i++) {
        bypassed->digests[i] = cg_wal_digest(0, payload + i * CG_WAL_BLOCK, CG_WAL_BLOCK);
    }
}

void cg_bypass_written(struct cg_log_entry *entry, uint64_t offset) {
    assert(entry->bypassed != NULL && entry->home_offset == 0);
    struct cg_deferred *digesting = &entry->bypassed->digesting;
    if (cg_list_linked(&digesting->node)) { // the disk was faster
        cg_reactor_undefer(digesting);
        compute_digests(digesting);
    }
    entry->bypassed->entry = NULL;
    entry->home_offset = offset;
    if (offset == 0) {
        log_bypassed_unref(entry->log, entry->bypassed);
        entry->bypassed = NULL;
    }
    log_defer(entry->log);
}

// Concurrently: each goes to a place that no other entry uses.
static void write_home(struct cg_copyset_log *log) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(&log->bypass.unwritten)) != NULL) {
        struct cg_log_entry *entry = CG_CONTAINER_OF(node, struct log_bypassed, node)->entry;
        if (log_silent(log) || log->install.under_way ||
            !log->options.home->write(log->options.events.context, entry)) {
            cg_bypass_written(entry, 0);
        } else {
            entry->bypassed->digesting.run = compute_digests;
            cg_reactor_defer_last(log->set->options.reactor, &entry->bypassed->digesting);
        }
    }
}

// ---- Going

// Whether the entry, which is the first, has to stay; begins the recall that it needs.
static bool stays(struct cg_copyset_log *log, const struct cg_log_entry *entry) {
    if (log->bypass.recalling || (entry->bypassed != NULL && entry->home_offset == 0)) {
        return true;
    }
    struct cg_log_range range;
    if (!entry->overlaps || log_retired(log) || !log_touches(log, &entry->append.record, &range)) {
        return false;
    }
    struct log_bypassed *under = log_bypassed_under(log, &range);
    if (under != NULL) {
        log_recall(log, under);
    }
    return under != NULL;
}

// `entry`: the record's; NULL: it is none.
static void release(struct cg_copyset_log *log, struct cg_wal_append *append,
                    const struct cg_log_entry *entry) {
    cg_list_remove(&append->node);
    log->bypass.held_ns = cg_reactor_now(log->set->options.reactor);
    if (cg_list_empty(&log->bypass.held)) {
        cg_list_remove(&log->bypass.holding);
    }
    if (log_retired(log)) { // nobody is told that it is durable, and so it need not be
        append->done(append);
        return;
    }
    if (entry != NULL && entry->bypassed != NULL) {
        struct cg_record_bypass bypass = {.entry = append->record, .offset = entry->home_offset};
        memcpy(bypass.digests, entry->bypassed->digests,
               entry->bypassed->range.count * sizeof(uint32_t));
        log_bypassed_add(log, entry->bypassed, &bypass);
        append->record = entry->bypassed->record;
        append->payload_count = 0;
    }
    cg_wal_append(log->set->wal, append);
}

void log_append_go_on(struct cg_copyset_log *log) {
    write_home(log);
    while (!cg_list_empty(&log->bypass.held)) {
        struct cg_wal_append *append =
            CG_CONTAINER_OF(log->bypass.held.next, struct cg_wal_append, node);
        const struct cg_log_entry *entry =
            append->record.type < CG_WAL_TYPE_STATE
                ? CG_CONTAINER_OF(append, struct cg_log_entry, append)
                : NULL;
        if (entry != NULL && stays(log, entry)) {
            return;
        }
        release(log, append, entry);
    }
}
