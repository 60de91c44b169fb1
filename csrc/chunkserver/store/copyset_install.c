// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/store/copyset_install.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/copyset/bookkeeping.h"
#include "chunkserver/store/state.h"

#define LOOK_NS  (5 * CG_NS_PER_MS)
#define PAUSE_NS (60 * CG_NS_PER_S)
#define AGAIN_NS (20 * CG_NS_PER_MS)

// ---- Taking it

int cg_copyset_snapshot(struct cg_copyset *copyset, uint32_t version, struct cg_snapshot *out) {
    *out = (struct cg_snapshot){0};
    if (copyset->incomplete) {
        return -EAGAIN;
    }
    size_t length;
    out->bytes = cg_bookkeeping_save(&copyset->dedup, &copyset->epochs, version, &length);
    if (out->bytes == NULL) {
        return -ENOMEM;
    }
    out->length = (uint32_t)length;
    cg_copyset_log_capture(copyset->log, copyset->delivered_index, &out->log);
    return 0;
}

// ---- Pausing

static void pause_end(struct cg_copyset *copyset, int status) {
    cg_timer_disarm(&copyset->pause.timer);
    copyset->pause.done(copyset->pause.user, status);
}

// True if none of the copyset's chunks is used or has to be saved.
static bool chunks_at_rest(const struct cg_copyset *copyset) {
    struct cg_store *store = copyset->store;
    bool dirty = false;
    bool used = false;
    struct cg_chunk *chunk = NULL;
    while ((chunk = cg_chunk_next(copyset, chunk)) != NULL) {
        used = used || chunk->refs > 0 || chunk->flushing;
        dirty = dirty || cg_list_linked(&chunk->dirty);
    }
    if (dirty && !used) {
        cg_store_checkpoint(store);
    }
    return !used && !dirty;
}

// A checkpoint that is under way may have the copyset's chunks in its list, or its state captured:
// what it saves has to be what is there when it ends.
static void pause_look(struct cg_timer *timer) {
    struct cg_copyset *copyset = CG_CONTAINER_OF(timer, struct cg_copyset, pause.timer);
    struct cg_store *store = copyset->store;
    uint64_t now = cg_reactor_now(store->reactor);
    if (cg_store_checkpointing(store)) {
        cg_store_checkpoint(store); // it takes its time otherwise
    }
    if (store->disk_error != 0) {
        pause_end(copyset, -EIO);
    } else if (cg_list_empty(&copyset->unapplied) && chunks_at_rest(copyset) &&
               !cg_store_checkpointing(store)) {
        cg_chunks_forget(copyset);
        pause_end(copyset, 0);
    } else if (now >= copyset->pause.until_ns || cg_copyset_stalled(copyset)) {
        pause_end(copyset, -EBUSY);
    } else if (cg_timer_arm(store->reactor, timer, now + LOOK_NS) != 0) {
        pause_end(copyset, -ENOMEM);
    }
}

void cg_copyset_pause(struct cg_copyset *copyset, void (*done)(void *user, int status),
                      void *user) {
    assert(!copyset->paused);
    copyset->paused = true;
    copyset->pause.done = done;
    copyset->pause.user = user;
    copyset->pause.until_ns = cg_reactor_now(copyset->store->reactor) + PAUSE_NS;
    copyset->pause.timer.fire = pause_look;
    pause_look(&copyset->pause.timer);
}

void cg_copyset_resume(struct cg_copyset *copyset) {
    assert(copyset->paused && !copyset->incomplete);
    copyset->paused = false;
    cg_copyset_log_resume(copyset->log);
}

// ---- The file

static void submit(struct cg_copyset *copyset, void (*call)(struct cg_file_op *op),
                   void (*done)(struct cg_file_op *op)) {
    struct cg_disk *disk = copyset->store->disk;
    copyset->install.op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = call, .done = done};
    copyset->store->file_ops++;
    disk->ops->submit(disk, &copyset->install.op);
}

static void save_call(struct cg_file_op *op) {
    struct cg_copyset *copyset = CG_CONTAINER_OF(op, struct cg_copyset, install.op);
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(copyset, folder);
    op->result = cg_snapshot_mark_save(copyset->store->disk, folder, copyset->install.state);
}

// True if the file is saved; otherwise `done` was told, or it is tried once more.
static bool saved(struct cg_copyset *copyset, const char *what) {
    struct cg_store *store = copyset->store;
    struct cg_file_op *op = &copyset->install.op;
    store->file_ops--;
    if (op->result == 0) {
        return true;
    }
    if (cg_store_fault(store, CG_CALL_WRITE, op->result, what) == CG_FAULT_FULL &&
        cg_space_make_room(store, op->result)) {
        submit(copyset, op->call, op->done);
        return false;
    }
    copyset->install.done(copyset->install.user, (int)op->result);
    return false;
}

static void mark_saved(struct cg_file_op *op) {
    struct cg_copyset *copyset = CG_CONTAINER_OF(op, struct cg_copyset, install.op);
    if (saved(copyset, "marking a copyset as incomplete")) {
        if (!copyset->incomplete) {
            copyset->incomplete = true;
            cg_copyset_log_capture(copyset->log, copyset->delivered_index, &copyset->base);
            cg_copyset_log_install_discard(copyset->log);
            // The log may be full of its entries, and has to take the record that ends this.
            copyset->store->delivered++;
            cg_store_checkpoint(copyset->store);
        }
        copyset->install.done(copyset->install.user, 0);
    }
}

void cg_copyset_mark_incomplete(struct cg_copyset *copyset, void (*done)(void *user, int status),
                                void *user) {
    assert(copyset->paused);
    // A state that was installed before and is in no checkpoint yet ends here, too.
    copyset->copied_index = 0;
    copyset->install.lsn = 0;
    copyset->install.state = NULL;
    copyset->install.done = done;
    copyset->install.user = user;
    submit(copyset, save_call, mark_saved);
}

// ---- Installing

static void drop_decoded(struct cg_copyset *copyset) {
    cg_dedup_clear(&copyset->install.dedup);
    cg_epoch_table_clear(&copyset->install.epochs);
    cg_chunk_table_clear(&copyset->install.table);
}

// Of a state that was saved by an earlier version, the folder says which chunks there are.
static int decode_table(struct cg_copyset *copyset, const struct cg_snapshot *state) {
    struct cg_chunk_table *table = &copyset->install.table;
    return state->table_length > 0 ? cg_chunk_table_decode(table, state->table, state->table_length)
                                   : cg_copyset_list(copyset, table);
}

// Reads windows, epochs and chunk table: -EBADMSG or -ENOMEM before anything is changed.
static int decode(struct cg_copyset *copyset, const struct cg_snapshot *state) {
    drop_decoded(copyset);
    int result = cg_bookkeeping_load(state->bytes, state->length, &copyset->install.dedup,
                                     &copyset->install.epochs);
    if (result == 0) {
        result = decode_table(copyset, state);
    }
    if (result != 0) {
        drop_decoded(copyset);
    }
    return result;
}

// Takes over what was decoded.
static void adopt(struct cg_copyset *copyset, const struct cg_snapshot *state) {
    cg_dedup_clear(&copyset->dedup);
    cg_dedup_move(&copyset->dedup, &copyset->install.dedup);
    cg_epoch_table_clear(&copyset->epochs);
    copyset->epochs = copyset->install.epochs;
    cg_epoch_table_init(&copyset->install.epochs);
    cg_chunk_table_clear(&copyset->table);
    cg_chunk_table_clear(&copyset->deletions);
    copyset->table = copyset->install.table;
    copyset->install.table = (struct cg_chunk_table){0};
    copyset->base = state->log;
    cg_copyset_saved_begin(copyset);
    copyset->applied_index = state->log.index;
    copyset->delivered_index = state->log.index;
    copyset->copied_index = state->log.index;
}

static void log_installed(void *user, int status);

static void install(struct cg_copyset *copyset) {
    copyset->install.lsn = cg_wal_tail(copyset->store->wal);
    cg_copyset_log_installed(copyset->log, &copyset->install.state->log, log_installed, copyset);
}

static void install_again(struct cg_timer *timer) {
    install(CG_CONTAINER_OF(timer, struct cg_copyset, pause.timer));
}

// What the log makes of it is the last word.
static void log_installed(void *user, int status) {
    struct cg_copyset *copyset = user;
    struct cg_store *store = copyset->store;
    copyset->pause.timer.fire = install_again;
    if (status == -EAGAIN && cg_timer_arm(store->reactor, &copyset->pause.timer,
                                          cg_reactor_now(store->reactor) + AGAIN_NS) == 0) {
        return; // it asks for votes at the moment
    }
    if (status == 0) {
        copyset->recovery_end = 0;
        copyset->incomplete = false;
        store->delivered++; // there is something to be saved
        adopt(copyset, copyset->install.state);
        if (store->share != NULL) {
            cg_local_share_epoch_raised(store->share);
        }
        cg_store_checkpoint(store);
    }
    copyset->install.done(copyset->install.user, status);
}

static void state_saved(struct cg_file_op *op) {
    struct cg_copyset *copyset = CG_CONTAINER_OF(op, struct cg_copyset, install.op);
    if (saved(copyset, "saving a copied state")) {
        install(copyset);
    }
}

void cg_copyset_install(struct cg_copyset *copyset, const struct cg_snapshot *state,
                        void (*done)(void *user, int status), void *user) {
    assert(copyset->paused && copyset->incomplete);
    int result = decode(copyset, state);
    if (result != 0) {
        done(user, result);
        return;
    }
    copyset->install.state = state;
    copyset->install.done = done;
    copyset->install.user = user;
    submit(copyset, save_call, state_saved);
}

// ---- At a start

int cg_snapshot_found(struct cg_copyset *copyset) {
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(copyset, folder);
    enum cg_snapshot_mark mark;
    int result = cg_snapshot_mark_load(copyset->store->disk, folder, &mark, &copyset->found);
    if (result == 0 && mark != CG_SNAPSHOT_NONE) {
        copyset->incomplete = true;
        copyset->paused = true;
    }
    return result;
}

void cg_snapshot_restored(struct cg_copyset *copyset) {
    struct cg_snapshot *found = &copyset->found;
    if (found->bytes != NULL && copyset->base.index >= found->log.index) {
        copyset->copied_index = found->log.index; // a checkpoint has it: the next one removes it
        copyset->incomplete = false;
        copyset->paused = false;
        cg_snapshot_clear(found);
    }
}

int cg_snapshot_seen(struct cg_copyset *copyset, uint64_t index) {
    struct cg_snapshot *found = &copyset->found;
    if (found->bytes == NULL || found->log.index != index) {
        return 0;
    }
    int result = decode(copyset, found);
    if (result != 0) {
        return result;
    }
    adopt(copyset, found);
    copyset->incomplete = false;
    copyset->paused = false;
    cg_snapshot_clear(found);
    return 0;
}

static void found_installed(void *user, int status) {
    struct cg_copyset *copyset = user;
    cg_snapshot_clear(&copyset->found);
    if (status == 0) {
        cg_copyset_resume(copyset);
    }
}

int cg_snapshot_started(struct cg_copyset *copyset) {
    if (!copyset->incomplete) {
        return 0;
    }
    cg_copyset_log_install_begin(copyset->log);
    cg_copyset_log_install_discard(copyset->log);
    if (copyset->found.bytes != NULL) {
        copyset->install.state = &copyset->found;
        copyset->install.done = found_installed;
        copyset->install.user = copyset;
        int result = decode(copyset, &copyset->found);
        if (result != 0) {
            return result;
        }
        install(copyset);
    }
    return 0;
}
