// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/copyset/copyset.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "chunkserver/copyset/state.h"

// ---- Finding them

static struct cg_list *bucket_of(struct cg_store *store, uint64_t group) {
    return &store
                ->copyset_bucket[(group * UINT64_C(0x9e3779b97f4a7c15) >> 32) % CG_COPYSET_BUCKETS];
}

struct cg_copyset *cg_copyset_of_group(struct cg_store *store, uint64_t group) {
    const struct cg_list *bucket = bucket_of(store, group);
    CG_LIST_FOREACH (node, bucket) {
        struct cg_copyset *copyset = CG_CONTAINER_OF(node, struct cg_copyset, bucket);
        if (copyset->group == group) {
            return copyset;
        }
    }
    return NULL;
}

struct cg_copyset *cg_store_copyset(struct cg_store *store, uint32_t pool, uint32_t copyset) {
    return cg_copyset_of_group(store, (uint64_t)pool << 32 | copyset);
}

uint32_t cg_store_copyset_count(const struct cg_store *store) {
    return store->copyset_count;
}

struct cg_copyset *cg_store_copyset_at(struct cg_store *store, uint32_t position) {
    assert(position < store->copyset_count);
    return store->copysets[position];
}

bool cg_copyset_gone(const struct cg_store *store, uint64_t group) {
    for (uint32_t i = 0; i < store->gone_count; i++) {
        if (store->gone[i] == group) {
            return true;
        }
    }
    return false;
}

// ---- What they are

uint32_t cg_copyset_pool(const struct cg_copyset *copyset) {
    return copyset->pool;
}

uint32_t cg_copyset_id(const struct cg_copyset *copyset) {
    return copyset->id;
}

uint64_t cg_copyset_member(const struct cg_copyset *copyset) {
    return copyset->member.self;
}

struct cg_copyset_log *cg_copyset_raft(struct cg_copyset *copyset) {
    return copyset->log;
}

void cg_copyset_folder(const struct cg_copyset *copyset, char out[CG_FOLDER_PATH_MAX]) {
    snprintf(out, CG_FOLDER_PATH_MAX, "chunks/%" PRIu32 "-%" PRIu32, copyset->pool, copyset->id);
}

uint64_t cg_copyset_applied(const struct cg_copyset *copyset) {
    return copyset->applied_index;
}

uint64_t cg_copyset_delivered(const struct cg_copyset *copyset) {
    return copyset->delivered_index;
}

uint64_t cg_copyset_epoch(const struct cg_copyset *copyset, uint64_t file_id) {
    return cg_epoch_get(&copyset->epochs, file_id);
}

bool cg_copyset_fences(const struct cg_copyset *copyset, uint64_t file_id, uint64_t epoch) {
    return epoch < cg_copyset_epoch(copyset, file_id) ||
           epoch < cg_epoch_get(&copyset->store->told, file_id);
}

bool cg_copyset_leads(const struct cg_copyset *copyset) {
    return copyset->term_led != 0;
}

uint64_t cg_copyset_leader(const struct cg_copyset *copyset) {
    return cg_copyset_log_leader(copyset->log);
}

bool cg_copyset_has_others(const struct cg_copyset *copyset) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(copyset->log, &status);
    return status.config.count > 1;
}

bool cg_copyset_votes_alone(const struct cg_copyset *copyset) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(copyset->log, &status);
    for (uint32_t i = 0; i < status.config.count; i++) {
        const struct cg_raft_member *member = &status.config.member[i];
        if (!member->learner && member->id != copyset->member.self) {
            return false;
        }
    }
    return true;
}

bool cg_copyset_recovered(struct cg_copyset *copyset) {
    if (copyset->recovery_end == 0) {
        return true;
    }
    struct cg_copyset_log_status status;
    cg_copyset_log_status(copyset->log, &status);
    // What another leader made void since was never committed, and so never applied.
    if (status.last_index < copyset->recovery_end) {
        copyset->recovery_end = status.last_index;
    }
    if (copyset->applied_index >= copyset->recovery_end) {
        copyset->recovery_end = 0;
        cg_chunk_table_clear(&copyset->deletions);
        cg_chunk_table_clear(&copyset->swaps);
    }
    return copyset->recovery_end == 0;
}

bool cg_copyset_incomplete(const struct cg_copyset *copyset) {
    return copyset->incomplete && copyset->found.bytes == NULL;
}

// ---- Coming and going

int cg_copyset_create(struct cg_store *store, uint32_t pool, uint32_t id, struct cg_copyset **out) {
    if (store->copyset_count >= CG_COPYSETS_MAX) {
        return -ENOSPC;
    }
    struct cg_copyset *copyset = calloc(1, sizeof(*copyset));
    if (copyset == NULL) {
        return -ENOMEM;
    }
    copyset->store = store;
    copyset->pool = pool;
    copyset->id = id;
    copyset->group = (uint64_t)pool << 32 | id;
    cg_list_init(&copyset->bucket);
    cg_list_init(&copyset->unapplied);
    cg_list_init(&copyset->blocked);
    cg_list_init(&copyset->held);
    cg_dedup_init(&copyset->dedup);
    cg_epoch_table_init(&copyset->epochs);
    cg_dedup_init(&copyset->install.dedup);
    cg_epoch_table_init(&copyset->install.epochs);
    cg_list_push_back(bucket_of(store, copyset->group), &copyset->bucket);
    store->copysets[store->copyset_count++] = copyset;
    *out = copyset;
    return 0;
}

static void leave_store(struct cg_copyset *copyset) {
    struct cg_store *store = copyset->store;
    cg_list_remove(&copyset->bucket);
    cg_list_remove(&copyset->blocked);
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        if (store->copysets[i] == copyset) {
            store->copysets[i] = store->copysets[--store->copyset_count];
            return;
        }
    }
}

void cg_copyset_destroy(struct cg_copyset *copyset) {
    assert(cg_list_empty(&copyset->unapplied) && cg_list_empty(&copyset->held));
    leave_store(copyset);
    if (copyset->log != NULL) {
        cg_copyset_log_destroy(copyset->log);
    }
    cg_timer_disarm(&copyset->hold_timer);
    cg_timer_disarm(&copyset->pause.timer);
    cg_snapshot_clear(&copyset->found);
    cg_dedup_clear(&copyset->dedup);
    cg_epoch_table_clear(&copyset->epochs);
    cg_chunk_table_clear(&copyset->table);
    cg_chunk_table_clear(&copyset->deletions);
    cg_chunk_table_clear(&copyset->swaps);
    cg_chunk_table_clear(&copyset->unborn);
    cg_changes_forget(&copyset->changes, UINT64_MAX);
    cg_chunk_table_clear(&copyset->install.table);
    cg_dedup_clear(&copyset->install.dedup);
    cg_epoch_table_clear(&copyset->install.epochs);
    free(copyset->captured);
    free(copyset->saved.state);
    free(copyset->ahead.state);
    free(copyset);
}
