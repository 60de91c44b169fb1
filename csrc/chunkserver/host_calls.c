// SPDX-License-Identifier: BSD-3-Clause
//
// The host's calls: handed over to the reactor's thread, and waited for.
#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "base/bytes.h"
#include "chunkserver/chunks/local_share.h"
#include "chunkserver/copyset/state.h"
#include "chunkserver/service/epoch_raise.h"
#include "chunkserver/state.h"

void cg_host_finish(struct cg_host_call *call) {
    struct cg_chunkserver *server = call->server;
    server->host_calls--;
    pthread_mutex_lock(&server->mutex);
    call->done = true;
    pthread_cond_broadcast(&server->changed);
    pthread_mutex_unlock(&server->mutex);
}

static void run_call(struct cg_task *task) {
    struct cg_host_call *call = CG_CONTAINER_OF(task, struct cg_host_call, task);
    call->server->host_calls++;
    call->run(call);
}

int cg_host_call(struct cg_chunkserver *server, void (*run)(struct cg_host_call *call),
                 void *with) {
    struct cg_host_call call = {
        .task = {.run = run_call}, .server = server, .run = run, .with = with};
    cg_reactor_post(server->reactor, &call.task);
    pthread_mutex_lock(&server->mutex);
    while (!call.done) {
        pthread_cond_wait(&server->changed, &server->mutex);
    }
    pthread_mutex_unlock(&server->mutex);
    return call.result;
}

static int errno_of(cg_status status) {
    switch (status) {
    case CG_STATUS(SUCCESS):
        return 0;
    case CG_STATUS(OVERLOAD):
        return -EAGAIN;
    case CG_STATUS(REDIRECTED):
        return -EPERM;
    case CG_STATUS(NOSPACE):
        return -ENOSPC;
    default:
        return -EIO;
    }
}

static void reclaimed(void *user, const struct cg_mutation_result *result) {
    struct cg_host_call *call = user;
    // Another volume's chunk is none that was given up: asking again would change nothing.
    bool other = result->status == CG_STATUS(OTHER_VOLUME);
    call->result = other ? 0 : errno_of(result->status);
    cg_host_finish(call);
}

static void epoch_raised(void *user, cg_status status) {
    struct cg_host_call *call = user;
    switch (status) {
    case CG_STATUS(EPOCH_TOO_OLD): // a higher one is known
        break;
    case CG_STATUS(FAILURE_UNKNOWN):
        call->result = -EAGAIN;
        break;
    case CG_STATUS(OVERLOAD):
        call->result = -EBUSY;
        break;
    default:
        call->result = errno_of(status);
    }
    cg_host_finish(call);
}

struct raised_epochs {
    const struct cg_epoch *epochs;
    uint32_t count;
};

// For cg_copyset_fences. Without memory, an epoch counts only when it is in the log.
static void note_epoch(struct cg_store *store, const struct cg_epoch *epoch) {
    bool is_new = epoch->epoch > cg_epoch_get(&store->told, epoch->file_id);
    if (is_new && cg_epoch_raise(&store->told, epoch->file_id, epoch->epoch) == 0 &&
        store->share != NULL) {
        cg_local_share_epoch_raised(store->share);
    }
}

static void raise_epochs(struct cg_host_call *call) {
    const struct raised_epochs *raised = call->with;
    for (uint32_t i = 0; i < raised->count; i++) {
        note_epoch(call->server->store, &raised->epochs[i]);
    }
    cg_epoch_raise_all(call->server->store, call->server->reactor, raised->epochs, raised->count,
                       epoch_raised, call);
}

int cg_chunkserver_raise_epochs(struct cg_chunkserver *server, const struct cg_epoch *epochs,
                                uint32_t count) {
    struct raised_epochs raised = {epochs, count};
    return cg_host_call(server, raise_epochs, &raised);
}

struct reclaimed_chunk {
    uint32_t pool;
    uint32_t copyset;
    uint64_t id;
    uint64_t file_id;
    uint64_t place;
};

static void reclaim(struct cg_host_call *call) {
    const struct reclaimed_chunk *chunk = call->with;
    struct cg_store *store = call->server->store;
    struct cg_copyset *copyset = cg_store_copyset(store, chunk->pool, chunk->copyset);
    if (copyset == NULL) {
        call->result = -EPERM;
        cg_host_finish(call);
        return;
    }
    struct cg_mutation mutation = {
        .kind = CG_MUTATE_DELETE,
        .copyset = copyset,
        .chunk_id = chunk->id,
        .file_id = chunk->file_id,
        .place = chunk->place,
        .done = reclaimed,
        .user = call,
    };
    cg_store_mutate(store, &mutation);
}

struct pruned_chunk {
    struct reclaimed_chunk chunk;
    uint64_t sn;
    const uint8_t *snapshots;
    uint32_t count;
};

static void prune(struct cg_host_call *call) {
    const struct pruned_chunk *with = call->with;
    struct cg_store *store = call->server->store;
    struct cg_copyset *copyset = cg_store_copyset(store, with->chunk.pool, with->chunk.copyset);
    if (copyset == NULL || cg_ops_pruning(store)) {
        call->result = copyset == NULL ? -EPERM : -EBUSY;
        cg_host_finish(call);
        return;
    }
    struct cg_mutation mutation = {
        .kind = CG_MUTATE_PRUNE,
        .copyset = copyset,
        .chunk_id = with->chunk.id,
        .file_id = with->chunk.file_id,
        .place = with->chunk.place,
        .sn = with->sn,
        .snapshots = with->snapshots,
        .snapshot_count = with->count,
        .done = reclaimed,
        .user = call,
    };
    cg_store_mutate(store, &mutation);
}

int cg_chunkserver_prune(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                         uint64_t chunk, uint64_t file_id, uint64_t place, uint64_t sn,
                         const uint64_t *snapshots, uint32_t count) {
    uint8_t below[CG_SNAPSHOTS_MAX * 4];
    uint64_t before = 0;
    if (count > CG_SNAPSHOTS_MAX) {
        return -EINVAL;
    }
    for (uint32_t i = 0; i < count; i++) {
        if (snapshots[i] <= before || snapshots[i] >= sn || sn - snapshots[i] > UINT32_MAX) {
            return -EINVAL;
        }
        before = snapshots[i];
        cg_put_u32(below + (size_t)i * 4, (uint32_t)(sn - snapshots[i]));
    }
    struct pruned_chunk pruned = {{pool, copyset, chunk, file_id, place}, sn, below, count};
    return cg_host_call(server, prune, &pruned);
}

int cg_chunkserver_reclaim(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                           uint64_t chunk, uint64_t file_id, uint64_t place) {
    struct reclaimed_chunk reclaimed = {pool, copyset, chunk, file_id, place};
    return cg_host_call(server, reclaim, &reclaimed);
}

struct lacked_chunks {
    uint32_t pool;
    uint32_t copyset;
    const uint64_t *ids;
    uint32_t count;
    uint8_t *lacks;
};

static void find_lacked(struct cg_host_call *call) {
    const struct lacked_chunks *with = call->with;
    struct cg_copyset *copyset = cg_store_copyset(call->server->store, with->pool, with->copyset);
    call->result = copyset != NULL ? 0 : -EPERM;
    for (uint32_t i = 0; copyset != NULL && i < with->count; i++) {
        with->lacks[i] = cg_copyset_lacks_chunk(copyset, with->ids[i]);
    }
    cg_host_finish(call);
}

int cg_chunkserver_lacks(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                         const uint64_t *ids, uint32_t count, uint8_t *lacks) {
    struct lacked_chunks lacked = {pool, copyset, ids, count, lacks};
    return cg_host_call(server, find_lacked, &lacked);
}

static void scrub(struct cg_host_call *call) {
    const uint64_t *request = call->with;
    call->result = cg_store_scrub(call->server->store, *request);
    cg_host_finish(call);
}

int cg_chunkserver_scrub(struct cg_chunkserver *server, uint64_t request) {
    return cg_host_call(server, scrub, &request);
}

static void limit_copies(struct cg_host_call *call) {
    const uint64_t *rate = call->with;
    cg_recovery_limit(call->server->recovery, *rate);
    cg_host_finish(call);
}

void cg_chunkserver_limit_copies(struct cg_chunkserver *server, uint64_t rate) {
    cg_host_call(server, limit_copies, &rate);
}

static void hold_back(struct cg_host_call *call) {
    const uint64_t *bytes = call->with;
    call->server->store->options.held_back_bytes = *bytes;
    cg_host_finish(call);
}

void cg_chunkserver_hold_back(struct cg_chunkserver *server, uint64_t bytes) {
    cg_host_call(server, hold_back, &bytes);
}

struct bad_blocks {
    struct cg_bad_block *out;
    uint32_t max;
    uint32_t count;
};

static void collect_bad_blocks(struct cg_host_call *call) {
    struct bad_blocks *blocks = call->with;
    blocks->count = cg_store_bad_blocks(call->server->store, 0, blocks->out, blocks->max);
    cg_host_finish(call);
}

uint32_t cg_chunkserver_bad_blocks(struct cg_chunkserver *server, struct cg_bad_block *out,
                                   uint32_t max) {
    struct bad_blocks blocks = {.out = out, .max = max};
    cg_host_call(server, collect_bad_blocks, &blocks);
    return blocks.count;
}

struct differences {
    struct cg_difference *out;
    uint32_t count;
};

static void collect_differences(struct cg_host_call *call) {
    struct differences *chunks = call->with;
    const struct cg_differences *table = cg_scrub_differences(call->server->store);
    chunks->count = table->count;
    memcpy(chunks->out, table->item, table->count * sizeof(table->item[0]));
    cg_host_finish(call);
}

uint32_t cg_chunkserver_differences(struct cg_chunkserver *server,
                                    struct cg_difference out[CG_DIFFERENCES_MAX]) {
    struct differences chunks = {.out = out};
    cg_host_call(server, collect_differences, &chunks);
    return chunks.count;
}

struct told_snapshots {
    uint64_t file_id;
    const struct cg_snapshot_list *snapshots;
};

static void tell_snapshots(struct cg_host_call *call) {
    const struct told_snapshots *told = call->with;
    cg_differences_tell(cg_scrub_differences(call->server->store), told->file_id, told->snapshots);
    cg_host_finish(call);
}

void cg_chunkserver_tell_snapshots(struct cg_chunkserver *server, uint64_t file_id,
                                   const struct cg_snapshot_list *snapshots) {
    cg_host_call(server, tell_snapshots, &(struct told_snapshots){file_id, snapshots});
}

static uint32_t count_leaders(struct cg_store *store) {
    uint32_t leaders = 0;
    for (uint32_t i = 0; i < cg_store_copyset_count(store); i++) {
        leaders += cg_copyset_leads(cg_store_copyset_at(store, i));
    }
    return leaders;
}

void cg_collect_stats(struct cg_chunkserver *server, struct cg_chunkserver_stats *out) {
    struct cg_store_stats store;
    struct cg_server_stats rpc;
    cg_store_stats(server->store, &store);
    cg_server_stats(server->server, &rpc);
    const struct cg_service_stats *service = &server->service.stats;
    *out = (struct cg_chunkserver_stats){
        .reads = service->reads,
        .writes = service->writes,
        .others = service->others,
        .overloads = service->overloads,
        .errors = service->errors,
        .damaged_requests = rpc.checksum_errors,
        .read_bytes = service->read_bytes,
        .written_bytes = service->written_bytes,
        .wal_batches = store.wal.batches,
        .wal_records = store.wal.records,
        .wal_bytes = store.wal.bytes,
        .wal_throttled_ns = store.wal.throttled_ns,
        .wal_used = store.wal_used,
        .wal_capacity = store.wal_capacity,
        .log_position = store.log_position,
        .checkpoints = store.checkpoints,
        .capacity_bytes = store.capacity_bytes,
        .free_bytes = store.free_bytes,
        .room_bytes = store.room_bytes,
        .free_inodes = store.free_inodes,
        .total_inodes = store.total_inodes,
        .shortage = (int)store.shortage,
        .copysets = store.copysets,
        .leaders = count_leaders(server->store),
        .connections = rpc.connections,
        .disk_error = store.disk_error,
        .highest_chunk = store.highest_chunk,
        .scrub = store.scrub,
        .log = store.log,
        .backlog = store.backlog,
        .shadows = store.shadows,
        .repacked_bytes = store.repacked_bytes,
        .chunk_cache_bytes = store.chunk_cache_bytes,
        .chunk_evictions = store.chunk_evictions,
        .dirty_chunks = store.dirty_chunks,
        .wal_latency = store.wal.latency,
    };
    cg_peers_stats(server->peers, &out->peers);
    out->uses_rdma = cg_rdma_report(&server->rdma_counts, &out->transport);
    cg_recovery_stats(server->recovery, &out->copy);
}

static void collect_stats(struct cg_host_call *call) {
    cg_collect_stats(call->server, call->with);
    cg_host_finish(call);
}

void cg_chunkserver_stats(struct cg_chunkserver *server, struct cg_chunkserver_stats *out) {
    cg_host_call(server, collect_stats, out);
}

static void write_metrics(struct cg_host_call *call) {
    *(char **)call->with = cg_metrics_answer(call->server);
    cg_host_finish(call);
}

char *cg_chunkserver_metrics(struct cg_chunkserver *server) {
    char *text = NULL;
    cg_host_call(server, write_metrics, &text);
    return text;
}

// ---- What does not change

int cg_chunkserver_event_fd(const struct cg_chunkserver *server) {
    return server->event_fd;
}

void cg_chunkserver_uuid(const struct cg_chunkserver *server, char out[37]) {
    memcpy(out, server->uuid, sizeof(server->uuid));
}

void cg_chunkserver_home(struct cg_chunkserver *server, struct cg_home *out) {
    const char *advertise = server->options.advertise;
    *out = (struct cg_home){
        .reactor = server->reactor,
        .server = server->server,
        .address = advertise != NULL ? advertise : server->address,
        .pool = server->pool,
    };
}

void cg_chunkserver_address(const struct cg_chunkserver *server, char *out, size_t size) {
    snprintf(out, size, "%s", server->address);
}
