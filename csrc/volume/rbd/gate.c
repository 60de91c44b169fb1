// SPDX-License-Identifier: BSD-3-Clause
//
// Holds a writer's request back until librbd can be trusted with each of its objects:
//
// - An interrupted `rbd snap rollback` leaves objects that the object map lacks. The lock's owner
//   would read other data than `rbd export` does, and a write would expose the rest of the object.
//   Only objects that the map lacked when the image was locked can be affected.
// - A change of a clone needs the object's inherited data first (copyup.c).
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "volume/rbd/map.h"
#include "volume/rbd/objects.h"
#include "volume/rbd/rbd.h"

// ---- On the worker

static int gate_load(struct vol_rbd *rbd) {
    struct rbd_gate *gate = &rbd->gate;
    struct rbd_image *image = &rbd->image;
    struct rbd_layout stored;
    int result = vol_rbd_read_clone(rbd, &gate->layout);
    result = result != 0 ? result : vol_rbd_read_layout(image->cluster, image->layers, &stored);
    if (result != 0) {
        return result;
    }
    bool may_be_stale = stored.has_valid_map && stored.had_snapshot;
    gate->mapped = may_be_stale ? vol_rbd_count_objects(&gate->layout, gate->layout.size) : 0;
    vol_rbd_gate_free(rbd); // of an attempt that has failed
    gate->copied = calloc(gate->layout.objects / 8 + 1, 1);
    gate->map = calloc(gate->mapped / 4 + 1, 1);
    if (gate->copied == NULL || gate->map == NULL) {
        return -ENOMEM;
    }
    result = gate->mapped > 0 ? vol_rbd_map_read(image, 0, gate->mapped, gate->map) : 0;
    return result == -ENOENT ? 0 : result;
}

int vol_rbd_lock_for_writing(struct vol_rbd *rbd) {
    int result = vol_rbd_lock(&rbd->image);
    if (result == 0 && (result = gate_load(rbd)) != 0) {
        return vol_rbd_failed(&rbd->image, result, "cannot read the image's layout");
    }
    return result;
}

void vol_rbd_gate_free(struct vol_rbd *rbd) {
    free(rbd->gate.copied);
    free(rbd->gate.map);
}

// ---- On a helper

// An object is marked before it is created, and until it has been removed. So the map is stale if
// the same version of the object exists before and after the map is found to lack it.
static int gate_check_map(struct vol_rbd *rbd, uint64_t number) {
    struct rbd_image *image = &rbd->image;
    struct rbd_object before, after;
    vol_rbd_name_object(&rbd->gate.layout, number, before.name);
    int result = vol_rbd_stat_objects(rbd->space.pool, &before, 1);
    if (result != 0 || before.result != 0) {
        return result;
    }
    if ((result = vol_rbd_map_get(image, number)) != RBD_MAP_ABSENT) {
        return result == -ENOENT ? 0 : MIN(result, 0);
    }
    struct rbd_layout stored;
    after = before;
    result = vol_rbd_read_layout(image->cluster, image->layers, &stored);
    result = result != 0 ? result : vol_rbd_stat_objects(rbd->space.pool, &after, 1);
    if (result != 0 || !stored.has_valid_map || after.result != 0) {
        return result;
    }
    return after.version == before.version ? RBD_STALE_MAP : -ETIMEDOUT;
}

int vol_rbd_gate_prepare(struct vol_rbd *rbd, struct rbd_job *job) {
    const struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    int result = request->checks_map ? gate_check_map(rbd, request->object) : 0;
    if (result == RBD_STALE_MAP) {
        snprintf(job->error, sizeof(job->error),
                 "the image's object map lacks an object, as after an interrupted `rbd snap "
                 "rollback`; stop serving the volume, run `rbd object-map rebuild`, and repeat the "
                 "rollback");
    }
    return result == 0 && request->copies ? vol_rbd_copy_up(rbd, request->object, false, job->error)
                                          : result;
}

// ---- On the reactor

bool vol_rbd_gate_holds(struct vol_rbd *rbd, struct rbd_request *request) {
    const struct rbd_gate *gate = &rbd->gate;
    if (!rbd->locked) {
        return false;
    }
    const struct rbd_clone *layout = &gate->layout;
    uint64_t inheriting = request->transfer->kind == VOL_READ ? 0 : layout->objects;
    uint64_t end = inheriting + gate->mapped > 0 ? request->offset + request->length : 0;
    for (uint64_t at = request->offset; at < end; at += layout->unit - at % layout->unit) {
        uint64_t number = request->object = vol_rbd_object_at(layout, at);
        request->checks_map =
            number < gate->mapped && vol_rbd_map_state(gate->map, number) == RBD_MAP_ABSENT;
        request->copies = number < inheriting && !isset(gate->copied, number);
        if (request->checks_map || request->copies) {
            return true;
        }
    }
    return false;
}

void vol_rbd_gate_open(struct vol_rbd *rbd, const struct rbd_request *request) {
    uint64_t number = request->object;
    if (request->checks_map) {
        rbd->gate.map[number / 4] |= (uint8_t)(RBD_MAP_PRESENT << vol_rbd_map_shift(number));
    }
    if (request->copies) {
        setbit(rbd->gate.copied, number);
    }
}
