// SPDX-License-Identifier: BSD-3-Clause
#ifndef CG_CHUNKSERVER_SERVICE_STATE_H
#define CG_CHUNKSERVER_SERVICE_STATE_H

#include "chunkserver/chunks/format.h"
#include "chunkserver/service/access.h"
#include "chunkserver/service/chunk_request.h"
#include "chunkserver/service/service.h"

#define CG_OP_TYPE(name) curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_##name

// What a request on a chunk keeps in its scratch space.
struct cg_chunk_call {
    struct cg_chunk_request request;
    struct cg_copyset *copyset;
    uint32_t data_offset; // of the data to write, in the request's buffer
    bool no_buffer;       // the pool was exhausted when the attachment was to be received
    void (*sealed)(struct cg_server_request *request); // see cg_service_seal
};

_Static_assert(sizeof(struct cg_chunk_call) <= CG_SERVER_SCRATCH, "a call fits into the scratch");

static inline struct cg_service *cg_service_of(const struct cg_server_request *request) {
    return request->method->context;
}

static inline struct cg_chunk_call *cg_call_of(struct cg_server_request *request) {
    return (struct cg_chunk_call *)(void *)request->scratch;
}

// Answers with a ChunkResponse and, unless `data` is NULL, with an attachment; see cg_server_reply.
// cg_service_end must have been called. `index` UINT64_MAX: none.
void cg_service_reply(struct cg_server_request *request, cg_status status, uint64_t index,
                      const struct iovec *data, void (*release)(void *argument), void *argument);

// The address of the chunkserver with this member's replica, "ip:port:0" as CurveBS writes it;
// empty if it is not known.
void cg_service_leader(const struct cg_service *service, uint64_t member, char out[64]);

// Answers a ChunkRequest with REDIRECTED to that member and ends it.
void cg_service_redirect(struct cg_server_request *request, uint64_t member);

// The chunk's place in its volume, as the request says it; 0 if it does not.
static inline uint64_t cg_service_place(const struct cg_chunk_request *request) {
    return (request->has & CG_REQUEST_VOLUME_OFFSET) ? cg_place_of_offset(request->volume_offset)
                                                     : 0;
}

// Whether a chunk can begin at this offset of a volume.
bool cg_service_offset_is_valid(const struct cg_service *service, uint64_t volume_offset);

// Whether the request's epoch has become too old while it waited.
bool cg_service_fenced(struct cg_server_request *request);

// Answers a ChunkRequest without data and ends it. `index` UINT64_MAX: none. cg_service_begin must
// have been called for it.
void cg_service_answer(struct cg_server_request *request, cg_status status, uint64_t index);

// Counts the request in, decodes it unless `prepare` did, checks what all requests on chunks have
// in common. False if it has been answered.
bool cg_service_begin(struct cg_server_request *request, uint32_t op_type, bool is_write);

// Counts a request out before it is answered.
void cg_service_end(const struct cg_server_request *request, cg_status status);

int cg_service_prepare(struct cg_server_request *request);
int cg_service_prepare_data(struct cg_server_request *request);

// ---- write.c
void cg_service_write(struct cg_server_request *request);
void cg_service_write_zeroes(struct cg_server_request *request);
void cg_service_trim(struct cg_server_request *request);
void cg_service_compare_and_write(struct cg_server_request *request);
void cg_service_delete(struct cg_server_request *request);
void cg_service_prune(struct cg_server_request *request);

// ---- read.c
void cg_service_read(struct cg_server_request *request);
void cg_service_read_snapshot(struct cg_server_request *request);
void cg_service_block_status(struct cg_server_request *request);
void cg_service_chunk_info(struct cg_server_request *request);
void cg_service_chunk_hash(struct cg_server_request *request);

// What a snapshot shows must not change any more. But a write that its client has given up may
// still be on its way, or one of a client that does not know of the snapshot. So the copyset learns
// the volume's number first, and refuses them. Calls `then`, or answers the request with an error.
void cg_service_seal(struct cg_server_request *request,
                     void (*then)(struct cg_server_request *request));

// The query that the request describes, without `done`.
struct cg_query cg_service_query(struct cg_server_request *request, enum cg_read_kind kind);

// Answers what is not to be answered with what was read. A read may have waited for the others to
// confirm that this replica leads, and another owner may have come meanwhile.
bool cg_service_refused(struct cg_server_request *request, const struct cg_read_result *result);

// ---- scan.c
void cg_service_scan(struct cg_server_request *request);

// ---- control.c
void cg_service_update_epoch(struct cg_server_request *request);
void cg_service_get_leader(struct cg_server_request *request);
void cg_service_clone_chunk(struct cg_server_request *request);

#endif
