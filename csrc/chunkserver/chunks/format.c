// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/format.h"

#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/bytes.h"
#include "base/crc32c.h"

#define MAGIC           UINT64_C(0x314b4e5548434743) // "CGCHUNK1"
#define FORMAT_VERSION  1U
#define FORMAT_VERSIONS 2U // there are snapshots, or were: programs without them must not write

// Offsets in a slot.
enum {
    AT_MAGIC = 0,
    AT_VERSION = 8,
    AT_CRC = 12,
    AT_SEQUENCE = 16,
    AT_GROUP = 24,
    AT_CHUNK_ID = 32,
    AT_FILE_ID = 40,
    AT_SN = 48,
    AT_APPLIED_INDEX = 56,
    AT_CHUNK_SIZE = 64,
    AT_BLOCK_SIZE = 68,
    AT_PLACE = 72,
    AT_TABLE_LENGTH = 80,
    AT_TABLE_CRC = 84,
    AT_TABLE_PLACE = 88,
    AT_REGIONS_CRC = 92,
    AT_COMPLETE_INDEX = 96,
    AT_COMPLETE_TERM = 104,
    AT_BITMAP = 512,
    AT_TABLE = 1024,
    AT_CRCS = 4096,
};

_Static_assert(CG_BLOCKMAP_BLOCKS *CG_BLOCK_SIZE == CG_CHUNK_SIZE_MAX, "a bit for each block");
_Static_assert(AT_BITMAP + CG_BLOCKMAP_BYTES <= AT_TABLE && AT_TABLE + CG_PLACES_SIZE <= AT_CRCS,
               "the bitmap and a small table fit into the header block");
_Static_assert(AT_CRCS + CG_BLOCKMAP_BLOCKS * 4 == CG_CHUNK_SLOT_SIZE, "the CRCs fill the slot");
_Static_assert(CG_CHUNK_SLOT_STORED + CG_BLOCKMAP_BLOCKS == CG_CHUNK_SLOT_ROOM, "a byte per block");
_Static_assert(CG_CHUNK_SLOT_ROOM <= CG_CHUNK_SLOT_STRIDE &&
                   2 * CG_CHUNK_SLOT_STRIDE <= CG_CHUNK_DATA_OFFSET,
               "two slots fit in front of the data");

static uint32_t slot_crc(const uint8_t *slot) {
    static const uint8_t zero[4];
    uint32_t crc = cg_crc32c(0, slot, AT_CRC);
    crc = cg_crc32c(crc, zero, sizeof(zero));
    return cg_crc32c(crc, slot + AT_CRC + 4, CG_CHUNK_SLOT_SIZE - AT_CRC - 4);
}

void cg_chunk_slot_encode(const struct cg_chunk_header *header, const uint8_t *allocated,
                          const uint32_t *crcs, uint8_t *out) {
    memset(out, 0, AT_CRCS);
    cg_put_u64(out + AT_MAGIC, MAGIC);
    cg_put_u32(out + AT_VERSION, header->table_length != 0 ? FORMAT_VERSIONS : FORMAT_VERSION);
    cg_put_u64(out + AT_SEQUENCE, header->sequence);
    cg_put_u64(out + AT_GROUP, header->group);
    cg_put_u64(out + AT_CHUNK_ID, header->chunk_id);
    cg_put_u64(out + AT_FILE_ID, header->file_id);
    cg_put_u64(out + AT_SN, header->sn);
    cg_put_u64(out + AT_APPLIED_INDEX, header->applied_index);
    cg_put_u64(out + AT_COMPLETE_INDEX, header->complete.index);
    cg_put_u64(out + AT_COMPLETE_TERM, header->complete.term);
    cg_put_u32(out + AT_CHUNK_SIZE, header->chunk_size);
    cg_put_u32(out + AT_BLOCK_SIZE, CG_BLOCK_SIZE);
    cg_put_u64(out + AT_PLACE, header->place);
    cg_put_u32(out + AT_TABLE_LENGTH, header->table_length);
    cg_put_u32(out + AT_TABLE_CRC, header->table_crc);
    cg_put_u32(out + AT_TABLE_PLACE, header->table_place);
    memcpy(out + AT_BITMAP, allocated, CG_BLOCKMAP_BYTES);
    for (uint32_t i = 0; i < CG_BLOCKMAP_BLOCKS; i++) {
        cg_put_u32(out + AT_CRCS + i * 4, cg_blockmap_test(allocated, i) ? crcs[i] : 0);
    }
    cg_put_u32(out + AT_CRC, slot_crc(out));
}

static void xor_into(uint8_t *restrict out, const uint8_t *restrict blocks, size_t length) {
    for (size_t at = 0; at < length; at += CG_BLOCK_SIZE) {
        for (size_t i = 0; i < CG_BLOCK_SIZE; i++) {
            out[i] ^= blocks[at + i];
        }
    }
}

static bool has_regions(const uint8_t *slot) {
    return cg_get_u32(slot + AT_TABLE_LENGTH) != 0 &&
           cg_get_u32(slot + AT_TABLE_PLACE) != CG_TABLE_IN_SLOT;
}

uint32_t cg_chunk_slot_length(const uint8_t *slot) {
    return has_regions(slot) ? CG_CHUNK_SLOT_ROOM : CG_CHUNK_SLOT_STORED;
}

const uint8_t *cg_chunk_slot_regions(const uint8_t *slot) {
    const uint8_t *regions = slot + CG_CHUNK_SLOT_STORED;
    uint32_t crc = cg_crc32c(0, regions, CG_BLOCKMAP_BLOCKS);
    return has_regions(slot) && crc == cg_get_u32(slot + AT_REGIONS_CRC) ? regions : NULL;
}

void cg_chunk_slot_finish(uint8_t *slot, const struct cg_versions *versions) {
    if (has_regions(slot)) {
        uint8_t *regions = slot + CG_CHUNK_SLOT_STORED;
        for (uint32_t i = 0; i < CG_BLOCKMAP_BLOCKS; i++) {
            regions[i] = cg_versions_region(versions, i);
        }
        cg_put_u32(slot + AT_REGIONS_CRC, cg_crc32c(0, regions, CG_BLOCKMAP_BLOCKS));
        cg_put_u32(slot + AT_CRC, slot_crc(slot));
    } else if (cg_get_u32(slot + AT_TABLE_LENGTH) != 0) {
        assert(cg_get_u32(slot + AT_TABLE_LENGTH) == CG_PLACES_SIZE);
        cg_versions_encode(versions, cg_get_u64(slot + AT_SEQUENCE), slot + AT_TABLE);
        cg_put_u32(slot + AT_CRC, slot_crc(slot));
    }
    memset(slot + CG_CHUNK_SLOT_SIZE, 0, CG_BLOCK_SIZE);
    xor_into(slot + CG_CHUNK_SLOT_SIZE, slot, CG_CHUNK_SLOT_SIZE);
}

bool cg_chunk_slot_restore(uint8_t *slot) {
    uint8_t error[CG_BLOCK_SIZE] = {0};
    xor_into(error, slot, CG_CHUNK_SLOT_STORED);
    for (size_t at = 0; at < CG_CHUNK_SLOT_SIZE; at += CG_BLOCK_SIZE) {
        xor_into(slot + at, error, CG_BLOCK_SIZE);
        if (cg_get_u32(slot + AT_CRC) == slot_crc(slot)) {
            return true;
        }
        xor_into(slot + at, error, CG_BLOCK_SIZE);
    }
    return false;
}

const uint8_t *cg_chunk_slot_table(const uint8_t *slot) {
    return slot + AT_TABLE;
}

static bool all_zero(const uint8_t *data, size_t length) {
    return data[0] == 0 && memcmp(data, data + 1, length - 1) == 0;
}

bool cg_chunk_slot_has_parity(const uint8_t *slot) {
    return !all_zero(slot + CG_CHUNK_SLOT_SIZE, CG_BLOCK_SIZE);
}

bool cg_chunk_slot_had_regions(const uint8_t *slot) {
    return cg_get_u32(slot + AT_REGIONS_CRC) != 0;
}

bool cg_chunk_slot_is_protected(const uint8_t *slot) {
    uint8_t error[CG_BLOCK_SIZE] = {0};
    xor_into(error, slot, CG_CHUNK_SLOT_STORED);
    return all_zero(error, sizeof(error)) &&
           (!has_regions(slot) || cg_chunk_slot_regions(slot) != NULL);
}

enum cg_chunk_slot_state cg_chunk_slot_decode(const uint8_t *in, struct cg_chunk_header *header) {
    *header = (struct cg_chunk_header){
        .sequence = cg_get_u64(in + AT_SEQUENCE),
        .group = cg_get_u64(in + AT_GROUP),
        .chunk_id = cg_get_u64(in + AT_CHUNK_ID),
        .file_id = cg_get_u64(in + AT_FILE_ID),
        .sn = cg_get_u64(in + AT_SN),
        .applied_index = cg_get_u64(in + AT_APPLIED_INDEX),
        .complete = {cg_get_u64(in + AT_COMPLETE_INDEX), cg_get_u64(in + AT_COMPLETE_TERM)},
        .chunk_size = cg_get_u32(in + AT_CHUNK_SIZE),
        .place = cg_get_u64(in + AT_PLACE),
        .table_length = cg_get_u32(in + AT_TABLE_LENGTH),
        .table_crc = cg_get_u32(in + AT_TABLE_CRC),
        .table_place = cg_get_u32(in + AT_TABLE_PLACE),
    };
    if (all_zero(in, CG_CHUNK_SLOT_SIZE)) {
        return CG_CHUNK_SLOT_EMPTY;
    }
    uint32_t version = cg_get_u32(in + AT_VERSION);
    if (cg_get_u64(in + AT_MAGIC) != MAGIC || version < FORMAT_VERSION ||
        version > FORMAT_VERSIONS || cg_get_u32(in + AT_CRC) != slot_crc(in) ||
        cg_get_u32(in + AT_BLOCK_SIZE) != CG_BLOCK_SIZE ||
        cg_get_u32(in + AT_TABLE_PLACE) > CG_TABLE_IN_SLOT) {
        return CG_CHUNK_SLOT_BAD;
    }
    return CG_CHUNK_SLOT_VALID;
}

void cg_chunk_slot_spoil(uint8_t *slot) {
    slot[AT_CRC] ^= 0xffU;
}

void cg_chunk_slot_blocks(const uint8_t *in, uint8_t *allocated, uint32_t *crcs) {
    memcpy(allocated, in + AT_BITMAP, CG_BLOCKMAP_BYTES);
    for (uint32_t i = 0; i < CG_BLOCKMAP_BLOCKS; i++) {
        crcs[i] = cg_get_u32(in + AT_CRCS + i * 4);
    }
}

int cg_chunk_slots_choose(const uint8_t *in, const struct cg_chunk_entry *known, bool replaying,
                          unsigned *newest, struct cg_chunk_header *header) {
    struct cg_chunk_header found[2];
    enum cg_chunk_slot_state state[2];
    for (unsigned i = 0; i < 2; i++) {
        state[i] = cg_chunk_slot_decode(in + i * CG_CHUNK_SLOT_STRIDE, &found[i]);
    }
    bool bad = state[0] == CG_CHUNK_SLOT_BAD || state[1] == CG_CHUNK_SLOT_BAD;
    bool valid = state[0] == CG_CHUNK_SLOT_VALID || state[1] == CG_CHUNK_SLOT_VALID;
    uint64_t least = known != NULL ? known->sequence : 0;
    if (bad && least == 0 && !replaying) {
        return -EBADMSG;
    }
    if (!valid) {
        // The first checkpoint of a new chunk was torn: nothing had been synced before it.
        *newest = 1;
        return least > 0 || (bad && known != NULL) ? -EBADMSG : -ENODATA;
    }
    if (state[0] == CG_CHUNK_SLOT_VALID && state[1] == CG_CHUNK_SLOT_VALID) {
        *newest = found[1].sequence > found[0].sequence ? 1 : 0;
    } else {
        *newest = state[1] == CG_CHUNK_SLOT_VALID ? 1 : 0;
    }
    *header = found[*newest];
    return header->sequence >= least ? 0 : -EBADMSG;
}
