// SPDX-License-Identifier: BSD-3-Clause
//
// Blocking writes of a chunk file, for a pool thread. The file may be open with O_DIRECT. The
// functions return 0 or -errno, and sync nothing.
#ifndef CG_CHUNKSERVER_CHUNKS_FILE_WRITE_H
#define CG_CHUNKSERVER_CHUNKS_FILE_WRITE_H

#include "base/disk.h"
#include "chunkserver/chunks/format.h"

int cg_file_write(struct cg_disk *disk, int handle, const uint8_t *data, uint64_t length,
                  uint64_t offset);

// Writes the version table to `header->table_place`, unless it fits into a slot, and sets the
// header's fields that describe it.
int cg_file_write_table(struct cg_disk *disk, int handle, const struct cg_versions *versions,
                        struct cg_chunk_header *header);

struct cg_file_metadata {
    struct cg_chunk_header header;
    const uint8_t *allocated;
    const uint32_t *crcs;
    const struct cg_versions *versions; // may be NULL without a table
    uint8_t *buffer;                    // aligned, CG_CHUNK_SLOT_ROOM
};

// Writes metadata slot 0 or 1.
int cg_file_write_slot(struct cg_disk *disk, int handle, unsigned slot,
                       const struct cg_file_metadata *metadata);

#endif
