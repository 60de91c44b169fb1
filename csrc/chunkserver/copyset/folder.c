// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/copyset/folder.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "base/bytes.h"
#include "base/sealed_file.h"

#define FORMAT_MAGIC   UINT64_C(0x544d464f46474743) // "CGGFOFMT"
#define FORMAT_VERSION 4U
#define FORMAT_SIZE    64U

// "format": a seal (sealed_file.h), 16 bytes uuid, u32 chunk size, u32 block size, 16 bytes uuid of
// the log, zeros up to 64 bytes.

static int note_foreign(void *context, const char *name) {
    (void)context;
    // What an interrupted first start may have left is ours, and what an emptied folder begins
    // with. That includes the host's audit log and its older files.
    if (strcmp(name, "lock") == 0 || strcmp(name, "identity") == 0 ||
        strcmp(name, "format.tmp") == 0 || strcmp(name, "lost+found") == 0 ||
        strncmp(name, "audit.log", strlen("audit.log")) == 0) {
        return 0;
    }
    return 1;
}

int cg_folder_save(struct cg_disk *disk, const struct cg_folder_format *format) {
    uint8_t data[FORMAT_SIZE] = {0};
    memcpy(data + 16, format->uuid, sizeof(format->uuid));
    cg_put_u32(data + 32, format->chunk_size);
    cg_put_u32(data + 36, format->block_size);
    memcpy(data + 40, format->log_uuid, sizeof(format->log_uuid));
    return cg_sealed_save(disk, "", "format", FORMAT_MAGIC, FORMAT_VERSION, data, sizeof(data));
}

int cg_folder_make_identity(struct cg_disk *disk) {
    static const uint8_t zeros[CG_IDENTITY_LENGTH];
    int handle = disk->ops->open(disk, "identity", O_RDWR | O_CREAT);
    if (handle < 0) {
        return handle;
    }
    int64_t size = disk->ops->size(disk, handle);
    int result = size < 0 ? (int)size : 0;
    if (size >= 0 && size < (int64_t)sizeof(zeros)) {
        int64_t written =
            disk->ops->write(disk, handle, zeros, sizeof(zeros) - (uint64_t)size, (uint64_t)size);
        result = written < 0 ? (int)written : disk->ops->sync(disk, handle);
        if (result == 0) {
            result = disk->ops->sync_directory(disk, "");
        }
    }
    disk->ops->close(disk, handle);
    return result;
}

static int make_format(struct cg_disk *disk, uint32_t chunk_size, struct cg_folder_format *out,
                       char *error, size_t error_size) {
    int foreign = disk->ops->list(disk, "", note_foreign, NULL);
    if (foreign != 0) {
        snprintf(error, error_size,
                 "the directory is not empty and is not a chunkserver data directory (no "
                 "\"format\" file)");
        return foreign < 0 ? foreign : -ENOTEMPTY;
    }
    *out = (struct cg_folder_format){.chunk_size = chunk_size, .block_size = CG_BLOCK_SIZE};
    if (getrandom(out->uuid, sizeof(out->uuid), 0) != (ssize_t)sizeof(out->uuid)) {
        snprintf(error, error_size, "cannot generate a random UUID for the data directory");
        return -EIO;
    }
    out->uuid[6] = (uint8_t)((out->uuid[6] & 0x0f) | 0x40); // RFC 9562: version 4
    out->uuid[8] = (uint8_t)((out->uuid[8] & 0x3f) | 0x80);
    int result = cg_folder_save(disk, out);
    if (result != 0) {
        snprintf(error, error_size, "cannot write the \"format\" file: %s", strerror(-result));
    }
    return result;
}

static int decode_format(const uint8_t *data, struct cg_folder_format *out, char *error,
                         size_t error_size) {
    memcpy(out->uuid, data + 16, sizeof(out->uuid));
    out->chunk_size = cg_get_u32(data + 32);
    out->block_size = cg_get_u32(data + 36);
    memcpy(out->log_uuid, data + 40, sizeof(out->log_uuid));
    if (out->block_size != CG_BLOCK_SIZE || out->chunk_size == 0 ||
        out->chunk_size > CG_CHUNK_SIZE_MAX || out->chunk_size % (8 * CG_BLOCK_SIZE) != 0) {
        snprintf(
            error, error_size,
            "the data directory has an unsupported chunk size (%u bytes) or block size (%u bytes)",
            out->chunk_size, out->block_size);
        return -EBADMSG;
    }
    return 0;
}

int cg_folder_open(struct cg_disk *disk, uint32_t chunk_size, struct cg_folder_format *out,
                   char *error, size_t error_size) {
    uint8_t *data;
    size_t length;
    int64_t version = cg_sealed_load(disk, "", "format", FORMAT_MAGIC, FORMAT_SIZE, &data, &length);
    int result = version < 0 ? (int)version : -EBADMSG;
    if (result == -ENOENT) {
        return make_format(disk, chunk_size, out, error, error_size);
    }
    if (version >= 1 && version <= FORMAT_VERSION && length == FORMAT_SIZE) {
        out->outdated = version < FORMAT_VERSION;
        result = decode_format(data, out, error, error_size);
    } else if (version > FORMAT_VERSION) {
        snprintf(error, error_size,
                 "the data directory has format version %u; this program supports up to version %u",
                 (unsigned)version, FORMAT_VERSION);
    } else if (result == -EBADMSG) {
        snprintf(error, error_size, "the \"format\" file is damaged");
    } else {
        snprintf(error, error_size, "cannot read the \"format\" file: %s", strerror(-result));
    }
    free(data);
    return result;
}
