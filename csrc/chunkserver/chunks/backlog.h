// SPDX-License-Identifier: BSD-3-Clause
//
// The backlog: blocks that are applied, and whose data is in the log alone (decision 45). The
// chunk's metadata say the new content, its file has an older one. A checkpoint writes the newest
// version home (checkpoint/home.c). Nothing of it is saved: to a start it is what a page cache is
// that the power took, and applying the log makes it anew.
//
// 1. Who reads a cell looks here first. Checksums do not tell: blocks that end in their own
//    CRC-32C, as file systems write them, all have the same.
// 2. Who changes a cell waits while it is on its way home; who does so in the file drops it here.
// 3. A chunk with a backlog is dirty, or being flushed. Nothing is added from a part of the log
//    that the running checkpoint is going to recycle.
//
// One reactor thread.
#ifndef CG_CHUNKSERVER_CHUNKS_BACKLOG_H
#define CG_CHUNKSERVER_CHUNKS_BACKLOG_H

#include "chunkserver/chunks/chunk.h"
#include "chunkserver/chunks/route.h"
#include "chunkserver/chunks/shadow.h"
#include "chunkserver/wal/gather.h"

#define CG_BACKLOG_BLOCKS_MAX (1U << 19) // of all chunks

// An `lsn` with this bit is a location in a shadow file instead (shadow.h).
#define CG_BACKLOG_SHADOW (UINT64_C(1) << 63)

// The number of that shadow, or 0.
static inline uint32_t cg_backlog_shadow(uint64_t lsn) {
    return (lsn & CG_BACKLOG_SHADOW) != 0 ? cg_location_shadow(lsn & ~CG_BACKLOG_SHADOW) : 0;
}

struct cg_backlog_block {
    uint64_t lsn;  // where the log has it
    uint32_t cell; // its home (versions.h)
};

// Whether the payload at `lsn` can be added now as the content of `count` cells from `first` on,
// which are present versions with space in the file. False: it has to be written there, after
// cg_backlog_drop.
bool cg_backlog_takes(struct cg_chunk *chunk, uint32_t first, uint32_t count, uint64_t lsn);
// It does, and nothing has changed since.
void cg_backlog_add(struct cg_chunk *chunk, uint32_t first, uint32_t count, uint64_t lsn);
// The file has what these cells are to hold, or is about to.
void cg_backlog_drop(struct cg_chunk *chunk, uint32_t first, uint32_t count);
// Of a chunk that goes.
void cg_backlog_clear(struct cg_chunk *chunk);

// Where the log has the cell's content; 0: the file has it.
uint64_t cg_backlog_find(const struct cg_chunk *chunk, uint32_t cell);

// As cg_wal_gather_add, for a result of cg_backlog_find.
void cg_backlog_gather(struct cg_store *store, struct cg_wal_gather *gather, uint64_t lsn,
                       uint8_t *data);
// Tells local readers where the block's present version is: in which region, or not in the file.
void cg_backlog_publish(struct cg_chunk *chunk, uint32_t block);

struct cg_backlog_stats {
    uint64_t blocks;       // now
    uint64_t added_blocks; // since the start, like the next two
    uint64_t home_blocks;
    uint64_t read_blocks;
};
struct cg_backlog_stats cg_backlog_stats(const struct cg_store *store);

// ---- Going home

// Rule 3: a checkpoint that began at `tail` has taken the dirty chunks, and will recycle the log
// below `lsn`.
void cg_backlog_checkpoint(struct cg_store *store, uint64_t lsn, uint64_t tail);
// The first one from `block` on that it has to write home; of a block's cells one at most is here.
// False: there is none. What was logged since it began stays: a start applies that again, and by
// the next checkpoint it may have been written over.
bool cg_backlog_next_due(const struct cg_chunk *chunk, uint32_t block,
                         struct cg_backlog_block *out);
// The cell is in the file now.
void cg_backlog_arrived(struct cg_chunk *chunk, uint32_t cell);

// Rule 2: whether some of these blocks may be on their way home. cg_chunk_wake follows.
static inline bool cg_backlog_moving(const struct cg_chunk *chunk, uint32_t first, uint32_t count) {
    return first < chunk->moving_end && chunk->moving_first < first + count;
}

// ---- backlog_use.c: where it pays

// A short write of so many blocks is applied.
void cg_backlog_note_write(struct cg_chunk *chunk, uint32_t blocks);
// Fills in the facts about the store, and about the chunk's readers.
void cg_backlog_describe(const struct cg_chunk *chunk, struct cg_route_facts *facts);

// So many blocks were read from the log, where the page cache would have had them.
void cg_backlog_note_read(struct cg_chunk *chunk, uint32_t blocks);
// Whether that was so lately: the page cache takes the place of its backlog then.
bool cg_backlog_has_readers(const struct cg_chunk *chunk);

// At a start that has `bytes` of the log to apply: finds out what the disk is like. Runs the
// reactor meanwhile.
void cg_backlog_begin(struct cg_store *store, uint64_t bytes);
// Once a second.
void cg_backlog_tick(struct cg_store *store);
// Whether it had better go home now, though the log has room.
bool cg_backlog_wants_checkpoint(const struct cg_store *store);

#endif
