// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/checkpoint/home.h"

#include <assert.h>
#include <errno.h>

#include "base/crc32c.h"

_Static_assert(CG_HOME_BLOCKS <= 64, "`lost` has a bit for each");

static struct cg_store *store_of(const struct cg_home_step *step) {
    return step->chunk->copyset->store;
}

static uint8_t *data_at(const struct cg_home_step *step, uint32_t at) {
    return step->data + (size_t)at * CG_BLOCK_SIZE;
}

// ---- The end

// What the log has lost is written, too: the older content might pass for it.
static void arrived(const struct cg_home_step *step, uint32_t at) {
    struct cg_chunk *chunk = step->chunk;
    uint32_t cell = step->cell[at];
    cg_backlog_arrived(chunk, cell);
    if (step->direct) {
        cg_blockmap_set(chunk->syncing_blocks, cg_cell_block(cell), 1);
    } else {
        cg_chunk_mark_unsynced(chunk, cg_cell_block(cell), 1, true);
    }
    if ((step->lost >> at & 1U) == 0) {
        return;
    }
    store_of(step)->bad->crc_errors++;
    if (step->unreadable) {
        cg_damage_unreadable(chunk->copyset, chunk->id, chunk->file_id, cell);
    } else {
        cg_damage_found(chunk->copyset, chunk->id, chunk->file_id, cell,
                        "its data was lost from the log");
    }
}

static void end(struct cg_home_step *step, int result) {
    struct cg_chunk *chunk = step->chunk;
    if (result == 0 && chunk->generation == step->generation) { // else it has another file by now
        for (uint32_t at = 0; at < step->count; at++) {
            arrived(step, at);
        }
        step->block = chunk->moving_end;
    }
    chunk->moving_end = 0;
    cg_chunk_wake(chunk);
    step->done(step, result);
}

// ---- Writing

static void written(struct cg_file_op *op) {
    struct cg_home_run *run = CG_CONTAINER_OF(op, struct cg_home_run, op);
    struct cg_home_step *step = run->step;
    struct cg_store *store = store_of(step);
    if (op->result >= 0 && (size_t)op->result < run->iov.iov_len) { // the rest tells why
        run->iov.iov_base = (uint8_t *)run->iov.iov_base + op->result;
        run->iov.iov_len -= (size_t)op->result;
        op->offset += (uint64_t)op->result;
        store->disk->ops->submit(store->disk, op);
        return;
    }
    if (op->result < 0) {
        (void)cg_store_fault(store, CG_CALL_WRITE, op->result, "writing a chunk");
        step->result = (int)op->result;
    }
    if (--step->writing > 0) {
        return;
    }
    if (step->direct) {
        cg_direct_write_end(step->chunk, 0);
    } else {
        cg_cached_write_end(step->chunk);
    }
    end(step, step->result);
}

// How many from `at` on are side by side in the file.
static uint32_t run_length(const struct cg_home_step *step, uint32_t at) {
    uint32_t length = 1;
    while (at + length < step->count && step->cell[at + length] == step->cell[at] + length) {
        length++;
    }
    return length;
}

static void write_runs(struct cg_home_step *step, int handle) {
    struct cg_store *store = store_of(step);
    assert(step->writing == 0);
    step->result = 0;
    for (uint32_t at = 0; at < step->count;) {
        uint32_t cell = step->cell[at];
        uint32_t length = run_length(step, at);
        struct cg_home_run *run = &step->run[step->writing++];
        *run = (struct cg_home_run){
            .op = {.opcode = step->direct ? CG_FILE_WRITE : CG_FILE_WRITE_BUFFERED,
                   .fd = handle,
                   .iov = &run->iov,
                   .iovcnt = 1,
                   .offset = cg_region_offset(store->format.chunk_size, cg_cell_region(cell),
                                              cg_cell_block(cell)),
                   .done = written},
            .iov = {data_at(step, at), (size_t)length * CG_BLOCK_SIZE},
            .step = step,
        };
        store->disk->ops->submit(store->disk, &run->op);
        at += length;
    }
}

static void write_cached(struct cg_cached_write *write) {
    struct cg_home_step *step = CG_CONTAINER_OF(write, struct cg_home_step, write);
    if (cg_cached_write_begin(step->chunk, write)) {
        write_runs(step, step->file->handle);
    }
}

// ---- Reading

static uint64_t find_lost(const struct cg_home_step *step) {
    uint64_t lost = 0;
    for (uint32_t at = 0; at < step->count; at++) {
        struct cg_cell_content content;
        if (cg_chunk_cell(step->chunk, step->cell[at], &content) &&
            cg_crc32c(0, data_at(step, at), CG_BLOCK_SIZE) != content.crc) {
            lost |= UINT64_C(1) << at;
        }
    }
    return lost;
}

static void gathered(void *user, int result) {
    struct cg_home_step *step = user;
    struct cg_chunk *chunk = step->chunk;
    cg_wal_gather_destroy(step->gather);
    step->gather = NULL;
    if (result < 0) {
        end(step, result);
        return;
    }
    step->unreadable = result > 0;
    step->lost = find_lost(step);
    step->doubts = step->lost != 0 && step->patient;
    if (step->doubts) {
        end(step, -EBADMSG);
        return;
    }
    int handle = cg_backlog_has_readers(chunk) ? -1 : cg_direct_write_begin(chunk, step->file, 0);
    step->direct = handle >= 0;
    if (step->direct) {
        write_runs(step, handle);
    } else {
        step->write = (struct cg_cached_write){.go_on = write_cached};
        write_cached(&step->write);
    }
}

int cg_home_step_start(struct cg_home_step *step) {
    struct cg_chunk *chunk = step->chunk;
    struct cg_store *store = store_of(step);
    assert(chunk->refs > 0 && chunk->moving_end == 0 && step->blocks_max <= CG_HOME_BLOCKS);
    step->gather = cg_wal_gather_create(store->wal, CG_HOME_BLOCKS);
    if (step->gather == NULL) {
        return -ENOMEM;
    }
    step->doubts = false;
    step->generation = chunk->generation;
    step->count = 0;
    chunk->moving_end = step->block;
    struct cg_backlog_block next;
    while (step->count < step->blocks_max && cg_backlog_next_due(chunk, chunk->moving_end, &next)) {
        cg_backlog_gather(store, step->gather, next.lsn, data_at(step, step->count));
        step->cell[step->count++] = next.cell;
        chunk->moving_end = cg_cell_block(next.cell) + 1;
    }
    chunk->moving_first = cg_cell_block(step->cell[0]);
    cg_wal_gather_start(step->gather, gathered, step);
    return 0;
}
