// SPDX-License-Identifier: BSD-3-Clause
//
// Giving blocks to replicas that lack them, at a common pace. What is said of a chunk, and its
// blocks, are as they are applied here at some moment after the request came, checked against their
// CRCs.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/recovery/state.h"

#define WAITING_MAX 256U // requests for blocks; more are to come later

struct cg_parcel *cg_parcel_make(size_t length, struct cg_buffer *buffer) {
    struct cg_parcel *parcel = malloc(sizeof(*parcel) + length);
    if (parcel != NULL) {
        parcel->buffer = buffer != NULL ? cg_buffer_ref(buffer) : NULL;
    }
    return parcel;
}

static void parcel_release(void *argument) {
    struct cg_parcel *parcel = argument;
    cg_buffer_unref(parcel->buffer);
    free(parcel);
}

void cg_serve_answer_bytes(struct cg_server_request *request, const copygate_CopyReply *reply,
                           const struct iovec *iov, int iovcnt, struct cg_parcel *parcel) {
    cg_server_reply(request, copygate_CopyReply_fields, reply, iov, iovcnt, parcel_release, parcel);
}

// A request for blocks, in its scratch space.
struct blocks {
    uint64_t group;
    uint64_t chunk_id;
    uint64_t index;
    uint32_t first;
    uint32_t count;
    uint64_t snapshot;
    uint64_t wanted; // bit i: block `first` + i
    uint64_t since;  // 0: not given
    uint64_t member;
    bool versions;
    bool with_versions;
    bool sparse;
    enum cg_urgency urgency;
};
_Static_assert(sizeof(struct blocks) <= CG_SERVER_SCRATCH, "it fits into the scratch");

static struct blocks *blocks_of(struct cg_server_request *request) {
    return (struct blocks *)(void *)request->scratch;
}

void cg_serve_describe(const struct cg_chunk *chunk, uint64_t sn, struct cg_chunk_info *out) {
    out->id = chunk->id;
    out->sn = sn;
    out->file_id = chunk->file_id;
    out->place = chunk->place;
    out->born = chunk->versions.born;
    out->versions = chunk->versions.used > 0;
    out->applied_index = chunk->applied_index;
    memcpy(out->allocated, chunk->slot->allocated, sizeof(out->allocated));
    out->zeros = 0;
    for (uint32_t block = 0; block < CG_BLOCKMAP_BLOCKS; block++) {
        out->zeros +=
            chunk->slot->crc[block] == CG_ZERO_BLOCK_CRC && cg_blockmap_test(out->allocated, block);
    }
}

static void answer_record(struct cg_server_request *request, const struct cg_chunk *chunk,
                          uint64_t sn) {
    struct cg_parcel *parcel = cg_parcel_make(CG_CHUNK_INFO_SIZE, NULL);
    if (parcel == NULL) {
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    struct cg_chunk_info info;
    cg_serve_describe(chunk, sn, &info);
    cg_chunk_info_encode(&info, parcel->bytes);
    copygate_CopyReply reply = {.status = CG_REPLY(OK),
                                .places_count = 1,
                                .places = {info.place},
                                .born_count = 1,
                                .born = {cg_born_encode(&info)},
                                .zeros_count = 1,
                                .zeros = {info.zeros}};
    struct iovec iov = {parcel->bytes, CG_CHUNK_INFO_SIZE};
    cg_serve_answer_bytes(request, &reply, &iov, 1, parcel);
}

// Whether the block is no hole, and the checksum that it has to have.
static bool has_data(const struct cg_chunk *chunk, uint32_t block, uint64_t snapshot,
                     uint32_t *crc) {
    if (snapshot != 0) {
        struct cg_version_found found = cg_versions_find(&chunk->versions, block, snapshot);
        *crc = found.crc;
        if (found.view != CG_VIEW_PRESENT) {
            return found.view == CG_VIEW_OLD;
        }
    }
    *crc = chunk->slot->crc[block];
    return cg_blockmap_test(chunk->slot->allocated, block);
}

// Other data can have the checksum of zeros.
static bool is_zeros(const uint8_t *data, uint32_t crc) {
    return crc == CG_ZERO_BLOCK_CRC &&
           (CG_DEFECT(ZEROS_BY_CHECKSUM) ||
            (data[0] == 0 && !memcmp(data, data + 1, CG_BLOCK_SIZE - 1)));
}

// The requested blocks that are allocated, hold zeros and take no space, as after a clone's trim.
// Only the file system can tell them from preallocated blocks.
static uint64_t find_sparse(const struct blocks *blocks, struct cg_chunk *chunk,
                            const uint8_t *data) {
    const struct cg_store *store = chunk->copyset->store;
    uint64_t shown = blocks->snapshot != 0 ? blocks->snapshot : CG_SHOWS_PRESENT;
    uint64_t sparse = 0, holes = 0;
    uint8_t looked_at = CG_REGIONS_MAX; // the region that `holes` describes
    for (uint32_t at = 0; at < blocks->count; at++) {
        uint32_t crc;
        if (!(blocks->wanted >> at & 1U) ||
            !has_data(chunk, blocks->first + at, blocks->snapshot, &crc) ||
            !is_zeros(data + (size_t)at * CG_BLOCK_SIZE, crc)) {
            continue;
        }
        uint8_t region = cg_versions_find(&chunk->versions, blocks->first + at, shown).region;
        if (region != looked_at) {
            uint64_t offset = cg_region_offset(store->format.chunk_size, region, blocks->first);
            holes = cg_chunk_open(chunk, false) != 0 || CG_DEFECT(ZEROS_BY_CHECKSUM)
                        ? UINT64_MAX
                        : store->disk->ops->holes(store->disk, chunk->file->handle, offset,
                                                  blocks->count);
            looked_at = region;
        }
        sparse |= holes & UINT64_C(1) << at;
    }
    return CG_DEFECT(SPARSE_COPIED_AS_DATA) ? 0 : sparse;
}

static void answer_versions(struct cg_server_request *request, const struct cg_chunk *chunk) {
    const struct blocks *blocks = blocks_of(request);
    size_t length = cg_versions_part_size(&chunk->versions, blocks->first, blocks->count);
    struct cg_parcel *parcel = cg_parcel_make(length, NULL);
    if (parcel == NULL) {
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    cg_versions_encode_part(&chunk->versions, blocks->first, blocks->count, parcel->bytes);
    copygate_CopyReply reply = {.status = CG_REPLY(OK)};
    struct iovec iov = {parcel->bytes, length};
    cg_serve_answer_bytes(request, &reply, &iov, length > 0, parcel);
}

// The CRC-32C of an encoded head of `size` bytes and the blocks that follow it.
static uint32_t answer_crc(const struct cg_blocks_head *head, const uint8_t *encoded,
                           uint32_t size) {
    uint32_t crc = cg_crc32c(0, encoded, size);
    for (uint64_t left = head->mask; left != 0; left &= left - 1) {
        crc = cg_crc32c_append_block(crc, head->crc[__builtin_ctzll(left)]);
    }
    return crc;
}

// See `unchanged` in recovery.proto. 0: the record of changes does not prove it.
static uint64_t unchanged_version(const struct blocks *blocks, const struct cg_chunk *chunk) {
    uint64_t shown = blocks->snapshot != 0 ? blocks->snapshot : CG_SHOWS_PRESENT;
    uint8_t region = cg_versions_find(&chunk->versions, blocks->first, shown).region;
    uint64_t first, end;
    uint32_t kept;
    if (blocks->since == 0 ||
        !cg_versions_shown(&chunk->versions, blocks->first, region, &first, &end) ||
        !cg_changes_of_chunk(&chunk->copyset->changes, chunk->id, blocks->since, blocks->first, 1,
                             &kept)) {
        return 0;
    }
    first = first != 0 ? first : 1;
    return kept == CG_UNCHANGED || first <= kept || CG_DEFECT(RESCUED_BY_CHECKSUM) ? first : 0;
}

// `data` NULL: the block, one alone, is damaged.
static void answer_blocks(struct cg_server_request *request, struct cg_chunk *chunk,
                          const uint8_t *data, struct cg_buffer *buffer) {
    const struct blocks *blocks = blocks_of(request);
    struct cg_blocks_head head = {0};
    uint32_t size = cg_blocks_head_size(blocks->count);
    size_t records = blocks->with_versions && data != NULL
                         ? cg_versions_part_size(&chunk->versions, blocks->first, blocks->count)
                         : 0;
    struct cg_parcel *parcel = cg_parcel_make(size + records, buffer);
    if (parcel == NULL) {
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    struct iovec iov[1 + CG_ANSWER_BLOCKS_MAX / 2 + 1] = {{parcel->bytes, size}};
    int count = 1;
    uint64_t sparse = blocks->sparse && data != NULL ? find_sparse(blocks, chunk, data) : 0;
    for (uint32_t at = 0; at < blocks->count; at++) {
        if (!((blocks->wanted & ~sparse) >> at & 1U) ||
            !has_data(chunk, blocks->first + at, blocks->snapshot, &head.crc[at])) {
            continue;
        }
        bool follows = at > 0 && (head.mask >> (at - 1) & 1U) != 0;
        head.mask |= UINT64_C(1) << at;
        if (data != NULL && follows) {
            iov[count - 1].iov_len += CG_BLOCK_SIZE;
        } else if (data != NULL) {
            // The bytes are only read from here on.
            iov[count++] = (struct iovec){(void *)(uintptr_t)(data + (size_t)at * CG_BLOCK_SIZE),
                                          CG_BLOCK_SIZE};
        }
    }
    cg_blocks_head_encode(&head, blocks->count, parcel->bytes);
    if (records > 0) {
        cg_versions_encode_part(&chunk->versions, blocks->first, blocks->count,
                                parcel->bytes + size);
        iov[count++] = (struct iovec){parcel->bytes + size, records};
    } else if (request->checksums && data != NULL) {
        request->has_reply_crc = true;
        request->reply_crc = answer_crc(&head, parcel->bytes, size);
    }
    copygate_CopyReply reply = {
        .status = data != NULL ? CG_REPLY(OK) : CG_REPLY(DAMAGED),
        .has_torn = true,
        .torn = !cg_copyset_recovered(chunk->copyset),
        .has_versioned = chunk->versions.used > 0,
        .versioned = chunk->versions.used > 0,
        .has_sparse = sparse != 0,
        .sparse = sparse,
    };
    if (records > 0 && blocks->since != 0 &&
        cg_changes_of_chunk(&chunk->copyset->changes, chunk->id, blocks->since, blocks->first,
                            blocks->count, reply.kept)) {
        reply.kept_count = (pb_size_t)blocks->count;
    }
    reply.unchanged = data == NULL ? unchanged_version(blocks, chunk) : 0;
    reply.has_unchanged = reply.unchanged != 0;
    uint64_t bytes = (uint64_t)__builtin_popcountll(head.mask) * CG_BLOCK_SIZE;
    cg_recovery_of(request)->stats.sent_bytes += bytes;
    struct cg_snapshot_send *send =
        cg_snapshot_send_to(cg_recovery_of(request), chunk->copyset, blocks->member);
    if (send != NULL) {
        send->sent_bytes += size + bytes;
    }
    cg_recovery_charge(cg_recovery_of(request), cg_pace_rest(bytes), blocks->urgency);
    cg_serve_answer_bytes(request, &reply, iov, count, parcel);
}

static void blocks_read(void *user, const struct cg_read_result *result) {
    struct cg_server_request *request = user;
    struct cg_recovery *recovery = cg_recovery_of(request);
    const struct blocks *blocks = blocks_of(request);
    struct cg_copyset *copyset = cg_copyset_of_group(recovery->store, blocks->group);
    struct cg_chunk *chunk = copyset != NULL ? cg_chunk_find(copyset, blocks->chunk_id) : NULL;
    bool in_memory = chunk != NULL && chunk->state == CG_CHUNK_READY && chunk->exists;
    switch (result->status) {
    case CG_STATUS(SUCCESS):
        if (!in_memory) {
            cg_replica_answer(request, CG_REPLY(LATER));
        } else if (blocks->count == 0) {
            answer_record(request, chunk, result->sn);
        } else if (blocks->versions) {
            answer_versions(request, chunk);
        } else {
            answer_blocks(request, chunk, result->data, result->buffer);
        }
        break;
    case CG_STATUS(CHUNK_NOTEXIST):
        cg_replica_answer(request, CG_REPLY(NO_CHUNK));
        break;
    case CG_STATUS(CRC_FAIL):
        if (blocks->count == 1 && in_memory) {
            answer_blocks(request, chunk, NULL, NULL);
        } else {
            cg_replica_answer(request, CG_REPLY(DAMAGED));
        }
        break;
    default:
        cg_replica_answer(request, CG_REPLY(LATER));
        break;
    }
    recovery->reads--; // not before it is charged: it would pass for a client's
    cg_recovery_ended(recovery);
}

static void read_blocks(struct cg_server_request *request) {
    struct cg_recovery *recovery = cg_recovery_of(request);
    const struct blocks *blocks = blocks_of(request);
    struct cg_copyset *copyset = cg_copyset_of_group(recovery->store, blocks->group);
    if (copyset == NULL) {
        cg_replica_answer(request, CG_REPLY(UNKNOWN));
        return;
    }
    if (cg_copyset_applied(copyset) < blocks->index) {
        cg_replica_answer(request,
                          CG_REPLY(LATER)); // while it waited another replica took the place
        return;
    }
    struct cg_query query = {
        .kind = CG_READ_DATA,
        .copyset = copyset,
        .chunk_id = blocks->chunk_id,
        .snapshot = blocks->snapshot,
        .offset = blocks->first * CG_BLOCK_SIZE,
        .size = blocks->versions ? 0 : blocks->count * CG_BLOCK_SIZE,
        .local = true,
        .torn = true,
        .done = blocks_read,
        .user = request,
    };
    recovery->reads++;
    cg_store_read(recovery->store, &query);
}

void cg_serve_pump(struct cg_recovery *recovery) {
    struct cg_reactor *reactor = recovery->store->reactor;
    while (!cg_list_empty(&recovery->serving)) {
        uint64_t now = cg_reactor_now(reactor);
        struct cg_server_request *request =
            CG_CONTAINER_OF(recovery->serving.next, struct cg_server_request, node);
        enum cg_urgency urgency = blocks_of(request)->urgency;
        uint64_t wait = recovery->stopped ? 0 : cg_pace_pause(&recovery->pace, urgency, now);
        if (wait > 0) {
            // The tick looks again, should there be no memory for the timer.
            cg_timer_arm(reactor, &recovery->serve_timer, now + wait);
            return;
        }
        cg_list_remove(&request->node);
        recovery->serving_count--;
        if (recovery->stopped) {
            cg_replica_answer(request, CG_REPLY(LATER));
            continue;
        }
        cg_recovery_charge(recovery, CG_PACE_PIECE_BYTES, urgency);
        read_blocks(request);
    }
}

void cg_serve_timer(struct cg_timer *timer) {
    cg_serve_pump(CG_CONTAINER_OF(timer, struct cg_recovery, serve_timer));
}

void cg_serve_blocks(struct cg_recovery *recovery, struct cg_copyset *copyset,
                     struct cg_server_request *request, const copygate_CopyRequest *asked) {
    uint32_t blocks = recovery->store->format.chunk_size / CG_BLOCK_SIZE;
    if (asked->first > blocks || asked->count > CG_ANSWER_BLOCKS_MAX ||
        asked->count > blocks - asked->first) {
        cg_server_reply_error(request, CG_RPC_EREQUEST, "the requested block range is invalid");
        return;
    }
    // A page of chunks may take longer than a member may be silent.
    struct cg_snapshot_send *send =
        cg_snapshot_send_of(recovery, copyset, asked->copying, asked->from);
    if (send != NULL) {
        send->heard_ns = cg_reactor_now(recovery->store->reactor);
        send->reached = asked->chunk_id > send->reached ? asked->chunk_id : send->reached;
    } else if (asked->has_copying) {
        // This store may have been opened again since, and have applied less than it had then.
        cg_replica_answer(request, CG_REPLY(UNKNOWN));
        return;
    }
    if (cg_copyset_incomplete(copyset) || cg_copyset_applied(copyset) < asked->index ||
        recovery->serving_count >= WAITING_MAX) {
        cg_replica_answer(request, CG_REPLY(LATER));
        return;
    }
    *blocks_of(request) = (struct blocks){
        .group = copyset->group,
        .chunk_id = asked->chunk_id,
        .index = asked->index,
        .first = asked->first,
        .count = asked->count,
        .snapshot = asked->snapshot,
        .wanted = asked->has_wanted ? asked->wanted : UINT64_MAX,
        .since = asked->since,
        .member = asked->from,
        .versions = asked->versions,
        .with_versions = asked->with_versions,
        .sparse = asked->sparse,
        .urgency = asked->urgency < CG_URGENCY_HURRIES ? (enum cg_urgency)asked->urgency
                                                       : CG_URGENCY_HURRIES,
    };
    if (blocks_of(request)->urgency == CG_URGENCY_HURRIES) {
        cg_list_push_front(&recovery->serving, &request->node);
    } else {
        cg_list_push_back(&recovery->serving, &request->node);
    }
    recovery->serving_count++;
    cg_serve_pump(recovery);
}
