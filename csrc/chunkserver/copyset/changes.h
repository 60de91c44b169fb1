// SPDX-License-Identifier: BSD-3-Clause
//
// The record of changes: which blocks a copyset's entries changed, for longer than the log keeps
// the entries. A replica that is behind copies only those blocks (decision 93).
//
// Every replica keeps one in memory, because any of them may lead when another returns. It is
// complete for the entries after `floor`, and checkpoints save it. Pure bookkeeping.
#ifndef CG_CHUNKSERVER_COPYSET_CHANGES_H
#define CG_CHUNKSERVER_COPYSET_CHANGES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/blockmap.h"

#define CG_UNCHANGED     UINT32_MAX // see cg_changes_of_chunk
#define CG_CHANGES_TERMS 32U

struct cg_chunk_changes;

// The arguments of a PRUNE entry (ops/chunk_op.h), shared by all chunks that had it.
struct cg_changes_prune {
    struct cg_changes_prune *next;
    uint64_t index;  // the last entry that refers to it
    uint32_t number; // its position in an encoded record
    uint32_t count;
    uint64_t sn;
    uint8_t snapshots[]; // as in the entry
};

// A committed entry, and the last one of its term as far as the record knows.
struct cg_term_end {
    uint64_t index, term;
};

// Zeros are an empty record.
struct cg_changes {
    uint64_t floor; // log indexes
    uint64_t last;
    uint64_t cut;    // see cg_changes_cut
    bool off;        // nothing is recorded: `floor` follows `last`
    size_t bytes;    // of memory
    uint64_t blocks; // in all recorded writes; a block that was written again may count again
    struct cg_changes_prune *prunes;
    struct cg_chunk_changes **bucket;
    uint32_t bucket_count; // 0 or a power of two
    uint32_t chunk_count;
    uint32_t term_count;
    struct cg_term_end terms[CG_CHANGES_TERMS]; // the latest ones, ascending; also below the floor
};

// Call it for every entry, in log order. After a gap the record begins again.
void cg_changes_advance(struct cg_changes *changes, uint64_t index);
// This entry is committed. Call it in log order.
void cg_changes_note_term(struct cg_changes *changes, struct cg_term_end entry);
// The entry `last` changes these blocks, but none of their versions with a number up to `kept`;
// 0: it may change all. Without memory the record begins again after the entry.
void cg_changes_note(struct cg_changes *changes, uint64_t chunk_id, uint32_t first, uint32_t count,
                     uint64_t kept);
// The entry `last` frees versions of the chunk. That changes no block.
void cg_changes_note_prune(struct cg_changes *changes, uint64_t chunk_id, uint64_t sn,
                           const uint8_t *snapshots, uint32_t count);
// Raises the floor to `index`, at most to `last`, and frees what is below.
void cg_changes_forget(struct cg_changes *changes, uint64_t index);
// Makes this entry, which is not after `last`, the last one. Later changes count as its own,
// because the earlier ones that they cover may be dropped already.
void cg_changes_rewind(struct cg_changes *changes, struct cg_term_end entry);

// A state copy as of `index`, the last entry, begins. Queries leave out later entries, because the
// replica gets those from the log or from its next copy.
void cg_changes_cut(struct cg_changes *changes, uint64_t index);
// For each of `count` blocks from `first` on: the lowest `kept` of the entries that changed it
// after `since` and up to the last cut, or CG_UNCHANGED. False: not known.
bool cg_changes_of_chunk(const struct cg_changes *changes, uint64_t chunk_id, uint64_t since,
                         uint32_t first, uint32_t count, uint32_t *kept);
// The same for all blocks, and up to the last entry.
bool cg_changes_since(const struct cg_changes *changes, uint64_t chunk_id, uint64_t since,
                      uint32_t kept[CG_BLOCKMAP_BLOCKS]);
// Whether it is known that no entry after `since` has changed one of these blocks.
bool cg_changes_none_since(const struct cg_changes *changes, uint64_t chunk_id, uint64_t since,
                           uint32_t first, uint32_t count);
// NULL if the chunk had no prune after `since`. Otherwise its prune with the highest number, which
// frees all that the others do. It may be after the cut.
const struct cg_changes_prune *cg_changes_prune_of(const struct cg_changes *changes,
                                                   uint64_t chunk_id, uint64_t since);
// The chunks that have changed blocks or a prune, in any order. `since` is not below the floor, and
// `out` has room for `chunk_count` ids. Returns how many there are.
uint32_t cg_changes_chunks(const struct cg_changes *changes, uint64_t since, uint64_t *out);
// The end of the highest known term up to `term`. Zeros: there is none.
struct cg_term_end cg_changes_term_end(const struct cg_changes *changes, uint64_t term);

// ---- changes_format.c

// The part of the record after the index `since`, which is at most `last`. Encoding returns the
// same length.
size_t cg_changes_size(const struct cg_changes *changes, uint64_t since);
size_t cg_changes_encode(struct cg_changes *changes, uint64_t since, uint8_t *out);
// Appends a part that begins at `last`; any other part replaces the record. 0, -ENOMEM or -EBADMSG:
// then no change is known.
int cg_changes_decode(struct cg_changes *changes, const uint8_t *in, size_t length);

#endif
