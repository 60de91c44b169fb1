// SPDX-License-Identifier: BSD-3-Clause
//
// ScanChunks: GetBlockStatus for a list of chunks of one volume.
//
// The first chunk takes the path of any read, which proves that this replica led after the request
// arrived. From then on, the chunk table answers for the chunks that do not exist. Each other chunk
// is a lookup on that same path. The reply ends before the first lookup that fails or that exceeds
// the request's share of the disk, and the client asks again for the rest.
#include <stdlib.h>
#include <string.h>

#include "chunkserver/service/state.h"
#include "rpc/chunk_scan.h"

// Lookups of one request that may wait for a disk that has no other work.
#define WAITING_MAX 8U

struct scan;

struct lookup {
    struct scan *scan;
    uint32_t position; // in the request's list
    bool loads;        // the chunk was not in memory
    uint8_t answer;    // enum cg_scan_answer
    uint8_t blocks[CG_BLOCKMAP_BYTES];
};

struct scan {
    struct cg_server_request *request;
    const uint8_t *list;
    uint32_t end;   // the chunks before this position are answered
    uint32_t users; // lookups in progress, and the function that starts them
    uint32_t lookup_count;
    struct cg_read_result first; // without its pointers
    struct lookup lookups[CG_SCAN_LOOKUPS_MAX];
    uint8_t reply[CG_SCAN_REPLY_MAX];
};

static uint32_t scan_encode(struct scan *scan) {
    uint32_t length = 0;
    uint32_t next = 0;
    for (uint32_t position = 0; position < scan->end; position++) {
        if (next == scan->lookup_count || scan->lookups[next].position != position) {
            scan->reply[length++] = CG_SCAN_NONE;
            continue;
        }
        const struct lookup *lookup = &scan->lookups[next++];
        scan->reply[length] = lookup->answer;
        memcpy(scan->reply + length + 1, lookup->blocks, cg_scan_answer_size(lookup->answer) - 1);
        length += cg_scan_answer_size(lookup->answer);
    }
    return length;
}

static void scan_put(struct scan *scan) {
    struct cg_server_request *request = scan->request;
    if (--scan->users > 0) {
        return;
    }
    if (cg_service_refused(request, &scan->first)) {
        free(scan);
    } else if (scan->end == 0) {
        cg_service_answer(request, scan->first.status, scan->first.index);
        free(scan);
    } else {
        struct iovec data = {scan->reply, scan_encode(scan)};
        cg_service_end(request, CG_STATUS(SUCCESS));
        cg_service_reply(request, CG_STATUS(SUCCESS), scan->first.index, &data, free, scan);
    }
}

// A scan passes over every chunk once, and must not displace those that clients work on.
static void lookup_cool(const struct lookup *lookup) {
    const struct scan *scan = lookup->scan;
    uint64_t id = cg_scan_item_get(scan->list, lookup->position).chunk_id;
    struct cg_chunk *chunk = cg_chunk_find(cg_call_of(scan->request)->copyset, id);
    if (chunk != NULL && chunk->state == CG_CHUNK_READY && chunk->refs == 1 &&
        !cg_list_linked(&chunk->dirty) && !chunk->flushing) {
        cg_chunk_cool(chunk);
    }
}

static void lookup_take(struct lookup *lookup, const uint8_t *blocks) {
    uint32_t count = cg_call_of(lookup->scan->request)->request.size / CG_BLOCK_SIZE;
    if (cg_blockmap_run(blocks, 0, count) == count) {
        lookup->answer = cg_blockmap_test(blocks, 0) ? CG_SCAN_ALL : CG_SCAN_NONE;
    } else {
        lookup->answer = CG_SCAN_SOME;
        memcpy(lookup->blocks, blocks, CG_BLOCKMAP_BYTES);
    }
}

static void scan_rest(struct scan *scan);

static void lookup_done(void *user, const struct cg_read_result *result) {
    struct lookup *lookup = user;
    struct scan *scan = lookup->scan;
    if (result->status == CG_STATUS(SUCCESS)) {
        lookup_take(lookup, result->blocks);
        if (lookup->loads) {
            lookup_cool(lookup);
        }
    } else if (result->status != CG_STATUS(CHUNK_NOTEXIST) && lookup->position < scan->end) {
        scan->end = lookup->position;
    }
    if (lookup->position == 0) {
        scan->first = (struct cg_read_result){
            .status = result->status, .index = result->index, .leader = result->leader};
        scan_rest(scan);
    }
    scan_put(scan);
}

static void lookup_start(struct scan *scan, uint32_t position) {
    struct cg_scan_item item = cg_scan_item_get(scan->list, position);
    struct cg_query query = cg_service_query(scan->request, CG_READ_STATUS);
    struct lookup *lookup = &scan->lookups[scan->lookup_count++];
    lookup->scan = scan;
    lookup->position = position;
    lookup->loads = cg_chunk_find(query.copyset, item.chunk_id) == NULL;
    lookup->answer = CG_SCAN_NONE;
    query.chunk_id = item.chunk_id;
    query.place = cg_place_of_offset(item.volume_offset);
    query.done = lookup_done;
    query.user = lookup;
    scan->users++;
    cg_store_read(cg_service_of(scan->request)->store, &query);
}

// Client IO goes first: while the disk has other work, only one lookup waits for it.
static bool scan_may_look_up(const struct scan *scan) {
    uint32_t waiting = scan->users - 1; // the first lookup has its result
    return scan->lookup_count < CG_SCAN_LOOKUPS_MAX && waiting < WAITING_MAX &&
           (waiting == 0 || !cg_ops_busy(cg_service_of(scan->request)->store, scan->users));
}

static void scan_rest(struct scan *scan) {
    struct cg_copyset *copyset = cg_call_of(scan->request)->copyset;
    for (uint32_t position = 1; position < scan->end; position++) {
        if (cg_copyset_lacks_chunk(copyset, cg_scan_item_get(scan->list, position).chunk_id)) {
            continue;
        }
        if (scan_may_look_up(scan)) {
            lookup_start(scan, position);
        } else {
            scan->end = position;
        }
    }
}

static void scan_start(struct cg_server_request *request) {
    struct scan *scan = malloc(sizeof(*scan));
    if (scan == NULL) {
        cg_service_answer(request, CG_STATUS(OVERLOAD), UINT64_MAX);
        return;
    }
    scan->request = request;
    scan->list = request->buffer->data + request->buffer_offset;
    scan->end = request->attachment_length / CG_SCAN_ITEM_SIZE;
    scan->users = 0;
    scan->lookup_count = 0;
    lookup_start(scan, 0);
}

static bool scan_is_valid(struct cg_server_request *request) {
    const struct cg_chunk_request *r = &cg_call_of(request)->request;
    const struct cg_service *service = cg_service_of(request);
    uint32_t count = request->attachment_length / CG_SCAN_ITEM_SIZE;
    if (count == 0 || count > CG_SCAN_CHUNKS_MAX ||
        request->attachment_length % CG_SCAN_ITEM_SIZE != 0 ||
        r->size != cg_store_chunk_size(service->store)) {
        return false;
    }
    const uint8_t *list = request->buffer->data + request->buffer_offset;
    for (uint32_t i = 0; i < count; i++) {
        if (!cg_service_offset_is_valid(service, cg_scan_item_get(list, i).volume_offset)) {
            return false;
        }
    }
    return true;
}

void cg_service_scan(struct cg_server_request *request) {
    if (!cg_service_begin(request, CG_OP_TYPE(BLOCK_STATUS), false)) {
        return;
    }
    cg_service_of(request)->stats.others++;
    if (scan_is_valid(request)) {
        cg_service_seal(request, scan_start);
    } else {
        cg_service_answer(request, CG_STATUS(INVALID_REQUEST), UINT64_MAX);
    }
}
