// SPDX-License-Identifier: BSD-3-Clause
//
// A batch before it is written: its memory, the records that it takes, and its header region, with
// the copy of the one before.
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/wal/state.h"

struct wal_batch *wal_batch_create(struct cg_wal *wal) {
    struct wal_batch *batch = malloc(sizeof(*batch));
    if (batch == NULL) {
        return NULL;
    }
    memset(&batch->op, 0, sizeof(batch->op));
    batch->front = aligned_alloc(CG_WAL_BLOCK, (size_t)2 * CG_WAL_BLOCK);
    if (batch->front == NULL) {
        free(batch);
        return NULL;
    }
    batch->region = batch->front + CG_WAL_BLOCK;
    batch->wal = wal;
    batch->op.opcode = wal_segments_direct(&wal->segments) ? CG_FILE_WRITE : CG_FILE_WRITE_BUFFERED;
    batch->op.iov = batch->iov;
    batch->op.done = wal_batch_done;
    cg_list_init(&batch->appends);
    cg_list_init(&batch->node);
    return batch;
}

void wal_batch_free(struct wal_batch *batch) {
    free(batch->front);
    free(batch);
}

struct wal_batch *wal_batch_take(struct cg_wal *wal) {
    struct cg_list *node = cg_list_pop_front(&wal->spare);
    struct wal_batch *batch;
    if (node != NULL) {
        wal->spare_count--;
        batch = CG_CONTAINER_OF(node, struct wal_batch, node);
    } else {
        batch = wal_batch_create(wal);
        if (batch == NULL) {
            return NULL;
        }
    }
    batch->used = WAL_BATCH_HEADER_SIZE;
    batch->front_bytes = 0;
    batch->payload = 0;
    batch->record_count = 0;
    batch->iovcnt = 1;
    batch->complete = false;
    return batch;
}

void wal_batch_release(struct cg_wal *wal, struct wal_batch *batch) {
    if (wal->spare_count >= WAL_SPARE_MAX) {
        wal_batch_free(batch);
        return;
    }
    // The front is the warmest in the cache.
    cg_list_push_front(&wal->spare, &batch->node);
    wal->spare_count++;
}

// The batch that still takes records is the last in the queue.
struct wal_batch *wal_batch_open(struct cg_wal *wal) {
    return cg_list_empty(&wal->queue) ? NULL
                                      : CG_CONTAINER_OF(wal->queue.prev, struct wal_batch, node);
}

// How long it is depends on the one before. To be called when a batch in the queue takes no more
// records: positions behind it are handed out from then on.
void wal_batch_decide_front(struct cg_wal *wal, struct wal_batch *batch) {
    uint32_t before = batch->node.prev == &wal->queue
                          ? wal->previous_used
                          : CG_CONTAINER_OF(batch->node.prev, struct wal_batch, node)->used;
    uint32_t bytes = wal_region_has_room(batch->used, before) ? 0 : CG_WAL_BLOCK;
    wal->queued_bytes += (uint64_t)bytes - batch->front_bytes;
    if (batch == wal_batch_open(wal)) {
        wal->open_bytes += (uint64_t)bytes - batch->front_bytes;
    }
    batch->front_bytes = bytes;
}

struct wal_batch *wal_batch_push(struct cg_wal *wal) {
    struct wal_batch *batch = wal_batch_take(wal);
    if (batch != NULL) {
        if (!cg_list_empty(&wal->queue)) {
            wal_batch_decide_front(wal, wal_batch_open(wal));
        }
        cg_list_push_back(&wal->queue, &batch->node);
        wal->open_bytes = wal_batch_bytes(batch);
        wal->queued_bytes += wal->open_bytes;
    }
    return batch;
}

bool wal_batch_takes(const struct cg_wal *wal, const struct wal_batch *batch,
                     const struct cg_wal_append *append, uint32_t encoded) {
    return batch->used + encoded <= WAL_USED_MAX &&
           batch->iovcnt + append->payload_count <= WAL_BATCH_PIECES &&
           wal_region_size(batch->used + encoded) + batch->payload +
                   append->record.payload_length <=
               wal->batch_bytes_max;
}

void wal_batch_add(struct cg_wal *wal, struct wal_batch *batch, struct cg_wal_append *append,
                   uint32_t encoded) {
    struct cg_wal_record record = append->record;
    record.digest = 0;
    for (int i = 0; i < append->payload_count; i++) {
        const struct iovec *piece = &append->payload[i];
        batch->iov[batch->iovcnt++] = *piece;
        record.digest = cg_wal_digest(record.digest, piece->iov_base, piece->iov_len);
    }
    wal_record_encode(&record, batch->region + batch->used);
    batch->used += encoded;
    batch->payload += append->record.payload_length;
    batch->record_count++;
    cg_list_push_back(&batch->appends, &append->node);
    uint64_t bytes = wal_batch_bytes(batch);
    wal->queued_bytes += bytes - wal->open_bytes;
    wal->open_bytes = bytes;
}

// ---- On its way to the disk

// Completes the region of a batch at the next LSN, and moves that on.
static void seal_region(struct cg_wal *wal, const struct wal_segment *current, uint8_t *region,
                        uint32_t used, uint32_t payload, uint32_t record_count) {
    struct wal_batch_header header = {
        .sequence = current->header.sequence,
        .incarnation = wal->incarnation,
        .lsn = wal->next_lsn,
        .durable_lsn = wal->durable_lsn,
        .used = used,
        .region = wal_region_size(used),
        .payload = payload,
        .record_count = record_count,
    };
    wal_batch_seal(&header, wal->segments.uuid, region);
    wal_region_put_copy(region, used, wal->previous, wal->previous_used);
    memcpy(wal->previous, region, used);
    wal->previous_used = used;
    wal->next_lsn += wal_batch_total(&header);
}

void wal_batch_complete(struct cg_wal *wal, struct wal_batch *batch,
                        const struct wal_segment *current) {
    if (batch->front_bytes > 0) {
        seal_region(wal, current, batch->front, WAL_BATCH_HEADER_SIZE, 0, 0);
    }
    batch->lsn = wal->next_lsn;
    seal_region(wal, current, batch->region, batch->used, batch->payload, batch->record_count);
    batch->iov[0].iov_base = batch->region - batch->front_bytes;
    batch->iov[0].iov_len = batch->front_bytes + wal_region_size(batch->used);
}
