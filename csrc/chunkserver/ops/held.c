// SPDX-License-Identifier: BSD-3-Clause
//
// Decides whether the blocks that a client has read from some replica are the leader's (decision
// 118).
#include "chunkserver/chunks/bad_blocks.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/ops/state.h"

// An index names the same entry in two replicas that follow the same leader. The term alone does
// not show that, because a forced copyset can use a term again.
static uint64_t leader_of(const struct cg_copyset *copyset) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(copyset->log, &status);
    return status.leader == 0 ? 0 : status.term << 32 | (uint32_t)status.leader;
}

static uint64_t digest_of(const struct cg_local_slot *slot, uint32_t first, uint32_t count) {
    uint64_t digest = 0;
    for (uint32_t block = first; block < first + count; block++) {
        uint64_t value = cg_blockmap_test(slot->allocated, block) ? slot->crc[block] + 1ULL : 0;
        digest = (digest ^ digest >> 32 ^ value) * UINT64_C(0x9e3779b97f4a7c15);
    }
    return digest;
}

bool cg_held_describe(struct cg_chunk *chunk, uint32_t first, uint32_t count, struct cg_held *out) {
    struct cg_copyset *copyset = chunk->copyset;
    if (chunk->state != CG_CHUNK_READY || !chunk->exists ||
        (chunk->slot_pending > 0 && !CG_DEFECT(HELD_BEFORE_APPLIED)) || copyset->paused ||
        !cg_copyset_recovered(copyset) || copyset->store->disk_error != 0 ||
        copyset->store->bad->count > 0) {
        return false;
    }
    *out = (struct cg_held){
        .index = cg_copyset_delivered(copyset),
        .leader = leader_of(copyset),
        .digest = digest_of(chunk->slot, first, count),
    };
    return out->leader != 0;
}

static bool shows_present(const struct cg_chunk *chunk, uint64_t snapshot, uint32_t first,
                          uint32_t count) {
    for (uint32_t block = first; snapshot != 0 && block < first + count; block++) {
        if (cg_versions_find(&chunk->versions, block, snapshot).view != CG_VIEW_PRESENT) {
            return false;
        }
    }
    return true;
}

// The replica may have had changes after `held->index` too, as after a state copy. They were
// committed before this read arrived, so they are in the record.
bool cg_held_is_current(const struct cg_chunk *chunk, const struct cg_query *query, uint32_t first,
                        uint32_t count) {
    const struct cg_held *held = &query->held;
    const struct cg_copyset *copyset = chunk->copyset;
    return held->leader == leader_of(copyset) && held->index <= cg_copyset_delivered(copyset) &&
           copyset->changes.last == cg_copyset_delivered(copyset) &&
           (cg_changes_none_since(&copyset->changes, chunk->id, held->index, first, count) ||
            CG_DEFECT(HELD_THOUGH_CHANGED)) &&
           shows_present(chunk, query->snapshot, first, count) &&
           held->digest == digest_of(chunk->slot, first, count);
}
