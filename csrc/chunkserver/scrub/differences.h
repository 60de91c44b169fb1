// SPDX-License-Identifier: BSD-3-Clause
//
// The chunks of this disk that differ from their other replicas (decision 114): a bounded table,
// which the scrub saves. recovery/ compares each of them again until it is equal. Pure.
#ifndef CG_CHUNKSERVER_SCRUB_DIFFERENCES_H
#define CG_CHUNKSERVER_SCRUB_DIFFERENCES_H

#include <stdbool.h>
#include <stdint.h>

#define CG_DIFFERENCES_MAX 256U

struct cg_difference {
    uint64_t group;
    uint64_t chunk_id;
    uint64_t file_id; // the volume's; 0: not known
    uint32_t first;   // block that differs
    uint32_t count;   // of such blocks; 0: so far only another replica says that there are any
    bool present;     // the volume shows one of them, and not only snapshots
    bool majority;    // a replica agrees with the majority in all blocks
    // Not saved.
    uint32_t looks; // since it was found, or since the pass began
    uint64_t due_ns;
};

struct cg_differences {
    struct cg_difference item[CG_DIFFERENCES_MAX];
    uint32_t count;
    bool full;         // more were found than there is room for
    bool incomplete;   // a copyset has not been compared since the last pass began
    uint64_t change;   // counts the changes that have to be saved
    uint32_t replaced; // chunks that took the majority's content since the pass began; not saved
};

struct cg_difference *cg_differences_find(struct cg_differences *table, uint64_t group,
                                          uint64_t chunk_id);
// Adds or updates what is saved of it. NULL: there is no room.
struct cg_difference *cg_differences_put(struct cg_differences *table,
                                         const struct cg_difference *found);
void cg_differences_remove(struct cg_differences *table, struct cg_difference *item);
// Copies at most `max` of those that this replica has seen itself. Returns how many there are.
uint32_t cg_differences_list(const struct cg_differences *table, struct cg_difference *out,
                             uint32_t max);

#endif
