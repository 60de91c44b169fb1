// SPDX-License-Identifier: BSD-3-Clause
//
// The state of a chunk in memory: finding it, its metadata, whether it is dirty, and who waits for
// it. Nothing here opens a file or evicts a chunk, so every file of this directory may use it.
#include <assert.h>
#include <string.h>

#include "chunkserver/chunks/state.h"

// ---- Lookup

struct cg_list *cg_chunk_bucket(struct cg_store *store, uint64_t group, uint64_t id) {
    uint64_t hash = (id ^ (group * UINT64_C(0x9e3779b97f4a7c15))) * UINT64_C(0xff51afd7ed558ccd);
    return &store->cache->bucket[(hash >> 32) * store->cache->bucket_count >> 32];
}

struct cg_chunk *cg_chunk_next(const struct cg_copyset *copyset, struct cg_chunk *chunk) {
    const struct cg_chunk_cache *cache = copyset->store->cache;
    size_t at = chunk != NULL ? (size_t)chunk->slot_index + 1 : 0;
    while (at < cache->used && cache->owners[at] != copyset) {
        at++;
    }
    return at < cache->used ? &cache->chunks[at] : NULL;
}

struct cg_chunk *cg_chunk_find(const struct cg_copyset *copyset, uint64_t id) {
    const struct cg_list *bucket = cg_chunk_bucket(copyset->store, copyset->group, id);
    CG_LIST_FOREACH (node, bucket) {
        struct cg_chunk *chunk = CG_CONTAINER_OF(node, struct cg_chunk, bucket);
        if (chunk->id == id && chunk->copyset == copyset) {
            return chunk;
        }
    }
    return NULL;
}

// ---- Metadata

uint64_t cg_chunk_highest(const struct cg_store *store) {
    return store->cache->highest;
}

void cg_chunk_met(struct cg_store *store, uint64_t id) {
    uint64_t number = id & CG_CHUNK_NUMBER_MASK;
    store->cache->highest = number > store->cache->highest ? number : store->cache->highest;
}

void cg_chunk_assign_slot(struct cg_chunk *chunk, uint64_t id) {
    struct cg_local_slot *slot = chunk->slot;
    cg_local_slot_begin(slot, &chunk->slot_pending);
    atomic_store_explicit(&slot->chunk_id, id, memory_order_relaxed);
    atomic_fetch_add(&slot->file_stamp, 1);
    cg_chunk_met(chunk->copyset->store, id);
    atomic_store_explicit(&slot->group, chunk->copyset->group, memory_order_relaxed);
    atomic_store_explicit(&slot->file_id, chunk->file_id, memory_order_relaxed);
}

void cg_chunk_created(struct cg_chunk *chunk) {
    cg_chunk_assign_slot(chunk, chunk->id);
    memset(chunk->slot->allocated, 0, sizeof(chunk->slot->allocated));
    memset(chunk->slot->region, 0, sizeof(chunk->slot->region));
    chunk->exists = true;
    chunk->sequence = 0;
    chunk->newest = 1;
    chunk->unsure = false;
    chunk->copyset->folder_dirty = true;
    cg_local_slot_end(chunk->slot, &chunk->slot_pending);
}

void cg_chunk_replaced(struct cg_chunk *chunk) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(chunk->copyset->log, &status);
    chunk->copyset->homeless_end = status.last_index;
    atomic_fetch_add(&chunk->slot->file_stamp, 1);
    chunk->named = false;
}

void cg_chunk_adopt(struct cg_chunk *chunk, const struct cg_chunk_header *header,
                    const uint8_t *slot) {
    chunk->exists = true;
    chunk->packed = false;
    cg_chunk_assign_slot(chunk, chunk->id);
    if (slot != NULL) {
        cg_chunk_slot_blocks(slot, chunk->slot->allocated, chunk->slot->crc);
    } else {
        memset(chunk->slot->allocated, 0, sizeof(chunk->slot->allocated));
    }
    memset(chunk->slot->region, 0, sizeof(chunk->slot->region));
    for (uint32_t block = 0; chunk->versions.used > 0 && block < CG_BLOCKMAP_BLOCKS; block++) {
        cg_local_set_region(chunk->slot, block, cg_versions_region(&chunk->versions, block));
    }
    chunk->sequence = header->sequence;
    chunk->sn = header->sn;
    chunk->file_id = header->file_id;
    chunk->place = header->place;
    chunk->applied_index = header->applied_index;
    chunk->complete = header->complete;
    chunk->table_length = header->table_length;
    chunk->table_crc = header->table_crc;
    chunk->table_place = header->table_place;
    chunk->table_change = chunk->versions.change;
    atomic_store_explicit(&chunk->slot->file_id, chunk->file_id, memory_order_relaxed);
    cg_local_slot_end(chunk->slot, &chunk->slot_pending);
}

struct cg_chunk_header cg_chunk_next_header(const struct cg_chunk *chunk) {
    return (struct cg_chunk_header){
        .sequence = chunk->sequence + 1,
        .group = chunk->copyset->group,
        .chunk_id = chunk->id,
        .file_id = chunk->file_id,
        .place = chunk->place,
        .sn = chunk->sn,
        .applied_index = chunk->applied_index,
        .complete = chunk->complete,
        .chunk_size = chunk->copyset->store->format.chunk_size,
    };
}

struct cg_chunk_complete cg_chunk_complete_at(const struct cg_chunk *chunk, uint64_t index) {
    const struct cg_chunk_entry *swap = cg_chunk_table_find(&chunk->copyset->swaps, chunk->id);
    struct cg_copyset_log_status log;
    cg_copyset_log_status(chunk->copyset->log, &log);
    index = swap != NULL && swap->sequence > index ? swap->sequence : index;
    return (struct cg_chunk_complete){index < log.last_index ? index : log.last_index, log.term};
}

bool cg_chunk_has_space(const struct cg_chunk *chunk, uint32_t first, uint32_t count) {
    for (uint32_t block = first; block < first + count; block++) {
        if (!cg_blockmap_test(chunk->slot->allocated, block) ||
            chunk->slot->crc[block] == CG_ZERO_BLOCK_CRC) {
            return false;
        }
    }
    return true;
}

// ---- Changes

void cg_chunk_mark_dirty(struct cg_chunk *chunk) {
    cg_chunk_mark_changed(chunk, 0, CG_BLOCKMAP_BLOCKS);
}

void cg_chunk_mark_changed(struct cg_chunk *chunk, uint32_t first, uint32_t count) {
    cg_blockmap_set(chunk->changed_blocks, first, count);
    chunk->packed = false;
    if (!cg_list_linked(&chunk->dirty)) {
        cg_list_push_back(&chunk->copyset->store->cache->dirty, &chunk->dirty);
        chunk->copyset->store->cache->dirty_count++;
    }
}

void cg_chunk_mark_unsynced(struct cg_chunk *chunk, uint32_t first, uint32_t count, bool cached) {
    cg_blockmap_set(chunk->unsynced_blocks, first, count);
    if (cached) {
        cg_blockmap_set(chunk->cached_blocks, first, count);
    }
}

void cg_chunks_note_snapshots(struct cg_store *store) {
    atomic_store(&store->cache->had_snapshots, true);
}

bool cg_chunks_had_snapshots(const struct cg_store *store) {
    return atomic_load(&store->cache->had_snapshots);
}

uint32_t cg_chunks_dirty(const struct cg_store *store) {
    return store->cache->dirty_count;
}

void cg_chunks_take_dirty(struct cg_store *store, struct cg_list *out) {
    cg_list_splice_back(out, &store->cache->dirty);
}

void cg_chunks_return_dirty(struct cg_store *store, struct cg_list *chunks) {
    cg_list_splice_back(&store->cache->dirty, chunks);
}

// ---- Waiting requests

void cg_chunk_wake(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    bool waited_for = !cg_list_empty(&chunk->waiting) || !cg_list_empty(&chunk->waiting_reads) ||
                      !cg_list_empty(&chunk->waiting_home) ||
                      !cg_list_empty(&chunk->waiting_payloads);
    if (waited_for && !cg_list_linked(&chunk->woken)) {
        chunk->refs++;
        cg_list_push_back(&store->woken, &chunk->woken);
        cg_reactor_defer(store->reactor, &store->woken_work);
    }
}

void cg_chunk_loaded(struct cg_chunk *chunk, cg_status status) {
    assert(chunk->state != CG_CHUNK_FREE && chunk->refs > 0);
    chunk->state = status == CG_STATUS(SUCCESS) ? CG_CHUNK_READY : CG_CHUNK_BROKEN;
    chunk->load_status = status;
    chunk->doubtful = chunk->doubtful && status != CG_STATUS(SUCCESS);
    cg_chunk_wake(chunk);
}
