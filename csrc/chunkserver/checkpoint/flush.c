// SPDX-License-Identifier: BSD-3-Clause
//
// A checkpoint's part for one chunk: its backlog goes home and its data is written back, slice by
// slice, its metadata goes to the slot that is not the newest or to a patch, and the file is
// synced.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "chunkserver/checkpoint/state.h"
#include "chunkserver/chunks/patch.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/log/defect.h"

// The disk is given a slice of a chunk when it is through with the one before, or later: what the
// log writes meanwhile waits for a few blocks, not for thousands. The last one is left to the sync.
#define SLICE_MAX  64U // blocks
#define SLICES_MIN 16U // of a small chunk
#define PAUSE_NS   (1 * CG_NS_PER_MS)

// Chunks that are saved side by side. Where each has only a few blocks, as after random writes all
// over a large volume, they are more: their syncs are what takes the time, and the disk joins them.
#define FLUSHES_MIN 2U
// One more for each such delay of log writes: they wait for the checkpoint anyway.
#define DELAY_PER_FLUSH_NS (15 * CG_NS_PER_MS)

// Of the backlog a step takes so many blocks, and all that it can when it lags by so much.
#define STEP_MIN     16U
#define STEP_LAG_MAX 0.125

// A read may fail for a moment, and what the log has may be the only copy. Of a whole checkpoint.
#define REREADS_MAX 20U
#define REREAD_NS   (100 * CG_NS_PER_MS)

static void end_step(struct cg_flush *flush) {
    if (flush->step_ns != 0) {
        cg_schedule_rest(&flush->store->checkpoint->schedule, flush->step_ns,
                         cg_reactor_now(flush->store->reactor));
        flush->step_ns = 0;
    }
}

static void flush_end(struct cg_flush *flush, bool saved) {
    struct cg_store *store = flush->store;
    struct cg_chunk *chunk = flush->chunk;
    end_step(flush);
    chunk->flushing = false;
    saved = saved || store->disk_error != 0; // then nothing is saved any more
    if (!saved && chunk->exists) {
        cg_chunk_mark_dirty(chunk);
    } else if (chunk->backlog.count > 0) {
        cg_chunk_mark_changed(chunk, 0, 0);
    }
    struct cg_backlog_block due;
    if (chunk->generation != flush->generation && cg_backlog_next_due(chunk, 0, &due)) {
        // It has another file by now, to which this checkpoint has to bring the backlog.
        cg_list_remove(&chunk->dirty);
        cg_list_push_back(&store->checkpoint->chunks, &chunk->dirty);
    }
    cg_chunk_file_unref(store, flush->file);
    flush->chunk = NULL;
    free(flush->table);
    flush->table = NULL;
    free(flush->patch);
    flush->patch = NULL;
    cg_chunk_put(chunk);
    flush->done(flush, saved);
}

static bool has_table(uint32_t length, unsigned place) {
    return length != 0 && place != CG_TABLE_IN_SLOT;
}

// Where holes cannot be made the tables' space stays in use.
static void tables_freed(struct cg_file_op *op) {
    flush_end(CG_CONTAINER_OF(op, struct cg_flush, op), true);
}

// No slot that counts names a table outside of it any more.
static void free_tables(struct cg_flush *flush) {
    uint32_t size = flush->header.chunk_size;
    flush->op = (struct cg_file_op){
        .opcode = CG_FILE_FALLOCATE,
        .fd = flush->file->handle,
        .mode = CG_PUNCH_HOLE,
        .offset = cg_table_offset(size, 0),
        .length = 2 * (uint64_t)size,
        .done = tables_freed,
    };
    flush->store->disk->ops->submit(flush->store->disk, &flush->op);
}

// False: memory is short.
static bool note_saved(struct cg_flush *flush) {
    struct cg_chunk *chunk = flush->chunk;
    chunk->unsure = false;
    chunk->unsynced = 0;
    memset(chunk->syncing_blocks, 0, sizeof(chunk->syncing_blocks));
    if (flush->patch != NULL) {
        cg_chunk_table_patch(&chunk->copyset->table, chunk->id, flush->patch);
        flush->patch = NULL;
        return true;
    }
    chunk->newest = flush->slot;
    chunk->table_length = flush->header.table_length;
    chunk->table_crc = flush->header.table_crc;
    chunk->table_place = flush->header.table_place;
    chunk->table_change = flush->table_change;
    chunk->sequence++;
    cg_damage_cells_repaired(chunk, CG_BAD_SLOT(flush->slot), 1);
    return cg_chunk_table_set(&chunk->copyset->table, chunk->id, chunk->sequence) == 0;
}

static void flush_synced(struct cg_file_op *op) {
    struct cg_flush *flush = CG_CONTAINER_OF(op, struct cg_flush, op);
    struct cg_chunk *chunk = flush->chunk;
    bool frees = has_table(chunk->table_length, chunk->table_place) &&
                 !has_table(flush->header.table_length, flush->header.table_place);
    bool noted = true;
    if (op->result < 0) {
        // The kernel may have dropped the dirty pages: trying again would prove nothing.
        (void)cg_store_fault(flush->store, CG_CALL_SYNC, op->result, "syncing a chunk");
    } else if (chunk->generation == flush->generation) {
        noted = note_saved(flush);
    }
    if (frees && op->result >= 0 && noted && chunk->generation == flush->generation) {
        free_tables(flush);
    } else {
        flush_end(flush, op->result >= 0 && noted);
    }
}

static void flush_write(struct cg_flush *flush);

static void sync_failed(struct cg_flush *flush, int64_t error) {
    (void)cg_store_fault(flush->store, CG_CALL_SYNC, error, "syncing a chunk");
    flush_end(flush, false);
}

static void flush_written_back(struct cg_file_op *op) {
    struct cg_flush *flush = CG_CONTAINER_OF(op, struct cg_flush, op);
    if (op->result < 0 && op->result != -ENOSYS) { // then the sync does it all
        sync_failed(flush, op->result);            // which the next sync may not tell again
    } else {
        flush_write(flush);
    }
}

static void write_failed(struct cg_flush *flush, int64_t error, const char *what) {
    if (cg_store_fault(flush->store, CG_CALL_WRITE, error, what) == CG_FAULT_FULL &&
        cg_space_make_room(flush->store, error)) {
        flush_write(flush);
    } else {
        flush_end(flush, false);
    }
}

static void went_home(struct cg_home_step *step, int result) {
    struct cg_flush *flush = CG_CONTAINER_OF(step, struct cg_flush, home);
    struct cg_reactor *reactor = flush->store->reactor;
    if (result == 0) {
        flush_write(flush);
    } else if (!step->doubts) {
        write_failed(flush, result, "writing a chunk");
    } else if (cg_timer_arm(reactor, &flush->reread, cg_reactor_now(reactor) + REREAD_NS) == 0) {
        flush->store->checkpoint->rereads++;
    } else {
        flush_end(flush, false);
    }
}

static void pause_over(struct cg_timer *timer) {
    flush_write(CG_CONTAINER_OF(timer, struct cg_flush, pause));
}

static void reread(struct cg_timer *timer) {
    flush_write(CG_CONTAINER_OF(timer, struct cg_flush, reread));
}

void cg_flush_go_on(struct cg_flush *flush) {
    if (cg_timer_armed(&flush->pause)) {
        cg_timer_disarm(&flush->pause);
        flush_write(flush);
    }
}

// Whether clients read, and the log has room for a checkpoint that yields to them.
static bool yields(const struct cg_store *store) {
    const struct cg_checkpoint *checkpoint = store->checkpoint;
    return cg_reactor_now(store->reactor) < store->read_until_ns && !checkpoint->hurried &&
           store->disk_error == 0 &&
           cg_schedule_log_lag(&checkpoint->schedule, cg_checkpoint_progress(store)) <= 0;
}

// See cg_schedule_lag. There is no time if somebody waits for the end, and no reason to take any if
// nobody reads and the log has written nothing since the last look.
static double look_at_lag(struct cg_flush *flush) {
    const struct cg_store *store = flush->store;
    end_step(flush);
    if (yields(store)) {
        return cg_reactor_now(store->reactor) < store->checkpoint->schedule.rests_until_ns ? -1 : 0;
    }
    uint64_t progress = cg_checkpoint_progress(store);
    bool writes = progress != flush->progress || cg_wal_writing_since(store->wal) != 0;
    flush->progress = progress;
    if (!writes || store->checkpoint->hurried || store->disk_error != 0) {
        return 1;
    }
    return cg_schedule_lag(&store->checkpoint->schedule, progress, cg_reactor_now(store->reactor));
}

// Whether the next slice waits. Without memory for a timer there is no pause.
static bool waits(struct cg_flush *flush, double lag) {
    struct cg_reactor *reactor = flush->store->reactor;
    uint64_t now = cg_reactor_now(reactor);
    if (lag < 0 && cg_timer_arm(reactor, &flush->pause, now + PAUSE_NS) == 0) {
        return true;
    }
    flush->step_ns = now;
    return false;
}

// No more than it takes to keep up: the log's next write waits behind them.
static uint32_t step_blocks(double lag) {
    double part = lag <= 0 ? 0 : lag < STEP_LAG_MAX ? lag / STEP_LAG_MAX : 1;
    return STEP_MIN + (uint32_t)(part * (CG_HOME_BLOCKS - STEP_MIN));
}

// The next step of the backlog that begins below `end`, as soon as it is due. False: there is none.
static bool write_home(struct cg_flush *flush, uint32_t end) {
    struct cg_backlog_block next;
    if (flush->chunk->generation != flush->generation || flush->store->disk_error != 0 ||
        !cg_backlog_next_due(flush->chunk, flush->home.block, &next) ||
        cg_cell_block(next.cell) >= end) {
        flush->home.block = flush->home.block > end ? flush->home.block : end;
        return false;
    }
    double lag = look_at_lag(flush);
    flush->home.patient = flush->store->checkpoint->rereads < REREADS_MAX;
    flush->home.blocks_max = step_blocks(lag);
    if (!waits(flush, lag) && cg_home_step_start(&flush->home) != 0) {
        flush_end(flush, false);
    }
    return true;
}

static uint32_t slice_of(uint32_t blocks) {
    return blocks / SLICES_MIN < SLICE_MAX ? blocks / SLICES_MIN : SLICE_MAX;
}

// The next slice with data in the page cache, as soon as it is due. False: there is none.
static bool write_back(struct cg_flush *flush) {
    uint32_t count = flush->header.chunk_size / CG_BLOCK_SIZE;
    uint32_t slice = slice_of(count);
    if (flush->sparse && flush->block == 0) {
        if (waits(flush, look_at_lag(flush))) {
            return true;
        }
        flush->block = count;
        flush->store->checkpoint->schedule.done += count;
    }
    while (flush->block + slice < count) {
        uint32_t first = flush->block;
        if (write_home(flush, first + slice)) {
            return true;
        }
        bool dirty = cg_blockmap_any(flush->chunk->cached_blocks, first, slice);
        if (dirty && waits(flush, look_at_lag(flush))) {
            return true;
        }
        flush->block += slice;
        flush->store->checkpoint->schedule.done += slice;
        if (dirty) {
            flush->op = (struct cg_file_op){
                .opcode = CG_FILE_WRITE_BACK,
                .fd = flush->file->handle,
                .offset = CG_CHUNK_DATA_OFFSET + (uint64_t)first * CG_BLOCK_SIZE,
                .length = (uint64_t)slice * CG_BLOCK_SIZE,
                .done = flush_written_back,
            };
            flush->store->disk->ops->submit(flush->store->disk, &flush->op);
            return true;
        }
    }
    return !CG_DEFECT(RECYCLED_BEFORE_HOME) && write_home(flush, count);
}

// The newest slot that we found may be in the page cache alone: a predecessor that was killed wrote
// it and had no time to sync it. It has to be durable before the other one, which may be the only
// whole one on the medium, is written over.
static void flush_sure(struct cg_file_op *op) {
    struct cg_flush *flush = CG_CONTAINER_OF(op, struct cg_flush, op);
    if (op->result < 0) {
        sync_failed(flush, op->result);
        return;
    }
    flush->sure = true;
    flush_write(flush);
}

// In whole blocks. The kernel would first read a partial one, which may be unreadable.
static uint32_t table_bytes(const struct cg_flush *flush) {
    return (flush->header.table_length + CG_BLOCK_SIZE - 1) / CG_BLOCK_SIZE * CG_BLOCK_SIZE;
}

static void flush_written(struct cg_file_op *op) {
    struct cg_flush *flush = CG_CONTAINER_OF(op, struct cg_flush, op);
    cg_cached_write_end(flush->chunk);
    if (op->result < 0) {
        write_failed(flush, op->result, "writing a chunk's metadata");
        return;
    }
    flush->written += (uint32_t)op->result;
    if (flush->table != NULL && flush->written == table_bytes(flush)) {
        free(flush->table);
        flush->table = NULL;
        flush->written = 0;
    }
    flush_write(flush);
}

// What is in the file by now will be on the medium when the sync is through.
static void begin_sync(struct cg_chunk *chunk) {
    for (unsigned i = 0; i < CG_BLOCKMAP_BYTES; i++) {
        chunk->syncing_blocks[i] |= chunk->unsynced_blocks[i];
    }
    memset(chunk->unsynced_blocks, 0, sizeof(chunk->unsynced_blocks));
    memset(chunk->cached_blocks, 0, sizeof(chunk->cached_blocks));
}

// The defect takes direct writes for durable, and spares the sync of a file that had no others.
static bool skips_sync(const struct cg_flush *flush) {
    const struct cg_chunk *chunk = flush->chunk;
    return CG_DEFECT(DIRECT_NOT_SYNCED) && chunk->sequence > 0 &&
           !cg_blockmap_any(chunk->cached_blocks, 0, CG_BLOCKMAP_BLOCKS) &&
           !cg_blockmap_any(chunk->syncing_blocks, 0, CG_BLOCKMAP_BLOCKS);
}

static void flush_admitted(struct cg_cached_write *write) {
    flush_write(CG_CONTAINER_OF(write, struct cg_flush, write));
}

static void flush_write(struct cg_flush *flush) {
    struct cg_store *store = flush->store;
    if (write_back(flush)) {
        return;
    }
    flush->op = (struct cg_file_op){.fd = flush->file->handle};
    if (!flush->sure) {
        flush->op.opcode = CG_FILE_FDATASYNC;
        flush->op.done = flush_sure;
    } else if (flush->patch != NULL ||
               (flush->table == NULL && flush->written == cg_chunk_slot_length(flush->data))) {
        bool lazy =
            flush->patch != NULL ? CG_DEFECT(PATCHED_BEFORE_SYNC) : CG_DEFECT(RECYCLED_BEFORE_SYNC);
        flush->op.opcode = lazy || skips_sync(flush) ? CG_FILE_SYNC_RANGE : CG_FILE_FDATASYNC;
        flush->op.done = flush_synced;
        if (flush->chunk->generation == flush->generation) {
            begin_sync(flush->chunk);
        }
    } else if (!cg_cached_write_begin(flush->chunk, &flush->write)) {
        return;
    } else {
        const struct cg_chunk_header *header = &flush->header;
        bool table = flush->table != NULL;
        flush->iov = (struct iovec){
            (table ? flush->table : flush->data) + flush->written,
            (table ? table_bytes(flush) : cg_chunk_slot_length(flush->data)) - flush->written};
        flush->op.opcode = CG_FILE_WRITE_BUFFERED;
        flush->op.iov = &flush->iov;
        flush->op.iovcnt = 1;
        flush->op.offset = (table ? cg_table_offset(header->chunk_size, header->table_place)
                                  : (uint64_t)flush->slot * CG_CHUNK_SLOT_STRIDE) +
                           flush->written;
        flush->op.done = flush_written;
        flush->op.rw_flags = CG_DEFECT(DIRECT_NOT_SYNCED) ? RWF_DSYNC : 0;
    }
    store->disk->ops->submit(store->disk, &flush->op);
}

// What the slot will say. The table of versions goes to the place that the newest slot does not
// name, if it is not what is there. False: memory is short.
static bool take_header(struct cg_flush *flush, const struct cg_chunk *chunk) {
    struct cg_chunk_header *header = &flush->header;
    *header = cg_chunk_next_header(chunk);
    header->table_length = chunk->table_length;
    header->table_crc = chunk->table_crc;
    header->table_place = chunk->table_place;
    flush->table_change = chunk->versions.change;
    if (chunk->versions.change == chunk->table_change) {
        return true;
    }
    header->table_length = (uint32_t)cg_versions_size(&chunk->versions);
    header->table_crc = 0;
    if (header->table_length == 0) {
        return true;
    }
    if (cg_versions_are_places(&chunk->versions)) {
        header->table_place = CG_TABLE_IN_SLOT;
        cg_chunks_note_snapshots(flush->store);
        return true;
    }
    flush->table = calloc(1, table_bytes(flush));
    if (flush->table == NULL) {
        return false;
    }
    cg_versions_encode(&chunk->versions, header->sequence, flush->table);
    header->table_crc = cg_crc32c(0, flush->table, header->table_length);
    cg_chunks_note_snapshots(flush->store);
    header->table_place = chunk->table_place == 0 ? 1 : 0;
    return true;
}

static void take_metadata(struct cg_flush *flush, struct cg_chunk *chunk) {
    flush->patch = cg_patch_make(chunk, &flush->store->checkpoint->patch_room);
    if (flush->patch == NULL || CG_DEFECT(PATCH_FORGETS)) {
        memset(chunk->changed_blocks, 0, sizeof(chunk->changed_blocks));
    }
    if (flush->patch != NULL) {
        return;
    }
    cg_chunk_slot_encode(&flush->header, chunk->slot->allocated, chunk->slot->crc, flush->data);
    cg_chunk_slot_finish(flush->data, &chunk->versions);
}

// Direct writes are with the disk already, and need only the sync.
static void weigh(struct cg_flush *flush, const struct cg_chunk *chunk) {
    uint32_t count = flush->header.chunk_size / CG_BLOCK_SIZE;
    uint32_t blocks = chunk->backlog.count + cg_blockmap_count(chunk->cached_blocks, 0, count);
    flush->sparse = blocks <= slice_of(count);
    blocks += flush->patch == NULL ? CG_CHUNK_SLOT_STORED / CG_BLOCK_SIZE : 0;
    flush->weight = flush->sparse ? blocks : SLICE_MAX;
}

bool cg_flush_has_room(const struct cg_checkpoint *checkpoint) {
    const struct cg_store *store = checkpoint->store;
    if (checkpoint->flushing < FLUSHES_MIN) {
        return true;
    }
    uint64_t flushes =
        FLUSHES_MIN + cg_checkpoint_delay_ns(store, cg_wal_tail(store->wal)) / DELAY_PER_FLUSH_NS;
    // Each keeps up to two descriptors open: half of the chunks' are left to requests.
    return checkpoint->flushing < store->options.descriptors_max / 4 &&
           checkpoint->weight < flushes * SLICE_MAX && !yields(store) &&
           (checkpoint->hurried ||
            cg_schedule_lag(&checkpoint->schedule, cg_checkpoint_progress(store),
                            cg_reactor_now(store->reactor)) >= 0);
}

bool cg_flush_start(struct cg_flush *flush, struct cg_chunk *chunk) {
    assert(flush->chunk == NULL && chunk->exists && !chunk->flushing);
    struct cg_store *store = flush->store;
    int result = cg_chunk_open(chunk, false); // which may make it anew
    if (result != 0) {
        (void)cg_store_fault(store, CG_CALL_WRITE, result, "opening a chunk");
        return false;
    }
    if (!take_header(flush, chunk)) {
        return false;
    }
    cg_chunk_await_predecessor(chunk);
    cg_chunk_mark_clean(chunk);
    chunk->refs++;
    chunk->flushing = true;
    flush->chunk = chunk;
    flush->file = cg_chunk_file_ref(chunk->file);
    flush->generation = chunk->generation;
    flush->slot = 1 - chunk->newest;
    flush->sure = !chunk->unsure;
    flush->block = 0;
    flush->home.chunk = chunk;
    flush->home.file = flush->file;
    flush->home.block = 0;
    flush->home.done = went_home;
    flush->pause.fire = pause_over;
    flush->reread.fire = reread;
    flush->written = 0;
    flush->write = (struct cg_cached_write){.go_on = flush_admitted};
    take_metadata(flush, chunk);
    weigh(flush, chunk);
    store->checkpoint->weight += flush->weight;
    store->checkpoint->flushing++;
    flush_write(flush);
    return true;
}
