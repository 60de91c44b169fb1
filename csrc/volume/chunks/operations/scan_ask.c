// SPDX-License-Identifier: BSD-3-Clause
//
// The requests of a scan. The queries for one copyset and one volume form a group, which has one
// ScanChunks request in progress. If the chunkserver lacks that call, the group's queries become
// concurrent GetBlockStatus requests. Both are routed and retried by request.c.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "base/varint.h"
#include "rpc/chunk_scan.h"
#include "volume/chunks/operations/parents.h"
#include "volume/chunks/operations/scan.h"

// Requests in progress. A scan also leaves half of the volume's requests to other IO.
#define ASKS_MAX 64U

struct vol_scan_group {
    struct cg_list node; // vol_scan.ready
    uint32_t next;       // the first query that is neither answered nor being asked
    uint32_t end;
    uint32_t batch; // the most queries in a request
};

struct vol_scan_ask {
    struct cg_list node; // vol_scan.asks
    struct vol_scan_group *group;
    struct vol_request *request;
    struct vol_parent parent;
    uint32_t first; // queries
    uint32_t count;
    uint8_t attachments[]; // of ScanChunks: the request's, then the reply's
};

// ---- Groups

static int compare(uint64_t left, uint64_t right) {
    return left < right ? -1 : left > right;
}

static int compare_groups(const struct vol_scan_query *left, const struct vol_scan_query *right) {
    int order = compare((uintptr_t)left->copyset, (uintptr_t)right->copyset);
    order = order != 0 ? order : compare(left->file_id, right->file_id);
    return order != 0 ? order : compare(left->snapshot, right->snapshot);
}

static int compare_queries(const void *a, const void *b) {
    const struct vol_scan_query *left = a;
    const struct vol_scan_query *right = b;
    int order = compare_groups(left, right);
    return order != 0 ? order : compare(left->chunk, right->chunk);
}

int vol_scan_group(struct vol_scan *scan) {
    const struct vol_scan_query *queries = scan->queries;
    if (scan->query_count == 0) {
        return 0;
    }
    qsort(scan->queries, scan->query_count, sizeof(*queries), compare_queries);
    uint32_t count = 1;
    for (uint32_t i = 1; i < scan->query_count; i++) {
        count += compare_groups(&queries[i - 1], &queries[i]) != 0;
    }
    scan->groups = calloc(count, sizeof(*scan->groups));
    if (scan->groups == NULL) {
        return -ENOMEM;
    }
    struct vol_scan_group *group = scan->groups;
    for (uint32_t i = 0; i < scan->query_count; group++) {
        group->next = i;
        group->batch = queries[i].copyset->pool == VOL_SOURCE_POOL ? 1 : CG_SCAN_CHUNKS_MAX;
        while (i < scan->query_count && compare_groups(&queries[group->next], &queries[i]) == 0) {
            i++;
        }
        group->end = i;
        cg_list_init(&group->node);
        cg_list_push_back(&scan->ready, &group->node);
    }
    return 0;
}

static void group_line_up(struct vol_scan *scan, struct vol_scan_group *group) {
    if (group->next < group->end) {
        cg_list_push_back(&scan->ready, &group->node);
    }
}

// ---- Sending

static uint64_t chunk_start(const struct vol_scan *scan, const struct vol_scan_query *query) {
    return scan->chunks[query->chunk].index * scan->transfer->volume->layout.chunk_size;
}

static void request_fill(struct vol_scan *scan, struct vol_scan_ask *ask) {
    struct vol_transfer *transfer = scan->transfer;
    const struct vol_scan_query *queries = &scan->queries[ask->first];
    struct cg_piece piece;
    cg_split_next(&transfer->volume->layout, transfer->offset, transfer->length, UINT32_MAX,
                  &piece);
    if (piece.length < transfer->length) {
        piece = (struct cg_piece){.length = (uint32_t)transfer->volume->layout.chunk_size};
    }
    ask->parent = (struct vol_parent){.file_id = queries->file_id, .snapshot = queries->snapshot};
    struct vol_request *request = ask->request;
    request->transfer = transfer;
    request->segment = scan->segment;
    request->parent = queries->snapshot != 0 ? &ask->parent : NULL;
    request->copyset = queries->copyset;
    request->chunk_id = queries->chunk_id;
    request->chunk_offset = piece.chunk_offset;
    request->length = piece.length;
    request->segment_offset = chunk_start(scan, queries) + piece.chunk_offset;
    request->kind = VOL_BLOCK_STATUS;
    request->iovcnt = 0;
    request->iov_heap = NULL;
    request->ask = ask;
    request->done = scan->request_done;
    request->bulk = ask->count > 1;
    if (!request->bulk) {
        return;
    }
    for (uint32_t i = 0; i < ask->count; i++) {
        struct cg_scan_item item = {queries[i].chunk_id, chunk_start(scan, &queries[i])};
        cg_scan_item_put(ask->attachments, i, item);
    }
    size_t listed = (size_t)ask->count * CG_SCAN_ITEM_SIZE;
    request->iov[0] = (struct iovec){ask->attachments, listed};
    request->iov[1] = (struct iovec){ask->attachments + listed, CG_SCAN_REPLY_MAX};
}

bool vol_scan_send(struct vol_scan *scan) {
    struct vol_transfer *transfer = scan->transfer;
    struct vol_sending *sending = &transfer->volume->sending;
    assert(scan->ask_count > 0 || !cg_list_empty(&scan->ready));
    bool has_request = !cg_list_empty(&sending->free);
    if (scan->ask_count == 0 && !has_request) {
        vol_transfer_wait(transfer, &sending->queue, true);
    }
    if (!has_request || cg_list_empty(&scan->ready) || scan->ask_count >= ASKS_MAX ||
        2 * scan->ask_count >= sending->inflight_max) {
        return false;
    }
    struct vol_scan_group *group = CG_CONTAINER_OF(scan->ready.next, struct vol_scan_group, node);
    uint32_t count = group->end - group->next;
    count = count < group->batch ? count : group->batch;
    size_t attachments = count > 1 ? (size_t)count * CG_SCAN_ITEM_SIZE + CG_SCAN_REPLY_MAX : 0;
    struct vol_scan_ask *ask = malloc(sizeof(*ask) + attachments);
    if (ask == NULL) {
        transfer->error = -ENOMEM;
        return false;
    }
    ask->group = group;
    ask->request = vol_request_get(transfer->volume);
    ask->first = group->next;
    ask->count = count;
    request_fill(scan, ask);
    cg_list_remove(&group->node);
    if (count == 1) {
        group->next++;
        group_line_up(scan, group);
    }
    cg_list_init(&ask->node);
    cg_list_push_back(&scan->asks, &ask->node);
    scan->ask_count++;
    scan->segment->requests++;
    transfer->pending++;
    vol_request_start(ask->request);
    return true;
}

void vol_scan_abandon(struct vol_scan *scan) {
    struct cg_volume *volume = scan->transfer->volume;
    scan->transfer->deadline_ns = cg_reactor_now(volume->reactor);
    CG_LIST_FOREACH (node, &scan->asks) {
        vol_timer_expire(volume, &CG_CONTAINER_OF(node, struct vol_scan_ask, node)->request->timer);
    }
}

// ---- Answers

// `blocks`: NULL for none, scan->all, or a map.
static void query_answer(struct vol_scan *scan, uint32_t at, const uint8_t *blocks, int error) {
    const struct vol_scan_query *query = &scan->queries[at];
    struct vol_scan_chunk *chunk = &scan->chunks[query->chunk];
    uint8_t **map = query->snapshot != 0 ? &chunk->inherited : &chunk->own;
    assert(chunk->unanswered > 0);
    chunk->unanswered--;
    chunk->error = chunk->error != 0 ? chunk->error : error;
    if (blocks == NULL || *map == scan->all) {
        return;
    }
    if (blocks == scan->all) {
        free(*map);
        *map = scan->all;
        return;
    }
    if (*map == NULL && (*map = calloc(1, CG_BLOCKMAP_BYTES)) == NULL) {
        chunk->error = -ENOMEM;
        return;
    }
    for (uint32_t i = 0; i < CG_BLOCKMAP_BYTES; i++) {
        (*map)[i] |= blocks[i];
    }
}

// The lowest bit of a run says whether its blocks are set, and the rest is their number.
static int decode_runs(const struct vol_request *request, uint8_t blocks[CG_BLOCKMAP_BYTES]) {
    const uint8_t *at = request->runs;
    const uint8_t *end = at + request->runs_length;
    uint32_t last = (request->chunk_offset + request->length - 1) / VOL_BLOCK;
    for (uint32_t block = request->chunk_offset / VOL_BLOCK; block <= last;) {
        uint64_t run = 0;
        at = at == end ? NULL : cg_varint_get(at, end, &run);
        if (at == NULL || (run >> 1) == 0) {
            return -EIO;
        }
        uint32_t count = (run >> 1) <= last - block ? (uint32_t)(run >> 1) : last - block + 1;
        cg_blockmap_fill(blocks, block, count, (run & 1) != 0);
        block += count;
    }
    return 0;
}

static void take_single(struct vol_scan *scan, const struct vol_request *request, int result) {
    uint8_t blocks[CG_BLOCKMAP_BYTES] = {0};
    bool has_runs = result == 0 && !request->hole;
    result = has_runs ? decode_runs(request, blocks) : result;
    query_answer(scan, request->ask->first, has_runs ? blocks : NULL, result);
}

// Returns the number of queries that have their result.
static uint32_t take_bulk(struct vol_scan *scan, const struct vol_request *request, int result) {
    const struct vol_scan_ask *ask = request->ask;
    const uint8_t *at = request->iov[1].iov_base;
    uint32_t empty;
    // The scan begins its window again, because the clone no longer has parents.
    bool is_void = request->parent != NULL && !request->volume->ancestry.needed;
    uint32_t count = result == 0 && !is_void
                         ? cg_scan_reply_count(at, request->call.received_length, &empty)
                         : 0;
    if (count == 0 || count > ask->count) {
        // An error is that of the first chunk, beyond which the scan cannot get.
        for (uint32_t i = 0; i < ask->count; i++) {
            query_answer(scan, ask->first + i, NULL, result != 0 ? result : -EIO);
        }
        return ask->count;
    }
    for (uint32_t i = 0; i < count; i++, at += cg_scan_answer_size(*at)) {
        const uint8_t *blocks = *at == CG_SCAN_SOME ? at + 1 : scan->all;
        query_answer(scan, ask->first + i, *at == CG_SCAN_NONE ? NULL : blocks, 0);
    }
    return count;
}

void vol_scan_take(struct vol_scan *scan, const struct vol_request *request, int result) {
    struct vol_scan_ask *ask = request->ask;
    struct vol_scan_group *group = ask->group;
    if (!request->bulk) {
        take_single(scan, request, result);
    } else if (result == -ENOTSUP) {
        group->batch = 1;
        group_line_up(scan, group);
    } else {
        uint32_t count = take_bulk(scan, request, result);
        uint32_t batch = 2 * count + CG_SCAN_LOOKUPS_MAX; // a longer list would be sent in vain
        group->batch = batch < CG_SCAN_CHUNKS_MAX ? batch : CG_SCAN_CHUNKS_MAX;
        group->next += count;
        group_line_up(scan, group);
    }
    cg_list_remove(&ask->node);
    scan->ask_count--;
    free(ask);
}
