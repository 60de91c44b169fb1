// SPDX-License-Identifier: BSD-3-Clause
//
// Who writes a chunk file past the page cache, and who through it. Where the two meet in one page
// of the file the kernel cannot tell which of them is newer: it counts the file as damaged, and the
// next sync fails. A page may be larger than a block, so that locked ranges do not keep them apart.
// So only one kind is under way at a time.
//
// Those through the cache wait for those past it, and never the other way round: who finds others
// writing, or waiting, goes through the cache, too. So does who finds much on its way to a disk
// that is slow: the cache takes it, and the memory that requests need is free again.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>

#include "chunkserver/chunks/state.h"

#define ON_THEIR_WAY_MAX (16U << 20) // bytes
// A direct write keeps two descriptors until it ends, even if the chunk gives them up. So under a
// low open-file limit, a deep queue has to go through the page cache.
#define LINGERING_MAX 8U

// Opens the file once more. The descriptor counts among those of the chunk files.
static int open_direct(struct cg_chunk *chunk, struct cg_chunk_file *file) {
    struct cg_store *store = chunk->copyset->store;
    struct cg_chunk_cache *cache = store->cache;
    if (cache->refuses_direct || file != chunk->file || cache->lingering >= LINGERING_MAX) {
        return -1;
    }
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(chunk->copyset, chunk->id, path);
    int handle = store->disk->ops->open(store->disk, path, O_RDWR | O_DIRECT);
    cache->refuses_direct = handle == -EINVAL || handle == -EOPNOTSUPP;
    if (handle >= 0) {
        file->direct = handle;
        cache->opened_count++;
        cg_chunks_close_surplus(store);
    }
    return handle;
}

bool cg_direct_write_possible(const struct cg_chunk *chunk, uint32_t length) {
    const struct cg_chunk_cache *cache = chunk->copyset->store->cache;
    return !cache->refuses_direct && chunk->cached_writes == 0 &&
           cg_list_empty(&chunk->waiting_writes) &&
           cache->direct_bytes + length <= ON_THEIR_WAY_MAX;
}

int cg_direct_write_begin(struct cg_chunk *chunk, struct cg_chunk_file *file, uint32_t length) {
    assert(chunk->refs > 0 && file->refs > 0);
    struct cg_chunk_cache *cache = chunk->copyset->store->cache;
    if (!cg_direct_write_possible(chunk, length)) {
        return -1;
    }
    int handle = file->direct >= 0 ? file->direct : open_direct(chunk, file);
    if (handle >= 0) {
        chunk->direct_writes++;
        cache->direct_bytes += length;
    }
    return handle;
}

int cg_direct_read_handle(struct cg_chunk *chunk, struct cg_chunk_file *file) {
    return file->direct >= 0 ? file->direct : open_direct(chunk, file);
}

void cg_direct_write_end(struct cg_chunk *chunk, uint32_t length) {
    struct cg_store *store = chunk->copyset->store;
    assert(chunk->direct_writes > 0 && chunk->cached_writes == 0);
    assert(store->cache->direct_bytes >= length);
    store->cache->direct_bytes -= length;
    if (--chunk->direct_writes > 0) {
        return;
    }
    struct cg_list *node;
    while ((node = cg_list_pop_front(&chunk->waiting_writes)) != NULL) {
        CG_CONTAINER_OF(node, struct cg_cached_write, node)->admitted = true;
        chunk->cached_writes++;
        cg_list_push_back(&store->cache->admitted, node);
        cg_reactor_defer(store->reactor, &store->cache->admitted_work);
    }
}

bool cg_cached_write_begin(struct cg_chunk *chunk, struct cg_cached_write *write) {
    assert(chunk->refs > 0);
    if (write->admitted) {
        write->admitted = false;
        return true;
    }
    if (chunk->direct_writes > 0) {
        cg_list_push_back(&chunk->waiting_writes, &write->node);
        return false;
    }
    chunk->cached_writes++;
    return true;
}

void cg_cached_write_end(struct cg_chunk *chunk) {
    assert(chunk->cached_writes > 0 && chunk->direct_writes == 0);
    chunk->cached_writes--;
}

void cg_cached_writes_admit(struct cg_deferred *deferred) {
    struct cg_chunk_cache *cache = CG_CONTAINER_OF(deferred, struct cg_chunk_cache, admitted_work);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&cache->admitted)) != NULL) {
        struct cg_cached_write *write = CG_CONTAINER_OF(node, struct cg_cached_write, node);
        write->go_on(write);
    }
}
