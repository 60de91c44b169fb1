// SPDX-License-Identifier: BSD-3-Clause
//
// The image's exclusive lock.
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "volume/rbd/image.h"

// Commands such as `rbd snap create` hold the lock briefly.
#define LOCK_TRIES    30U
#define LOCK_PAUSE_US 100000U

// "" if the lock is free, or if exclusive-lock is disabled (EINVAL).
static int lock_get_owner(struct rbd_image *image, char owner[CG_MDS_ADDRESS_MAX]) {
    int mode;
    char *found;
    size_t count = 1;
    int result = vol_ceph.rbd_lock_get_owners(image->handle, &mode, &found, &count);
    owner[0] = '\0';
    if (result == 0 && count > 0) {
        snprintf(owner, CG_MDS_ADDRESS_MAX, "%s", found);
        vol_ceph.rbd_lock_get_owners_cleanup(&found, count);
    } else if (result == -EBUSY) {
        snprintf(owner, CG_MDS_ADDRESS_MAX, "that ran `rbd lock add`");
    } else if (result != 0 && result != -ENOENT && result != -EINVAL) {
        return vol_rbd_failed(image, result, "cannot read the image's lock");
    }
    return 0;
}

int vol_rbd_evict(struct rbd_image *image, char *address) {
    int result = vol_rbd_blocklist(image, address);
    if (result != 0) {
        return result;
    }
    // librbd breaks only this owner's lock. EBUSY: another client has it; ENOENT: none has.
    result = vol_ceph.rbd_lock_break(image->handle, RBD_LOCK_EXCLUSIVE, address);
    if (result != 0 && result != -EBUSY && result != -ENOENT) {
        return vol_rbd_failed(image, result, "cannot break the previous writer's lock");
    }
    return 0;
}

// rbd_lock_acquire would take the lock from a cooperative client, and break that of a silent one.
static int lock_await_free(struct rbd_image *image) {
    char owner[CG_MDS_ADDRESS_MAX];
    for (unsigned i = 0; i < LOCK_TRIES; i++) {
        int result = lock_get_owner(image, owner);
        if (result != 0 || owner[0] == '\0' || strcmp(owner, image->address) == 0) {
            return result;
        }
        usleep(LOCK_PAUSE_US);
    }
    return vol_rbd_refuse(image, -EBUSY,
                          "the image is locked by the Ceph client %s, which is not a gateway of "
                          "this cluster; stop it, or use `rbd lock rm` if it is dead",
                          owner);
}

int vol_rbd_lock(struct rbd_image *image) {
    // An OSD serves a request only when its map is as new as the client's. It then knows the
    // blocklist entries of all former writers, also those that another gateway has added.
    int result = vol_ceph.rados_wait_for_latest_osdmap(image->cluster);
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot get Ceph's OSD map");
    }
    if ((result = lock_await_free(image)) != 0) {
        return result;
    }
    result = vol_ceph.rbd_lock_acquire(image->handle, RBD_LOCK_EXCLUSIVE);
    image->locked = result == 0;
    return result == 0 ? 0 : vol_rbd_failed(image, result, "cannot lock the image");
}

int vol_rbd_unlock(struct rbd_image *image) {
    char owner[CG_MDS_ADDRESS_MAX];
    vol_ceph.rbd_lock_release(image->handle); // its result does not show all failures
    int result = lock_get_owner(image, owner);
    return result == 0 && strcmp(owner, image->address) == 0 ? -EBUSY : result;
}

int vol_rbd_verify(struct rbd_image *image, uint64_t *size) {
    int result = vol_ceph.rbd_get_size(image->handle, size);
    if (result == -ENOENT || (result == 0 && *size == 0 && image->link.has_snapshotId)) {
        return vol_rbd_refuse(image, -ENOENT, "it was removed from Ceph");
    }
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot read the image's size");
    }
    if ((result = vol_rbd_confirm(image, cg_boottime_ns())) != 0) {
        return result;
    }
    char owner[CG_MDS_ADDRESS_MAX];
    if (image->locked && (result = lock_get_owner(image, owner)) == 0 &&
        strcmp(owner, image->address) != 0) {
        return vol_rbd_refuse(image, -ESTALE,
                              "the image's lock was broken, or exclusive-lock was disabled");
    }
    return result;
}
