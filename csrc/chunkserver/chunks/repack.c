// SPDX-License-Identifier: BSD-3-Clause
//
// Finds the chunks to repack in the cache, and runs one step at a time.
#include "chunkserver/chunks/repack.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "base/crc32c.h"
#include "chunkserver/chunks/file_write.h"
#include "chunkserver/chunks/state.h"
#include "chunkserver/log/defect.h"

#define LONG_RUN  4U    // times a direct write
#define LOOKS_MAX 4096U // cached chunks in one search
#define PLANS_MAX 64U   // of these, whose versions are examined
#define REST      31U   // times as long as a step, while clients are active

struct transfer {
    struct cg_file_op op;
    struct iovec iov;
    struct step *step;
};

struct step {
    struct cg_store *store;
    struct cg_chunk *chunk;     // a reference
    struct cg_chunk_file *file; // a reference
    int direct;                 // negative: the page cache is used
    uint32_t generation;        // of the chunk
    uint64_t began_ns;
    struct cg_versions next;
    struct cg_move moves[CG_REPACK_MOVES];
    struct transfer transfers[CG_REPACK_MOVES];
    uint32_t count;   // of moves
    uint32_t pending; // transfers
    uint32_t freed;   // moves whose unused cells are punched
    bool failed;
    uint8_t *data; // the blocks of all moves, and then a metadata slot
    uint32_t bytes;
    struct cg_file_metadata metadata;
    unsigned slot;  // that is written next
    bool has_table; // that slot's table is written
    unsigned saved; // slots that are durable
    struct cg_file_op op;
};

static int handle_of(const struct step *step) {
    return step->direct >= 0 ? step->direct : step->file->handle;
}

static void submit(struct step *step, struct cg_file_op op) {
    step->op = op;
    step->op.fd = step->file->handle;
    step->store->disk->ops->submit(step->store->disk, &step->op);
}

static void free_step(struct step *step) {
    cg_versions_free(&step->next);
    free(step->data);
    free(step);
}

// ---- The end

static void end(struct step *step) {
    struct cg_store *store = step->store;
    struct cg_repack *repack = &store->cache->repack;
    struct cg_chunk *chunk = step->chunk;
    if (step->direct >= 0) {
        cg_direct_write_end(chunk, 0);
    } else {
        cg_cached_write_end(chunk);
    }
    chunk->flushing = false;
    chunk->repacking = false;
    chunk->packed = step->failed || step->count == 0;
    cg_blockmap_clear(chunk->busy, 0, CG_BLOCKMAP_BLOCKS);
    cg_chunk_wake(chunk);
    cg_reactor_defer(store->reactor, &store->shadow_work);
    cg_chunk_file_unref(store, step->file);
    cg_chunk_put(chunk);
    uint64_t now = cg_reactor_now(store->reactor);
    repack->rests_until_ns = now + (now - step->began_ns) * REST;
    repack->running = false;
    store->file_ops--;
    free_step(step);
    cg_repack_tend(store);
}

// Region 0 keeps its space for the current version, unless that is a hole. Where holes cannot be
// made, the space stays in use.
static void free_cells(struct cg_file_op *op) {
    struct step *step = CG_CONTAINER_OF(op, struct step, op);
    while (step->freed < step->count && step->store->disk_error == 0) {
        const struct cg_move *move = &step->moves[step->freed++];
        uint8_t region = step->failed ? move->to : move->hole ? 0 : move->from;
        if (step->failed ? move->to != 0 : move->to == 0) {
            submit(step, (struct cg_file_op){
                             .opcode = CG_FILE_FALLOCATE,
                             .mode = CG_PUNCH_HOLE,
                             .offset = cg_region_offset(step->metadata.header.chunk_size, region,
                                                        move->block),
                             .length = (uint64_t)move->count * CG_BLOCK_SIZE,
                             .done = free_cells,
                         });
            return;
        }
    }
    end(step);
}

// ---- The metadata

// The stamp makes readers of the vacated cells start again.
static void use_new_cells(struct step *step) {
    struct cg_chunk *chunk = step->chunk;
    struct cg_versions former = chunk->versions;
    assert(former.reserved == 0);
    cg_local_slot_begin(chunk->slot, &chunk->slot_pending);
    atomic_fetch_add(&chunk->slot->file_stamp, 1);
    chunk->versions = step->next;
    chunk->versions.change = former.change;
    step->next = former;
    for (const struct cg_move *move = step->moves; move < step->moves + step->count; move++) {
        cg_damage_cells_repaired(chunk, cg_cell(move->from, move->block), move->count);
        for (uint32_t block = move->block; block < move->block + move->count; block++) {
            cg_backlog_publish(chunk, block);
        }
    }
    cg_local_slot_end(chunk->slot, &chunk->slot_pending);
    step->metadata.versions = &chunk->versions;
    step->store->cache->repack.bytes += step->bytes;
}

static void note_slot(struct step *step) {
    struct cg_chunk *chunk = step->chunk;
    const struct cg_chunk_header *header = &step->metadata.header;
    chunk->newest = step->slot;
    chunk->sequence = header->sequence;
    chunk->table_length = header->table_length;
    chunk->table_crc = header->table_crc;
    chunk->table_place = header->table_place;
    cg_damage_cells_repaired(chunk, CG_BAD_SLOT(step->slot), 1);
    (void)cg_chunk_table_set(&chunk->copyset->table, chunk->id, chunk->sequence); // it is listed
    step->store->delivered++; // a checkpoint saves that table
}

// On a pool thread.
static void write_slot(struct cg_file_op *op) {
    struct step *step = CG_CONTAINER_OF(op, struct step, op);
    struct cg_disk *disk = step->store->disk;
    struct cg_file_metadata *metadata = &step->metadata;
    op->result = cg_file_write_table(disk, handle_of(step), metadata->versions, &metadata->header);
    step->has_table = op->result == 0;
    if (step->has_table) {
        op->result = cg_file_write_slot(disk, handle_of(step), step->slot, metadata);
    }
}

static void synced(struct cg_file_op *op);

static void sync_file(struct step *step, bool pretend) {
    submit(step, (struct cg_file_op){.opcode = pretend ? CG_FILE_SYNC_RANGE : CG_FILE_FDATASYNC,
                                     .done = synced});
}

// A slot that is written in part can be valid, because its checksums have not changed. Only loading
// it again tells which cells are in use, so the store is opened again. A torn table is replaced by
// the next checkpoint.
static void slot_written(struct cg_file_op *op) {
    struct step *step = CG_CONTAINER_OF(op, struct step, op);
    if (op->result == 0) {
        sync_file(step, CG_DEFECT(MOVE_NOT_SAVED));
        return;
    }
    const char *what = "writing a chunk's metadata";
    if (cg_store_fault(step->store, CG_CALL_WRITE, op->result, what) != CG_FAULT_FATAL &&
        step->has_table) {
        cg_store_retire(step->store, ENOSPC, what);
    }
    step->chunk->table_change = step->chunk->versions.change - 1;
    cg_chunk_mark_dirty(step->chunk);
    step->failed = true;
    end(step);
}

static void synced(struct cg_file_op *op) {
    struct step *step = CG_CONTAINER_OF(op, struct step, op);
    struct cg_chunk *chunk = step->chunk;
    if (op->result < 0) {
        (void)cg_store_fault(step->store, CG_CALL_SYNC, op->result, "syncing a chunk");
    }
    if (step->store->disk_error != 0 || chunk->generation != step->generation) {
        step->failed = true;
        end(step);
        return;
    }
    if (step->metadata.header.sequence > chunk->sequence) {
        if (step->saved++ == 0) {
            use_new_cells(step);
        }
        note_slot(step);
    }
    if (step->saved == 2) {
        free_cells(op);
        return;
    }
    step->slot = 1 - chunk->newest;
    step->metadata.header = cg_chunk_next_header(chunk);
    step->metadata.header.table_place = chunk->table_place == 0 ? 1 : 0;
    submit(step,
           (struct cg_file_op){.opcode = CG_FILE_CALL, .call = write_slot, .done = slot_written});
}

// ---- Copying

// Damage is left to reads and the scrub, which diagnose it.
static bool is_intact(const struct step *step, const struct transfer *transfer) {
    const struct cg_move *move = &step->moves[transfer - step->transfers];
    const uint8_t *data = transfer->iov.iov_base;
    for (uint32_t i = 0; i < move->count; i++) {
        struct cg_cell_content content;
        if (!cg_chunk_cell(step->chunk, cg_cell(move->from, move->block + i), &content) ||
            cg_crc32c(0, data + (size_t)i * CG_BLOCK_SIZE, CG_BLOCK_SIZE) != content.crc) {
            return false;
        }
    }
    return true;
}

static void transfer_end(struct step *step) {
    assert(step->pending > 0);
    if (--step->pending > 0) {
        return;
    }
    if (step->failed) {
        free_cells(&step->op);
    } else {
        sync_file(step, CG_DEFECT(MOVED_BEFORE_SYNC));
    }
}

static void transferred(struct cg_file_op *op) {
    struct transfer *transfer = CG_CONTAINER_OF(op, struct transfer, op);
    struct step *step = transfer->step;
    const struct cg_move *move = &step->moves[transfer - step->transfers];
    bool was_read = op->opcode == CG_FILE_READ;
    if (op->result < 0 && !was_read) {
        (void)cg_store_fault(step->store, CG_CALL_WRITE, op->result, "repacking a chunk");
    }
    step->failed = step->failed || op->result != (int64_t)transfer->iov.iov_len ||
                   (was_read && !is_intact(step, transfer));
    if (!was_read || step->failed) {
        transfer_end(step);
        return;
    }
    op->opcode = step->direct >= 0 ? CG_FILE_WRITE : CG_FILE_WRITE_BUFFERED;
    op->offset = cg_region_offset(step->metadata.header.chunk_size, move->to, move->block);
    step->store->disk->ops->submit(step->store->disk, op);
}

static void copy(struct step *step) {
    uint8_t *data = step->data;
    step->pending = 1;
    for (uint32_t i = 0; i < step->count; i++) {
        const struct cg_move *move = &step->moves[i];
        struct transfer *transfer = &step->transfers[i];
        if (move->hole) {
            continue;
        }
        *transfer = (struct transfer){
            .op = {.opcode = CG_FILE_READ,
                   .fd = handle_of(step),
                   .iov = &transfer->iov,
                   .iovcnt = 1,
                   .offset =
                       cg_region_offset(step->metadata.header.chunk_size, move->from, move->block),
                   .done = transferred},
            .iov = {data, (size_t)move->count * CG_BLOCK_SIZE},
            .step = step,
        };
        data += transfer->iov.iov_len;
        step->pending++;
        step->store->disk->ops->submit(step->store->disk, &transfer->op);
    }
    transfer_end(step);
}

// ---- A chunk without versions gets its original length back, which a shadow requires

// On a pool thread.
static void shorten(struct cg_file_op *op) {
    struct step *step = CG_CONTAINER_OF(op, struct step, op);
    struct cg_disk *disk = step->store->disk;
    op->result = disk->ops->truncate(disk, step->file->handle, cg_shadow_length(step->store));
}

static void shortened(struct cg_file_op *op) {
    struct step *step = CG_CONTAINER_OF(op, struct step, op);
    if (op->result < 0) {
        (void)cg_store_fault(step->store, CG_CALL_WRITE, op->result, "shortening a chunk file");
    }
    end(step);
}

static bool is_too_long(const struct cg_chunk *chunk) {
    const struct cg_store *store = chunk->copyset->store;
    return chunk->versions.used == 0 && chunk->table_place == CG_TABLE_IN_SLOT &&
           store->disk->ops->size(store->disk, chunk->file->handle) >
               (int64_t)cg_shadow_length(store);
}

// ---- The beginning

static bool is_at_rest(struct cg_chunk *chunk) {
    struct cg_copyset *copyset = chunk->copyset;
    return !cg_list_linked(&chunk->dirty) && !chunk->flushing && chunk->shadow == NULL &&
           chunk->direct_writes == 0 && chunk->cached_writes == 0 && !copyset->paused &&
           !copyset->gone && copyset->copied_index == 0 && cg_copyset_recovered(copyset) &&
           cg_list_empty(&chunk->waiting) && !cg_blockmap_any(chunk->busy, 0, CG_BLOCKMAP_BLOCKS) &&
           cg_bypass_may_move(copyset->log) &&
           (!cg_bypass_knows_chunk(copyset->log, chunk->id) || CG_DEFECT(MOVED_UNDER_ENTRIES));
}

// The second copy drops the records that the moves have made unnecessary. 0 or -ENOMEM.
static int prepare(struct step *step) {
    const struct cg_chunk *chunk = step->chunk;
    uint32_t long_blocks = LONG_RUN * step->store->options.direct_bytes / CG_BLOCK_SIZE;
    if (cg_versions_copy(&step->next, &chunk->versions) != 0) {
        return -ENOMEM;
    }
    step->count = cg_repack_plan(chunk, long_blocks, &step->next, step->moves);
    for (uint32_t i = 0; i < step->count; i++) {
        step->bytes += step->moves[i].hole ? 0 : step->moves[i].count * CG_BLOCK_SIZE;
    }
    step->data = aligned_alloc(CG_BLOCK_SIZE, step->bytes + CG_CHUNK_SLOT_ROOM);
    step->metadata = (struct cg_file_metadata){
        .header.chunk_size = step->store->format.chunk_size,
        .allocated = chunk->slot->allocated,
        .crcs = chunk->slot->crc,
        .versions = &step->next,
        .buffer = step->data != NULL ? step->data + step->bytes : NULL,
    };
    return step->data != NULL ? cg_versions_copy(&step->next, &step->next) : -ENOMEM;
}

static void begin(struct step *step) {
    struct cg_store *store = step->store;
    struct cg_chunk *chunk = step->chunk;
    assert(chunk->backlog.count == 0);
    cg_chunk_await_predecessor(chunk);
    if (!CG_DEFECT(MOVED_PAYLOAD_SENT)) {
        cg_bypass_moved(chunk->copyset->log, chunk->applied_index);
    }
    chunk->refs++;
    chunk->flushing = true;
    chunk->repacking = true;
    cg_blockmap_set(chunk->busy, 0, CG_BLOCKMAP_BLOCKS);
    step->file = cg_chunk_file_ref(chunk->file);
    step->generation = chunk->generation;
    step->began_ns = cg_reactor_now(store->reactor);
    step->direct = cg_direct_write_begin(chunk, step->file, 0);
    if (step->direct < 0) {
        (void)cg_cached_write_begin(chunk, &(struct cg_cached_write){0}); // nobody else writes
    }
    store->cache->repack.running = true;
    store->file_ops++;
    if (step->count > 0) {
        copy(step);
    } else {
        submit(step,
               (struct cg_file_op){.opcode = CG_FILE_CALL, .call = shorten, .done = shortened});
    }
}

static bool try_chunk(struct cg_chunk *chunk) {
    struct step *step = calloc(1, sizeof(*step));
    if (step == NULL) {
        return false;
    }
    step->store = chunk->copyset->store;
    step->chunk = chunk;
    // Opening can make the chunk dirty.
    if (prepare(step) == 0 && cg_chunk_open(chunk, false) == 0 && is_at_rest(chunk)) {
        chunk->packed = step->count == 0 && !is_too_long(chunk);
        if (!chunk->packed) {
            begin(step);
            return true;
        }
    }
    free_step(step);
    return false;
}

void cg_repack_tend(struct cg_store *store) {
    struct cg_chunk_cache *cache = store->cache;
    struct cg_repack *repack = &cache->repack;
    uint64_t now = cg_reactor_now(store->reactor);
    bool has_clients = now < store->read_until_ns || cg_wal_tail(store->wal) != repack->tail;
    repack->tail = cg_wal_tail(store->wal);
    if (repack->running || store->stopped || store->disk_error != 0 ||
        (has_clients && now < repack->rests_until_ns)) {
        return;
    }
    uint32_t plans = 0;
    for (uint32_t i = 0; i < cache->used && i < LOOKS_MAX && plans < PLANS_MAX; i++) {
        struct cg_chunk *chunk = &cache->chunks[repack->cursor];
        if (!chunk->packed && chunk->state == CG_CHUNK_READY && chunk->exists &&
            chunk->table_length != 0 && is_at_rest(chunk)) {
            plans++;
            if (!cg_space_has_room(store, store->options.wal_bytes, false) || try_chunk(chunk)) {
                return;
            }
        }
        repack->cursor = (repack->cursor + 1) % cache->used;
    }
}

uint64_t cg_repack_bytes(const struct cg_store *store) {
    return store->cache->repack.bytes;
}
