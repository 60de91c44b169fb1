// SPDX-License-Identifier: BSD-3-Clause
//
// Filters the notifications that librbd exchanges with an image's other clients.
#ifndef CG_VOLUME_RBD_NOTIFY_H
#define CG_VOLUME_RBD_NOTIFY_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/list.h"

// A notification has two version bytes, a length, its type and a payload.
#define RBD_NOTE_TYPE_AT    6U
#define RBD_NOTE_PAYLOAD_AT 10U

enum {
    RBD_NOTE_RELEASED_LOCK = 1,
    RBD_NOTE_REQUEST_LOCK = 2,
    RBD_NOTE_HEADER_UPDATE = 3,
    RBD_NOTE_PROGRESS = 4,
    RBD_NOTE_COMPLETE = 5, // it ends with a result
    RBD_NOTE_FLATTEN = 6,
    RBD_NOTE_RESIZE = 7,
    RBD_NOTE_REBUILD_MAP = 10,
    RBD_NOTE_SPARSIFY = 17,
};

struct rbd_note {
    uint32_t type;
    uint8_t *bytes;
    size_t size; // at least RBD_NOTE_PAYLOAD_AT
    uint64_t id; // of a received one
};

struct rbd_image;

// The callbacks run on threads of librados. They may wait for an OSD, but must not call librbd.
struct rbd_filter {
    const void *methods; // first, because librados takes this for a librados::WatchCtx2
    // False hides it from librbd. Its sender then waits up to 5 s for vol_rbd_answer.
    bool (*receive)(struct rbd_image *image, const struct rbd_note *note);
    // Gets each request for the lock, and may change its bytes. Ceph delivers the request only if
    // the image's header, which includes the lock, has not changed since before this call.
    void (*send)(struct rbd_image *image, const struct rbd_note *note);
    void *pool; // for these requests alone
    pthread_mutex_t sending;
    struct cg_list node;
    void *_Atomic watcher; // librbd's; NULL: the filter is not in effect
    _Atomic uint64_t watch;
};

// Call these before librbd opens the image, and after it has closed it. 0 or -errno.
int vol_rbd_filter_start(struct rbd_image *image);
void vol_rbd_filter_stop(struct rbd_image *image);

// Fails a hidden request with a negative errno. With 0, its sender repeats it, unless another
// client answers. Any thread.
void vol_rbd_answer(struct rbd_image *image, uint64_t id, int error);

#endif
