// SPDX-License-Identifier: BSD-3-Clause
//
// Learns whether the image's data pool is full.
//
// The image is open with FULL_TRY, so that Ceph fails what needs space and does not hold it back.
// But an OSD then accepts every write that does not extend an object, even into a hole and when its
// disk is about to overflow. The engine must therefore refuse writes itself.
//
// librados has no call that reads a pool's flags. The probe sends two empty changes to an object
// that does not exist, and only the second has FULL_TRY. Replies come in order, unless librados
// holds the first change back, which it does for as long as the pool is full. An OSD whose disk is
// about to overflow drops the first change, even if the monitors have not marked the pool.
#include <errno.h>
#include <stdio.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/log.h"
#include "volume/rbd/rbd.h"

#define REPORT_NS (2 * CG_NS_PER_S)
// An open waits this long for the probe, so that the first write is refused like later ones.
#define FIRST_REPLY_MS 3000U

// ---- The probe

void vol_rbd_set_full(struct vol_rbd *rbd, bool full) {
    if (atomic_exchange(&rbd->space.full, full) != full) {
        eventfd_write(rbd->image.event_fd, 1);
    }
}

// librados runs one callback at a time.
static void space_on_reply(void *completion, void *context) {
    struct vol_rbd *rbd = context;
    if (vol_ceph.rados_aio_get_return_value(completion) != -ECANCELED) {
        vol_rbd_set_full(rbd, !vol_ceph.rados_aio_is_complete(rbd->space.probes[0]));
    }
}

static bool space_send(struct vol_rbd *rbd, const char *object, void **completion, int flags) {
    void *operation = vol_ceph.rados_create_write_op();
    vol_ceph.rados_write_op_assert_exists(operation);
    vol_ceph.rados_aio_create_completion2(rbd, space_on_reply, completion);
    int result = vol_ceph.rados_aio_write_op_operate(operation, rbd->space.pool, *completion,
                                                     object, NULL, flags | RADOS_ORDER_AS_WRITE);
    vol_ceph.rados_release_write_op(operation);
    if (result != 0) {
        vol_ceph.rados_aio_release(*completion);
        *completion = NULL;
    }
    return result == 0;
}

static void space_cancel(struct rbd_space *space) {
    for (int i = 1; i >= 0; i--) { // the second callback uses the first completion
        if (space->probes[i] != NULL) {
            vol_ceph.rados_aio_cancel(space->pool, space->probes[i]);
            vol_ceph.rados_aio_wait_for_complete_and_cb(space->probes[i]);
            vol_ceph.rados_aio_release(space->probes[i]);
            space->probes[i] = NULL;
        }
    }
}

void vol_rbd_space_probe(struct vol_rbd *rbd) {
    struct rbd_space *space = &rbd->space;
    // Stay with an OSD that may be the only full one, but not if it does not answer.
    if (!space->full || space->probes[1] == NULL ||
        !vol_ceph.rados_aio_is_complete(space->probes[1])) {
        space->round++;
    }
    char object[96];
    snprintf(object, sizeof(object), "copygate_probe.%s.%u", rbd->image.link.imageId, space->round);
    space_cancel(space);
    if (space->pool != NULL && space_send(rbd, object, &space->probes[0], 0)) {
        space_send(rbd, object, &space->probes[1], RADOS_FULL_TRY);
    }
}

int vol_rbd_space_open(struct vol_rbd *rbd) {
    struct rbd_space *space = &rbd->space;
    struct rbd_image *image = &rbd->image;
    if (image->link.has_snapshotId) {
        return 0;
    }
    int64_t id = vol_ceph.rbd_get_data_pool_id(image->handle);
    int result = vol_ceph.rados_ioctx_create2(image->cluster, id, &space->pool);
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot open the image's data pool");
    }
    vol_ceph.rados_ioctx_set_namespace(space->pool, image->link.poolNamespace);
    vol_rbd_space_probe(rbd);
    for (unsigned ms = 0; ms < FIRST_REPLY_MS && space->probes[1] != NULL &&
                          !vol_ceph.rados_aio_is_complete_and_cb(space->probes[1]);
         ms++) {
        usleep(1000);
    }
    return 0;
}

int vol_rbd_space_close(struct vol_rbd *rbd) {
    int result = 0;
    if (rbd->space.pool != NULL) {
        space_cancel(&rbd->space);
        result = vol_rbd_sweep_finish(rbd);
        vol_ceph.rados_ioctx_destroy(rbd->space.pool);
    }
    return result;
}

// ---- Following it

static void space_on_reported(struct cg_mds_call *call, int result) {
    (void)call;
    (void)result; // the metadata server forgets a report that is not repeated
}

void vol_rbd_space_follow(struct vol_rbd *rbd, bool repeat) {
    struct rbd_space *space = &rbd->space;
    bool full = space->full;
    bool changed = full != space->announced;
    if (changed) {
        space->announced = full;
        bool may_write = (rbd->volume->flags & CG_OPEN_READ_ONLY) == 0;
        cg_log(full && may_write ? CG_LOG_WARNING : CG_LOG_INFO, "%s: %s", rbd->volume->path,
               full ? "the Ceph pool is full, so writes fail; see `ceph df detail`"
                    : "the Ceph pool has space again");
        cg_mds_call_cancel(&space->report);
    }
    if ((changed || (repeat && full)) && !space->report.active) {
        space->report.update = (struct cg_mds_link_update){.has_full = true, .full = full};
        vol_rbd_update(rbd, &space->report, cg_reactor_now(rbd->volume->reactor) + REPORT_NS,
                       space_on_reported);
    }
    if (changed || repeat) {
        vol_rbd_sweep(rbd);
    }
}
