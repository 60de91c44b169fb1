// SPDX-License-Identifier: BSD-3-Clause
//
// One piece of a transfer, from its submission to librbd until Ceph has answered.
#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/log.h"
#include "volume/rbd/rbd.h"

#define ZERO_PIECE (32U << 20) // the largest object, so that whole ones are deleted
#define READ_PIECE (1U << 20)

static bool lacks_space(ssize_t result) {
    return result == -ENOSPC || result == -EDQUOT;
}

// ---- Ending

static void request_release(struct rbd_request *request) {
    if (request->completion != NULL) {
        vol_ceph.rbd_aio_release(request->completion);
        request->completion = NULL;
    }
    free(request->buffer);
    request->buffer = NULL;
}

static void request_recycle(struct cg_volume *volume, struct rbd_request *request) {
    request->transfer = NULL;
    cg_timer_disarm(&request->timer);
    request_release(request);
    cg_range_release(&request->range);
    cg_list_push_front(&volume->sending.free, &request->node);
}

void vol_rbd_finish(struct vol_rbd *rbd, struct rbd_request *request, int result) {
    struct cg_volume *volume = rbd->volume;
    struct vol_transfer *transfer = request->transfer;
    request_recycle(volume, request);
    if (result == -ESTALE) {
        vol_fence(volume, result, "Ceph has blocklisted this client, or another one has the lock");
    }
    if (transfer == NULL) {
        vol_ranges_grant(volume);
    } else if (transfer->kind == VOL_BLOCK_STATUS && result == 0) {
        transfer->pending--;
        vol_transfer_advance(transfer);
    } else {
        vol_transfer_part_done(transfer, result);
    }
    vol_queue_run(volume);
}

// A change may still take effect, so later ones must not overtake it.
static void request_give_up(struct rbd_request *request, int error) {
    struct vol_transfer *transfer = request->transfer;
    request->transfer = NULL;
    cg_timer_disarm(&request->timer);
    if (vol_kind_changes(transfer->kind)) {
        cg_range_seize(&transfer->volume->merging.ranges, &request->range, request->offset,
                       request->offset + request->length);
    }
    vol_transfer_part_done(transfer, error);
}

static void request_on_deadline(struct cg_timer *timer) {
    struct rbd_request *request = CG_CONTAINER_OF(timer, struct rbd_request, timer);
    cg_count(&request->transfer->volume->metrics.timeouts, 1);
    request_give_up(request, -ETIMEDOUT);
}

void vol_rbd_cancel(struct cg_volume *volume, int error, bool sent) {
    for (uint32_t i = 0; sent && i < volume->rbd->request_count; i++) {
        if (volume->rbd->requests[i].transfer != NULL) {
            request_give_up(&volume->rbd->requests[i], error);
        }
    }
}

// librbd may still use the completions and buffers, so they are left to vol_rbd_drain.
void vol_rbd_repeat_requests(struct vol_rbd *former) {
    struct cg_volume *volume = former->volume;
    assert(volume->rbd != former);
    for (uint32_t i = 0; i < former->request_count; i++) {
        struct rbd_request *request = &former->requests[i];
        struct vol_transfer *transfer = request->transfer;
        request->transfer = NULL;
        cg_timer_disarm(&request->timer);
        cg_range_release(&request->range);
        if (transfer != NULL) {
            transfer->cursor = MIN(transfer->cursor, request->offset - transfer->offset);
            transfer->pending--;
            vol_transfer_advance(transfer);
        }
    }
    vol_ranges_grant(volume);
    vol_queue_run(volume);
}

void vol_rbd_drain(struct vol_rbd *rbd) {
    for (uint32_t i = 0; i < rbd->request_count; i++) {
        if (rbd->requests[i].completion != NULL) {
            vol_ceph.rbd_aio_wait_for_complete(rbd->requests[i].completion);
        }
        request_release(&rbd->requests[i]);
    }
}

// ---- Data

static int request_errno(const struct vol_rbd *rbd, const struct rbd_request *request, int result) {
    if (result == -ESHUTDOWN || result == -EROFS) {
        return -ESTALE;
    }
    if (result == 0 || lacks_space(result)) {
        return result == 0 ? 0 : -ENOSPC;
    }
    cg_log(CG_LOG_ERROR, "%s: %u bytes at offset %" PRIu64 ": Ceph reports: %s", rbd->volume->path,
           request->length, request->offset, strerror(-result));
    return result == -EPERM || result == -EACCES ? -EACCES : -EIO;
}

static int request_copy_out(const struct rbd_request *request, ssize_t length) {
    if (length != request->length) {
        return -EINVAL; // the image has shrunk
    }
    uint64_t skip = request->offset - request->transfer->offset;
    size_t copied = 0;
    for (const struct iovec *iov = request->transfer->iov; copied < request->length; iov++) {
        if (skip >= iov->iov_len) {
            skip -= iov->iov_len;
            continue;
        }
        size_t run = MIN(iov->iov_len - skip, request->length - copied);
        memcpy((uint8_t *)iov->iov_base + skip, request->buffer + copied, run);
        copied += run;
        skip = 0;
    }
    return 0;
}

// A rewrite may have begun before Ceph read the data. The read is repeated with the next lease.
static void request_repeat(struct cg_volume *volume, struct rbd_request *request) {
    struct vol_transfer *transfer = request->transfer;
    transfer->cursor = MIN(transfer->cursor, request->offset - transfer->offset);
    request_recycle(volume, request);
    transfer->pending--;
    vol_transfer_advance(transfer);
}

static bool must_verify(const struct vol_rbd *rbd);
static int request_start(struct vol_rbd *rbd, struct rbd_request *request);
static void request_on_prepared(struct vol_rbd *rbd, struct rbd_job *job);

// If librbd 18 loses the parent during a read, it returns zeros. Each job checks for that first.
static bool may_lack_parent(const struct vol_rbd *rbd) {
    return rbd->image.layer_count > 1 && (rbd->outdated || rbd->image.changed);
}

static int request_run_confirm(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    return vol_rbd_confirm(&rbd->image, request->since_boot_ns);
}

static void request_on_confirmed(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    int result = job->result;
    if (result == -ENOENT || result == -ESTALE) {
        vol_fence(rbd->volume, result, job->error);
    }
    bool wanted = result == 0 && request->transfer != NULL, sent = request->completion != NULL;
    if (wanted && !sent && rbd->volume->fenced != 0) {
        result = rbd->volume->fenced;
    } else if (wanted && !sent && must_verify(rbd)) {
        request_repeat(rbd->volume, request);
        return;
    } else if (wanted && !sent && (result = request_start(rbd, request)) == 0) {
        return;
    }
    vol_rbd_finish(rbd, request, result);
}

static void request_confirm(struct vol_rbd *rbd, struct rbd_request *request) {
    request->since_boot_ns = cg_boottime_ns();
    vol_rbd_run(rbd, &request->job, request_run_confirm, request_on_confirmed);
}

static bool request_reads_zeros(struct vol_rbd *rbd, const struct rbd_request *request) {
    char *data = malloc(READ_PIECE);
    bool zeros = data != NULL;
    for (uint32_t at = 0; zeros && at < request->length; at += READ_PIECE) {
        uint32_t length = MIN(READ_PIECE, request->length - at);
        zeros =
            vol_ceph.rbd_read(rbd->image.handle, request->offset + at, length, data) == length &&
            data[0] == 0 && memcmp(data, data + 1, length - 1) == 0;
    }
    free(data);
    return zeros && vol_rbd_confirm(&rbd->image, cg_boottime_ns()) == 0;
}

// A trim can be refused although it has nothing to do. For example, librbd zeroes the end of an
// object by truncating it, which would extend a shorter object.
static int request_run_refused(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    return request->thin && request_reads_zeros(rbd, request) ? 0 : -ENOSPC;
}

static void request_on_refused(struct vol_rbd *rbd, struct rbd_job *job) {
    vol_rbd_finish(rbd, CG_CONTAINER_OF(job, struct rbd_request, job), job->result);
}

void vol_rbd_reap_requests(struct vol_rbd *rbd) {
    void *completion;
    // One at a time: any completion may close the volume, and the rest then belongs to the worker.
    while (!rbd->closing && vol_ceph.rbd_poll_io_events(rbd->image.handle, &completion, 1) == 1) {
        struct rbd_request *request = vol_ceph.rbd_aio_get_arg(completion);
        assert(request->completion == completion);
        ssize_t value = vol_ceph.rbd_aio_get_return_value(completion);
        int result = 0;
        if (lacks_space(value)) {
            vol_rbd_set_full(rbd, true);
            vol_rbd_run(rbd, &request->job, request_run_refused, request_on_refused);
            continue;
        }
        if (value < 0) {
            result = request_errno(rbd, request, (int)value);
        } else if (request->transfer != NULL && request->transfer->kind == VOL_READ) {
            if (vol_reads_need_lease(rbd->volume) && !vol_lease_holds(rbd->volume)) {
                request_repeat(rbd->volume, request);
                continue;
            }
            result = request_copy_out(request, value);
            if (result == 0 && (vol_rbd_must_confirm(&rbd->image) || may_lack_parent(rbd))) {
                request_confirm(rbd, request);
                continue;
            }
        }
        vol_rbd_finish(rbd, request, result);
    }
}

// librbd copies the data before it returns.
static int request_write(void *image, const struct rbd_request *request) {
    const struct vol_transfer *transfer = request->transfer;
    struct iovec one;
    struct iovec *iov =
        transfer->iovcnt == 1 ? &one : calloc((size_t)transfer->iovcnt, sizeof(one));
    if (iov == NULL) {
        return -ENOMEM;
    }
    int count = vol_iov_slice(transfer->iov, transfer->iovcnt, request->offset - transfer->offset,
                              request->length, iov);
    int result = vol_ceph.rbd_aio_writev(image, iov, count, request->offset, request->completion);
    if (iov != &one) {
        free(iov);
    }
    return result;
}

static int request_send(struct vol_rbd *rbd, struct rbd_request *request) {
    const struct vol_transfer *transfer = request->transfer;
    void *image = rbd->image.handle;
    if (vol_rbd_gate_holds(rbd, request)) {
        vol_rbd_run_beside(rbd, &request->job, vol_rbd_gate_prepare, request_on_prepared);
        return 0;
    }
    if (vol_ceph.rbd_aio_create_completion(request, NULL, &request->completion) != 0) {
        return -ENOMEM;
    }
    if (transfer->kind == VOL_READ) {
        request->buffer = malloc(request->length);
        return request->buffer == NULL
                   ? -ENOMEM
                   : vol_ceph.rbd_aio_read(image, request->offset, request->length,
                                           (char *)request->buffer, request->completion);
    }
    assert(rbd->locked);
    if (transfer->kind == VOL_WRITE) {
        return request_write(image, request);
    }
    // Not rbd_aio_discard, which skips parts of objects.
    assert(transfer->kind == VOL_WRITE_ZEROES || transfer->kind == VOL_TRIM);
    return vol_ceph.rbd_aio_write_zeroes(image, request->offset, request->length,
                                         request->completion,
                                         transfer->no_hole ? RBD_ZERO_THICK : 0, 0);
}

// ---- Submitting

static bool transfer_is_thin(const struct vol_transfer *transfer) {
    return (transfer->kind == VOL_WRITE_ZEROES || transfer->kind == VOL_TRIM) && !transfer->no_hole;
}

static bool must_verify(const struct vol_rbd *rbd) {
    return rbd->outdated || rbd->image.changed ||
           (rbd->locked && cg_boottime_ns() >= rbd->trusted_until_boot_ns);
}

static int request_gate_errno(struct vol_rbd *rbd, const struct rbd_request *request) {
    const struct rbd_job *job = &request->job;
    if (job->result == -ESTALE && job->error[0] != '\0') {
        vol_fence(rbd->volume, -ESTALE, job->error);
        return -ESTALE;
    }
    if (job->error[0] != '\0') {
        cg_log(CG_LOG_ERROR, "%s: %s", rbd->volume->path, job->error);
        return job->result == -EACCES ? -EACCES : -EIO;
    }
    return request_errno(rbd, request, job->result);
}

static void request_on_prepared(struct vol_rbd *rbd, struct rbd_job *job) {
    struct rbd_request *request = CG_CONTAINER_OF(job, struct rbd_request, job);
    if (job->result == 0) {
        vol_rbd_gate_open(rbd, request);
    }
    bool may_continue = job->result == 0 || job->result == -ETIMEDOUT;
    int result = may_continue ? rbd->volume->fenced : request_gate_errno(rbd, request);
    if (result == 0 && request->transfer != NULL && must_verify(rbd)) {
        request_repeat(rbd->volume, request);
    } else if (result != 0 || request->transfer == NULL ||
               (result = request_start(rbd, request)) != 0) {
        vol_rbd_finish(rbd, request, result);
    }
}

// A full pool gets only reads and trims.
static int request_start(struct vol_rbd *rbd, struct rbd_request *request) {
    request->thin = transfer_is_thin(request->transfer);
    bool needs_space = request->transfer->kind != VOL_READ && !request->thin;
    return needs_space && rbd->space.full ? -ENOSPC : request_send(rbd, request);
}

static uint32_t piece_length(const struct vol_transfer *transfer) {
    uint64_t left = transfer->length - transfer->cursor;
    uint32_t unit = transfer->volume->max_request;
    if (transfer_is_thin(transfer)) {
        unit = ZERO_PIECE;
    }
    return (uint32_t)(left <= unit ? left : unit - (transfer->offset + transfer->cursor) % unit);
}

// False: it waits, or has failed.
static bool transfer_may_send(struct vol_rbd *rbd, struct vol_transfer *transfer) {
    struct cg_volume *volume = rbd->volume;
    if (must_verify(rbd)) {
        vol_transfer_wait(transfer, &volume->sending.unsure, false);
    } else if (transfer->offset + transfer->length > volume->size) {
        transfer->error = -EINVAL; // librbd would shorten it silently
    } else if (cg_list_empty(&volume->sending.free)) {
        vol_transfer_wait(transfer, &volume->sending.queue, true);
    }
    return !transfer->waiting && transfer->error == 0;
}

bool vol_rbd_submit(struct vol_transfer *transfer) {
    struct cg_volume *volume = transfer->volume;
    struct vol_rbd *rbd = volume->rbd;
    if (!transfer_may_send(rbd, transfer)) {
        return false;
    }
    struct rbd_request *request =
        CG_CONTAINER_OF(volume->sending.free.next, struct rbd_request, node);
    bool status = transfer->kind == VOL_BLOCK_STATUS;
    request->transfer = transfer;
    request->offset = transfer->offset + transfer->cursor;
    request->length = piece_length(transfer);
    request->timer.fire = request_on_deadline;
    cg_list_remove(&request->node);
    transfer->error = cg_timer_arm(volume->reactor, &request->timer, transfer->deadline_ns);
    if (transfer->error == 0 && vol_kind_changes(transfer->kind) &&
        vol_rbd_must_confirm(&rbd->image)) {
        request_confirm(rbd, request);
    } else if (transfer->error == 0) {
        transfer->error = status ? vol_rbd_status(rbd, request) : request_start(rbd, request);
    }
    if (transfer->error != 0) {
        request_recycle(volume, request);
        return false;
    }
    transfer->cursor += request->length;
    transfer->pending++;
    cg_count(&volume->metrics.requests, 1);
    return !status; // extents are added in order
}
