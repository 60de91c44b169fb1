// SPDX-License-Identifier: BSD-3-Clause
//
// One chunk copied from another replica: windows of blocks in parallel, each checked and written
// on a pool thread; then the metadata, the sync, and the new file takes the old one's place. The
// metadata says the index that the chunk had before the first block was read: what came later is
// applied again.
//
// An update copies only the changed blocks, into the file that is here. Each answer has the blocks'
// versions too, which decide where they go, and says which of them the file has already.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/peers/peers.h"
#include "chunkserver/recovery/state.h"

// The versions of a block may take as much of an answer as its data.
#define UPDATE_BLOCKS_MAX (CG_ANSWER_BLOCKS_MAX / 2)

static void advance(struct cg_chunk_pull *pull);

int cg_chunk_pull_init(struct cg_chunk_pull *pull, struct cg_recovery *recovery) {
    memset(pull, 0, sizeof(*pull));
    pull->recovery = recovery;
    for (unsigned i = 0; i < CG_PULL_PIECES; i++) {
        pull->piece[i].pull = pull;
    }
    return cg_new_file_init(&pull->file, recovery->store->disk);
}

void cg_chunk_pull_free(struct cg_chunk_pull *pull) {
    cg_versions_free(&pull->versions);
    free(pull->freed);
    cg_new_file_free(&pull->file);
}

// ---- The end

static void ended(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    pull->active = false;
    struct cg_recovery *recovery = pull->recovery;
    pull->done(pull, pull->status);
    cg_recovery_ended(recovery);
}

static void abandon_call(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    cg_new_file_abandon(&pull->file);
    op->result = 0;
}

static void submit(struct cg_chunk_pull *pull, void (*call)(struct cg_file_op *op),
                   void (*done)(struct cg_file_op *op)) {
    struct cg_disk *disk = pull->recovery->store->disk;
    pull->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = call, .done = done};
    disk->ops->submit(disk, &pull->op);
}

// ---- Finishing

// A hole does not make a file longer, and what is behind its end would count as lost.
static int reach_sparse_end(const struct cg_chunk_pull *pull) {
    struct cg_disk *disk = pull->recovery->store->disk;
    int handle = pull->old != NULL ? pull->old->handle : pull->file.handle;
    int64_t size = disk->ops->size(disk, handle);
    if (size < 0) {
        return (int)size;
    }
    return (uint64_t)size < pull->sparse_end ? disk->ops->truncate(disk, handle, pull->sparse_end)
                                             : 0;
}

static void finish_call(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    struct cg_chunk_header header = {
        .sequence = pull->sequence,
        .group = pull->copyset->group,
        .chunk_id = pull->info.id,
        .file_id = pull->info.file_id,
        .place = pull->info.place,
        .sn = pull->info.sn,
        .applied_index = pull->info.applied_index,
        .complete = pull->complete,
        .chunk_size = pull->recovery->store->format.chunk_size,
    };
    if (pull->copying != 0 && pull->damaged > 0) {
        header.complete = (struct cg_chunk_complete){0}; // the next attempt may get good blocks
    }
    op->result = reach_sparse_end(pull);
    if (op->result != 0) {
        return;
    }
    op->result = pull->old != NULL ? cg_old_file_write_metadata(pull->old, &header, pull->allocated,
                                                                pull->crc, &pull->versions)
                                   : cg_new_file_finish(&pull->file, &header, pull->allocated,
                                                        pull->crc, &pull->versions);
}

static void complete(struct cg_chunk_pull *pull) {
    pull->file.temporary[0] = '\0';
    pull->status = 0; // even if it was to be cancelled: it is in its place, the caller goes on
    pull->recovery->stats.received_chunks++;
    if (!cg_versions_empty(&pull->versions)) {
        cg_chunks_note_snapshots(pull->recovery->store);
    }
    uint32_t blocks = pull->recovery->store->format.chunk_size / CG_BLOCK_SIZE;
    for (uint32_t block = 0; pull->damaged > 0 && block < blocks; block++) {
        if (cg_blockmap_test(pull->bad, block)) {
            cg_damage_found(pull->copyset, pull->info.id, pull->info.file_id,
                            cg_cell(cg_versions_region(&pull->versions, block), block),
                            "it was already bad on the source replica");
        }
    }
    ended(&pull->op);
}

static void update_synced(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    if (op->result < 0) {
        (void)cg_store_fault(pull->recovery->store, CG_CALL_SYNC, op->result, "syncing a chunk");
        cg_pull_fail(pull, (int)op->result);
        advance(pull);
    } else {
        complete(pull);
    }
}

static void finished(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    struct cg_disk *disk = pull->recovery->store->disk;
    if (op->result != 0) {
        cg_pull_fail_disk(pull, (int)op->result, "writing a copied chunk");
        advance(pull);
    } else if (pull->old == NULL || CG_DEFECT(UPDATE_NOT_SYNCED)) {
        complete(pull);
    } else {
        pull->op = (struct cg_file_op){
            .opcode = CG_FILE_FDATASYNC, .fd = pull->old->handle, .done = update_synced};
        disk->ops->submit(disk, &pull->op);
    }
}

static void finish(struct cg_chunk_pull *pull) {
    if (pull->stopping) {
        submit(pull, abandon_call, ended);
    } else {
        submit(pull, finish_call, finished);
    }
}

static uint32_t source_incarnation(const struct cg_chunk_pull *pull) {
    const struct cg_peers *peers = pull->recovery->options.peers;
    return peers != NULL ? cg_peers_incarnation(peers, (uint32_t)pull->source) : 0;
}

static void source_checked(struct cg_replica_call *call) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(call, struct cg_chunk_pull, call);
    if (call->status != 0) {
        cg_pull_fail(pull, call->status);
    } else if (call->reply.status != CG_REPLY(OK)) {
        cg_pull_fail(pull, call->reply.status == CG_REPLY(NO_CHUNK) ? -ENOENT : -EAGAIN);
    } else if (source_incarnation(pull) != pull->incarnation) {
        cg_pull_fail(pull, -EAGAIN);
    } else if (call->reply.born_count == 1 && call->reply.born[0] / 2 != pull->versions.born) {
        cg_born_decode(call->reply.born[0], &pull->info);
        bool can_update = pull->old != NULL && pull->info.born > pull->versions.born;
        cg_pull_fail(pull, can_update ? -ERESTART : -EUCLEAN);
    }
    cg_pull_punch(pull, finish);
}

// Blocks and their versions come in separate answers. These do not fit together if the source has
// restarted meanwhile, because it goes back to its checkpoint. Nor do they if the deletion of the
// volume's last snapshot has given the versions new numbers, which raises `born`.
static void check_source(struct cg_chunk_pull *pull) {
    if (pull->stopping || !pull->versioned || CG_DEFECT(NEW_NUMBERS_IGNORED)) {
        cg_pull_punch(pull, finish);
        return;
    }
    pull->call.request = (copygate_CopyRequest){
        .has_copying = pull->copying != 0,
        .copying = pull->copying,
        .has_chunk_id = true,
        .chunk_id = pull->info.id,
        .has_index = true,
        .index = pull->min_index,
        .has_urgency = true,
        .urgency = pull->urgency,
    };
    pull->call.iov[0] = (struct iovec){pull->record, sizeof(pull->record)};
    pull->call.iovcnt = 1;
    pull->call.done = source_checked;
    cg_replica_ask(pull->recovery, pull->copyset, pull->source, CG_REPLICA_BLOCKS, &pull->call);
}

// ---- Windows

// The next blocks to ask for begin at the result, and end at `pull->next`. None: both are equal.
static uint32_t next_window(struct cg_chunk_pull *pull) {
    uint32_t blocks = pull->recovery->store->format.chunk_size / CG_BLOCK_SIZE;
    uint32_t first = pull->next;
    if (pull->old == NULL) {
        first =
            pull->info.versions ? first : cg_pull_next_window(pull->info.allocated, first, blocks);
        pull->next = first + CG_ANSWER_BLOCKS_MAX < blocks ? first + CG_ANSWER_BLOCKS_MAX : blocks;
        return first;
    }
    if (first < blocks && !cg_blockmap_test(pull->changed, first)) {
        first += cg_blockmap_run(pull->changed, first, blocks - first);
    }
    uint32_t most = blocks - first < UPDATE_BLOCKS_MAX ? blocks - first : UPDATE_BLOCKS_MAX;
    pull->next = first + (most > 0 ? cg_blockmap_run(pull->changed, first, most) : 0);
    return first;
}

// Takes the next windows, or ends.
static void advance(struct cg_chunk_pull *pull) {
    for (unsigned i = 0; i < CG_PULL_PIECES && !pull->stopping; i++) {
        struct cg_pull_piece *piece = &pull->piece[i];
        if (piece->busy) {
            continue;
        }
        uint32_t first = next_window(pull);
        if (first == pull->next) {
            break;
        }
        piece->done = advance;
        cg_pull_piece_start(piece, first, pull->next);
    }
    if (pull->busy == 0) {
        check_source(pull);
    }
}

// ---- The beginning

static void begin_call(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(pull->copyset, folder);
    op->result = cg_new_file_begin(&pull->file, folder, pull->info.id,
                                   pull->recovery->store->format.chunk_size);
}

static void begun(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    if (op->result < 0) {
        cg_pull_fail_disk(pull, (int)op->result, "creating a chunk");
    }
    advance(pull);
}

// The blocks that the copy adds to the disk. With snapshots, a changed block may keep its old data.
// Zeros may be sparse, so they count only when they arrive as data.
static uint32_t new_blocks(const struct cg_chunk_pull *pull) {
    uint32_t count = 0;
    for (unsigned i = 0; i < CG_BLOCKMAP_BYTES; i++) {
        unsigned wanted = pull->info.allocated[i] & (pull->old != NULL ? pull->changed[i] : 0xffU);
        unsigned reused = pull->info.versions ? 0 : pull->allocated[i];
        count += (uint32_t)__builtin_popcount(wanted & ~reused);
    }
    return count > pull->info.zeros ? count - pull->info.zeros : 0;
}

bool cg_pull_has_room(const struct cg_chunk_pull *pull, uint32_t blocks) {
    struct cg_store *store = pull->recovery->store;
    uint64_t needed = (uint64_t)blocks * CG_BLOCK_SIZE;
    if (pull->old != NULL && needed == 0) {
        return true; // overwrites need none
    }
    cg_space_look(store);
    uint64_t room = pull->follows ? cg_space_room_to_follow(store) : cg_space_room(store);
    return room >= CG_CHUNK_SLOT_ROOM + needed;
}

static void begin(struct cg_chunk_pull *pull) {
    if (!cg_pull_has_room(pull, new_blocks(pull))) {
        cg_pull_fail(pull, -ENOSPC);
    }
    if (pull->old != NULL || pull->stopping) {
        advance(pull);
    } else {
        submit(pull, begin_call, begun);
    }
}

void cg_chunk_pull_start(struct cg_chunk_pull *pull) {
    assert(!pull->active && pull->done != NULL);
    pull->active = true;
    pull->stopping = false;
    pull->status = 0;
    pull->next = 0;
    pull->damaged = 0;
    pull->received = 0;
    pull->sparse_end = 0;
    pull->freed_count = 0;
    pull->versioned = false;
    pull->incarnation = source_incarnation(pull);
    memset(pull->bad, 0, sizeof(pull->bad));
    if (pull->old == NULL) {
        cg_versions_free(&pull->versions);
        pull->versions.born = pull->info.born;
        memset(pull->allocated, 0, sizeof(pull->allocated));
        memset(pull->crc, 0, sizeof(pull->crc));
    } else {
        cg_pull_prune(pull);
    }
    cg_pull_punch(pull, begin);
}

void cg_chunk_pull_cancel(struct cg_chunk_pull *pull) {
    if (!pull->active) {
        return;
    }
    cg_pull_fail(pull, -ECANCELED);
    cg_replica_cancel(&pull->call);
    for (unsigned i = 0; i < CG_PULL_PIECES; i++) {
        cg_pull_piece_cancel(&pull->piece[i]);
    }
}
