// SPDX-License-Identifier: BSD-3-Clause
//
// The roles that may call each method.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "chunkserver/service/access_internal.h"

#define CHUNKS "curve.chunkserver.ChunkService"
#define RAFT   "copygate.RaftService"

// The handlers of these methods limit a client to its tickets.
#define WITH_TICKET (CG_ROLES_EVERY_VOLUME | CG_ROLE_CLIENT)

static const struct {
    const char *service;
    const char *name;
    uint32_t roles;
} rules[] = {
    {CHUNKS, "ReadChunk", WITH_TICKET},
    {CHUNKS, "ReadChunkSnapshot", WITH_TICKET},
    {CHUNKS, "GetBlockStatus", WITH_TICKET},
    {CHUNKS, "ScanChunks", WITH_TICKET},
    {CHUNKS, "WriteChunk", WITH_TICKET},
    {CHUNKS, "WriteZeroesChunk", WITH_TICKET},
    {CHUNKS, "TrimChunk", WITH_TICKET},
    {CHUNKS, "CompareAndWriteChunk", WITH_TICKET},
    {CHUNKS, "UpdateEpoch", WITH_TICKET},
    // These name no volume, or the MDS decides on them. The IO core does not call them.
    {CHUNKS, "GetChunkInfo", CG_ROLES_EVERY_VOLUME},
    {CHUNKS, "GetChunkHash", CG_ROLES_EVERY_VOLUME},
    {CHUNKS, "DeleteChunk", CG_ROLES_EVERY_VOLUME},
    {CHUNKS, "DeleteChunkSnapshotOrCorrectSn", CG_ROLES_EVERY_VOLUME},
    {CHUNKS, "CreateCloneChunk", CG_ROLES_EVERY_VOLUME},
    {CHUNKS, "RecoverChunk", CG_ROLES_EVERY_VOLUME},
    {"curve.chunkserver.CliService2", "GetLeader", CG_ROLES_EVERY_VOLUME | CG_ROLE_CLIENT},
    {"copygate.TicketService", "Present", CG_ROLES_EVERY_VOLUME | CG_ROLE_CLIENT},
    {RAFT, "Identify", CG_ROLES_ALL},
    {RAFT, "Step", CG_ROLE_CHUNKSERVER},
    {RAFT, "Ping", CG_ROLE_CHUNKSERVER},
    {RAFT, "CopyState", CG_ROLE_CHUNKSERVER},
    {RAFT, "CopyBegin", CG_ROLE_CHUNKSERVER},
    {RAFT, "CopyBytes", CG_ROLE_CHUNKSERVER},
    {RAFT, "CopyChunks", CG_ROLE_CHUNKSERVER},
    {RAFT, "CopyBlocks", CG_ROLE_CHUNKSERVER},
    {RAFT, "CopyChanges", CG_ROLE_CHUNKSERVER},
    {RAFT, "CopyEnd", CG_ROLE_CHUNKSERVER},
    {RAFT, "LogEntry", CG_ROLE_CHUNKSERVER},
    {RAFT, "ChunkDigests", CG_ROLE_CHUNKSERVER},
};

// 0: the method has no rule.
static uint32_t roles_of(const struct cg_server_method *method) {
    for (size_t i = 0; i < sizeof(rules) / sizeof(rules[0]); i++) {
        if (strcmp(rules[i].service, method->service) == 0 &&
            strcmp(rules[i].name, method->name) == 0) {
            return rules[i].roles;
        }
    }
    return 0;
}

static const char *authorize(void *context, struct cg_server_request *request) {
    struct cg_access *access = context;
    const struct cg_caller *caller = cg_server_caller(request);
    struct cg_access_connection *connection = caller->state;
    if (connection != NULL) {
        connection->has_called = true;
    }
    if ((caller->principal.roles & access->roles[request->method - access->methods]) != 0) {
        return NULL;
    }
    const char *reason = "the caller's roles do not allow this method";
    cg_access_record(access, caller, request->method->name, 0, reason);
    return reason;
}

int cg_access_guard(struct cg_access *access, struct cg_server_options *options) {
    access->methods = options->methods;
    access->roles = calloc(options->method_count, sizeof(*access->roles));
    if (access->roles == NULL) {
        return -ENOMEM;
    }
    for (unsigned i = 0; i < options->method_count; i++) {
        const struct cg_server_method *method = &options->methods[i];
        access->roles[i] = roles_of(method);
        if (access->roles[i] == 0) {
            cg_log(CG_LOG_ERROR, "%s.%s has no access rule", method->service, method->name);
            return -ENOENT;
        }
    }
    options->authorize = authorize;
    cg_access_hook(access, options);
    return 0;
}
