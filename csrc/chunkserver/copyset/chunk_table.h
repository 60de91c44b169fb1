// SPDX-License-Identifier: BSD-3-Clause
//
// Which chunks a copyset has, and how new the metadata of each must be. A checkpoint saves it, so
// that a file that is gone, or whose newest metadata went bad, is known for what it is: damage, not
// a chunk without data. Pure bookkeeping. Ascending by id.
//
// What is not in the table is younger than the last checkpoint: the log has all of it.
#ifndef CG_CHUNKSERVER_COPYSET_CHUNK_TABLE_H
#define CG_CHUNKSERVER_COPYSET_CHUNK_TABLE_H

#include <stddef.h>
#include <stdint.h>

#define CG_PATCH_RECORD_SIZE 6U

// Changes of a chunk's metadata that no slot has yet (chunks/patch.h).
struct cg_chunk_patch {
    uint64_t applied_index;
    uint64_t expires_ns; // not saved
    uint32_t count;
    uint8_t records[];
};

// Copies `records` unless that is NULL. The result is freed with free(). NULL: out of memory.
struct cg_chunk_patch *cg_chunk_patch_create(uint64_t applied_index, uint32_t count,
                                             const uint8_t *records);
// Its bytes on the disk.
size_t cg_chunk_patch_size(uint32_t count);

struct cg_chunk_entry {
    uint64_t id;
    // The file has a metadata slot with this sequence or a higher one, durably. 0: not known, for
    // the chunk is of a version that did not note it.
    uint64_t sequence;
    struct cg_chunk_patch *patch; // for the slot with exactly that sequence, or NULL
};

// Zeros are an empty table.
struct cg_chunk_table {
    struct cg_chunk_entry *entry;
    uint32_t count;
    uint32_t capacity;
    size_t patch_bytes;
};

void cg_chunk_table_clear(struct cg_chunk_table *table);

// The chunk's entry, valid until the table changes; NULL if it is not there.
const struct cg_chunk_entry *cg_chunk_table_find(const struct cg_chunk_table *table, uint64_t id);

// The position of the first entry whose id is not below `id`.
uint32_t cg_chunk_table_from(const struct cg_chunk_table *table, uint64_t id);

// Drops the chunk's patch. 0 or -ENOMEM: then nothing has changed.
int cg_chunk_table_set(struct cg_chunk_table *table, uint64_t id, uint64_t sequence);
// Replaces the patch of a chunk that is listed. The table then owns `patch`.
void cg_chunk_table_patch(struct cg_chunk_table *table, uint64_t id, struct cg_chunk_patch *patch);

// For a folder's files, in any order and once each; then cg_chunk_table_sort, before anything else.
int cg_chunk_table_append(struct cg_chunk_table *table, uint64_t id);
void cg_chunk_table_sort(struct cg_chunk_table *table);

void cg_chunk_table_remove(struct cg_chunk_table *table, uint64_t id);

// The most bytes that cg_chunk_table_encode writes; it returns how many it did.
size_t cg_chunk_table_size(const struct cg_chunk_table *table);
size_t cg_chunk_table_encode(const struct cg_chunk_table *table, uint8_t *out);
// Into an empty table. 0, -EBADMSG or -ENOMEM: then it is empty still.
int cg_chunk_table_decode(struct cg_chunk_table *table, const uint8_t *in, size_t length);

// For a pool thread: the chunk's entry with its own patch, which is to be freed. The sequence is 0
// if there is none. 0 or -ENOMEM.
int cg_chunk_table_copy_entry(const struct cg_chunk_table *table, uint64_t id,
                              struct cg_chunk_entry *out);

#endif
