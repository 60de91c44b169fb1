// SPDX-License-Identifier: BSD-3-Clause
#include "rpc/host_name.h"

#include <assert.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"

#define ADDRESSES_MAX   16U
#define LOOKUP_PAUSE_NS CG_NS_PER_S

struct addresses {
    struct cg_endpoint list[ADDRESSES_MAX];
    int count; // or a negative errno
};

struct cg_host_name {
    struct addresses known;
    uint64_t next_lookup_ns;
    bool looking_up; // `found` belongs to the lookup thread until it sets `finished`
    struct addresses found;
    atomic_bool finished;
    atomic_uint references; // the owner and the lookup thread
    char text[];
};

struct cg_host_name *cg_host_name_create(const char *text) {
    size_t size = strlen(text) + 1;
    struct cg_host_name *name = calloc(1, sizeof(*name) + size);
    if (name != NULL) {
        atomic_init(&name->finished, false);
        atomic_init(&name->references, 1);
        memcpy(name->text, text, size);
    }
    return name;
}

void cg_host_name_destroy(struct cg_host_name *name) {
    if (name != NULL && atomic_fetch_sub(&name->references, 1) == 1) {
        free(name);
    }
}

// It may outlive its owner, so shared objects that contain it are linked with -z nodelete.
static void *lookup_thread(void *context) {
    struct cg_host_name *name = context;
    name->found.count = cg_endpoint_resolve(name->text, name->found.list, ADDRESSES_MAX);
    atomic_store(&name->finished, true);
    cg_host_name_destroy(name);
    return NULL;
}

static void lookup_start(struct cg_host_name *name) {
    assert(!name->looking_up);
    atomic_store(&name->finished, false);
    atomic_fetch_add(&name->references, 1);
    sigset_t all, old; // signals are for the program's own threads
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old);
    pthread_t thread;
    name->looking_up = pthread_create(&thread, NULL, lookup_thread, name) == 0;
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    if (name->looking_up) {
        pthread_detach(thread);
    } else {
        atomic_fetch_sub(&name->references, 1);
    }
}

static void lookup_collect(struct cg_host_name *name) {
    if (!name->looking_up || !atomic_load(&name->finished)) {
        return;
    }
    name->looking_up = false;
    if (name->found.count > 0) {
        name->known = name->found;
    }
}

bool cg_host_name_next(struct cg_host_name *name, uint64_t now_ns, struct cg_endpoint *endpoint) {
    lookup_collect(name);
    if (!name->looking_up && now_ns >= name->next_lookup_ns) {
        name->next_lookup_ns = now_ns + LOOKUP_PAUSE_NS;
        lookup_start(name);
    }
    const struct addresses *known = &name->known;
    assert(known->count >= 0 && known->count <= (int)ADDRESSES_MAX);
    int next = 0;
    for (int i = 0; i < known->count; i++) {
        if (cg_endpoint_equal(&known->list[i], endpoint)) {
            next = (i + 1) % known->count;
        }
    }
    if (known->count == 0 || cg_endpoint_equal(&known->list[next], endpoint)) {
        return false;
    }
    *endpoint = known->list[next];
    return true;
}
