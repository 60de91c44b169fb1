// SPDX-License-Identifier: BSD-3-Clause
//
// The entries whose payload is at home alone (bypass.h), from their record to the checkpoint that
// contains them. They are kept apart from the index, which may forget an entry earlier, and does
// forget one that is void here while a start would still find it.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "chunkserver/log/defect.h"
#include "chunkserver/log/state.h"

static uint64_t bytes_of(const struct log_bypassed *bypassed) {
    return (uint64_t)bypassed->range.count * CG_WAL_BLOCK;
}

bool log_touches(const struct cg_copyset_log *log, const struct cg_wal_record *entry,
                 struct cg_log_range *out) {
    const struct cg_log_home *home = log->options.home;
    return home != NULL && home->touches(log->options.events.context, entry, out);
}

// ---- Life

struct log_bypassed *log_bypassed_make(struct cg_copyset_log *log,
                                       const struct cg_wal_record *entry,
                                       const struct cg_log_range *range) {
    assert(entry->payload_length == range->count * CG_WAL_BLOCK);
    size_t tail = range->count * sizeof(uint32_t) + cg_record_bypass_size(entry);
    struct log_bypassed *bypassed = malloc(sizeof(*bypassed) + tail);
    if (bypassed != NULL) {
        *bypassed = (struct log_bypassed){.refs = 1, .range = *range};
        cg_list_init(&bypassed->node);
        cg_list_init(&bypassed->digesting.node);
        log->set->at_home_bytes += bytes_of(bypassed);
    }
    return bypassed;
}

void log_bypassed_unref(struct cg_copyset_log *log, struct log_bypassed *bypassed) {
    if (bypassed != NULL && --bypassed->refs == 0) {
        assert(!cg_list_linked(&bypassed->node) && log->set->at_home_bytes >= bytes_of(bypassed));
        log->set->at_home_bytes -= bytes_of(bypassed);
        free(bypassed);
    }
}

void log_bypassed_add(struct cg_copyset_log *log, struct log_bypassed *bypassed,
                      const struct cg_record_bypass *bypass) {
    uint8_t *meta = (uint8_t *)(bypassed->digests + bypassed->range.count);
    bypassed->record = cg_record_bypass_encode(bypass, meta);
    bypassed->refs++;
    cg_list_push_back(&log->bypass.at_home, &bypassed->node);
    log->set->bypassed_bytes += bytes_of(bypassed);
}

void log_bypassed_remove(struct cg_copyset_log *log, struct log_bypassed *bypassed) {
    if (cg_list_linked(&bypassed->node)) {
        cg_list_remove(&bypassed->node);
        log_bypassed_unref(log, bypassed);
    }
}

void log_bypassed_forget(struct cg_copyset_log *log, uint64_t index) {
    CG_LIST_FOREACH_SAFE (node, next, &log->bypass.at_home) {
        struct log_bypassed *bypassed = CG_CONTAINER_OF(node, struct log_bypassed, node);
        if (bypassed->record.index <= index) {
            log_bypassed_remove(log, bypassed);
        }
    }
    log_footprint_forget(&log->bypass.footprint, index);
}

// ---- Finding them

struct log_bypassed *log_bypassed_under(const struct cg_copyset_log *log,
                                        const struct cg_log_range *range) {
    CG_LIST_FOREACH (node, &log->bypass.at_home) {
        struct log_bypassed *bypassed = CG_CONTAINER_OF(node, struct log_bypassed, node);
        const struct cg_log_range *its = &bypassed->range;
        if (its->chunk_id == range->chunk_id && its->first < range->first + range->count &&
            range->first < its->first + its->count && !CG_DEFECT(NO_RECALL)) {
            return bypassed;
        }
    }
    return NULL;
}

uint64_t cg_bypass_last(const struct cg_copyset_log *log, uint64_t chunk_id) {
    uint64_t last = 0;
    CG_LIST_FOREACH (node, &log->bypass.at_home) {
        const struct log_bypassed *bypassed = CG_CONTAINER_OF(node, struct log_bypassed, node);
        last = bypassed->range.chunk_id == chunk_id ? bypassed->record.index : last;
    }
    return last;
}

bool cg_bypass_knows_chunk(const struct cg_copyset_log *log, uint64_t chunk_id) {
    return log_footprint_has_chunk(&log->bypass.footprint, chunk_id);
}

void cg_bypass_moved(struct cg_copyset_log *log, uint64_t index) {
    log->bypass.moved_index = index > log->bypass.moved_index ? index : log->bypass.moved_index;
}

bool cg_bypass_may_move(const struct cg_copyset_log *log) {
    return log->pin_count == 0;
}

void log_bypassed_recalled(struct cg_copyset_log *log, uint64_t lsn,
                           const struct cg_wal_record *record) {
    struct log_slot *slot = log_index_at(&log->index, record->index);
    if (slot != NULL && slot->durable &&
        cg_raft_term_at(log->raft, record->index) == record->term && !CG_DEFECT(RECALL_NOT_FOUND)) {
        slot->recalled_lsn = lsn;
    }
}

// ---- At a start

int log_bypassed_restore(struct cg_copyset_log *log, const struct cg_wal_record *entry,
                         const struct cg_record_bypass *bypass) {
    struct cg_log_range range;
    if (entry->index <= log->index.base || !log_touches(log, entry, &range)) {
        return 0;
    }
    if (log_footprint_add(&log->bypass.footprint, entry->index, &range)) {
        struct log_bypassed *recalled; // before this one was logged
        while ((recalled = log_bypassed_under(log, &range)) != NULL) {
            log_bypassed_remove(log, recalled);
        }
    }
    if (bypass == NULL) {
        return 0;
    }
    if (entry->payload_length != range.count * CG_WAL_BLOCK) {
        return -EBADMSG;
    }
    struct log_bypassed *bypassed = log_bypassed_make(log, entry, &range);
    if (bypassed == NULL) {
        return -ENOMEM;
    }
    log_bypassed_add(log, bypassed, bypass);
    log_bypassed_unref(log, bypassed);
    return 0;
}

void log_bypassed_restore_copy(struct cg_copyset_log *log, const struct cg_wal_record *entry) {
    struct cg_log_range range;
    if (entry->index > log->index.base && log_touches(log, entry, &range)) {
        (void)log_footprint_add(&log->bypass.footprint, entry->index, &range);
    }
}
