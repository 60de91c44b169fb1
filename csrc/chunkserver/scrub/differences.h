// SPDX-License-Identifier: BSD-3-Clause
//
// The chunks of this disk that differ from their other replicas (decision 114): a bounded table,
// which the scrub saves. recovery/ compares each of them again until it is equal. Pure.
#ifndef CG_CHUNKSERVER_SCRUB_DIFFERENCES_H
#define CG_CHUNKSERVER_SCRUB_DIFFERENCES_H

#include <stdbool.h>
#include <stdint.h>

#include "chunkserver/chunks/digest.h"

#define CG_DIFFERENCES_MAX 256U

struct cg_difference {
    uint64_t group;
    uint64_t chunk_id;
    uint64_t file_id; // the volume's; 0: not known
    uint32_t first;   // block that differs
    uint32_t count;   // of such blocks; 0: it is only suspected so far
    bool present;     // the volume shows one of them, and not only snapshots
    bool majority;    // a replica agrees with the majority in all blocks
};

// What is not saved of it.
struct cg_difference_check {
    uint32_t looks; // since it was found, or since the pass began
    uint64_t due_ns;
    bool told; // the host has supplied `snapshots`
    struct cg_snapshot_list snapshots;
};

struct cg_differences {
    struct cg_difference item[CG_DIFFERENCES_MAX];
    struct cg_difference_check check[CG_DIFFERENCES_MAX];
    uint32_t count;
    bool full;         // more were found than there is room for
    bool incomplete;   // a copyset has not been compared since the last pass began
    uint64_t change;   // counts the changes that have to be saved
    uint32_t replaced; // chunks that took the majority's content since the pass began; not saved
};

// The chunk's position, or `count`.
uint32_t cg_differences_find(const struct cg_differences *table, uint64_t group, uint64_t chunk_id);
// Adds the chunk as a suspect, unless it is listed. False: there is no room.
bool cg_differences_suspect(struct cg_differences *table, uint64_t group, uint64_t chunk_id,
                            uint64_t file_id);
void cg_differences_remove(struct cg_differences *table, uint32_t at);
// Those that are only suspected.
uint32_t cg_differences_suspects(const struct cg_differences *table);
// Gives the volume's chunks its current snapshots.
void cg_differences_tell(struct cg_differences *table, uint64_t file_id,
                         const struct cg_snapshot_list *snapshots);

#endif
