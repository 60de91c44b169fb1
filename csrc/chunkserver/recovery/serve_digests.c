// SPDX-License-Identifier: BSD-3-Clause
//
// The digests of a chunk here, for this replica's comparison and for those of the others.
#include <stdlib.h>

#include "chunkserver/recovery/state.h"

void cg_digests_load(struct cg_copyset *copyset, uint64_t chunk_id,
                     void (*done)(void *user, const struct cg_read_result *result), void *user) {
    struct cg_query query = {
        .kind = CG_READ_DATA, // of no bytes: it does not wait for what is being applied
        .copyset = copyset,
        .chunk_id = chunk_id,
        .local = true,
        .done = done,
        .user = user,
    };
    cg_store_read(copyset->store, &query);
}

// In a request's scratch space.
struct question {
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint64_t limit;
    uint64_t digest;
    bool differs;
    bool cached; // the chunk was in memory before
};
_Static_assert(sizeof(struct question) <= CG_SERVER_SCRATCH, "it fits into the scratch");

static struct question *question_of(struct cg_server_request *request) {
    return (struct question *)(void *)request->scratch;
}

static void answer(struct cg_server_request *request) {
    const struct question *asked = question_of(request);
    struct cg_parcel *parcel = cg_parcel_make(CG_DIGESTS_LENGTH, NULL);
    if (parcel == NULL) {
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    struct cg_chunk *chunk = cg_chunk_find(asked->copyset, asked->chunk_id);
    bool same = cg_chunk_digests(chunk, asked->limit, parcel->bytes) == asked->digest;
    if (!same && asked->differs) {
        cg_comparison_suspect(asked->copyset, asked->chunk_id);
    }
    if (!asked->cached) {
        cg_chunk_glanced(chunk);
    }
    struct iovec iov = {parcel->bytes, CG_DIGESTS_LENGTH};
    cg_serve_answer_bytes(request, &(copygate_CopyReply){.status = CG_REPLY(OK)}, &iov, !same,
                          parcel);
}

static void loaded(void *user, const struct cg_read_result *result) {
    struct cg_server_request *request = user;
    struct cg_recovery *recovery = cg_recovery_of(request);
    if (result->status == CG_STATUS(SUCCESS) || result->status == CG_STATUS(CHUNK_NOTEXIST)) {
        answer(request);
    } else {
        cg_replica_answer(request, result->status == CG_STATUS(CRC_FAIL) ? CG_REPLY(DAMAGED)
                                                                         : CG_REPLY(LATER));
    }
    recovery->reads--;
    cg_recovery_ended(recovery);
}

void cg_serve_digests(struct cg_copyset *copyset, struct cg_server_request *request,
                      const copygate_CopyRequest *asked) {
    struct cg_recovery *recovery = cg_recovery_of(request);
    if (recovery->stopped || copyset->paused || cg_copyset_applied(copyset) < asked->index) {
        cg_replica_answer(request, CG_REPLY(LATER));
    } else if (!asked->has_chunk_id) {
        struct cg_copyset_log_status status;
        cg_copyset_log_status(copyset->log, &status);
        copygate_CopyReply reply = {
            .status = CG_REPLY(OK), .has_index = true, .index = status.last_index};
        cg_server_reply(request, copygate_CopyReply_fields, &reply, NULL, 0, NULL, NULL);
    } else {
        *question_of(request) = (struct question){
            .copyset = copyset,
            .chunk_id = asked->chunk_id,
            .limit = asked->snapshot,
            .digest = asked->digest,
            .differs = asked->differs,
            .cached = cg_chunk_find(copyset, asked->chunk_id) != NULL,
        };
        recovery->reads++;
        cg_digests_load(copyset, asked->chunk_id, loaded, request);
    }
}
