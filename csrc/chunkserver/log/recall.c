// SPDX-License-Identifier: BSD-3-Clause
//
// A payload that bypassed the log is about to be written over: it is read back and logged first
// (bypass.h, rule 3). Without it a member that starts could not give the entry to one that lacks
// it, and the two would never learn that it is committed.
//
// The memory for it is not the pool's, which the entries that wait for this may have used up.
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "chunkserver/log/state.h"

#define RECALLS_MAX 16U // of a disk at once
#define RETRY_NS    (10 * CG_NS_PER_MS)

struct recall {
    struct cg_copyset_log *log;
    struct log_bypassed *bypassed; // a reference
    struct cg_record_bypass said;
    struct cg_home_read read;
    struct cg_wal_append append;
    struct iovec piece;
    uint8_t meta[CG_WAL_META_MAX];
};

static void wake_all(struct cg_log_set *set) {
    CG_LIST_FOREACH (node, &set->holding) {
        log_defer(CG_CONTAINER_OF(node, struct cg_copyset_log, bypass.holding));
    }
}

static void retry(struct cg_timer *timer) {
    wake_all(CG_CONTAINER_OF(timer, struct cg_log_set, recall_retry));
}

// Memory or descriptors are short; without any for the timer there is no pause.
static void retry_later(struct cg_log_set *set) {
    struct cg_reactor *reactor = set->options.reactor;
    set->recall_retry.fire = retry;
    if (!cg_timer_armed(&set->recall_retry) &&
        cg_timer_arm(reactor, &set->recall_retry, cg_reactor_now(reactor) + RETRY_NS) != 0) {
        wake_all(set);
    }
}

static void end(struct recall *recall) {
    struct cg_copyset_log *log = recall->log;
    log_bypassed_unref(log, recall->bypassed);
    free(recall->read.data);
    free(recall);
    log->appending--;
    if (log->set->recalls-- == RECALLS_MAX) {
        wake_all(log->set);
    }
}

static void logged(struct cg_wal_append *append) {
    struct recall *recall = CG_CONTAINER_OF(append, struct recall, append);
    if (append->status != 0) {
        log_set_broken(recall->log->set, append->status);
    } else {
        log_bypassed_recalled(recall->log, append->lsn, &append->record);
    }
    end(recall);
}

// Past the records that are held: the first of them waits for this one.
static void append(struct recall *recall) {
    struct cg_log_set *set = recall->log->set;
    recall->piece = (struct iovec){recall->read.data, recall->read.length};
    recall->append = (struct cg_wal_append){
        .record = cg_record_wrap(CG_RECORD_RECALL, &recall->said.entry, recall->meta),
        .payload = &recall->piece,
        .payload_count = 1,
        .done = logged,
    };
    cg_list_init(&recall->append.node);
    set->recalled_bytes += recall->read.length;
    cg_wal_append(set->wal, &recall->append);
}

static void was_read(struct cg_file_op *op) {
    struct recall *recall = CG_CONTAINER_OF(op, struct recall, read.op);
    struct cg_copyset_log *log = recall->log;
    const struct cg_wal_record *entry = &recall->said.entry;
    log->bypass.recalling = false;
    if (op->result != 0) {
        end(recall);
        retry_later(log->set);
        return;
    }
    log_bypassed_remove(log, recall->bypassed);
    log_defer(log);
    // With a damaged payload a sound batch would pass for a torn one. What is left of it stays
    // where it is, and who reads the bad blocks has them repaired.
    if (!log_silent(log) && entry->index > log->bypass.moved_index &&
        cg_log_payload_intact(recall->read.data, entry->payload_length, entry->block_crcs)) {
        append(recall);
    } else {
        end(recall);
    }
}

void log_recall(struct cg_copyset_log *log, struct log_bypassed *bypassed) {
    assert(!log->bypass.recalling && cg_list_linked(&log->bypass.holding));
    if (log->set->recalls == RECALLS_MAX) {
        return;
    }
    uint32_t length = bypassed->range.count * CG_WAL_BLOCK;
    struct recall *recall = malloc(sizeof(*recall));
    uint8_t *data = recall != NULL ? aligned_alloc(CG_WAL_BLOCK, length) : NULL;
    if (data == NULL) {
        free(recall);
        retry_later(log->set);
        return;
    }
    int result = cg_record_bypass_decode(&bypassed->record, &recall->said);
    assert(result == 0); // it was made here
    (void)result;
    recall->log = log;
    recall->bypassed = bypassed;
    recall->read = (struct cg_home_read){
        .chunk_id = bypassed->range.chunk_id,
        .offset = recall->said.offset,
        .length = length,
        .data = data,
        .context = log->options.events.context,
        .op.done = was_read,
    };
    memcpy(recall->read.digests, recall->said.digests, sizeof(recall->read.digests));
    bypassed->refs++;
    log->set->recalls++;
    log->appending++;
    log->bypass.recalling = true;
    log->options.home->read(&recall->read);
}
