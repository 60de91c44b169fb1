// SPDX-License-Identifier: BSD-3-Clause
//
// The digests of a chunk here, for this replica's comparison and for those of the others.
#include <stdlib.h>
#include <string.h>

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

struct question {
    struct cg_server_request *request;
    struct cg_copyset *copyset;
    copygate_CopyRequest asked;
    bool cached; // the chunk was in memory before
};

static void answer(const struct question *question) {
    struct cg_server_request *request = question->request;
    const copygate_CopyRequest *asked = &question->asked;
    struct cg_parcel *parcel = cg_parcel_make(CG_DIGESTS_LENGTH, NULL);
    if (parcel == NULL) {
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    struct cg_snapshot_list snapshots = {.known = asked->only_listed, .count = asked->listed_count};
    memcpy(snapshots.number, asked->listed, sizeof(snapshots.number));
    struct cg_chunk *chunk = cg_chunk_find(question->copyset, asked->chunk_id);
    bool same =
        cg_chunk_digests(chunk, &snapshots, asked->snapshot, parcel->bytes) == asked->digest;
    if (!same && asked->differs) {
        cg_comparison_suspect(question->copyset, asked->chunk_id, asked->file_id);
    }
    if (!question->cached) {
        cg_chunk_glanced(chunk);
    }
    struct iovec iov = {parcel->bytes, CG_DIGESTS_LENGTH};
    cg_serve_answer_bytes(request, &(copygate_CopyReply){.status = CG_REPLY(OK)}, &iov, !same,
                          parcel);
}

static void loaded(void *user, const struct cg_read_result *result) {
    struct question *question = user;
    struct cg_server_request *request = question->request;
    struct cg_recovery *recovery = cg_recovery_of(request);
    if (result->status == CG_STATUS(SUCCESS) || result->status == CG_STATUS(CHUNK_NOTEXIST)) {
        answer(question);
    } else {
        cg_replica_answer(request, result->status == CG_STATUS(CRC_FAIL) ? CG_REPLY(DAMAGED)
                                                                         : CG_REPLY(LATER));
    }
    free(question);
    recovery->reads--;
    cg_recovery_ended(recovery);
}

void cg_serve_digests(struct cg_copyset *copyset, struct cg_server_request *request,
                      const copygate_CopyRequest *asked) {
    struct cg_recovery *recovery = cg_recovery_of(request);
    struct question *question;
    if (recovery->stopped || copyset->paused || cg_copyset_applied(copyset) < asked->index) {
        cg_replica_answer(request, CG_REPLY(LATER));
    } else if (!asked->has_chunk_id) {
        struct cg_copyset_log_status status;
        cg_copyset_log_status(copyset->log, &status);
        copygate_CopyReply reply = {
            .status = CG_REPLY(OK), .has_index = true, .index = status.last_index};
        cg_server_reply(request, copygate_CopyReply_fields, &reply, NULL, 0, NULL, NULL);
    } else if ((question = malloc(sizeof(*question))) == NULL) {
        cg_replica_answer(request, CG_REPLY(LATER));
    } else {
        *question = (struct question){request, copyset, *asked,
                                      cg_chunk_find(copyset, asked->chunk_id) != NULL};
        recovery->reads++;
        cg_digests_load(copyset, asked->chunk_id, loaded, question);
    }
}
