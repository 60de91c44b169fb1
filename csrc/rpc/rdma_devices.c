// SPDX-License-Identifier: BSD-3-Clause
//
// Loads the libraries, and lets go of a device that the kernel removes.
//
// librdmacm keeps a device open for the life of the process. With a driver that cannot detach its
// users, such as Soft-RoCE, the removal would wait for our exit. So each device that was used keeps
// one idle ID, which receives the notice, and the descriptors of a removed device are replaced.
#include "rpc/rdma_devices.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"

// The other reactors of the process close their queue pairs meanwhile.
#define RELEASE_DELAY_NS CG_NS_PER_S

struct cg_verbs cg_verbs;
static pid_t loaded_by; // 0: the library is unusable

static bool verbs_bind(void *library, const char *name, void *member) {
    void *function = dlsym(library, name);
    memcpy(member, &function, sizeof(function));
    return function != NULL;
}

// librdmacm depends on libibverbs, so its handle finds the symbols of both. It is never unloaded.
static void verbs_load(void) {
    void *library = dlopen("librdmacm.so.1", RTLD_NOW | RTLD_LOCAL);
#define VERBS_BIND(name) &&verbs_bind(library, #name, &cg_verbs.name)
    if (library != NULL CG_VERBS_FUNCTIONS(VERBS_BIND)) {
        loaded_by = getpid();
    } else {
        cg_log(CG_LOG_WARNING, "cannot use RDMA: %s", dlerror());
    }
}

enum cg_rdma_reason cg_verbs_load(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, verbs_load);
    // The library would give a child its parent's open devices, which the kernel refuses.
    return loaded_by == 0 ? CG_RDMA_NO_LIBRARY : loaded_by != getpid() ? CG_RDMA_FORKED : 0;
}

// ---- Devices

struct rdma_device {
    struct cg_list node;
    struct rdma_cm_id *id; // without a context; it also keeps id->verbs valid
    bool removed;
};

static struct rdma_device *device_find(struct cg_rdma *rdma, const struct ibv_context *verbs) {
    CG_LIST_FOREACH (node, &rdma->devices) {
        struct rdma_device *device = CG_CONTAINER_OF(node, struct rdma_device, node);
        if (device->id->verbs == verbs) {
            return device;
        }
    }
    return NULL;
}

static void device_free(struct rdma_device *device) {
    int null = device->removed ? open("/dev/null", O_RDONLY | O_CLOEXEC) : -1;
    if (null >= 0) {
        // Not close(): the library still owns the numbers, and closes them later.
        (void)dup3(null, device->id->verbs->cmd_fd, O_CLOEXEC);
        (void)dup3(null, device->id->verbs->async_fd, O_CLOEXEC);
        close(null);
    }
    cg_verbs.rdma_destroy_id(device->id);
    cg_list_remove(&device->node);
    free(device);
}

enum cg_rdma_reason cg_rdma_device_use(struct cg_rdma *rdma, struct rdma_cm_id *id) {
    struct rdma_device *device = device_find(rdma, id->verbs);
    if (device != NULL) {
        return device->removed ? CG_RDMA_NO_DEVICE : 0;
    }
    device = calloc(1, sizeof(*device));
    if (device == NULL ||
        cg_verbs.rdma_create_id(rdma->events, &device->id, NULL, RDMA_PS_TCP) != 0) {
        free(device);
        return CG_RDMA_NO_DEVICE;
    }
    cg_list_push_back(&rdma->devices, &device->node);
    struct cg_endpoint local = {.address = id->route.addr.src_storage};
    cg_endpoint_set_port(&local, 0);
    if (cg_verbs.rdma_bind_addr(device->id, (struct sockaddr *)&local.address) != 0 ||
        device->id->verbs != id->verbs) {
        device_free(device);
        return CG_RDMA_NO_DEVICE;
    }
    return 0;
}

void cg_rdma_device_removed(struct cg_rdma *rdma, const struct rdma_cm_id *id) {
    struct rdma_device *device = device_find(rdma, id->verbs);
    if (device != NULL) {
        device->removed = true;
        // Without memory for the timer, the device is released when `rdma` is destroyed.
        (void)cg_timer_arm(rdma->reactor, &rdma->release_timer,
                           cg_reactor_now(rdma->reactor) + RELEASE_DELAY_NS);
    }
}

static void devices_release(struct cg_timer *timer) {
    struct cg_rdma *rdma = CG_CONTAINER_OF(timer, struct cg_rdma, release_timer);
    CG_LIST_FOREACH_SAFE (node, next, &rdma->devices) {
        struct rdma_device *device = CG_CONTAINER_OF(node, struct rdma_device, node);
        if (device->removed) {
            device_free(device);
        }
    }
}

void cg_rdma_devices_init(struct cg_rdma *rdma) {
    cg_list_init(&rdma->devices);
    rdma->release_timer.fire = devices_release;
}

void cg_rdma_devices_stop(struct cg_rdma *rdma) {
    cg_timer_disarm(&rdma->release_timer);
    while (!cg_list_empty(&rdma->devices)) {
        device_free(CG_CONTAINER_OF(rdma->devices.next, struct rdma_device, node));
    }
    if (rdma->events != NULL) {
        cg_reactor_unwatch(&rdma->watch);
        cg_verbs.rdma_destroy_event_channel(rdma->events);
    }
}
