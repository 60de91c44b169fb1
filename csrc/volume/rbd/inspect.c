// SPDX-License-Identifier: BSD-3-Clause
#include "volume/rbd/inspect.h"

#include <pb_decode.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "volume/rbd/rbd.h"

// Ceph's threads inherit the mask, and so leave signals to the host program.
static int inspect_image(struct rbd_image *image) {
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int result = vol_rbd_connect(image);
    vol_rbd_disconnect(image);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return result;
}

int vol_rbd_inspect(const void *link, size_t size, char *error, size_t error_size) {
    struct rbd_image image = {.event_fd = -1};
    pb_istream_t stream = pb_istream_from_buffer(link, size);
    int result;
    if (!pb_decode(&stream, curve_mds_RbdLink_fields, &image.link)) {
        result = vol_rbd_refuse(&image, -EINVAL, "a name is too long");
    } else if ((image.event_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) < 0) {
        result = vol_rbd_failed(&image, -errno, "cannot create an eventfd");
    } else {
        result = inspect_image(&image);
        close(image.event_fd);
    }
    snprintf(error, error_size, "%s", image.error);
    return result;
}

const char *vol_rbd_fence_reason(const struct cg_volume *volume) {
    bool known = volume->engine == &vol_rbd_engine && volume->fence_explained;
    return known ? volume->fence_reason : NULL;
}
