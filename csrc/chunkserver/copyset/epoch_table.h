// SPDX-License-Identifier: BSD-3-Clause
//
// The highest epoch known of each volume: part of a copyset's replicated state. Pure bookkeeping.
//
// A volume that is gone for good has the epoch CG_EPOCH_PURGED: everybody is fenced, so that a
// client which is cut off makes none of its chunks anew. Most volumes end so, and their ids are
// given out one after the other and never again: they are kept as ranges.
//
// What a snapshot has shown must not change. So a volume's sequence number is kept like its epoch,
// under the volume's id with CG_NUMBER_BIT: changes with lower numbers have come too late.
//
// Under a clone's id with CG_PARENT_BIT is what the metadata server has to know about its parent if
// it is made anew (gateway/mds/volumes/epochs.py).
#ifndef CG_CHUNKSERVER_COPYSET_EPOCH_TABLE_H
#define CG_CHUNKSERVER_COPYSET_EPOCH_TABLE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define CG_EPOCHS_MAX   (1U << 20) // volumes, their numbers, and ranges of purged ones
#define CG_EPOCH_PURGED UINT64_MAX
#define CG_NUMBER_BIT   (UINT64_C(1) << 63)
#define CG_PARENT_BIT   (UINT64_C(1) << 62)

struct cg_epoch {
    uint64_t file_id;
    uint64_t epoch; // 0: a free place
};

struct cg_purged {
    uint64_t first; // file ids
    uint64_t last;
};

struct cg_epoch_table {
    struct cg_epoch *place; // open addressing, linear probing; a power of two of them, or NULL
    uint32_t capacity;
    uint32_t count;
    struct cg_purged *purged; // ascending, with a gap between any two
    uint32_t purged_capacity;
    uint32_t purged_count;
};

void cg_epoch_table_init(struct cg_epoch_table *table);
void cg_epoch_table_clear(struct cg_epoch_table *table);

// The epoch of a volume; 0 if none is known.
uint64_t cg_epoch_get(const struct cg_epoch_table *table, uint64_t file_id);

// Whether any volume is or was a clone.
bool cg_epoch_has_clones(const struct cg_epoch_table *table);

// Makes sure that the next cg_epoch_raise finds its memory. Returns 0 or -ENOMEM.
int cg_epoch_reserve(struct cg_epoch_table *table);

// Raises the epoch; a lower one changes nothing. Returns 0, -ENOMEM, or -ENOSPC past CG_EPOCHS_MAX.
int cg_epoch_raise(struct cg_epoch_table *table, uint64_t file_id, uint64_t epoch);

// Saving and loading, without purged volumes; `flat`: with them, one by one, for those who know no
// ranges.
size_t cg_epoch_table_size(const struct cg_epoch_table *table, bool flat);
size_t cg_epoch_table_encode(const struct cg_epoch_table *table, bool flat, uint8_t *out);
// Returns the bytes read, -EBADMSG or -ENOMEM; `table` must be empty.
int64_t cg_epoch_table_decode(struct cg_epoch_table *table, const uint8_t *in, size_t length);

// The same of the ranges. Decoding needs a table without any.
size_t cg_purged_size(const struct cg_epoch_table *table);
size_t cg_purged_encode(const struct cg_epoch_table *table, uint8_t *out);
int64_t cg_purged_decode(struct cg_epoch_table *table, const uint8_t *in, size_t length);

#endif
