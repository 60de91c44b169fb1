// SPDX-License-Identifier: BSD-3-Clause
//
// The attachments of ScanChunks (docs/internals/wire.md). Pure functions.
#ifndef CG_RPC_CHUNK_SCAN_H
#define CG_RPC_CHUNK_SCAN_H

#include <stddef.h>
#include <stdint.h>

#include "base/blockmap.h"
#include "base/bytes.h"

// A request lists chunks: u64 ID and u64 offset in the volume, little-endian.
#define CG_SCAN_ITEM_SIZE  16U
#define CG_SCAN_CHUNKS_MAX 512U

// The reply has an answer for each of the first chunks, and for one at least. At most
// CG_SCAN_LOOKUPS_MAX of them are not CG_SCAN_NONE.
#define CG_SCAN_LOOKUPS_MAX 16U
#define CG_SCAN_REPLY_MAX   (CG_SCAN_CHUNKS_MAX + CG_SCAN_LOOKUPS_MAX * CG_BLOCKMAP_BYTES)

// The first byte of an answer says which blocks are allocated, or have changed.
enum cg_scan_answer {
    CG_SCAN_NONE = 0,
    CG_SCAN_ALL = 1,
    CG_SCAN_SOME = 2, // CG_BLOCKMAP_BYTES follow
};

struct cg_scan_item {
    uint64_t chunk_id;
    uint64_t volume_offset;
};

static inline void cg_scan_item_put(uint8_t *list, uint32_t index, struct cg_scan_item item) {
    cg_put_u64(list + (size_t)index * CG_SCAN_ITEM_SIZE, item.chunk_id);
    cg_put_u64(list + (size_t)index * CG_SCAN_ITEM_SIZE + 8, item.volume_offset);
}

static inline struct cg_scan_item cg_scan_item_get(const uint8_t *list, uint32_t index) {
    const uint8_t *at = list + (size_t)index * CG_SCAN_ITEM_SIZE;
    return (struct cg_scan_item){cg_get_u64(at), cg_get_u64(at + 8)};
}

static inline uint32_t cg_scan_answer_size(uint8_t answer) {
    return answer == CG_SCAN_SOME ? 1 + CG_BLOCKMAP_BYTES : 1;
}

// The number of answers in a reply, or 0 if it is malformed. Sets `*empty` to the number of those
// that are CG_SCAN_NONE.
static inline uint32_t cg_scan_reply_count(const uint8_t *reply, uint32_t length, uint32_t *empty) {
    uint32_t count = 0;
    *empty = 0;
    for (uint32_t at = 0; at < length; at += cg_scan_answer_size(reply[at]), count++) {
        if (reply[at] > CG_SCAN_SOME || cg_scan_answer_size(reply[at]) > length - at) {
            return 0;
        }
        *empty += reply[at] == CG_SCAN_NONE;
    }
    return count;
}

#endif
