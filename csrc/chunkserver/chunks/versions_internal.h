// SPDX-License-Identifier: BSD-3-Clause
//
// What versions.c, versions_copy.c and versions_table.c share.
#ifndef CG_CHUNKSERVER_CHUNKS_VERSIONS_INTERNAL_H
#define CG_CHUNKSERVER_CHUNKS_VERSIONS_INTERNAL_H

#include "chunkserver/chunks/versions.h"

static inline struct cg_version *at(const struct cg_versions *versions, uint32_t index) {
    return index != 0 ? &versions->record[index - 1] : NULL;
}

static inline uint32_t blocks_with_records(const struct cg_versions *versions) {
    return versions->newest != NULL ? CG_BLOCKMAP_BLOCKS : 0;
}

static inline struct cg_version *newest_of(const struct cg_versions *versions, uint32_t block) {
    return versions->newest != NULL ? at(versions, versions->newest[block]) : NULL;
}

// Room for so many more records. 0 or -ENOMEM.
int cg_versions_make_room(struct cg_versions *versions, uint32_t records);
// A new record, for which there is room; returns its index + 1.
uint32_t cg_versions_take(struct cg_versions *versions, const struct cg_version *version);
void cg_versions_give_back(struct cg_versions *versions, uint32_t index);
// The lowest region in which the block has no version; CG_REGIONS_MAX: there is none.
uint32_t cg_versions_free_region(const struct cg_versions *versions, uint32_t block);
// Whether any block has versions that are told apart by their numbers.
bool cg_versions_have_numbers(const struct cg_versions *versions);

#endif
