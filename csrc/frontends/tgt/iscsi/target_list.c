// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/iscsi/target_list.h"

#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

#define LIST_VARIABLE "COPYGATE_TARGETS"

char *bs_target_list_read(void) {
    const char *path = getenv(LIST_VARIABLE);
    int fd = path != NULL ? open(path, O_RDONLY | O_CLOEXEC | O_NOCTTY) : -1;
    char *list = fd >= 0 ? malloc(BS_TARGET_LIST_MAX + 1) : NULL;
    ssize_t length = list != NULL ? read(fd, list, BS_TARGET_LIST_MAX) : -1;
    if (fd >= 0) {
        close(fd);
    }
    if (length <= 0) {
        free(list);
        return NULL;
    }
    list[length] = '\0';
    return list;
}
