// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/patch.h"

#include <assert.h>

#include "base/bytes.h"
#include "chunkserver/chunks/space.h"

// Every checkpoint writes all patches twice, so they are a small part of what it frees.
#define PART_OF_LOG 256U
#define BYTES_MAX   (4U << 20)
#define BLOCKS_MAX  256U
#define DIRTY_MIN   256U // the slots of fewer chunks cost little

#define ALLOCATED 0x80U // in the high byte of a record's block number

int64_t cg_patches_room(struct cg_store *store) {
    const struct cg_store_options *options = &store->options;
    if (store->format.outdated || cg_space_room(store) < options->wal_bytes ||
        (cg_chunks_dirty(store) < DIRTY_MIN && options->backlog != CG_BACKLOG_ALWAYS)) {
        return INT64_MIN;
    }
    uint64_t part = options->wal_bytes / PART_OF_LOG;
    int64_t room = part < BYTES_MAX ? (int64_t)part : BYTES_MAX;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        room -= (int64_t)store->copysets[i]->table.patch_bytes;
    }
    return room;
}

struct cg_chunk_patch *cg_patch_make(const struct cg_chunk *chunk, int64_t *room) {
    const struct cg_store *store = chunk->copyset->store;
    const struct cg_chunk_entry *known = cg_chunk_table_find(&chunk->copyset->table, chunk->id);
    uint32_t count = cg_blockmap_count(chunk->changed_blocks, 0, CG_BLOCKMAP_BLOCKS);
    int64_t size = (int64_t)cg_chunk_patch_size(count);
    if (known != NULL && known->patch != NULL) {
        *room += (int64_t)cg_chunk_patch_size(known->patch->count);
    }
    if (known == NULL || known->sequence == 0 || known->sequence != chunk->sequence ||
        chunk->versions.change != chunk->table_change || chunk->copyset->paused ||
        count > BLOCKS_MAX || size > *room) {
        return NULL;
    }
    struct cg_chunk_patch *patch = cg_chunk_patch_create(chunk->applied_index, count, NULL);
    if (patch == NULL) {
        return NULL;
    }
    *room -= size;
    patch->expires_ns = cg_reactor_now(store->reactor) + 2 * store->options.checkpoint_interval_ns;
    uint8_t *record = patch->records;
    for (uint32_t block = 0; block < CG_BLOCKMAP_BLOCKS; block++) {
        if (cg_blockmap_test(chunk->changed_blocks, block)) {
            bool allocated = cg_blockmap_test(chunk->slot->allocated, block);
            record[0] = (uint8_t)block;
            record[1] = (uint8_t)(block >> 8 | (allocated ? ALLOCATED : 0));
            cg_put_u32(record + 2, allocated ? chunk->slot->crc[block] : 0);
            record += CG_PATCH_RECORD_SIZE;
        }
    }
    assert(record == patch->records + (size_t)count * CG_PATCH_RECORD_SIZE);
    return patch;
}

void cg_patch_apply(const struct cg_chunk_patch *patch, uint8_t *allocated, uint32_t *crcs) {
    for (size_t i = 0; i < patch->count; i++) {
        const uint8_t *record = patch->records + i * CG_PATCH_RECORD_SIZE;
        uint32_t block = (record[0] + record[1] * 256U) % CG_BLOCKMAP_BLOCKS;
        if (record[1] & ALLOCATED) {
            cg_blockmap_set(allocated, block, 1);
        } else {
            cg_blockmap_clear(allocated, block, 1);
        }
        crcs[block] = cg_get_u32(record + 2);
    }
}
