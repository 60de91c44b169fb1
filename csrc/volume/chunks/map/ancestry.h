// SPDX-License-Identifier: BSD-3-Clause
// The records of a Copygate clone's parents. operations/parents.h describes how clones are read.
#ifndef CG_VOLUME_CHUNKS_MAP_ANCESTRY_H
#define CG_VOLUME_CHUNKS_MAP_ANCESTRY_H

#include "volume/chunks/map/map.h"

// A parent snapshot's version of a segment.
struct vol_parent {
    uint64_t file_id;
    uint64_t snapshot; // the snapshot's number
    struct vol_chunk *chunks;
};

#define VOL_ORIGIN_BLOCKS  4096U // of a chunk; a parent with larger chunks is refused
#define VOL_ORIGIN_NOWHERE 0U
#define VOL_ORIGIN_OWN     0x80U // the clone's own chunk has the block, or may have it soon

// The cached block map of one chunk of a clone.
struct vol_origin {
    struct cg_list node; // on ancestry.origins, oldest first, once it is `known`
    struct vol_origin **pointer;
    struct vol_segment *segment;
    uint32_t chunk;
    bool known;
    bool own;                     // the clone's chunk has only the blocks with VOL_ORIGIN_OWN
    bool asks_own;                // the map of the clone's chunk has to be fetched too
    struct cg_list waiters;       // transfers
    struct vol_transfer transfer; // VOL_ORIGIN: its length is the number of parents
    // The index + 1 of the nearest parent that has the block, or VOL_ORIGIN_NOWHERE. Either may be
    // combined with VOL_ORIGIN_OWN.
    uint8_t place[VOL_ORIGIN_BLOCKS];
};

// No transfer may wait for it.
void vol_origin_free(struct cg_volume *volume, struct vol_origin *origin);

// The parents that may have a segment's missing blocks, the nearest first. Lives until the volume
// is freed.
struct vol_parents {
    uint32_t count;
    bool unsure;                 // a failed change may still alter the clone's own chunks
    struct vol_origin **origins; // for each chunk: which parent has which block, or NULL
    struct vol_parent parent[];
};

// Returns true if blocks of the segment may have to be read from a parent.
static inline bool vol_inherits(const struct vol_segment *segment) {
    return segment->parents != NULL && segment->volume->ancestry.needed;
}

// As vol_inherits, by index. Returns false if the segment is not known yet.
static inline bool vol_inherits_at(const struct cg_volume *volume, uint64_t index) {
    return index < volume->map.slots && volume->map.segments[index] != NULL &&
           vol_inherits(volume->map.segments[index]);
}

void vol_ancestry_init(struct cg_volume *volume);

// Report the start and the completion of a VOL_ORIGIN transfer. It counts as IO of the volume, so
// closing waits for it.
void vol_question_begin(struct cg_volume *volume);
void vol_question_end(struct cg_volume *volume);

// Returns true if the parents cannot have been deleted yet.
static inline bool vol_parents_stay(const struct cg_volume *volume) {
    return volume->exclusive || vol_lease_holds(volume);
}

// Updates the volume's clone state from the metadata server's description.
void vol_ancestry_learn(struct cg_volume *volume, const struct cg_mds_file *file);

// Sets the segment's parents from an MDS reply, unless they are known or no longer needed. Returns
// 0, -ENOMEM, or -EIO if a parent has an unsupported layout.
int vol_parents_take(struct vol_segment *segment, const struct cg_mds_call *call);
void vol_parents_free(struct vol_segment *segment);

#endif
