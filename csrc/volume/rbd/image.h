// SPDX-License-Identifier: BSD-3-Clause
//
// One connection to Ceph with one open image. These functions block, and run on the worker thread.
// They return 0, or a negative errno with the reason in `error`. -ESTALE means that the connection
// is blocklisted or has lost the lock.
#ifndef CG_VOLUME_RBD_IMAGE_H
#define CG_VOLUME_RBD_IMAGE_H

#include <stdatomic.h>
#include <stdbool.h>

#include "gateway/proto/nameserver2.pb.h"
#include "volume/mds/mds.h"
#include "volume/rbd/library.h"

#define RBD_ERROR_SIZE 320U

struct rbd_image {
    curve_mds_RbdLink link;
    int event_fd;        // signalled by completions and by `changed`
    atomic_bool changed; // the header has changed since the last vol_rbd_verify began

    // Constant while the image is open.
    void *cluster;
    void *pool;
    void *handle;
    char address[CG_MDS_ADDRESS_MAX]; // of this connection

    // The worker's.
    uint64_t watch;
    bool watching;
    bool locked;
    char error[RBD_ERROR_SIZE];
};

// Opens the image if it is safe to use. `link` and `event_fd` are set, and the rest is zero.
int vol_rbd_connect(struct rbd_image *image);

// Closes whatever is open. Fails if the lock may remain, as that of a blocklisted client does.
int vol_rbd_disconnect(struct rbd_image *image);

// Sets `error` to `what` and the text of a result of librbd. Returns the core's errno for it.
int vol_rbd_failed(struct rbd_image *image, int result, const char *what);

// Sets `error` and returns `result`.
int vol_rbd_refuse(struct rbd_image *image, int result, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

// ---- blocklist.c

// Ensures that Ceph refuses the client for at least a year. -EACCES if a shorter entry remains.
int vol_rbd_blocklist(struct rbd_image *image, char *address);

// ---- lock.c

// Blocklists a former writer, and breaks the lock if that writer has it.
int vol_rbd_evict(struct rbd_image *image, char *address);

// Takes the lock, and keeps it when other clients ask for it. -EBUSY if another client has it.
int vol_rbd_lock(struct rbd_image *image);
int vol_rbd_unlock(struct rbd_image *image);

// Reads the size. If the image was locked, asks Ceph whether it still is.
int vol_rbd_verify(struct rbd_image *image, uint64_t *size);

#endif
