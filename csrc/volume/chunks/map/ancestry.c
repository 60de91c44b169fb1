// SPDX-License-Identifier: BSD-3-Clause
#include "volume/chunks/map/ancestry.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "base/log.h"
#include "volume/chunks/local/local_read.h"
#include "volume/chunks/map/preload.h"

// ---- What the metadata server says

void vol_ancestry_learn(struct cg_volume *volume, const struct cg_mds_file *file) {
    struct vol_ancestry *ancestry = &volume->ancestry;
    bool needed = file->clone && !file->complete;
    ancestry->clone = file->clone;
    // A clone's chunk may lack the rest of a block.
    volume->can.write_unaligned = volume->can.compare = volume->native && !file->clone;
    if (needed == ancestry->needed) {
        return;
    }
    ancestry->needed = needed;
    if (volume->local != NULL) {
        cg_local_reader_fill_holes(volume->local, !needed);
    }
    if (needed) {
        return;
    }
    cg_log(CG_LOG_INFO, "%s no longer depends on its parent", volume->path);
    vol_preload_restart(volume);
    for (uint32_t i = 0; i < volume->map.slots; i++) {
        struct vol_segment *segment = volume->map.segments[i];
        if (segment != NULL && segment->parents != NULL && segment->state == VOL_SEGMENT_HOLE) {
            segment->state = VOL_SEGMENT_UNKNOWN; // whoever copied the data allocated it
        }
    }
}

static int take_chunks(struct cg_volume *volume, const struct cg_mds_parent *told,
                       struct vol_chunk *chunks) {
    if (told->chunk_count != volume->chunks_per_segment ||
        volume->layout.chunk_size > (uint64_t)VOL_ORIGIN_BLOCKS * VOL_BLOCK) {
        return -EIO;
    }
    for (uint32_t i = 0; i < told->chunk_count; i++) {
        chunks[i].id = told->chunks[i].chunk_id;
        chunks[i].copyset = vol_copyset_get(volume, told->pool, told->chunks[i].copyset_id);
        if (chunks[i].copyset == NULL) {
            return -ENOMEM;
        }
    }
    return 0;
}

int vol_parents_take(struct vol_segment *segment, const struct cg_mds_call *call) {
    struct cg_volume *volume = segment->volume;
    uint32_t count = call->parent_count;
    uint32_t chunks = volume->chunks_per_segment;
    if (count == 0 || segment->parents != NULL || !volume->ancestry.needed) {
        return 0; // they never change
    }
    struct vol_parents *parents = calloc(1, sizeof(*parents) + count * sizeof(parents->parent[0]));
    struct vol_chunk *all = calloc((size_t)count * chunks, sizeof(*all));
    struct vol_origin **origins = calloc(chunks, sizeof(struct vol_origin *));
    int error = parents == NULL || all == NULL || origins == NULL ? -ENOMEM : 0;
    for (uint32_t i = 0; error == 0 && i < count; i++) {
        parents->parent[i] = (struct vol_parent){.file_id = call->parents[i].file_id,
                                                 .snapshot = call->parents[i].snapshot,
                                                 .chunks = all + (size_t)i * chunks};
        error = take_chunks(volume, &call->parents[i], parents->parent[i].chunks);
    }
    if (error != 0) {
        free(parents);
        free(all);
        free(origins);
        return error;
    }
    parents->count = count;
    parents->origins = origins;
    segment->parents = parents;
    return 0;
}

void vol_origin_free(struct cg_volume *volume, struct vol_origin *origin) {
    assert(cg_list_empty(&origin->waiters));
    *origin->pointer = NULL;
    if (origin->known) {
        cg_list_remove(&origin->node);
        volume->ancestry.origin_count--;
    }
    free(origin);
}

void vol_parents_free(struct vol_segment *segment) {
    struct vol_parents *parents = segment->parents;
    if (parents == NULL) {
        return;
    }
    for (uint32_t i = 0; i < segment->volume->chunks_per_segment; i++) {
        if (parents->origins[i] != NULL) {
            vol_origin_free(segment->volume, parents->origins[i]);
        }
    }
    free(parents->origins);
    free(parents->parent[0].chunks);
    free(parents);
    segment->parents = NULL;
}

void vol_question_begin(struct cg_volume *volume) {
    volume->end.ios++;
    volume->ancestry.asking++;
    cg_count(&volume->metrics.inflight, 1);
}

void vol_question_end(struct cg_volume *volume) {
    volume->ancestry.ended++;
    cg_reactor_defer(volume->reactor, &volume->ancestry.ending);
}

// Whoever waits for the volume's IO to end may free it inside.
static void tell_ended(struct cg_deferred *deferred) {
    struct cg_volume *volume = CG_CONTAINER_OF(deferred, struct cg_volume, ancestry.ending);
    uint32_t count = volume->ancestry.ended;
    volume->ancestry.ended = 0;
    volume->ancestry.asking -= count;
    while (count-- > 0) {
        vol_io_delivered(volume);
    }
}

void vol_ancestry_init(struct cg_volume *volume) {
    cg_list_init(&volume->ancestry.origins);
    cg_list_init(&volume->ancestry.ending.node);
    volume->ancestry.ending.run = tell_ended;
}
