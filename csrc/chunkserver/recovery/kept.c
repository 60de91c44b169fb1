// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/recovery/kept.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "chunkserver/log/defect.h"
#include "chunkserver/wal/wal.h"

#define FOLDER "kept"

// The name has the data's digest, so a repeated copy neither adds a file nor replaces another.
static int write_block(struct cg_disk *disk, const struct cg_kept_block *block,
                       char path[CG_KEPT_PATH_MAX]) {
    snprintf(path, CG_KEPT_PATH_MAX,
             FOLDER "/chunk-%" PRIu64 "-offset-%" PRIu32 "-%s-%08" PRIx32 ".%s", block->chunk_id,
             block->block * CG_BLOCK_SIZE, block->of_snapshot ? "snapshot" : "volume",
             cg_wal_digest(0, block->data, CG_BLOCK_SIZE), block->reason);
    int result = disk->ops->mkdir(disk, FOLDER);
    int handle = result == 0 ? disk->ops->open(disk, path, O_RDWR | O_CREAT) : result;
    if (handle < 0) {
        return handle;
    }
    result = cg_file_write(disk, handle, block->data, CG_BLOCK_SIZE, 0);
    result = result == 0 ? disk->ops->sync(disk, handle) : result;
    disk->ops->close(disk, handle);
    return result;
}

static int sync_names(struct cg_disk *disk) {
    int result = disk->ops->sync_directory(disk, FOLDER);
    return result == 0 ? disk->ops->sync_directory(disk, "") : result;
}

int cg_kept_save(struct cg_disk *disk, const struct cg_kept_block *block,
                 char path[CG_KEPT_PATH_MAX]) {
    int result = write_block(disk, block, path);
    return result == 0 ? sync_names(disk) : result;
}

// ---- An outvoted chunk

struct outvoted {
    struct cg_old_file file;
    struct cg_versions versions;
    uint8_t allocated[CG_BLOCKMAP_BYTES];
    uint32_t crcs[CG_BLOCKMAP_BLOCKS];
    uint8_t data[CG_BLOCK_SIZE];
    bool saved;
};

static int save_cell(struct outvoted *chunk, uint32_t block, uint8_t region) {
    const struct cg_version *old = cg_versions_old_in(&chunk->versions, block, region);
    if (old != NULL ? old->hole
                    : region != cg_versions_region(&chunk->versions, block) ||
                          !cg_blockmap_test(chunk->allocated, block)) {
        return 0;
    }
    struct cg_disk *disk = chunk->file.disk;
    const struct cg_chunk_header *header = &chunk->file.header;
    int64_t length = disk->ops->read(disk, chunk->file.handle, chunk->data, CG_BLOCK_SIZE,
                                     cg_region_offset(header->chunk_size, region, block));
    if (length != CG_BLOCK_SIZE || CG_DEFECT(OUTVOTED_NOT_KEPT)) {
        return cg_kept_unless_unreadable(length);
    }
    char path[CG_KEPT_PATH_MAX];
    chunk->saved = true;
    struct cg_kept_block kept = {header->chunk_id, block, old != NULL, "outvoted", chunk->data};
    return write_block(disk, &kept, path);
}

int cg_kept_save_outvoted(struct cg_disk *disk, const char *chunk_path,
                          const struct cg_chunk_entry *known, const uint8_t *blocks) {
    struct outvoted *chunk = calloc(1, sizeof(*chunk));
    if (chunk == NULL) {
        return -ENOMEM;
    }
    int result = cg_old_file_init(&chunk->file, disk);
    if (result == 0) {
        result = cg_old_file_open(&chunk->file, chunk_path, known, chunk->allocated, chunk->crcs,
                                  &chunk->versions);
    }
    uint32_t cells = result == 0 ? cg_versions_regions(&chunk->versions) * CG_BLOCKMAP_BLOCKS : 0;
    result = cg_kept_unless_unreadable(result);
    for (uint32_t cell = 0; cell < cells && result == 0; cell++) {
        if (cg_blockmap_test(blocks, cg_cell_block(cell))) {
            result = save_cell(chunk, cg_cell_block(cell), cg_cell_region(cell));
        }
    }
    result = result == 0 && chunk->saved ? sync_names(disk) : result;
    cg_old_file_close(&chunk->file);
    cg_old_file_free(&chunk->file);
    cg_versions_free(&chunk->versions);
    free(chunk);
    return result;
}
