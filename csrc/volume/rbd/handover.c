// SPDX-License-Identifier: BSD-3-Clause
//
// Asks another Ceph client for the image's lock. Operations such as `rbd flatten` hand it over, and
// then have the new owner continue their work. The owner does not say what it is doing, and two
// kinds must keep the lock:
//
// - `rbd snap rollback` would stop halfway. It needs a snapshot, and fails at once while a gateway
//   has the lock. Gateways therefore record the clients that are connected at such times.
// - A client that writes. It asks for the lock again, so we offer it back for a moment.
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/log.h"
#include "volume/rbd/image.h"

#define CLIENTS_ATTRIBUTE "copygate.clients"
#define CLIENTS_MAX       64U
#define OPTIONS_MAX       512
#define ANSWER_MS         3000U
#define OFFER_US          1000000U

void vol_rbd_note_clients(struct rbd_image *image) {
    struct rbd_watcher watchers[CLIENTS_MAX];
    size_t count = CLIENTS_MAX;
    if (vol_ceph.rbd_watchers_list(image->handle, watchers, &count) != 0) {
        return;
    }
    char clients[sizeof(image->clients)] = " ";
    for (size_t i = 0, used = 1; i < count && used < sizeof(clients); i++) {
        if (strcmp(watchers[i].address, image->address) != 0) {
            used += (size_t)snprintf(clients + used, sizeof(clients) - used, "%s ",
                                     watchers[i].address);
        }
    }
    vol_ceph.rbd_watchers_list_cleanup(watchers, count);
    if (clients[1] != '\0' && strcmp(clients, image->clients) != 0 &&
        vol_ceph.rados_setxattr(image->pool, image->header, CLIENTS_ATTRIBUTE, clients,
                                strlen(clients)) == 0) {
        memcpy(image->clients, clients, sizeof(clients));
    }
}

static bool handover_may_stop_rollback(struct rbd_image *image, const char *owner) {
    struct rbd_snap_info end;
    int room = 1; // only for the end of the list
    if (vol_ceph.rbd_snap_list(image->handle, &end, &room) == 0) {
        return false;
    }
    char clients[sizeof(image->clients)] = "", entry[CG_MDS_ADDRESS_MAX + 2];
    snprintf(entry, sizeof(entry), " %s ", owner);
    vol_ceph.rados_getxattr(image->pool, image->header, CLIENTS_ATTRIBUTE, clients,
                            sizeof(clients) - 1);
    return strstr(clients, entry) == NULL;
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
    if (!handover_owner_answers(image)) {
        return handover_refuse(image, -EAGAIN, owner,
                               "does not answer; stop it, or use `rbd lock rm` if it is dead");
    }
    if (handover_may_stop_rollback(image, owner)) {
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
