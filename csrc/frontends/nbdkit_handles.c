// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_handles.h"

#include <assert.h>
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "frontends/nbdkit_peer.h"

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

static bool behind_filter;
static pthread_key_t closed_handle; // the handle that this thread closed last, or NULL

static void handle_destroy(void *pointer) {
    struct nbd_handle *handle = pointer;
    nbd_record_leave(&handle->recorded);
    nbd_volume_release(handle->export);
    nbd_record_save(); // last, because a fenced volume refuses connections until it is released
    free(handle);
}

static struct nbd_handle *handle_create(const char *name, bool read_only) {
    struct nbd_handle *handle = calloc(1, sizeof(*handle));
    if (handle == NULL) {
        nbdkit_error("cannot open volume %s: %m", name);
        nbdkit_set_error(ENOMEM);
        return NULL;
    }
    handle->export = nbd_volume_acquire(name, read_only, &handle->position);
    if (handle->export == NULL) {
        free(handle);
        return NULL;
    }
    if (nbd_record_enter(&handle->recorded, handle->export) != 0) {
        handle_destroy(handle);
        return NULL;
    }
    handle->cache.volume = handle->export->volume;
    return handle;
}

int nbd_handles_init(void) {
    // Every filter exports this function, and nbdkit loads filters with RTLD_GLOBAL.
    behind_filter = dlsym(RTLD_DEFAULT, "filter_init") != NULL;
    int error = pthread_key_create(&closed_handle, handle_destroy);
    if (error != 0) {
        nbdkit_error("cannot create a thread-specific key: %s", strerror(error));
        return -1;
    }
    return 0;
}

struct nbd_handle *nbd_handle_open(const char *name, bool read_only) {
    assert(name[0] != '/');
    struct nbd_handle *closed = pthread_getspecific(closed_handle);
    if (closed == NULL) {
        return handle_create(name, read_only);
    }
    pthread_setspecific(closed_handle, NULL);
    // retry-readonly reopens a writable handle read-only. nbdkit then rejects the writes itself.
    if (strcmp(closed->export->name, name) == 0 && (read_only || !closed->export->read_only)) {
        return closed;
    }
    handle_destroy(closed);
    return handle_create(name, read_only);
}

void nbd_handle_close(struct nbd_handle *handle) {
    struct nbd_handle *earlier = pthread_getspecific(closed_handle);
    assert(handle != earlier);
    handle->recorded.was_reset = nbd_peer_was_reset();
    if (!behind_filter || pthread_setspecific(closed_handle, handle) != 0) {
        handle_destroy(handle);
    } else if (earlier != NULL) {
        handle_destroy(earlier);
    }
}
