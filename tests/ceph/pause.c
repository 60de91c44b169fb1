// SPDX-License-Identifier: BSD-3-Clause
//
// Preloaded, this stops a volume's thread before one step of its work: the calls to Ceph that
// follow are as late as those of a frozen gateway. PAUSE_AT names the step. The thread prints
// "paused", and continues when the file PAUSE_UNTIL exists.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

#define FULL_FORCE 128

static bool removed; // a blocklist entry

static void step(const char *name) {
    if (strcmp(name, getenv("PAUSE_AT")) == 0 && access(getenv("PAUSE_UNTIL"), F_OK) != 0) {
        dprintf(STDOUT_FILENO, "paused\n");
        while (access(getenv("PAUSE_UNTIL"), F_OK) != 0) {
            usleep(10000);
        }
    }
}

// This library is linked with librbd, so its handle also finds all other functions.
void *dlopen(const char *name, int flags) {
    Dl_info self;
    if (name != NULL && strcmp(name, "librbd.so.1") == 0 && dladdr(&removed, &self) != 0) {
        name = self.dli_fname;
    }
    return NEXT(dlopen)(name, flags);
}

int rados_mon_command(void *cluster, const char **command, size_t count, const char *input,
                      size_t length, char **output, size_t *size, char **text, size_t *text_size) {
    if (strstr(command[0], "\"rm\"") != NULL) {
        step("remove");
        removed = true;
    }
    return NEXT(rados_mon_command)(cluster, command, count, input, length, output, size, text,
                                   text_size);
}

int rados_blocklist_add(void *cluster, char *address, uint32_t seconds) {
    step(removed ? "add again" : "add");
    return NEXT(rados_blocklist_add)(cluster, address, seconds);
}

int rados_lock_exclusive(void *pool, const char *object, const char *name, const char *cookie,
                         const char *description, void *duration, uint8_t flags) {
    step("announce");
    return NEXT(rados_lock_exclusive)(pool, object, name, cookie, description, duration, flags);
}

int rbd_is_exclusive_lock_owner(void *image, int *is_owner) {
    step("keep");
    return NEXT(rbd_is_exclusive_lock_owner)(image, is_owner);
}

int rbd_lock_acquire(void *image, int mode) {
    step("acquire");
    return NEXT(rbd_lock_acquire)(image, mode);
}

int rbd_flush(void *image) {
    step("ask");
    return NEXT(rbd_flush)(image);
}

// On a thread of librbd, after the last check of the lock's owner.
void _ZN8librados7v14_2_05IoCtx18set_assert_versionEm(void *pool, uint64_t version) {
    step("send");
    NEXT(_ZN8librados7v14_2_05IoCtx18set_assert_versionEm)(pool, version);
}

int rbd_aio_compare_and_write(void *image, uint64_t offset, size_t length, const char *old,
                              const char *data, void *completion, uint64_t *mismatch, int flags) {
    step("copy");
    return NEXT(rbd_aio_compare_and_write)(image, offset, length, old, data, completion, mismatch,
                                           flags);
}

int rados_write_op_operate(void *operation, void *pool, const char *object, void *time, int flags) {
    if (strncmp(object, "rbd_data.", 9) == 0) {
        step((flags & FULL_FORCE) != 0 ? "repair" : "create");
    }
    return NEXT(rados_write_op_operate)(operation, pool, object, time, flags);
}

int rados_aio_read_op_operate(void *operation, void *pool, void *completion, const char *object,
                              int flags) {
    char thread[16] = "";
    pthread_getname_np(pthread_self(), thread, sizeof(thread));
    if (strcmp(thread, "cg-rbd-helper") == 0) {
        step("stat");
    }
    return NEXT(rados_aio_read_op_operate)(operation, pool, completion, object, flags);
}

ssize_t rbd_read(void *image, uint64_t offset, size_t length, char *data) {
    step("inherit");
    return NEXT(rbd_read)(image, offset, length, data);
}

int rbd_get_size(void *image, uint64_t *size) {
    step("verify");
    return NEXT(rbd_get_size)(image, size);
}

int rados_pool_get_base_tier(void *cluster, int64_t pool, int64_t *base) {
    step("status");
    return NEXT(rados_pool_get_base_tier)(cluster, pool, base);
}

// On the reactor, not on the worker.
int rbd_aio_read(void *image, uint64_t offset, size_t length, char *data, void *completion) {
    step("read");
    return NEXT(rbd_aio_read)(image, offset, length, data, completion);
}
