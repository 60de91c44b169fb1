// SPDX-License-Identifier: BSD-3-Clause
#include "volume/rbd/map.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/bytes.h"
#include "volume/rbd/objects.h"

#define SNAPSHOTS_AT 12U // in a snapshot context, after the newest ID and the count

void vol_rbd_map_name(const char *image_id, uint64_t snapshot_id, char *name) {
    int length = snprintf(name, RBD_OBJECT_NAME_SIZE, "rbd_object_map.%s", image_id);
    if (snapshot_id != RBD_NO_SNAPSHOT) {
        snprintf(name + length, RBD_OBJECT_NAME_SIZE - (size_t)length, ".%016" PRIx64, snapshot_id);
    }
}

int vol_rbd_map_read(const struct rbd_image *image, uint64_t first, uint64_t count,
                     uint8_t *states) {
    assert(first % 4 == 0 && count > 0);
    char name[RBD_OBJECT_NAME_SIZE];
    vol_rbd_map_name(image->link.imageId, RBD_NO_SNAPSHOT, name);
    memset(states, 0, howmany(count, 4));
    int result = vol_ceph.rados_read(image->pool, name, (char *)states, howmany(count, 4),
                                     RBD_MAP_STATES_AT + first / 4);
    return MIN(result, 0);
}

int vol_rbd_map_get(const struct rbd_image *image, uint64_t number) {
    uint8_t states;
    int result = vol_rbd_map_read(image, number - number % 4, 4, &states);
    return result != 0 ? result : (int)vol_rbd_map_state(&states, number % 4);
}

// A map that is too short or damaged has no state to change.
static int map_update(const struct rbd_image *image, uint64_t snapshot_id, const uint8_t *input,
                      size_t size) {
    char name[RBD_OBJECT_NAME_SIZE];
    vol_rbd_map_name(image->link.imageId, snapshot_id, name);
    void *operation = vol_ceph.rados_create_write_op();
    vol_ceph.rados_write_op_exec(operation, "rbd", "object_map_update", (const char *)input, size,
                                 NULL);
    int result =
        vol_ceph.rados_write_op_operate(operation, image->pool, name, NULL, RADOS_FULL_TRY);
    vol_ceph.rados_release_write_op(operation);
    return result == -ERANGE || result == -EINVAL ? 0 : result;
}

// The image's map comes first, because a later snapshot gets a copy of it.
int vol_rbd_map_change(const struct rbd_image *image, uint64_t number, uint8_t from, uint8_t to) {
    uint8_t input[19] = {[16] = to, true, from};
    cg_put_u64(input, number);
    cg_put_u64(input + 8, number + 1);
    int result = map_update(image, RBD_NO_SNAPSHOT, input, sizeof(input));
    if (result != 0) {
        return result == -ENOENT ? 0 : result;
    }
    char *context;
    size_t size;
    result = vol_rbd_call_method(image->pool, image->header, "get_snapcontext", &context, &size);
    for (size_t at = SNAPSHOTS_AT; result == 0 && at + 8 <= size; at += 8) {
        uint64_t snapshot_id = cg_get_u64((const uint8_t *)context + at);
        result = map_update(image, snapshot_id, input, sizeof(input));
        // A flush waits for a snapshot that is being created and has no map yet.
        if (result == -ENOENT && (result = vol_ceph.rbd_flush(image->handle)) == 0) {
            result = map_update(image, snapshot_id, input, sizeof(input));
        }
        result = result == -ENOENT ? 0 : result;
    }
    vol_ceph.rados_buffer_free(context);
    return result;
}
