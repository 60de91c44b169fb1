// SPDX-License-Identifier: BSD-3-Clause
//
// Translates between the offsets of an open image and its objects.
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "volume/rbd/objects.h"
#include "volume/rbd/rbd.h"

uint64_t vol_rbd_count_objects(const struct rbd_clone *layout, uint64_t size) {
    return size / layout->period * layout->width +
           MIN(layout->width, howmany(size % layout->period, layout->unit));
}

int vol_rbd_read_clone(struct vol_rbd *rbd, struct rbd_clone *layout) {
    void *image = rbd->image.handle;
    struct rbd_info info;
    uint64_t features;
    *layout = (struct rbd_clone){.objects = 0};
    int result;
    if ((result = vol_ceph.rbd_get_overlap(image, &layout->overlap)) != 0 ||
        (result = vol_ceph.rbd_get_features(image, &features)) != 0 ||
        (result = vol_ceph.rbd_stat(image, &info, sizeof(info))) != 0 ||
        (result = vol_ceph.rbd_get_stripe_unit(image, &layout->unit)) != 0 ||
        (result = vol_ceph.rbd_get_stripe_count(image, &layout->width)) != 0 ||
        (result = vol_ceph.rbd_get_block_name_prefix(image, layout->prefix,
                                                     sizeof(layout->prefix))) != 0) {
        return result;
    }
    layout->size = info.size;
    layout->object_size = info.object_size;
    layout->period = info.object_size * layout->width;
    layout->objects = vol_rbd_count_objects(layout, layout->overlap);
    layout->has_map = (features & RBD_FEATURE_OBJECT_MAP) != 0;
    return 0;
}

void vol_rbd_name_object(const struct rbd_clone *layout, uint64_t number, char *name) {
    snprintf(name, RBD_OBJECT_NAME_SIZE, "%s.%016" PRIx64, layout->prefix, number);
}

uint64_t vol_rbd_object_at(const struct rbd_clone *layout, uint64_t offset) {
    return offset / layout->period * layout->width + offset / layout->unit % layout->width;
}

uint64_t vol_rbd_object_start(const struct rbd_clone *layout, uint64_t number) {
    return number / layout->width * layout->period + number % layout->width * layout->unit;
}
