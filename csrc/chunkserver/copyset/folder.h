// SPDX-License-Identifier: BSD-3-Clause
//
// The files that say what a disk's folder is: "format", written when it is first used, and
// "identity", which is the host's. docs/internals/formats.md describes the bytes.
#ifndef CG_CHUNKSERVER_COPYSET_FOLDER_H
#define CG_CHUNKSERVER_COPYSET_FOLDER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/disk.h"

#define CG_BLOCK_SIZE         4096U // bytes
#define CG_CHUNK_SIZE_DEFAULT (16U << 20)
#define CG_CHUNK_SIZE_MAX     (16U << 20)

struct cg_folder_format {
    uint8_t uuid[16];
    uint32_t chunk_size; // bytes
    uint32_t block_size; // bytes; 4096
    // Which log is in "wal"; zeros: none yet, or the folder is of a version that did not note it.
    uint8_t log_uuid[16];
    // Still marked with an earlier version, so nothing bypasses the log and no chunk is patched.
    bool outdated;
};

// Reads the format. If the folder holds nothing but the lock, writes one with a new uuid and
// `chunk_size`. Returns 0; -ENOTEMPTY for a folder that is not empty and not ours; -EBADMSG for a
// damaged or unknown format; or the disk's error. `error` gets a sentence.
int cg_folder_open(struct cg_disk *disk, uint32_t chunk_size, struct cg_folder_format *out,
                   char *error, size_t error_size);

// Replaces the format durably, by one of this program's version. Returns 0 or the disk's error.
int cg_folder_save(struct cg_disk *disk, const struct cg_folder_format *format);

// The host keeps a file "identity" of this length, which it overwrites in place.
#define CG_IDENTITY_LENGTH 8192U

// Makes it, all zeros, if it is not there, or as long: on a full disk the host would find no space.
// Returns 0 or the disk's error. Blocking.
int cg_folder_make_identity(struct cg_disk *disk);

#endif
