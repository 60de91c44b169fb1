// SPDX-License-Identifier: BSD-3-Clause
//
// Reading entries back that are no longer, or after a restart not yet, in memory: for members that
// lag, and to be delivered. A log reads one batch at a time; what it holds of the group comes
// along.
#include <errno.h>
#include <string.h>

#include "base/clock.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/log/state.h"

#define RETRY_NS (10 * CG_NS_PER_MS)

static void start(struct cg_copyset_log *log);

// Who still wants something asks again at the end of this turn.
static void tell(struct cg_copyset_log *log) {
    log->peers_due = true;
    log_defer(log);
}

static void retry(struct cg_timer *timer) {
    struct cg_log_set *set = CG_CONTAINER_OF(timer, struct cg_log_set, fetch_retry);
    struct cg_list wanting;
    cg_list_init(&wanting);
    cg_list_splice_back(&wanting, &set->wanting);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&wanting)) != NULL) {
        start(CG_CONTAINER_OF(node, struct cg_copyset_log, wanting));
    }
}

void log_fetch_init(struct cg_log_set *set) {
    cg_list_init(&set->wanting);
    set->fetch_retry.fire = retry;
}

void log_fetch_destroy(struct cg_log_set *set) {
    cg_timer_disarm(&set->fetch_retry);
}

// No memory now: later. Without memory for the timer, the next log that wants something.
static void wait(struct cg_copyset_log *log) {
    struct cg_log_set *set = log->set;
    struct cg_reactor *reactor = set->options.reactor;
    cg_list_remove(&log->wanting);
    cg_list_push_back(&set->wanting, &log->wanting);
    if (!cg_timer_armed(&set->fetch_retry)) {
        (void)cg_timer_arm(reactor, &set->fetch_retry, cg_reactor_now(reactor) + RETRY_NS);
    }
}

// Of the batch that has the entry's payload, or says where it is.
static uint64_t source_lsn(const struct log_slot *slot) {
    return slot->recalled_lsn != 0 ? slot->recalled_lsn : slot->lsn;
}

// The slot that lacks this entry of the batch that is read, or NULL. A batch may hold an entry and
// what replaced it.
static struct log_slot *slot_for(const struct cg_copyset_log *log, uint64_t index, uint64_t term) {
    struct log_slot *slot = log_index_at(&log->index, index);
    bool lacks = index >= log->fetch_for && slot != NULL && slot->entry == NULL &&
                 source_lsn(slot) == log->fetch.lsn && cg_raft_term_at(log->raft, index) == term;
    return lacks ? slot : NULL;
}

static struct cg_log_entry *entry_of(const struct cg_wal_record *record, struct cg_buffer *buffer,
                                     const uint8_t *payload) {
    return cg_log_entry_make(record->type, record->term, record->index, record->meta,
                             record->meta_length, buffer, payload, record->payload_length,
                             record->block_crcs);
}

static uint64_t pinned_by(uint32_t meta_length, const struct cg_buffer *buffer) {
    return log_cache_size((uint64_t)meta_length + (buffer != NULL ? buffer->capacity : 0));
}

// Takes the reference.
static void keep(struct cg_copyset_log *log, struct log_slot *slot, struct cg_log_entry *entry) {
    entry->log = log;
    slot->entry = entry;
    log->fetched_bytes += pinned_by(entry->meta_length, entry->buffer);
    log->fetch_found = log->fetch_found || entry->index == log->fetch_for;
    log_cache_add(log->set, entry);
}

static void read_at_home(struct cg_file_op *op);

// The payload is read when the batch is through.
static void take_bypass(struct cg_copyset_log *log, const struct cg_wal_record *record) {
    struct cg_record_bypass bypass;
    struct cg_log_range range;
    if (log->fetch_bare != NULL || cg_record_bypass_decode(record, &bypass) != 0 ||
        !log_touches(log, &bypass.entry, &range)) {
        return;
    }
    struct cg_buffer *buffer = cg_buffer_alloc(log->set->options.pool, bypass.entry.payload_length);
    log->fetch_bare = buffer != NULL ? entry_of(&bypass.entry, buffer, buffer->data) : NULL;
    if (log->fetch_bare == NULL) {
        log->fetch_short = true;
    } else {
        log->fetch_bare->home_offset = bypass.offset;
        log->fetch_bare->digest = bypass.entry.digest;
        log->fetch_home = (struct cg_home_read){
            .chunk_id = range.chunk_id,
            .offset = bypass.offset,
            .length = bypass.entry.payload_length,
            .data = buffer->data,
            .context = log->options.events.context,
            .op.done = read_at_home,
        };
        memcpy(log->fetch_home.digests, bypass.digests, sizeof(bypass.digests));
    }
    cg_buffer_unref(buffer);
}

static void take_record(struct cg_wal_fetch *fetch, const struct cg_wal_record *record,
                        struct cg_buffer *buffer, const uint8_t *payload) {
    struct cg_copyset_log *log = CG_CONTAINER_OF(fetch, struct cg_copyset_log, fetch);
    struct log_slot *slot = slot_for(log, record->index, record->term);
    if (slot == NULL) {
        return;
    }
    if (record->type == CG_RECORD_BYPASS && record->index == log->fetch_for &&
        slot->recalled_lsn == 0) {
        take_bypass(log, record);
        return;
    }
    struct cg_wal_record whole = *record;
    if ((record->type >= CG_RECORD_STATE && cg_record_unwrap(record, &whole) != 0) ||
        whole.meta_length > CG_WAL_META_MAX) {
        return;
    }
    // What comes along must not push out what is wanted, which copies may stand behind.
    if (record->index != log->fetch_for && log->fetched_bytes > 0 &&
        log->fetched_bytes + pinned_by(whole.meta_length, buffer) >
            log->set->options.cache_bytes / 2) {
        return;
    }
    if (fetch->damaged && record->index <= log->delivered) {
        return; // nobody can be given it
    }
    struct cg_log_entry *entry = entry_of(&whole, buffer, payload);
    if (entry == NULL) {
        log->fetch_short = true;
        return;
    }
    entry->damaged = fetch->damaged;
    entry->digest = whole.digest;
    entry->payload_lsn = record->payload_lsn;
    keep(log, slot, entry);
}

// Is the entry that the fetch was for still where it was looked for, and not there?
static bool missing(const struct cg_copyset_log *log) {
    const struct log_slot *slot = log_index_at(&log->index, log->fetch_for);
    return !log->fetch_found && slot != NULL && slot->entry == NULL && slot->durable &&
           source_lsn(slot) == log->fetch.lsn;
}

static void end(struct cg_copyset_log *log, int status) {
    log->fetching = false;
    if (log->want != 0 && missing(log)) {
        if (status == -ENOMEM || log->fetch_short) {
            wait(log);
            return;
        }
        log->lost = log->fetch_for;
        log->lost_why = status;
        log->want = 0;
        log_defer(log);
        return;
    }
    if (log->want == log->fetch_for) {
        log->want = 0;
    }
    tell(log);
    if (log->want != 0 && !log->fetching && !cg_list_linked(&log->wanting)) {
        start(log);
    }
}

// Blocks of an entry that a checkpoint contains may have been written again: -ESTALE. Before it is
// delivered only damage can have changed them.
static void read_at_home(struct cg_file_op *op) {
    struct cg_copyset_log *log = CG_CONTAINER_OF(op, struct cg_copyset_log, fetch_home.op);
    struct cg_log_entry *entry = log->fetch_bare;
    struct log_slot *slot = slot_for(log, entry->index, entry->term);
    log->fetch_bare = NULL;
    entry->damaged =
        entry->index <= log->bypass.moved_index ||
        !cg_log_payload_intact(entry->payload, entry->payload_length, entry->block_crcs);
    entry->damaged = entry->damaged && !CG_DEFECT(STALE_PAYLOAD_SENT);
    int status = entry->damaged && entry->index <= log->delivered ? -ESTALE : 0;
    status = op->result != 0 ? -ENOMEM : status;
    if (slot != NULL && status == 0) {
        keep(log, slot, entry);
    } else {
        cg_log_entry_unref(entry);
    }
    end(log, status);
}

static void done(struct cg_wal_fetch *fetch, int status) {
    struct cg_copyset_log *log = CG_CONTAINER_OF(fetch, struct cg_copyset_log, fetch);
    if (log->fetch_bare != NULL) {
        log->options.home->read(&log->fetch_home);
    } else {
        end(log, status);
    }
}

static void start(struct cg_copyset_log *log) {
    const struct log_slot *slot = log_index_at(&log->index, log->want);
    if (slot == NULL || slot->entry != NULL || !slot->durable) {
        log->want = 0;
        tell(log);
        return;
    }
    log->fetching = true;
    log->fetch_short = false;
    log->fetched_bytes = 0;
    log->fetch_for = log->want;
    log->fetch_found = false;
    log->fetch = (struct cg_wal_fetch){
        .lsn = source_lsn(slot),
        .group = log->options.group,
        .record = take_record,
        .done = done,
    };
    log->set->fetches++;
    cg_wal_fetch(log->set->wal, log->set->options.pool, &log->fetch);
}

void log_fetch_want(struct cg_copyset_log *log, uint64_t index) {
    if (index == log->missing && index > log->delivered) {
        return; // it comes from another member
    }
    if (log->want == 0 || index < log->want) {
        log->want = index;
    }
    if (!log->fetching && !cg_list_linked(&log->wanting)) {
        start(log);
    }
}

void log_fetch_forget(struct cg_copyset_log *log) {
    log->want = 0;
    cg_list_remove(&log->wanting);
}
