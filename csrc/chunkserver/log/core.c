// SPDX-License-Identifier: BSD-3-Clause
//
// The raft core of a log: its options, and what it asks in the middle of an event: which entries
// fit a message.
#include "chunkserver/log/state.h"

#define MESSAGE_BYTES_MAX   (256U << 10)
#define MESSAGE_ENTRIES_MAX 256U
#define INFLIGHT_BYTES_MAX  (8U << 20) // to one member
#define READ_ROUNDS_MAX     64U
#define PROMOTE_LAG_MAX     1024U
#define APPLY_LAG_MAX       2048U // a fraction of a second

// The entry is not in memory, or useless there: then the member copies the state once it is
// applied.
static void want_for_member(struct cg_copyset_log *log, uint64_t index) {
    const struct log_slot *slot = log_index_at(&log->index, index);
    if (slot != NULL && slot->entry != NULL) {
        log->unreadable = log->unreadable > index ? log->unreadable : index;
        log_defer(log);
    } else {
        log_fetch_want(log, index);
    }
}

// Entries [first, last] in memory that fit a message.
static uint32_t fit(void *context, uint64_t first, uint64_t last, uint32_t max_bytes,
                    uint64_t *bytes) {
    struct cg_copyset_log *log = context;
    uint64_t total = 0;
    uint64_t at = first;
    while (at <= last) {
        const struct log_slot *slot = log_index_at(&log->index, at);
        if (slot == NULL || slot->entry == NULL || slot->entry->damaged ||
            (total + slot->bytes > max_bytes && at > first)) {
            break;
        }
        total += slot->bytes;
        at++;
    }
    if (at == first && !log->install.discarded) {
        want_for_member(log, first);
    }
    *bytes = total;
    return (uint32_t)(at - first);
}

int log_core_create(struct cg_copyset_log *log, const struct cg_raft_restored *restored,
                    struct cg_raft **out) {
    const struct cg_log_set_options *set = &log->set->options;
    const struct cg_raft_options options = {
        .id = log->options.self,
        .election_timeout_ns = set->election_timeout_ns,
        .heartbeat_interval_ns = set->heartbeat_interval_ns,
        .clock_drift_ppm = set->clock_drift_ppm,
        .message_bytes_max = MESSAGE_BYTES_MAX,
        .message_entries_max = MESSAGE_ENTRIES_MAX,
        .inflight_messages_max = CG_RAFT_INFLIGHT_MAX,
        .inflight_bytes_max = INFLIGHT_BYTES_MAX,
        .uncommitted_entries_max = LOG_UNCOMMITTED_MAX,
        .reads_max = READ_ROUNDS_MAX,
        .terms_max = log->terms_max,
        .promote_lag_max = PROMOTE_LAG_MAX,
        .apply_lag_max = APPLY_LAG_MAX,
        .quiesce_after_ns = set->quiesce_after_ns,
        // Different in every member and at every start.
        .seed = log_now(log) ^ log->options.self * UINT64_C(0x9e3779b97f4a7c15) ^
                log->options.group * UINT64_C(0xc2b2ae3d27d4eb4f),
        .fit = fit,
        .context = log,
    };
    return cg_raft_create(&options, restored, out);
}
