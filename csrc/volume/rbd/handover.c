// SPDX-License-Identifier: BSD-3-Clause
//
// Asks another Ceph client for the image's lock. Operations such as `rbd flatten` hand it over, and
// then have the new owner continue their work. The owner does not say what it is doing, and two
// kinds must keep the lock:
//
// - `rbd snap rollback` would stop halfway. It needs a snapshot, and is never sent to the lock's
//   owner. Gateways therefore record the clients that have sent another long operation.
// - A client that writes. It asks for the lock again, so we offer it back for a moment.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/log.h"
#include "volume/rbd/image.h"

#define CLIENTS_ATTRIBUTE "copygate.clients"
#define CLIENTS_SIZE      2048U
#define ENTRY_SIZE        112U
#define OPTIONS_MAX       512
#define ANSWER_MS         3000U
#define OFFER_US          1000000U

// A request for the lock names its sender's connection and watch, and ends with a flag.
#define CLIENT_SIZE 16U
#define FLAG_AT     (RBD_NOTE_PAYLOAD_AT + CLIENT_SIZE)

static void handover_read(struct rbd_image *image, char clients[CLIENTS_SIZE]) {
    memset(clients, 0, CLIENTS_SIZE);
    vol_ceph.rados_getxattr(image->pool, image->header, CLIENTS_ATTRIBUTE, clients,
                            CLIENTS_SIZE - 1);
}

// Adds or removes the client that a notification names at an offset. The oldest entries drop out.
static void handover_record(struct rbd_image *image, const struct rbd_note *note, size_t at,
                            bool adds) {
    if (note->size < at + CLIENT_SIZE) {
        return;
    }
    char clients[ENTRY_SIZE + CLIENTS_SIZE], entry[ENTRY_SIZE];
    size_t length =
        (size_t)snprintf(entry, sizeof(entry), "[client.%" PRIu64 " auto %" PRIu64 "]",
                         cg_get_u64(note->bytes + at), cg_get_u64(note->bytes + at + 8));
    handover_read(image, clients);
    char *found = strstr(clients, entry);
    if (adds == (found != NULL)) {
        return;
    }
    if (adds) {
        memmove(clients + length, clients, CLIENTS_SIZE);
        memcpy(clients, entry, length);
    } else {
        memmove(found, found + length, strlen(found + length) + 1);
    }
    vol_ceph.rados_setxattr(image->pool, image->header, CLIENTS_ATTRIBUTE, clients,
                            strnlen(clients, CLIENTS_SIZE - 1));
}

// 0 if the lock's owner may be asked for it. -ENOENT: the lock is free, so a rollback may take it;
// -EBUSY: the owner may be rolling back.
static int handover_check_rollback(struct rbd_image *image) {
    if (!vol_rbd_may_have_snapshots(image->cluster, image->layers)) {
        return 0;
    }
    char clients[CLIENTS_SIZE], entry[ENTRY_SIZE];
    struct rbd_locker locker;
    handover_read(image, clients);
    if (vol_rbd_get_locker(image, RBD_LOCK_NAME, &locker) != 0) {
        return -EBUSY;
    }
    if (locker.address[0] == '\0') {
        return -ENOENT;
    }
    snprintf(entry, sizeof(entry), "[%s %s]", locker.client, locker.cookie);
    return strstr(clients, entry) != NULL ? 0 : -EBUSY;
}

// As handover_check_rollback, for a release of librbd that may ask no owner.
static int handover_check_free(struct rbd_image *image) {
    struct rbd_locker locker;
    int result = vol_rbd_get_locker(image, RBD_LOCK_NAME, &locker);
    return result == 0 && locker.address[0] == '\0' ? -ENOENT : -EBUSY;
}

// librbd asks whichever client has the lock by now. An unsafe request becomes the announcement that
// we have released the lock, which an owner ignores. librbd then tries again, unless the flag tells
// our own watch to refuse as an owner would.
void vol_rbd_handover_send(struct rbd_image *image, const struct rbd_note *note) {
    if (note->size <= FLAG_AT) {
        return;
    }
    int result =
        vol_ceph_spares_locks() ? handover_check_rollback(image) : handover_check_free(image);
    if (result != 0) {
        cg_put_u32(note->bytes + RBD_NOTE_TYPE_AT, RBD_NOTE_RELEASED_LOCK);
        note->bytes[FLAG_AT] = result == -EBUSY;
    }
}

bool vol_rbd_handover_receive(struct rbd_image *image, const struct rbd_note *note) {
    switch (note->type) {
    case RBD_NOTE_FLATTEN:
    case RBD_NOTE_REBUILD_MAP:
    case RBD_NOTE_SPARSIFY:
        handover_record(image, note, RBD_NOTE_PAYLOAD_AT, true);
        break;
    case RBD_NOTE_RESIZE: // the size comes first
        handover_record(image, note, RBD_NOTE_PAYLOAD_AT + 8, true);
        break;
    case RBD_NOTE_COMPLETE:
        if ((int)cg_get_u32(note->bytes + note->size - 4) != -ERESTART) {
            handover_record(image, note, RBD_NOTE_PAYLOAD_AT, false);
        }
        break;
    case RBD_NOTE_RELEASED_LOCK:
        if (note->size > FLAG_AT && cg_get_u64(note->bytes + RBD_NOTE_PAYLOAD_AT) ==
                                        vol_ceph.rados_get_instance_id(image->cluster)) {
            vol_rbd_answer(image, note->id, note->bytes[FLAG_AT] != 0 ? -EROFS : 0);
            return false;
        }
        break;
    default:
        break;
    }
    return true;
}

// Whether the image or its pool overrides a setting that stops librbd from breaking locks.
static bool handover_may_break_lock(struct rbd_image *image) {
    struct rbd_option options[OPTIONS_MAX];
    int count = OPTIONS_MAX;
    if (vol_ceph.rbd_config_image_list(image->handle, options, &count) != 0) {
        return true;
    }
    bool overridden = false;
    for (int i = 0; i < count; i++) {
        overridden |= options[i].source != 0 && strstr(options[i].name, "rbd_blocklist_") != NULL;
    }
    vol_ceph.rbd_config_image_list_cleanup(options, count);
    return overridden;
}

// librbd would wait for a silent owner until its watch expires. Only the owner puts data into its
// reply to an unknown request.
static bool handover_owner_answers(struct rbd_image *image) {
    // The encoding's version, the oldest compatible one, the length and the operation.
    static const uint8_t unknown[] = {1, 1, 4, 0, 0, 0, 0xff, 0xff, 0xff, 0x7f};
    char *reply = NULL;
    size_t size = 0;
    vol_ceph.rados_notify2(image->pool, image->header, (const char *)unknown, sizeof(unknown),
                           ANSWER_MS, &reply, &size);
    // A count, and for each reply the client's ID, the watch's ID, a length and the data.
    const uint8_t *bytes = (const uint8_t *)reply;
    bool answers = false;
    for (size_t i = 1; !answers && 4 + 20 * i <= size && i <= cg_get_u32(bytes); i++) {
        answers = cg_get_u32(bytes + 20 * i) != 0;
    }
    vol_ceph.rados_buffer_free(reply);
    return answers;
}

static int handover_refuse(struct rbd_image *image, int result, const char *owner,
                           const char *reason) {
    return vol_rbd_refuse(image, result, "the image is locked by the Ceph client %s, which %s",
                          owner, reason);
}

int vol_rbd_ask_for_lock(struct rbd_image *image, const char *owner) {
    if (image->filter.watcher == NULL || !vol_ceph_spares_locks()) {
        return handover_refuse(image, -EAGAIN, owner,
                               "this build of librbd cannot safely ask for it; wait for that "
                               "client, stop it, or use `rbd lock rm` if it is dead");
    }
    if (!handover_owner_answers(image)) {
        return handover_refuse(image, -EAGAIN, owner,
                               "does not answer; stop it, or use `rbd lock rm` if it is dead");
    }
    if (handover_check_rollback(image) == -EBUSY) {
        return handover_refuse(image, -EAGAIN, owner,
                               "may be rolling back to a snapshot; wait for it, or stop it");
    }
    if (handover_may_break_lock(image)) {
        return handover_refuse(image, -EAGAIN, owner,
                               "cannot be asked for it; remove rbd_blocklist_on_break_lock and "
                               "rbd_blocklist_expire_seconds from the `rbd config`");
    }
    // Unlike rbd_lock_acquire, a flush takes the lock only until another client asks for it.
    if (vol_ceph.rbd_flush(image->handle) != 0) {
        return handover_refuse(image, -EAGAIN, owner, "does not hand it over; stop that client");
    }
    usleep(OFFER_US);
    int kept = 0;
    int result = vol_ceph.rbd_is_exclusive_lock_owner(image->handle, &kept);
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot read the image's lock");
    }
    if (!kept) {
        return handover_refuse(image, -EBUSY, owner, "is writing to it; stop that client");
    }
    cg_log(CG_LOG_WARNING, "rbd:%s: the Ceph client %s has handed over the lock", image->link.name,
           owner);
    return 0;
}
