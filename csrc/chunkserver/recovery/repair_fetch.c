// SPDX-License-Identifier: BSD-3-Clause
//
// Where a repair gets the right block from, or the whole chunk: the other members are asked in
// turn.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

#include "base/crc32c.h"
#include "base/log.h"
#include "chunkserver/chunks/backlog.h"
#include "chunkserver/recovery/state.h"

static void ask(struct cg_repair *repair);

static struct cg_store *store_of(const struct cg_repair *repair) {
    return repair->recovery->store;
}

// ---- Writing a block

static void write_done(struct cg_file_op *op) {
    struct cg_repair *repair = CG_CONTAINER_OF(op, struct cg_repair, op);
    struct cg_store *store = store_of(repair);
    struct cg_chunk *chunk = repair->chunk;
    cg_cached_write_end(chunk);
    cg_chunk_file_unref(store, repair->file);
    repair->file = NULL;
    if (op->result < 0) {
        (void)cg_store_fault(store, CG_CALL_WRITE, op->result, "repairing a block");
    }
    uint32_t block = cg_cell_block(repair->cell);
    bool whole = op->result == (int64_t)CG_BLOCK_SIZE;
    if (whole) {
        // A checkpoint syncs it. Until then the medium may have the bad one.
        cg_chunk_mark_unsynced(chunk, block, 1, true);
        cg_chunk_mark_dirty(chunk);
        cg_backlog_drop(chunk, repair->cell, 1);
        cg_damage_cells_repaired(chunk, repair->cell, 1);
        repair->recovery->stats.repaired_blocks++;
        cg_log(CG_LOG_INFO,
               "repaired: chunk %" PRIu64 " of copyset %" PRIu32 "-%" PRIu32 ", offset %" PRIu32
               ", from member %" PRIu64,
               chunk->id, repair->copyset->pool, repair->copyset->id, block * CG_BLOCK_SIZE,
               repair->members.member[repair->member_at].id);
    }
    cg_chunk_withdraw(chunk, block, 1);
    repair->fetched(repair, whole ? 0 : -EAGAIN);
}

static void submit_write(struct cg_repair *repair) {
    struct cg_store *store = store_of(repair);
    if (!cg_cached_write_begin(repair->chunk, &repair->write)) {
        return;
    }
    repair->iov = (struct iovec){repair->buffer->data, CG_BLOCK_SIZE};
    repair->op = (struct cg_file_op){
        .opcode = CG_FILE_WRITE_BUFFERED,
        .fd = repair->file->handle,
        .iov = &repair->iov,
        .iovcnt = 1,
        .offset = cg_region_offset(store->format.chunk_size, cg_cell_region(repair->cell),
                                   cg_cell_block(repair->cell)),
        .done = write_done,
    };
    store->disk->ops->submit(store->disk, &repair->op);
}

static void write_admitted(struct cg_cached_write *write) {
    submit_write(CG_CONTAINER_OF(write, struct cg_repair, write));
}

static void write_block(struct cg_repair *repair) {
    struct cg_chunk *chunk = repair->chunk;
    if (cg_backlog_moving(chunk, cg_cell_block(repair->cell), 1)) {
        repair->fetched(repair, -EINPROGRESS);
        return;
    }
    if (cg_chunk_open(chunk, false) != 0) {
        repair->fetched(repair, -EAGAIN); // whoever reads it next finds out more
        return;
    }
    cg_chunk_announce(chunk, cg_cell_block(repair->cell), 1);
    repair->file = cg_chunk_file_ref(chunk->file);
    repair->write = (struct cg_cached_write){.go_on = write_admitted};
    submit_write(repair);
}

// ---- Fetching

static void next_member(struct cg_repair *repair) {
    repair->member_at++;
    if (repair->member_at < repair->members.count) {
        ask(repair);
    } else {
        repair->member_at = 0;
        repair->absent = 0;
        repair->fetched(repair, -EINPROGRESS);
    }
}

// Is what came the block that has to be here?
static bool right_block(const struct cg_repair *repair) {
    const struct cg_replica_call *call = &repair->call;
    struct cg_blocks_head head;
    uint32_t size = cg_blocks_head_size(1);
    return call->status == 0 && call->reply.status == CG_REPLY(OK) &&
           call->received == size + CG_BLOCK_SIZE &&
           cg_blocks_head_decode(repair->head, 1, &head) == 0 && head.mask == 1 &&
           head.crc[0] == repair->content.crc &&
           cg_crc32c(0, repair->buffer->data, CG_BLOCK_SIZE) == head.crc[0];
}

static void block_came(struct cg_replica_call *call) {
    struct cg_repair *repair = CG_CONTAINER_OF(call, struct cg_repair, call);
    if (cg_repair_late(repair)) {
        repair->fetched(repair, -EAGAIN);
    } else if (right_block(repair)) {
        write_block(repair);
    } else {
        next_member(repair);
    }
}

static void pulled(struct cg_chunk_pull *pull, int status);

static void pull_chunk(struct cg_repair *repair, const struct cg_chunk_info *info) {
    if (repair->pull == NULL) {
        repair->pull = malloc(sizeof(*repair->pull));
        if (repair->pull == NULL || cg_chunk_pull_init(repair->pull, repair->recovery) != 0) {
            free(repair->pull);
            repair->pull = NULL;
            repair->fetched(repair, -ENOMEM);
            return;
        }
    }
    struct cg_chunk_pull *pull = repair->pull;
    pull->copyset = repair->copyset;
    pull->source = repair->members.member[repair->member_at].id;
    pull->min_index = repair->index;
    pull->complete = cg_chunk_complete_at(repair->held, repair->index);
    cg_bypass_moved(repair->copyset->log, repair->index); // the copy has its own layout
    pull->urgency = CG_URGENCY_KEEPS_RATE; // to whom should it yield? Clients wait for this chunk
    pull->info = *info;
    const struct cg_chunk_entry *known =
        cg_chunk_table_find(&repair->copyset->table, repair->chunk_id);
    pull->sequence = known != NULL ? known->sequence + 1 : 1;
    pull->done = pulled;
    pull->user = repair;
    cg_chunk_pull_start(pull);
}

static void replace_call(struct cg_file_op *op) {
    struct cg_repair *repair = CG_CONTAINER_OF(op, struct cg_repair, op);
    struct cg_disk *disk = store_of(repair)->disk;
    char path[CG_CHUNK_PATH_MAX];
    op->result = 0;
    if (repair->gone) {
        cg_chunk_path(repair->copyset, repair->chunk_id, path);
        op->result = disk->ops->unlink(disk, path);
        op->result = op->result == -ENOENT ? 0 : op->result;
    }
    if (op->result == 0) {
        cg_copyset_folder(repair->copyset, path);
        op->result = disk->ops->sync_directory(disk, path);
    }
}

static void replaced(struct cg_file_op *op) {
    struct cg_repair *repair = CG_CONTAINER_OF(op, struct cg_repair, op);
    if (op->result != 0 && cg_store_fault(store_of(repair), CG_CALL_WRITE, op->result,
                                          "syncing a copyset's directory") == CG_FAULT_FATAL) {
        repair->fetched(repair, -EIO);
        return;
    }
    // Else the next checkpoint syncs it; until then the old file may come back by a power loss, and
    // is as damaged as before.
    repair->copyset->folder_dirty = true;
    cg_damage_chunk_gone(repair->copyset, repair->chunk_id); // the damaged one
    repair->recovery->stats.repaired_chunks++;
    if (repair->gone) {
        cg_chunk_table_remove(&repair->copyset->table, repair->chunk_id);
        cg_log(CG_LOG_INFO, "deleted damaged chunk %" PRIu64 " of copyset %" PRIu32 "-%" PRIu32,
               repair->chunk_id, repair->copyset->pool, repair->copyset->id);
        repair->fetched(repair, 0);
        return;
    }
    // Without memory the table keeps the sequence before, which is right as well.
    (void)cg_chunk_table_set(&repair->copyset->table, repair->chunk_id, repair->pull->sequence);
    cg_log(CG_LOG_INFO,
           "repaired: chunk %" PRIu64 " of copyset %" PRIu32 "-%" PRIu32
           ", its metadata and all blocks, from member %" PRIu64,
           repair->chunk_id, repair->copyset->pool, repair->copyset->id,
           repair->members.member[repair->member_at].id);
    repair->fetched(repair, 0);
}

// The new file, or that there is none, has to be durable.
static void replace(struct cg_repair *repair) {
    struct cg_disk *disk = store_of(repair)->disk;
    repair->op =
        (struct cg_file_op){.opcode = CG_FILE_CALL, .call = replace_call, .done = replaced};
    disk->ops->submit(disk, &repair->op);
}

static void pulled(struct cg_chunk_pull *pull, int status) {
    struct cg_repair *repair = pull->user;
    if (status == 0) {
        replace(repair);
    } else if (cg_repair_late(repair) || status == -ENOSPC) {
        repair->fetched(repair, -EAGAIN);
    } else {
        next_member(repair);
    }
}

// Of one member alone it would prove nothing: it may have lost the chunk itself. But a replica that
// needs its leader's state would delete the chunk anyway, and cannot copy while entries wait for
// it.
static bool is_deleted(struct cg_repair *repair) {
    bool leads = repair->members.member[repair->member_at].id == cg_copyset_leader(repair->copyset);
    return repair->outvoted != NULL || 2 * ++repair->absent > repair->members.count + 1 ||
           (leads && cg_snapshot_receive_of(repair->recovery, repair->copyset) != NULL);
}

static void info_came(struct cg_replica_call *call) {
    struct cg_repair *repair = CG_CONTAINER_OF(call, struct cg_repair, call);
    if (cg_repair_late(repair)) {
        repair->fetched(repair, -EAGAIN);
    } else if (call->status == 0 && call->reply.status == CG_REPLY(NO_CHUNK) &&
               is_deleted(repair)) {
        repair->gone = true;
        replace(repair);
    } else if (call->status == 0 && call->reply.status == CG_REPLY(OK) &&
               call->received == CG_CHUNK_INFO_SIZE) {
        struct cg_chunk_info info;
        cg_chunk_info_decode(repair->record, &info);
        info.place = call->reply.places_count == 1 ? call->reply.places[0] : 0;
        cg_born_decode(call->reply.born_count == 1 ? call->reply.born[0] : 0, &info);
        info.zeros = call->reply.zeros_count == 1 ? call->reply.zeros[0] : 0;
        if (info.id == repair->chunk_id) {
            pull_chunk(repair, &info);
        } else {
            next_member(repair);
        }
    } else {
        next_member(repair);
    }
}

// Asks the member whose turn it is.
static void ask(struct cg_repair *repair) {
    struct cg_replica_call *call = &repair->call;
    call->request = (copygate_CopyRequest){
        .has_chunk_id = true,
        .chunk_id = repair->chunk_id,
        .has_first = true,
        .first = repair->whole ? 0 : cg_cell_block(repair->cell),
        .has_count = true,
        .count = repair->whole ? 0 : 1,
        .has_index = true,
        .index = repair->index,
        .has_urgency = true,
        .urgency = CG_URGENCY_HURRIES, // somebody may wait for it, and it is one block at most
        .has_snapshot = !repair->whole && repair->content.snapshot != 0,
        .snapshot = repair->content.snapshot,
    };
    if (repair->whole) {
        call->iov[0] = (struct iovec){repair->record, sizeof(repair->record)};
        call->iovcnt = 1;
        call->done = info_came;
    } else {
        call->iov[0] = (struct iovec){repair->head, cg_blocks_head_size(1)};
        call->iov[1] = (struct iovec){repair->buffer->data, CG_BLOCK_SIZE};
        call->iovcnt = 2;
        call->done = block_came;
    }
    uint64_t member = repair->members.member[repair->member_at].id;
    cg_replica_ask(repair->recovery, repair->copyset, member, CG_REPLICA_BLOCKS, call);
}

void cg_repair_fetch(struct cg_repair *repair) {
    assert(repair->locked || repair->held != NULL);
    // Once its deletion is committed, whatever the file holds is not needed.
    repair->gone = repair->whole && cg_ops_deleting(repair->held);
    if (repair->gone) {
        replace(repair);
    } else {
        ask(repair);
    }
}
