// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/wal/gather.h"

#include <assert.h>
#include <stdlib.h>

#include "base/disk_fault.h"
#include "chunkserver/wal/state.h"

// Of one gather: the log's writes take their turn behind them.
#define READS_AT_ONCE 64U

// Blocks that are side by side in the log and in memory.
struct run {
    struct cg_file_op op;
    struct iovec iov;
    struct cg_wal_gather *gather;
    struct wal_segment *segment; // NULL: another file
    uint32_t *users;             // of that file
    uint32_t unreadable;
};

struct cg_wal_gather {
    struct cg_wal *wal;
    uint32_t capacity; // runs, like the next three
    uint32_t count;
    uint32_t begun;
    uint32_t ended;
    int result;
    void (*done)(void *user, int result);
    void *user;
    uint8_t *scratch; // what a sample is read into
    struct run run[];
};

struct cg_wal_gather *cg_wal_gather_create(struct cg_wal *wal, uint32_t blocks) {
    struct cg_wal_gather *gather = malloc(sizeof(*gather) + blocks * sizeof(struct run));
    if (gather != NULL) {
        *gather = (struct cg_wal_gather){.wal = wal, .capacity = blocks};
    }
    return gather;
}

void cg_wal_gather_destroy(struct cg_wal_gather *gather) {
    if (gather == NULL) {
        return;
    }
    assert(gather->begun == gather->ended);
    for (uint32_t i = 0; i < gather->count; i++) {
        if (gather->run[i].segment != NULL) {
            wal_unpin(gather->wal, gather->run[i].segment);
        } else {
            --*gather->run[i].users;
        }
    }
    free(gather->scratch);
    free(gather);
}

static void begin_reads(struct cg_wal_gather *gather) {
    struct cg_disk *disk = gather->wal->disk;
    while (gather->begun < gather->count && gather->begun - gather->ended < READS_AT_ONCE) {
        disk->ops->submit(disk, &gather->run[gather->begun++].op);
    }
}

// On a pool thread.
static void read_around(struct cg_file_op *op) {
    struct run *run = CG_CONTAINER_OF(op, struct run, op);
    uint8_t *data = run->iov.iov_base;
    op->result = cg_read_around(run->gather->wal->disk, op->fd, data, run->iov.iov_len, op->offset,
                                &run->unreadable);
    if (op->result >= 0 && (size_t)op->result < run->iov.iov_len) { // somebody has cut the file
        cg_fill_unreadable(data + op->result, run->iov.iov_len - (size_t)op->result);
        run->unreadable++;
    }
}

static void read_done(struct cg_file_op *op) {
    struct run *run = CG_CONTAINER_OF(op, struct run, op);
    struct cg_wal_gather *gather = run->gather;
    if (op->opcode == CG_FILE_READ && op->result != (int64_t)run->iov.iov_len) {
        op->opcode = CG_FILE_CALL;
        op->call = read_around;
        gather->wal->disk->ops->submit(gather->wal->disk, op);
        return;
    }
    if (op->result < 0) {
        gather->result = (int)op->result;
    } else if (gather->result >= 0) {
        gather->result += (int)run->unreadable;
    }
    if (++gather->ended == gather->count) {
        gather->done(gather->user, gather->result);
    } else {
        begin_reads(gather);
    }
}

// Returns the new run, or NULL if the block extends the last one.
static struct run *add(struct cg_wal_gather *gather, int handle, uint64_t offset, uint8_t *data) {
    assert(gather->begun == 0 && ((uintptr_t)data | offset) % CG_WAL_BLOCK == 0);
    struct run *last = gather->count > 0 ? &gather->run[gather->count - 1] : NULL;
    if (last != NULL && last->op.fd == handle && last->op.offset + last->iov.iov_len == offset &&
        (uint8_t *)last->iov.iov_base + last->iov.iov_len == data) {
        last->iov.iov_len += CG_WAL_BLOCK;
        return NULL;
    }
    assert(gather->count < gather->capacity);
    struct run *run = &gather->run[gather->count++];
    *run = (struct run){
        .op = {.opcode = CG_FILE_READ,
               .fd = handle,
               .iov = &run->iov,
               .iovcnt = 1,
               .offset = offset,
               .done = read_done},
        .iov = {data, CG_WAL_BLOCK},
        .gather = gather,
    };
    return run;
}

void cg_wal_gather_add(struct cg_wal_gather *gather, uint64_t lsn, uint8_t *data) {
    struct wal_segment *segment = wal_segments_find(&gather->wal->segments, lsn);
    assert(segment != NULL && lsn < gather->wal->durable_lsn);
    struct run *run = add(gather, segment->handle, wal_segment_offset(segment, lsn), data);
    if (run != NULL) {
        run->segment = segment;
        segment->readers++;
    }
}

void cg_wal_gather_add_file(struct cg_wal_gather *gather, int handle, uint64_t offset,
                            uint32_t *users, uint8_t *data) {
    struct run *run = add(gather, handle, offset, data);
    if (run != NULL) {
        run->users = users;
        ++*users;
    }
}

struct cg_wal_gather *cg_wal_gather_sample(struct cg_wal *wal, uint32_t blocks) {
    uint64_t live = wal->durable_lsn - wal->segments.needed_lsn;
    uint64_t stride = live / blocks / CG_WAL_BLOCK * CG_WAL_BLOCK;
    struct cg_wal_gather *gather = stride > 0 ? cg_wal_gather_create(wal, blocks) : NULL;
    if (gather != NULL) {
        gather->scratch = aligned_alloc(CG_WAL_BLOCK, (size_t)blocks * CG_WAL_BLOCK);
    }
    if (gather == NULL || gather->scratch == NULL) {
        cg_wal_gather_destroy(gather);
        return NULL;
    }
    for (uint32_t i = 0; i < blocks; i++) {
        cg_wal_gather_add(gather, wal->durable_lsn - (i + 1) * stride,
                          gather->scratch + (size_t)i * CG_WAL_BLOCK);
    }
    return gather;
}

void cg_wal_gather_start(struct cg_wal_gather *gather, void (*done)(void *user, int result),
                         void *user) {
    assert(gather->count > 0 && gather->begun == 0);
    gather->done = done;
    gather->user = user;
    begin_reads(gather);
}
