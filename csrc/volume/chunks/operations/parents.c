// SPDX-License-Identifier: BSD-3-Clause
#include "volume/chunks/operations/parents.h"

#include <errno.h>
#include <stdlib.h>

#include "volume/chunks/operations/witness.h"

#define ORIGINS_MAX 16384U // 64 MiB

// ---- Which parent has which block

static void on_origin(struct vol_transfer *transfer) {
    struct vol_origin *origin = CG_CONTAINER_OF(transfer, struct vol_origin, transfer);
    struct cg_volume *volume = transfer->volume;
    struct cg_list ready;
    cg_list_init(&ready);
    cg_list_splice_back(&ready, &origin->waiters);
    int error = transfer->error;
    if (error != 0) {
        vol_origin_free(volume, origin);
    } else {
        origin->known = true;
        cg_list_push_back(&volume->ancestry.origins, &origin->node);
        volume->ancestry.origin_count++;
    }
    while (!cg_list_empty(&ready)) {
        struct vol_transfer *waiting = CG_CONTAINER_OF(ready.next, struct vol_transfer, node);
        // The question had the time of who asked first.
        bool has_time = cg_reactor_now(volume->reactor) < waiting->deadline_ns;
        if (error != 0 && !(error == -ETIMEDOUT && has_time)) {
            vol_transfer_fail(waiting, error);
        } else {
            vol_transfer_advance(waiting);
        }
    }
    vol_question_end(volume);
}

// For `transfer`, and for who comes meanwhile.
static struct vol_origin *begin_origin(const struct vol_transfer *transfer,
                                       struct vol_segment *segment, uint32_t chunk) {
    struct cg_volume *volume = segment->volume;
    while (volume->ancestry.origin_count >= ORIGINS_MAX) {
        vol_origin_free(volume,
                        CG_CONTAINER_OF(volume->ancestry.origins.next, struct vol_origin, node));
    }
    struct vol_origin *origin = calloc(1, sizeof(*origin));
    if (origin == NULL) {
        return NULL;
    }
    cg_list_init(&origin->node);
    cg_list_init(&origin->waiters);
    origin->segment = segment;
    origin->chunk = chunk;
    origin->pointer = &segment->parents->origins[chunk];
    *origin->pointer = origin;
    origin->own = volume->exclusive;
    origin->asks_own = origin->own && segment->state == VOL_SEGMENT_READY;
    CG_LIST_FOREACH (node, &volume->sending.unsettled) {
        vol_parents_changing(CG_CONTAINER_OF(node, struct vol_request, unsettled));
    }
    origin->transfer = (struct vol_transfer){
        .volume = volume,
        .deadline_ns = transfer->deadline_ns,
        .view = transfer->view,
        .length = segment->parents->count + (origin->asks_own ? 1 : 0),
        .kind = VOL_ORIGIN,
        .done = on_origin,
    };
    return origin;
}

// Whether it is known which parent has which block. False: the transfer waits, or has failed.
static bool origin_known(struct vol_transfer *transfer, struct vol_segment *segment,
                         uint32_t chunk) {
    struct cg_volume *volume = segment->volume;
    struct vol_origin *origin = segment->parents->origins[chunk];
    if (origin != NULL && origin->known && !origin->own && volume->exclusive) {
        vol_origin_free(volume, origin); // of a time when somebody else could write
        origin = NULL;
    }
    if (origin != NULL && origin->known) {
        return true;
    }
    bool begins = origin == NULL;
    if (begins) {
        origin = begin_origin(transfer, segment, chunk);
        if (origin == NULL) {
            transfer->error = -ENOMEM;
            return false;
        }
    }
    vol_transfer_wait(transfer, &origin->waiters, false);
    if (begins) {
        vol_question_begin(volume);
        vol_transfer_start(&origin->transfer);
    }
    return false;
}

bool vol_origin_ask(struct vol_transfer *transfer) {
    struct vol_origin *origin = CG_CONTAINER_OF(transfer, struct vol_origin, transfer);
    struct vol_segment *segment = origin->segment;
    const struct cg_volume *volume = segment->volume;
    const struct vol_parents *parents = segment->parents;
    const struct vol_parent *parent =
        transfer->cursor < parents->count ? &parents->parent[transfer->cursor] : NULL;
    const struct cg_piece piece = {
        .chunk_index = segment->index * volume->chunks_per_segment + origin->chunk,
        .length = (uint32_t)volume->layout.chunk_size,
    };
    return vol_transfer_request(transfer, &piece, segment, parent);
}

// The number of the parent that has the block; VOL_ORIGIN_NOWHERE: none, or, unless the volume's
// own chunk is known to lack it (`missing`), that one.
static uint8_t parent_of(const struct vol_origin *origin, uint32_t block, bool missing) {
    uint8_t place = origin->place[block];
    return missing || (place & VOL_ORIGIN_OWN) == 0 ? place & (uint8_t)~VOL_ORIGIN_OWN
                                                    : VOL_ORIGIN_NOWHERE;
}

// The bytes from `offset` in the chunk on, at most `length`, of which that is the same.
static uint32_t same_parent(const struct vol_origin *origin, uint32_t offset, uint64_t length,
                            bool missing, uint8_t *parent) {
    uint32_t block = offset / VOL_BLOCK;
    uint64_t found = VOL_BLOCK - offset % VOL_BLOCK;
    *parent = parent_of(origin, block, missing);
    while (found < length && parent_of(origin, ++block, missing) == *parent) {
        found += VOL_BLOCK;
    }
    return (uint32_t)(found < length ? found : length);
}

uint32_t vol_parents_split(const struct vol_segment *segment, const struct cg_piece *piece,
                           const struct vol_parent **parent) {
    const struct vol_parents *parents = segment->parents;
    const struct vol_origin *origin =
        parents->origins[piece->chunk_index % segment->volume->chunks_per_segment];
    *parent = NULL;
    if (parents->unsure || origin == NULL || !origin->known || !origin->own) {
        return piece->length;
    }
    uint8_t number;
    uint32_t length = same_parent(origin, piece->chunk_offset, piece->length, false, &number);
    // Where nobody has anything the volume's own chunk says so, if the volume is still ours.
    *parent = number != VOL_ORIGIN_NOWHERE ? &parents->parent[number - 1] : NULL;
    return length;
}

// ---- Reading

bool vol_parents_pass(struct vol_transfer *transfer, const struct cg_piece *piece,
                      struct vol_segment *segment) {
    const struct cg_volume *volume = segment->volume;
    const struct vol_parents *parents = segment->parents;
    uint32_t chunk = (uint32_t)(piece->chunk_index % volume->chunks_per_segment);
    if (!vol_parents_stay(volume)) {
        vol_transfer_wait(transfer, &transfer->volume->sending.unsure, false);
        return false;
    }
    bool maps = parents->count > 1 || volume->exclusive;
    if (maps && !origin_known(transfer, segment, chunk)) {
        return false;
    }
    struct cg_piece part = *piece;
    uint8_t parent = 1;
    if (maps) {
        part.length =
            same_parent(parents->origins[chunk], piece->chunk_offset, piece->length, true, &parent);
    }
    if (parent == VOL_ORIGIN_NOWHERE && !transfer->missing && !vol_witness_admit(transfer)) {
        return false;
    }
    if (parent == VOL_ORIGIN_NOWHERE) {
        vol_transfer_pass_hole(transfer, part.length);
        return true;
    }
    return vol_transfer_request(transfer, &part, segment, &parents->parent[parent - 1]);
}
