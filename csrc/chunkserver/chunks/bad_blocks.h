// SPDX-License-Identifier: BSD-3-Clause
//
// The blocks of this disk that are known to be bad: found by a read or by the scrub, and not
// written, trimmed or deleted since. A bounded table in memory; the scrub saves it. A block may be
// there several times (versions.h): cells are counted.
#ifndef CG_CHUNKSERVER_CHUNKS_BAD_BLOCKS_H
#define CG_CHUNKSERVER_CHUNKS_BAD_BLOCKS_H

#include <stdbool.h>
#include <stdint.h>

struct cg_chunk;
struct cg_copyset;

#define CG_BAD_BLOCKS_MAX 1024U

// In place of a block: one of the chunk's two metadata slots.
#define CG_BAD_SLOT(slot)     (UINT32_MAX - (slot))
#define CG_IS_BAD_SLOT(block) ((block) >= UINT32_MAX - 1U)

struct cg_bad_block {
    uint64_t group; // pool << 32 | copyset
    uint64_t chunk_id;
    uint64_t file_id; // the volume's, 0 if not known
    uint32_t block;   // cell, or CG_BAD_SLOT
    uint32_t round;   // of the pass that looked at it last
    // As of cg_versions_shown, when the chunk was last in memory. Not saved. Both 0: not known.
    uint64_t shown_first, shown_end;
};

struct cg_bad_blocks {
    struct cg_bad_block item[CG_BAD_BLOCKS_MAX];
    uint32_t count;
    bool full;           // more were found than there is room for
    uint64_t change;     // counts changes: whoever saves the table compares
    uint32_t round;      // of looking at them again: what is found now was looked at in it
    uint64_t found;      // new ones, since the scrub's pass began
    uint64_t crc_errors; // checksums that did not match, since the start
};

// 0 if it is new, -EEXIST if it is known, -ENOSPC if there is no room.
int cg_bad_blocks_add(struct cg_bad_blocks *table, const struct cg_bad_block *block);

// Removes those of `count` cells from `first` on; returns how many that were.
uint32_t cg_bad_blocks_clear(struct cg_bad_blocks *table, uint64_t group, uint64_t chunk_id,
                             uint32_t first, uint32_t count);

// Removes all of a chunk, its metadata's too; returns how many that were.
uint32_t cg_bad_blocks_clear_chunk(struct cg_bad_blocks *table, uint64_t group, uint64_t chunk_id);

// The next one that has not been looked at in table->round, marked as looked at; NULL if there is
// none.
struct cg_bad_block *cg_bad_blocks_unseen(struct cg_bad_blocks *table);

// ---- Damage of a store: whoever finds it tells here, and so does whoever writes over it

// A cell, or CG_BAD_SLOT, is bad: `why` is told once. `file_id` 0: not known.
void cg_damage_found(struct cg_copyset *copyset, uint64_t chunk_id, uint64_t file_id, uint32_t cell,
                     const char *why);
// The same, and the disk gives an error for it.
void cg_damage_unreadable(struct cg_copyset *copyset, uint64_t chunk_id, uint64_t file_id,
                          uint32_t cell);
// Updates which snapshots show a bad block, if its chunk is in memory.
void cg_damage_locate(const struct cg_copyset *copyset, struct cg_bad_block *bad);
// The metadata that was read, CG_CHUNK_SLOTS_SIZE bytes, cannot be used.
void cg_damage_slots_found(struct cg_chunk *chunk, const uint8_t *slots);
// The present versions of blocks were written or trimmed.
void cg_damage_repaired(struct cg_chunk *chunk, uint32_t first, uint32_t count);
// Cells, or CG_BAD_SLOTs, were written or found well, or have nothing to hold any more.
void cg_damage_cells_repaired(struct cg_chunk *chunk, uint32_t first, uint32_t count);
void cg_damage_chunk_gone(struct cg_copyset *copyset, uint64_t chunk_id);

#endif
