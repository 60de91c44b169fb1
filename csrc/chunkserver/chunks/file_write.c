// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/file_write.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"

int cg_file_write(struct cg_disk *disk, int handle, const uint8_t *data, uint64_t length,
                  uint64_t offset) {
    uint64_t done = 0;
    while (done < length) {
        int64_t written = disk->ops->write(disk, handle, data + done, length - done, offset + done);
        if (written == -EINTR) {
            continue;
        }
        if (written <= 0) {
            return written < 0 ? (int)written : -EIO;
        }
        done += (uint64_t)written;
    }
    return 0;
}

int cg_file_write_table(struct cg_disk *disk, int handle, const struct cg_versions *versions,
                        struct cg_chunk_header *header) {
    header->table_length = (uint32_t)cg_versions_size(versions);
    header->table_crc = 0;
    if (header->table_length == 0 || cg_versions_are_places(versions)) {
        header->table_place = CG_TABLE_IN_SLOT;
        return 0;
    }
    size_t length = (header->table_length + CG_BLOCK_SIZE - 1) / CG_BLOCK_SIZE * CG_BLOCK_SIZE;
    uint8_t *table = aligned_alloc(CG_BLOCK_SIZE, length);
    if (table == NULL) {
        return -ENOMEM;
    }
    memset(table + length - CG_BLOCK_SIZE, 0, CG_BLOCK_SIZE);
    cg_versions_encode(versions, header->sequence, table);
    header->table_crc = cg_crc32c(0, table, header->table_length);
    int result = cg_file_write(disk, handle, table, length,
                               cg_table_offset(header->chunk_size, header->table_place));
    free(table);
    return result;
}

int cg_file_write_slot(struct cg_disk *disk, int handle, unsigned slot,
                       const struct cg_file_metadata *metadata) {
    const struct cg_chunk_header *header = &metadata->header;
    cg_chunk_slot_encode(header, metadata->allocated, metadata->crcs, metadata->buffer);
    cg_chunk_slot_finish(metadata->buffer, metadata->versions);
    return cg_file_write(disk, handle, metadata->buffer, cg_chunk_slot_length(metadata->buffer),
                         (uint64_t)slot * CG_CHUNK_SLOT_STRIDE);
}
