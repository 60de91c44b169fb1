// SPDX-License-Identifier: BSD-3-Clause
//
// Tells the local reader which chunks a chunkserver has served, and when it stops answering.
#include "volume/chunks/local/local_read.h"
#include "volume/chunks/requests/requests.h"

void vol_local_sending(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    request->door = NULL;
    if (volume->local != NULL && request->kind == VOL_READ && request->parent == NULL &&
        volume->snapshots.shown == 0) {
        request->door = cg_local_door_get(volume->local, request->sent_to->address);
        if (request->door != NULL) {
            request->generation = cg_local_door_generation(request->door);
        }
    }
}

void vol_local_answered(struct vol_request *request) {
    if (request->door == NULL) {
        return;
    }
    const struct cg_volume *volume = request->volume;
    uint64_t key = request->segment->index * volume->chunks_per_segment +
                   request->segment_offset / volume->layout.chunk_size;
    cg_local_door_accepted(request->door, request->generation);
    cg_local_want(request->door, key, request->copyset->pool, request->copyset->id,
                  request->chunk_id);
}

void vol_local_failed(struct vol_request *request) {
    if (request->door != NULL) {
        cg_local_door_reset(request->door);
    }
}
