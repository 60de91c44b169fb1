// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/store/store.h"

#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/limit.h"
#include "base/log.h"
#include "chunkserver/chunks/patch.h"
#include "chunkserver/chunks/read_ahead.h"
#include "chunkserver/chunks/repack.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/store/state.h"

#define TICK_NS    (1 * CG_NS_PER_S)
#define CHUNKS_MIN 8U

static void complete_options(struct cg_store_options *options) {
    options->chunk_size = options->chunk_size ? options->chunk_size : CG_CHUNK_SIZE_DEFAULT;
    options->chunks_max = cg_limit(options->chunks_max, 4096, CHUNKS_MIN);
    options->chunks_kept = cg_limit(options->chunks_kept, 4096, 1);
    options->descriptors_max = cg_limit(options->descriptors_max, 512, 1);
    options->direct_bytes = options->direct_bytes ? options->direct_bytes : 64U << 10;
    options->backlog_blocks = options->backlog_blocks ? options->backlog_blocks : 1;
    options->operations_max = cg_limit(options->operations_max, 8192, 16);
    options->wal_bytes = options->wal_bytes ? options->wal_bytes : UINT64_C(1) << 30;
    if (options->checkpoint_interval_ns == 0) {
        options->checkpoint_interval_ns = 30 * CG_NS_PER_S;
    }
    options->scrub_period_s = options->scrub_period_s ? options->scrub_period_s : 7 * 86400;
}

uint32_t cg_store_chunks_in(uint64_t bytes) {
    uint64_t chunks = bytes / CG_CACHED_CHUNK_BYTES;
    chunks = bytes != 0 && chunks < CHUNKS_MIN ? CHUNKS_MIN : chunks;
    return chunks < CG_LOCAL_SLOTS_MAX ? (uint32_t)chunks : CG_LOCAL_SLOTS_MAX;
}

static void tick(struct cg_timer *timer) {
    struct cg_store *store = CG_CONTAINER_OF(timer, struct cg_store, tick);
    // At once: the place that this one had among the timers is free.
    (void)cg_timer_arm(store->reactor, &store->tick, cg_reactor_now(store->reactor) + TICK_NS);
    cg_space_tend(store);
    (void)cg_log_set_sweep(store->log_set, 0);
    cg_store_unblock(store);
    cg_ops_tick(store);
    cg_backlog_tick(store);
    cg_shadows_tick(store);
    cg_patches_tick(store);
    cg_read_ahead_expire(store, cg_reactor_now(store->reactor));
    cg_checkpoint_tick(store);
    cg_repack_tend(store);
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        cg_chunks_remove_unborn(store->copysets[i]);
    }
}

// The disk was retired in this turn of the loop: what waits for it fails.
static void disk_retired(struct cg_deferred *deferred) {
    struct cg_store *store = CG_CONTAINER_OF(deferred, struct cg_store, fault_work);
    assert(store->disk_error != 0);
    if (store->checkpoint == NULL) {
        return; // free_parts is closing the WAL, which runs the loop
    }
    cg_log_set_failed(store->log_set, -store->disk_error);
    cg_checkpoint_cancel(store);
    cg_ops_fail(store);
}

static void log_failed(void *context, int error) {
    cg_store_retire(context, -error, "writing the log");
}

static int make_log_disk(struct cg_store *store) {
    struct cg_log_set_options options = {
        .reactor = store->reactor,
        .pool = store->options.log_pool != NULL ? store->options.log_pool : store->pool,
        .send = store->options.send,
        .send_context = store->options.send_context,
        .failed = log_failed,
        .failed_context = store,
        .now = store->options.now,
        .now_context = store->options.now_context,
        .cache_bytes = store->options.log_cache_bytes,
        .bypass_bytes = store->options.bypass_bytes,
    };
    return cg_log_set_create(&options, &store->log_set);
}

static void init_lists(struct cg_store *store) {
    for (unsigned i = 0; i < CG_COPYSET_BUCKETS; i++) {
        cg_list_init(&store->copyset_bucket[i]);
    }
    cg_list_init(&store->removals);
    cg_list_init(&store->blocked);
    cg_list_init(&store->woken);
    cg_list_init(&store->fault_work.node);
    cg_list_init(&store->checkpoint_work.node);
    cg_list_init(&store->woken_work.node);
    cg_list_init(&store->shadow_work.node);
    cg_list_init(&store->blocked_work.node);
    store->fault_work.run = disk_retired;
    store->tick.fire = tick;
}

// Each layer's own part. The reserve comes first, because every later step may need it.
static int create_parts(struct cg_store *store, char *error, size_t error_size) {
    snprintf(error, error_size, "out of memory");
    if (cg_space_create(store) != 0 || cg_checkpoint_create(store) != 0 ||
        cg_ops_create(store) != 0 || cg_scrub_create(store) != 0 || make_log_disk(store) != 0) {
        return -ENOMEM;
    }
    int result = cg_space_open(store);
    if (result != 0) {
        snprintf(error, error_size, "cannot use the reserve: %s", strerror(-result));
        return result;
    }
    result = cg_chunk_cache_create(store);
    if (result != 0) {
        snprintf(error, error_size, "cannot create the chunk metadata cache: %s",
                 strerror(-result));
    }
    return result;
}

// Nothing is under way.
static void free_parts(struct cg_store *store) {
    cg_scrub_destroy(store);
    cg_ops_destroy(store);
    cg_chunk_cache_destroy(store);
    cg_shadows_destroy(store);
    cg_checkpoint_destroy(store);
    while (store->copyset_count > 0) {
        cg_copyset_destroy(store->copysets[store->copyset_count - 1]);
    }
    if (store->wal != NULL) {
        cg_wal_close(store->wal);
    }
    if (store->log_set != NULL) {
        cg_log_set_destroy(store->log_set);
    }
    cg_space_destroy(store); // the log may have asked for some to the last
    cg_reactor_undefer(&store->fault_work);
    free(store->gone);
    cg_epoch_table_clear(&store->told);
    free(store);
}

static int open_all(struct cg_store *store, char *error, size_t error_size) {
    int result = cg_copysets_scan(store, error, error_size);
    if (result != 0) {
        return result;
    }
    cg_scrub_load(store);
    result = cg_shadows_open(store);
    if (result != 0) {
        snprintf(error, error_size, "cannot list the shadow files: %s", strerror(-result));
        return result;
    }
    uint64_t lsn;
    result = cg_checkpoint_restore(store, &lsn, error, error_size);
    if (result != 0) {
        return result;
    }
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        cg_snapshot_restored(store->copysets[i]);
    }
    error[0] = '\0';
    return cg_store_replay(store, lsn, error, error_size);
}

int cg_store_begin(struct cg_store *store, char *error, size_t error_size) {
    assert(!cg_timer_armed(&store->tick));
    error[0] = '\0';
    cg_saved_changes_restore(store);
    int result = cg_store_start_logs(store, error, error_size);
    if (result != 0) {
        return cg_store_suspended(store) ? 0 : result;
    }
    result = cg_store_find_spare(store);
    if (result == 0) {
        cg_space_begin(store);
        result = -store->disk_error;
    }
    if (result != 0 && !cg_store_suspended(store)) {
        snprintf(error, error_size, "cannot measure the disk's space: %s", strerror(-result));
        return result;
    }
    cg_checkpoint_start(store);
    result = cg_timer_arm(store->reactor, &store->tick, cg_reactor_now(store->reactor) + TICK_NS);
    if (result == 0) {
        cg_scrub_start(store);
    }
    return result;
}

int cg_store_open(struct cg_disk *disk, struct cg_reactor *reactor, struct cg_buffer_pool *pool,
                  const struct cg_store_options *options, struct cg_store **out, char *error,
                  size_t error_size) {
    struct cg_store *store = calloc(1, sizeof(*store));
    if (store == NULL) {
        snprintf(error, error_size, "out of memory");
        return -ENOMEM;
    }
    store->disk = disk;
    store->reactor = reactor;
    store->pool = pool;
    store->options = *options;
    complete_options(&store->options);
    init_lists(store);
    int result =
        cg_folder_open(store->disk, store->options.chunk_size, &store->format, error, error_size);
    if (result == 0) {
        result = create_parts(store, error, error_size);
    }
    if (result != 0) {
        free_parts(store);
        return cg_disk_suspends(result) ? -ENOSPC : result;
    }
    result = open_all(store, error, error_size);
    if (result == 0 && !options->silent) {
        result = cg_store_begin(store, error, error_size);
    }
    if (result != 0) {
        // What was started has to end before its memory goes.
        while (!cg_store_idle(store) && cg_reactor_wait(reactor, UINT64_MAX) >= 0) {
        }
        cg_store_close(store);
        return cg_disk_suspends(result) ? -ENOSPC : result;
    }
    *out = store;
    return 0;
}

bool cg_store_idle(const struct cg_store *store) {
    return cg_ops_idle(store) && store->file_ops == 0 && !cg_checkpoint_writing(store) &&
           cg_scrub_idle(store) && cg_list_empty(&store->removals);
}

void cg_store_stop_waiting(struct cg_store *store) {
    if (store->wal != NULL) {
        cg_wal_stop_waiting(store->wal);
    }
}

void cg_store_stop(struct cg_store *store) {
    cg_store_stop_waiting(store);
    store->stopped = true;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        if (store->copysets[i]->log != NULL) {
            cg_copyset_log_stop(store->copysets[i]->log);
        }
    }
}

bool cg_store_logs_idle(const struct cg_store *store) {
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        if (store->copysets[i]->log != NULL && !cg_copyset_log_idle(store->copysets[i]->log)) {
            return false;
        }
    }
    return cg_log_set_sweep(store->log_set, 0);
}

void cg_store_close(struct cg_store *store) {
    cg_store_stop(store);
    // Nothing new may begin while the logs end.
    cg_ops_stop(store);
    cg_timer_disarm(&store->tick);
    // Who waited behind a proposal that failed by it is told, too.
    while (!cg_store_logs_idle(store) || !cg_list_empty(&store->woken)) {
        if (store->wal != NULL && cg_wal_full(store->wal)) {
            cg_log_set_failed(store->log_set, -ECANCELED);
            cg_wal_give_up(store->wal);
        }
        if (cg_reactor_wait(store->reactor, UINT64_MAX) < 0) {
            break;
        }
    }
    free_parts(store);
}

const uint8_t *cg_store_uuid(const struct cg_store *store) {
    return store->format.uuid;
}

uint32_t cg_store_chunk_size(const struct cg_store *store) {
    return store->format.chunk_size;
}

uint64_t cg_store_logging_since(const struct cg_store *store) {
    return cg_log_set_writing_since(store->log_set);
}

int cg_store_disk_error(const struct cg_store *store) {
    return store->disk_error;
}

void cg_store_want_leaders(struct cg_store *store) {
    store->wanted_until_ns = cg_reactor_now(store->reactor) + 3 * CG_NS_PER_S / 2;
}

bool cg_store_wants_leaders(const struct cg_store *store) {
    return cg_reactor_now(store->reactor) < store->wanted_until_ns;
}

uint32_t cg_store_bad_blocks(struct cg_store *store, uint32_t from, struct cg_bad_block *out,
                             uint32_t max) {
    uint32_t count = 0;
    while (count < max && from + count < store->bad->count) {
        struct cg_bad_block *bad = &store->bad->item[from + count];
        const struct cg_copyset *copyset = cg_copyset_of_group(store, bad->group);
        if (copyset != NULL) {
            cg_damage_locate(copyset, bad); // a write can leave the block to the snapshots
        }
        out[count++] = *bad;
    }
    return count;
}

void cg_store_stats(const struct cg_store *store, struct cg_store_stats *out) {
    struct cg_space_view space;
    cg_space_view(store, &space);
    cg_scrub_stats(store, &out->scrub);
    cg_wal_stats(store->wal, &out->wal);
    cg_log_set_stats(store->log_set, &out->log);
    out->backlog = cg_backlog_stats(store);
    out->repacked_bytes = cg_repack_bytes(store);
    out->shadows = cg_shadow_stats(store);
    out->chunk_cache_bytes = cg_chunks_cached(store) * CG_CACHED_CHUNK_BYTES;
    out->chunk_evictions = cg_chunks_evicted(store);
    out->wal_used = cg_wal_used(store->wal);
    out->wal_capacity = cg_wal_capacity(store->wal);
    out->log_position = cg_wal_durable(store->wal);
    out->checkpoints = cg_checkpoint_count(store);
    out->capacity_bytes = space.total_bytes;
    out->free_bytes = space.free_bytes;
    bool stopped = cg_store_suspended(store) || cg_wal_blocked(store->wal);
    out->room_bytes = stopped ? 0 : cg_space_room(store);
    out->free_inodes = space.free_inodes;
    out->total_inodes = space.total_inodes;
    out->shortage = cg_store_shortage(store);
    out->crc_errors = store->bad->crc_errors;
    out->copysets = store->copyset_count;
    out->dirty_chunks = cg_chunks_dirty(store);
    out->disk_error = cg_store_suspended(store) ? 0 : store->disk_error;
    out->highest_chunk = cg_chunk_highest(store);
}
