// SPDX-License-Identifier: BSD-3-Clause
//
// A chunk's versions on the disk, and on their way to other replicas.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/crc32c.h"
#include "chunkserver/chunks/versions_internal.h"

// Of a table on the disk. Its checksum makes it known without the slot that names it (salvage.c).
enum {
    AT_TABLE_CRC = 0, // of what follows
    AT_TABLE_LENGTH = 4,
    AT_TABLE_SEQUENCE = 8,
    AT_TABLE_BORN = 16,
    AT_TABLE_PLACES = 24, // u64, 1: the blocks' regions follow, CG_PLACES_BITS each
};

// Of a record.
enum {
    AT_BLOCK = 0, // u32: block, region << 16, hole << 24
    AT_CRC = 4,
    AT_SN = 8,
};

bool cg_versions_empty(const struct cg_versions *versions) {
    return versions->used == 0 && versions->born == 0;
}

size_t cg_versions_part_size(const struct cg_versions *versions, uint32_t first, uint32_t count) {
    size_t size = 0;
    for (uint32_t block = first; block < first + count; block++) {
        const struct cg_version *version = newest_of(versions, block);
        for (; version != NULL; version = at(versions, version->older)) {
            size += CG_VERSION_RECORD_SIZE;
        }
    }
    return size;
}

void cg_versions_encode_part(const struct cg_versions *versions, uint32_t first, uint32_t count,
                             uint8_t *out) {
    for (uint32_t block = first; block < first + count; block++) {
        const struct cg_version *version = newest_of(versions, block);
        for (; version != NULL; version = at(versions, version->older)) {
            cg_put_u32(out + AT_BLOCK,
                       block | (uint32_t)version->region << 16 | (version->hole ? 1U << 24 : 0U));
            cg_put_u32(out + AT_CRC, version->crc);
            cg_put_u64(out + AT_SN, version->sn);
            out += CG_VERSION_RECORD_SIZE;
        }
    }
}

bool cg_versions_are_places(const struct cg_versions *versions) {
    return !cg_versions_have_numbers(versions) &&
           cg_versions_regions(versions) <= 1U << CG_PLACES_BITS;
}

size_t cg_versions_size(const struct cg_versions *versions) {
    if (cg_versions_empty(versions)) {
        return 0;
    }
    return cg_versions_are_places(versions)
               ? CG_PLACES_SIZE
               : CG_VERSIONS_HEAD_SIZE + (size_t)versions->used * CG_VERSION_RECORD_SIZE;
}

// A region's bits may be in two bytes; there is always a second one, but for the last block, whose
// bits end with a byte.
static void put_places(const struct cg_versions *versions, uint8_t *out) {
    memset(out, 0, CG_BLOCKMAP_BLOCKS * CG_PLACES_BITS / 8);
    for (uint32_t block = 0; block < blocks_with_records(versions); block++) {
        uint32_t bit = block * CG_PLACES_BITS;
        uint32_t bits = (uint32_t)cg_versions_region(versions, block) << bit % 8;
        out[bit / 8] |= (uint8_t)bits;
        if (bits > 0xff) {
            out[bit / 8 + 1] |= (uint8_t)(bits >> 8);
        }
    }
}

static int take_places(struct cg_versions *versions, const uint8_t *in) {
    uint8_t region[CG_BLOCKMAP_BLOCKS];
    uint32_t count = 0;
    for (uint32_t block = 0; block < CG_BLOCKMAP_BLOCKS; block++) {
        uint32_t bit = block * CG_PLACES_BITS;
        uint32_t bits = in[bit / 8];
        if (bit % 8 + CG_PLACES_BITS > 8) {
            bits |= (uint32_t)in[bit / 8 + 1] << 8;
        }
        region[block] = bits >> bit % 8 & ((1U << CG_PLACES_BITS) - 1);
        count += region[block] != 0 ? 1 : 0;
    }
    if (count > 0 && cg_versions_make_room(versions, count) != 0) {
        return -ENOMEM;
    }
    for (uint32_t block = 0; count > 0 && block < CG_BLOCKMAP_BLOCKS; block++) {
        if (region[block] != 0) {
            versions->newest[block] = cg_versions_take(
                versions, &(struct cg_version){.sn = versions->born, .region = region[block]});
        }
    }
    versions->change++;
    return 0;
}

void cg_versions_encode(const struct cg_versions *versions, uint64_t sequence, uint8_t *out) {
    size_t length = cg_versions_size(versions);
    if (length == 0) {
        return;
    }
    memset(out, 0, CG_VERSIONS_HEAD_SIZE);
    cg_put_u32(out + AT_TABLE_LENGTH, (uint32_t)length);
    cg_put_u64(out + AT_TABLE_SEQUENCE, sequence);
    cg_put_u64(out + AT_TABLE_BORN, versions->born);
    if (cg_versions_are_places(versions)) {
        cg_put_u64(out + AT_TABLE_PLACES, 1);
        put_places(versions, out + CG_VERSIONS_HEAD_SIZE);
    } else {
        cg_versions_encode_part(versions, 0, blocks_with_records(versions),
                                out + CG_VERSIONS_HEAD_SIZE);
    }
    cg_put_u32(out + AT_TABLE_CRC, cg_crc32c(0, out + 4, length - 4));
}

size_t cg_versions_peek(const uint8_t *in, uint64_t *sequence) {
    size_t length = cg_get_u32(in + AT_TABLE_LENGTH);
    *sequence = cg_get_u64(in + AT_TABLE_SEQUENCE);
    size_t longest = (size_t)CG_BLOCKMAP_BLOCKS * CG_REGIONS_MAX * CG_VERSION_RECORD_SIZE;
    return length >= CG_VERSIONS_HEAD_SIZE && length - CG_VERSIONS_HEAD_SIZE <= longest ? length
                                                                                        : 0;
}

// Adds a record behind the last one, `newer` of block `last`; 0: it is the first.
static uint32_t add_record(struct cg_versions *versions, const uint8_t *in, uint32_t block,
                           uint32_t last, uint32_t newer) {
    const struct cg_version version = {
        .sn = cg_get_u64(in + AT_SN),
        .crc = cg_get_u32(in + AT_CRC),
        .hole = (cg_get_u32(in + AT_BLOCK) >> 24 & 1U) != 0,
        .region = (uint8_t)(cg_get_u32(in + AT_BLOCK) >> 16),
    };
    bool same = newer != 0 && block == last;
    if (version.region >= CG_REGIONS_MAX || (same && version.sn >= at(versions, newer)->sn) ||
        (!same && versions->newest[block] != 0)) {
        return 0;
    }
    uint32_t index = cg_versions_take(versions, &version);
    *(same ? &at(versions, newer)->older : &versions->newest[block]) = index;
    versions->old += same ? 1 : 0;
    return index;
}

int cg_versions_add(struct cg_versions *versions, uint32_t first, uint32_t count, const uint8_t *in,
                    size_t length) {
    size_t records = length / CG_VERSION_RECORD_SIZE;
    if (length % CG_VERSION_RECORD_SIZE != 0 || records > (size_t)count * CG_REGIONS_MAX) {
        return -EBADMSG;
    }
    if (records > 0 && cg_versions_make_room(versions, (uint32_t)records) != 0) {
        return -ENOMEM;
    }
    uint32_t last = first;
    uint32_t newer = 0;
    for (size_t i = 0; i < records; i++, in += CG_VERSION_RECORD_SIZE) {
        uint32_t block = cg_get_u32(in + AT_BLOCK) & 0xffffU;
        if (block < last || block >= first + count) {
            return -EBADMSG;
        }
        newer = add_record(versions, in, block, last, newer);
        if (newer == 0) {
            return -EBADMSG;
        }
        last = block;
    }
    versions->change++;
    return 0;
}

int cg_versions_decode(struct cg_versions *versions, const uint8_t *in, size_t length) {
    cg_versions_free(versions);
    if (length == 0) {
        return 0;
    }
    uint64_t sequence;
    if (length < CG_VERSIONS_HEAD_SIZE || cg_versions_peek(in, &sequence) != length ||
        cg_crc32c(0, in + 4, length - 4) != cg_get_u32(in + AT_TABLE_CRC)) {
        return -EBADMSG;
    }
    versions->born = cg_get_u64(in + AT_TABLE_BORN);
    uint64_t places = cg_get_u64(in + AT_TABLE_PLACES);
    if (places != 0) {
        return places == 1 && length == CG_PLACES_SIZE
                   ? take_places(versions, in + CG_VERSIONS_HEAD_SIZE)
                   : -EBADMSG;
    }
    return cg_versions_add(versions, 0, CG_BLOCKMAP_BLOCKS, in + CG_VERSIONS_HEAD_SIZE,
                           length - CG_VERSIONS_HEAD_SIZE);
}

int cg_versions_copy(struct cg_versions *to, const struct cg_versions *from) {
    size_t length = cg_versions_size(from);
    uint8_t *table = malloc(length + 1);
    if (table == NULL) {
        return -ENOMEM;
    }
    cg_versions_encode(from, 0, table);
    int result = cg_versions_decode(to, table, length);
    free(table);
    return result;
}
