// SPDX-License-Identifier: BSD-3-Clause
//
// Start: what the log on disk says of a group, record by record.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "chunkserver/log/state.h"

static int restore_state(struct cg_copyset_log *log, uint64_t lsn,
                         const struct cg_wal_record *record) {
    uint64_t vote;
    int result = cg_record_state_decode(record, &vote);
    if (result != 0) {
        return result;
    }
    log->state_lsn = lsn;
    cg_raft_restore_state(log->raft, record->term, vote);
    return 0;
}

// ---- An installation

// Feeds a new core what the present one knows above `base`.
static int copy_entries(const struct cg_copyset_log *log, struct cg_raft *to, uint64_t base) {
    for (uint64_t at = base + 1; at <= log->index.last; at++) {
        const struct log_config *config = log_config_as_of(log, at);
        struct cg_raft_entry entry = {.term = cg_raft_term_at(log->raft, at)};
        if (config->index == at) {
            entry.type = CG_RAFT_ENTRY_CONFIG;
            entry.config = &config->config;
        }
        int result = cg_raft_restore_entry(to, at, &entry);
        if (result != 0) {
            return result;
        }
    }
    return 0;
}

// Gives the log a core that begins at `base`; what is above stays, unless the log is void.
static int rebase(struct cg_copyset_log *log, const struct cg_raft_restored *base, bool empties) {
    struct cg_raft *raft = NULL;
    int result = log_core_create(log, base, &raft);
    if (result == 0 && !empties) {
        result = copy_entries(log, raft, base->base_index);
    }
    if (result != 0) {
        if (raft != NULL) {
            cg_raft_destroy(raft);
        }
        return result;
    }
    cg_raft_destroy(log->raft);
    log->raft = raft;
    return 0;
}

int log_terms_widen(struct cg_copyset_log *log) {
    struct cg_raft_status status;
    cg_raft_status(log->raft, &status);
    const struct cg_raft_restored base = {
        .term = status.term,
        .vote = status.vote,
        .base_index = status.base_index,
        .base_term = cg_raft_term_at(log->raft, status.base_index),
        .config = log_config_as_of(log, status.base_index)->config,
    };
    log->terms_max *= 2;
    return rebase(log, &base, false);
}

static int restore_install(struct cg_copyset_log *log, uint64_t lsn,
                           const struct cg_wal_record *record) {
    struct cg_record_install install;
    int result = cg_record_install_decode(record, &install);
    struct cg_raft_status status;
    cg_raft_status(log->raft, &status);
    if (result != 0 || (record->index <= status.base_index && !install.voids)) {
        return result;
    }
    struct cg_raft_restored base = {
        .term = status.term,
        .vote = status.vote,
        .base_index = record->index,
        .base_term = record->term,
        .config = install.config,
    };
    if (record->index <= status.base_index) {
        // The checkpoint contains it; of what came before it, what lies above is void.
        base.base_index = status.base_index;
        base.base_term = cg_raft_term_at(log->raft, status.base_index);
        base.config = log_config_as_of(log, status.base_index)->config;
    } else {
        log->install_index = record->index;
        log->install_lsn = lsn;
    }
    if (base.base_term > base.term) {
        return -EBADMSG;
    }
    // An INSTALL that voids nothing stands in a log that has its index.
    bool empties = install.voids || base.base_index > log->index.last;
    result = rebase(log, &base, empties);
    if (result != 0) {
        return result;
    }
    if (empties) {
        log->copies_lack = 0;
        log_index_reset(&log->index, base.base_index);
        log_config_reset(log, base.base_index, &base.config);
    } else {
        log_index_compact(&log->index, base.base_index);
        log_config_forget(log, base.base_index);
    }
    log->delivered = base.base_index;
    return 0;
}

// ---- Entries

// An entry of the log, found at `lsn`.
static int add_entry(struct cg_copyset_log *log, uint64_t lsn, uint64_t index, uint32_t bytes,
                     const struct cg_raft_entry *entry) {
    int result = cg_raft_restore_entry(log->raft, index, entry);
    uint64_t first = index > log->index.base ? index : log->index.base + 1;
    log_index_cut(&log->index, first);
    log_config_cut(log, first);
    // A running log forgets terms as soon as they are applied. Here are all since the last
    // checkpoint, which a full disk may have kept from being made for long.
    if (result == -ENOSPC) {
        result = log_terms_widen(log);
        if (result == 0) {
            result = cg_raft_restore_entry(log->raft, index, entry);
        }
    }
    if (result == 0) {
        result = log_index_reserve(&log->index, 1);
    }
    if (result != 0) {
        return result;
    }
    if (log->copies_lack >= first) {
        log->copies_lack = 0;
    }
    struct cg_raft_status status;
    cg_raft_status(log->raft, &status);
    if (status.last_index == log->index.last) {
        return 0; // it is not above the base, or does not fit and must turn out to be void
    }
    struct log_slot *slot = log_index_push(&log->index);
    assert(log->index.last == index && status.last_index == index);
    slot->lsn = lsn;
    slot->bytes = bytes;
    slot->durable = true;
    if (entry->type == CG_RAFT_ENTRY_CONFIG && !log_config_push(log, index, entry->config)) {
        return -ENOMEM;
    }
    return 0;
}

// `bypass`: NULL if the entry was logged whole.
static int restore_entry(struct cg_copyset_log *log, uint64_t lsn,
                         const struct cg_wal_record *record,
                         const struct cg_record_bypass *bypass) {
    int result = log_bypassed_restore(log, record, bypass);
    if (result != 0) {
        return result;
    }
    struct cg_raft_config config;
    struct cg_raft_entry entry = {.term = record->term};
    if (record->type == CG_ENTRY_CONFIG) {
        if (cg_log_config_decode(record->meta, record->meta_length, &config) !=
            (int64_t)record->meta_length) {
            return -EBADMSG;
        }
        entry.type = CG_RAFT_ENTRY_CONFIG;
        entry.config = &config;
    }
    uint32_t bytes = record->meta_length + record->payload_length;
    result = add_entry(log, lsn, record->index, bytes, &entry);
    if (result == 0) {
        log_outline_keep(log, record);
    }
    return result;
}

static int restore_bypass(struct cg_copyset_log *log, uint64_t lsn,
                          const struct cg_wal_record *record) {
    struct cg_record_bypass bypass;
    int result = cg_record_bypass_decode(record, &bypass);
    return result == 0 ? restore_entry(log, lsn, &bypass.entry, &bypass) : result;
}

// ---- Copies of entries that were written again at the log's end (relocate.c)

void log_relocated_drop(struct cg_copyset_log *log) {
    free(log->copies.copy);
    log->copies = (struct log_relocated_list){0};
}

// Copies come in the order of their indexes; one that does not follow begins another move.
static struct log_relocated *next_copy(struct log_relocated_list *copies, uint64_t index) {
    if (copies->count > 0 && copies->copy[copies->count - 1].index + 1 != index) {
        copies->count = 0;
    }
    if (copies->count == copies->size) {
        size_t size = copies->size == 0 ? 64 : 2 * copies->size;
        struct log_relocated *larger = realloc(copies->copy, size * sizeof(*larger));
        if (larger == NULL) {
            return NULL;
        }
        copies->copy = larger;
        copies->size = size;
    }
    return &copies->copy[copies->count++];
}

static int restore_copy(struct cg_copyset_log *log, uint64_t lsn,
                        const struct cg_wal_record *record) {
    struct cg_wal_record entry;
    int result = cg_record_unwrap(record, &entry);
    if (result != 0) {
        return result;
    }
    log_bypassed_restore_copy(log, &entry);
    struct log_relocated *copy = next_copy(&log->copies, record->index);
    if (copy == NULL) {
        return -ENOMEM;
    }
    *copy = (struct log_relocated){
        .lsn = lsn,
        .index = record->index,
        .term = record->term,
        .type = entry.type,
        .bytes = entry.meta_length + record->payload_length,
    };
    if (entry.type == CG_ENTRY_CONFIG &&
        cg_log_config_decode(entry.meta, entry.meta_length, &copy->config) !=
            (int64_t)entry.meta_length) {
        return -EBADMSG;
    }
    return 0;
}

// The replay may have begun behind the copies, or some of them: behind one that is above the base
// only if its entry was overwritten at once, which what follows must show.
static int take(struct cg_copyset_log *log, uint64_t first, uint64_t last) {
    const struct log_relocated_list *copies = &log->copies;
    if (last <= log->index.base) {
        return 0;
    }
    if (copies->count == 0 || copies->copy[copies->count - 1].index != last) {
        log->copies_lack = first > log->index.base ? first : log->index.base + 1;
        return 0;
    }
    for (size_t i = 0; i < copies->count; i++) {
        const struct log_relocated *copy = &copies->copy[i];
        if (copy->index < first || copy->index <= log->index.base) {
            continue;
        }
        struct cg_raft_entry entry = {.term = copy->term};
        if (copy->type == CG_ENTRY_CONFIG) {
            entry.type = CG_RAFT_ENTRY_CONFIG;
            entry.config = &copy->config;
        }
        int result = add_entry(log, copy->lsn, copy->index, copy->bytes, &entry);
        if (result != 0) {
            return result;
        }
    }
    return 0;
}

static int restore_moved(struct cg_copyset_log *log, const struct cg_wal_record *record) {
    uint64_t first;
    int result = cg_record_moved_decode(record, &first);
    if (result == 0) {
        result = take(log, first, record->index);
    }
    log_relocated_drop(log);
    return result;
}

int cg_copyset_log_restore(struct cg_copyset_log *log, uint64_t lsn,
                           const struct cg_wal_record *record) {
    assert(!log->started);
    switch (record->type) {
    case CG_RECORD_STATE:
        return restore_state(log, lsn, record);
    case CG_RECORD_INSTALL:
        return restore_install(log, lsn, record);
    case CG_RECORD_COPY:
        return restore_copy(log, lsn, record);
    case CG_RECORD_MOVED:
        return restore_moved(log, record);
    case CG_RECORD_BYPASS:
        return restore_bypass(log, lsn, record);
    case CG_RECORD_RECALL:
        log_bypassed_recalled(log, lsn, record);
        return 0;
    default:
        return restore_entry(log, lsn, record, NULL);
    }
}
