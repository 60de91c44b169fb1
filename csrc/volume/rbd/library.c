// SPDX-License-Identifier: BSD-3-Clause
//
// Loads librbd. It is never unloaded, because its threads may outlive a volume.
#include <dlfcn.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "volume/rbd/library.h"

struct ceph_library vol_ceph;
static char failure[200];

static void library_bind(void *library, const char *name, void *member) {
    void *function = dlsym(library, name);
    memcpy(member, &function, sizeof(function));
    if (function == NULL) {
        snprintf(failure, sizeof(failure), "it lacks %s", name);
    }
}

static void library_load(void) {
    void *library = dlopen("librbd.so.1", RTLD_NOW | RTLD_LOCAL);
    if (library == NULL) {
        snprintf(failure, sizeof(failure), "%s", dlerror());
        return;
    }
#define CEPH_BIND(type, name, ...) library_bind(library, #name, &vol_ceph.name);
    CEPH_FUNCTIONS(CEPH_BIND)
}

const char *vol_ceph_load(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, library_load);
    return failure[0] != '\0' ? failure : NULL;
}
