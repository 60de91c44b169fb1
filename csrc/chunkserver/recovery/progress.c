// SPDX-License-Identifier: BSD-3-Clause
//
// A leader's estimate of what a member still has to copy.
#include "chunkserver/recovery/state.h"

// The chunk table has no sizes, so all chunks of the disk count as equally full.
static uint64_t chunk_bytes(const struct cg_store *store) {
    uint64_t chunks = 0;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        chunks += store->copysets[i]->table.count;
    }
    struct cg_space_view space;
    cg_space_view(store, &space);
    uint64_t used = space.total_bytes > space.free_bytes ? space.total_bytes - space.free_bytes : 0;
    uint64_t mean = chunks > 0 ? used / chunks : used;
    return mean < store->format.chunk_size ? mean : store->format.chunk_size;
}

uint64_t cg_progress_estimate(const struct cg_copyset *copyset, uint64_t since) {
    const struct cg_changes *changes = &copyset->changes;
    uint32_t chunks =
        copyset->table.count > changes->chunk_count ? copyset->table.count : changes->chunk_count;
    uint64_t whole = chunks * chunk_bytes(copyset->store);
    if (since < changes->floor || changes->last != cg_copyset_delivered(copyset)) {
        return whole;
    }
    if (since >= changes->last) {
        return 0;
    }
    double part = (double)(changes->last - since) / (double)(changes->last - changes->floor);
    uint64_t changed = (uint64_t)(part * (double)changes->blocks) * CG_BLOCK_SIZE;
    return changed < whole ? changed : whole;
}

// How many chunks of the list the member has not asked for yet.
static uint32_t chunks_left(const struct cg_snapshot_send *send) {
    uint32_t low = 0, high = send->id_count;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (send->ids[middle] < send->reached) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return send->id_count - low;
}

static bool is_beyond_log(const struct cg_copyset *copyset, uint64_t member, uint64_t *match) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(copyset->log, &status);
    for (uint32_t i = 0; i < status.peer_count; i++) {
        const struct cg_raft_progress *progress = &status.peer[i].progress;
        if (status.peer[i].id == member) {
            *match = progress->match;
            // A new leader knows no match yet, which says nothing about the member.
            return progress->snapshot ||
                   (progress->match < status.base_index &&
                    (progress->match > 0 || copyset->behind_member == member));
        }
    }
    return false;
}

bool cg_recovery_progress(const struct cg_recovery *recovery, const struct cg_copyset *copyset,
                          uint64_t member, struct cg_recovery_progress *out) {
    const struct cg_snapshot_send *send = cg_snapshot_send_to(recovery, copyset, member);
    *out = (struct cg_recovery_progress){0};
    if (send != NULL) {
        out->sent_bytes = send->sent_bytes;
        out->left_bytes = send->estimate;
        if (send->beginning == NULL && send->id_count > 0) {
            out->left_bytes = send->estimate / send->id_count * chunks_left(send);
        }
        return true;
    }
    uint64_t since = 0;
    if (!is_beyond_log(copyset, member, &since)) {
        return false;
    }
    since = copyset->behind_member == member ? copyset->behind_index : since;
    out->left_bytes = cg_progress_estimate(copyset, since);
    return true;
}
