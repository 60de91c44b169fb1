// SPDX-License-Identifier: BSD-3-Clause
//
// The chunks in memory: metadata, locks, descriptors. The one used longest ago leaves when another
// is needed; if that was a moment ago the cache grows instead, up to its limit. So it is as large
// as what clients work on, not as what they have passed over. A chunk that is dirty stays: its
// metadata may be written only by a checkpoint, which keeps the other slot intact until it has
// synced.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/chunks/state.h"

// A chunk that was used within this time is likely to be used again. A copy at 1 GiB a second
// passes over fewer than are kept anyway.
#define IN_USE_NS (60 * CG_NS_PER_S)

static size_t slots_length(const struct cg_store *store) {
    return (size_t)store->options.chunks_max * sizeof(struct cg_local_slot);
}

static int make_slots(struct cg_store *store) {
    if (store->options.share_folder != NULL) {
        int result;
        do {
            result = cg_local_share_close_predecessor(store->options.share_folder);
        } while (cg_space_make_room(store, result));
        if (cg_disk_no_space(result)) {
            return result; // its readers would not notice our writes
        }
        result = cg_local_share_create(store->options.share_folder, store->options.chunks_max,
                                       CG_CHUNK_DATA_OFFSET, &store->share);
        if (result == 0) {
            store->cache->slots = cg_local_share_slot(store->share, 0);
            return 0;
        }
        store->share = NULL;
        cg_log(CG_LOG_WARNING, "local reads are disabled: cannot create the shared memory map: %s",
               strerror(-result));
    }
    // Untouched slots take no memory.
    void *map = mmap(NULL, slots_length(store), PROT_READ | PROT_WRITE,
                     MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (map == MAP_FAILED) {
        return -errno;
    }
    store->cache->slots = map;
    return 0;
}

int cg_chunk_cache_create(struct cg_store *store) {
    struct cg_chunk_cache *cache = calloc(1, sizeof(*cache));
    store->cache = cache;
    store->bad = calloc(1, sizeof(*store->bad));
    if (cache == NULL || store->bad == NULL) {
        return -ENOMEM;
    }
    cg_list_init(&cache->lru);
    cg_list_init(&cache->free);
    cg_list_init(&cache->dirty);
    cg_list_init(&cache->opened);
    cg_list_init(&cache->admitted);
    cg_list_init(&cache->admitted_work.node);
    cache->admitted_work.run = cg_cached_writes_admit;
    cache->bucket_count = store->options.chunks_max / 2 + 1;
    cache->bucket = calloc(cache->bucket_count, sizeof(*cache->bucket));
    cache->chunks = calloc(store->options.chunks_max, sizeof(*cache->chunks));
    cache->owners = calloc(store->options.chunks_max, sizeof(*cache->owners));
    if (cache->bucket == NULL || cache->chunks == NULL || cache->owners == NULL) {
        return -ENOMEM;
    }
    for (uint32_t i = 0; i < cache->bucket_count; i++) {
        cg_list_init(&cache->bucket[i]);
    }
    return make_slots(store);
}

void cg_chunk_cache_destroy(struct cg_store *store) {
    struct cg_chunk_cache *cache = store->cache;
    if (cache != NULL) {
        cg_reactor_undefer(&cache->admitted_work);
        cg_read_ahead_expire(store, UINT64_MAX);
        for (uint32_t i = 0; i < cache->used; i++) {
            cg_chunk_close(&cache->chunks[i]);
            cg_backlog_clear(&cache->chunks[i]);
            cg_versions_free(&cache->chunks[i].versions);
        }
        if (store->share != NULL) {
            cg_local_share_destroy(store->share);
        } else if (cache->slots != NULL) {
            munmap(cache->slots, slots_length(store));
        }
        free(cache->bucket);
        free(cache->chunks);
        free(cache->owners);
    }
    free(store->bad);
    free(cache);
}

// Blocks of a volume without snapshots.
static void forget_versions(struct cg_chunk *chunk) {
    cg_versions_free(&chunk->versions);
    chunk->table_length = 0;
    chunk->table_place = 0;
    chunk->table_change = chunk->versions.change;
}

void cg_chunk_deleted(struct cg_chunk *chunk) {
    assert(chunk->backlog.count == 0);
    forget_versions(chunk);
    chunk->file_id = 0;
    chunk->place = 0;
    cg_chunk_assign_slot(chunk, 0);
    chunk->named = false;
    chunk->exists = false;
    chunk->generation++;
    chunk->complete = (struct cg_chunk_complete){0};
    chunk->sn = 0;
    chunk->proposed_sn = 0;
    chunk->unsynced = 0;
    memset(chunk->unsynced_blocks, 0, sizeof(chunk->unsynced_blocks));
    memset(chunk->syncing_blocks, 0, sizeof(chunk->syncing_blocks));
    memset(chunk->cached_blocks, 0, sizeof(chunk->cached_blocks));
    cg_damage_chunk_gone(chunk->copyset, chunk->id);
    cg_chunk_table_remove(&chunk->copyset->table, chunk->id);
    cg_chunk_table_remove(&chunk->copyset->deletions, chunk->id);
    chunk->copyset->folder_dirty = true;
    cg_chunk_close(chunk);
    cg_chunk_mark_clean(chunk);
    cg_local_slot_end(chunk->slot, &chunk->slot_pending);
}

static bool may_leave(const struct cg_chunk *chunk) {
    return chunk->refs == 0 && !chunk->flushing && !cg_list_linked(&chunk->dirty);
}

// If `oldest` has passed over the chunk, it is the next to leave as soon as it may.
static void line_up(struct cg_chunk *chunk) {
    if (!cg_list_linked(&chunk->lru) && may_leave(chunk)) {
        cg_list_push_back(&chunk->copyset->store->cache->lru, &chunk->lru);
    }
}

void cg_chunk_mark_clean(struct cg_chunk *chunk) {
    if (cg_list_linked(&chunk->dirty)) {
        cg_list_remove(&chunk->dirty);
        chunk->copyset->store->cache->dirty_count--;
        line_up(chunk);
    }
}

// ---- Coming and going

static void forget(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    if (chunk->exists) {
        cg_chunk_assign_slot(chunk, 0);
        cg_local_slot_end(chunk->slot, &chunk->slot_pending);
    }
    cg_chunk_close(chunk);
    cg_backlog_clear(chunk); // of a replica that is removed, or a retired disk
    forget_versions(chunk);
    cg_list_remove(&chunk->bucket);
    cg_list_remove(&chunk->lru);
    cg_list_remove(&chunk->unloadable); // whoever waited for it may have given up
    chunk->state = CG_CHUNK_FREE;
    chunk->exists = false;
    store->cache->owners[chunk->slot_index] = NULL;
    cg_list_push_front(&store->cache->free, &chunk->lru);
}

bool cg_chunks_forget(struct cg_copyset *copyset) {
    struct cg_chunk *chunk = NULL;
    while ((chunk = cg_chunk_next(copyset, chunk)) != NULL) {
        if (chunk->refs > 0 || chunk->flushing) {
            return false;
        }
    }
    while ((chunk = cg_chunk_next(copyset, chunk)) != NULL) {
        cg_chunk_mark_clean(chunk);
        forget(chunk);
    }
    cg_store_unblock(copyset->store);
    return true;
}

// The one that was used longest ago of those that may leave; NULL: none may. Those that may not are
// taken off the list, so that nobody looks at them twice.
static struct cg_chunk *oldest(struct cg_chunk_cache *cache) {
    while (!cg_list_empty(&cache->lru)) {
        struct cg_chunk *chunk = CG_CONTAINER_OF(cache->lru.prev, struct cg_chunk, lru);
        if (may_leave(chunk)) {
            return chunk;
        }
        cg_list_remove(&chunk->lru);
    }
    return NULL;
}

static void grow(struct cg_chunk_cache *cache) {
    struct cg_chunk *chunk = &cache->chunks[cache->used];
    chunk->slot_index = cache->used++;
    chunk->slot = &cache->slots[chunk->slot_index];
    cg_list_init(&chunk->bucket);
    cg_list_init(&chunk->dirty);
    cg_list_init(&chunk->opened);
    cg_list_init(&chunk->inflight);
    cg_list_init(&chunk->waiting);
    cg_list_init(&chunk->waiting_reads);
    cg_list_init(&chunk->waiting_home);
    cg_list_init(&chunk->unloadable);
    cg_list_init(&chunk->woken);
    cg_list_init(&chunk->naming);
    cg_list_init(&chunk->waiting_payloads);
    cg_list_init(&chunk->waiting_writes);
    cg_list_push_front(&cache->free, &chunk->lru);
}

// Of a chunk without a file there is nothing to load again.
static bool in_use(const struct cg_chunk *chunk) {
    return chunk->exists && cg_reactor_now(chunk->copyset->store->reactor) < chunk->kept_until_ns;
}

static struct cg_chunk *take_chunk(struct cg_store *store) {
    struct cg_chunk_cache *cache = store->cache;
    if (cg_list_empty(&cache->free)) {
        struct cg_chunk *old = oldest(cache);
        bool too_small = cache->used < store->options.chunks_kept || old == NULL || in_use(old);
        if (too_small && cache->used < store->options.chunks_max) {
            grow(cache);
        } else if (old != NULL) {
            cache->evicted += in_use(old);
            forget(old);
        } else {
            return NULL;
        }
    }
    return CG_CONTAINER_OF(cg_list_pop_front(&cache->free), struct cg_chunk, lru);
}

uint32_t cg_chunks_cached(const struct cg_store *store) {
    return store->cache->used;
}

uint64_t cg_chunks_evicted(const struct cg_store *store) {
    return store->cache->evicted;
}

static void reset(struct cg_chunk *chunk, struct cg_copyset *copyset, uint64_t id,
                  bool recovering) {
    chunk->copyset = copyset;
    copyset->store->cache->owners[chunk->slot_index] = copyset;
    chunk->id = id;
    chunk->recovering = recovering;
    chunk->state = CG_CHUNK_LOADING;
    chunk->load_status = CG_STATUS(SUCCESS);
    chunk->exists = false;
    chunk->named = false;
    chunk->inherited = false;
    chunk->refs = 0;
    chunk->changes = 0;
    chunk->readers_until_ns = 0;
    chunk->long_read_end = 0;
    chunk->stream_end = 0;
    chunk->stream_blocks = 0;
    chunk->applying_count = 0;
    chunk->decided = 0;
    chunk->sn = 0;
    chunk->proposed_sn = 0;
    chunk->proposed_term = 0;
    chunk->file_id = 0;
    chunk->place = 0;
    chunk->applied_index = 0;
    chunk->complete = (struct cg_chunk_complete){0};
    chunk->sequence = 0;
    chunk->newest = 1;
    chunk->unsure = false;
    chunk->unsynced = 0;
    memset(chunk->changed_blocks, 0, sizeof(chunk->changed_blocks));
    memset(chunk->busy, 0, sizeof(chunk->busy));
    memset(chunk->applying, 0, sizeof(chunk->applying));
    memset(chunk->unsynced_blocks, 0, sizeof(chunk->unsynced_blocks));
    memset(chunk->syncing_blocks, 0, sizeof(chunk->syncing_blocks));
    memset(chunk->cached_blocks, 0, sizeof(chunk->cached_blocks));
}

static void use(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    if (store->cache->lru.next != &chunk->lru) {
        cg_list_remove(&chunk->lru);
        cg_list_push_front(&store->cache->lru, &chunk->lru);
    }
    chunk->kept_until_ns = cg_reactor_now(store->reactor) + IN_USE_NS;
    chunk->refs++;
}

struct cg_chunk *cg_chunk_acquire(struct cg_copyset *copyset, uint64_t id, bool recovering,
                                  bool *added) {
    struct cg_store *store = copyset->store;
    struct cg_chunk *chunk = cg_chunk_find(copyset, id);
    *added = chunk == NULL;
    if (chunk == NULL) {
        chunk = take_chunk(store);
        if (chunk == NULL) {
            cg_store_want_checkpoint(store); // only clean ones can leave
            return NULL;
        }
        reset(chunk, copyset, id, recovering);
        cg_list_push_front(cg_chunk_bucket(store, copyset->group, id), &chunk->bucket);
        use(chunk);
        return chunk;
    }
    if (chunk->file != NULL && store->cache->opened.next != &chunk->opened) {
        cg_list_remove(&chunk->opened);
        cg_list_push_front(&store->cache->opened, &chunk->opened);
    }
    use(chunk);
    return chunk;
}

void cg_chunk_put(struct cg_chunk *chunk) {
    assert(chunk->refs > 0);
    if (--chunk->refs > 0) {
        return;
    }
    struct cg_store *store = chunk->copyset->store;
    if (chunk->state == CG_CHUNK_BROKEN) {
        forget(chunk); // the next request looks again
    } else {
        line_up(chunk);
    }
    cg_store_unblock(store); // it may leave now
}

void cg_chunk_cool(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    cg_list_remove(&chunk->lru);
    cg_list_push_back(&store->cache->lru, &chunk->lru);
    chunk->kept_until_ns = 0;
    cg_chunk_close(chunk);
}

void cg_chunk_glanced(struct cg_chunk *chunk) {
    if (chunk->refs == 1 && !chunk->flushing && !cg_list_linked(&chunk->dirty)) {
        cg_chunk_cool(chunk);
    }
}
