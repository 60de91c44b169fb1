// SPDX-License-Identifier: BSD-3-Clause
//
// Makes a shadow the chunk's file, and the old file a free shadow. The new file gets the chunk's
// current metadata in both slots, so that one damaged slot does not lose its complete index.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/chunks/state.h"
#include "chunkserver/log/defect.h"

#define PIECE_BLOCKS 64U

_Static_assert(CG_CHUNK_DATA_OFFSET <= PIECE_BLOCKS * CG_BLOCK_SIZE, "the slots are one piece");

struct swap {
    struct cg_file_op op;
    struct cg_store *store;
    struct cg_chunk *chunk;    // a reference
    struct cg_chunk_file *old; // a reference
    struct cg_shadow *shadow;
    struct cg_shadow *recycled; // the old file's new name
    uint8_t shadowed[CG_BLOCKMAP_BYTES];
    uint32_t blocks; // of the chunk
    struct cg_chunk_header header;
    uint8_t *piece;         // at first the slots
    enum cg_disk_call call; // the kind that op.result comes from
    bool swapped;
    bool reusable;
};

uint32_t cg_shadow_swap_count(const struct cg_store *store, uint64_t chunk_id) {
    return atomic_load(&store->shadows->swap_count[chunk_id % CG_SWAP_COUNTS]);
}

bool cg_shadow_is_plain(const struct cg_chunk *chunk) {
    uint32_t blocks = chunk->copyset->store->format.chunk_size / CG_BLOCK_SIZE;
    return chunk->exists && chunk->versions.used == 0 &&
           cg_blockmap_count(chunk->slot->allocated, 0, blocks) == blocks;
}

// A longer file may hold a version table, or payloads for versions that are not applied yet.
bool cg_shadow_fits(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    return !store->stopped && !chunk->copyset->gone && !store->cache->refuses_direct &&
           store->disk_error == 0 && cg_shadow_is_plain(chunk) &&
           cg_chunk_open(chunk, false) == 0 &&
           store->disk->ops->size(store->disk, chunk->file->handle) ==
               (int64_t)cg_shadow_length(store);
}

// ---- On a pool thread

static bool write_piece(struct swap *swap, uint64_t offset, uint32_t length) {
    struct cg_disk *disk = swap->store->disk;
    swap->call = CG_CALL_WRITE;
    swap->op.result = disk->ops->write(disk, swap->shadow->handle, swap->piece, length, offset);
    return swap->op.result == length;
}

// A block that cannot be read stays in the old file, where reads and the scrub diagnose it.
static bool copy(struct swap *swap, uint64_t offset, uint32_t length) {
    struct cg_disk *disk = swap->store->disk;
    return disk->ops->read(disk, swap->old->handle, swap->piece, length, offset) == length &&
           write_piece(swap, offset, length);
}

static bool sync_file(struct swap *swap, int handle) {
    swap->call = CG_CALL_SYNC;
    swap->op.result = swap->store->disk->ops->sync(swap->store->disk, handle);
    return swap->op.result == 0;
}

static bool complete(struct swap *swap) {
    // No checkpoint will sync the old file, and so learn that its write-back has failed.
    bool good = swap->shadow->written == swap->blocks || sync_file(swap, swap->old->handle);
    good = good && write_piece(swap, 0, CG_CHUNK_SLOT_STRIDE + CG_CHUNK_SLOT_STORED);
    for (uint32_t block = 0; good && block < swap->blocks;) {
        uint32_t rest = swap->blocks - block;
        uint32_t run =
            cg_blockmap_run(swap->shadowed, block, rest < PIECE_BLOCKS ? rest : PIECE_BLOCKS);
        good =
            cg_blockmap_test(swap->shadowed, block) ||
            copy(swap, CG_CHUNK_DATA_OFFSET + (uint64_t)block * CG_BLOCK_SIZE, run * CG_BLOCK_SIZE);
        block += run;
    }
    return good && (CG_DEFECT(SWAPPED_BEFORE_SYNC) || sync_file(swap, swap->shadow->handle));
}

static void exchange(struct cg_file_op *op) {
    struct swap *swap = CG_CONTAINER_OF(op, struct swap, op);
    struct cg_disk *disk = swap->store->disk;
    char chunk[CG_CHUNK_PATH_MAX], shadow[CG_CHUNK_PATH_MAX], recycled[CG_CHUNK_PATH_MAX];
    cg_chunk_path(swap->chunk->copyset, swap->chunk->id, chunk);
    cg_shadow_path(swap->shadow->number, shadow);
    cg_shadow_path(swap->recycled->number, recycled);
    op->result = 0;
    if (!complete(swap)) {
        return;
    }
    // Without hard links the old file is deleted instead.
    bool linked = disk->ops->link(disk, chunk, recycled) == 0;
    if (CG_DEFECT(REUSED_BEFORE_SWAP)) {
        swap->swapped = swap->reusable = disk->ops->sync_directory(disk, CG_SHADOW_FOLDER) == 0 &&
                                         disk->ops->rename(disk, shadow, chunk) == 0;
        return;
    }
    int result = disk->ops->replace(disk, shadow, chunk);
    swap->swapped = result == 0;
    result = swap->swapped ? disk->ops->sync_directory(disk, CG_SHADOW_FOLDER) : result;
    swap->reusable = linked && result == 0;
    op->result = result == -EIO || result == -CG_EUNSYNCED ? result : 0; // others change nothing
}

// ---- On the reactor

static void encode_slots(struct swap *swap) {
    const struct cg_chunk *chunk = swap->chunk;
    struct cg_chunk_header *header = &swap->header;
    *header = cg_chunk_next_header(chunk);
    header->complete = cg_chunk_complete_at(chunk, chunk->copyset->delivered_index);
    header->table_length = (uint32_t)cg_versions_size(&chunk->versions);
    header->table_place = CG_TABLE_IN_SLOT;
    memset(swap->piece, 0, CG_CHUNK_SLOT_STRIDE);
    cg_chunk_slot_encode(header, chunk->slot->allocated, chunk->slot->crc, swap->piece);
    cg_chunk_slot_finish(swap->piece, &chunk->versions);
    memcpy(swap->piece + CG_CHUNK_SLOT_STRIDE, swap->piece, CG_CHUNK_SLOT_STORED);
}

static void use_new_file(struct swap *swap) {
    struct cg_chunk *chunk = swap->chunk;
    struct cg_shadows *pool = swap->store->shadows;
    chunk->sequence = swap->header.sequence;
    chunk->complete = swap->header.complete;
    cg_chunk_close(chunk);
    cg_local_slot_begin(chunk->slot, &chunk->slot_pending);
    atomic_fetch_add(&chunk->slot->file_stamp, 1);
    for (uint32_t block = 0; block < swap->blocks; block++) {
        if (cg_blockmap_test(swap->shadowed, block)) {
            cg_backlog_drop(chunk, block, 1);
        }
    }
    cg_local_slot_end(chunk->slot, &chunk->slot_pending);
    atomic_fetch_add(&pool->swap_count[chunk->id % CG_SWAP_COUNTS], 1);
    pool->stats.swaps++;
    pool->stats.swapped_bytes += (uint64_t)swap->shadow->written * CG_BLOCK_SIZE;
}

static void exchanged(struct cg_file_op *op) {
    struct swap *swap = CG_CONTAINER_OF(op, struct swap, op);
    struct cg_store *store = swap->store;
    struct cg_chunk *chunk = swap->chunk;
    if (op->result < 0) {
        (void)cg_store_fault(store, swap->call, op->result, "replacing a chunk file");
    }
    if (swap->swapped) {
        use_new_file(swap);
    }
    swap->shadow->state = swap->swapped ? CG_SHADOW_OBSOLETE : CG_SHADOW_USED;
    swap->shadow->exclusive = !swap->swapped;
    swap->recycled->state = swap->reusable ? CG_SHADOW_FREE : CG_SHADOW_OBSOLETE;
    swap->recycled->exclusive = swap->reusable;
    cg_shadow_detach(chunk);
    chunk->moving_end = 0;
    cg_chunk_wake(chunk);
    cg_chunk_file_unref(store, swap->old);
    cg_chunk_put(chunk);
    store->file_ops--;
    free(swap->piece);
    free(swap);
    cg_shadows_tend(store->shadows);
}

static bool is_quiet(const struct cg_chunk *chunk) {
    return !chunk->flushing && chunk->applying_count == 0 && chunk->direct_writes == 0 &&
           chunk->cached_writes == 0 && !cg_blockmap_any(chunk->busy, 0, CG_BLOCKMAP_BLOCKS);
}

// Rule 2. Copying over the payload of an uncommitted or rejected entry would destroy it.
static bool find_shadowed(struct swap *swap) {
    uint32_t count = 0;
    for (uint32_t block = 0; block < swap->blocks; block++) {
        if (cg_backlog_shadow(cg_backlog_find(swap->chunk, block)) == swap->shadow->number) {
            cg_blockmap_set(swap->shadowed, block, 1);
            count++;
        }
    }
    return (count == swap->shadow->written || CG_DEFECT(SWAP_OVER_PAYLOAD)) &&
           count == swap->chunk->backlog.count;
}

bool cg_shadow_swap(struct cg_shadow *shadow) {
    struct cg_chunk *chunk = shadow->chunk;
    struct cg_store *store = chunk->copyset->store;
    struct swap *swap = is_quiet(chunk) && cg_shadow_fits(chunk) ? malloc(sizeof(*swap)) : NULL;
    if (swap == NULL) {
        return false;
    }
    *swap = (struct swap){
        .op = {.opcode = CG_FILE_CALL, .call = exchange, .done = exchanged},
        .store = store,
        .chunk = chunk,
        .shadow = shadow,
        .blocks = store->format.chunk_size / CG_BLOCK_SIZE,
        .piece = aligned_alloc(CG_BLOCK_SIZE, (size_t)PIECE_BLOCKS * CG_BLOCK_SIZE),
    };
    if (swap->piece == NULL || !find_shadowed(swap) ||
        (swap->recycled = cg_shadow_add(store->shadows)) == NULL) {
        free(swap->piece);
        free(swap);
        return false;
    }
    encode_slots(swap);
    cg_chunk_await_predecessor(chunk);
    swap->old = cg_chunk_file_ref(chunk->file);
    shadow->state = CG_SHADOW_SWAPPING;
    chunk->refs++;
    chunk->moving_first = 0;
    chunk->moving_end = swap->blocks;
    store->file_ops++;
    store->disk->ops->submit(store->disk, &swap->op);
    return true;
}
