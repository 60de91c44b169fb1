// SPDX-License-Identifier: BSD-3-Clause
//
// Keeps a copy from the parent that fails halfway from damaging a clone.
//
// librbd marks an object in the object map before it copies the parent's data to it. If Ceph then
// refuses the copy, or the writer dies, the mark remains, and `rbd flatten` of Ceph 16.2.15 (not of
// 18.2.7) skips the object and loses that data. A mark cannot be removed, so these functions force
// the copy. That takes at most one object for each request that was in flight.
//
// sweep.c decides when the whole image is searched.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/param.h>

#include "volume/rbd/objects.h"
#include "volume/rbd/rbd.h"

#define MAP_HEADER  18U    // bytes; two bits for each object follow, highest bits first
#define MAP_WINDOW  16384U // objects
#define SWEEP_STATS 64U    // in one job
#define NAME_SIZE   RBD_OBJECT_NAME_SIZE

int vol_rbd_read_clone(struct vol_rbd *rbd, struct rbd_clone *layout) {
    void *image = rbd->image.handle;
    struct rbd_info info;
    uint64_t features;
    *layout = (struct rbd_clone){.objects = 0};
    int result = vol_ceph.rbd_get_overlap(image, &layout->overlap);
    result = result != 0 ? result : vol_ceph.rbd_get_features(image, &features);
    if (result != 0 || layout->overlap == 0) {
        return result;
    }
    if ((result = vol_ceph.rbd_stat(image, &info, sizeof(info))) != 0 ||
        (result = vol_ceph.rbd_get_stripe_unit(image, &layout->unit)) != 0 ||
        (result = vol_ceph.rbd_get_stripe_count(image, &layout->width)) != 0 ||
        (result = vol_ceph.rbd_get_block_name_prefix(image, layout->prefix,
                                                     sizeof(layout->prefix))) != 0) {
        return result;
    }
    layout->object_size = info.object_size;
    layout->period = info.object_size * layout->width;
    layout->objects = layout->overlap / layout->period * layout->width +
                      MIN(layout->width, howmany(layout->overlap % layout->period, layout->unit));
    layout->exposed = (features & RBD_FEATURE_OBJECT_MAP) != 0 ? layout->objects : 0;
    return 0;
}

void vol_rbd_name_object(const struct rbd_clone *layout, uint64_t number, char *name) {
    snprintf(name, NAME_SIZE, "%s.%016" PRIx64, layout->prefix, number);
}

uint64_t vol_rbd_object_at(const struct rbd_clone *layout, uint64_t offset) {
    return offset / layout->period * layout->width + offset / layout->unit % layout->width;
}

// Reads the layout, and the objects [*first, *end) that may hold inherited data of the request.
static int layout_locate(struct vol_rbd *rbd, const struct rbd_request *request,
                         struct rbd_clone *layout, uint64_t *first, uint64_t *end) {
    int result = vol_rbd_read_clone(rbd, layout);
    *first = *end = 0;
    if (layout->exposed > 0) {
        *first = request->offset / layout->period * layout->width;
        *end = MIN(layout->objects,
                   howmany(request->offset + request->length, layout->period) * layout->width);
    }
    return result;
}

// Reads the window of the object map that has an object.
static int map_read(struct vol_rbd *rbd, uint64_t number, uint8_t map[MAP_WINDOW / 4]) {
    char name[NAME_SIZE];
    snprintf(name, sizeof(name), "rbd_object_map.%s", rbd->image.link.imageId);
    memset(map, 0, MAP_WINDOW / 4);
    int result = vol_ceph.rados_read(rbd->image.pool, name, (char *)map, MAP_WINDOW / 4,
                                     MAP_HEADER + (number - number % MAP_WINDOW) / 4);
    return MIN(result, 0);
}

// States 1 and 3. State 2 means that the object is being removed.
static bool map_is_marked(const uint8_t *map, uint64_t number) {
    return (map[number % MAP_WINDOW / 4] >> (6 - number % 4 * 2) & 1) != 0;
}

// 1, 0 or -errno.
static int map_has(struct vol_rbd *rbd, uint64_t number) {
    uint8_t map[MAP_WINDOW / 4];
    int result = map_read(rbd, number, map);
    return result != 0 ? result : map_is_marked(map, number);
}

// ---- One object

// On a thread of librbd, which does not report a comparison to rbd_poll_io_events.
static void copy_on_end(void *completion, void *context) {
    (void)completion;
    struct rbd_request *request = context;
    struct vol_rbd *rbd = request->rbd;
    request->copy_ended = true;
    rbd->space.copy_ended = true;
    eventfd_write(rbd->image.event_fd, 1);
}

void *vol_rbd_poll_copies(struct vol_rbd *rbd) {
    uint32_t count = atomic_exchange(&rbd->space.copy_ended, false) ? rbd->request_count : 0;
    for (struct rbd_request *request = rbd->requests; request < rbd->requests + count; request++) {
        if (request->copy_ended) {
            request->copy_ended = false;
            rbd->space.copy_ended = true;
            return request->completion;
        }
    }
    return NULL;
}

// If a clone has snapshots, librbd sends the copy and the write as two operations. Should Ceph
// refuse only the first, the second would create the object without the parent's data. But a
// comparison waits for its copy, and this one changes nothing.
int vol_rbd_start_copy(struct vol_rbd *rbd, uint64_t offset, void *completion) {
    return vol_ceph.rbd_aio_compare_and_write(rbd->image.handle, offset, 1, "\xa5", "\xa5",
                                              completion, NULL, 0);
}

// A trim creates no object.
int vol_rbd_copy_up(struct vol_rbd *rbd, struct rbd_request *request) {
    const struct rbd_clone *layout = &rbd->space.layout;
    uint64_t end = !request->thin && layout->objects > 0 ? request->offset + request->length : 0;
    for (uint64_t at = request->offset; at < end; at += layout->unit - at % layout->unit) {
        request->object = vol_rbd_object_at(layout, at);
        if (request->object < layout->objects && !isset(rbd->space.copied, request->object)) {
            request->copying = true;
            request->rbd = rbd;
            if (vol_ceph.rbd_aio_create_completion(request, copy_on_end, &request->completion) !=
                0) {
                return -ENOMEM;
            }
            return vol_rbd_start_copy(rbd, at, request->completion);
        }
    }
    return 0;
}

static int object_force(struct vol_rbd *rbd, const char *name, const char *data, size_t length) {
    void *operation = vol_ceph.rados_create_write_op();
    // It does nothing if a write has created the object meanwhile.
    vol_ceph.rados_write_op_exec(operation, "rbd", "copyup", data, length, NULL);
    int result =
        vol_ceph.rados_write_op_operate(operation, rbd->space.pool, name, NULL, RADOS_FULL_FORCE);
    vol_ceph.rados_release_write_op(operation);
    return result;
}

// Copies the parent's data to a missing object. Without `force`, -ENOSPC if there is any.
static int object_copy_up(struct vol_rbd *rbd, const struct rbd_clone *layout, uint64_t number,
                          bool force) {
    char name[NAME_SIZE];
    uint64_t size;
    vol_rbd_name_object(layout, number, name);
    int result = vol_ceph.rados_stat(rbd->space.pool, name, &size, NULL);
    if (result != -ENOENT) {
        return result;
    }
    // `rbd resize` may have removed the object just now.
    if (force && (result = map_has(rbd, number)) != 1) {
        return result;
    }
    char *data = malloc(layout->object_size);
    result = data == NULL ? -ENOMEM : 0;
    uint64_t at = number / layout->width * layout->period + number % layout->width * layout->unit;
    size_t length = 0;
    for (; result >= 0 && length < layout->object_size && at < layout->overlap;
         at += layout->unit * layout->width) {
        result = (int)vol_ceph.rbd_read(rbd->image.handle, at,
                                        MIN(layout->unit, layout->overlap - at), data + length);
        length += (size_t)MAX(result, 0);
    }
    while (length > 0 && data[length - 1] == 0) {
        length--;
    }
    if (result >= 0 && (result = vol_rbd_confirm(&rbd->image, cg_boottime_ns())) == 0 &&
        length > 0) {
        result = force ? object_force(rbd, name, data, length) : -ENOSPC;
    }
    free(data);
    return MIN(result, 0);
}

int vol_rbd_check_trim(struct vol_rbd *rbd, const struct rbd_request *request) {
    struct rbd_clone layout;
    uint64_t number, end;
    int result = layout_locate(rbd, request, &layout, &number, &end);
    for (; result == 0 && number < end; number++) {
        result = object_copy_up(rbd, &layout, number, false);
    }
    return result;
}

// ---- Marked objects

int vol_rbd_repair_some(struct vol_rbd *rbd, const struct rbd_clone *layout, uint64_t first,
                        uint64_t *end) {
    struct rbd_space *space = &rbd->space;
    // The overlap never grows, and sound objects within it are never removed.
    if (space->sound == NULL && (space->sound = calloc(layout->objects / 8 + 1, 1)) == NULL) {
        return -ENOMEM;
    }
    uint8_t map[MAP_WINDOW / 4];
    struct rbd_object objects[SWEEP_STATS];
    uint64_t numbers[SWEEP_STATS], base = (*end - 1) / MAP_WINDOW * MAP_WINDOW, next = *end;
    size_t count = 0;
    int result = map_read(rbd, base, map);
    while (result == 0 && count < SWEEP_STATS && next > MAX(first, base)) {
        next--;
        if (map_is_marked(map, next) && !isset(space->sound, next)) {
            vol_rbd_name_object(layout, next, objects[count].name);
            numbers[count++] = next;
        }
    }
    result = result != 0 ? result : vol_rbd_stat_objects(space->pool, objects, count);
    for (size_t i = 0; result == 0 && i < count; i++) {
        result = objects[i].result == 0 ? 0 : object_copy_up(rbd, layout, numbers[i], true);
        if (result == 0) {
            setbit(space->sound, numbers[i]);
        }
    }
    *end = result == 0 ? next : *end;
    return result;
}

void vol_rbd_repair(struct vol_rbd *rbd, const struct rbd_request *request) {
    struct rbd_clone layout;
    uint64_t first, end;
    int result = layout_locate(rbd, request, &layout, &first, &end);
    while (result == 0 && end > first) {
        result = vol_rbd_repair_some(rbd, &layout, first, &end);
    }
}
