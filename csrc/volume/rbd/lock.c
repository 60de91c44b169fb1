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
#define LOCK_WAIT_NS  (3 * CG_NS_PER_S)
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

static bool lock_is_foreign(const struct rbd_image *image, const char *owner) {
    return owner[0] != '\0' && strcmp(owner, image->address) != 0;
}

int vol_rbd_evict(struct rbd_image *image, char *address) {
    int result = vol_rbd_blocklist(image, address);
    if (result != 0) {
        return result;
    }
    struct rbd_locker locker;
    result = vol_rbd_get_locker(image, RBD_LOCK_NAME, &locker);
    if (result == 0 && strcmp(locker.address, address) == 0) {
        result = vol_ceph.rados_break_lock(image->pool, image->header, RBD_LOCK_NAME, locker.client,
                                           locker.cookie);
    }
    if (result != 0 && result != -ERANGE && result != -ENOENT) {
        return vol_rbd_failed(image, result, "cannot break the previous writer's lock");
    }
    return 0;
}

// -EAGAIN if another client has the lock, but may release it soon.
static int lock_try(struct rbd_image *image) {
    char owner[CG_MDS_ADDRESS_MAX];
    int result = lock_get_owner(image, owner);
    if (result == 0 && lock_is_foreign(image, owner)) {
        result = vol_rbd_ask_for_lock(image, owner);
    }
    if (result != 0) {
        return result;
    }
    result = vol_ceph.rbd_lock_acquire(image->handle, RBD_LOCK_EXCLUSIVE);
    image->locked = result == 0;
    if (result != 0 && lock_get_owner(image, owner) == 0 && lock_is_foreign(image, owner)) {
        return vol_rbd_refuse(image, -EAGAIN, "the Ceph client %s has locked the image first",
                              owner);
    }
    return result == 0 ? 0 : vol_rbd_failed(image, result, "cannot lock the image");
}

int vol_rbd_lock(struct rbd_image *image) {
    if (image->filter.watcher == NULL && image->layer_count > 1) {
        return vol_rbd_refuse(image, -ENOTSUP,
                              "cannot write to a clone safely with this build of librbd, because "
                              "its notifications cannot be filtered; run `rbd flatten`, and open "
                              "the volume again");
    }
    // An OSD serves a request only when its map is as new as the client's. It then knows the
    // blocklist entries of all former writers, also those that another gateway has added.
    int result = vol_ceph.rados_wait_for_latest_osdmap(image->cluster);
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot get Ceph's OSD map");
    }
    uint64_t deadline_ns = cg_now_ns() + LOCK_WAIT_NS;
    while ((result = lock_try(image)) == -EAGAIN && cg_now_ns() < deadline_ns) {
        usleep(LOCK_PAUSE_US);
    }
    return result == -EAGAIN ? -EBUSY : result;
}

int vol_rbd_unlock(struct rbd_image *image) {
    char owner[CG_MDS_ADDRESS_MAX];
    vol_ceph.rbd_lock_release(image->handle); // its result does not show all failures
    int result = lock_get_owner(image, owner);
    return result == 0 && strcmp(owner, image->address) == 0 ? -EBUSY : result;
}

int vol_rbd_verify(struct rbd_image *image, uint64_t *size) {
    int result = vol_rbd_refresh(image, size);
    if (result != 0 || (result = vol_rbd_confirm(image, cg_boottime_ns())) != 0) {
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
