// SPDX-License-Identifier: BSD-3-Clause
//
// Copies one chunk from another replica.
#ifndef CG_CHUNKSERVER_RECOVERY_CHUNK_PULL_H
#define CG_CHUNKSERVER_RECOVERY_CHUNK_PULL_H

#include "chunkserver/chunks/chunk.h"
#include "chunkserver/chunks/new_file.h"
#include "chunkserver/chunks/old_file.h"
#include "chunkserver/ops/chunk_op.h"
#include "chunkserver/recovery/call.h"
#include "chunkserver/recovery/plan.h"

#define CG_PULL_PIECES 4U // requests under way for one chunk

struct cg_chunk_pull;

struct cg_pull_piece {
    struct cg_chunk_pull *pull;
    void (*done)(struct cg_chunk_pull *pull); // it is no longer busy
    bool busy;
    uint32_t begin; // of its window
    uint32_t first; // what it asks for next
    uint32_t count;
    uint32_t end;      // behind what it is to fetch
    uint64_t wanted;   // what this round still has to fetch; bit i: block `begin` + i
    bool singly;       // one block at a time, because one is damaged
    bool versioned;    // blocks of the chunk have versions
    bool versions;     // it asks which
    bool table_known;  // it did
    uint64_t snapshot; // it asks for the older versions of this number; 0: for the present ones
    uint8_t region[CG_ANSWER_BLOCKS_MAX]; // where blocks go; CG_REGIONS_MAX: they are not wanted
    uint32_t kept[CG_ANSWER_BLOCKS_MAX];  // the file has the block's versions up to this number
    unsigned damaged;
    bool accept_damaged;
    struct cg_timer timer;
    struct cg_replica_call call;
    uint8_t head[CG_BLOCKS_HEAD_MAX];
    struct cg_blocks_head got;
    uint64_t sparse;  // blocks of the answer that are allocated zeros, and are to take no space
    uint32_t punched; // blocks of the answer, from the first on, whose holes are made
    struct cg_buffer *buffer;
    struct cg_file_op op;
};

// Makes a chunk file anew from another replica's and puts it in place, or updates the file here.
struct cg_chunk_pull {
    // The caller's. The chunk must not be in memory, nor come there until `done`.
    struct cg_recovery *recovery;
    struct cg_copyset *copyset;
    uint64_t source;    // member
    uint64_t copying;   // its number for the copying that the chunk is a part of; 0: none
    uint64_t min_index; // the source must have applied this much
    struct cg_chunk_complete complete; // of the new file; at most min_index
    enum cg_urgency urgency;
    struct cg_chunk_info info; // as the source tells it, before any block is read
    uint64_t sequence;         // for the new file's metadata: above what the chunk table has
    // To update this open file: `versions`, `allocated` and `crc` are its metadata. NULL: a new
    // file.
    struct cg_old_file *old;
    uint8_t changed[CG_BLOCKMAP_BYTES]; // the blocks to update
    uint64_t since; // the file here has every entry up to this index; 0: not known
    const struct cg_chunk_entry *known; // what the chunk table says of that file, or NULL
    struct {
        uint64_t sn; // 0: none
        uint32_t count;
        uint64_t snapshots[CG_SNAPSHOTS_MAX];
    } prune;      // which the update applies first
    bool follows; // the replica has missed these writes, and may use the held-back space
    // 0; -EAGAIN: the source cannot now; -ENOENT: it has no such chunk (any more); -ENOSPC;
    // -EUCLEAN: only a new file will do; -ERESTART: the update has to begin again with `info`;
    // -ECANCELED; or why it could not be reached. The file is as it was then, except in the changed
    // blocks and the freed versions.
    void (*done)(struct cg_chunk_pull *pull, int status);
    void *user;
    // chunk_pull.c's
    bool active;
    bool stopping;
    int status;
    uint32_t next;
    unsigned busy;
    uint32_t received;    // blocks
    uint32_t damaged;     // blocks that the source's copy has damaged, too
    uint64_t sparse_end;  // bytes: the file must reach behind its last sparse block
    bool versioned;       // blocks were copied with their versions
    uint32_t incarnation; // of the source, when the pull began
    struct cg_replica_call call;
    uint8_t record[CG_CHUNK_INFO_SIZE];
    struct cg_versions versions;
    uint32_t *freed; // cells that are to become holes
    uint32_t freed_count, freed_capacity;
    void (*after_punch)(struct cg_chunk_pull *pull);
    struct cg_new_file file;
    struct cg_file_op op;
    struct cg_pull_piece piece[CG_PULL_PIECES];
    uint8_t allocated[CG_BLOCKMAP_BYTES];
    uint8_t bad[CG_BLOCKMAP_BYTES];
    uint32_t crc[CG_BLOCKMAP_BLOCKS];
};

int cg_chunk_pull_init(struct cg_chunk_pull *pull, struct cg_recovery *recovery);
void cg_chunk_pull_free(struct cg_chunk_pull *pull);
void cg_chunk_pull_start(struct cg_chunk_pull *pull);
// Ends with -ECANCELED soon, unless it is as good as done.
void cg_chunk_pull_cancel(struct cg_chunk_pull *pull);

// Whether the disk has room for so many more blocks and the metadata, besides what is kept back.
bool cg_pull_has_room(const struct cg_chunk_pull *pull, uint32_t blocks);

// ---- pull_piece.c, for chunk_pull.c

// Copies the blocks from `first` to before `end`, with their versions. `done` may be called inside.
void cg_pull_piece_start(struct cg_pull_piece *piece, uint32_t first, uint32_t end);
// The pull is stopping: a busy piece ends soon, perhaps inside.
void cg_pull_piece_cancel(struct cg_pull_piece *piece);

// ---- pull_rescue.c, for a new file

// The piece's one block is damaged at the source, and the file that is to be replaced may have it.
// Returns 1 if the piece's buffer now has the right data. Returns 0 if there is none here, or if it
// is not proven to be current and was saved for the administrator. Otherwise -errno, and the file
// must stay. Blocking; on a pool thread.
int cg_pull_rescue(const struct cg_pull_piece *piece);

// ---- pull_prune.c, for updates

// Frees the versions that the source has freed since `since`.
void cg_pull_prune(struct cg_chunk_pull *pull);
// A `freed` callback of chunks/versions.h. `user` is the pull.
void cg_pull_note_freed(void *user, uint32_t block, uint8_t region);
// Makes holes of the freed cells; then calls `then`, perhaps inside. No piece may be busy.
void cg_pull_punch(struct cg_chunk_pull *pull, void (*then)(struct cg_chunk_pull *pull));

static inline void cg_pull_fail(struct cg_chunk_pull *pull, int status) {
    if (pull->status == 0) {
        pull->status = status;
    }
    pull->stopping = true;
}

// An error of our own disk. Full is no reason to retire it.
static inline void cg_pull_fail_disk(struct cg_chunk_pull *pull, int status, const char *what) {
    (void)cg_store_fault(pull->copyset->store, CG_CALL_WRITE, status, what);
    cg_pull_fail(pull, cg_disk_no_space(status) ? -ENOSPC : status);
}

#endif
