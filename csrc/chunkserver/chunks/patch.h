// SPDX-License-Identifier: BSD-3-Clause
//
// A checkpoint saves small changes of many chunks' metadata together, as patches in its chunk
// tables, instead of a slot in each file (decision 81).
//
// 1. A patch applies only to the slot that its table entry names. A later slot includes it.
// 2. It holds every change since that slot, so it replaces the previous patch.
// 3. It enters the table only when the data that it describes is durable.
#ifndef CG_CHUNKSERVER_CHUNKS_PATCH_H
#define CG_CHUNKSERVER_CHUNKS_PATCH_H

#include "chunkserver/chunks/chunk.h"

// The bytes by which the patches may grow in a checkpoint that begins now.
int64_t cg_patches_room(struct cg_store *store);
// The chunk's changes since its newest slot, which the caller owns. NULL: it needs a new slot.
// Either way, `room` is adjusted for the result.
struct cg_chunk_patch *cg_patch_make(const struct cg_chunk *chunk, int64_t *room);
// Changes the bitmap and the checksums of a slot. Any thread.
void cg_patch_apply(const struct cg_chunk_patch *patch, uint8_t *allocated, uint32_t *crcs);
// Once a second: has the next checkpoint write slots for some chunks that are no longer written.
void cg_patches_tick(struct cg_store *store);

#endif
