// SPDX-License-Identifier: BSD-3-Clause
//
// Which replicas agree about a chunk. Pure.
#include "base/bytes.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/recovery/compare.h"

static uint64_t digest_of(const struct cg_vote *vote, uint32_t voter, uint32_t block) {
    return cg_get_u64(vote->digests[voter] + (size_t)block * CG_DIGEST_SIZE);
}

static uint32_t supporters(const struct cg_vote *vote, uint32_t voter, uint32_t block) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < vote->voters; i++) {
        count += digest_of(vote, i, block) == digest_of(vote, voter, block);
    }
    return count;
}

static void note_difference(struct cg_vote *vote, uint32_t block) {
    struct cg_difference *found = &vote->found;
    bool present = false;
    for (uint32_t i = 0; i < vote->voters; i++) {
        uint32_t count = supporters(vote, i, block) + (CG_DEFECT(TIE_DECIDED) && i > 0);
        if (2 * count <= vote->voters) {
            vote->odd |= 1U << i;
        }
        if (2 * count <= vote->voters && i == 0) {
            cg_blockmap_set(vote->wrong, block, 1);
        }
        present = present || digest_of(vote, i, block) >> 32 != digest_of(vote, 0, block) >> 32;
    }
    if (found->count++ == 0 || (present && !found->present)) {
        found->first = block;
        found->present = present;
    }
}

uint64_t cg_vote_count(struct cg_vote *vote, uint64_t limit, const uint32_t *kept) {
    uint64_t next = 0;
    for (uint32_t block = 0; block < CG_BLOCKMAP_BLOCKS; block++) {
        if (!cg_blockmap_test(vote->open, block)) {
            continue;
        }
        bool differs = supporters(vote, 0, block) < vote->voters;
        bool changed =
            kept[block] != CG_UNCHANGED && kept[block] < limit && !CG_DEFECT(WRITES_COMPARED);
        // A write leaves the versions that its snapshots show, so the next round compares those.
        if (differs && changed && kept[block] != 0) {
            next = next == 0 || kept[block] < next ? kept[block] : next;
            continue;
        }
        if (differs && !changed) {
            note_difference(vote, block);
        }
        cg_blockmap_clear(vote->open, block, 1);
    }
    return next;
}

uint32_t cg_vote_winner(const struct cg_vote *vote) {
    return (uint32_t)__builtin_ctz(~vote->odd);
}
