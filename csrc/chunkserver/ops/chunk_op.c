// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/ops/chunk_op.h"

#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/bytes.h"
#include "chunkserver/chunks/format.h"

enum {
    AT_CHUNK_ID = 0,
    AT_FILE_ID = 8,
    AT_EPOCH = 16,
    AT_SN = 24,
    AT_CLIENT_ID = 32,
    AT_SEQUENCE = 40,
    AT_SETTLED_BELOW = 48,
    AT_OFFSET = 56,
    AT_LENGTH = 60,
    AT_FLAGS = 64,
    AT_CHUNK_NUMBER = 68, // in the volume, from 1 on; 0: not known
    AT_SNAPSHOTS = 72,    // u32 each: how much below `sn`
};
_Static_assert(AT_SNAPSHOTS + 4 * CG_SNAPSHOTS_MAX <= CG_CHUNK_OP_SIZE_MAX, "they fit");

#define FLAGS_KNOWN                                                                                \
    (CG_ENTRY_KEEP | CG_ENTRY_HEAD | CG_ENTRY_TAIL | CG_ENTRY_HAS_EPOCH | CG_ENTRY_HAS_CLIENT |    \
     CG_ENTRY_SPARSE)

static uint32_t number_of(uint64_t place, uint32_t chunk_size) {
    assert((place == 0 || (place - 1) % chunk_size == 0) && place / chunk_size < UINT32_MAX);
    return place == 0 ? 0 : (uint32_t)((place - 1) / chunk_size) + 1;
}

static uint64_t place_of(uint32_t number, uint32_t chunk_size) {
    return number == 0 ? 0 : cg_place_of_offset((uint64_t)(number - 1) * chunk_size);
}

size_t cg_chunk_op_encode(const struct cg_chunk_op *op, uint32_t chunk_size, uint8_t *out) {
    cg_put_u64(out + AT_CHUNK_ID, op->chunk_id);
    cg_put_u64(out + AT_FILE_ID, op->file_id);
    cg_put_u64(out + AT_EPOCH, op->epoch);
    cg_put_u64(out + AT_SN, op->sn);
    cg_put_u64(out + AT_CLIENT_ID, op->client_id);
    cg_put_u64(out + AT_SEQUENCE, op->sequence);
    cg_put_u64(out + AT_SETTLED_BELOW, op->settled_below);
    cg_put_u32(out + AT_OFFSET, op->offset);
    cg_put_u32(out + AT_LENGTH, op->length);
    uint32_t count = op->type == CG_ENTRY_PRUNE ? op->snapshot_count : op->snapshot != 0 ? 1 : 0;
    cg_put_u32(out + AT_FLAGS, op->flags | (count > 0 ? CG_ENTRY_SNAPSHOTS : 0U));
    cg_put_u32(out + AT_CHUNK_NUMBER, number_of(op->place, chunk_size));
    if (op->type == CG_ENTRY_PRUNE) {
        memcpy(out + AT_SNAPSHOTS, op->snapshots, (size_t)count * 4);
    } else if (count > 0) {
        cg_put_u32(out + AT_SNAPSHOTS, (uint32_t)(op->sn - op->snapshot));
    }
    return AT_SNAPSHOTS + (size_t)count * 4;
}

// Each is below `sn`, and above the one before.
static bool snapshots_are_good(const struct cg_chunk_op *op) {
    uint64_t before = UINT64_MAX;
    for (uint32_t i = 0; i < op->snapshot_count; i++) {
        uint32_t below = cg_get_u32(op->snapshots + (size_t)i * 4);
        if (below == 0 || below >= op->sn || below >= before) {
            return false;
        }
        before = below;
    }
    return op->snapshot_count <= (op->type == CG_ENTRY_PRUNE ? CG_SNAPSHOTS_MAX : 1);
}

void cg_chunk_op_snapshots(uint64_t sn, const uint8_t *snapshots, uint32_t count, uint64_t *out) {
    for (uint32_t i = 0; i < count; i++) {
        out[i] = sn - cg_get_u32(snapshots + (size_t)i * 4);
    }
}

uint32_t cg_chunk_op_payload_length(const struct cg_chunk_op *op) {
    switch (op->type) {
    case CG_ENTRY_WRITE:
        return op->length;
    case CG_ENTRY_ZERO:
        return ((op->flags & CG_ENTRY_HEAD) ? CG_BLOCK_SIZE : 0) +
               ((op->flags & CG_ENTRY_TAIL) ? CG_BLOCK_SIZE : 0);
    case CG_ENTRY_DELETE:
    case CG_ENTRY_EPOCH:
    case CG_ENTRY_PRUNE:
        break;
    }
    return 0;
}

void cg_chunk_op_blocks(const struct cg_chunk_op *op, uint32_t chunk_size, uint32_t *first,
                        uint32_t *count) {
    assert(op->type != CG_ENTRY_EPOCH);
    if (op->type == CG_ENTRY_DELETE || op->type == CG_ENTRY_PRUNE) {
        *first = 0;
        *count = chunk_size / CG_BLOCK_SIZE;
        return;
    }
    uint32_t head = (op->flags & CG_ENTRY_HEAD) ? 1 : 0;
    uint32_t tail = (op->flags & CG_ENTRY_TAIL) ? 1 : 0;
    *first = op->offset / CG_BLOCK_SIZE - head;
    *count = head + op->length / CG_BLOCK_SIZE + tail;
}

static bool range_is_good(const struct cg_chunk_op *op, uint32_t chunk_size) {
    uint64_t end = (uint64_t)op->offset + op->length;
    if (op->offset % CG_BLOCK_SIZE != 0 || op->length % CG_BLOCK_SIZE != 0 || end > chunk_size) {
        return false;
    }
    if ((op->flags & CG_ENTRY_HEAD) && op->offset == 0) {
        return false;
    }
    return !((op->flags & CG_ENTRY_TAIL) && end == chunk_size);
}

int cg_chunk_op_decode(uint32_t type, const uint8_t *meta, size_t meta_length,
                       uint32_t payload_length, uint32_t chunk_size, struct cg_chunk_op *out) {
    size_t rest = meta_length - CG_CHUNK_OP_SIZE;
    if (meta_length < CG_CHUNK_OP_SIZE || rest % 4 != 0 || rest / 4 > CG_SNAPSHOTS_MAX ||
        type < CG_ENTRY_WRITE || type > CG_ENTRY_PRUNE) {
        return -EBADMSG;
    }
    *out = (struct cg_chunk_op){
        .type = (enum cg_entry_type)type,
        .flags = cg_get_u32(meta + AT_FLAGS),
        .chunk_id = cg_get_u64(meta + AT_CHUNK_ID),
        .file_id = cg_get_u64(meta + AT_FILE_ID),
        .place = place_of(cg_get_u32(meta + AT_CHUNK_NUMBER), chunk_size),
        .epoch = cg_get_u64(meta + AT_EPOCH),
        .sn = cg_get_u64(meta + AT_SN),
        .client_id = cg_get_u64(meta + AT_CLIENT_ID),
        .sequence = cg_get_u64(meta + AT_SEQUENCE),
        .settled_below = cg_get_u64(meta + AT_SETTLED_BELOW),
        .offset = cg_get_u32(meta + AT_OFFSET),
        .length = cg_get_u32(meta + AT_LENGTH),
        .snapshots = meta + AT_SNAPSHOTS,
        .snapshot_count = (uint32_t)(rest / 4),
    };
    if ((out->snapshot_count > 0) != ((out->flags & CG_ENTRY_SNAPSHOTS) != 0) ||
        !snapshots_are_good(out)) {
        return -EBADMSG;
    }
    if (out->snapshot_count > 0) {
        out->snapshot =
            out->sn - cg_get_u32(out->snapshots + (size_t)(out->snapshot_count - 1) * 4);
    }
    out->flags &= ~(uint32_t)CG_ENTRY_SNAPSHOTS;
    if ((out->flags & ~(uint32_t)FLAGS_KNOWN) != 0 || !range_is_good(out, chunk_size) ||
        payload_length != cg_chunk_op_payload_length(out)) {
        return -EBADMSG;
    }
    return 0;
}
