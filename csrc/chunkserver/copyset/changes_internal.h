// SPDX-License-Identifier: BSD-3-Clause
//
// What changes.c and changes_format.c share.
#ifndef CG_CHUNKSERVER_COPYSET_CHANGES_INTERNAL_H
#define CG_CHUNKSERVER_COPYSET_CHANGES_INTERNAL_H

#include "chunkserver/copyset/changes.h"

struct run {
    uint32_t index; // its low bits: a record spans fewer entries than they can count
    uint32_t kept;  // see cg_changes_note
    uint16_t first;
    uint16_t count;
};

struct cg_chunk_changes {
    struct cg_chunk_changes *next; // in the bucket
    uint64_t id;
    struct cg_changes_prune *prune; // NULL: none after the floor
    uint64_t pruned;                // the index of the chunk's last prune
    uint32_t count;
    uint32_t capacity;
    struct run run[]; // in log order
};

static inline uint64_t index_of(const struct cg_changes *changes, const struct run *run) {
    return changes->last - (uint32_t)((uint32_t)changes->last - run->index);
}

static inline bool is_pruned(const struct cg_chunk_changes *chunk, uint64_t since) {
    return chunk != NULL && chunk->prune != NULL && chunk->pruned > since;
}

// The chunk, with room for `runs` more. NULL: out of memory.
struct cg_chunk_changes *cg_changes_make_room(struct cg_changes *changes, uint64_t id,
                                              uint32_t runs);
// Puts a new prune at the front of the record's list. NULL: out of memory.
struct cg_changes_prune *cg_changes_add_prune(struct cg_changes *changes, uint64_t sn,
                                              const uint8_t *snapshots, uint32_t count);

#endif
