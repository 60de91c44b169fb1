// SPDX-License-Identifier: BSD-3-Clause
//
// The log's beginning: what checkpoints save and make dispensable, and what is kept for members
// that copy the state.
#include <assert.h>

#include "chunkserver/log/state.h"

// Entries of a group that are remembered for lagging members, whatever the log on disk could keep.
#define ENTRIES_KEPT_MAX (1U << 17)

// A sole member forgets what it has applied in steps of so many.
#define ALONE_STEP 256U

static uint64_t lower(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

// ---- Checkpoints

void cg_copyset_log_capture(const struct cg_copyset_log *log, uint64_t index,
                            struct cg_copyset_log_saved *out) {
    assert(index >= log->index.base && index <= log->delivered);
    const struct log_slot *next = log_index_at(&log->index, index + 1);
    *out = (struct cg_copyset_log_saved){
        .term = log->status.term,
        .vote = log->status.vote,
        .index = index,
        .index_term = cg_raft_term_at(log->raft, index),
        .config = log_config_as_of(log, index)->config,
        .replay_lsn = next != NULL ? next->lsn : UINT64_MAX,
    };
}

static void forget(struct cg_copyset_log *log, uint64_t index) {
    if (index > log->index.base) {
        log_index_compact(&log->index, index);
        cg_raft_compact(log->raft, index);
        cg_raft_status(log->raft, &log->status);
    }
}

static bool alone(const struct cg_copyset_log *log) {
    return cg_raft_config(log->raft)->count <= 1;
}

// Up to which index entries are given up early, whatever checkpoints keep: where nobody else needs
// them, where they are too many, or where the core has no room for their terms, as after elections
// in an idle group.
static uint64_t given_up(const struct cg_copyset_log *log) {
    const struct log_index *index = &log->index;
    uint64_t applied = log->status.applied_index;
    if (alone(log)) {
        return applied - index->base >= ALONE_STEP ? applied : 0;
    }
    if (log->status.terms > LOG_TERMS_MAX / 2) {
        return applied;
    }
    if (index->last - index->base > ENTRIES_KEPT_MAX) {
        return lower(applied, index->base + (index->last - index->base) / 2);
    }
    return 0;
}

void log_forget_unreadable(struct cg_copyset_log *log) {
    if (log->unreadable != 0 && log->status.applied_index >= log->unreadable) {
        forget(log, log->unreadable);
        log->unreadable = 0;
        log->peers_due = true;
        log_defer(log);
    }
}

void cg_copyset_log_applied(struct cg_copyset_log *log, uint64_t index) {
    assert(index <= log->delivered);
    cg_raft_applied(log->raft, index);
    if (index > log->status.applied_index) {
        log->status.applied_index = index;
    }
    forget(log, given_up(log));
    log_forget_unreadable(log);
}

// Up to which index what a checkpoint contains can be forgotten.
static uint64_t forgettable(const struct cg_copyset_log *log, uint64_t end,
                            uint64_t keep_from_lsn) {
    if (alone(log) || log->install.discarded) {
        return end;
    }
    const struct cg_wal *wal = log->set->wal;
    uint64_t pinned_from_lsn = cg_wal_keep_from(wal, cg_wal_capacity(wal) / 4 * 3);
    uint64_t pinned = UINT64_MAX;
    for (uint32_t i = 0; i < log->pin_count; i++) {
        pinned = lower(pinned, log->pin[i].index);
    }
    uint64_t index = log->index.base;
    while (index < end) {
        uint64_t from = index >= pinned ? lower(keep_from_lsn, pinned_from_lsn) : keep_from_lsn;
        if (log_index_at(&log->index, index + 1)->lsn >= from) {
            break;
        }
        index++;
    }
    return index;
}

// After its copy a member reads the log. Its pin moves with it until it has reached `end`, or has
// fallen behind the log.
static void move_pins(struct cg_copyset_log *log, uint64_t end) {
    for (uint32_t i = log->pin_count; i-- > 0;) {
        struct log_pin *pin = &log->pin[i];
        struct cg_raft_progress progress = {0};
        if (!pin->copied) {
            continue;
        }
        bool member = cg_raft_progress(log->raft, pin->member, &progress);
        pin->index = progress.match > pin->index ? progress.match : pin->index;
        if (!member || pin->index >= end || pin->index < log->index.base) {
            *pin = log->pin[--log->pin_count];
        }
    }
}

static uint64_t needed_lsn(const struct cg_copyset_log *log) {
    uint64_t need = UINT64_MAX;
    const struct log_slot *first = log_index_at(&log->index, log->index.base + 1);
    if (first != NULL && !log->install.discarded) {
        need = first->lsn;
    }
    need = lower(need, log->install_lsn != 0 ? log->install_lsn : UINT64_MAX);
    return lower(need, log->state_lsn != 0 ? log->state_lsn : UINT64_MAX);
}

uint64_t cg_copyset_log_saved(struct cg_copyset_log *log, const struct cg_copyset_log_saved *saved,
                              uint64_t keep_from_lsn) {
    uint64_t end = lower(saved->index, log->status.applied_index);
    move_pins(log, end);
    if (end > log->index.base) {
        forget(log, forgettable(log, end, keep_from_lsn));
    }
    log_config_forget(log, saved->index);
    log_bypassed_forget(log, saved->index);
    if (saved->index >= log->install_index) {
        log->install_lsn = 0;
    }
    if (saved->term == log->status.term && saved->vote == log->status.vote) {
        log->state_lsn = 0;
    }
    uint64_t need = needed_lsn(log);
    log_relocate_from(log, saved->behind ? saved->index : log->delivered, keep_from_lsn);
    return need;
}

// ---- Leader: a member's copy

static struct log_pin *pin_of(struct cg_copyset_log *log, uint64_t member) {
    for (uint32_t i = 0; i < log->pin_count; i++) {
        if (log->pin[i].member == member) {
            return &log->pin[i];
        }
    }
    return NULL;
}

void cg_copyset_log_snapshot_begun(struct cg_copyset_log *log, uint64_t member, uint64_t index) {
    struct log_pin *pin = pin_of(log, member);
    if (pin == NULL && log_leads(log) && log->pin_count < CG_RAFT_MEMBERS_MAX) {
        pin = &log->pin[log->pin_count++];
    }
    if (pin != NULL) {
        *pin = (struct log_pin){.member = member, .index = index};
    }
}

void cg_copyset_log_snapshot_sent(struct cg_copyset_log *log, uint64_t member, uint64_t index,
                                  bool ok) {
    if (!log->started || log_silent(log)) {
        return;
    }
    struct log_pin *pin = pin_of(log, member);
    if (pin != NULL && ok) {
        pin->copied = true;
    } else if (pin != NULL) {
        *pin = log->pin[--log->pin_count];
    }
    log_flush(log);
    cg_raft_snapshot_sent(log->raft, member, index, ok);
    log_step(log, NULL);
    log_notify(log);
}
