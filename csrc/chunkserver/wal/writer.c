// SPDX-License-Identifier: BSD-3-Clause
//
// The path of an append: into the open batch, to the disk at the end of the reactor's iteration,
// back to the caller in log order.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/wal/state.h"

#define THROTTLE_POLL_NS CG_NS_PER_MS
#define THROTTLE_MAX_NS  (100 * CG_NS_PER_MS) // votes queue behind the batch

// ---- Appending

static void defer_flush(struct cg_wal *wal) {
    cg_reactor_defer(wal->reactor, &wal->flush);
}

static void refuse(struct cg_wal *wal, struct cg_wal_append *append, int status) {
    append->status = status;
    append->lsn = 0;
    cg_list_push_back(&wal->refused, &append->node);
    defer_flush(wal);
}

static bool append_legal(const struct cg_wal *wal, const struct cg_wal_append *append,
                         uint32_t encoded) {
    uint64_t total = 0;
    for (int i = 0; i < append->payload_count; i++) {
        total += append->payload[i].iov_len;
        if (append->payload[i].iov_len % CG_WAL_BLOCK != 0 ||
            (uintptr_t)append->payload[i].iov_base % CG_WAL_BLOCK != 0) {
            return false;
        }
    }
    return wal_record_legal(&append->record) && total == append->record.payload_length &&
           append->payload_count < WAL_BATCH_PIECES &&
           wal_region_size(WAL_BATCH_HEADER_SIZE + encoded) + total <= wal->batch_bytes_max;
}

// False: there is no memory for another batch. One of those under way will be free.
static bool add(struct cg_wal *wal, struct cg_wal_append *append, uint32_t encoded) {
    struct wal_batch *batch = wal_batch_open(wal);
    if (batch == NULL || !wal_batch_takes(wal, batch, append, encoded)) {
        batch = wal_batch_push(wal);
    }
    if (batch != NULL) {
        if (batch->payload == 0) {
            batch->appended_ns = cg_reactor_now(wal->reactor);
        }
        wal_batch_add(wal, batch, append, encoded);
    }
    return batch != NULL;
}

static void add_waiting(struct cg_wal *wal) {
    struct cg_list *node;
    while (wal->error == 0 && (node = cg_list_pop_front(&wal->waiting)) != NULL) {
        struct cg_wal_append *append = CG_CONTAINER_OF(node, struct cg_wal_append, node);
        if (!add(wal, append, wal_record_encoded_size(&append->record))) {
            cg_list_push_front(&wal->waiting, node);
            return;
        }
    }
}

void cg_wal_append(struct cg_wal *wal, struct cg_wal_append *append) {
    assert(append->done != NULL);
    uint32_t encoded = wal_record_encoded_size(&append->record);
    if (!append_legal(wal, append, encoded)) {
        refuse(wal, append, -EINVAL);
        return;
    }
    if (wal->error != 0) {
        refuse(wal, append, wal->error);
        return;
    }
    if (!cg_list_empty(&wal->waiting) || !add(wal, append, encoded)) {
        cg_list_push_back(&wal->waiting, &append->node);
    }
    if (wal->in_flight_count < wal->batches_in_flight && wal->opening == NULL) {
        defer_flush(wal);
    }
}

// ---- Failure

static void finish_appends(struct wal_batch *batch, int status) {
    struct cg_list done;
    cg_list_init(&done);
    cg_list_splice_back(&done, &batch->appends);
    uint64_t lsn = batch->lsn;
    uint64_t payload_lsn = lsn + wal_region_size(batch->used);
    wal_batch_release(batch->wal, batch);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&done)) != NULL) {
        struct cg_wal_append *append = CG_CONTAINER_OF(node, struct cg_wal_append, node);
        append->status = status;
        append->lsn = lsn;
        append->payload_lsn = append->record.payload_length > 0 ? payload_lsn : 0;
        payload_lsn += append->record.payload_length;
        append->done(append);
    }
}

static void set_error(struct cg_wal *wal, int error, const char *what) {
    if (wal->error == 0) {
        wal->error = error;
        cg_log(CG_LOG_ERROR, "wal: %s at log position %llu failed: %s", what,
               (unsigned long long)wal->next_lsn, strerror(-error));
    }
}

// Everything that was not submitted fails, after what was: callers see log order in failure too.
static void fail_queue(struct cg_wal *wal) {
    if (wal->error == 0 || wal->in_flight_count != 0 || wal->opening != NULL) {
        return;
    }
    wal->retired = true;
    wal->queued_bytes = 0;
    wal->open_bytes = 0;
    struct cg_list failed;
    cg_list_init(&failed);
    cg_list_splice_back(&failed, &wal->queue);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&failed)) != NULL) {
        finish_appends(CG_CONTAINER_OF(node, struct wal_batch, node), wal->error);
    }
    while ((node = cg_list_pop_front(&wal->waiting)) != NULL) {
        refuse(wal, CG_CONTAINER_OF(node, struct cg_wal_append, node), wal->error);
    }
}

static void finish_refused(struct cg_wal *wal) {
    struct cg_list refused;
    cg_list_init(&refused);
    cg_list_splice_back(&refused, &wal->refused);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&refused)) != NULL) {
        struct cg_wal_append *append = CG_CONTAINER_OF(node, struct cg_wal_append, node);
        append->done(append);
    }
}

// Whether the write has ended, for better or worse.
static bool write_ended(struct cg_wal *wal, struct cg_file_op *op, struct iovec *iov,
                        uint32_t bytes, const char *what) {
    if (op->result != (int64_t)bytes && wal_write_continues(wal, op, iov, bytes)) {
        return false;
    }
    if (op->result < 0) {
        set_error(wal, (int)op->result, what);
        wal_repeat_parked(wal); // they wait no longer
    } else if (wal->blocked && cg_list_empty(&wal->parked)) {
        wal->blocked = false;
    }
    return true;
}

// ---- Switching segments

void wal_fill_header(const struct cg_wal *wal, uint64_t sequence,
                     struct wal_segment_header *header) {
    memcpy(header->uuid, wal->segments.uuid, CG_WAL_UUID_SIZE);
    header->sequence = sequence;
    header->incarnation = wal->incarnation;
    header->start_lsn = wal->next_lsn;
    header->durable_lsn = wal->durable_lsn;
}

static void header_done(struct cg_file_op *op) {
    struct cg_wal *wal = CG_CONTAINER_OF(op, struct cg_wal, header_op);
    if (!write_ended(wal, op, &wal->header_iov, CG_WAL_BLOCK, "writing a segment's header")) {
        return;
    }
    wal_segments_push_live(&wal->segments, wal->opening);
    wal->opening = NULL;
    wal_resume(wal);
}

// A batch is submitted to a segment only when the segment's header is durable: then a bad header in
// front of good batches is known to be corruption. Batches of the old segment may still be in
// flight; the header's durable_lsn tells.
static void switch_segment(struct cg_wal *wal) {
    struct wal_segments *set = &wal->segments;
    struct wal_segment *segment = wal_segment_take(set);
    wal_segments_grow(set, segment == NULL);
    if (segment == NULL && !wal->starved) {
        wal->starved_ns = cg_reactor_now(wal->reactor);
    }
    wal->starved = segment == NULL;
    if (segment == NULL) { // resumed by the preparation's end or by a recycling
        if (cg_wal_full(wal) && !set->growth_failed && wal->full != NULL) {
            wal->full(wal->full_context);
        }
        return;
    }
    wal_fill_header(wal, wal_segments_current(set)->header.sequence + 1, &segment->header);
    wal_segment_header_encode(&segment->header, wal->previous, wal->previous_used,
                              wal->header_block);
    wal->opening = segment;
    wal->opening_ns = cg_reactor_now(wal->reactor);
    wal->header_iov.iov_base = wal->header_block;
    wal->header_iov.iov_len = CG_WAL_BLOCK;
    wal->header_op.opcode = wal_segments_direct(set) ? CG_FILE_WRITE : CG_FILE_WRITE_BUFFERED;
    wal->header_op.fd = segment->handle;
    wal->header_op.iov = &wal->header_iov;
    wal->header_op.iovcnt = 1;
    wal->header_op.offset = 0;
    wal->header_op.done = header_done;
    wal->disk->ops->submit(wal->disk, &wal->header_op);
}

// ---- Submitting

static uint64_t write_offset(struct cg_wal *wal, const struct wal_segment *current) {
    return wal_segment_offset(current, wal->next_lsn);
}

// Takes the first batch off the queue and hands it to the disk.
static void submit_batch(struct cg_wal *wal, struct wal_batch *batch,
                         const struct wal_segment *current) {
    uint32_t bytes = wal_batch_bytes(batch);
    cg_list_remove(&batch->node);
    wal->queued_bytes -= bytes;
    if (cg_list_empty(&wal->queue)) {
        wal->open_bytes = 0;
    }
    batch->op.offset = write_offset(wal, current);
    wal_batch_complete(wal, batch, current);
    batch->op.fd = current->handle;
    batch->op.iovcnt = batch->iovcnt;
    wal->sealed = batch->record_count == 0;
    cg_list_push_back(&wal->in_flight, &batch->node);
    wal->in_flight_count++;
    wal->stats.batches++;
    wal->stats.records += batch->record_count;
    wal->stats.bytes += bytes;
    batch->submitted_ns = cg_reactor_now(wal->reactor);
    wal->disk->ops->submit(wal->disk, &batch->op);
}

static void throttle_over(struct cg_timer *timer) {
    wal_resume(CG_CONTAINER_OF(timer, struct cg_wal, throttle_timer));
}

static bool is_throttled(struct cg_wal *wal, const struct wal_batch *batch) {
    uint64_t now = cg_reactor_now(wal->reactor);
    uint64_t since = wal->throttled_since_ns != 0 ? wal->throttled_since_ns : now;
    bool waits = batch->payload > 0 && now - since < THROTTLE_MAX_NS && wal->delay_ns != NULL &&
                 now - batch->appended_ns < wal->delay_ns(wal->full_context, wal->next_lsn) &&
                 cg_timer_arm(wal->reactor, &wal->throttle_timer, now + THROTTLE_POLL_NS) == 0;
    wal->throttled_since_ns = waits ? since : 0;
    wal->stats.throttled_ns += waits ? 0 : now - since;
    return waits;
}

static void flush(struct cg_deferred *deferred) {
    struct cg_wal *wal = CG_CONTAINER_OF(deferred, struct cg_wal, flush);
    add_waiting(wal);
    while (wal->error == 0 && wal->opening == NULL && !cg_list_empty(&wal->queue) &&
           wal->in_flight_count < wal->batches_in_flight) {
        struct wal_batch *batch = CG_CONTAINER_OF(wal->queue.next, struct wal_batch, node);
        const struct wal_segment *current = wal_segments_current(&wal->segments);
        if (is_throttled(wal, batch)) {
            break;
        }
        wal_batch_decide_front(wal, batch);
        if (write_offset(wal, current) + wal_batch_bytes(batch) > current->size) {
            switch_segment(wal);
            break;
        }
        submit_batch(wal, batch, current);
    }
    fail_queue(wal);
    finish_refused(wal);
}

void cg_wal_give_up(struct cg_wal *wal) {
    wal->error = wal->error != 0 ? wal->error : -ECANCELED;
    wal->segments.closed = true;
    wal_repeat_parked(wal);
    defer_flush(wal);
}

void wal_resume(struct cg_wal *wal) {
    if (!cg_list_empty(&wal->queue) || !cg_list_empty(&wal->waiting) || wal->error != 0) {
        defer_flush(wal);
    }
}

// ---- Completing

static void arm_seal(struct cg_wal *wal) {
    wal->last_done_ns = cg_reactor_now(wal->reactor);
    if (!wal->sealed && !cg_timer_armed(&wal->seal_timer)) {
        // Without memory for the timer there is no seal this time; the next batch tries again.
        (void)cg_timer_arm(wal->reactor, &wal->seal_timer, wal->last_done_ns + WAL_SEAL_DELAY_NS);
    }
}

// Rearmed rather than moved with every batch, so that a busy log pays nothing for it.
static void seal_fire(struct cg_timer *timer) {
    struct cg_wal *wal = CG_CONTAINER_OF(timer, struct cg_wal, seal_timer);
    uint64_t due = wal->last_done_ns + WAL_SEAL_DELAY_NS;
    if (wal->error != 0 || wal->sealed) {
        return;
    }
    if (wal->in_flight_count != 0 || !cg_list_empty(&wal->queue) ||
        cg_reactor_now(wal->reactor) < due) {
        arm_seal(wal);
        return;
    }
    if (wal_batch_push(wal) != NULL) {
        defer_flush(wal);
    }
}

// Acknowledges from the front of the log on, as far as writes have completed.
static void complete_in_order(struct cg_wal *wal) {
    while (!cg_list_empty(&wal->in_flight)) {
        struct wal_batch *batch = CG_CONTAINER_OF(wal->in_flight.next, struct wal_batch, node);
        if (!batch->complete) {
            break;
        }
        cg_list_remove(&batch->node);
        wal->in_flight_count--;
        uint32_t bytes = wal_batch_bytes(batch);
        if (batch->op.result != (int64_t)bytes) {
            wal->retired = true;
        }
        if (!wal->retired) {
            wal->durable_lsn = batch->lsn + bytes - batch->front_bytes;
        }
        finish_appends(batch, wal->retired ? wal->error : 0);
    }
}

void wal_batch_done(struct cg_file_op *op) {
    struct wal_batch *batch = CG_CONTAINER_OF(op, struct wal_batch, op);
    struct cg_wal *wal = batch->wal;
    if (!write_ended(wal, op, batch->iov, wal_batch_bytes(batch), "a write")) {
        return;
    }
    batch->complete = true;
    cg_latency_add(&wal->stats.latency, cg_reactor_now(wal->reactor) - batch->submitted_ns);
    complete_in_order(wal);
    arm_seal(wal);
    wal_resume(wal);
}

// ---- Life cycle

static void prepared(void *context) {
    struct cg_wal *wal = context;
    wal_resume(wal);
    wal_segments_grow(&wal->segments, false);
}

int wal_writer_init(struct cg_wal *wal) {
    cg_list_init(&wal->queue);
    cg_list_init(&wal->in_flight);
    cg_list_init(&wal->spare);
    cg_list_init(&wal->refused);
    cg_list_init(&wal->waiting);
    cg_list_init(&wal->parked);
    cg_list_init(&wal->flush.node);
    wal->flush.run = flush;
    wal->seal_timer.fire = seal_fire;
    wal->throttle_timer.fire = throttle_over;
    wal->sealed = true;
    wal->segments.prepared = prepared;
    wal->segments.context = wal;
    wal->header_block = aligned_alloc(CG_WAL_BLOCK, CG_WAL_BLOCK);
    if (wal->header_block == NULL) {
        return -ENOMEM;
    }
    for (unsigned i = 0; i <= wal->batches_in_flight; i++) {
        struct wal_batch *batch = wal_batch_create(wal);
        if (batch == NULL) {
            return -ENOMEM;
        }
        wal_batch_release(wal, batch);
    }
    return 0;
}

void wal_writer_destroy(struct cg_wal *wal) {
    cg_timer_disarm(&wal->seal_timer);
    cg_timer_disarm(&wal->throttle_timer);
    cg_reactor_undefer(&wal->flush);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&wal->queue)) != NULL ||
           (node = cg_list_pop_front(&wal->spare)) != NULL) {
        wal_batch_free(CG_CONTAINER_OF(node, struct wal_batch, node));
    }
    free(wal->header_block);
}

void wal_seal_blocking(struct cg_wal *wal) {
    const struct wal_segment *current = wal_segments_current(&wal->segments);
    if (wal->error != 0 || wal->sealed || current == NULL ||
        write_offset(wal, current) + CG_WAL_BLOCK > current->size) {
        return;
    }
    struct wal_batch *batch = wal_batch_take(wal);
    if (batch == NULL) {
        return;
    }
    uint64_t offset = write_offset(wal, current);
    wal_batch_complete(wal, batch, current);
    int64_t n =
        wal->disk->ops->write(wal->disk, current->handle, batch->region, CG_WAL_BLOCK, offset);
    if (n < 0) {
        cg_log(CG_LOG_WARNING, "wal: the closing seal could not be written: %s", strerror((int)-n));
    }
    wal_batch_free(batch);
}
