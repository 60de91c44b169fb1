// SPDX-License-Identifier: BSD-3-Clause
//
// Copies a clone's inherited data into an object before librbd gets a change of that object.
//
// librbd's own copy can lose that data in three ways:
//
// - It marks the object as present before it copies. If the copy fails or the writer dies,
//   `rbd flatten` of Ceph 16.2.15 skips the object.
// - It copies zeros if an ancestor disappears meanwhile (image.h).
// - With snapshots, it sends the copy and the change separately, and Ceph may refuse only the copy.
//
// So this code reads the data, confirms the ancestors, marks the object as pending, and creates it.
// The gateway may stop after any of these steps. librbd still copies afterwards, because only that
// updates the map in its memory, but a copy does not change an object that exists.
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/log.h"
#include "volume/rbd/map.h"
#include "volume/rbd/objects.h"
#include "volume/rbd/rbd.h"

#define SHRINK_PAUSE_US 100000U
#define SPARSE_UNIT     65536U
#define SHRINK_NS       (60 * CG_NS_PER_S) // from a request until librbd reports the smaller size

struct copy {
    struct cg_list node; // rbd_copies.active
    uint64_t number;
    struct rbd_job check;
    uint64_t since_boot_ns; // see vol_rbd_confirm
    struct rbd_clone layout;
    struct rbd_object object;
    uint64_t end; // of its stripes in the image, if it is about to create the object; otherwise 0
};

// ---- Shrinking
//
// librbd does not remove an object that the map in its memory lacks. A shrink therefore waits for
// the copies that it cuts, and later ones wait for the shrink.

bool vol_rbd_resize_admit(struct vol_rbd *rbd, const struct rbd_note *note) {
    struct rbd_copies *copies = &rbd->copies;
    uint64_t size = note->size >= RBD_NOTE_PAYLOAD_AT + 8
                        ? cg_get_u64(note->bytes + RBD_NOTE_PAYLOAD_AT)
                        : UINT64_MAX;
    bool waits = false;
    pthread_mutex_lock(&rbd->mutex);
    bool fails = size < copies->unknown_end;
    if (!fails && (size <= copies->shrink_size || cg_now_ns() >= copies->shrink_until_ns)) {
        copies->shrink_size = size;
        copies->shrink_until_ns = cg_now_ns() + SHRINK_NS;
    }
    CG_LIST_FOREACH (node, &copies->active) {
        waits |= size < CG_CONTAINER_OF(node, struct copy, node)->end;
    }
    pthread_mutex_unlock(&rbd->mutex);
    if (fails) {
        cg_log(CG_LOG_WARNING,
               "rbd:%s: a copy from the parent has failed; open the volume again "
               "before you shrink the image",
               rbd->image.link.name);
    }
    if (fails || waits) {
        vol_rbd_answer(&rbd->image, note->id, fails ? -EBUSY : 0);
    }
    return !fails && !waits;
}

// False if a shrink may cut the object.
static bool copy_exclude_shrink(struct vol_rbd *rbd, struct copy *copy) {
    const struct rbd_clone *layout = &copy->layout;
    uint64_t end = MIN(layout->overlap, (copy->number / layout->width + 1) * layout->period);
    pthread_mutex_lock(&rbd->mutex);
    bool is_asked = cg_now_ns() < rbd->copies.shrink_until_ns && rbd->copies.shrink_size < end;
    copy->end = is_asked || layout->size < end ? 0 : end;
    pthread_mutex_unlock(&rbd->mutex);
    return copy->end != 0;
}

// ---- The steps

static int copy_run_check(struct vol_rbd *rbd, struct rbd_job *job) {
    struct copy *copy = CG_CONTAINER_OF(job, struct copy, check);
    int result = vol_rbd_confirm(&rbd->image, copy->since_boot_ns);
    if (result == 0 && (result = vol_rbd_read_clone(rbd, &copy->layout)) != 0) {
        return vol_rbd_failed(&rbd->image, result, "cannot read the image's layout");
    }
    return result;
}

static int copy_check(struct vol_rbd *rbd, struct copy *copy, uint64_t since_boot_ns) {
    copy->since_boot_ns = since_boot_ns;
    int result = vol_rbd_call(rbd, &copy->check, copy_run_check);
    return result == -ENOENT ? -ESTALE : result;
}

// Returns the length of the inherited data.
static ssize_t copy_read(struct vol_rbd *rbd, const struct copy *copy, char *data) {
    const struct rbd_clone *layout = &copy->layout;
    size_t length = 0;
    for (uint64_t at = vol_rbd_object_start(layout, copy->number); at < copy->end;
         at += layout->unit * layout->width) {
        size_t wanted = MIN(layout->unit, copy->end - at);
        ssize_t got = vol_ceph.rbd_read(rbd->image.handle, at, wanted, data + length);
        if (got != (ssize_t)wanted) {
            return got < 0 ? got : -EIO;
        }
        length += wanted;
    }
    return (ssize_t)length;
}

static bool is_zero(const char *data, size_t length) {
    return data[0] == 0 && memcmp(data, data + 1, length - 1) == 0;
}

// Without a snapshot context, all snapshots of the clone get the object too.
static int copy_create(struct vol_rbd *rbd, const struct copy *copy, const char *data,
                       size_t length, int flags) {
    void *operation = vol_ceph.rados_create_write_op();
    vol_ceph.rados_write_op_create(operation, RADOS_CREATE_EXCLUSIVE, NULL);
    for (size_t start = 0, end; start < length; start = end + SPARSE_UNIT) {
        for (end = start; end < length && !is_zero(data + end, MIN(SPARSE_UNIT, length - end));) {
            end = MIN(end + SPARSE_UNIT, length);
        }
        if (end > start) {
            vol_ceph.rados_write_op_write(operation, data + start, end - start, start);
        }
    }
    int result =
        vol_ceph.rados_write_op_operate(operation, rbd->space.pool, copy->object.name, NULL, flags);
    vol_ceph.rados_release_write_op(operation);
    return result == -EEXIST ? 0 : result;
}

// Makes librbd copy the object. A comparison waits for its copy, and this one changes no data. If
// the byte matches, the object counts as written since the last snapshot, as librbd's map says.
static int copy_by_librbd(struct vol_rbd *rbd, const struct copy *copy, char first_byte) {
    void *completion;
    if (vol_ceph.rbd_aio_create_completion(NULL, NULL, &completion) != 0) {
        return -ENOMEM;
    }
    int result = vol_ceph.rbd_aio_compare_and_write(
        rbd->image.handle, vol_rbd_object_start(&copy->layout, copy->number), 1, &first_byte,
        &first_byte, completion, NULL, 0);
    if (result == 0) {
        vol_ceph.rbd_aio_wait_for_complete(completion);
        result = (int)vol_ceph.rbd_aio_get_return_value(completion);
    }
    vol_ceph.rbd_aio_release(completion);
    return result == -EILSEQ ? 0 : MIN(result, 0);
}

static int copy_store(struct vol_rbd *rbd, const struct copy *copy, const char *data, size_t length,
                      bool repairs) {
    const struct rbd_image *image = &rbd->image;
    if (rbd->space.full && !repairs) {
        return -ENOSPC;
    }
    int result = vol_rbd_map_change(image, copy->number, RBD_MAP_ABSENT, RBD_MAP_PENDING);
    if (result == 0) {
        result = copy_create(rbd, copy, data, length, repairs ? RADOS_FULL_FORCE : RADOS_FULL_TRY);
    }
    if (result != 0) {
        vol_rbd_map_change(image, copy->number, RBD_MAP_PENDING, RBD_MAP_ABSENT);
        return result;
    }
    if (copy->layout.has_map && !repairs && (result = copy_by_librbd(rbd, copy, data[0])) != 0) {
        pthread_mutex_lock(&rbd->mutex);
        rbd->copies.unknown_end = MAX(rbd->copies.unknown_end, copy->end);
        pthread_mutex_unlock(&rbd->mutex);
    }
    return result;
}

static int copy_inherit(struct vol_rbd *rbd, struct copy *copy, bool repairs) {
    int result = copy_check(rbd, copy, 0);
    if (result != 0 || copy->number >= copy->layout.objects) {
        return result;
    }
    if (!copy_exclude_shrink(rbd, copy)) {
        usleep(SHRINK_PAUSE_US);
        return -ETIMEDOUT;
    }
    char *data = malloc(copy->layout.object_size);
    ssize_t length = data == NULL ? -ENOMEM : copy_read(rbd, copy, data);
    result = length < 0 ? (int)length : copy_check(rbd, copy, cg_boottime_ns());
    if (result == 0 && !is_zero(data, (size_t)length)) {
        result = copy_store(rbd, copy, data, (size_t)length, repairs);
    }
    free(data);
    return result;
}

// ---- One copy of an object at a time

static bool copy_is_active(const struct vol_rbd *rbd, uint64_t number) {
    CG_LIST_FOREACH (node, &rbd->copies.active) {
        if (CG_CONTAINER_OF(node, struct copy, node)->number == number) {
            return true;
        }
    }
    return false;
}

int vol_rbd_copy_up(struct vol_rbd *rbd, uint64_t number, bool repairs, char *error) {
    struct copy copy = {.number = number};
    pthread_mutex_lock(&rbd->mutex);
    while (copy_is_active(rbd, number)) {
        pthread_cond_wait(&rbd->progress, &rbd->mutex);
    }
    cg_list_push_back(&rbd->copies.active, &copy.node);
    pthread_mutex_unlock(&rbd->mutex);

    vol_rbd_name_object(&rbd->gate.layout, number, copy.object.name);
    int result = vol_rbd_stat_objects(rbd->space.pool, &copy.object, 1);
    if (result == 0 && copy.object.result == -ENOENT) {
        result = copy_inherit(rbd, &copy, repairs);
    }
    if (result == -ENOSPC || result == -EDQUOT) {
        vol_rbd_set_full(rbd, true);
    }
    if (copy.check.result != 0) {
        memcpy(error, copy.check.error, RBD_ERROR_SIZE);
    }

    pthread_mutex_lock(&rbd->mutex);
    cg_list_remove(&copy.node);
    pthread_cond_broadcast(&rbd->progress);
    pthread_mutex_unlock(&rbd->mutex);
    return result;
}
