// SPDX-License-Identifier: BSD-3-Clause
#include "volume/chunks/map/holes.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

#include "gateway/proto/nameserver2.pb.h"
#include "volume/loop/client.h"

#define SINGLE_MAX 8U   // calls for single segments, before further reads share a page
#define PAGE       256U // allocated segments; the holes between them cost nothing

struct vol_holes {
    struct cg_volume *volume;
    struct cg_list this_round; // transfers that began before `call` did
    struct cg_list next_round;
    const struct vol_transfer *woken; // it has had its page
    bool unsupported;
    struct cg_mds_call call;
};

static void holes_begin_round(struct vol_holes *holes);

static uint64_t segment_of(const struct vol_transfer *transfer) {
    const struct cg_volume *volume = transfer->volume;
    struct cg_piece piece;
    cg_split_next(&volume->layout, transfer->offset + transfer->cursor, 1, 1, &piece);
    return piece.chunk_index / volume->chunks_per_segment;
}

static bool page_has_hole(const struct cg_mds_page *page, uint64_t index) {
    for (uint32_t i = 0; i < page->count; i++) {
        if (page->segments[i].index == index) {
            return false;
        }
    }
    return index >= page->first && index < page->end;
}

static void holes_on_page(struct cg_mds_call *call, int result) {
    struct vol_holes *holes = CG_CONTAINER_OF(call, struct vol_holes, call);
    struct vol_map *map = &holes->volume->map;
    bool answered = result == 0 && call->status == curve_mds_StatusCode_kOK;
    holes->unsupported = result == -ENOTSUP;
    while (!cg_list_empty(&holes->this_round)) {
        struct vol_transfer *transfer =
            CG_CONTAINER_OF(holes->this_round.next, struct vol_transfer, node);
        uint64_t index = segment_of(transfer);
        struct vol_hole_answer answer = {
            .first = index, .end = index + 1, .asked_ns = call->sent_ns, .woken = transfer};
        map->answer = answered && page_has_hole(&call->page, index) ? &answer : NULL;
        transfer->before_question = true;
        holes->woken = transfer;
        vol_transfer_advance(transfer);
        map->answer = NULL;
    }
    holes->woken = NULL;
    cg_mds_call_free(call);
    holes_begin_round(holes);
}

static void holes_begin_round(struct vol_holes *holes) {
    struct cg_volume *volume = holes->volume;
    struct cg_mds_call *call = &holes->call;
    if (call->active || holes->woken != NULL || cg_list_empty(&holes->next_round)) {
        return;
    }
    uint64_t first = VOL_SEGMENTS_MAX;
    CG_LIST_FOREACH (node, &holes->next_round) {
        first = MIN(first, segment_of(CG_CONTAINER_OF(node, struct vol_transfer, node)));
    }
    cg_list_splice_back(&holes->this_round, &holes->next_round);
    call->mds = &volume->client->mds;
    call->op = CG_MDS_MAP;
    call->path = volume->path;
    call->opened_id = volume->opened_id;
    call->page.first = (uint32_t)first;
    call->page.limit = PAGE;
    call->deadline_ns = cg_reactor_now(volume->reactor) + CG_MDS_PATIENCE_NS;
    call->done = holes_on_page;
    cg_mds_call_start(call);
}

bool vol_holes_wait(struct vol_transfer *transfer) {
    struct cg_volume *volume = transfer->volume;
    // A clone's read also needs the segment's parents.
    if (transfer->kind != VOL_READ || volume->map.fetches < SINGLE_MAX || !volume->native ||
        volume->exclusive || volume->ancestry.needed) {
        return false;
    }
    struct vol_holes *holes = volume->map.holes;
    if (holes == NULL) {
        holes = volume->map.holes = calloc(1, sizeof(*holes));
        if (holes == NULL) {
            return false;
        }
        holes->volume = volume;
        cg_list_init(&holes->this_round);
        cg_list_init(&holes->next_round);
    }
    if (holes->unsupported || holes->woken == transfer) {
        return false;
    }
    vol_transfer_wait(transfer, &holes->next_round, false);
    holes_begin_round(holes);
    return true;
}

void vol_holes_wake(struct cg_volume *volume) {
    struct vol_holes *holes = volume->map.holes;
    if (holes != NULL) {
        vol_transfers_resume(&holes->this_round);
        vol_transfers_resume(&holes->next_round);
    }
}

void vol_holes_stop(struct cg_volume *volume) {
    struct vol_holes *holes = volume->map.holes;
    if (holes != NULL) {
        assert(cg_list_empty(&holes->this_round) && cg_list_empty(&holes->next_round));
        cg_mds_call_cancel(&holes->call);
        cg_mds_call_free(&holes->call);
    }
}
