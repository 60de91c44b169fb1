// SPDX-License-Identifier: BSD-3-Clause
//
// Clones of our own store (docs/internals/decisions/0037-clones.md): a block that a clone's chunk
// does not have is what the nearest of its parents shows that has it. Parents are snapshots, so
// they never change, and a clone makes no holes itself. (CurveBS's clones are in clone.c.)
//
// - A read of a clone's chunk is told which blocks the chunk has; the others are read from a
//   parent. Before that all parents' maps of the chunk are asked for, at once, and kept: then it
//   is known for each block which one has it, however many there are.
// - Who alone writes the clone asks for the map of its own chunk, too, and keeps it up to date.
//   Then each block is read where it is, by one request. That carries the clone's epoch, wherever
//   it goes: who has lost the volume notices.
// - When the clone has all its data its parents are not looked at any more. They may be deleted
//   when we have learned it, or our lease has run out: what comes from them counts only under it.
//   Who writes the clone needs none: they stay until he has learned it, or lost the volume.
#ifndef CG_VOLUME_PARENTS_H
#define CG_VOLUME_PARENTS_H

#include "volume/chunks/chunks.h"

// A segment as a snapshot shows it.
struct vol_parent {
    uint64_t file_id;
    uint64_t snapshot; // its number
    struct vol_chunk *chunks;
};

struct vol_origin;

// Where a segment's missing blocks may be, the nearest parent first. Stays until the volume is
// freed.
struct vol_parents {
    uint32_t count;
    bool unsure;                 // the volume's own chunks may yet change by what was given up
    struct vol_origin **origins; // of each chunk: which parent has which block; NULL: not asked yet
    struct vol_parent parent[];
};

// Whether blocks of the segment may have to come from a parent.
static inline bool vol_inherits(const struct vol_segment *segment) {
    return segment->parents != NULL && segment->volume->ancestry.needed;
}

// The same where the segment may not be known yet.
static inline bool vol_inherits_at(const struct cg_volume *volume, uint64_t index) {
    return index < volume->map.slots && volume->map.segments[index] != NULL &&
           vol_inherits(volume->map.segments[index]);
}

void vol_ancestry_init(struct cg_volume *volume);

// A transfer of VOL_ORIGIN begins or has ended. It counts as IO of the volume, so closing waits.
void vol_question_begin(struct cg_volume *volume);
void vol_question_end(struct cg_volume *volume);

// Whether the parents must be there still.
static inline bool vol_parents_stay(const struct cg_volume *volume) {
    return volume->exclusive || vol_lease_holds(volume);
}

// What the metadata server says of the volume.
void vol_ancestry_learn(struct cg_volume *volume, const struct cg_mds_file *file);

// The segment's parents are what the answer says. 0 or -ENOMEM.
int vol_parents_take(struct vol_segment *segment, const struct cg_mds_call *call);
void vol_parents_free(struct vol_segment *segment);

// A change of the volume's own chunk begins.
void vol_parents_changing(const struct vol_request *request);

// READ of the volume's own chunk: how many of the piece's bytes are to be read from the same place,
// as far as that is known: that chunk (`parent` is NULL then), or a parent's.
uint32_t vol_parents_split(const struct vol_segment *segment, const struct cg_piece *piece,
                           const struct vol_parent **parent);

// The transfer's next bytes are to be read from parents. True: they
// are seen to, go on. False: it waits, or has failed.
bool vol_parents_pass(struct vol_transfer *transfer, const struct cg_piece *piece,
                      struct vol_segment *segment);

// READ of a clone's chunk: what the answer says that the chunk lacks is read from parents, as a
// part of the same transfer. Before the request ends. 0, -ENOMEM or -EPROTO.
int vol_parents_read_missing(struct vol_request *request);

// VOL_ORIGIN: asks the next parent for its map of a chunk; an answer.
bool vol_origin_ask(struct vol_transfer *transfer);
int vol_origin_take(struct vol_transfer *transfer, const struct vol_request *request);

#endif
