// SPDX-License-Identifier: BSD-3-Clause
#include "volume/rbd/objects.h"

#include <errno.h>
#include <semaphore.h>
#include <stdbool.h>
#include <stdio.h>

#include "volume/rbd/library.h"

// Without any reply. A writer stalls if it cannot verify its lock for 15 s.
#define SILENCE_S 4

// On a thread of librados.
static void object_on_reply(void *completion, void *replies) {
    (void)completion;
    sem_post(replies);
}

static bool objects_await(sem_t *replies) {
    struct timespec deadline;
    clock_gettime(CLOCK_MONOTONIC, &deadline);
    deadline.tv_sec += SILENCE_S;
    int result;
    while ((result = sem_clockwait(replies, CLOCK_MONOTONIC, &deadline)) != 0 && errno == EINTR) {
    }
    return result == 0;
}

static void object_send(void *pool, struct rbd_object *object, sem_t *replies) {
    object->completion = NULL;
    object->result =
        vol_ceph.rados_aio_create_completion2(replies, object_on_reply, &object->completion);
    if (object->result == 0) {
        object->result = vol_ceph.rados_aio_read_op_operate(object->operation, pool,
                                                            object->completion, object->name, 0);
    }
}

static void object_collect(void *pool, struct rbd_object *object, bool cancel) {
    if (object->result == 0) {
        if (cancel) {
            vol_ceph.rados_aio_cancel(pool, object->completion);
        }
        vol_ceph.rados_aio_wait_for_complete_and_cb(object->completion);
        int result = vol_ceph.rados_aio_get_return_value(object->completion);
        object->result = result < 0 ? result : 0;
        object->version = vol_ceph.rados_aio_get_version(object->completion);
    }
    if (object->completion != NULL) {
        vol_ceph.rados_aio_release(object->completion);
    }
    vol_ceph.rados_release_read_op(object->operation);
}

// Runs and frees the operations of the objects that have one.
static int objects_run(void *pool, struct rbd_object *objects, size_t count) {
    sem_t replies;
    sem_init(&replies, 0, 0);
    size_t pending = 0;
    for (size_t i = 0; i < count; i++) {
        if (objects[i].operation != NULL) {
            object_send(pool, &objects[i], &replies);
            pending += objects[i].result == 0;
        }
    }
    while (pending > 0 && objects_await(&replies)) {
        pending--;
    }
    int result = pending > 0 ? -ETIMEDOUT : 0;
    for (size_t i = 0; i < count; i++) {
        if (objects[i].operation != NULL) {
            object_collect(pool, &objects[i], pending > 0);
            result = result != 0 || objects[i].result == -ENOENT ? result : objects[i].result;
        }
    }
    sem_destroy(&replies);
    return result;
}

int vol_rbd_stat_objects(void *pool, struct rbd_object *objects, size_t count) {
    for (struct rbd_object *object = objects; object < objects + count; object++) {
        object->operation = NULL;
        if (object->name[0] != '\0') {
            object->size = UINT64_MAX; // stays if the reply cannot be decoded
            object->operation = vol_ceph.rados_create_read_op();
            vol_ceph.rados_read_op_stat(object->operation, &object->size, NULL, NULL);
        }
    }
    return objects_run(pool, objects, count);
}

int vol_rbd_call_method(void *pool, const char *name, const char *method, char **reply,
                        size_t *size) {
    *reply = NULL;
    *size = 0;
    struct rbd_object object = {.operation = vol_ceph.rados_create_read_op()};
    snprintf(object.name, sizeof(object.name), "%s", name);
    vol_ceph.rados_read_op_exec(object.operation, "rbd", method, "", 0, reply, size, NULL);
    int result = objects_run(pool, &object, 1);
    return result != 0 ? result : object.result;
}
