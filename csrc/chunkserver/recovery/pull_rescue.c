// SPDX-License-Identifier: BSD-3-Clause
//
// A block is damaged at the source of a copy, so the file that the copy replaces may have its last
// good version (decision 112). That version is used if the source's record of changes proves it
// current. Otherwise it is saved in the directory "kept", which only an administrator reads.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>

#include "base/crc32c.h"
#include "base/log.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/recovery/kept.h"
#include "chunkserver/recovery/state.h"

struct search {
    const struct cg_pull_piece *piece;
    struct cg_disk *disk;
    uint32_t chunk_size;
    char path[CG_CHUNK_PATH_MAX];
    uint8_t *data; // the block that was read last
    uint32_t crc;  // of that block
    struct cg_versions versions;
    uint8_t allocated[CG_BLOCKMAP_BYTES];
    uint32_t crcs[CG_BLOCKMAP_BLOCKS];
};

// These three return 1 if they have read the block, 0 if not, or -errno.
static int read_cell(struct search *search, int handle, uint8_t region) {
    int64_t length =
        search->disk->ops->read(search->disk, handle, search->data, CG_BLOCK_SIZE,
                                cg_region_offset(search->chunk_size, region, search->piece->first));
    search->crc = cg_crc32c(0, search->data, CG_BLOCK_SIZE);
    return length == CG_BLOCK_SIZE ? 1 : cg_kept_unless_unreadable(length);
}

// The intact version that this snapshot shows, according to the file's metadata.
static int read_version(struct search *search, uint64_t snapshot) {
    uint32_t block = search->piece->first;
    struct cg_old_file file;
    int result = cg_old_file_init(&file, search->disk);
    if (result == 0) {
        result = cg_old_file_open(&file, search->path, search->piece->pull->known,
                                  search->allocated, search->crcs, &search->versions);
    }
    if (result == 0) {
        struct cg_version_found found = cg_versions_find(&search->versions, block, snapshot);
        bool present = found.view == CG_VIEW_PRESENT;
        if (present ? cg_blockmap_test(search->allocated, block) : found.view == CG_VIEW_OLD) {
            result = read_cell(search, file.handle, found.region);
        }
        if (result > 0 && search->crc != (present ? search->crcs[block] : found.crc)) {
            result = 0;
        }
    }
    cg_old_file_close(&file);
    cg_old_file_free(&file);
    return result < 0 ? cg_kept_unless_unreadable(result) : result;
}

// Any version with this checksum, which needs no metadata. Every hole would match zeros.
static int read_by_checksum(struct search *search, uint32_t crc) {
    int handle = search->disk->ops->open(search->disk, search->path, O_RDWR);
    if (handle < 0) {
        return cg_kept_unless_unreadable(handle);
    }
    int result = 0;
    for (uint8_t region = 0; region < CG_REGIONS_MAX && result == 0 && crc != CG_ZERO_BLOCK_CRC;
         region++) {
        result = read_cell(search, handle, region);
        result = result > 0 && search->crc != crc ? 0 : result;
    }
    search->disk->ops->close(search->disk, handle);
    return result;
}

static int keep(const struct search *search, bool matches) {
    const struct cg_pull_piece *piece = search->piece;
    const struct cg_chunk_info *info = &piece->pull->info;
    struct cg_kept_block kept = {info->id, piece->first, piece->snapshot != 0,
                                 matches ? "unproven" : "older", search->data};
    char path[CG_KEPT_PATH_MAX] = "";
    int result = CG_DEFECT(OLD_BLOCK_NOT_KEPT) ? 0 : cg_kept_save(search->disk, &kept, path);
    if (result == 0) {
        cg_log(CG_LOG_WARNING,
               "a block of volume %" PRIu64 " is bad on the source replica, and the copy here %s; "
               "it is saved in the data directory as %s",
               info->file_id,
               matches ? "has the right checksum, but may be outdated" : "has another checksum",
               path);
    }
    return result;
}

static int rescue(struct search *search) {
    const struct cg_pull_piece *piece = search->piece;
    uint32_t wanted = piece->got.crc[0];
    uint64_t unchanged = piece->call.reply.unchanged;
    uint64_t shown = unchanged != 0         ? unchanged
                     : piece->snapshot != 0 ? piece->snapshot
                                            : CG_SHOWS_PRESENT;
    int result = read_version(search, shown);
    if (result > 0 && search->crc == wanted && unchanged != 0) {
        return 1;
    }
    if (result == 0 || (result > 0 && search->crc != wanted)) {
        result = read_by_checksum(search, wanted);
    }
    // The log is about to rewrite a torn block, so its older data is of no use.
    if (result == 0 && !piece->call.reply.torn) {
        result = read_version(search, shown);
    }
    return result > 0 ? keep(search, search->crc == wanted) : result;
}

int cg_pull_rescue(const struct cg_pull_piece *piece) {
    const struct cg_chunk_pull *pull = piece->pull;
    assert(piece->count == 1 && pull->old == NULL);
    struct search *search = calloc(1, sizeof(*search));
    if (search == NULL) {
        return -ENOMEM;
    }
    search->piece = piece;
    search->disk = pull->recovery->store->disk;
    search->chunk_size = pull->recovery->store->format.chunk_size;
    search->data = piece->buffer->data;
    cg_chunk_path(pull->copyset, pull->info.id, search->path);
    int result = rescue(search);
    cg_versions_free(&search->versions);
    free(search);
    return result;
}
