// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/log/record.h"

#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/bytes.h"

enum {
    CONFIG_HEAD = 8,  // count, zero
    MEMBER_SIZE = 16, // id, flags, zero
    MEMBER_LEARNER = 1U << 0,
    INSTALL_HEAD = 8, // flags, zero
    INSTALL_VOIDS = 1U << 0,
    COPY_HEAD = 8, // type, zero
    MOVED_SIZE = 8,
    BYPASS_HEAD = 16,          // type, blocks, offset; then their checksums, and the entry's meta
    BYPASS_DIGESTS = 1U << 16, // added to the blocks: each checksum is followed by a digest
};

size_t cg_log_config_encode(const struct cg_raft_config *config,
                            uint8_t out[CG_LOG_CONFIG_SIZE_MAX]) {
    cg_put_u32(out, config->count);
    cg_put_u32(out + 4, 0);
    for (uint32_t i = 0; i < config->count; i++) {
        uint8_t *at = out + CONFIG_HEAD + (size_t)i * MEMBER_SIZE;
        cg_put_u64(at, config->member[i].id);
        cg_put_u32(at + 8, config->member[i].learner ? MEMBER_LEARNER : 0);
        cg_put_u32(at + 12, 0);
    }
    return CONFIG_HEAD + (size_t)config->count * MEMBER_SIZE;
}

int64_t cg_log_config_decode(const uint8_t *in, size_t length, struct cg_raft_config *out) {
    *out = (struct cg_raft_config){0};
    if (length < CONFIG_HEAD || cg_get_u32(in) > CG_RAFT_MEMBERS_MAX || cg_get_u32(in + 4) != 0) {
        return -EBADMSG;
    }
    uint32_t count = cg_get_u32(in);
    size_t size = CONFIG_HEAD + (size_t)count * MEMBER_SIZE;
    if (length < size) {
        return -EBADMSG;
    }
    for (uint32_t i = 0; i < count; i++) {
        const uint8_t *at = in + CONFIG_HEAD + (size_t)i * MEMBER_SIZE;
        uint32_t flags = cg_get_u32(at + 8);
        if (cg_get_u64(at) == 0 || (flags & ~(uint32_t)MEMBER_LEARNER) != 0 ||
            cg_get_u32(at + 12) != 0) {
            return -EBADMSG;
        }
        out->member[i] = (struct cg_raft_member){
            .id = cg_get_u64(at),
            .learner = (flags & MEMBER_LEARNER) != 0,
        };
        for (uint32_t j = 0; j < i; j++) {
            if (out->member[j].id == out->member[i].id) {
                return -EBADMSG;
            }
        }
    }
    out->count = count;
    return (int64_t)size;
}

void cg_record_state_encode(uint64_t vote, uint8_t out[CG_RECORD_STATE_SIZE]) {
    cg_put_u64(out, vote);
}

int cg_record_state_decode(const struct cg_wal_record *record, uint64_t *vote) {
    if (record->type != CG_RECORD_STATE || record->meta_length != CG_RECORD_STATE_SIZE ||
        record->payload_length != 0) {
        return -EBADMSG;
    }
    *vote = cg_get_u64(record->meta);
    return 0;
}

size_t cg_record_install_encode(const struct cg_record_install *install,
                                uint8_t out[CG_RECORD_INSTALL_SIZE_MAX]) {
    cg_put_u32(out, install->voids ? INSTALL_VOIDS : 0);
    cg_put_u32(out + 4, 0);
    return INSTALL_HEAD + cg_log_config_encode(&install->config, out + INSTALL_HEAD);
}

int cg_record_install_decode(const struct cg_wal_record *record, struct cg_record_install *out) {
    const uint8_t *in = record->meta;
    if (record->type != CG_RECORD_INSTALL || record->meta_length < INSTALL_HEAD ||
        record->payload_length != 0 || (cg_get_u32(in) & ~(uint32_t)INSTALL_VOIDS) != 0 ||
        cg_get_u32(in + 4) != 0) {
        return -EBADMSG;
    }
    out->voids = (cg_get_u32(in) & INSTALL_VOIDS) != 0;
    size_t length = record->meta_length - INSTALL_HEAD;
    int64_t used = cg_log_config_decode(in + INSTALL_HEAD, length, &out->config);
    return used == (int64_t)length ? 0 : -EBADMSG;
}

struct cg_wal_record cg_record_wrap(uint32_t type, const struct cg_wal_record *entry,
                                    uint8_t *meta) {
    assert(entry->meta_length <= CG_WAL_META_MAX - COPY_HEAD);
    cg_put_u32(meta, entry->type);
    cg_put_u32(meta + 4, 0);
    memcpy(meta + COPY_HEAD, entry->meta, entry->meta_length);
    struct cg_wal_record record = *entry;
    record.type = type;
    record.meta = meta;
    record.meta_length += COPY_HEAD;
    return record;
}

int cg_record_unwrap(const struct cg_wal_record *record, struct cg_wal_record *entry) {
    const uint8_t *in = record->meta;
    if ((record->type != CG_RECORD_COPY && record->type != CG_RECORD_RECALL) ||
        record->meta_length < COPY_HEAD || cg_get_u32(in) >= CG_WAL_TYPE_STATE ||
        cg_get_u32(in + 4) != 0) {
        return -EBADMSG;
    }
    *entry = *record;
    entry->type = cg_get_u32(in);
    entry->meta = in + COPY_HEAD;
    entry->meta_length -= COPY_HEAD;
    return 0;
}

size_t cg_record_bypass_size(const struct cg_wal_record *entry) {
    return BYPASS_HEAD + entry->payload_length / CG_WAL_BLOCK * 8 + entry->meta_length;
}

struct cg_wal_record cg_record_bypass_encode(const struct cg_record_bypass *bypass, uint8_t *meta) {
    const struct cg_wal_record *entry = &bypass->entry;
    uint32_t blocks = entry->payload_length / CG_WAL_BLOCK;
    assert(blocks > 0 && bypass->offset != 0 &&
           entry->meta_length <= CG_WAL_META_MAX - BYPASS_HEAD);
    cg_put_u32(meta, entry->type);
    cg_put_u32(meta + 4, blocks | BYPASS_DIGESTS);
    cg_put_u64(meta + 8, bypass->offset);
    for (uint32_t i = 0; i < blocks; i++) {
        cg_put_u32(meta + BYPASS_HEAD + i * 8, entry->block_crcs[i]);
        cg_put_u32(meta + BYPASS_HEAD + i * 8 + 4, bypass->digests[i]);
    }
    memcpy(meta + BYPASS_HEAD + blocks * 8, entry->meta, entry->meta_length);
    return (struct cg_wal_record){
        .group = entry->group,
        .term = entry->term,
        .index = entry->index,
        .type = CG_RECORD_BYPASS,
        .meta_length = (uint32_t)cg_record_bypass_size(entry),
        .meta = meta,
    };
}

int cg_record_bypass_decode(const struct cg_wal_record *record, struct cg_record_bypass *out) {
    const uint8_t *in = record->meta;
    if (record->type != CG_RECORD_BYPASS || record->meta_length < BYPASS_HEAD ||
        record->payload_length != 0 || cg_get_u32(in) >= CG_WAL_TYPE_STATE) {
        return -EBADMSG;
    }
    uint32_t blocks = cg_get_u32(in + 4) & ~(uint32_t)BYPASS_DIGESTS;
    uint32_t each = blocks != cg_get_u32(in + 4) ? 8 : 4;
    uint32_t rest = record->meta_length - BYPASS_HEAD;
    out->offset = cg_get_u64(in + 8);
    if (blocks == 0 || blocks > CG_WAL_PAYLOAD_BLOCKS_MAX || rest < blocks * each ||
        rest - blocks * each > CG_WAL_META_MAX - BYPASS_HEAD || out->offset == 0 ||
        out->offset % CG_WAL_BLOCK != 0) {
        return -EBADMSG;
    }
    out->entry = *record;
    for (uint32_t i = 0; i < blocks; i++) {
        out->block_crcs[i] = cg_get_u32(in + BYPASS_HEAD + i * each);
        out->digests[i] = each == 8 ? cg_get_u32(in + BYPASS_HEAD + i * each + 4) : 0;
        out->entry.digest = cg_wal_digest_join(out->entry.digest, out->digests[i]);
    }
    out->entry.type = cg_get_u32(in);
    out->entry.meta = in + BYPASS_HEAD + blocks * each;
    out->entry.meta_length = rest - blocks * each;
    out->entry.payload_length = blocks * CG_WAL_BLOCK;
    out->entry.block_crcs = out->block_crcs;
    return 0;
}

size_t cg_record_moved_encode(uint64_t first, uint8_t *out) {
    cg_put_u64(out, first);
    return MOVED_SIZE;
}

int cg_record_moved_decode(const struct cg_wal_record *record, uint64_t *first) {
    if (record->type != CG_RECORD_MOVED || record->meta_length != MOVED_SIZE ||
        record->payload_length != 0) {
        return -EBADMSG;
    }
    *first = cg_get_u64(record->meta);
    return *first > 0 && *first <= record->index ? 0 : -EBADMSG;
}
