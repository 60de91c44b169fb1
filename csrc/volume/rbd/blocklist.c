// SPDX-License-Identifier: BSD-3-Clause
//
// Ceph's blocklist. A frozen client resumes its writes when its entry expires, and Ceph does not
// extend an entry. One of an hour exists if an administrator or another client has broken the lock.
#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "volume/rbd/image.h"

#define YEAR_S      (365U * 24 * 3600)
#define BLOCKLIST_S (5 * YEAR_S)
#define ADD_TRIES   3U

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

int vol_rbd_blocklist(struct rbd_image *image, char *address) {
    assert(address[0] != '\0' && strcmp(address, image->address) != 0);
    for (unsigned attempt = 1;; attempt++) {
        time_t expiry = 0;
        int result = vol_ceph.rados_blocklist_add(image->cluster, address, BLOCKLIST_S);
        if (result != 0 || (result = blocklist_get_expiry(image, address, &expiry)) != 0) {
            return vol_rbd_failed(image, result, "cannot blocklist the previous writer");
        }
        if (expiry > time(NULL) + YEAR_S) {
            return 0;
        }
        // A removal that has timed out may have happened, so the entry is added again then too.
        if (attempt == ADD_TRIES || (expiry != 0 && blocklist_remove(image, address) == -EACCES)) {
            return vol_rbd_refuse(image, -EACCES,
                                  "cannot extend the previous writer's short blocklist entry; "
                                  "run `ceph osd blocklist rm %s` and try again",
                                  address);
        }
    }
}
