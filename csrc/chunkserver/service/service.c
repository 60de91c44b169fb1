// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/service/service.h"

#include <string.h>

#include "base/limit.h"
#include "chunkserver/service/state.h"

#define INFLIGHT_MAX_DEFAULT 5000U

const char *cg_service_health(void *context) {
    const struct cg_service *service = context;
    return cg_store_disk_error(service->store) == 0 ? "OK\n" : NULL;
}

void cg_service_init(struct cg_service *service, struct cg_store *store, struct cg_peers *peers,
                     struct cg_buffer_pool *pool, struct cg_reactor *reactor,
                     uint32_t inflight_max) {
    static const char chunk_service[] = "curve.chunkserver.ChunkService";
    const struct cg_server_method methods[] = {
        {chunk_service, "ReadChunk", cg_service_prepare, cg_service_read, service},
        {chunk_service, "WriteChunk", cg_service_prepare_data, cg_service_write, service},
        {chunk_service, "DeleteChunk", cg_service_prepare, cg_service_delete, service},
        {chunk_service, "WriteZeroesChunk", cg_service_prepare, cg_service_write_zeroes, service},
        {chunk_service, "TrimChunk", cg_service_prepare, cg_service_trim, service},
        {chunk_service, "CompareAndWriteChunk", cg_service_prepare_data,
         cg_service_compare_and_write, service},
        {chunk_service, "GetBlockStatus", cg_service_prepare, cg_service_block_status, service},
        {chunk_service, "ScanChunks", cg_service_prepare, cg_service_scan, service},
        {chunk_service, "GetChunkInfo", NULL, cg_service_chunk_info, service},
        {chunk_service, "GetChunkHash", NULL, cg_service_chunk_hash, service},
        {chunk_service, "UpdateEpoch", NULL, cg_service_update_epoch, service},
        {chunk_service, "ReadChunkSnapshot", cg_service_prepare, cg_service_read_snapshot, service},
        {chunk_service, "DeleteChunkSnapshotOrCorrectSn", cg_service_prepare, cg_service_prune,
         service},
        {chunk_service, "CreateCloneChunk", cg_service_prepare, cg_service_clone_chunk, service},
        {chunk_service, "RecoverChunk", cg_service_prepare, cg_service_clone_chunk, service},
        {"curve.chunkserver.CliService2", "GetLeader", NULL, cg_service_get_leader, service},
        {"copygate.TicketService", "Present", NULL, cg_access_present, service},
    };
    _Static_assert(sizeof(methods) / sizeof(methods[0]) == CG_SERVICE_METHODS,
                   "CG_SERVICE_METHODS counts the methods");
    *service = (struct cg_service){
        .store = store,
        .peers = peers,
        .pool = pool,
        .reactor = reactor,
        .inflight_max = cg_limit(inflight_max, INFLIGHT_MAX_DEFAULT, 1),
    };
    memcpy(service->methods, methods, sizeof(methods));
}
