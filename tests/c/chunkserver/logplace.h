// SPDX-License-Identifier: BSD-3-Clause
//
// Where in the log's files a block of the backlog is: for tests that damage it.
#ifndef CG_TESTS_LOGPLACE_H
#define CG_TESTS_LOGPLACE_H

#include <assert.h>
#include <stdio.h>

#include "chunkserver/chunks/backlog.h"
#include "chunkserver/wal/state.h"

struct logplace {
    char path[CG_CHUNK_PATH_MAX];
    uint64_t offset;
};

static inline struct logplace logplace_at(struct cg_wal *wal, uint64_t lsn) {
    const struct wal_segment *segment = wal_segments_find(&wal->segments, lsn);
    struct logplace place = {.offset = wal_segment_offset(segment, lsn)};
    snprintf(place.path, sizeof(place.path), WAL_FOLDER "/segment-%06u", segment->slot);
    return place;
}

// Of a cell that is there.
static inline struct logplace logplace_of(const struct cg_chunk *chunk, uint32_t cell) {
    uint64_t lsn = cg_backlog_find(chunk, cell);
    assert(lsn != 0);
    if (cg_backlog_shadow(lsn) != 0) {
        struct logplace place = {.offset = cg_location_offset(lsn)};
        cg_shadow_path(cg_backlog_shadow(lsn), place.path);
        return place;
    }
    return logplace_at(chunk->copyset->store->wal, lsn);
}

#endif
