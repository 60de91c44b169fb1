// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/log/log_set.h"

#include <errno.h>
#include <stdlib.h>

#include "base/clock.h"
#include "chunkserver/log/state.h"

#define CACHE_BYTES_DEFAULT  (32U << 20)
#define BYPASS_BYTES_DEFAULT (64U << 10)

static uint64_t boottime(void *context) {
    (void)context;
    return cg_boottime_ns();
}

static uint64_t or_default(uint64_t value, uint64_t fallback) {
    return value != 0 ? value : fallback;
}

int cg_log_set_create(const struct cg_log_set_options *options, struct cg_log_set **out) {
    struct cg_log_set *set = calloc(1, sizeof(*set));
    if (set == NULL) {
        return -ENOMEM;
    }
    set->options = *options;
    struct cg_log_set_options *o = &set->options;
    o->now = o->now != NULL ? o->now : boottime;
    o->cache_bytes = or_default(o->cache_bytes, CACHE_BYTES_DEFAULT);
    o->bypass_bytes = (uint32_t)or_default(o->bypass_bytes, BYPASS_BYTES_DEFAULT);
    o->election_timeout_ns = or_default(o->election_timeout_ns, 450 * CG_NS_PER_MS);
    o->heartbeat_interval_ns = or_default(o->heartbeat_interval_ns, 100 * CG_NS_PER_MS);
    o->quiesce_after_ns = or_default(o->quiesce_after_ns, 2 * CG_NS_PER_S);
    o->clock_drift_ppm = (uint32_t)or_default(o->clock_drift_ppm, 1000);
    cg_list_init(&set->abandoned);
    cg_list_init(&set->cached);
    cg_list_init(&set->holding);
    for (uint32_t i = 0; i < LOG_BUCKETS; i++) {
        cg_list_init(&set->bucket[i]);
    }
    log_fetch_init(set);
    (void)log_memory_ready(set);
    *out = set;
    return 0;
}

void cg_log_set_destroy(struct cg_log_set *set) {
    if (set != NULL) {
        log_fetch_destroy(set);
        cg_timer_disarm(&set->recall_retry);
        log_memory_destroy(set);
        free(set);
    }
}

void cg_log_set_attach(struct cg_log_set *set, struct cg_wal *wal) {
    set->wal = wal;
}

// ---- The logs

static struct cg_list *bucket_of(const struct cg_log_set *set, uint64_t group) {
    uint64_t hash = group * UINT64_C(0x9e3779b97f4a7c15);
    // The table belongs to the disk, whoever looks into it.
    return (struct cg_list *)(uintptr_t)&set->bucket[hash >> 32 & (LOG_BUCKETS - 1)];
}

void log_set_add(struct cg_log_set *set, struct cg_copyset_log *log) {
    cg_list_push_back(bucket_of(set, log->options.group), &log->bucket);
}

struct cg_copyset_log *cg_log_set_find(const struct cg_log_set *set, uint64_t group) {
    struct cg_list *bucket = bucket_of(set, group);
    CG_LIST_FOREACH (node, bucket) {
        struct cg_copyset_log *log = CG_CONTAINER_OF(node, struct cg_copyset_log, bucket);
        if (log->options.group == group) {
            return log;
        }
    }
    return NULL;
}

// ---- The end

// Each log retires at the end of this turn of the loop; until then log_silent keeps it still.
static void fail(struct cg_log_set *set, int error) {
    set->error = error;
    for (uint32_t i = 0; i < LOG_BUCKETS; i++) {
        CG_LIST_FOREACH (node, &set->bucket[i]) {
            struct cg_copyset_log *log = CG_CONTAINER_OF(node, struct cg_copyset_log, bucket);
            if (log->started) {
                log_defer(log);
            }
        }
    }
}

void cg_log_set_failed(struct cg_log_set *set, int error) {
    if (set->error == 0) {
        fail(set, error);
    }
}

void log_set_broken(struct cg_log_set *set, int error) {
    if (set->error != 0) {
        return;
    }
    fail(set, error);
    if (set->options.failed != NULL) {
        set->options.failed(set->options.failed_context, error);
    }
}

// ---- Figures

uint64_t cg_log_set_writing_since(const struct cg_log_set *set) {
    uint64_t since = cg_wal_writing_since(set->wal);
    CG_LIST_FOREACH (node, &set->holding) {
        uint64_t held = CG_CONTAINER_OF(node, struct log_bypass, holding)->held_ns;
        since = since == 0 || held < since ? held : since;
    }
    return since;
}

uint64_t cg_log_set_bypassed(const struct cg_log_set *set) {
    return set->bypassed_bytes;
}

void cg_log_set_stats(const struct cg_log_set *set, struct cg_log_set_stats *out) {
    *out = (struct cg_log_set_stats){
        .cached_entries = set->cached_entries,
        .cached_bytes = set->cached_bytes,
        .fetches = set->fetches,
        .evictions = set->evictions,
        .bypassed_bytes = set->bypassed_bytes,
        .recalled_bytes = set->recalled_bytes,
    };
}
