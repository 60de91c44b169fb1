// SPDX-License-Identifier: BSD-3-Clause
//
// Recognises and removes an empty object that a failed `rbd flatten` has left in a clone.
//
// If the clone has snapshots, a flatten sends two operations for each object: the copy, and an
// empty write. A pool that regains space between them refuses only the copy, and the write creates
// an object that hides the parent's data. The owner of the lock cannot refuse to run a flatten.
//
// Such an object is missing in the snapshots, whereas librbd copies an object into them before a
// trim empties it. Mirroring and old kernels do not, so a further sign is needed: the snapshot's
// object map shows a copy or, without a map, the object was not empty when we took the lock.
#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

#include "volume/rbd/objects.h"
#include "volume/rbd/rbd.h"

#define COUNT_STATS 256U
#define COUNT_NS    (3 * CG_NS_PER_S) // it delays a failover

void vol_rbd_count_empty(struct vol_rbd *rbd) {
    struct rbd_space *space = &rbd->space;
    const struct rbd_clone *layout = &space->layout;
    if (!layout->has_snapshots) {
        space->counted = layout->objects;
    }
    uint64_t deadline_ns = cg_now_ns() + COUNT_NS;
    while (!layout->has_map && space->counted < layout->objects && cg_now_ns() < deadline_ns) {
        struct rbd_object objects[COUNT_STATS];
        uint64_t first = space->counted, count = MIN(COUNT_STATS, layout->objects - first);
        for (uint64_t i = 0; i < count; i++) {
            vol_rbd_name_object(layout, first + i, objects[i].name);
        }
        if (vol_rbd_stat_objects(space->pool, objects, count) != 0) {
            return;
        }
        for (uint64_t i = 0; i < count; i++) {
            if (objects[i].result == 0 && objects[i].size == 0) {
                setbit(space->empty, first + i);
            }
        }
        space->counted = first + count; // publishes whole bytes of `empty`
    }
}

// 1 or 0. -ENOENT if the snapshot is being removed, because all its objects then seem missing.
static int empty_lacks_copy(struct vol_rbd *rbd, void *pool, const char *name, uint64_t number,
                            uint64_t snapshot_id) {
    vol_ceph.rados_ioctx_snap_set_read(pool, snapshot_id);
    int result = vol_ceph.rados_stat(pool, name, NULL, NULL);
    vol_ceph.rados_ioctx_snap_set_read(pool, RBD_NO_SNAPSHOT);
    if (result != -ENOENT) {
        return result;
    }
    bool counted = number < rbd->space.counted;
    if (counted && isset(rbd->space.empty, number)) {
        return 0;
    }
    int lacks = vol_rbd_is_marked(rbd, snapshot_id, number);
    lacks = lacks == -ENOENT ? counted : lacks;
    struct rbd_layer layer = rbd->image.layers[0];
    struct rbd_snapshot snapshot;
    layer.snapshot_id = snapshot_id;
    result = vol_rbd_read_snapshot(rbd->image.cluster, &layer, &snapshot);
    return result != 0 ? result : snapshot.trashed && snapshot.clones == 0 ? -ENOENT : lacks;
}

// Asks the oldest snapshot that remains. 1, 0 or -errno.
static int empty_is_damage(struct vol_rbd *rbd, void *pool, const char *name, uint64_t number) {
    struct rbd_snap_info *snapshots = NULL;
    int room = 8, count = -ERANGE;
    while (count == -ERANGE) {
        free(snapshots);
        snapshots = calloc((size_t)room, sizeof(*snapshots));
        count = snapshots == NULL ? -ENOMEM
                                  : vol_ceph.rbd_snap_list(rbd->image.handle, snapshots, &room);
    }
    int result = count < 0 ? count : -ENOENT;
    for (int i = 0; i < count && result == -ENOENT; i++) {
        result = empty_lacks_copy(rbd, pool, name, number, snapshots[i].id);
    }
    if (count > 0) {
        vol_ceph.rbd_snap_list_end(snapshots);
    }
    free(snapshots);
    return result == -ENOENT ? 0 : result;
}

// Without a snapshot context, so that no snapshot keeps the object. -EAGAIN if it has changed.
static int empty_remove(void *pool, const char *name, uint64_t version,
                        struct rbd_removals *removals) {
    void *operation = vol_ceph.rados_create_write_op();
    vol_ceph.rados_write_op_assert_version(operation, version);
    vol_ceph.rados_write_op_remove(operation);
    removals->begun++;
    int result = vol_ceph.rados_write_op_operate(operation, pool, name, NULL, 0);
    removals->ended++;
    vol_ceph.rados_release_write_op(operation);
    return result == -ERANGE || result == -EOVERFLOW ? -EAGAIN : result == 0 ? 1 : result;
}

unsigned vol_rbd_count_removals(const struct vol_rbd *rbd, const struct rbd_request *request,
                                bool ended) {
    const struct rbd_space *space = &rbd->space;
    unsigned count = 0;
    if (rbd->locked && space->layout.objects > 0) {
        uint64_t end = howmany(request->offset + request->length, space->layout.period);
        for (uint64_t i = request->offset / space->layout.period; i < end; i++) {
            const struct rbd_removals *removals = &space->removals[i % RBD_REMOVAL_SLOTS];
            count += ended ? removals->ended : removals->begun;
        }
    }
    return count;
}

int vol_rbd_remove_empty(struct vol_rbd *rbd, const struct rbd_clone *layout, uint64_t number) {
    char name[RBD_OBJECT_NAME_SIZE];
    vol_rbd_name_object(layout, number, name);
    void *pool; // of its own, for the version and the snapshot
    int result = vol_rbd_enter_pool(rbd->image.cluster, rbd->image.layers,
                                    vol_ceph.rbd_get_data_pool_id(rbd->image.handle), &pool);
    if (result != 0) {
        return result;
    }
    do {
        uint64_t size;
        result = vol_ceph.rados_stat(pool, name, &size, NULL);
        uint64_t version = vol_ceph.rados_get_last_version(pool);
        if (result == 0 && size == 0 && (result = empty_is_damage(rbd, pool, name, number)) == 1) {
            result = empty_remove(pool, name, version,
                                  &rbd->space.removals[number / layout->width % RBD_REMOVAL_SLOTS]);
        }
    } while (result == -EAGAIN);
    vol_ceph.rados_ioctx_destroy(pool);
    return result == -ENOENT ? 1 : result;
}
