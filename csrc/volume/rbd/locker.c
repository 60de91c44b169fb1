// SPDX-License-Identifier: BSD-3-Clause
//
// Reads who holds a RADOS lock on the image's header.
#include <stdio.h>
#include <string.h>

#include "volume/rbd/image.h"

int vol_rbd_get_locker(struct rbd_image *image, const char *name, struct rbd_locker *locker) {
    int exclusive;
    char tag[16], address[sizeof(locker->address)] = "";
    size_t tag_size = sizeof(tag), client_size = sizeof(locker->client);
    size_t cookie_size = sizeof(locker->cookie), address_size = sizeof(address);
    ssize_t count = vol_ceph.rados_list_lockers(
        image->pool, image->header, name, &exclusive, tag, &tag_size, locker->client, &client_size,
        locker->cookie, &cookie_size, address, &address_size);
    // Without a protocol prefix such as "v1:".
    snprintf(locker->address, sizeof(locker->address), "%s", address + (address[0] == 'v' ? 3 : 0));
    return count < 0 ? (int)count : 0;
}

bool vol_rbd_has_lock(struct rbd_image *image) {
    struct rbd_locker locker;
    return vol_rbd_get_locker(image, RBD_LOCK_NAME, &locker) == 0 &&
           strcmp(locker.address, image->address) == 0;
}
