// SPDX-License-Identifier: BSD-3-Clause
//
// The attachments with which replicas copy from each other (gateway/proto/recovery.proto). Pure
// functions. Integers are little-endian.
//
// CopyChunks, and CopyBlocks of no blocks: a record for each chunk: u64 id, u64 sn, u64 volume id,
// u64 applied index, the bitmap of allocated blocks (512 bytes).
// CopyBlocks: u64 mask, bit i for block first + i: allocated; u32 CRC-32C of each of the `count`
// blocks, 0 for those that are not allocated, u32 zero if count is odd; then the allocated blocks.
// Blocks that the reply calls `sparse` count as not allocated here.
// Of a damaged block (one alone, COPY_DAMAGED) the blocks are left out.
// CopyBlocks of versions: records as in a chunk file's table (docs/internals/formats.md). With
// `with_versions` they follow the blocks, and describe the same moment.
// CopyChanges: the bitmap of changed blocks (512 bytes); then the snapshots of `prune_sn`, as in a
// PRUNE entry.
// ChunkDigests: the digest of each of 4096 blocks (chunks/digest.h), unless all are equal.
// LogEntry: u32 type, u32 length of the meta, u32 length of the payload, u32 zero; the CRC-32C of
// each block that a payload can have, u32 each, 0 for the others; the meta, padded with zeros to
// 1024 bytes; then the payload.
#ifndef CG_CHUNKSERVER_RECOVERY_WIRE_H
#define CG_CHUNKSERVER_RECOVERY_WIRE_H

#include <stddef.h>
#include <stdint.h>

#include "base/blockmap.h"
#include "chunkserver/log/entry.h"

#define CG_ANSWER_BLOCKS_MAX  64U // in one answer: 256 KiB
#define CG_CHUNK_INFO_SIZE    (32U + CG_BLOCKMAP_BYTES)
#define CG_ANSWER_CHUNKS_MAX  64U // chunks in one answer
#define CG_ANSWER_MISSING_MAX 16U // of them, missing ones
#define CG_BLOCKS_HEAD_MAX    (8U + 4U * CG_ANSWER_BLOCKS_MAX)

// What a replica says of a chunk.
struct cg_chunk_info {
    uint64_t id;
    uint64_t sn;
    uint64_t file_id; // the volume's; 0 if not known
    uint64_t place;   // in that volume (chunks/format.h): in the reply's message, not in the record
    uint64_t born;    // of its versions (chunks/versions.h); likewise, as the next
    bool versions;    // blocks have some
    uint32_t zeros;   // allocated blocks that may be sparse
    uint64_t applied_index;
    uint8_t allocated[CG_BLOCKMAP_BYTES];
};

static inline uint64_t cg_born_encode(const struct cg_chunk_info *chunk) {
    return chunk->born * 2 + (chunk->versions ? 1 : 0);
}

static inline void cg_born_decode(uint64_t born, struct cg_chunk_info *chunk) {
    chunk->born = born / 2;
    chunk->versions = born % 2 != 0;
}

void cg_chunk_info_encode(const struct cg_chunk_info *chunk, uint8_t out[CG_CHUNK_INFO_SIZE]);
void cg_chunk_info_decode(const uint8_t in[CG_CHUNK_INFO_SIZE], struct cg_chunk_info *chunk);

// What stands before the blocks of an answer.
struct cg_blocks_head {
    uint64_t mask;
    uint32_t crc[CG_ANSWER_BLOCKS_MAX];
};

// Bytes of the head for `count` blocks, a multiple of 8.
uint32_t cg_blocks_head_size(uint32_t count);
void cg_blocks_head_encode(const struct cg_blocks_head *head, uint32_t count, uint8_t *out);
// 0, or -EBADMSG for a mask with blocks beyond `count`.
int cg_blocks_head_decode(const uint8_t *in, uint32_t count, struct cg_blocks_head *head);

#define CG_ENTRY_HEAD_SIZE (16U + 4U * CG_WAL_PAYLOAD_BLOCKS_MAX + CG_WAL_META_MAX)

// What stands before the payload of an entry.
void cg_entry_head_encode(const struct cg_log_entry *entry, uint8_t out[CG_ENTRY_HEAD_SIZE]);
// Makes the entry of what came: `length` bytes of payload, in `buffer` from its first on; NULL:
// none. Returns 0, -ENOMEM, or -EBADMSG if it is not whole.
int cg_entry_decode(const uint8_t in[CG_ENTRY_HEAD_SIZE], uint64_t index, uint64_t term,
                    struct cg_buffer *buffer, uint32_t length, struct cg_log_entry **out);

#endif
