// SPDX-License-Identifier: BSD-3-Clause
//
// ChunkService and CliService2 on a store: checks requests at the edge, before anything is logged,
// and answers as CurveBS does (docs/internals/wire.md has the table of statuses). Where another
// replica leads the answer is REDIRECTED with its address. The reactor's thread.
#ifndef CG_CHUNKSERVER_SERVICE_SERVICE_H
#define CG_CHUNKSERVER_SERVICE_SERVICE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/metrics.h"
#include "chunkserver/peers/peers.h"
#include "chunkserver/service/turns.h"
#include "chunkserver/store/store.h"
#include "rpc/server.h"

#define CG_SERVICE_METHODS 17U

struct cg_service_stats {
    uint64_t reads, writes, others, overloads, errors;
    uint64_t read_bytes, written_bytes;
    struct cg_latency read_latency, write_latency, other_latency; // from when they were received
};

struct cg_service {
    struct cg_store *store;
    struct cg_peers *peers; // tells where those are who lead
    struct cg_buffer_pool *pool;
    struct cg_reactor *reactor;
    uint32_t inflight_max;
    uint32_t inflight;
    struct cg_turns turns; // of changes by clients that number them
    bool stopping;         // everything new is answered OVERLOAD
    char address[64];      // "ip:port:0": what GetLeader answers where this server leads
    uint64_t clone_log_ns; // when CreateCloneChunk was last refused in the log
    struct cg_service_stats stats;
    struct cg_server_method methods[CG_SERVICE_METHODS];
};

// Fills `service` and its methods. `inflight_max` 0: 5000.
void cg_service_init(struct cg_service *service, struct cg_store *store, struct cg_peers *peers,
                     struct cg_buffer_pool *pool, struct cg_reactor *reactor,
                     uint32_t inflight_max);

// For cg_server_options.health: NULL once the disk is retired.
const char *cg_service_health(void *context);

#endif
