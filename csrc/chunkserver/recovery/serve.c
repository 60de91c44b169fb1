// SPDX-License-Identifier: BSD-3-Clause
//
// Answering replicas that copy from this one: serve_blocks.c has the blocks.
#include <errno.h>
#include <pb_decode.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/peers/peers.h"
#include "chunkserver/recovery/state.h"

// ---- CopyBytes

static void serve_bytes(struct cg_server_request *request, struct cg_snapshot_send *send,
                        const copygate_CopyRequest *asked) {
    if (asked->first > send->state.length || asked->count > send->state.length - asked->first ||
        asked->count > CG_ANSWER_BLOCKS_MAX * CG_BLOCK_SIZE) {
        cg_server_reply_error(request, CG_RPC_EREQUEST,
                              "the requested range of the state is invalid");
        return;
    }
    struct cg_parcel *parcel = cg_parcel_make(asked->count, NULL);
    if (parcel == NULL) {
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    memcpy(parcel->bytes, send->state.bytes + asked->first, asked->count);
    copygate_CopyReply reply = {.status = CG_REPLY(OK)};
    struct iovec iov = {parcel->bytes, asked->count};
    cg_serve_answer_bytes(request, &reply, &iov, 1, parcel);
}

// ---- CopyChanges

// False: only a copy of the whole chunk will do.
static bool find_changed(const struct cg_copyset *copyset, const copygate_CopyRequest *asked,
                         uint8_t changed[CG_BLOCKMAP_BYTES]) {
    uint32_t blocks = copyset->store->format.chunk_size / CG_BLOCK_SIZE;
    uint32_t kept[CG_BLOCKMAP_BLOCKS];
    if (!cg_changes_of_chunk(&copyset->changes, asked->chunk_id, asked->since, 0, blocks, kept)) {
        return false;
    }
    bool any_kept = false; // a deletion keeps nothing
    memset(changed, 0, CG_BLOCKMAP_BYTES);
    for (uint32_t block = 0; block < blocks; block++) {
        any_kept = any_kept || kept[block] != 0;
        if (kept[block] != CG_UNCHANGED) {
            cg_blockmap_set(changed, block, 1);
        }
    }
    return any_kept;
}

static void serve_changes(struct cg_server_request *request, struct cg_snapshot_send *send,
                          const copygate_CopyRequest *asked) {
    const struct cg_changes_prune *prune =
        cg_changes_prune_of(&send->copyset->changes, asked->chunk_id, asked->since);
    size_t snapshots = prune != NULL ? (size_t)prune->count * 4 : 0;
    struct cg_parcel *parcel = cg_parcel_make(CG_BLOCKMAP_BYTES + snapshots, NULL);
    if (parcel == NULL) {
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    bool known =
        find_changed(send->copyset, asked, parcel->bytes) && (prune == NULL || asked->prunes);
    copygate_CopyReply reply = {.status = known ? CG_REPLY(OK) : CG_REPLY(NO_ENTRY),
                                .has_prune_sn = true};
    if (prune != NULL) {
        reply.prune_sn = prune->sn;
        memcpy(parcel->bytes + CG_BLOCKMAP_BYTES, prune->snapshots, snapshots);
    }
    struct iovec iov = {parcel->bytes, CG_BLOCKMAP_BYTES + snapshots};
    send->sent_bytes += iov.iov_len;
    send->reached = asked->chunk_id > send->reached ? asked->chunk_id : send->reached;
    cg_serve_answer_bytes(request, &reply, &iov, known, parcel);
}

// ---- CopyChunks

static void metadata_read(void *user, const struct cg_read_result *result);

// A page of the list on its way: the chunks' metadata are read one after the other.
struct page {
    struct cg_snapshot_send *send; // it stays while page is there
    struct cg_server_request *request;
    uint32_t first;
    uint32_t covered;
    uint32_t records;
    bool failed;
    bool inside;   // cg_store_read
    bool answered; // it has called back
    struct cg_parcel *parcel;
    uint64_t places[CG_ANSWER_CHUNKS_MAX];
    uint64_t born[CG_ANSWER_CHUNKS_MAX];
    uint32_t zeros[CG_ANSWER_CHUNKS_MAX];
    uint64_t missing[CG_ANSWER_MISSING_MAX];
    uint32_t missing_count;
    uint64_t gone[CG_ANSWER_CHUNKS_MAX];
    uint32_t gone_count;
};

static void page_end(struct page *page, const copygate_CopyReply *reply) {
    struct cg_snapshot_send *send = page->send;
    struct iovec iov = {page->parcel->bytes, (size_t)page->records * CG_CHUNK_INFO_SIZE};
    send->sent_bytes += iov.iov_len;
    cg_serve_answer_bytes(page->request, reply, &iov, page->records > 0, page->parcel);
    free(page);
    cg_snapshot_send_release(send);
}

// True if the next step can be taken at once.
static bool page_step(struct page *page) {
    struct cg_snapshot_send *send = page->send;
    if (send->over || page->failed) {
        copygate_CopyReply reply = {.status = send->over ? CG_REPLY(UNKNOWN) : CG_REPLY(LATER)};
        page->records = 0;
        page_end(page, &reply);
        return false;
    }
    uint32_t at = page->first + page->covered;
    if (page->covered == CG_ANSWER_CHUNKS_MAX || page->missing_count == CG_ANSWER_MISSING_MAX ||
        at == send->id_count) {
        copygate_CopyReply reply = {
            .status = CG_REPLY(OK),
            .has_covered = true,
            .covered = page->covered,
            .has_last_id = page->covered > 0,
            .last_id = page->covered > 0 ? send->ids[at - 1] : 0,
            .places_count = (pb_size_t)page->records,
            .born_count = (pb_size_t)page->records,
            .zeros_count = (pb_size_t)page->records,
            .missing_count = (pb_size_t)page->missing_count,
            .gone_count = (pb_size_t)page->gone_count,
        };
        memcpy(reply.places, page->places, page->records * sizeof(reply.places[0]));
        memcpy(reply.born, page->born, page->records * sizeof(reply.born[0]));
        memcpy(reply.zeros, page->zeros, page->records * sizeof(reply.zeros[0]));
        memcpy(reply.missing, page->missing, page->missing_count * sizeof(reply.missing[0]));
        memcpy(reply.gone, page->gone, page->gone_count * sizeof(reply.gone[0]));
        page_end(page, &reply);
        return false;
    }
    struct cg_query query = {
        .kind = CG_READ_DATA, // of no bytes: it does not wait for what is being applied
        .copyset = send->copyset,
        .chunk_id = send->ids[at],
        .local = true,
        .torn = true,
        .done = metadata_read,
        .user = page,
    };
    page->inside = true;
    page->answered = false;
    send->recovery->reads++;
    cg_store_read(send->recovery->store, &query);
    page->inside = false;
    return page->answered;
}

static void page_run(struct page *page) {
    while (page_step(page)) {
    }
}

static void metadata_read(void *user, const struct cg_read_result *result) {
    struct page *page = user;
    struct cg_snapshot_send *send = page->send;
    send->recovery->reads--;
    uint64_t id = send->ids[page->first + page->covered];
    const struct cg_chunk *chunk = cg_chunk_find(send->copyset, id);
    bool exists = result->status == CG_STATUS(SUCCESS) && chunk != NULL;
    if (!exists && send->changes_only) {
        page->gone[page->gone_count++] = id;
    }
    if (exists) {
        struct cg_chunk_info info;
        cg_serve_describe(chunk, result->sn, &info);
        cg_chunk_info_encode(&info,
                             page->parcel->bytes + (size_t)page->records * CG_CHUNK_INFO_SIZE);
        page->born[page->records] = cg_born_encode(&info);
        page->zeros[page->records] = info.zeros;
        page->places[page->records++] = info.place;
    } else if (chunk != NULL && chunk->doubtful) {
        // The deletion may need the member that copies, to be committed.
        page->missing[page->missing_count++] = id;
    } else if (result->status != CG_STATUS(CHUNK_NOTEXIST)) {
        page->failed = true; // short of memory, or damaged: then it is being repaired
    }
    page->covered++;
    page->answered = true;
    if (!page->inside) {
        page_run(page);
    }
}

static void serve_chunks(struct cg_server_request *request, struct cg_snapshot_send *send,
                         const copygate_CopyRequest *asked) {
    if (asked->first > send->id_count) {
        cg_server_reply_error(request, CG_RPC_EREQUEST,
                              "the position is beyond the end of the chunk list");
        return;
    }
    struct page *page = calloc(1, sizeof(*page));
    struct cg_parcel *parcel =
        cg_parcel_make((size_t)CG_ANSWER_CHUNKS_MAX * CG_CHUNK_INFO_SIZE, NULL);
    if (page == NULL || parcel == NULL) {
        free(page);
        free(parcel);
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    *page =
        (struct page){.send = send, .request = request, .first = asked->first, .parcel = parcel};
    send->uses++;
    page_run(page);
}

// ---- All methods

// A member has been told to copy by its leader.
static void serve_state(struct cg_recovery *recovery, struct cg_copyset *copyset,
                        struct cg_server_request *request) {
    copygate_CopyReply reply = {.status = recovery->stopped ? CG_REPLY(LATER) : CG_REPLY(OK),
                                .has_index = true,
                                .index = cg_copyset_applied(copyset)};
    cg_server_reply(request, copygate_CopyReply_fields, &reply, NULL, 0, NULL, NULL);
    if (!recovery->stopped) {
        cg_snapshot_receive_want(recovery, copyset);
    }
}

static void serve_lead(struct cg_recovery *recovery, struct cg_copyset *copyset,
                       struct cg_server_request *request, enum cg_replica_method method,
                       const copygate_CopyRequest *asked) {
    struct cg_snapshot_send *send =
        cg_snapshot_send_of(recovery, copyset, asked->copying, asked->from);
    if (send == NULL) {
        cg_replica_answer(request, CG_REPLY(UNKNOWN));
        return;
    }
    send->heard_ns = cg_reactor_now(recovery->store->reactor);
    if (method == CG_REPLICA_BYTES) {
        serve_bytes(request, send, asked);
    } else if (method == CG_REPLICA_CHUNKS) {
        serve_chunks(request, send, asked);
    } else if (method == CG_REPLICA_CHANGES) {
        serve_changes(request, send, asked);
    } else {
        cg_replica_answer(request, CG_REPLY(OK));
        cg_snapshot_send_end(send, asked->complete);
    }
}

// Whether the one that asks may, and means this start of the chunkserver.
static bool is_for_us(const struct cg_recovery *recovery, const copygate_CopyRequest *asked) {
    struct cg_peers *peers = recovery->options.peers;
    if (peers == NULL) {
        return true;
    }
    const struct cg_raft_speaker speaker = {asked->cluster, asked->incarnation};
    uint32_t self = cg_peers_self(peers).incarnation;
    return cg_peers_heed(peers, (uint32_t)asked->from, speaker) &&
           (!asked->has_receiver || self == 0 || asked->receiver == self);
}

static void serve(struct cg_server_request *request, enum cg_replica_method method) {
    struct cg_recovery *recovery = cg_recovery_of(request);
    copygate_CopyRequest asked = copygate_CopyRequest_init_zero;
    pb_istream_t stream = pb_istream_from_buffer(request->message, request->message_length);
    if (!pb_decode(&stream, copygate_CopyRequest_fields, &asked)) {
        cg_server_reply_error(request, CG_RPC_EREQUEST, "the request cannot be parsed");
        return;
    }
    struct cg_copyset *copyset =
        recovery->store != NULL ? cg_copyset_of_group(recovery->store, asked.group) : NULL;
    if (copyset == NULL || cg_copyset_member(copyset) != asked.to || asked.to == 0 ||
        !is_for_us(recovery, &asked)) {
        cg_replica_answer(request, CG_REPLY(UNKNOWN));
        return;
    }
    switch (method) {
    case CG_REPLICA_STATE:
        serve_state(recovery, copyset, request);
        break;
    case CG_REPLICA_BEGIN:
        cg_snapshot_send_begin(recovery, copyset, request, &asked);
        break;
    case CG_REPLICA_BLOCKS:
        cg_serve_blocks(recovery, copyset, request, &asked);
        break;
    case CG_REPLICA_ENTRY:
        cg_serve_entry(copyset, request, &asked);
        break;
    case CG_REPLICA_DIGESTS:
        cg_serve_digests(copyset, request, &asked);
        break;
    default:
        serve_lead(recovery, copyset, request, method, &asked);
        break;
    }
}

static void serve_copy_state(struct cg_server_request *request) {
    serve(request, CG_REPLICA_STATE);
}

static void serve_copy_begin(struct cg_server_request *request) {
    serve(request, CG_REPLICA_BEGIN);
}

static void serve_copy_bytes(struct cg_server_request *request) {
    serve(request, CG_REPLICA_BYTES);
}

static void serve_copy_chunks(struct cg_server_request *request) {
    serve(request, CG_REPLICA_CHUNKS);
}

static void serve_copy_blocks(struct cg_server_request *request) {
    serve(request, CG_REPLICA_BLOCKS);
}

static void serve_copy_changes(struct cg_server_request *request) {
    serve(request, CG_REPLICA_CHANGES);
}

static void serve_copy_end(struct cg_server_request *request) {
    serve(request, CG_REPLICA_END);
}

static void serve_log_entry(struct cg_server_request *request) {
    serve(request, CG_REPLICA_ENTRY);
}

static void serve_chunk_digests(struct cg_server_request *request) {
    serve(request, CG_REPLICA_DIGESTS);
}

void cg_recovery_methods(struct cg_recovery *recovery, struct cg_server_method *out) {
    static const char service[] = "copygate.RaftService";
    const struct cg_server_method methods[CG_RECOVERY_METHODS] = {
        {.service = service, .name = "CopyState", .handle = serve_copy_state},
        {.service = service, .name = "CopyBegin", .handle = serve_copy_begin},
        {.service = service, .name = "CopyBytes", .handle = serve_copy_bytes},
        {.service = service, .name = "CopyChunks", .handle = serve_copy_chunks},
        {.service = service, .name = "CopyBlocks", .handle = serve_copy_blocks},
        {.service = service, .name = "CopyEnd", .handle = serve_copy_end},
        {.service = service, .name = "LogEntry", .handle = serve_log_entry},
        {.service = service, .name = "CopyChanges", .handle = serve_copy_changes},
        {.service = service, .name = "ChunkDigests", .handle = serve_chunk_digests},
    };
    memcpy(out, methods, sizeof(methods));
    for (unsigned i = 0; i < CG_RECOVERY_METHODS; i++) {
        out[i].context = recovery;
    }
}
