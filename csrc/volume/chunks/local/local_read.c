// SPDX-License-Identifier: BSD-3-Clause
#include "volume/chunks/local/local_read.h"

#include <errno.h>
#include <string.h>
#include <sys/uio.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "volume/chunks/local/local_disk.h"
#include "volume/chunks/local/local_internal.h"

struct local_chunk *cg_local_find(const struct cg_local_reader *reader, uint64_t key,
                                  unsigned *place) {
    unsigned first = cg_local_set(reader, key);
    for (unsigned i = first; i < first + WAYS; i++) {
        struct local_chunk *chunk = atomic_load(&reader->table[i]);
        if (chunk != NULL && chunk->key == key) {
            *place = i;
            return chunk;
        }
    }
    return NULL;
}

static int check_blocks(const struct cg_local_slot *slot, uint8_t *data, uint32_t first,
                        uint32_t count, bool refuses_holes) {
    for (uint32_t i = 0; i < count; i++) {
        uint32_t block = first + i;
        uint8_t *at = data + (size_t)i * CG_LOCAL_BLOCK;
        uint8_t bits = __atomic_load_n(&slot->allocated[block / 8], __ATOMIC_RELAXED);
        if ((bits >> (block % 8) & 1) == 0) {
            if (refuses_holes) {
                return -EAGAIN;
            }
            memset(at, 0, CG_LOCAL_BLOCK);
        } else if (cg_crc32c(0, at, CG_LOCAL_BLOCK) !=
                   __atomic_load_n(&slot->crc[block], __ATOMIC_RELAXED)) {
            return -EAGAIN;
        }
    }
    return 0;
}

// Whether the replica still leads, as far as it has told.
static bool lease_holds(const struct local_chunk *chunk) {
    uint64_t until = atomic_load(&chunk->lease->until_ns);
    return until == CG_LOCAL_NEVER_ENDS || cg_boottime_ns() + CG_LOCAL_LEASE_MARGIN_NS < until;
}

// Whether the chunkserver that made the map still stands for what it says.
static bool map_stands(const struct local_chunk *chunk) {
    const struct cg_local_door *door = chunk->door;
    const struct cg_local_header *header = chunk->map->header;
    if (atomic_load(&door->map) != chunk->map || atomic_load(&header->closed) != 0 ||
        atomic_load(&header->epoch_generation) != atomic_load(&door->accepted)) {
        return false;
    }
    return lease_holds(chunk);
}

bool cg_local_seems_cached(const struct cg_local_pending *pending) {
    uint8_t byte;
    struct iovec iov = {.iov_base = &byte, .iov_len = 1};
    off_t last = (off_t)(pending->position + pending->length - 1);
    return preadv2(pending->fd, &iov, 1, last, RWF_NOWAIT) == 1;
}

bool cg_local_contended(const struct cg_local_pending *pending) {
    const struct cg_local_load *load = pending->chunk->map->load;
    return atomic_load(&load->file_id) != atomic_load(&pending->chunk->slot->file_id) &&
           cg_boottime_ns() < atomic_load(&load->until_ns);
}

// From the page cache, else from the disk if it may take its time.
static int read_file(const struct cg_local_pending *pending, uint8_t *data, uint64_t wait_ns) {
    // Even a read that does not wait starts to fill the page cache.
    if (pending->length >= CG_LOCAL_LONG && !cg_local_seems_cached(pending)) {
        return -EAGAIN;
    }
    struct iovec iov = {.iov_base = data, .iov_len = pending->length};
    if (preadv2(pending->fd, &iov, 1, (off_t)pending->position, RWF_NOWAIT) ==
        (ssize_t)pending->length) {
        return 0;
    }
    if (wait_ns == 0 || pending->length > CG_LOCAL_DISK_MAX || cg_local_contended(pending)) {
        return -EAGAIN;
    }
    const uint8_t *read =
        cg_local_disk_read(pending->fd, pending->length, pending->position, wait_ns);
    if (read == NULL) {
        return -EAGAIN;
    }
    memcpy(data, read, pending->length);
    return 0;
}

// Before the file is read: what the slot says now.
static int look(struct local_chunk *chunk, uint64_t *version) {
    const struct cg_local_slot *slot = chunk->slot;
    *version = atomic_load_explicit(&slot->version, memory_order_acquire);
    if ((*version & 1) != 0 || !lease_holds(chunk)) {
        return -EAGAIN;
    }
    if (atomic_load_explicit(&slot->chunk_id, memory_order_relaxed) != chunk->chunk_id ||
        atomic_load_explicit(&slot->file_stamp, memory_order_relaxed) != chunk->file_stamp ||
        atomic_load_explicit(&slot->group, memory_order_relaxed) != chunk->group) {
        atomic_store_explicit(&chunk->stale, true, memory_order_relaxed);
        return -EAGAIN;
    }
    return 0;
}

// After it was read: whether that is what the volume has.
static int check(const struct cg_local_reader *reader, const struct cg_local_pending *pending,
                 uint8_t *data) {
    const struct local_chunk *chunk = pending->chunk;
    const struct cg_local_slot *slot = pending->slot;
    // The leader's confirmation says which holes are a parent's.
    bool refuses_holes = chunk != NULL && atomic_load(&reader->refuses_holes);
    if (check_blocks(slot, data, pending->offset / CG_LOCAL_BLOCK, pending->length / CG_LOCAL_BLOCK,
                     refuses_holes) != 0) {
        return -EAGAIN;
    }
    atomic_thread_fence(memory_order_acquire);
    bool same =
        atomic_load_explicit(&slot->version, memory_order_relaxed) == pending->version &&
        atomic_load_explicit(&slot->file_stamp, memory_order_relaxed) == pending->file_stamp;
    bool stands = chunk != NULL ? map_stands(chunk) : atomic_load(&pending->header->closed) == 0;
    return same && stands ? 0 : -EAGAIN;
}

// The region of all of the blocks; CG_LOCAL_REGION_FAR: they are in several, or further away.
static uint32_t region_of(const struct cg_local_slot *slot, uint32_t offset, uint32_t length) {
    uint32_t first = offset / CG_LOCAL_BLOCK;
    uint32_t region = cg_local_region(slot, first);
    for (uint32_t i = 1; i < length / CG_LOCAL_BLOCK; i++) {
        if (cg_local_region(slot, first + i) != region) {
            return CG_LOCAL_REGION_FAR;
        }
    }
    return region;
}

void cg_local_reader_fill_holes(struct cg_local_reader *reader, bool zeros) {
    atomic_store(&reader->refuses_holes, !zeros);
}

unsigned cg_local_pieces(const struct cg_local_reader *reader,
                         const struct cg_local_pending *pending, struct cg_local_piece *out,
                         unsigned room) {
    unsigned count = 0;
    uint32_t previous = CG_LOCAL_REGION_FAR;
    for (uint32_t at = pending->offset; at < pending->offset + pending->length;
         at += CG_LOCAL_BLOCK) {
        uint32_t region = cg_local_region(pending->slot, at / CG_LOCAL_BLOCK);
        if (region == CG_LOCAL_REGION_FAR || (region != previous && count == room)) {
            return 0;
        }
        if (region != previous) {
            out[count++] = (struct cg_local_piece){
                .position = cg_local_position(reader, pending->header, region, at)};
        }
        out[count - 1].length += CG_LOCAL_BLOCK;
        previous = region;
    }
    return count;
}

unsigned cg_local_enter(struct cg_local_reader *reader) {
    unsigned phase = atomic_load(&reader->phase) & 1;
    atomic_fetch_add(&reader->readers[phase], 1);
    return phase;
}

int cg_local_begin(struct cg_local_reader *reader, uint64_t key, uint32_t offset, uint32_t length,
                   struct cg_local_pending *out) {
    if (((offset | length) & (CG_LOCAL_BLOCK - 1)) != 0 ||
        ((uint64_t)offset + length) / CG_LOCAL_BLOCK > reader->chunk_blocks) {
        return -EAGAIN;
    }
    unsigned phase = cg_local_enter(reader);
    unsigned place;
    struct local_chunk *chunk = cg_local_find(reader, key, &place);
    uint64_t version;
    uint32_t region = CG_LOCAL_REGION_FAR;
    if (atomic_load(&reader->closing) || chunk == NULL || look(chunk, &version) != 0 ||
        (region = region_of(chunk->slot, offset, length)) == CG_LOCAL_REGION_FAR) {
        atomic_fetch_sub(&reader->readers[phase], 1);
        return -EAGAIN;
    }
    *out = (struct cg_local_pending){
        .fd = chunk->fd,
        .position = cg_local_position(reader, chunk->map->header, region, offset),
        .chunk = chunk,
        .header = chunk->map->header,
        .slot = chunk->slot,
        .file_stamp = chunk->file_stamp,
        .version = version,
        .phase = phase,
        .offset = offset,
        .length = length,
    };
    return 0;
}

int cg_local_end(struct cg_local_reader *reader, struct cg_local_pending *pending, void *data) {
    int result = data == NULL ? -EAGAIN : check(reader, pending, data);
    atomic_fetch_sub(&reader->readers[pending->phase], 1);
    return result;
}

int cg_local_try(struct cg_local_reader *reader, uint64_t key, void *data, uint32_t offset,
                 uint32_t length, uint64_t wait_ns) {
    struct cg_local_pending pending;
    if (cg_local_begin(reader, key, offset, length, &pending) != 0) {
        return -EAGAIN;
    }
    bool read = read_file(&pending, data, wait_ns) == 0;
    return cg_local_end(reader, &pending, read ? data : NULL);
}
