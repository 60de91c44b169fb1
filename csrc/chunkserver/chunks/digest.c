// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/digest.h"

#include "base/bytes.h"
#include "chunkserver/chunks/versions_internal.h"
#include "chunkserver/log/defect.h"

static uint64_t mix(uint64_t digest, uint64_t value) {
    digest = (digest ^ value) * UINT64_C(0xbf58476d1ce4e5b9);
    digest = (digest ^ digest >> 29) * UINT64_C(0x94d049bb133111eb);
    return digest ^ digest >> 32;
}

static uint64_t content(bool hole, uint32_t crc) {
    return hole ? 0 : UINT64_C(1) << 32 | crc;
}

// Covers each snapshot number at which the content changes. `born` counts as 0: earlier releases
// could raise it on one replica alone, over numbers that no snapshot has.
static uint64_t history(const struct cg_versions *versions, uint32_t block, uint64_t shown,
                        uint64_t limit) {
    const struct cg_version only = {.sn = versions->born};
    const struct cg_version *version = newest_of(versions, block);
    uint64_t digest = 0;
    for (version = version != NULL ? version : &only; version != NULL;) {
        const struct cg_version *older = at(versions, version->older);
        uint64_t before = older != NULL ? content(older->hole, older->crc) : 0;
        if (shown != before && version->sn <= limit) {
            digest = mix(mix(digest, shown), version->sn != versions->born ? version->sn : 0);
        }
        shown = before;
        version = older;
    }
    return digest;
}

uint64_t cg_chunk_digests(const struct cg_chunk *chunk, uint64_t limit,
                          uint8_t out[CG_DIGESTS_LENGTH]) {
    uint64_t all = 0;
    for (uint32_t block = 0; block < CG_BLOCKMAP_BLOCKS; block++) {
        uint64_t digest = 0;
        if (chunk->exists) {
            uint64_t present =
                content(!cg_blockmap_test(chunk->slot->allocated, block), chunk->slot->crc[block]);
            if (!CG_DEFECT(SNAPSHOTS_NOT_COMPARED)) {
                digest = (uint32_t)history(&chunk->versions, block, present, limit);
            }
            digest |= limit == CG_SHOWS_PRESENT ? mix(0, present) << 32 : 0;
        }
        cg_put_u64(out + (size_t)block * CG_DIGEST_SIZE, digest);
        all = mix(all + 1, digest);
    }
    return all;
}
