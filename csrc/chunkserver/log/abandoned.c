// SPDX-License-Identifier: BSD-3-Clause
//
// Logs of removed replicas whose records still wait for the log on disk. On a full disk these
// records may be written only after the replica's files have been deleted, so the removal does not
// wait for them. Such a log has no user any more, and is freed when its last record is written.
#include <assert.h>

#include "chunkserver/log/state.h"

static void do_nothing(struct cg_deferred *deferred) {
    (void)deferred;
}

bool cg_log_set_may_abandon(struct cg_copyset_log *log) {
    assert(log_retired(log));
    if (!cg_list_empty(&log->bypass.held)) {
        log_defer(log); // which drops the records that no longer wait for a chunk file
        return false;
    }
    return !log->fetching && !log->bypass.recalling;
}

void cg_log_set_abandon(struct cg_copyset_log *log) {
    assert(log_retired(log) && !log->fetching && cg_list_empty(&log->bypass.held));
    log->work.run = do_nothing;
    cg_timer_disarm(&log->timer);
    log_fetch_forget(log);
    log_index_cut(&log->index, log->index.base + 1);
    cg_list_remove(&log->bucket);
    cg_list_push_back(&log->set->abandoned, &log->bucket);
    (void)cg_log_set_sweep(log->set, 0);
}

bool cg_log_set_sweep(struct cg_log_set *set, uint64_t group) {
    bool left = false;
    CG_LIST_FOREACH_SAFE (node, next, &set->abandoned) {
        struct cg_copyset_log *log = CG_CONTAINER_OF(node, struct cg_copyset_log, bucket);
        if (cg_copyset_log_idle(log)) {
            cg_copyset_log_destroy(log);
        } else {
            left = left || group == 0 || log->options.group == group;
        }
    }
    return !left;
}
