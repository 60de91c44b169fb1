// SPDX-License-Identifier: BSD-3-Clause
//
// Entries that are not delivered for long, because their group has no majority, or has yet to copy
// the state to this member, or that cannot be applied, must not keep the log on disk, which others
// share, from being recycled: they are written again at its end.
//
// First a COPY record of each, in order; these change nothing. Then a MOVED record: from it on the
// log above what was delivered when this began is the copies. Until it is durable the entries are
// where they were. What is appended meanwhile is copied, too; if something is overwritten
// meanwhile, the copies made so far are forgotten, and a later checkpoint begins anew. Many
// copies need a log with room for all of them: they free nothing before the last one is written.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "chunkserver/log/state.h"

#define COPIES_IN_FLIGHT 32U

// Of a record beside the entry's own.
#define HEADER_BYTES 128U

// Copies of all groups that are so few are always made, or one entry could keep the whole log.
#define FEW_PART_OF_LOG 4U

// More of them may not fill the log further than this: new entries and votes go on.
#define FULL_EIGHTHS 7U

// A full log grows to twice its capacity, and no copy is made beyond this. Copies that a restart
// has cut short would otherwise leave no room for the votes and installs that let the log shrink.
#define LAST_QUARTERS 7U

struct move_append {
    struct cg_wal_append append;
    struct cg_copyset_log *log;
    struct cg_log_entry *entry; // NULL: the MOVED record
    uint64_t round;
    uint64_t index;
    struct iovec piece;
    uint8_t meta[CG_WAL_META_MAX];
};

static void end_move(struct cg_copyset_log *log) {
    log->move.next = 0;
    log->set->moving_bytes -= log->move.bytes;
    log->move.bytes = 0;
}

void log_relocate_cancel(struct cg_copyset_log *log) {
    if (log->move.next == 0) {
        return;
    }
    end_move(log);
    for (uint64_t at = log->index.base + 1; at <= log->index.last; at++) {
        log_index_at(&log->index, at)->moved_lsn = 0;
    }
}

static bool running(const struct cg_copyset_log *log, uint64_t round) {
    return log->move.next != 0 && log->move.round == round && !log_retired(log);
}

// The copies are the log now.
static void switch_over(struct cg_copyset_log *log) {
    for (uint64_t at = log->index.base + 1; at <= log->index.last; at++) {
        struct log_slot *slot = log_index_at(&log->index, at);
        if (slot->moved_lsn != 0) {
            slot->lsn = slot->moved_lsn;
            slot->recalled_lsn = 0;
            slot->moved_lsn = 0;
        }
    }
    end_move(log);
}

static void logged(struct cg_wal_append *append) {
    struct move_append *move = CG_CONTAINER_OF(append, struct move_append, append);
    struct cg_copyset_log *log = move->log;
    bool mine = running(log, move->round);
    bool last = move->entry == NULL;
    uint64_t index = move->index;
    uint64_t lsn = append->lsn;
    int status = append->status;
    cg_log_entry_unref(move->entry);
    free(move);
    log->appending--;
    log->move.in_flight--;
    if (status != 0) {
        log_set_broken(log->set, status);
        return;
    }
    struct log_slot *slot = log_index_at(&log->index, index);
    if (mine && last) {
        switch_over(log);
    } else if (mine && slot != NULL) { // not delivered and forgotten meanwhile
        slot->moved_lsn = lsn;
    }
    log_relocate_go_on(log);
}

static struct move_append *make(struct cg_copyset_log *log, uint64_t index,
                                struct cg_log_entry *entry) {
    struct move_append *move = calloc(1, sizeof(*move));
    if (move == NULL) {
        return NULL;
    }
    move->log = log;
    move->round = log->move.round;
    move->index = index;
    move->entry = entry != NULL ? cg_log_entry_ref(entry) : NULL;
    move->append.done = logged;
    move->append.record = (struct cg_wal_record){
        .group = log->options.group,
        .term = cg_raft_term_at(log->raft, index),
        .index = index,
        .meta = move->meta,
    };
    return move;
}

static void append(struct cg_copyset_log *log, struct move_append *move) {
    log->move.in_flight++;
    log_append(log, &move->append);
}

static bool copy_entry(struct cg_copyset_log *log, struct cg_log_entry *entry) {
    struct move_append *move = make(log, entry->index, entry);
    if (move == NULL) {
        return false;
    }
    const struct cg_wal_record record = cg_log_entry_record(entry, log->options.group);
    move->append.record = cg_record_wrap(CG_RECORD_COPY, &record, move->meta);
    // The log on disk reads it only.
    move->piece = (struct iovec){(void *)(uintptr_t)entry->payload, entry->payload_length};
    move->append.payload = &move->piece;
    move->append.payload_count = entry->payload_length > 0 ? 1 : 0;
    append(log, move);
    return true;
}

// What the log on disk was given already.
static uint64_t last_appended(const struct cg_copyset_log *log) {
    return log->index.last - log->proposed;
}

static bool end_copies(struct cg_copyset_log *log) {
    struct move_append *move = make(log, last_appended(log), NULL);
    if (move == NULL) {
        return false;
    }
    move->append.record.type = CG_RECORD_MOVED;
    move->append.record.meta_length = (uint32_t)cg_record_moved_encode(log->move.first, move->meta);
    log->move.ended = true;
    append(log, move);
    return true;
}

void log_relocate_go_on(struct cg_copyset_log *log) {
    if (log->move.next == 0 || log->move.ended || log_retired(log)) {
        return;
    }
    const struct cg_wal *wal = log->set->wal;
    bool room = true;
    while (room && log->move.next <= last_appended(log)) {
        if (log->move.in_flight >= COPIES_IN_FLIGHT) {
            return;
        }
        const struct log_slot *slot = log_index_at(&log->index, log->move.next);
        if (slot == NULL) { // delivered and forgotten: nothing is in the way any more
            log_relocate_cancel(log);
            return;
        }
        if (cg_wal_used(wal) > cg_wal_capacity(wal) / 4 * LAST_QUARTERS) {
            log_relocate_cancel(log);
            return;
        }
        if (slot->entry == NULL) {
            log_fetch_want(log, log->move.next);
            return;
        }
        if (slot->entry->damaged) { // with such a copy a sound batch would pass for a torn one
            log_relocate_cancel(log);
            return;
        }
        room = copy_entry(log, slot->entry);
        log->move.next += room;
    }
    if (!room || !end_copies(log)) {
        log_relocate_cancel(log); // no memory: the next checkpoint tries again
    }
}

// Whether the copies of the entries from log->move.first on may be made.
static bool take_room(struct cg_copyset_log *log) {
    uint64_t bytes = 0;
    for (uint64_t at = log->move.first; at <= log->index.last; at++) {
        bytes += log_index_at(&log->index, at)->bytes + HEADER_BYTES;
    }
    const struct cg_wal *wal = log->set->wal;
    uint64_t capacity = cg_wal_capacity(wal);
    uint64_t all = log->set->moving_bytes + bytes;
    if (all > capacity / FEW_PART_OF_LOG && cg_wal_used(wal) + all > capacity / 8 * FULL_EIGHTHS) {
        return false;
    }
    log->move.bytes = bytes;
    log->set->moving_bytes += bytes;
    return true;
}

void log_relocate_from(struct cg_copyset_log *log, uint64_t after, uint64_t before_lsn) {
    const struct log_slot *slot = log_index_at(&log->index, after + 1);
    if (slot == NULL || !slot->durable || slot->lsn >= before_lsn || log->move.next != 0 ||
        !log->started || log_retired(log) || log->install.under_way) {
        return;
    }
    log->move.first = after + 1;
    if (!take_room(log)) {
        return;
    }
    log->move.round++;
    log->move.next = log->move.first;
    log->move.ended = false;
    log_relocate_go_on(log);
}
