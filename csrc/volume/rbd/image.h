// SPDX-License-Identifier: BSD-3-Clause
//
// One connection to Ceph with one open image. These functions block, and run on the worker thread.
// They return 0, or a negative errno with the reason in `error`. -ESTALE means that the connection
// is blocklisted or has lost the lock.
#ifndef CG_VOLUME_RBD_IMAGE_H
#define CG_VOLUME_RBD_IMAGE_H

#include <errno.h>
#include <stdatomic.h>
#include <stdbool.h>

#include "gateway/proto/nameserver2.pb.h"
#include "volume/mds/mds.h"
#include "volume/rbd/header.h"
#include "volume/rbd/library.h"
#include "volume/rbd/notify.h"

#define RBD_ERROR_SIZE 320U
#define RBD_LOCK_NAME  "rbd_lock"

// Results of opening. No client can write to such an image without taking its lock again.
#define RBD_REMOVED (-ENXIO)
#define RBD_TRASHED (-EIDRM)

// What is kept of a Ceph user's key.
struct rbd_key {
    bool exists;
    bool is_aes256k;
    uint32_t crc;
};

struct rbd_image {
    curve_mds_RbdLink link;
    int event_fd;         // signalled by completions and by `changed`
    atomic_bool changed;  // the header has changed since the last vol_rbd_verify began
    atomic_uint changes;  // counts such changes
    atomic_int broken;    // not 0: the result of a failed vol_rbd_refresh
    atomic_uint followed; // librbd learns of it before one of the first so many layers is removed
    struct rbd_filter filter;

    // Constant while the image is open.
    struct rbd_key key;
    void *cluster;
    void *pool;
    void *handle;
    char address[CG_MDS_ADDRESS_MAX]; // of this connection
    struct rbd_layer *layers;         // the image or snapshot, then its ancestors
    uint32_t layer_count;
    bool watching;   // false: a snapshot that has a parent, or whose Ceph user may only read
    char header[80]; // the name of the object that has the lock

    // The worker's.
    uint64_t watch;
    bool locked;
    unsigned refreshed;         // `changes` when the last vol_rbd_refresh began
    char name[RBD_NAME_SIZE];   // POOL[/NAMESPACE]/IMAGE[@SNAPSHOT] at the last check
    uint64_t confirmed_boot_ns; // see vol_rbd_confirm
    char error[RBD_ERROR_SIZE];
};

// Opens the image if it is safe to use. `link` and `event_fd` are set, and the filter's callbacks
// if the image may be locked. The rest is zero.
int vol_rbd_connect(struct rbd_image *image);

// Closes whatever is open. Fails if the lock may remain, as that of a blocklisted client does.
int vol_rbd_disconnect(struct rbd_image *image);

// Sets `error` to `what` and the text of a result of librbd. Returns the core's errno for it.
int vol_rbd_failed(struct rbd_image *image, int result, const char *what);

// Sets `error` and returns `result`.
int vol_rbd_refuse(struct rbd_image *image, int result, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

// ---- key.c

// Reads the key that the connection's configuration refers to now. Any thread.
struct rbd_key vol_rbd_read_key(const struct rbd_image *image);

// ---- check.c

// Sets `layers` and `name`, if the image is not migrating and the user can reach all its data.
int vol_rbd_check(struct rbd_image *image);

// Updates `name` of an open image. -ENOENT or -ESTALE: the image must not be used any longer.
int vol_rbd_recheck(struct rbd_image *image);

// Lets librbd read a changed header, which its other calls would do without any check, and gets the
// size. -ENOENT or -ESTALE: librbd must get no more IO, and every later call fails too.
int vol_rbd_refresh(struct rbd_image *image, uint64_t *size);

// Whether the parent has migrated to a pool that the user cannot read. Any thread.
bool vol_rbd_new_parent_is_denied(const struct rbd_image *image);

// Explains why a pool with metadata or data of a layer cannot be used.
int vol_rbd_pool_failed(struct rbd_image *image, const struct rbd_layer *layer, int64_t pool_id,
                        int result);

// librbd watches no parent, and no image of a user who may only read. When such a snapshot is
// removed, it reads zeros, and copies them into a clone on a write. Requests are therefore
// confirmed: a read after it has ended, and a change before it is sent. Any thread.
static inline bool vol_rbd_must_confirm(const struct rbd_image *image) {
    return image->followed < image->layer_count;
}

// Whether those snapshots have lasted beyond a time. -ENOENT or -ESTALE as above. One query serves
// all requests that were waiting when it began.
int vol_rbd_confirm(struct rbd_image *image, uint64_t since_boot_ns);

// ---- blocklist.c

// Ensures that Ceph refuses the client for at least a year. -EACCES if a shorter entry remains;
// -EBUSY while another gateway may remove the entry.
int vol_rbd_blocklist(struct rbd_image *image, char *address);

// ---- handover.c

// The filters (notify.h) that keep requests for the lock from a rollback.
bool vol_rbd_handover_receive(struct rbd_image *image, const struct rbd_note *note);
void vol_rbd_handover_send(struct rbd_image *image, const struct rbd_note *note);

// Gets the lock from `owner`, but only until another client asks for it. -EBUSY: the owner is
// writing; -EAGAIN: it keeps the lock for another reason.
int vol_rbd_ask_for_lock(struct rbd_image *image, const char *owner);

// ---- locker.c

struct rbd_locker {
    char client[32];
    char cookie[64];
    char address[CG_MDS_ADDRESS_MAX]; // "": the lock is free
};

// Reads a lock of the header object. Returns the result of librados; -ERANGE if no gateway has it.
int vol_rbd_get_locker(struct rbd_image *image, const char *name, struct rbd_locker *locker);

// Whether this connection has the image's lock, according to the OSD. Any thread.
bool vol_rbd_has_lock(struct rbd_image *image);

// ---- lock.c

// Blocklists a former writer, and breaks the lock if that writer has it.
int vol_rbd_evict(struct rbd_image *image, char *address);

// Takes the lock, and keeps it when other clients ask for it. -EBUSY if another client keeps it.
int vol_rbd_lock(struct rbd_image *image);
int vol_rbd_unlock(struct rbd_image *image);

// Reads the size. If the image was locked, asks Ceph whether it still is.
int vol_rbd_verify(struct rbd_image *image, uint64_t *size);

#endif
