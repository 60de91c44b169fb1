// SPDX-License-Identifier: BSD-3-Clause
//
// The directory "kept": blocks that a copy replaces, and that may be the right ones. Only an
// administrator reads them. All calls block, and belong on a pool thread.
#ifndef CG_CHUNKSERVER_RECOVERY_KEPT_H
#define CG_CHUNKSERVER_RECOVERY_KEPT_H

#include "chunkserver/chunks/old_file.h"

#define CG_KEPT_PATH_MAX 160U

struct cg_kept_block {
    uint64_t chunk_id;
    uint32_t block;
    bool of_snapshot;
    const char *reason; // the end of the file's name
    const uint8_t *data;
};

// Saves the block durably, and sets `path`. Returns 0 or -errno.
int cg_kept_save(struct cg_disk *disk, const struct cg_kept_block *block,
                 char path[CG_KEPT_PATH_MAX]);

// Saves every readable version of these blocks of a held chunk. Returns 0 or -errno.
int cg_kept_save_outvoted(struct cg_disk *disk, const char *chunk_path,
                          const struct cg_chunk_entry *known, const uint8_t *blocks);

// A file that cannot be read has nothing to lose. Other errors may pass.
static inline int cg_kept_unless_unreadable(int64_t error) {
    return error < 0 && cg_disk_error_passes((int)-error) ? (int)error : 0;
}

#endif
