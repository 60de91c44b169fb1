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

// The first snapshot from this number on, or CG_SHOWS_PRESENT.
static uint64_t first_from(const struct cg_snapshot_list *snapshots, uint64_t sn) {
    if (!snapshots->known || CG_DEFECT(DELETED_SNAPSHOTS_COMPARED)) {
        return sn != 0 ? sn : 1;
    }
    uint32_t low = 0, high = snapshots->count;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (snapshots->number[middle] < sn) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low < snapshots->count ? snapshots->number[low] : CG_SHOWS_PRESENT;
}

// Covers each snapshot that shows other content than the one before. `shown`: the present content.
static uint64_t history(const struct cg_versions *versions, uint32_t block, uint64_t shown,
                        const struct cg_snapshot_list *snapshots, uint64_t limit) {
    const struct cg_version *version = newest_of(versions, block);
    uint64_t since = first_from(snapshots, version != NULL ? version->sn : versions->born);
    uint64_t digest = 0;
    while (version != NULL && (version = at(versions, version->older)) != NULL) {
        uint64_t first = first_from(snapshots, version->sn);
        uint64_t older = content(version->hole, version->crc);
        if (first == since) {
            continue; // no snapshot shows it
        }
        if (older != shown && since <= limit) {
            digest = mix(mix(digest, shown), since);
        }
        shown = older;
        since = first;
    }
    return shown != 0 && since <= limit ? mix(mix(digest, shown), since) : digest;
}

uint64_t cg_chunk_digests(const struct cg_chunk *chunk, const struct cg_snapshot_list *snapshots,
                          uint64_t limit, uint8_t out[CG_DIGESTS_LENGTH]) {
    uint64_t all = 0;
    for (uint32_t block = 0; block < CG_BLOCKMAP_BLOCKS; block++) {
        uint64_t digest = 0;
        if (chunk->exists) {
            uint64_t present =
                content(!cg_blockmap_test(chunk->slot->allocated, block), chunk->slot->crc[block]);
            if (!CG_DEFECT(SNAPSHOTS_NOT_COMPARED)) {
                digest = (uint32_t)history(&chunk->versions, block, present, snapshots, limit);
            }
            digest |= limit == CG_SHOWS_PRESENT ? mix(0, present) << 32 : 0;
        }
        cg_put_u64(out + (size_t)block * CG_DIGEST_SIZE, digest);
        all = mix(all + 1, digest);
    }
    return all;
}
