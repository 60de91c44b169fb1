// SPDX-License-Identifier: BSD-3-Clause
//
// The disk's free space: what may be promised to new blocks, and what happens when there is none.
#ifndef CG_CHUNKSERVER_CHUNKS_SPACE_H
#define CG_CHUNKSERVER_CHUNKS_SPACE_H

#include <stdbool.h>
#include <stdint.h>

#include "chunkserver/copyset/state.h"

int cg_space_create(struct cg_store *store); // 0 or -ENOMEM
// Looks at the disk, and finds the reserve. 0 or -errno.
int cg_space_open(struct cg_store *store);
void cg_space_destroy(struct cg_store *store);

// Asks the disk. Answers below are as of the last look, less what was taken since.
void cg_space_look(struct cg_store *store);

struct cg_space_view {
    uint64_t free_bytes; // or ours
    uint64_t total_bytes;
    uint64_t free_inodes;
    uint64_t total_inodes; // 0: no limit
};
void cg_space_view(const struct cg_store *store, struct cg_space_view *out);

// Bytes that new data may take here, besides what was promised.
uint64_t cg_space_room(const struct cg_store *store);
// The same with the held-back space, which writes may take that a leader has accepted.
uint64_t cg_space_room_to_follow(const struct cg_store *store);
// Parity and region maps may take new blocks without taking the log's room to grow.
bool cg_space_allows_protection(const struct cg_store *store);
// The file system has none left for new files.
bool cg_space_without_inodes(const struct cg_store *store);
// Less is free than the operator wants to be kept, or others took it.
bool cg_space_short(const struct cg_store *store);

// Whether so many bytes, and a file if `new_file`, will find room when they are written, whatever
// was promised before. Looks anew when that is soon.
bool cg_space_has_room(struct cg_store *store, uint64_t bytes, bool new_file);
// Promises them; they were written, or will never be.
void cg_space_claim(struct cg_store *store, uint64_t bytes);
void cg_space_unclaim(struct cg_store *store, uint64_t bytes);
// Blocks were allocated, a file was made.
void cg_space_taken(struct cg_store *store, uint64_t bytes);
void cg_space_file_made(struct cg_store *store);
// Some was given back: it counts for the next write.
void cg_space_given_back(struct cg_store *store);

// Something that cannot wait has ended with `error` (-errno). True if that is a lack of space and a
// piece of the reserve was given back, so that it is worth another try.
bool cg_space_make_room(struct cg_store *store, int64_t error);
// The same for a write to blocks that were allocated already.
bool cg_space_make_room_to_overwrite(struct cg_store *store, int64_t error);
// Overwrites need space here, and have used half of the reserve. They count as new data, so that
// the other half is left for trims and deletions.
bool cg_space_overwrites_count(const struct cg_store *store);
// Bytes that are still to be left free for the operator's wish to be kept.
uint64_t cg_space_missing(const struct cg_store *store);
// Looks at the space and lets the reserve and the log grow or give back accordingly.
void cg_space_tend(struct cg_store *store);
// At the end of a start: makes the reserve. Blocking; a full disk is no failure.
void cg_space_begin(struct cg_store *store);

#endif
