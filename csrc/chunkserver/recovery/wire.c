// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/recovery/wire.h"

#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/bytes.h"
#include "base/crc32c.h"

void cg_chunk_info_encode(const struct cg_chunk_info *chunk, uint8_t out[CG_CHUNK_INFO_SIZE]) {
    cg_put_u64(out, chunk->id);
    cg_put_u64(out + 8, chunk->sn);
    cg_put_u64(out + 16, chunk->file_id);
    cg_put_u64(out + 24, chunk->applied_index);
    memcpy(out + 32, chunk->allocated, sizeof(chunk->allocated));
}

void cg_chunk_info_decode(const uint8_t in[CG_CHUNK_INFO_SIZE], struct cg_chunk_info *chunk) {
    chunk->id = cg_get_u64(in);
    chunk->sn = cg_get_u64(in + 8);
    chunk->file_id = cg_get_u64(in + 16);
    chunk->applied_index = cg_get_u64(in + 24);
    chunk->place = 0;
    chunk->zeros = 0;
    cg_born_decode(0, chunk);
    memcpy(chunk->allocated, in + 32, sizeof(chunk->allocated));
}

uint32_t cg_blocks_head_size(uint32_t count) {
    return 8 + (count + 1) / 2 * 8;
}

void cg_blocks_head_encode(const struct cg_blocks_head *head, uint32_t count, uint8_t *out) {
    assert(count <= CG_ANSWER_BLOCKS_MAX);
    memset(out, 0, cg_blocks_head_size(count));
    cg_put_u64(out, head->mask);
    for (uint32_t i = 0; i < count; i++) {
        cg_put_u32(out + 8 + (size_t)i * 4, head->mask >> i & 1U ? head->crc[i] : 0);
    }
}

int cg_blocks_head_decode(const uint8_t *in, uint32_t count, struct cg_blocks_head *head) {
    assert(count > 0 && count <= CG_ANSWER_BLOCKS_MAX);
    head->mask = cg_get_u64(in);
    if ((head->mask & ~(UINT64_MAX >> (CG_ANSWER_BLOCKS_MAX - count))) != 0) {
        return -EBADMSG;
    }
    for (uint32_t i = 0; i < count; i++) {
        head->crc[i] = cg_get_u32(in + 8 + (size_t)i * 4);
    }
    return 0;
}

void cg_entry_head_encode(const struct cg_log_entry *entry, uint8_t out[CG_ENTRY_HEAD_SIZE]) {
    memset(out, 0, CG_ENTRY_HEAD_SIZE);
    cg_put_u32(out, entry->type);
    cg_put_u32(out + 4, entry->meta_length);
    cg_put_u32(out + 8, entry->payload_length);
    for (uint32_t i = 0; i < entry->payload_length / CG_WAL_BLOCK; i++) {
        cg_put_u32(out + 16 + (size_t)i * 4, entry->block_crcs[i]);
    }
    if (entry->meta_length > 0) {
        memcpy(out + 16 + (size_t)CG_WAL_PAYLOAD_BLOCKS_MAX * 4, entry->meta, entry->meta_length);
    }
}

int cg_entry_decode(const uint8_t in[CG_ENTRY_HEAD_SIZE], uint64_t index, uint64_t term,
                    struct cg_buffer *buffer, uint32_t length, struct cg_log_entry **out) {
    uint32_t meta_length = cg_get_u32(in + 4);
    if (meta_length > CG_WAL_META_MAX || cg_get_u32(in + 8) != length ||
        length > CG_WAL_PAYLOAD_MAX || length % CG_WAL_BLOCK != 0 ||
        (length > 0) != (buffer != NULL)) {
        return -EBADMSG;
    }
    uint32_t crcs[CG_WAL_PAYLOAD_BLOCKS_MAX];
    for (uint32_t i = 0; i < length / CG_WAL_BLOCK; i++) {
        crcs[i] = cg_get_u32(in + 16 + (size_t)i * 4);
        if (cg_crc32c(0, buffer->data + (size_t)i * CG_WAL_BLOCK, CG_WAL_BLOCK) != crcs[i]) {
            return -EBADMSG;
        }
    }
    const uint8_t *payload = buffer != NULL ? buffer->data : NULL;
    *out = cg_log_entry_make(cg_get_u32(in), term, index,
                             in + 16 + (size_t)CG_WAL_PAYLOAD_BLOCKS_MAX * 4, meta_length, buffer,
                             payload, length, crcs);
    return *out != NULL ? 0 : -ENOMEM;
}
