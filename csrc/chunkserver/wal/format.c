// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/wal/format.h"

#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/bytes.h"
#include "base/crc32c.h"

#define SEGMENT_MAGIC UINT64_C(0x31474553574743f3) // not ASCII throughout: no text file matches
#define BATCH_MAGIC   0xc7b47cf1U

#define SEGMENT_CRC_OFFSET 8U
#define BATCH_CRC_OFFSET   4U

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__,
               "wal_record_decode hands out block_crcs as they are on disk");

// ---- Segment header: magic u64, crc u32 (of the block from byte 12), version u32, uuid 16,
// sequence u64, incarnation u64, start_lsn u64, durable_lsn u64; the copy of a region; zeros to the
// end of the block.

void wal_segment_header_encode(const struct wal_segment_header *header, const uint8_t *copied,
                               uint32_t length, uint8_t *out) {
    assert(length <= WAL_USED_MAX);
    memset(out, 0, CG_WAL_BLOCK);
    if (length > 0) {
        memcpy(out + WAL_BATCH_HEADER_SIZE, copied, length);
    }
    cg_put_u64(out, SEGMENT_MAGIC);
    cg_put_u32(out + 12, WAL_VERSION);
    memcpy(out + 16, header->uuid, CG_WAL_UUID_SIZE);
    cg_put_u64(out + 32, header->sequence);
    cg_put_u64(out + 40, header->incarnation);
    cg_put_u64(out + 48, header->start_lsn);
    cg_put_u64(out + 56, header->durable_lsn);
    cg_put_u32(out + SEGMENT_CRC_OFFSET, cg_crc32c(0, out + 12, CG_WAL_BLOCK - 12));
}

static bool all_zero(const uint8_t *block) {
    return block[0] == 0 && memcmp(block, block + 1, CG_WAL_BLOCK - 1) == 0;
}

int wal_segment_header_decode(const uint8_t *block, struct wal_segment_header *out) {
    if (all_zero(block)) {
        return -ENODATA;
    }
    if (cg_get_u64(block) != SEGMENT_MAGIC ||
        cg_get_u32(block + SEGMENT_CRC_OFFSET) != cg_crc32c(0, block + 12, CG_WAL_BLOCK - 12)) {
        return -EBADMSG;
    }
    if (cg_get_u32(block + 12) != WAL_VERSION) {
        return -EPROTONOSUPPORT;
    }
    memcpy(out->uuid, block + 16, CG_WAL_UUID_SIZE);
    out->sequence = cg_get_u64(block + 32);
    out->incarnation = cg_get_u64(block + 40);
    out->start_lsn = cg_get_u64(block + 48);
    out->durable_lsn = cg_get_u64(block + 56);
    return 0;
}

// ---- Batch header: magic u32, crc u32 (of the used region from byte 8, seeded), sequence u64,
// incarnation u64, lsn u64, durable_lsn u64, used u32, region u32, payload u32, record_count u32,
// 8 bytes zero.

static uint32_t region_crc(const uint8_t uuid[CG_WAL_UUID_SIZE], const uint8_t *region,
                           uint32_t used) {
    uint32_t seed = cg_crc32c(0, uuid, CG_WAL_UUID_SIZE);
    return cg_crc32c(seed, region + 8, used - 8);
}

void wal_batch_seal(const struct wal_batch_header *header, const uint8_t uuid[CG_WAL_UUID_SIZE],
                    uint8_t *region) {
    assert(header->used >= WAL_BATCH_HEADER_SIZE && header->used <= WAL_REGION_MAX);
    assert(header->region == wal_region_size(header->used));
    memset(region + header->used, 0, header->region - header->used);
    cg_put_u32(region, BATCH_MAGIC);
    cg_put_u64(region + 8, header->sequence);
    cg_put_u64(region + 16, header->incarnation);
    cg_put_u64(region + 24, header->lsn);
    cg_put_u64(region + 32, header->durable_lsn);
    cg_put_u32(region + 40, header->used);
    cg_put_u32(region + 44, header->region);
    cg_put_u32(region + 48, header->payload);
    cg_put_u32(region + 52, header->record_count);
    cg_put_u64(region + 56, 0);
    cg_put_u32(region + BATCH_CRC_OFFSET, region_crc(uuid, region, header->used));
}

bool wal_batch_peek(const uint8_t *block, struct wal_batch_header *out) {
    if (cg_get_u32(block) != BATCH_MAGIC) {
        return false;
    }
    out->sequence = cg_get_u64(block + 8);
    out->incarnation = cg_get_u64(block + 16);
    out->lsn = cg_get_u64(block + 24);
    out->durable_lsn = cg_get_u64(block + 32);
    out->used = cg_get_u32(block + 40);
    out->region = cg_get_u32(block + 44);
    out->payload = cg_get_u32(block + 48);
    out->record_count = cg_get_u32(block + 52);
    return out->used >= WAL_BATCH_HEADER_SIZE && out->used <= WAL_REGION_MAX &&
           out->region == wal_region_size(out->used) && out->payload % CG_WAL_BLOCK == 0 &&
           wal_batch_total(out) <= WAL_BATCH_MAX;
}

bool wal_batch_region_valid(const struct wal_batch_header *header,
                            const uint8_t uuid[CG_WAL_UUID_SIZE], const uint8_t *region) {
    return cg_get_u32(region + BATCH_CRC_OFFSET) == region_crc(uuid, region, header->used);
}

bool wal_region_has_room(uint32_t used, uint32_t copied) {
    return wal_region_size(used) - used >= copied;
}

void wal_region_put_copy(uint8_t *region, uint32_t used, const uint8_t *copied, uint32_t length) {
    assert(wal_region_has_room(used, length));
    memcpy(region + used, copied, length);
}

const uint8_t *wal_region_copy(const uint8_t *region, uint32_t used,
                               const uint8_t uuid[CG_WAL_UUID_SIZE],
                               struct wal_batch_header *header) {
    const uint8_t *copy = region + used;
    bool found = wal_region_has_room(used, WAL_BATCH_HEADER_SIZE) && wal_batch_peek(copy, header) &&
                 wal_region_has_room(used, header->used) &&
                 wal_batch_region_valid(header, uuid, copy);
    return found ? copy : NULL;
}

// ---- Record header: group u64, term u64, index u64, type u32, meta_length u32, payload_length
// u32, digest u32, 8 bytes zero; then meta and the block CRCs, each padded to 8 bytes.

static uint64_t mix(uint64_t state, uint64_t word) {
    state = (state ^ word) * UINT64_C(0x9e3779b97f4a7c15);
    return state ^ state >> 32;
}

uint32_t cg_wal_digest(uint32_t digest, const uint8_t *blocks, size_t length) {
    for (const uint8_t *at = blocks; at < blocks + length;) {
        uint64_t a = 1, b = 2, c = 3, d = 4; // independent, so that they are computed in parallel
        for (const uint8_t *end = at + CG_WAL_BLOCK; at < end; at += 32) {
            a = mix(a, cg_get_u64(at));
            b = mix(b, cg_get_u64(at + 8));
            c = mix(c, cg_get_u64(at + 16));
            d = mix(d, cg_get_u64(at + 24));
        }
        digest = cg_wal_digest_join(digest, (uint32_t)mix(mix(mix(mix(0, a), b), c), d));
    }
    return digest;
}

static uint32_t pad8(uint32_t length) {
    return (length + 7U) & ~7U;
}

bool wal_record_legal(const struct cg_wal_record *record) {
    uint32_t meta_max = record->payload_length > 0 ? CG_WAL_META_MAX : CG_WAL_BARE_META_MAX;
    return record->meta_length <= meta_max && record->payload_length <= CG_WAL_PAYLOAD_MAX &&
           record->payload_length % CG_WAL_BLOCK == 0;
}

uint32_t wal_record_encoded_size(const struct cg_wal_record *record) {
    return WAL_RECORD_HEADER_SIZE + pad8(record->meta_length) +
           pad8(record->payload_length / CG_WAL_BLOCK * 4U);
}

void wal_record_encode(const struct cg_wal_record *record, uint8_t *out) {
    cg_put_u64(out, record->group);
    cg_put_u64(out + 8, record->term);
    cg_put_u64(out + 16, record->index);
    cg_put_u32(out + 24, record->type);
    cg_put_u32(out + 28, record->meta_length);
    cg_put_u32(out + 32, record->payload_length);
    cg_put_u32(out + 36, record->digest);
    cg_put_u64(out + 40, 0);
    out += WAL_RECORD_HEADER_SIZE;
    if (record->meta_length != 0) {
        uint32_t padded = pad8(record->meta_length);
        memset(out + padded - 8, 0, 8);
        memcpy(out, record->meta, record->meta_length);
        out += padded;
    }
    uint32_t blocks = record->payload_length / CG_WAL_BLOCK;
    if (blocks != 0) {
        memset(out + pad8(blocks * 4U) - 8, 0, 8);
        for (uint32_t i = 0; i < blocks; i++) {
            cg_put_u32(out + 4U * i, record->block_crcs[i]);
        }
    }
}

int wal_record_decode(const uint8_t *region, uint32_t used, uint32_t *position,
                      struct cg_wal_record *out) {
    uint32_t at = *position;
    if (at > used || used - at < WAL_RECORD_HEADER_SIZE) {
        return -EBADMSG;
    }
    const uint8_t *in = region + at;
    out->group = cg_get_u64(in);
    out->term = cg_get_u64(in + 8);
    out->index = cg_get_u64(in + 16);
    out->type = cg_get_u32(in + 24);
    out->meta_length = cg_get_u32(in + 28);
    out->payload_length = cg_get_u32(in + 32);
    if (!wal_record_legal(out) || wal_record_encoded_size(out) > used - at) {
        return -EBADMSG;
    }
    const uint8_t *meta = in + WAL_RECORD_HEADER_SIZE;
    out->meta = out->meta_length != 0 ? meta : NULL;
    // Aligned: regions are, and everything before is padded to 8 bytes.
    const void *crcs = meta + pad8(out->meta_length);
    out->block_crcs = crcs;
    out->payload_lsn = 0;
    out->digest = cg_get_u32(in + 36);
    *position = at + wal_record_encoded_size(out);
    return 0;
}

int wal_payload_verify(const struct cg_wal_record *record, const uint8_t *payload) {
    for (uint32_t b = 0; b < record->payload_length / CG_WAL_BLOCK; b++) {
        const uint8_t *stored = (const uint8_t *)record->block_crcs + (size_t)b * 4U;
        if (cg_crc32c(0, payload + (size_t)b * CG_WAL_BLOCK, CG_WAL_BLOCK) != cg_get_u32(stored)) {
            return -EBADMSG;
        }
    }
    return 0;
}

int wal_batch_verify(const struct wal_batch_header *header, const uint8_t *region,
                     const uint8_t *payload) {
    uint32_t position = WAL_BATCH_HEADER_SIZE;
    uint32_t offset = 0;
    for (uint32_t i = 0; i < header->record_count; i++) {
        struct cg_wal_record record;
        int status = wal_record_decode(region, header->used, &position, &record);
        if (status < 0 || record.payload_length > header->payload - offset ||
            wal_payload_verify(&record, payload + offset) < 0 ||
            (record.digest != 0 &&
             record.digest != cg_wal_digest(0, payload + offset, record.payload_length))) {
            return -EBADMSG;
        }
        offset += record.payload_length;
    }
    return position == header->used && offset == header->payload ? 0 : -EBADMSG;
}
