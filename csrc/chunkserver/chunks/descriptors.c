// SPDX-License-Identifier: BSD-3-Clause
//
// The chunk files that are open: a bounded number, of which the one used longest ago is closed when
// another is opened.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/log.h"
#include "chunkserver/chunks/new_file.h"
#include "chunkserver/chunks/state.h"

void cg_chunk_path(const struct cg_copyset *copyset, uint64_t id, char out[CG_CHUNK_PATH_MAX]) {
    snprintf(out, CG_CHUNK_PATH_MAX, "chunks/%" PRIu32 "-%" PRIu32 "/chunk_%" PRIu64, copyset->pool,
             copyset->id, id);
}

void cg_chunk_file_close(struct cg_disk *disk, const struct cg_chunk_file *file) {
    disk->ops->close(disk, file->handle);
    if (file->direct >= 0) {
        disk->ops->close(disk, file->direct);
    }
}

void cg_chunk_file_free(struct cg_store *store, struct cg_chunk_file *file) {
    store->cache->lingering -= file->lingering;
    free(file);
}

void cg_chunk_file_unref(struct cg_store *store, struct cg_chunk_file *file) {
    assert(file->refs > 0);
    if (--file->refs == 0) {
        cg_chunk_file_close(store->disk, file);
        cg_chunk_file_free(store, file);
    }
}

struct cg_chunk_file *cg_chunk_file_ref(struct cg_chunk_file *file) {
    assert(file->refs > 0);
    file->refs++;
    return file;
}

struct cg_chunk_file *cg_chunk_detach(struct cg_chunk *chunk) {
    struct cg_chunk_file *file = chunk->file;
    if (file != NULL) {
        cg_list_remove(&chunk->opened);
        struct cg_chunk_cache *cache = chunk->copyset->store->cache;
        file->lingering = file->direct >= 0 ? 2 : 1;
        cache->opened_count -= file->lingering;
        cache->lingering += file->lingering;
        chunk->file = NULL;
    }
    return file;
}

void cg_chunk_close(struct cg_chunk *chunk) {
    struct cg_chunk_file *file = cg_chunk_detach(chunk);
    if (file != NULL) {
        cg_chunk_file_unref(chunk->copyset->store, file);
    }
}

// Somebody has deleted the file of a chunk whose metadata is in memory. In a new one the blocks'
// checksums do not match: each is fetched from another replica, or refused, and none is taken for
// zeros; also after a kill, for which the metadata is synced before the file is in its place. That
// blocks, and happens to no disk that is left alone.
static int replace_deleted(struct cg_chunk *chunk, const char *path) {
    struct cg_store *store = chunk->copyset->store;
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(chunk->copyset, folder);
    struct cg_chunk_header header = cg_chunk_next_header(chunk);
    int result = cg_new_file_without_data(store->disk, folder, &header, chunk->slot->allocated,
                                          chunk->slot->crc, &chunk->versions);
    if (result != 0) {
        return result;
    }
    chunk->table_place = 0;
    chunk->table_change = chunk->versions.change - 1; // the next checkpoint writes it anew
    chunk->sequence++;
    chunk->newest = 0;
    chunk->generation++; // a checkpoint that saves the old file says nothing of this one
    cg_chunk_replaced(chunk);
    cg_log(CG_LOG_ERROR,
           "%s was deleted by another process: its blocks will be repaired from other replicas "
           "when they are read or scrubbed",
           path);
    chunk->copyset->folder_dirty = true;
    cg_chunk_mark_dirty(chunk);
    return store->disk->ops->open(store->disk, path, O_RDWR);
}

static void close_oldest(struct cg_store *store) {
    cg_chunk_close(CG_CONTAINER_OF(store->cache->opened.prev, struct cg_chunk, opened));
}

static uint32_t descriptors_allowed(const struct cg_store *store) {
    uint32_t most = store->options.descriptors_max;
    uint32_t others = store->shadows->count + store->cache->lingering;
    return most - (others < most / 2 ? others : most / 2);
}

bool cg_chunk_open_evicts(const struct cg_chunk *chunk) {
    const struct cg_store *store = chunk->copyset->store;
    return chunk->file == NULL && store->cache->opened_count + 2 > descriptors_allowed(store);
}

void cg_chunks_close_surplus(struct cg_store *store) {
    while (store->cache->opened_count > descriptors_allowed(store)) {
        close_oldest(store);
    }
}

// If the system has no more, the cache gives back half of what it holds: the log and the
// checkpoints need some, too.
static int open_file(struct cg_store *store, const char *path, int flags) {
    int handle = store->disk->ops->open(store->disk, path, flags);
    if ((handle != -EMFILE && handle != -ENFILE) || store->cache->opened_count == 0) {
        return handle;
    }
    uint32_t kept = store->cache->opened_count / 2;
    while (store->cache->opened_count > kept) {
        close_oldest(store);
    }
    return store->disk->ops->open(store->disk, path, flags);
}

int cg_chunk_open(struct cg_chunk *chunk, bool create) {
    assert(chunk->state != CG_CHUNK_FREE);
    struct cg_store *store = chunk->copyset->store;
    if (chunk->file != NULL) {
        return 0;
    }
    struct cg_chunk_file *file = malloc(sizeof(*file));
    if (file == NULL) {
        return -ENOMEM;
    }
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(chunk->copyset, chunk->id, path);
    int handle = open_file(store, path, O_RDWR | (create ? O_CREAT : 0));
    if (handle == -ENOENT && chunk->state == CG_CHUNK_READY && chunk->exists) {
        handle = replace_deleted(chunk, path);
    }
    if (handle < 0) {
        free(file);
        return handle;
    }
    *file = (struct cg_chunk_file){.handle = handle, .direct = -1, .refs = 1};
    chunk->file = file;
    cg_list_push_front(&store->cache->opened, &chunk->opened);
    store->cache->opened_count++;
    cg_chunks_close_surplus(store);
    return 0;
}

int cg_chunk_file_extend(struct cg_store *store, int handle) {
    uint64_t whole = CG_CHUNK_DATA_OFFSET + (uint64_t)store->format.chunk_size;
    int64_t length = store->disk->ops->size(store->disk, handle);
    if (length < 0) {
        return (int)length;
    }
    return (uint64_t)length < whole ? store->disk->ops->truncate(store->disk, handle, whole) : 0;
}

// The file system lets them end before it allocates something, even if that is there.
void cg_chunk_await_predecessor(struct cg_chunk *chunk) {
    struct cg_disk *disk = chunk->copyset->store->disk;
    if (chunk->inherited) {
        chunk->inherited = false;
        (void)disk->ops->allocate(disk, chunk->file->handle, 0, CG_BLOCK_SIZE);
    }
}

int cg_chunk_open_to_write(struct cg_chunk *chunk) {
    int result = cg_chunk_open(chunk, !chunk->exists);
    if (result != 0) {
        return result;
    }
    cg_chunk_await_predecessor(chunk); // of a payload that bypassed it the log may know nothing
    result = chunk->exists ? 0 : cg_chunk_file_extend(chunk->copyset->store, chunk->file->handle);
    if (result != 0) {
        cg_chunk_close(chunk);
    }
    return result;
}
