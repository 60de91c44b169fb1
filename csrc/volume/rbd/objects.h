// SPDX-License-Identifier: BSD-3-Clause
//
// Asks OSDs about objects. These functions block, and return 0 or a negative errno of librados.
// They give up with -ETIMEDOUT before the worker's other jobs become overdue.
#ifndef CG_VOLUME_RBD_OBJECTS_H
#define CG_VOLUME_RBD_OBJECTS_H

#include <stddef.h>
#include <stdint.h>

#define RBD_OBJECT_NAME_SIZE 128U

struct rbd_object {
    char name[RBD_OBJECT_NAME_SIZE];
    int result; // of its own query
    uint64_t size;
    uint64_t version;
    void *operation;
    void *completion;
};

// Queries all objects with a name at once. A missing object is not an error: its result is -ENOENT.
int vol_rbd_stat_objects(void *pool, struct rbd_object *objects, size_t count);

// Calls a method of the OSD class `rbd` that has no input. Free `*reply` with rados_buffer_free.
int vol_rbd_call_method(void *pool, const char *name, const char *method, char **reply,
                        size_t *size);

#endif
