// SPDX-License-Identifier: BSD-3-Clause
//
// The record of changes: which blocks a copyset's entries changed, for longer than the log keeps
// the entries. A replica that is behind copies only those blocks (decision 93).
//
// Every replica keeps one in memory, because any of them may lead when another returns. It is
// complete for the entries after `floor`. Pure bookkeeping.
#ifndef CG_CHUNKSERVER_COPYSET_CHANGES_H
#define CG_CHUNKSERVER_COPYSET_CHANGES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/blockmap.h"

struct cg_chunk_changes;

// Zeros are an empty record.
struct cg_changes {
    uint64_t floor; // log indexes
    uint64_t last;
    uint64_t cut;    // see cg_changes_cut
    bool off;        // nothing is recorded: `floor` follows `last`
    size_t bytes;    // of memory
    uint64_t blocks; // in all recorded writes; a block that was written again may count again
    struct cg_chunk_changes **bucket;
    uint32_t bucket_count; // 0 or a power of two
    uint32_t chunk_count;
};

// Call it for every entry, in log order. After a gap the record begins again.
void cg_changes_advance(struct cg_changes *changes, uint64_t index);
// The entry `last` changes these blocks. Without memory the record begins again after it.
void cg_changes_note(struct cg_changes *changes, uint64_t chunk_id, uint32_t first, uint32_t count);
// Raises the floor to `index`, at most to `last`, and frees what is below.
void cg_changes_forget(struct cg_changes *changes, uint64_t index);

// A state copy as of `index`, the last entry, begins. Queries leave out later entries, because the
// replica gets those from the log or from its next copy.
void cg_changes_cut(struct cg_changes *changes, uint64_t index);
// The blocks of a chunk that changed after `since` and up to the last cut. False: not known.
bool cg_changes_of_chunk(const struct cg_changes *changes, uint64_t chunk_id, uint64_t since,
                         uint8_t out[CG_BLOCKMAP_BYTES]);
// The chunks that have such blocks, in any order. `since` is not below the floor, and `out` has
// room for `chunk_count` ids. Returns how many there are.
uint32_t cg_changes_chunks(const struct cg_changes *changes, uint64_t since, uint64_t *out);

#endif
