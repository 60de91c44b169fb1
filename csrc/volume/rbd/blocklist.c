// SPDX-License-Identifier: BSD-3-Clause
//
// Ceph's blocklist. A frozen client resumes its writes when its entry expires, and Ceph does not
// extend an entry. One of an hour exists if an administrator or another client has broken the lock.
//
// Such an entry is removed and added again. A removal has no condition, and the monitors accept it
// even from a blocklisted client, so nothing can stop one that comes late. Instead, a gateway holds
// a RADOS lock, the guard, from before it reads the short entry until the long one exists. The
// guard never expires, and no eviction completes while another gateway has it.
#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "volume/rbd/image.h"

#define YEAR_S         (365U * 24 * 3600)
#define BLOCKLIST_S    (5 * YEAR_S)
#define REMOVE_TRIES   2U
#define GUARD_NAME     "copygate"
#define GUARD_TRIES    30U
#define GUARD_PAUSE_US 100000U

// On success, the caller frees `*output`.
static int blocklist_command(struct rbd_image *image, const char *command, char **output) {
    char *reply = NULL;
    size_t size = 0;
    int result =
        vol_ceph.rados_mon_command(image->cluster, &command, 1, "", 0, &reply, &size, NULL, NULL);
    if (result == 0 && output != NULL && (*output = strndup(size > 0 ? reply : "", size)) == NULL) {
        result = -ENOMEM;
    }
    vol_ceph.rados_buffer_free(reply);
    return result;
}

// Sets `*expiry` to the day on which the entry ends, or to 0 if there is none.
static int blocklist_get_expiry(struct rbd_image *image, const char *address, time_t *expiry) {
    char *list = NULL;
    int result = blocklist_command(image, "{\"prefix\":\"osd blocklist ls\"}", &list);
    size_t length = strlen(address);
    *expiry = 0;
    for (char *rest = list, *line; (line = strsep(&rest, "\n")) != NULL;) {
        struct tm day = {0};
        if (strncmp(line, address, length) == 0 && line[length] == ' ' &&
            strptime(line + length + 1, "%Y-%m-%d", &day) != NULL) {
            *expiry = timegm(&day);
        }
    }
    free(list);
    return result;
}

static int blocklist_remove(struct rbd_image *image, const char *address) {
    char command[CG_MDS_ADDRESS_MAX + 64];
    snprintf(command, sizeof(command),
             "{\"prefix\":\"osd blocklist\",\"blocklistop\":\"rm\",\"addr\":\"%s\"}", address);
    return blocklist_command(image, command, NULL);
}

static bool blocklist_lasts(time_t expiry) {
    return expiry > time(NULL) + YEAR_S;
}

// The caller has the guard. No removal is outstanding on return.
static int blocklist_replace(struct rbd_image *image, char *address) {
    for (unsigned attempt = 0;; attempt++) {
        time_t expiry = 0;
        int result = blocklist_get_expiry(image, address, &expiry);
        if (result != 0) {
            return vol_rbd_failed(image, result, "cannot read Ceph's blocklist");
        }
        if (blocklist_lasts(expiry)) {
            return 0;
        }
        if (attempt == REMOVE_TRIES ||
            (expiry != 0 && blocklist_remove(image, address) == -EACCES)) {
            return vol_rbd_refuse(image, -EACCES,
                                  "cannot extend the previous writer's short blocklist entry; "
                                  "run `ceph osd blocklist rm %s` and try again",
                                  address);
        }
        // A removal that has timed out may still happen, but not after a later command's reply.
        while (vol_ceph.rados_blocklist_add(image->cluster, address, BLOCKLIST_S) == -ETIMEDOUT) {
        }
    }
}

// Waits until no other gateway has the guard. With `take`, we have it afterwards.
static int guard_await(struct rbd_image *image, bool take) {
    struct rbd_locker holder = {0};
    for (unsigned i = 0; i < GUARD_TRIES; i++) {
        int result = vol_rbd_get_locker(image, GUARD_NAME, &holder);
        if (result == 0 && holder.address[0] == '\0') {
            result = take ? vol_ceph.rados_lock_exclusive(image->pool, image->header, GUARD_NAME,
                                                          "", "", NULL, 0)
                          : 0;
        } else if (result == 0 && strcmp(holder.address, image->address) != 0) {
            result = -EBUSY;
        }
        if (result != -EBUSY) {
            return result == 0 ? 0 : vol_rbd_failed(image, result, "cannot guard the blocklist");
        }
        usleep(GUARD_PAUSE_US);
    }
    char pool[128] = "POOL";
    const char *space = image->link.poolNamespace;
    vol_ceph.rados_ioctx_get_pool_name(image->pool, pool, sizeof(pool));
    return vol_rbd_refuse(image, -EBUSY,
                          "the gateway at %s is replacing a blocklist entry; if its process has "
                          "exited, run `rados -p %s%s%s lock break %s " GUARD_NAME " %s`",
                          holder.address, pool, space[0] != '\0' ? " -N " : "", space,
                          image->header, holder.client);
}

int vol_rbd_blocklist(struct rbd_image *image, char *address) {
    assert(address[0] != '\0' && strcmp(address, image->address) != 0);
    time_t expiry = 0;
    int result = vol_ceph.rados_blocklist_add(image->cluster, address, BLOCKLIST_S);
    if (result != 0 || (result = blocklist_get_expiry(image, address, &expiry)) != 0) {
        return vol_rbd_failed(image, result, "cannot blocklist the previous writer");
    }
    if (blocklist_lasts(expiry)) {
        // Whoever takes the guard from now on finds the long entry. An earlier holder may have
        // removed it.
        if ((result = guard_await(image, false)) != 0) {
            return result;
        }
        if (blocklist_get_expiry(image, address, &expiry) == 0 && blocklist_lasts(expiry)) {
            return 0;
        }
    }
    if ((result = guard_await(image, true)) == 0) {
        result = blocklist_replace(image, address);
        vol_ceph.rados_unlock(image->pool, image->header, GUARD_NAME, "");
    }
    return result;
}
