// SPDX-License-Identifier: BSD-3-Clause
//
// Steps that the tests on replicamodel.h share.
#ifndef CG_TESTS_REPLICALOAD_H
#define CG_TESTS_REPLICALOAD_H

#include "replicamodel.h"

static inline void load(struct replicamodel *model, unsigned operations) {
    for (unsigned i = 0; i < operations; i++) {
        model_mutate(model);
        model_run(model, 20);
    }
}

static inline void require(const struct replicamodel *model, bool condition, const char *what) {
    if (!condition) {
        model_fail(model, what);
    }
}

// So much that the leader's log does not have the beginning any more.
static inline void load_until_recycled(struct replicamodel *model) {
    model_await_leader(model);
    struct cg_copyset_log_status status;
    unsigned leader = model_leader(model);
    cg_copyset_log_status(cg_copyset_raft(model_copyset(&model->member[leader])), &status);
    uint64_t last = status.last_index;
    for (unsigned rounds = 0; status.base_index <= last + 1; rounds++) {
        require(model, rounds < 2000, "the log is never recycled");
        load(model, 20);
        model_await_leader(model);
        leader = model_leader(model);
        cg_copyset_log_status(cg_copyset_raft(model_copyset(&model->member[leader])), &status);
    }
}

static inline unsigned follower(struct replicamodel *model) {
    model_await_leader(model);
    unsigned leader = model_leader(model);
    for (;;) {
        unsigned at = (unsigned)model_pick(model, 3);
        if (at != leader && model->member[at].store != NULL) {
            return at;
        }
    }
}

static inline bool nothing_dirty(struct replicamodel *model) {
    for (unsigned at = 0; at < MEMBERS; at++) {
        struct cg_store *store = model->member[at].store;
        if (store != NULL && (cg_chunks_dirty(store) > 0 || cg_store_checkpointing(store))) {
            cg_store_checkpoint(store);
            return false;
        }
    }
    return true;
}

#endif
