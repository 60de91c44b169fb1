// SPDX-License-Identifier: BSD-3-Clause
//
// Digests of a chunk's stored checksums, by which replicas compare themselves (decision 114). They
// describe what the volume and each snapshot show, and not where a replica has put the versions.
#ifndef CG_CHUNKSERVER_CHUNKS_DIGEST_H
#define CG_CHUNKSERVER_CHUNKS_DIGEST_H

#include "chunkserver/chunks/chunk.h"

// Of one block: u32 for all its versions, u32 for the present one. Little-endian.
#define CG_DIGEST_SIZE    8U
#define CG_DIGESTS_LENGTH (CG_BLOCKMAP_BLOCKS * CG_DIGEST_SIZE)

// The snapshots that a volume has. Equal replicas can differ in what other numbers would show,
// because a copy applies entries again to versions that were already pruned.
struct cg_snapshot_list {
    bool known; // otherwise every number counts
    uint32_t count;
    uint32_t number[CG_REGIONS_MAX]; // ascending
};

// Writes the digest of each block of a READY chunk, and returns a digest of them all. They cover
// the snapshots up to `limit`; CG_SHOWS_PRESENT covers all, and the volume. A chunk that does not
// exist has the digests of one that has only holes.
uint64_t cg_chunk_digests(const struct cg_chunk *chunk, const struct cg_snapshot_list *snapshots,
                          uint64_t limit, uint8_t out[CG_DIGESTS_LENGTH]);

#endif
