// SPDX-License-Identifier: BSD-3-Clause
//
// The scrub of one chunk: its metadata, its blocks, and once more what did not match. Each step
// ends in cg_scrub_look_in, which takes the next one when its time has come.
#include <errno.h>
#include <inttypes.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/chunks/backlog.h"
#include "chunkserver/ops/op.h"
#include "chunkserver/scrub/state.h"

#define LOCK_POLL_NS   (5 * CG_NS_PER_MS)
#define LOCK_PATIENCE  200U // polls; then the block is left to the next pass
#define SHORT_PATIENCE 10U  // polls while memory or descriptors are short
#define PROBES_MAX     3U   // of metadata that a checkpoint got in the way of

// ---- Reading

static void read_target(struct cg_store *store, uint32_t first, uint32_t count,
                        void (*done)(struct cg_file_op *op)) {
    struct cg_scrub *scrub = store->scrub;
    cg_chunk_path(scrub->target.copyset, scrub->target.chunk_id, scrub->read.path);
    scrub->read.first = first;
    scrub->read.count = count;
    scrub->read.began_ns = cg_reactor_now(store->reactor);
    scrub->active = true;
    if (count > 0) {
        // Not cg_chunk_get: that we look at it does not make it worth keeping.
        scrub->chunk = cg_chunk_find(scrub->target.copyset, scrub->target.chunk_id);
        scrub->chunk->refs++;
        scrub->read.offset =
            cg_region_offset(store->format.chunk_size, cg_cell_region(first), cg_cell_block(first));
        for (uint32_t i = 0; i < count; i++) {
            struct cg_cell_content content;
            (void)cg_chunk_cell(scrub->chunk, first + i, &content);
            scrub->read.crcs[i] = content.crc;
        }
    }
    cg_scrub_read_start(&scrub->read, done);
}

// The store, after a reading.
static struct cg_store *read_over(struct cg_file_op *op) {
    struct cg_scrub_read *read = CG_CONTAINER_OF(op, struct cg_scrub_read, op);
    struct cg_scrub *scrub = CG_CONTAINER_OF(read, struct cg_scrub, read);
    struct cg_store *store = scrub->store;
    scrub->active = false;
    // An open descriptor would keep taking writes for the deleted file. Opening replaces the file.
    if (op->result == -ENOENT && scrub->chunk != NULL && scrub->chunk->file != NULL) {
        cg_chunk_close(scrub->chunk);
        (void)cg_chunk_open(scrub->chunk, false); // or else the next access does
    }
    uint64_t bytes = read->count > 0 ? (uint64_t)read->count * CG_BLOCK_SIZE : CG_CHUNK_SLOTS_SIZE;
    cg_scrub_charge(&scrub->pace, bytes, read->began_ns, cg_reactor_now(store->reactor));
    if (read->cached && !scrub->direct_told) {
        scrub->direct_told = true;
        cg_log(CG_LOG_WARNING, "the scrub reads through the page cache: the file system refuses "
                               "O_DIRECT");
    }
    return store;
}

static void try_again(struct cg_store *store) {
    struct cg_scrub_target *target = &store->scrub->target;
    if (++target->patience > SHORT_PATIENCE) {
        cg_log(CG_LOG_WARNING,
               "the scrub skips chunk %" PRIu64 ": out of memory or file descriptors",
               target->chunk_id);
        target->omitted = true;
        cg_scrub_target_done(store);
        return;
    }
    cg_scrub_look_in(store, SHORT_POLL_NS);
}

// What was read last is damaged.
static void report(struct cg_store *store, struct cg_chunk *chunk, uint32_t cell) {
    const struct cg_scrub_read *read = &store->scrub->read;
    cg_chunk_close(chunk); // another process may have replaced the file that is open
    // A block that a client meets has to find a place in the list, too, or nobody repairs it.
    bool crowded = store->bad->count >= CG_BAD_BLOCKS_MAX / 4 * 3;
    if (crowded && cg_copyset_has_others(chunk->copyset)) {
        return; // another pass finds it
    }
    if (read->op.result != 0 || read->unreadable > 0) {
        cg_damage_unreadable(chunk->copyset, chunk->id, chunk->file_id, cell);
    } else {
        cg_damage_found(chunk->copyset, chunk->id, chunk->file_id, cell,
                        "its checksum does not match");
    }
}

// ---- The metadata

// Nothing is writing the chunk's metadata, or has it to write.
static bool metadata_at_rest(const struct cg_chunk *chunk) {
    return !chunk->flushing && !cg_list_linked(&chunk->dirty);
}

static bool slot_bad(const struct cg_scrub_read *read, const struct cg_chunk *chunk,
                     unsigned slot) {
    if (read->slot_state[slot] == CG_CHUNK_SLOT_BAD) {
        return true;
    }
    return chunk->sequence != 0 && slot == chunk->newest &&
           (read->slot_state[slot] != CG_CHUNK_SLOT_VALID ||
            read->slot_sequence[slot] != chunk->sequence);
}

// False: the metadata has to be read once more.
static bool protect(struct cg_scrub *scrub, struct cg_chunk *chunk) {
    struct cg_scrub_target *target = &scrub->target;
    if (!target->of_pass || cg_scrub_renew(scrub, chunk)) {
        return true;
    }
    target->omitted = target->probes >= PROBES_MAX;
    return target->omitted;
}

// Judges what the probe read, now that the chunk is in memory. False: it has to be read once more.
static bool judge_metadata(struct cg_store *store, struct cg_chunk *chunk) {
    struct cg_scrub_target *target = &store->scrub->target;
    const struct cg_scrub_read *read = &store->scrub->read;
    bool unreadable = read->op.result != 0;
    if (target->probes == 0) {
        return true; // judged before
    }
    if (!unreadable && !slot_bad(read, chunk, 0) && !slot_bad(read, chunk, 1)) {
        cg_damage_cells_repaired(chunk, CG_BAD_SLOT(1), 2);
        return protect(store->scrub, chunk);
    }
    // What a checkpoint may have been writing is not to be compared with anything.
    if (!target->quiet || !metadata_at_rest(chunk) || chunk->sequence != target->sequence ||
        chunk->generation != target->generation) {
        return target->probes >= PROBES_MAX && protect(store->scrub, chunk);
    }
    for (unsigned slot = 0; slot < 2; slot++) {
        if (unreadable || slot_bad(read, chunk, slot)) {
            report(store, chunk, CG_BAD_SLOT(slot));
        }
    }
    return true;
}

static void in_memory(struct cg_store *store, struct cg_chunk *chunk) {
    struct cg_scrub_target *target = &store->scrub->target;
    if (!judge_metadata(store, chunk)) {
        target->stage = CG_SCRUB_PROBE;
    } else {
        target->probes = 0;
        target->stage = target->suspects != 0 ? CG_SCRUB_SUSPECTS : CG_SCRUB_PIECES;
    }
    cg_scrub_look_in(store, 0);
}

static void loaded(void *user, const struct cg_read_result *result) {
    struct cg_store *store = user;
    struct cg_scrub_target *target = &store->scrub->target;
    store->scrub->active = false;
    switch (result->status) {
    case CG_STATUS(SUCCESS):
        in_memory(store, cg_chunk_find(target->copyset, target->chunk_id));
        return;
    case CG_STATUS(OVERLOAD):
        try_again(store);
        return;
    case CG_STATUS(CHUNK_NOTEXIST):
        cg_damage_chunk_gone(target->copyset, target->chunk_id);
        break;
    default: // damaged: whoever loaded it has reported that; or the disk is retired
        break;
    }
    cg_scrub_target_done(store);
}

static void load(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    struct cg_scrub_target *target = &scrub->target;
    struct cg_chunk *chunk = cg_chunk_find(target->copyset, target->chunk_id);
    if (chunk != NULL && chunk->state == CG_CHUNK_READY && chunk->exists) {
        in_memory(store, chunk);
        return;
    }
    target->brought = target->brought || chunk == NULL;
    struct cg_query query = {
        .kind = CG_READ_INFO,
        .copyset = target->copyset,
        .chunk_id = target->chunk_id,
        .local = true,
        .done = loaded,
        .user = store,
    };
    scrub->active = true;
    cg_store_read(store, &query);
}

static void probed(struct cg_file_op *op) {
    struct cg_store *store = read_over(op);
    struct cg_scrub *scrub = store->scrub;
    if (scrub->chunk != NULL) {
        cg_chunk_put(scrub->chunk);
        scrub->chunk = NULL;
    }
    if (cg_scrub_is_short(op->result)) {
        try_again(store);
        return;
    }
    scrub->target.stage = CG_SCRUB_LOAD;
    cg_scrub_look_in(store, 0);
}

// Reads the metadata. A chunk that is in memory is kept there meanwhile, so that what is there can
// be compared; otherwise it is loaded next, which checks it, and read once more if need be.
static void probe(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    struct cg_scrub_target *target = &scrub->target;
    struct cg_chunk *chunk = cg_chunk_find(target->copyset, target->chunk_id);
    target->probes++;
    target->quiet = false;
    if (chunk != NULL && chunk->state == CG_CHUNK_READY && chunk->exists) {
        target->quiet = metadata_at_rest(chunk);
        target->sequence = chunk->sequence;
        target->generation = chunk->generation;
        scrub->chunk = chunk;
        chunk->refs++;
    }
    read_target(store, 0, 0, probed);
}

// ---- The blocks

// The cell was written, and no checkpoint has synced it at home.
static bool is_unsaved(const struct cg_chunk *chunk, uint32_t cell) {
    uint32_t block = cg_cell_block(cell);
    return cg_blockmap_test(chunk->unsynced_blocks, block) ||
           cg_blockmap_test(chunk->syncing_blocks, block) || cg_backlog_find(chunk, cell) != 0;
}

// What is in the cell is on the medium as it is: it can be compared.
static bool is_synced(const struct cg_chunk *chunk, uint32_t cell) {
    uint32_t block = cg_cell_block(cell);
    return !cg_blockmap_test(chunk->busy, block) && !cg_blockmap_test(chunk->applying, block) &&
           !is_unsaved(chunk, cell);
}

// The target's chunk if it is in memory; otherwise it is loaded, or there is none any more.
static struct cg_chunk *chunk_of_target(struct cg_store *store) {
    struct cg_scrub_target *target = &store->scrub->target;
    struct cg_chunk *chunk = cg_chunk_find(target->copyset, target->chunk_id);
    if (chunk == NULL || chunk->state != CG_CHUNK_READY) {
        target->stage = CG_SCRUB_LOAD;
        cg_scrub_look_in(store, 0);
        return NULL;
    }
    if (!chunk->exists) {
        cg_scrub_target_done(store);
        return NULL;
    }
    return chunk;
}

static void piece_read(struct cg_file_op *op) {
    struct cg_store *store = read_over(op);
    struct cg_scrub *scrub = store->scrub;
    struct cg_scrub_target *target = &scrub->target;
    const struct cg_scrub_read *read = &scrub->read;
    struct cg_chunk *chunk = scrub->chunk;
    scrub->chunk = NULL;
    if (cg_scrub_is_short(op->result)) {
        cg_chunk_put(chunk);
        try_again(store);
        return;
    }
    uint64_t all = UINT64_MAX >> (CG_SCRUB_PIECE_BLOCKS - read->count);
    uint64_t bad = op->result != 0 ? all : read->bad;
    for (uint32_t i = 0; i < read->count && store->bad->count > 0; i++) {
        if (!(bad >> i & 1U)) {
            cg_damage_cells_repaired(chunk, read->first + i, 1);
        }
    }
    cg_chunk_put(chunk);
    scrub->record.checked += (uint64_t)__builtin_popcountll(all & ~bad);
    target->first = read->first + read->count;
    target->patience = 0;
    if (bad != 0) {
        target->suspects = bad;
        target->suspects_first = read->first;
        target->stage = CG_SCRUB_SUSPECTS;
    } else if (target->of_pass && scrub->record.running) {
        cg_scrub_set_position(scrub, target->copyset->group, target->chunk_id, target->first);
    }
    cg_scrub_look_in(store, 0);
}

// The first cell of the target that can be compared, from target->first on; its end: there is none.
static uint32_t next_cell(struct cg_scrub *scrub, const struct cg_chunk *chunk, uint32_t end) {
    uint32_t blocks = scrub->store->format.chunk_size / CG_BLOCK_SIZE;
    uint32_t cell = scrub->target.first;
    struct cg_cell_content content;
    for (; cell < end; cell++) {
        if (cg_cell_block(cell) >= blocks) {
            cell += CG_BLOCKMAP_BLOCKS - 1 - cg_cell_block(cell); // the next region
        } else if (cg_chunk_cell(chunk, cell, &content)) {
            if (is_synced(chunk, cell)) {
                return cell;
            }
            scrub->record.skipped++;
        }
    }
    return end;
}

static void read_piece(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    struct cg_scrub_target *target = &scrub->target;
    struct cg_chunk *chunk = chunk_of_target(store);
    if (chunk == NULL) {
        return;
    }
    if (chunk->repacking) { // its lock would make all blocks count as written
        cg_scrub_look_in(store, LOCK_POLL_NS);
        return;
    }
    uint32_t cells = cg_versions_regions(&chunk->versions) * CG_BLOCKMAP_BLOCKS;
    uint32_t end = target->end < cells ? target->end : cells;
    uint32_t first = next_cell(scrub, chunk, end);
    struct cg_cell_content content;
    if (!target->of_pass && target->first < end && !cg_chunk_cell(chunk, target->first, &content)) {
        cg_damage_cells_repaired(chunk, target->first, 1); // nothing can be bad there any more
    }
    if (first >= end) {
        cg_scrub_target_done(store);
        return;
    }
    uint32_t blocks = store->format.chunk_size / CG_BLOCK_SIZE;
    uint32_t count = 1;
    while (count < CG_SCRUB_PIECE_BLOCKS && first + count < end &&
           cg_cell_block(first) + count < blocks && is_synced(chunk, first + count) &&
           cg_chunk_cell(chunk, first + count, &content)) {
        count++;
    }
    read_target(store, first, count, piece_read);
}

// ---- Blocks that did not match

static void suspect_over(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    struct cg_scrub_target *target = &scrub->target;
    target->suspects &= target->suspects - 1;
    target->patience = 0;
    if (target->suspects == 0) {
        target->stage = CG_SCRUB_PIECES;
        if (target->of_pass && scrub->record.running) {
            cg_scrub_set_position(scrub, target->copyset->group, target->chunk_id, target->first);
        }
    }
    cg_scrub_look_in(store, 0);
}

static void suspect_read(struct cg_file_op *op) {
    struct cg_store *store = read_over(op);
    struct cg_scrub *scrub = store->scrub;
    struct cg_chunk *chunk = scrub->chunk;
    uint32_t cell = scrub->read.first;
    uint32_t block = cg_cell_block(cell);
    scrub->chunk = NULL;
    bool is_bad = !cg_scrub_is_short(op->result) && (op->result != 0 || scrub->read.bad != 0);
    if (is_bad) {
        store->bad->crc_errors++;
        report(store, chunk, cell);
    } else if (op->result == 0) {
        cg_damage_cells_repaired(chunk, cell, 1);
    }
    cg_blockmap_clear(chunk->busy, block, 1);
    cg_chunk_wake(chunk);
    cg_chunk_put(chunk);
    if (cg_scrub_is_short(op->result)) {
        cg_scrub_look_in(store, SHORT_POLL_NS);
        return;
    }
    scrub->record.checked++;
    suspect_over(store);
}

// Reads the first suspect again. Under its lock no write of it is under way; and if it is synced
// then, the medium has to hold what the CRC says.
static void read_suspect(struct cg_store *store) {
    struct cg_scrub *scrub = store->scrub;
    struct cg_scrub_target *target = &scrub->target;
    struct cg_chunk *chunk = chunk_of_target(store);
    if (chunk == NULL) {
        return;
    }
    uint32_t cell = target->suspects_first + (uint32_t)__builtin_ctzll(target->suspects);
    uint32_t block = cg_cell_block(cell);
    struct cg_cell_content content;
    bool written = !cg_chunk_cell(chunk, cell, &content) || is_unsaved(chunk, cell);
    bool locked = cg_blockmap_test(chunk->busy, block) || cg_blockmap_test(chunk->applying, block);
    if (locked && !written && ++target->patience < LOCK_PATIENCE) {
        cg_scrub_look_in(store, LOCK_POLL_NS);
        return;
    }
    if (locked || written) {
        scrub->record.skipped++; // it was written while it was read
        suspect_over(store);
        return;
    }
    cg_blockmap_set(chunk->busy, block, 1);
    read_target(store, cell, 1, suspect_read);
}

// ---- The next step

void cg_scrub_go_on(struct cg_store *store) {
    if (store->scrub->target.copyset->paused) {
        cg_scrub_target_done(store); // its files are being replaced, by what has just been checked
        return;
    }
    switch (store->scrub->target.stage) {
    case CG_SCRUB_PROBE:
        probe(store);
        break;
    case CG_SCRUB_LOAD:
        load(store);
        break;
    case CG_SCRUB_PIECES:
        read_piece(store);
        break;
    case CG_SCRUB_SUSPECTS:
        read_suspect(store);
        break;
    }
}
