// SPDX-License-Identifier: BSD-3-Clause
//
// A checkpoint makes what was applied durable in the chunk files, so that the log before it is not
// needed any more: (1) capture each copyset's replicated state as of what has been delivered, and
// wait until that is applied; (2) write the backlog and the metadata of the dirty chunks and sync
// them; (3) sync folders with new or deleted files; (4) write the checkpoint file; (5) only then
// recycle the log, but for what no replica has committed yet and what slow ones may ask for. Every
// sync is waited for; one that fails stops the store (base/disk_fault.h).
//
// Chunk metadata may be ahead of the captured state. That does no harm: the entries after it are
// applied again in order, and each of them writes whole blocks whatever was there before.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/log.h"
#include "chunkserver/checkpoint/state.h"
#include "chunkserver/chunks/patch.h"
#include "chunkserver/chunks/repack.h"
#include "chunkserver/chunks/shadow.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/copyset/bookkeeping.h"
#include "chunkserver/log/record.h"

// What slow replicas lack may take so much of the log.
#define KEPT_EIGHTHS 3U

static void advance(struct cg_store *store);
static void flushed(struct cg_flush *flush, bool saved);

// The log is full, and a checkpoint would free nothing: all of it may still be needed, as after a
// start, when no leader has found out yet what is committed. Votes have to find room, or none ever
// will. What a full disk keeps from being applied is no reason: that takes all there is.
static void exceed_log(struct cg_store *store) {
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        if (store->copysets[i]->behind) {
            return;
        }
    }
    cg_wal_exceed(store->wal);
}

static void begin_wanted(struct cg_deferred *deferred) {
    struct cg_store *store = CG_CONTAINER_OF(deferred, struct cg_store, checkpoint_work);
    cg_store_checkpoint(store);
    if (cg_wal_full(store->wal) && !cg_store_checkpointing(store)) {
        exceed_log(store);
    }
}

static void shadow_settled(struct cg_deferred *deferred) {
    struct cg_store *store = CG_CONTAINER_OF(deferred, struct cg_store, shadow_work);
    if (store->checkpoint->stage == CG_CHECKPOINT_FLUSH) {
        advance(store);
    }
}

int cg_checkpoint_create(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = calloc(1, sizeof(*checkpoint));
    store->checkpoint = checkpoint;
    if (checkpoint == NULL) {
        return -ENOMEM;
    }
    checkpoint->store = store;
    store->checkpoint_work.run = begin_wanted;
    store->shadow_work.run = shadow_settled;
    cg_list_init(&checkpoint->chunks);
    for (unsigned i = 0; i < CG_FLUSHES; i++) {
        struct cg_flush *flush = &checkpoint->flush[i];
        flush->store = store;
        flush->done = flushed;
        flush->data = aligned_alloc(CG_BLOCK_SIZE, CG_CHUNK_SLOT_ROOM);
        flush->home.data = aligned_alloc(CG_BLOCK_SIZE, (size_t)CG_HOME_BLOCKS * CG_BLOCK_SIZE);
        if (flush->data == NULL || flush->home.data == NULL) {
            return -ENOMEM;
        }
    }
    return 0;
}

void cg_checkpoint_destroy(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    if (checkpoint == NULL) {
        return;
    }
    cg_reactor_undefer(&store->checkpoint_work);
    cg_reactor_undefer(&store->shadow_work);
    for (unsigned i = 0; i < CG_FLUSHES; i++) {
        free(checkpoint->flush[i].data);
        free(checkpoint->flush[i].home.data);
    }
    cg_saved_changes_drop(&checkpoint->changes);
    free(checkpoint->data);
    free(checkpoint->folders);
    free(checkpoint->copied);
    free(checkpoint);
    store->checkpoint = NULL;
}

bool cg_store_checkpointing(const struct cg_store *store) {
    return store->checkpoint->stage != CG_CHECKPOINT_NONE;
}

bool cg_checkpoint_writing(const struct cg_store *store) {
    const struct cg_checkpoint *checkpoint = store->checkpoint;
    return checkpoint->flushing > 0 || checkpoint->stage > CG_CHECKPOINT_CAPTURE;
}

uint64_t cg_checkpoint_count(const struct cg_store *store) {
    return store->checkpoint->count;
}

// ---- The end

static void drop_captures(struct cg_store *store) {
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        free(store->copysets[i]->captured);
        store->copysets[i]->captured = NULL;
    }
}

// Whatever happened: what was to be flushed and was not is dirty again.
static void end(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    drop_captures(store);
    cg_saved_changes_drop(&checkpoint->changes);
    cg_chunks_return_dirty(store, &checkpoint->chunks);
    free(checkpoint->data);
    free(checkpoint->folders);
    free(checkpoint->copied);
    checkpoint->data = NULL;
    checkpoint->folders = NULL;
    checkpoint->copied = NULL;
    checkpoint->stage = CG_CHECKPOINT_NONE;
    checkpoint->ended_ns = cg_reactor_now(store->reactor);
    cg_store_unblock(store); // chunks may leave memory now
}

void cg_checkpoint_cancel(struct cg_store *store) {
    if (store->checkpoint->stage == CG_CHECKPOINT_CAPTURE) {
        end(store);
    }
}

// Gives up for now; the next try is up to the timer.
static void abandon(struct cg_store *store, const char *why) {
    cg_log(CG_LOG_WARNING, "checkpoint postponed: %s", why);
    for (uint32_t i = 0; i < store->checkpoint->copysets; i++) {
        store->copysets[i]->folder_dirty = true; // may have been cleared for this checkpoint
    }
    end(store);
}

// ---- Capturing

// What is saved of the log while the copyset is half-copied.
static void capture_incomplete(struct cg_copyset *copyset) {
    // The log may have the new state a moment earlier than the copyset.
    struct cg_copyset_log_status status;
    struct cg_copyset_log_saved now;
    cg_copyset_log_status(copyset->log, &status);
    cg_copyset_log_capture(copyset->log, status.delivered_index, &now);
    struct cg_copyset_log_saved *out = &copyset->captured_log;
    *out = copyset->base;
    out->term = now.term;
    out->vote = now.vote;
    // No entry counts, but for those that follow an INSTALL record which is there already.
    out->replay_lsn = copyset->install.lsn != 0 ? copyset->install.lsn : UINT64_MAX;
}

static bool capture(struct cg_copyset *copyset) {
    copyset->captured = cg_bookkeeping_save(&copyset->dedup, &copyset->epochs,
                                            CG_BOOKKEEPING_VERSION, &copyset->captured_length);
    if (copyset->captured == NULL) {
        return false;
    }
    copyset->captured_delivered_bytes = copyset->delivered_bytes;
    if (copyset->incomplete) {
        capture_incomplete(copyset);
    } else {
        cg_copyset_log_capture(copyset->log, copyset->delivered_index, &copyset->captured_log);
    }
    if (copyset->captured_log.replay_lsn < copyset->store->checkpoint->lsn) {
        copyset->store->checkpoint->lsn = copyset->captured_log.replay_lsn;
    }
    return true;
}

static void begin(struct cg_store *store, bool hurried) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    if (store->disk_error != 0 || cg_store_checkpointing(store) || !cg_store_unsaved(store)) {
        return;
    }
    checkpoint->hurried = hurried;
    checkpoint->stage = CG_CHECKPOINT_CAPTURE;
    checkpoint->began_ns = cg_reactor_now(store->reactor);
    checkpoint->abandoned = false;
    checkpoint->rereads = 0;
    checkpoint->tail = cg_wal_tail(store->wal);
    checkpoint->lsn = checkpoint->tail;
    checkpoint->delivered = store->delivered;
    checkpoint->bypassed = cg_log_set_bypassed(store->log_set);
    checkpoint->copysets = store->copyset_count;
    checkpoint->applied = 0;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        if (!capture(store->copysets[i])) {
            abandon(store, "out of memory");
            return;
        }
    }
    cg_saved_changes_capture(store);
    advance(store);
}

void cg_checkpoint_delivered(struct cg_store *store) {
    if (store->disk_error != 0) {
        return;
    }
    if (cg_store_checkpointing(store)) {
        if (!store->checkpoint->hurried && cg_checkpoint_is_urgent(store)) {
            cg_store_want_checkpoint(store);
        }
    } else if (cg_checkpoint_is_due(store)) {
        begin(store, false);
    }
}

void cg_store_checkpoint(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    if (!cg_store_checkpointing(store)) {
        begin(store, true);
        return;
    }
    if (!checkpoint->hurried) {
        cg_reactor_defer(store->reactor, &store->shadow_work);
    }
    checkpoint->hurried = true;
    for (unsigned i = 0; i < CG_FLUSHES; i++) {
        cg_flush_go_on(&checkpoint->flush[i]);
    }
}

// ---- Folders and the file

// This checkpoint has what the file "copy" says. A copyset that pauses now waits until this
// checkpoint is over before its next copying begins.
static bool has_copied(const struct cg_copyset *copyset) {
    return copyset->copied_index != 0 && !copyset->paused &&
           copyset->captured_log.index >= copyset->copied_index;
}

static int collect_folders(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    checkpoint->folder_count = 0;
    checkpoint->copied_count = 0;
    checkpoint->folders = calloc(checkpoint->copysets + 1, sizeof(*checkpoint->folders));
    checkpoint->copied = calloc(checkpoint->copysets + 1, sizeof(*checkpoint->copied));
    if (checkpoint->folders == NULL || checkpoint->copied == NULL) {
        return -ENOMEM;
    }
    for (uint32_t i = 0; i < checkpoint->copysets; i++) {
        if (store->copysets[i]->folder_dirty) {
            store->copysets[i]->folder_dirty = false;
            cg_copyset_folder(store->copysets[i], checkpoint->folders[checkpoint->folder_count++]);
        }
        if (has_copied(store->copysets[i])) {
            cg_copyset_folder(store->copysets[i], checkpoint->copied[checkpoint->copied_count++]);
        }
    }
    return 0;
}

// On a pool thread.
static void save_call(struct cg_file_op *op) {
    struct cg_checkpoint *checkpoint = CG_CONTAINER_OF(op, struct cg_checkpoint, op);
    struct cg_store *store = checkpoint->store;
    op->result = cg_saved_changes_write(store->disk, &checkpoint->changes);
    for (uint32_t i = 0; i < checkpoint->folder_count && op->result == 0; i++) {
        op->result = store->disk->ops->sync_directory(store->disk, checkpoint->folders[i]);
    }
    if (op->result == 0) {
        op->result = cg_checkpoint_save(store->disk, checkpoint);
    }
    for (uint32_t i = 0; i < checkpoint->copied_count && op->result == 0; i++) {
        op->result = cg_snapshot_mark_remove(store->disk, checkpoint->copied[i]);
    }
}

static void recycle(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    uint64_t keep_from =
        cg_wal_keep_from(store->wal, cg_wal_capacity(store->wal) / 8 * KEPT_EIGHTHS);
    uint64_t needed = checkpoint->lsn; // where the next start begins
    for (uint32_t i = 0; i < checkpoint->copysets; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        uint64_t lsn = cg_copyset_log_saved(copyset->log, &copyset->captured_log, keep_from);
        needed = lsn < needed ? lsn : needed;
    }
    cg_wal_recycle(store->wal, needed);
    cg_shadows_saved(store, checkpoint->copysets);
}

static void save_failed(struct cg_store *store, struct cg_file_op *op) {
    enum cg_disk_fault fault =
        cg_store_fault(store, CG_CALL_WRITE, op->result, "writing the checkpoint");
    if (fault == CG_FAULT_FATAL) {
        end(store);
    } else if (cg_space_make_room(store, op->result)) {
        store->disk->ops->submit(store->disk, op);
    } else {
        abandon(store, strerror((int)-op->result));
    }
}

static void save_done(struct cg_file_op *op) {
    struct cg_checkpoint *checkpoint = CG_CONTAINER_OF(op, struct cg_checkpoint, op);
    struct cg_store *store = checkpoint->store;
    assert(store->checkpoint->stage == CG_CHECKPOINT_FOLDERS);
    if (op->result < 0) {
        save_failed(store, op);
        return;
    }
    recycle(store);
    for (uint32_t i = 0; i < checkpoint->copysets; i++) {
        if (has_copied(store->copysets[i])) {
            store->copysets[i]->copied_index = 0;
        }
        cg_copyset_saved(store->copysets[i]);
    }
    store->checkpoint->saved_delivered = checkpoint->delivered;
    store->checkpoint->saved_tail = checkpoint->tail;
    store->checkpoint->saved_lsn = checkpoint->lsn;
    checkpoint->count++;
    end(store);
    cg_repack_tend(store);
}

static void save(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    if (cg_checkpoint_build(store) != 0) {
        abandon(store, "out of memory");
        return;
    }
    checkpoint->stage = CG_CHECKPOINT_FOLDERS;
    checkpoint->op =
        (struct cg_file_op){.opcode = CG_FILE_CALL, .call = save_call, .done = save_done};
    store->disk->ops->submit(store->disk, &checkpoint->op);
}

// ---- Going on

static bool all_applied(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    while (checkpoint->applied < checkpoint->copysets) {
        struct cg_copyset *copyset = store->copysets[checkpoint->applied];
        if (copyset->applied_index < copyset->captured_log.index &&
            !cg_copyset_leave_behind(copyset)) {
            return false;
        }
        checkpoint->applied++;
    }
    return true;
}

// NULL: none is left, or all wait for their swap or a step of repacking.
static struct cg_chunk *next_chunk(struct cg_checkpoint *checkpoint) {
    CG_LIST_FOREACH (node, &checkpoint->chunks) {
        struct cg_chunk *chunk = CG_CONTAINER_OF(node, struct cg_chunk, dirty);
        if (!chunk->repacking && !cg_shadow_delays_flush(chunk, checkpoint->hurried)) {
            return chunk;
        }
    }
    return NULL;
}

static void flush_next(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    for (unsigned i = 0; i < CG_FLUSHES && cg_flush_has_room(checkpoint); i++) {
        if (checkpoint->flush[i].chunk != NULL) {
            continue;
        }
        struct cg_chunk *chunk = next_chunk(checkpoint);
        if (chunk == NULL || checkpoint->abandoned || store->disk_error != 0) {
            return;
        }
        if (!cg_flush_start(&checkpoint->flush[i], chunk)) {
            checkpoint->abandoned = true;
        }
    }
}

static void advance(struct cg_store *store) {
    struct cg_checkpoint *checkpoint = store->checkpoint;
    if (checkpoint->advancing) {
        return;
    }
    checkpoint->advancing = true;
    if (checkpoint->stage == CG_CHECKPOINT_CAPTURE && all_applied(store)) {
        if (collect_folders(store) != 0) {
            abandon(store, "out of memory");
        } else {
            cg_chunks_take_dirty(store, &checkpoint->chunks);
            checkpoint->patch_room = cg_patches_room(store);
            cg_backlog_checkpoint(store, checkpoint->lsn, checkpoint->tail);
            checkpoint->schedule = (struct cg_schedule){
                .steps =
                    (uint64_t)cg_chunks_dirty(store) * (store->format.chunk_size / CG_BLOCK_SIZE),
                .tail = cg_checkpoint_progress(store),
                .room = cg_checkpoint_room(store->wal),
                .began_ns = cg_reactor_now(store->reactor),
            };
            checkpoint->moved_ns = cg_reactor_now(store->reactor);
            checkpoint->flush_tail = cg_wal_tail(store->wal);
            checkpoint->stage = CG_CHECKPOINT_FLUSH;
        }
    }
    if (checkpoint->stage == CG_CHECKPOINT_FLUSH) {
        flush_next(store);
        if (checkpoint->flushing == 0) {
            if (store->disk_error != 0) {
                end(store);
            } else if (checkpoint->abandoned) {
                abandon(store, "a chunk cannot be saved now");
            } else if (cg_list_empty(&checkpoint->chunks)) {
                save(store);
            }
        }
    }
    checkpoint->advancing = false;
}

// The chunk is dirty again if it could not be saved.
static void flushed(struct cg_flush *flush, bool saved) {
    struct cg_checkpoint *checkpoint = flush->store->checkpoint;
    assert(checkpoint->flushing > 0);
    checkpoint->abandoned = checkpoint->abandoned || !saved;
    checkpoint->moved_ns = cg_reactor_now(flush->store->reactor);
    checkpoint->flushing--;
    checkpoint->weight -= flush->weight;
    advance(flush->store);
}

// ---- From outside

void cg_checkpoint_start(struct cg_store *store) {
    store->checkpoint->ended_ns = cg_reactor_now(store->reactor);
}

void cg_checkpoint_tick(struct cg_store *store) {
    const struct cg_checkpoint *checkpoint = store->checkpoint;
    if (checkpoint->stage == CG_CHECKPOINT_CAPTURE) {
        advance(store); // it may have waited long enough
    } else if (cg_wal_full(store->wal)) {
        cg_store_want_checkpoint(store);
    }
    // Replay repeats what the log holds, and what was trimmed since would need its space again: on
    // a disk that others fill up that is not to be had.
    if (cg_space_short(store)) {
        cg_store_checkpoint(store);
    } else if (cg_backlog_wants_checkpoint(store) ||
               cg_reactor_now(store->reactor) - checkpoint->ended_ns >=
                   store->options.checkpoint_interval_ns) {
        begin(store, false);
    }
}

void cg_checkpoint_applied(struct cg_copyset *copyset) {
    cg_copyset_caught_up(copyset);
    if (copyset->store->checkpoint->stage == CG_CHECKPOINT_CAPTURE) {
        advance(copyset->store);
    }
}
