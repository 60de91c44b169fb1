// SPDX-License-Identifier: BSD-3-Clause
//
// What only the files of this folder see.
#ifndef CG_CHUNKSERVER_CHECKPOINT_STATE_H
#define CG_CHUNKSERVER_CHECKPOINT_STATE_H

#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/checkpoint/home.h"
#include "chunkserver/checkpoint/schedule.h"
#include "chunkserver/chunks/chunk.h"

struct cg_flush {
    struct cg_store *store;
    struct cg_chunk *chunk; // NULL: free
    struct cg_chunk_file *file;
    struct cg_file_op op;
    struct cg_cached_write write;
    struct iovec iov;
    uint32_t generation; // of the chunk when this began
    unsigned slot;
    bool sure;       // the slot that stays is durable
    uint32_t weight; // the blocks that it gives the disk at once
    bool sparse;     // few are written: its sync may have them all
    uint32_t block;  // the next one that may have to be written back
    struct cg_home_step home;
    uint64_t progress; // cg_checkpoint_progress at its last look
    uint64_t step_ns;  // when its running step began; 0: there is none
    struct cg_timer pause;
    struct cg_timer reread; // a pause that nobody can end
    uint32_t written;
    uint8_t *data;  // a metadata slot
    uint8_t *table; // of versions, written before it; NULL: what is on the disk is right
    struct cg_chunk_patch *patch; // saved instead of both, or NULL
    struct cg_chunk_header header;
    uint32_t table_change;
    // The chunk is saved, or dirty again.
    void (*done)(struct cg_flush *flush, bool saved);
};

enum cg_checkpoint_stage {
    CG_CHECKPOINT_NONE,
    CG_CHECKPOINT_CAPTURE, // waiting until what was captured is applied
    CG_CHECKPOINT_FLUSH,   // writing and syncing dirty chunks
    CG_CHECKPOINT_FOLDERS, // syncing folders, then the checkpoint file: on a pool thread
};

struct cg_saved_changes {
    uint8_t *frame;       // what the running checkpoint adds to the file, or NULL
    uint64_t file_length; // 0: the next frame begins a new file, with the whole records
};

struct cg_checkpoint {
    struct cg_store *store;
    enum cg_checkpoint_stage stage;
    uint64_t began_ns;
    uint64_t ended_ns;  // the last one
    uint64_t tail;      // of the log when it began
    uint64_t lsn;       // from which a start has to read the log
    uint64_t bypassed;  // cg_log_set_bypassed then
    uint64_t delivered; // store->delivered then
    uint32_t copysets;  // how many there were then
    uint32_t applied;   // of those, from the first on, are captured and applied
    bool advancing;
    bool abandoned;        // something is short for the moment: nothing will be recycled
    struct cg_list chunks; // to be flushed
    int64_t patch_room;    // bytes
    unsigned flushing;
    uint32_t weight;  // of these
    unsigned rereads; // of blocks that the log did not give back as they were
    struct cg_flush flush[CG_FLUSHES];
    struct cg_schedule schedule; // its steps are blocks
    uint64_t flush_tail;         // of the log, when it began with them
    uint64_t moved_ns;           // when it began with them, or was last through with one
    bool hurried;                // somebody waits for its end
    struct cg_file_op op;
    uint8_t *data;
    size_t length;
    struct cg_saved_changes changes;
    char (*folders)[CG_FOLDER_PATH_MAX]; // to be synced
    uint32_t folder_count;
    char (*copied)[CG_FOLDER_PATH_MAX]; // whose copied state is in this checkpoint
    uint32_t copied_count;
    // Of the last one that was completed.
    uint64_t count;
    uint64_t saved_delivered;
    uint64_t saved_tail; // of the log, when it began
    uint64_t saved_lsn;  // from which a start has to read the log
};

// Bytes that were logged, or bypassed the log. Grows only.
static inline uint64_t cg_checkpoint_progress(const struct cg_store *store) {
    return cg_wal_tail(store->wal) + cg_log_set_bypassed(store->log_set);
}

// ---- behind.c
// A checkpoint with what was captured of it is durable.
void cg_copyset_saved(struct cg_copyset *copyset);
// The running checkpoint does not wait for the copyset's entries any longer. False: it has to.
bool cg_copyset_leave_behind(struct cg_copyset *copyset);
// Entries were applied.
void cg_copyset_caught_up(struct cg_copyset *copyset);

// ---- due.c
// The log or the cache wants one; and cannot wait for one that takes its time.
bool cg_checkpoint_is_due(const struct cg_store *store);
bool cg_checkpoint_is_urgent(const struct cg_store *store);
// Bytes that may be logged while one that begins now writes back.
uint64_t cg_checkpoint_room(const struct cg_wal *wal);

// ---- flush.c
// Whether another one is to begin beside those under way.
bool cg_flush_has_room(const struct cg_checkpoint *checkpoint);
// Takes `chunk` off the dirty list; flush->done follows. False if it cannot be opened now.
bool cg_flush_start(struct cg_flush *flush, struct cg_chunk *chunk);
// It pauses no longer.
void cg_flush_go_on(struct cg_flush *flush);

// ---- saved_changes.c
// Encodes what the records of changes have gained, up to the entries that were just captured.
void cg_saved_changes_capture(struct cg_store *store);
// Makes that durable if it can. 0, or the error of a sync. Blocking; on a pool thread.
int cg_saved_changes_write(struct cg_disk *disk, struct cg_saved_changes *saved);
// Frees what was captured and not written.
void cg_saved_changes_drop(struct cg_saved_changes *saved);

// ---- file.c
// Encodes what was captured into checkpoint->data. 0 or -ENOMEM.
int cg_checkpoint_build(struct cg_store *store);
// Replaces the file by what was built, durably. 0 or the disk's error. Blocking; on a pool thread.
int cg_checkpoint_save(struct cg_disk *disk, struct cg_checkpoint *checkpoint);

#endif
