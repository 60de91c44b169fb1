// SPDX-License-Identifier: BSD-3-Clause
//
// Rebuilds the metadata of a chunk that has no other replica (decision 15). A slot with one damaged
// block is restored from its parity. Otherwise a block is kept if a slot still has its checksum.
// The others are bad until they are written again.
//
// A version table (versions.h) is used only if it is known to be current. Without one, the slot's
// region map locates the present versions, and reading an earlier snapshot fails. Only the files of
// earlier releases, which have no map, are searched by checksum.
//
// A file of which nothing is left is made anew, with metadata that says so and is synced before the
// file is in its place: an empty file would look like one full of holes after the next start.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/log.h"
#include "chunkserver/chunks/file_write.h"
#include "chunkserver/chunks/new_file.h"
#include "chunkserver/chunks/patch.h"
#include "chunkserver/chunks/state.h"

#define LISTED_MAX 16U // lost blocks that are reported at once

// What a slot says of the blocks, whether it is sound or not.
struct witness {
    struct cg_chunk_header header;
    bool valid;
    bool ours; // the header names this chunk
    uint8_t allocated[CG_BLOCKMAP_BYTES];
    uint32_t crc[CG_BLOCKMAP_BLOCKS];
};

struct salvage {
    struct cg_file_op op;
    struct cg_chunk *chunk;       // a reference
    uint64_t sequence;            // that the file had at least
    struct cg_chunk_patch *patch; // a copy of that slot's, or NULL
    struct cg_chunk_header blank; // what is known without a sound slot
    uint64_t last_index;          // in the log
    bool may_have_table;
    bool may_be_clone; // then a hole does not read as zeros
    uint8_t slots[2][CG_CHUNK_SLOT_STRIDE];
    struct witness slot[2];
    int newest;      // slot; -1: not known
    bool current;    // that slot is sound
    bool has_parity; // earlier versions wrote none
    unsigned sound;
    struct cg_chunk_header header;
    struct witness found; // what the blocks are
    uint8_t encoded[CG_CHUNK_SLOT_ROOM];
    uint32_t kept;
    uint32_t lost;
    uint32_t unreadable; // blocks
    uint8_t block[CG_BLOCK_SIZE];
    uint8_t other[CG_BLOCK_SIZE]; // the same block in another region
    struct cg_versions versions;
    bool table_lost;
    const uint8_t *map;                 // the current slot's region map, or NULL
    uint32_t regions;                   // in which a block is searched for
    uint8_t region[CG_BLOCKMAP_BLOCKS]; // where it was found
};

static uint32_t chunk_size(const struct salvage *salvage) {
    return salvage->chunk->copyset->store->format.chunk_size;
}

// ---- On a pool thread: the slots

static enum cg_chunk_slot_state read_slot(struct salvage *salvage, unsigned i) {
    const struct cg_copyset *copyset = salvage->chunk->copyset;
    struct witness *slot = &salvage->slot[i];
    uint8_t *bytes = salvage->slots[i];
    enum cg_chunk_slot_state state = cg_chunk_slot_decode(bytes, &slot->header);
    if (state != CG_CHUNK_SLOT_VALID && cg_chunk_slot_restore(bytes)) {
        state = cg_chunk_slot_decode(bytes, &slot->header);
    }
    slot->valid = state == CG_CHUNK_SLOT_VALID;
    slot->ours =
        slot->header.group == copyset->group && slot->header.chunk_id == salvage->chunk->id;
    salvage->has_parity = salvage->has_parity || cg_chunk_slot_has_parity(bytes);
    cg_chunk_slot_blocks(bytes, slot->allocated, slot->crc);
    if (salvage->patch != NULL &&
        (state != CG_CHUNK_SLOT_VALID || slot->header.sequence <= salvage->sequence)) {
        cg_patch_apply(salvage->patch, slot->allocated, slot->crc);
    }
    return state;
}

// Takes the header of the newest sound slot, and finds out which slot was written last.
// -ENOENT: the file is outdated, empty or another chunk's.
static int read_slots(struct salvage *salvage) {
    unsigned bad = 0, valid = 0;
    for (unsigned i = 0; i < 2; i++) {
        enum cg_chunk_slot_state state = read_slot(salvage, i);
        const struct witness *slot = &salvage->slot[i];
        if (state == CG_CHUNK_SLOT_BAD) {
            bad++;
            salvage->newest = (int)i;
        } else if (state == CG_CHUNK_SLOT_VALID && slot->ours &&
                   (valid++ == 0 || slot->header.sequence > salvage->header.sequence)) {
            salvage->header = slot->header;
            salvage->sound = i;
        }
    }
    salvage->current = valid > 0 && salvage->header.sequence >= salvage->sequence &&
                       (bad == 0 || salvage->sequence > 0);
    if (!salvage->current && bad == 0) {
        return -ENOENT;
    }
    if (salvage->current) {
        salvage->newest = (int)salvage->sound;
    } else if (bad != 1 || (valid == 0 && salvage->sequence > 1 &&
                            salvage->slot[salvage->newest].header.sequence != salvage->sequence)) {
        salvage->newest = -1;
    }
    if (!salvage->current) {
        salvage->header.sn = 0;
        salvage->header.sequence =
            salvage->sequence > 0 ? salvage->sequence : salvage->header.sequence + 1;
    }
    return 0;
}

static int read_around(struct salvage *salvage, int handle, uint8_t *out, size_t length,
                       uint64_t offset) {
    int64_t got = cg_read_around(salvage->chunk->copyset->store->disk, handle, out, length, offset,
                                 &salvage->unreadable);
    if (got < 0) {
        return (int)got;
    }
    memset(out + got, 0, length - (size_t)got); // behind the file's end
    return 0;
}

// ---- On a pool thread: versions

// Takes a table that is intact, if the newest slot refers to it or if no checkpoint is newer.
static int try_table(struct salvage *salvage, const uint8_t *table, size_t length, bool named,
                     unsigned place) {
    uint64_t sequence;
    (void)cg_versions_peek(table, &sequence);
    bool recent = !salvage->current && sequence >= salvage->header.sequence;
    if (!recent && !(named && salvage->table_lost)) {
        return 0;
    }
    struct cg_versions versions = {0};
    int result = cg_versions_decode(&versions, table, length);
    cg_versions_free(result == 0 ? &salvage->versions : &versions);
    if (result == 0) {
        salvage->versions = versions;
        salvage->table_lost = false;
        salvage->header.table_place = place;
        salvage->header.sequence = recent ? sequence : salvage->header.sequence;
    }
    return result == -EBADMSG ? 0 : result;
}

static int try_area(struct salvage *salvage, int handle, unsigned place) {
    uint64_t offset = cg_table_offset(chunk_size(salvage), place);
    uint64_t sequence;
    int result = read_around(salvage, handle, salvage->block, CG_BLOCK_SIZE, offset);
    size_t length = result == 0 ? cg_versions_peek(salvage->block, &sequence) : 0;
    if (length == 0 || length > chunk_size(salvage)) {
        return result;
    }
    size_t room = (length + CG_BLOCK_SIZE - 1) / CG_BLOCK_SIZE * CG_BLOCK_SIZE; // whole blocks
    uint8_t *table = malloc(room);
    result = table == NULL ? -ENOMEM : read_around(salvage, handle, table, room, offset);
    if (result == 0) {
        bool named = salvage->newest >= 0 &&
                     cg_crc32c(0, table, length) == salvage->slot[salvage->newest].header.table_crc;
        result = try_table(salvage, table, length, named, place);
    }
    free(table);
    return result;
}

static bool says_no_table(const struct witness *slot) {
    return slot->ours && slot->header.table_length == 0 && slot->header.table_crc == 0;
}

// In a file of the original length no block is redirected. Its table only records which snapshots
// are older than the chunk, and either slot can tell that. A truncated file looks the same, so this
// only stands in for missing parity.
static int find_table(struct salvage *salvage, int handle, uint64_t size) {
    bool plain = size <= cg_table_offset(chunk_size(salvage), 0);
    bool agreed = says_no_table(&salvage->slot[0]) && says_no_table(&salvage->slot[1]);
    bool has_none = !salvage->current && plain && (!salvage->may_have_table || agreed);
    int result = 0;
    salvage->table_lost = true;
    for (unsigned i = 0; i < 2 && result == 0; i++) {
        bool counts =
            (int)i == salvage->newest || (plain && !salvage->current && !salvage->has_parity);
        has_none = has_none || (counts && says_no_table(&salvage->slot[i]));
        result = try_table(salvage, cg_chunk_slot_table(salvage->slots[i]), CG_PLACES_SIZE, counts,
                           CG_TABLE_IN_SLOT);
        result = result == 0 ? try_area(salvage, handle, i) : result;
    }
    salvage->table_lost = salvage->table_lost && !has_none;
    const struct witness *older = &salvage->slot[1 - salvage->sound];
    if (result == 0 && salvage->table_lost && salvage->current && older->valid && older->ours &&
        salvage->sequence > 0 && older->header.sequence >= salvage->sequence) {
        salvage->slot[salvage->sound].valid = false; // its checkpoint was interrupted
        salvage->sound = 1 - salvage->sound;
        salvage->newest = (int)salvage->sound;
        salvage->header = older->header;
        return find_table(salvage, handle, size);
    }
    salvage->regions = 1;
    salvage->map = salvage->current ? cg_chunk_slot_regions(salvage->slots[salvage->sound]) : NULL;
    if (result != 0 || !salvage->table_lost || salvage->map != NULL) {
        return result;
    }
    while (salvage->regions < CG_REGIONS_MAX &&
           cg_region_offset(chunk_size(salvage), (uint8_t)salvage->regions, 0) < size) {
        salvage->regions++;
    }
    // The file was truncated, or no slot has the checksums of the present versions for certain.
    const struct cg_chunk_header *header = &salvage->header;
    bool cut =
        size < cg_table_offset(chunk_size(salvage), header->table_place) + header->table_length;
    bool hopeless = salvage->current ? cut : !plain && salvage->newest < 0;
    bool had_map = salvage->current ? cg_chunk_slot_had_regions(salvage->slots[salvage->sound])
                                    : salvage->has_parity;
    return hopeless || had_map ? -ENOENT : 0;
}

// ---- On a pool thread: blocks

static bool says_hole(const struct witness *slot, uint32_t block) {
    return !cg_blockmap_test(slot->allocated, block) && slot->crc[block] == 0;
}

// The older slot's checksum may be that of a snapshot's version, or of data that a hole or a lost
// block still holds. It only stands in for missing parity.
static bool is_known(const struct salvage *salvage, uint32_t block, uint32_t crc) {
    const struct witness *newest = salvage->newest >= 0 ? &salvage->slot[salvage->newest] : NULL;
    if (newest != NULL && (salvage->current || salvage->has_parity || salvage->table_lost ||
                           says_hole(newest, block))) {
        return crc == newest->crc[block] && !says_hole(newest, block);
    }
    bool first = crc == salvage->slot[0].crc[block], second = crc == salvage->slot[1].crc[block];
    return newest != NULL ? first || second : first && second;
}

// Whether a block of zeros is a hole, if one damaged sector has spoiled a slot without parity.
static bool is_hole(const struct salvage *salvage, uint32_t block) {
    if (salvage->current || salvage->has_parity || salvage->may_be_clone || salvage->newest < 0) {
        return false;
    }
    const struct witness *slot = &salvage->slot[salvage->newest];
    return slot->crc[block] != CG_LOST_CRC &&
           (slot->ours ? !cg_blockmap_test(slot->allocated, block) : slot->crc[block] == 0);
}

static void note_block(struct salvage *salvage, uint32_t block, bool kept, uint32_t crc) {
    cg_blockmap_set(salvage->found.allocated, block, 1);
    salvage->found.crc[block] = kept ? crc : CG_LOST_CRC;
    salvage->kept += kept ? 1 : 0;
    salvage->lost += kept ? 0 : 1;
}

// Finds the block's present version. It is lost if two regions have different data with its
// checksum, or if one cannot be read.
static int find_block(struct salvage *salvage, int handle, uint32_t block) {
    if (salvage->current && says_hole(&salvage->slot[salvage->sound], block)) {
        return 0;
    }
    if (salvage->current && (!salvage->table_lost || salvage->map != NULL)) {
        salvage->region[block] = salvage->map != NULL ? salvage->map[block] : 0;
        uint32_t crc = salvage->slot[salvage->sound].crc[block];
        note_block(salvage, block, crc != CG_LOST_CRC, crc);
        return 0;
    }
    uint32_t first = cg_versions_region(&salvage->versions, block), matches = 0, found = 0;
    bool zeros = true;
    salvage->unreadable = 0;
    for (uint32_t region = first; region < first + salvage->regions; region++) {
        uint8_t *data = matches == 0 ? salvage->block : salvage->other;
        int result = read_around(salvage, handle, data, CG_BLOCK_SIZE,
                                 cg_region_offset(chunk_size(salvage), (uint8_t)region, block));
        if (result != 0) {
            return result;
        }
        uint32_t crc = cg_crc32c(0, data, CG_BLOCK_SIZE);
        zeros = zeros && crc == CG_ZERO_BLOCK_CRC;
        if (is_known(salvage, block, crc) &&
            (matches == 0 || memcmp(data, salvage->block, CG_BLOCK_SIZE) != 0)) {
            salvage->region[block] = (uint8_t)region;
            found = crc;
            matches++;
        }
    }
    if (matches > 0 || !zeros || salvage->unreadable > 0 || !is_hole(salvage, block)) {
        note_block(salvage, block, matches == 1 && salvage->unreadable == 0, found);
    }
    return 0;
}

// Replaces both slots, the newest one last. Entries are about to change cells, after which the same
// search could have another result.
static int save(struct salvage *salvage, int handle) {
    struct cg_store *store = salvage->chunk->copyset->store;
    struct cg_disk *disk = store->disk;
    struct cg_chunk_header *header = &salvage->header;
    header->sequence++;
    header->table_place = header->table_place == 0 ? 1 : 0;
    int result = cg_chunk_file_extend(store, handle);
    result = result == 0 ? cg_file_write_table(disk, handle, &salvage->versions, header) : result;
    result = result == 0 ? disk->ops->sync(disk, handle) : result;
    const struct cg_file_metadata metadata = {*header, salvage->found.allocated, salvage->found.crc,
                                              &salvage->versions, salvage->encoded};
    for (unsigned i = 0; i < 2 && result == 0; i++) {
        result = cg_file_write_slot(disk, handle, salvage->newest == 0 ? 1 - i : i, &metadata);
        result = result == 0 ? disk->ops->sync(disk, handle) : result;
    }
    return result;
}

// -ENOENT: nothing is left.
static int look_at(struct salvage *salvage, int handle) {
    struct cg_disk *disk = salvage->chunk->copyset->store->disk;
    int64_t size = disk->ops->size(disk, handle);
    if (size <= (int64_t)CG_CHUNK_DATA_OFFSET) {
        return size < 0 ? (int)size : -ENOENT;
    }
    int result = read_around(salvage, handle, (uint8_t *)salvage->slots, sizeof(salvage->slots), 0);
    result = result == 0 ? read_slots(salvage) : result;
    result = result == 0 ? find_table(salvage, handle, (uint64_t)size) : result;
    uint32_t blocks = chunk_size(salvage) / CG_BLOCK_SIZE;
    for (uint32_t i = 0; i < blocks && result == 0; i++) {
        result = find_block(salvage, handle, i);
    }
    if (result == 0 && salvage->table_lost) {
        uint64_t sn =
            salvage->header.sn != 0 ? salvage->header.sn : CG_SN_UNKNOWN + salvage->last_index;
        result = cg_versions_lose(&salvage->versions, sn, salvage->region, blocks);
    }
    return result == 0 ? save(salvage, handle) : result;
}

// ---- On a pool thread: nothing is left

static int make_file(struct salvage *salvage) {
    const struct cg_copyset *copyset = salvage->chunk->copyset;
    uint32_t blocks = chunk_size(salvage) / CG_BLOCK_SIZE;
    salvage->header = salvage->blank;
    salvage->header.sequence = salvage->sequence + 1;
    salvage->sound = 0;
    for (uint32_t i = 0; i < blocks; i++) {
        note_block(salvage, i, false, 0);
    }
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(copyset, folder);
    return cg_new_file_without_data(copyset->store->disk, folder, &salvage->header,
                                    salvage->found.allocated, salvage->found.crc, NULL);
}

static void salvage_call(struct cg_file_op *op) {
    struct salvage *salvage = CG_CONTAINER_OF(op, struct salvage, op);
    struct cg_disk *disk = salvage->chunk->copyset->store->disk;
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(salvage->chunk->copyset, salvage->chunk->id, path);
    salvage->kept = 0; // it may be the second try
    salvage->lost = 0;
    salvage->header = salvage->blank;
    cg_versions_free(&salvage->versions);
    int handle = disk->ops->open(disk, path, O_RDWR);
    int result = handle;
    if (handle >= 0) {
        result = look_at(salvage, handle);
        disk->ops->close(disk, handle);
    }
    op->result = result == -ENOENT ? make_file(salvage) : result;
    cg_chunk_slot_encode(&salvage->header, salvage->found.allocated, salvage->found.crc,
                         salvage->encoded);
}

// ---- Beginning and end

static void report(const struct salvage *salvage) {
    const struct cg_chunk *chunk = salvage->chunk;
    cg_log(CG_LOG_ERROR,
           "chunk %" PRIu64 " of copyset %" PRIu32 "-%" PRIu32 " has no other replica: %" PRIu32
           " blocks are intact, and %" PRIu32 " cannot be read until they are overwritten%s",
           chunk->id, chunk->copyset->pool, chunk->copyset->id, salvage->kept, salvage->lost,
           salvage->table_lost ? "; its snapshots are lost" : "");
    // The scrub lists the others.
    uint32_t listed = 0, end = cg_versions_regions(&chunk->versions) * CG_BLOCKMAP_BLOCKS;
    for (uint32_t cell = 0; cell < end && listed < LISTED_MAX; cell++) {
        struct cg_cell_content content;
        if (cg_chunk_cell(chunk, cell, &content) && content.crc == CG_LOST_CRC) {
            cg_damage_found(chunk->copyset, chunk->id, chunk->file_id, cell,
                            "its metadata is lost");
            listed++;
        }
    }
}

static void adopt(struct salvage *salvage) {
    struct cg_chunk *chunk = salvage->chunk;
    cg_chunk_close(chunk); // it may be another file by now
    cg_chunk_replaced(chunk);
    chunk->newest = salvage->sound;
    chunk->copyset->folder_dirty = true;
    cg_versions_free(&chunk->versions);
    uint32_t change = chunk->versions.change;
    chunk->versions = salvage->versions;
    chunk->versions.change = change;
    cg_chunk_adopt(chunk, &salvage->header, salvage->encoded);
    cg_damage_cells_repaired(chunk, CG_BAD_SLOT(1), 2);
    if (!chunk->doubtful) {
        report(salvage);
    }
    if (salvage->header.table_length != 0) {
        cg_chunks_note_snapshots(chunk->copyset->store);
    }
    cg_chunk_mark_dirty(chunk);
}

static cg_status status_of(struct cg_store *store, int64_t error) {
    if (error == 0) {
        return CG_STATUS(SUCCESS);
    }
    return cg_store_fault(store, CG_CALL_WRITE, error, "rebuilding a chunk's metadata") ==
                   CG_FAULT_FATAL
               ? CG_STATUS(DISK_FAIL)
               : CG_STATUS(OVERLOAD);
}

static void salvage_done(struct cg_file_op *op) {
    struct salvage *salvage = CG_CONTAINER_OF(op, struct salvage, op);
    struct cg_chunk *chunk = salvage->chunk;
    struct cg_store *store = chunk->copyset->store;
    if (cg_space_make_room(store, op->result)) {
        store->disk->ops->submit(store->disk, op);
        return;
    }
    store->file_ops--;
    if (op->result == 0) {
        adopt(salvage);
    } else {
        cg_versions_free(&salvage->versions);
    }
    cg_status status = status_of(store, op->result);
    free(salvage->patch);
    free(salvage);
    cg_chunk_loaded(chunk, status);
    cg_chunk_put(chunk);
}

cg_status cg_salvage_start(struct cg_chunk *chunk) {
    assert(chunk->state == CG_CHUNK_LOADING);
    struct cg_store *store = chunk->copyset->store;
    if (!cg_copyset_votes_alone(chunk->copyset)) {
        return CG_STATUS(CRC_FAIL);
    }
    if (store->disk_error != 0) {
        return CG_STATUS(DISK_FAIL);
    }
    struct salvage *salvage = calloc(1, sizeof(*salvage));
    if (salvage == NULL) {
        return CG_STATUS(OVERLOAD);
    }
    const struct cg_chunk_entry *known = cg_chunk_table_find(&chunk->copyset->table, chunk->id);
    const struct cg_chunk_patch *patch = known != NULL ? known->patch : NULL;
    if (patch != NULL) {
        salvage->patch = cg_chunk_patch_create(patch->applied_index, patch->count, patch->records);
        if (salvage->patch == NULL) {
            free(salvage);
            return CG_STATUS(OVERLOAD);
        }
    }
    salvage->chunk = chunk;
    salvage->last_index = cg_chunk_complete_at(chunk, UINT64_MAX).index;
    salvage->may_have_table = cg_chunks_had_snapshots(store) ||
                              cg_chunk_table_find(&chunk->copyset->swaps, chunk->id) != NULL;
    salvage->may_be_clone = cg_epoch_has_clones(&chunk->copyset->epochs);
    salvage->blank = (struct cg_chunk_header){
        .group = chunk->copyset->group,
        .chunk_id = chunk->id,
        // Older writes must not be replayed over a swapped payload.
        .complete = cg_chunk_complete_at(chunk, chunk->copyset->applied_index),
        .chunk_size = store->format.chunk_size,
    };
    salvage->sequence = known != NULL ? known->sequence : 0;
    salvage->op =
        (struct cg_file_op){.opcode = CG_FILE_CALL, .call = salvage_call, .done = salvage_done};
    chunk->refs++;
    store->file_ops++;
    store->disk->ops->submit(store->disk, &salvage->op);
    return CG_STATUS(SUCCESS);
}
