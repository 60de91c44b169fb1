// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/new_file.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/chunks/file_write.h"

#define PREFIX "copy_"

int cg_new_file_init(struct cg_new_file *file, struct cg_disk *disk) {
    *file = (struct cg_new_file){.disk = disk, .handle = -1};
    file->slot = aligned_alloc(CG_BLOCK_SIZE, CG_CHUNK_SLOT_ROOM);
    return file->slot != NULL ? 0 : -ENOMEM;
}

void cg_new_file_free(struct cg_new_file *file) {
    free(file->slot);
    file->slot = NULL;
}

bool cg_new_file_is_temporary(const char *name) {
    return strncmp(name, PREFIX, strlen(PREFIX)) == 0;
}

// Past the page cache: what is copied is not read soon, and its writeback would be in the way of
// others all at once.
static int open_temporary(struct cg_new_file *file) {
    const struct cg_disk_ops *ops = file->disk->ops;
    int handle = ops->open(file->disk, file->temporary, O_RDWR | O_CREAT | O_DIRECT);
    if (handle == -EINVAL) { // the file system refuses O_DIRECT
        handle = ops->open(file->disk, file->temporary, O_RDWR | O_CREAT);
    }
    return handle;
}

int cg_new_file_begin(struct cg_new_file *file, const char *folder, uint64_t chunk_id,
                      uint32_t chunk_size) {
    const struct cg_disk_ops *ops = file->disk->ops;
    file->chunk_size = chunk_size;
    snprintf(file->path, sizeof(file->path), "%s/chunk_%" PRIu64, folder, chunk_id);
    snprintf(file->temporary, sizeof(file->temporary), "%s/" PREFIX "%" PRIu64, folder, chunk_id);
    int result = ops->unlink(file->disk, file->temporary);
    if (result != 0 && result != -ENOENT) {
        return result;
    }
    file->handle = open_temporary(file);
    if (file->handle < 0) {
        return file->handle;
    }
    return ops->truncate(file->disk, file->handle, CG_CHUNK_DATA_OFFSET + (uint64_t)chunk_size);
}

int cg_new_file_write(struct cg_new_file *file, uint8_t region, uint32_t first, uint32_t count,
                      const uint8_t *data) {
    return cg_file_write(file->disk, file->handle, data, (uint64_t)count * CG_BLOCK_SIZE,
                         cg_region_offset(file->chunk_size, region, first));
}

int cg_new_file_finish(struct cg_new_file *file, const struct cg_chunk_header *header,
                       const uint8_t *allocated, const uint32_t *crcs,
                       const struct cg_versions *versions) {
    const struct cg_disk_ops *ops = file->disk->ops;
    struct cg_file_metadata metadata = {*header, allocated, crcs, versions, file->slot};
    int result = versions != NULL
                     ? cg_file_write_table(file->disk, file->handle, versions, &metadata.header)
                     : 0;
    if (result == 0) {
        result = cg_file_write_slot(file->disk, file->handle, 0, &metadata);
    }
    if (result == 0) {
        result = ops->sync(file->disk, file->handle);
    }
    if (result == 0) {
        ops->close(file->disk, file->handle);
        file->handle = -1;
        result = ops->rename(file->disk, file->temporary, file->path);
        // What cleans up after a start may have taken it for a predecessor's: nothing is wrong
        // with the disk.
        result = result == -ENOENT ? -EAGAIN : result;
    }
    return result;
}

void cg_new_file_abandon(struct cg_new_file *file) {
    if (file->handle >= 0) {
        file->disk->ops->close(file->disk, file->handle);
        file->handle = -1;
    }
    if (file->temporary[0] != '\0') {
        // If it stays, the next start removes it.
        file->disk->ops->unlink(file->disk, file->temporary);
        file->temporary[0] = '\0';
    }
}

int cg_new_file_without_data(struct cg_disk *disk, const char *folder,
                             const struct cg_chunk_header *header, const uint8_t *allocated,
                             const uint32_t *crcs, const struct cg_versions *versions) {
    struct cg_new_file file;
    int result = cg_new_file_init(&file, disk);
    if (result == 0) {
        result = cg_new_file_begin(&file, folder, header->chunk_id, header->chunk_size);
    }
    if (result == 0) {
        result = cg_new_file_finish(&file, header, allocated, crcs, versions);
    }
    if (result != 0) {
        cg_new_file_abandon(&file);
    }
    cg_new_file_free(&file);
    return result;
}
