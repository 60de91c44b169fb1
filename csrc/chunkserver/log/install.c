// SPDX-License-Identifier: BSD-3-Clause
//
// A state that was copied here instead of entries: from a record in the log on disk on, the log
// begins behind it.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "chunkserver/log/state.h"

bool cg_copyset_log_wants_snapshot(const struct cg_copyset_log *log, uint64_t index,
                                   uint64_t term) {
    return log->started && !log->install.logging && term <= log->status.term &&
           cg_raft_snapshot_wanted(log->raft, index) && cg_raft_term_at(log->raft, index) != term;
}

uint64_t cg_copyset_log_last_term(const struct cg_copyset_log *log) {
    return cg_raft_term_at(log->raft, log->status.last_index);
}

bool cg_copyset_log_committed_elsewhere(struct cg_copyset_log *log, uint64_t index, uint64_t term) {
    if (!log->started || log_silent(log)) {
        return false;
    }
    log_flush(log);
    uint64_t before = log->status.commit_index;
    cg_raft_committed_elsewhere(log->raft, index, term);
    log_step(log, NULL);
    log_defer(log);
    return log->status.commit_index > before;
}

void cg_copyset_log_install_begin(struct cg_copyset_log *log) {
    assert(!log->install.under_way);
    log->install.under_way = true;
}

void cg_copyset_log_install_discard(struct cg_copyset_log *log) {
    assert(log->install.under_way);
    log_relocate_cancel(log);
    log->install.discarded = true;
    for (uint64_t at = log->index.base + 1; at <= log->index.last; at++) {
        log_index_drop(log_index_at(&log->index, at));
    }
}

void cg_copyset_log_install_abort(struct cg_copyset_log *log) {
    assert(!log->install.logging && !log->install.discarded);
    log->install.under_way = false;
    log_defer(log); // what was committed meanwhile
}

static void take_state(struct cg_copyset_log *log) {
    const struct cg_copyset_log_saved *state = &log->install.state;
    bool empties = cg_raft_term_at(log->raft, state->index) != state->index_term;
    int result = cg_raft_snapshot_installed(log->raft, log_now(log), state->index,
                                            state->index_term, &state->config);
    assert(result == 0); // the log stood still since it was wanted
    assert(empties || !log->install.discarded);
    (void)result;
    log_relocate_cancel(log);
    if (empties) {
        log_index_reset(&log->index, state->index);
        log_config_reset(log, state->index, &state->config);
    } else {
        log_index_compact(&log->index, state->index);
        log_config_forget(log, state->index);
    }
    log->delivered = state->index;
    log->install_index = state->index;
    log->install_lsn = log->install.lsn;
    log_fetch_forget(log);
    log_step(log, NULL);
}

static void install_logged(struct cg_wal_append *append) {
    struct log_record_append *record = CG_CONTAINER_OF(append, struct log_record_append, append);
    struct cg_copyset_log *log = record->log;
    log->install.lsn = append->lsn;
    int status = append->status;
    free(record);
    log->appending--;
    if (status != 0) {
        log_set_broken(log->set, status);
        return;
    }
    if (!log->install.logging || log_silent(log)) {
        return; // the log was, or is being, retired
    }
    log_flush(log);
    take_state(log);
    log_install_end(log, 0);
}

static int log_install(struct cg_copyset_log *log) {
    const struct cg_copyset_log_saved *state = &log->install.state;
    if (!log->started || log_silent(log)) {
        return -EIO;
    }
    if (state->index_term > log->status.term || !cg_raft_snapshot_wanted(log->raft, state->index)) {
        return -EINVAL;
    }
    if (log->status.role == CG_RAFT_CANDIDATE) {
        return -EAGAIN; // it may lead before the record is durable, which its entries would
                        // contradict
    }
    struct log_record_append *record = calloc(1, sizeof(*record));
    if (record == NULL) {
        return -ENOMEM;
    }
    const struct cg_record_install install = {
        .voids = cg_raft_term_at(log->raft, state->index) != state->index_term,
        .config = state->config,
    };
    record->log = log;
    record->append.record = (struct cg_wal_record){
        .group = log->options.group,
        .term = state->index_term,
        .index = state->index,
        .type = CG_RECORD_INSTALL,
        .meta = record->meta,
        .meta_length = (uint32_t)cg_record_install_encode(&install, record->meta),
    };
    record->append.done = install_logged;
    log->install.logging = true;
    log_append(log, &record->append);
    return 0;
}

void cg_copyset_log_installed(struct cg_copyset_log *log, const struct cg_copyset_log_saved *state,
                              void (*done)(void *user, int status), void *user) {
    assert(log->install.under_way && !log->install.logging);
    log->install.state = *state;
    log->install.done = done;
    log->install.user = user;
    log_flush(log);
    int result = log_install(log);
    if (result != 0) {
        log_install_end(log, result);
    }
}
