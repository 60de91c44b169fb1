// SPDX-License-Identifier: BSD-3-Clause
//
// The steps that give space back: a hole made, versions forgotten that no snapshot needs, the file
// removed. As those of apply_steps.c.
#include <errno.h>
#include <stdlib.h>

#include "chunkserver/ops/state.h"

// ---- Holes

static void punch_next(struct cg_op *op);

static void punched(struct cg_op *op) {
    uint32_t first = op->change.offset / CG_BLOCK_SIZE;
    uint32_t count = op->change.length / CG_BLOCK_SIZE;
    cg_step_note_holes(op, first, count);
    op->stepped(op, 0, NULL);
}

static void punch_done(struct cg_file_op *file_op) {
    struct cg_op *op = CG_CONTAINER_OF(file_op, struct cg_op, file_op);
    // Where holes cannot be made the space stays in use; the blocks read as zeros all the same.
    if (file_op->result < 0 && file_op->result != -EOPNOTSUPP && file_op->result != -ENOSYS) {
        op->stepped(op, (int)-file_op->result, "punching a hole in a chunk");
        return;
    }
    op->apply_done += (uint32_t)file_op->length;
    punch_next(op);
}

static void punch(struct cg_op *op, uint64_t offset, uint64_t length,
                  void (*done)(struct cg_file_op *op)) {
    op->file_op = (struct cg_file_op){
        .opcode = CG_FILE_FALLOCATE,
        .fd = op->file->handle,
        .mode = CG_PUNCH_HOLE,
        .offset = offset,
        .length = length,
        .done = done,
    };
    op->store->disk->ops->submit(op->store->disk, &op->file_op);
}

static void punch_next(struct cg_op *op) {
    const struct cg_chunk_op *change = &op->change;
    while (op->apply_done < change->length) {
        struct cg_step_run run =
            cg_step_run_at(op, change->offset + op->apply_done, change->length - op->apply_done);
        if (run.place == CG_VERSION_PRESENT || run.place == CG_VERSION_OLD) {
            punch(op, run.offset, run.length, punch_done);
            return;
        }
        op->apply_done += run.length; // a snapshot needs it, or nobody does any more
    }
    punched(op);
}

// The file, for a change that makes none. False: the step has ended.
static bool open_file(struct cg_op *op) {
    if (op->file == NULL) {
        int result = cg_chunk_open(op->chunk, false);
        if (result != 0) {
            op->stepped(op, -result, "opening a chunk");
            return false;
        }
        op->file = cg_chunk_file_ref(op->chunk->file);
    }
    return true;
}

void cg_step_punch(struct cg_op *op) {
    struct cg_chunk *chunk = op->chunk;
    uint32_t first = op->change.offset / CG_BLOCK_SIZE;
    uint32_t count = op->change.length / CG_BLOCK_SIZE;
    if (!chunk->exists ||
        (!cg_step_has_versions(op) && !cg_blockmap_any(chunk->slot->allocated, first, count))) {
        op->stepped(op, 0, NULL);
    } else if (!cg_step_can_note(op)) {
        op->stepped(op, ENOMEM, "recording the blocks that a snapshot needs");
    } else if (open_file(op)) {
        cg_step_drop_backlog(op, op->change.offset, op->change.length);
        punch_next(op);
    }
}

// ---- Forgetting versions

// Places that are free now: runs of blocks, which stand one after the other.
struct cg_op_holes {
    struct cg_op *op;
    uint32_t count, capacity, at;
    struct {
        uint64_t offset, length;
    } *hole;
};

static void freed(void *user, uint32_t block, uint8_t region) {
    struct cg_op_holes *holes = user;
    uint64_t offset = cg_region_offset(holes->op->store->format.chunk_size, region, block);
    cg_backlog_drop(holes->op->chunk, cg_cell(region, block), 1);
    cg_damage_cells_repaired(holes->op->chunk, cg_cell(region, block), 1);
    if (holes->count > 0 &&
        holes->hole[holes->count - 1].offset + holes->hole[holes->count - 1].length == offset) {
        holes->hole[holes->count - 1].length += CG_BLOCK_SIZE;
        return;
    }
    if (holes->count == holes->capacity) {
        return; // the space is given back with the chunk
    }
    holes->hole[holes->count].offset = offset;
    holes->hole[holes->count++].length = CG_BLOCK_SIZE;
}

static void pruned(struct cg_file_op *file_op) {
    struct cg_op *op = CG_CONTAINER_OF(file_op, struct cg_op, file_op);
    struct cg_op_holes *holes = op->holes;
    if (holes->at < holes->count) {
        uint32_t at = holes->at++;
        punch(op, holes->hole[at].offset, holes->hole[at].length, pruned);
        return;
    }
    free(holes->hole);
    free(holes);
    op->holes = NULL;
    op->store->ops->pruning_count--;
    op->stepped(op, 0, NULL);
}

void cg_step_prune(struct cg_op *op) {
    struct cg_chunk *chunk = op->chunk;
    const struct cg_chunk_op *change = &op->change;
    uint64_t snapshots[CG_SNAPSHOTS_MAX];
    cg_chunk_op_snapshots(change->sn, change->snapshots, change->snapshot_count, snapshots);
    if (!chunk->exists ||
        !cg_versions_prunes(&chunk->versions, change->sn, snapshots, change->snapshot_count)) {
        op->stepped(op, 0, NULL);
        return;
    }
    if (!open_file(op)) {
        return;
    }
    struct cg_op_holes *holes = calloc(1, sizeof(*holes));
    uint32_t capacity = chunk->versions.old + 1; // not 0
    if (holes != NULL) {
        holes->hole = calloc(capacity, sizeof(*holes->hole));
    }
    if (holes == NULL || holes->hole == NULL) {
        free(holes);
        op->stepped(op, ENOMEM, "freeing snapshot blocks");
        return;
    }
    holes->op = op;
    holes->capacity = capacity;
    cg_versions_prune(&chunk->versions, op->change.sn, snapshots, op->change.snapshot_count, freed,
                      holes);
    op->holes = holes;
    op->store->ops->pruning_count++;
    op->file_op.result = 0;
    pruned(&op->file_op);
}

// On a pool thread: freeing 16 MiB of blocks takes a while, and happens at the last close.
static void unlink_call(struct cg_file_op *file_op) {
    struct cg_op *op = CG_CONTAINER_OF(file_op, struct cg_op, file_op);
    struct cg_disk *disk = op->store->disk;
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(op->chunk->copyset, op->chunk->id, path);
    file_op->result = disk->ops->unlink(disk, path);
    if (op->close_there) {
        cg_chunk_file_close(disk, op->file);
    }
}

static void unlink_done(struct cg_file_op *file_op) {
    struct cg_op *op = CG_CONTAINER_OF(file_op, struct cg_op, file_op);
    if (op->close_there) {
        cg_chunk_file_free(op->store, op->file);
        op->file = NULL;
        op->close_there = false;
    }
    if (file_op->result < 0 && file_op->result != -ENOENT) {
        op->stepped(op, (int)-file_op->result, "deleting a chunk");
        return;
    }
    cg_chunk_deleted(op->chunk);
    op->stepped(op, 0, NULL);
}

void cg_step_delete(struct cg_op *op) {
    // The table has one that was doubtful until now (cg_commit_unloadable).
    if (!op->chunk->exists &&
        cg_chunk_table_find(&op->chunk->copyset->table, op->chunk->id) == NULL) {
        op->stepped(op, 0, NULL);
        return;
    }
    // A checkpoint of what came before has nothing to save here, and would find no file to open.
    cg_chunk_mark_clean(op->chunk);
    cg_backlog_clear(op->chunk);
    // Checkpoints and reads hold references of their own; nobody takes a new one while we apply.
    if (op->file == NULL) {
        op->file = cg_chunk_detach(op->chunk);
    }
    op->close_there = op->file != NULL && op->file->refs == 1;
    op->file_op = (struct cg_file_op){
        .opcode = CG_FILE_CALL,
        .call = unlink_call,
        .done = unlink_done,
    };
    op->store->disk->ops->submit(op->store->disk, &op->file_op);
}
