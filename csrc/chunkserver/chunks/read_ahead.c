// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/read_ahead.h"

#include <assert.h>

#include "chunkserver/chunks/state.h"
#include "chunkserver/log/defect.h"

#define DEBT_MAX (CG_AHEAD_BUFFERS * CG_AHEAD_READS_PER_WASTE)

// ---- The table

static struct cg_buffer *remove_entry(struct cg_ahead_buffer *entry) {
    struct cg_read_ahead *ahead = &entry->store->cache->ahead;
    struct cg_buffer *buffer = entry->buffer;
    assert(ahead->bytes >= buffer->capacity);
    ahead->bytes -= buffer->capacity;
    entry->buffer = NULL;
    return buffer;
}

static void repay(struct cg_read_ahead *ahead, uint32_t reads) {
    ahead->debt -= reads < ahead->debt ? reads : ahead->debt;
}

// Matching checksums would prove nothing: different data can have the same.
static bool is_current(const struct cg_ahead_buffer *entry) {
    const struct cg_local_slot *slot = entry->range.chunk->slot;
    return (entry->version == slot->version && entry->file_stamp == slot->file_stamp) ||
           CG_DEFECT(STALE_READ_AHEAD);
}

static struct cg_ahead_buffer *find_entry(const struct cg_block_range *range) {
    struct cg_read_ahead *ahead = &range->chunk->copyset->store->cache->ahead;
    for (uint32_t i = 0; ahead->bytes > 0 && i < CG_AHEAD_BUFFERS; i++) {
        struct cg_ahead_buffer *entry = &ahead->buffers[i];
        if (entry->buffer != NULL && entry->range.chunk == range->chunk &&
            entry->range.snapshot == range->snapshot && entry->range.first == range->first &&
            entry->range.count == range->count && is_current(entry)) {
            return entry;
        }
    }
    return NULL;
}

void cg_read_ahead_expire(struct cg_store *store, uint64_t now_ns) {
    struct cg_read_ahead *ahead = &store->cache->ahead;
    for (uint32_t i = 0; ahead->bytes > 0 && i < CG_AHEAD_BUFFERS; i++) {
        struct cg_ahead_buffer *entry = &ahead->buffers[i];
        if (entry->buffer != NULL && entry->pending == NULL &&
            (now_ns >= entry->expires_ns || !is_current(entry))) {
            cg_buffer_unref(remove_entry(entry));
        }
    }
}

struct cg_buffer *cg_read_ahead_take(const struct cg_block_range *range,
                                     struct cg_file_read **pending) {
    struct cg_ahead_buffer *entry = find_entry(range);
    if (entry == NULL) {
        *pending = NULL;
        return NULL;
    }
    *pending = entry->pending;
    repay(&entry->store->cache->ahead, CG_AHEAD_READS_PER_WASTE);
    return remove_entry(entry);
}

// ---- Reading

// An error is left to the request that needs these blocks, if one comes.
static void arrived(void *user, bool complete) {
    struct cg_ahead_buffer *entry = user;
    entry->pending = NULL;
    entry->expires_ns = cg_reactor_now(entry->store->reactor) + CG_AHEAD_KEPT_NS;
    if (!complete) {
        cg_buffer_unref(remove_entry(entry));
    }
}

static struct cg_ahead_buffer *free_entry(struct cg_read_ahead *ahead) {
    for (uint32_t i = 0; i < CG_AHEAD_BUFFERS; i++) {
        if (ahead->buffers[i].buffer == NULL) {
            return &ahead->buffers[i];
        }
    }
    return NULL;
}

// False: a limit is reached.
static bool start_entry(const struct cg_block_range *range, struct cg_chunk_file *file,
                        int handle) {
    struct cg_store *store = range->chunk->copyset->store;
    struct cg_read_ahead *ahead = &store->cache->ahead;
    struct cg_ahead_buffer *entry = free_entry(ahead);
    size_t length = (size_t)range->count * CG_BLOCK_SIZE;
    size_t room = cg_buffer_pool_limit(store->pool) / CG_AHEAD_PART_OF_POOL - ahead->bytes;
    if (entry == NULL || ahead->debt >= DEBT_MAX || length > room) {
        return false;
    }
    struct cg_buffer *buffer = cg_buffer_alloc(store->pool, length);
    struct cg_file_read *pending = NULL;
    if (buffer != NULL && buffer->capacity <= room) {
        pending = cg_file_read_start(range, file, handle, buffer->data, arrived, entry);
    }
    if (pending == NULL) {
        cg_buffer_unref(buffer);
        return false;
    }
    *entry = (struct cg_ahead_buffer){
        .buffer = buffer,
        .pending = pending,
        .store = store,
        .range = *range,
        .version = range->chunk->slot->version,
        .file_stamp = range->chunk->slot->file_stamp,
    };
    ahead->bytes += buffer->capacity;
    ahead->debt += CG_AHEAD_READS_PER_WASTE;
    return true;
}

// While the version is odd, further changes do not show in it.
static bool is_at_rest(const struct cg_chunk *chunk) {
    return chunk->slot->version % 2 == 0 && chunk->backlog.count == 0;
}

void cg_read_ahead(const struct cg_block_range *range, bool sequential, struct cg_chunk_file *file,
                   int handle) {
    const struct cg_chunk *chunk = range->chunk;
    struct cg_store *store = chunk->copyset->store;
    repay(&store->cache->ahead, sequential ? 1 : 0);
    if (store->stopped || !is_at_rest(chunk)) {
        return;
    }
    cg_read_ahead_expire(store, cg_reactor_now(store->reactor));
    struct cg_block_range next = *range;
    bool started = false;
    for (uint32_t i = 0; i < CG_AHEAD_REQUESTS; i++) {
        next.first += next.count;
        if (next.first + next.count > store->format.chunk_size / CG_BLOCK_SIZE) {
            break;
        }
        if (find_entry(&next) != NULL || !cg_range_has_data(&next) ||
            cg_blockmap_any(chunk->unsynced_blocks, next.first, next.count)) {
            continue;
        }
        if (!start_entry(&next, file, handle)) {
            break;
        }
        started = true;
    }
    if (started) {
        store->disk->ops->dispatch(store->disk); // the disk works while the reply is encrypted
    }
}
