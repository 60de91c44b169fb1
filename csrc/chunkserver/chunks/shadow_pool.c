// SPDX-License-Identifier: BSD-3-Clause
//
// Creates and deletes shadow files, one at a time on a pool thread.
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "chunkserver/chunks/state.h"
#include "chunkserver/log/defect.h"

#define SHADOWS_MAX 32U
#define FREE_WANTED 2U
#define KEPT_NS     (5 * CG_NS_PER_S) // free ones, after the last demand

void cg_shadow_path(uint32_t number, char out[CG_CHUNK_PATH_MAX]) {
    snprintf(out, CG_CHUNK_PATH_MAX, CG_SHADOW_FOLDER "/%" PRIu32, number);
}

static struct cg_shadow *shadow_of(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct cg_shadow, node);
}

struct cg_shadow *cg_shadow_find(const struct cg_store *store, uint32_t number) {
    CG_LIST_FOREACH (node, &store->shadows->all) {
        if (shadow_of(node)->number == number) {
            return shadow_of(node);
        }
    }
    return NULL;
}

struct cg_shadow_stats cg_shadow_stats(const struct cg_store *store) {
    struct cg_shadow_stats stats = store->shadows->stats;
    stats.bytes = store->shadows->count * cg_shadow_length(store);
    return stats;
}

static struct cg_shadow *add(struct cg_shadows *pool, uint32_t number, enum cg_shadow_state state) {
    struct cg_shadow *shadow = malloc(sizeof(*shadow));
    if (shadow != NULL) {
        *shadow = (struct cg_shadow){.number = number, .state = state, .handle = -1};
        cg_list_push_back(&pool->all, &shadow->node);
        pool->count++;
        pool->highest = number > pool->highest ? number : pool->highest;
    }
    return shadow;
}

struct cg_shadow *cg_shadow_add(struct cg_shadows *pool) {
    return pool->highest < INT32_MAX ? add(pool, pool->highest + 1, CG_SHADOW_NEW) : NULL;
}

static void forget(struct cg_shadows *pool, struct cg_shadow *shadow) {
    if (shadow->handle >= 0) {
        pool->store->disk->ops->close(pool->store->disk, shadow->handle);
    }
    cg_list_remove(&shadow->node);
    pool->count--;
    free(shadow);
}

// ---- Files

static int create_file(const struct cg_store *store, const struct cg_shadow *shadow) {
    struct cg_disk *disk = store->disk;
    char path[CG_CHUNK_PATH_MAX];
    cg_shadow_path(shadow->number, path);
    int result = disk->ops->mkdir(disk, CG_SHADOW_FOLDER);
    result = result == 0 ? disk->ops->sync_directory(disk, "") : result;
    int handle = result == 0 ? disk->ops->open(disk, path, O_RDWR | O_CREAT | O_EXCL) : result;
    if (handle < 0) {
        return handle;
    }
    result = disk->ops->allocate(disk, handle, 0, cg_shadow_length(store));
    disk->ops->close(disk, handle);
    return result == 0 ? disk->ops->sync_directory(disk, CG_SHADOW_FOLDER) : result;
}

static int delete_file(struct cg_disk *disk, const struct cg_shadow *shadow) {
    char path[CG_CHUNK_PATH_MAX];
    cg_shadow_path(shadow->number, path);
    int handle = shadow->exclusive ? disk->ops->open(disk, path, O_RDWR) : -1;
    int result = disk->ops->unlink(disk, path);
    if (handle >= 0) {
        // A local reader may still have it open from its time as a chunk file.
        (void)disk->ops->truncate(disk, handle, 0);
        disk->ops->close(disk, handle);
    }
    return result == -ENOENT ? 0 : result;
}

// On a pool thread.
static void work(struct cg_file_op *op) {
    const struct cg_shadows *pool = CG_CONTAINER_OF(op, struct cg_shadows, op);
    op->result = pool->working->state == CG_SHADOW_NEW
                     ? create_file(pool->store, pool->working)
                     : delete_file(pool->store->disk, pool->working);
}

static void work_done(struct cg_file_op *op) {
    struct cg_shadows *pool = CG_CONTAINER_OF(op, struct cg_shadows, op);
    struct cg_shadow *shadow = pool->working;
    pool->working = NULL;
    pool->store->file_ops--;
    if (op->result != 0) {
        shadow->state = CG_SHADOW_OBSOLETE;
        pool->failed = true;
        if (op->result == -EIO) {
            (void)cg_store_fault(pool->store, CG_CALL_WRITE, -EIO, "managing a shadow file");
        }
    } else if (shadow->state == CG_SHADOW_NEW) {
        shadow->state = CG_SHADOW_FREE;
        shadow->exclusive = true;
        cg_space_taken(pool->store, cg_shadow_length(pool->store));
        cg_space_file_made(pool->store);
    } else {
        forget(pool, shadow);
        cg_space_given_back(pool->store);
    }
    cg_shadows_tend(pool);
}

// ---- Supply

static bool may_grow(struct cg_shadows *pool) {
    struct cg_store *store = pool->store;
    const struct cg_store_options *options = &store->options;
    return cg_reactor_now(store->reactor) < pool->wanted_until_ns && pool->count < SHADOWS_MAX &&
           pool->count < options->wal_bytes / 2 / store->format.chunk_size &&
           pool->count < FREE_WANTED + options->descriptors_max / 4 &&
           cg_space_has_room(store, options->wal_bytes + cg_shadow_length(store), true);
}

void cg_shadows_tend(struct cg_shadows *pool) {
    struct cg_store *store = pool->store;
    if (pool->working != NULL || pool->failed || store->stopped || store->disk_error != 0) {
        return;
    }
    uint32_t unused = 0;
    CG_LIST_FOREACH (node, &pool->all) {
        struct cg_shadow *shadow = shadow_of(node);
        unused += shadow->state == CG_SHADOW_FREE;
        if (shadow->state == CG_SHADOW_OBSOLETE && shadow->users == 0) {
            pool->working = shadow;
        }
    }
    if (pool->working == NULL && unused < FREE_WANTED && may_grow(pool)) {
        pool->working = cg_shadow_add(pool);
    }
    if (pool->working != NULL) {
        pool->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = work, .done = work_done};
        store->file_ops++;
        store->disk->ops->submit(store->disk, &pool->op);
    }
}

static bool open_file(struct cg_store *store, struct cg_shadow *shadow) {
    char path[CG_CHUNK_PATH_MAX];
    cg_shadow_path(shadow->number, path);
    cg_chunks_close_surplus(store);
    shadow->handle = store->disk->ops->open(store->disk, path, O_RDWR | O_DIRECT);
    shadow->state = shadow->handle >= 0 ? CG_SHADOW_USED : CG_SHADOW_OBSOLETE;
    return shadow->handle >= 0;
}

struct cg_shadow *cg_shadow_take(struct cg_shadows *pool) {
    struct cg_shadow *taken = NULL;
    CG_LIST_FOREACH (node, &pool->all) {
        if (shadow_of(node)->state == CG_SHADOW_FREE) {
            taken = open_file(pool->store, shadow_of(node)) ? shadow_of(node) : NULL;
            break;
        }
    }
    pool->wanted_until_ns = cg_reactor_now(pool->store->reactor) + KEPT_NS;
    cg_shadows_tend(pool);
    return taken;
}

void cg_shadow_detach(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    chunk->shadow->chunk = NULL;
    chunk->shadow = NULL;
    cg_reactor_defer(store->reactor, &store->shadow_work);
}

// ---- Giving back

void cg_shadows_tick(struct cg_store *store) {
    struct cg_shadows *pool = store->shadows;
    bool scarce = cg_space_room(store) < store->options.wal_bytes;
    bool idle = cg_reactor_now(store->reactor) >= pool->wanted_until_ns;
    CG_LIST_FOREACH (node, &pool->all) {
        struct cg_shadow *shadow = shadow_of(node);
        if (shadow->state == CG_SHADOW_FREE && (scarce || idle)) {
            shadow->state = CG_SHADOW_OBSOLETE;
        } else if (shadow->state == CG_SHADOW_USED && scarce) {
            cg_store_want_checkpoint(store);
        }
    }
    pool->streaming = pool->streaming && !idle;
    pool->failed = false;
    cg_shadows_tend(pool);
}

static bool is_needed(const struct cg_store *store, const struct cg_shadow *shadow,
                      uint32_t copysets) {
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        const struct cg_copyset *copyset = store->copysets[i];
        if (copyset->group == shadow->group && copyset->member.self == shadow->member) {
            return i >= copysets || copyset->captured_log.index < shadow->last_index;
        }
    }
    return false; // the replica was removed
}

void cg_shadows_saved(struct cg_store *store, uint32_t copysets) {
    CG_LIST_FOREACH (node, &store->shadows->all) {
        struct cg_shadow *shadow = shadow_of(node);
        if (shadow->state == CG_SHADOW_USED &&
            (!is_needed(store, shadow, copysets) ||
             (CG_DEFECT(SHADOW_FREED_EARLY) && shadow->applied == 0))) {
            shadow->state = CG_SHADOW_OBSOLETE;
            if (shadow->chunk != NULL) {
                cg_shadow_detach(shadow->chunk);
            }
        }
    }
    cg_shadows_tend(store->shadows);
}

// ---- Startup and shutdown

static int found(void *context, const char *name) {
    unsigned long number = strtoul(name, NULL, 10);
    if (name[0] == '0' || name[strspn(name, "0123456789")] != '\0' || number > INT32_MAX) {
        return 0;
    }
    return add(context, (uint32_t)number, CG_SHADOW_OBSOLETE) != NULL ? 0 : -ENOMEM;
}

int cg_shadows_open(struct cg_store *store) {
    struct cg_shadows *pool = calloc(1, sizeof(*pool));
    if (pool == NULL) {
        return -ENOMEM;
    }
    store->shadows = pool;
    pool->store = store;
    cg_list_init(&pool->all);
    int result = store->disk->ops->list(store->disk, CG_SHADOW_FOLDER, found, pool);
    return result == -ENOENT ? 0 : result;
}

void cg_shadows_restore(struct cg_copyset *copyset, uint64_t index, uint64_t location) {
    struct cg_shadows *pool = copyset->store->shadows;
    uint32_t number = cg_location_shadow(location);
    struct cg_shadow *shadow = cg_shadow_find(copyset->store, number);
    pool->highest = number > pool->highest ? number : pool->highest;
    if (shadow != NULL && index > copyset->base.index && index > shadow->last_index) {
        shadow->state = CG_SHADOW_USED;
        shadow->group = copyset->group;
        shadow->member = copyset->member.self;
        shadow->last_index = index;
    }
}

void cg_shadows_destroy(struct cg_store *store) {
    struct cg_shadows *pool = store->shadows;
    if (pool == NULL) {
        return;
    }
    cg_timer_disarm(&pool->poll);
    CG_LIST_FOREACH_SAFE (node, next, &pool->all) {
        struct cg_shadow *shadow = shadow_of(node);
        // Inherited files stay: after a failed start, it is unknown which of them the log needs.
        if (shadow->exclusive && store->disk_error == 0 &&
            (shadow->state == CG_SHADOW_FREE || shadow->state == CG_SHADOW_OBSOLETE)) {
            (void)delete_file(store->disk, shadow); // otherwise the next start deletes it
        }
        forget(pool, shadow);
    }
    free(pool);
}
