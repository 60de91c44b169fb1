// SPDX-License-Identifier: BSD-3-Clause
//
// Ties local reads (local_read.c) to a volume: which chunk an offset is in, when a chunkserver's
// door may be trusted, when a mapping ends. See docs/internals/decisions/0005-local-reads.md.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "volume/chunks/local/local.h"
#include "volume/chunks/local/local_read.h"

// For measurements of the request path, and for whoever distrusts the shortcut.
#define SWITCH "COPYGATE_LOCAL_READS"

#define DISK_WAIT_NS (1 * CG_NS_PER_S)

// Unaligned reads of up to this many bytes of blocks; longer ones go by request.
#define ASIDE_MAX (8 * VOL_BLOCK)

void vol_local_open(struct cg_volume *volume) {
    const char *setting = getenv(SWITCH);
    // Chunk files are beyond the reach of tickets.
    if (!volume->native || volume->access.ticket != NULL ||
        (setting != NULL && strcmp(setting, "off") == 0)) {
        return;
    }
    uint32_t blocks = (uint32_t)(volume->layout.chunk_size / VOL_BLOCK);
    int error = cg_local_reader_create(volume->reactor, blocks, 0, &volume->local);
    if (error != 0) {
        volume->local = NULL;
        cg_log(CG_LOG_INFO, "%s: local reads are disabled: %s", volume->path, strerror(-error));
    } else {
        cg_local_reader_fill_holes(volume->local, !volume->ancestry.needed);
    }
}

void vol_local_close(struct cg_volume *volume) {
    if (volume->local != NULL) {
        cg_local_reader_destroy(volume->local);
        volume->local = NULL;
    }
}

// Checksums are of whole blocks: the blocks around an unaligned range are read aside.
static int read_around(struct cg_volume *volume, const struct cg_piece *piece, void *data,
                       uint64_t wait_ns) {
    uint8_t aside[ASIDE_MAX];
    uint32_t skip = (uint32_t)(piece->chunk_offset % VOL_BLOCK);
    uint64_t span = (skip + piece->length + VOL_BLOCK - 1) / VOL_BLOCK * VOL_BLOCK;
    // The blocks belong together as far as a stripe goes.
    if (span > sizeof(aside) || volume->layout.stripe_unit % VOL_BLOCK != 0 ||
        cg_local_try(volume->local, piece->chunk_index, aside, (uint32_t)piece->chunk_offset - skip,
                     (uint32_t)span, wait_ns) != 0) {
        return -EAGAIN;
    }
    memcpy(data, aside + skip, piece->length);
    return 0;
}

bool vol_local_piece(const struct cg_volume *volume, uint64_t length, uint64_t offset,
                     struct cg_piece *out) {
    uint64_t size = atomic_load_explicit(&volume->size, memory_order_relaxed);
    if (volume->local == NULL || length == 0 || offset > size || length > size - offset ||
        !vol_may_go_on(volume) ||
        atomic_load_explicit(&volume->fence_explained, memory_order_relaxed) ||
        atomic_load_explicit(&volume->access.denied, memory_order_relaxed)) {
        return false;
    }
    cg_split_next(&volume->layout, offset, length, VOL_REQUEST_NATIVE, out);
    return out->length == length;
}

void vol_local_count(struct cg_volume *volume) {
    atomic_fetch_add_explicit(&volume->metrics.local_reads, 1, memory_order_relaxed);
}

int vol_local_read(struct cg_volume *volume, void *data, uint64_t length, uint64_t offset,
                   bool may_wait) {
    struct cg_piece piece;
    if (!vol_local_piece(volume, length, offset, &piece)) {
        return -EAGAIN;
    }
    // Whoever reads by request has as much patience before asking somebody else.
    uint64_t longest = volume->io_timeout_ns / 4;
    uint64_t wait_ns = !may_wait ? 0 : longest < DISK_WAIT_NS ? longest : DISK_WAIT_NS;
    bool aligned = (piece.chunk_offset | length) % VOL_BLOCK == 0;
    int result = aligned ? cg_local_try(volume->local, piece.chunk_index, data, piece.chunk_offset,
                                        piece.length, wait_ns)
                         : read_around(volume, &piece, data, wait_ns);
    if (result != 0) {
        return -EAGAIN;
    }
    vol_local_count(volume);
    return 0;
}
