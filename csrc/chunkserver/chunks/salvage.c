// SPDX-License-Identifier: BSD-3-Clause
//
// A chunk whose metadata is damaged, or whose file is gone, where there is no other replica to copy
// it from. Its metadata is made anew from what is left: a block for which one of the slots has the
// right checksum, though the slot as a whole is bad, is what it was. The others are bad blocks from
// then on: reading them is an error until they are written again.
//
// Where there were snapshots a block may be in several cells (versions.h), and the table says in
// which. It is known by its own checksum, so that it outlives a damaged slot. If it is lost itself,
// the present versions are found by their checksums, and older snapshots cannot be read any more:
// what is not known is never shown.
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
#include "chunkserver/chunks/new_file.h"
#include "chunkserver/chunks/patch.h"
#include "chunkserver/chunks/state.h"

// What a slot says of the blocks, whether it is sound or not.
struct witness {
    uint8_t allocated[CG_BLOCKMAP_BYTES];
    uint32_t crc[CG_BLOCKMAP_BLOCKS];
};

struct salvage {
    struct cg_file_op op;
    struct cg_chunk *chunk;       // a reference
    uint64_t sequence;            // that the file had at least
    struct cg_chunk_patch *patch; // a copy of that slot's, or NULL
    uint8_t slots[CG_CHUNK_SLOTS_SIZE];
    struct witness slot[2];
    int newest; // slot that is bad and the newer one; -1: not known
    unsigned sound;
    struct cg_chunk_header header;
    struct witness found; // what the blocks are
    uint8_t encoded[CG_CHUNK_SLOT_SIZE];
    uint32_t kept;
    uint32_t lost;
    uint8_t block[CG_BLOCK_SIZE];
    uint8_t other[CG_BLOCK_SIZE]; // the same block in another region
    struct cg_versions versions;
    uint32_t regions;                   // that the file has; 1: there were never snapshots
    bool table_lost;                    // or never known
    uint8_t region[CG_BLOCKMAP_BLOCKS]; // then: where the blocks are
};

static uint32_t chunk_size(const struct salvage *salvage) {
    return salvage->chunk->copyset->store->format.chunk_size;
}

// ---- On a pool thread: what is left of a file

// The newer slot has it for a hole. Where the file system makes no holes old data is there still.
static bool is_hole(const struct salvage *salvage, uint32_t block) {
    if (salvage->newest < 0) {
        return false;
    }
    const struct witness *slot = &salvage->slot[salvage->newest];
    return !cg_blockmap_test(slot->allocated, block) && slot->crc[block] == 0;
}

static bool is_known(const struct salvage *salvage, uint32_t block, uint32_t crc) {
    if (salvage->table_lost && salvage->newest >= 0) {
        // What the older slot says may be there still, for a snapshot.
        return !is_hole(salvage, block) && crc == salvage->slot[salvage->newest].crc[block];
    }
    return !is_hole(salvage, block) &&
           (crc == salvage->slot[0].crc[block] || crc == salvage->slot[1].crc[block]);
}

static void judge(struct salvage *salvage, uint32_t block, bool ambiguous) {
    uint32_t crc = cg_crc32c(0, salvage->block, CG_BLOCK_SIZE);
    bool known = is_known(salvage, block, crc);
    if (crc == CG_ZERO_BLOCK_CRC && !known) {
        return; // a hole, or zeros, which read the same
    }
    known = known && !ambiguous;
    cg_blockmap_set(salvage->found.allocated, block, 1);
    salvage->found.crc[block] = known ? crc : ~crc;
    salvage->kept += known ? 1 : 0;
    salvage->lost += known ? 0 : 1;
}

// What the sound slot says, if there is one, and which of them was the newer. False: both are
// empty.
static bool question(struct salvage *salvage) {
    bool empty = true;
    for (unsigned i = 0; i < 2; i++) {
        const uint8_t *slot = salvage->slots + (size_t)i * CG_CHUNK_SLOT_STRIDE;
        cg_chunk_slot_blocks(slot, salvage->slot[i].allocated, salvage->slot[i].crc);
        struct cg_chunk_header header;
        enum cg_chunk_slot_state state = cg_chunk_slot_decode(slot, &header);
        empty = empty && state == CG_CHUNK_SLOT_EMPTY;
        if (state == CG_CHUNK_SLOT_VALID && header.group == salvage->chunk->copyset->group &&
            header.chunk_id == salvage->chunk->id) {
            // Of two sound ones the newer counts; beside a bad one that is taken for the newer.
            bool both = salvage->newest >= 0;
            if (!both || header.sequence > salvage->header.sequence) {
                salvage->header = header;
                salvage->sound = i;
            }
            salvage->newest = both ? (int)salvage->sound : 1 - (int)i;
        }
    }
    static const struct witness nothing;
    if (salvage->newest >= 0 &&
        memcmp(&salvage->slot[salvage->newest], &nothing, sizeof(nothing)) == 0) {
        salvage->newest = -1; // it is lost as a whole, and says nothing
    }
    for (unsigned i = 0; i < 2 && salvage->patch != NULL; i++) {
        cg_patch_apply(salvage->patch, salvage->slot[i].allocated, salvage->slot[i].crc);
    }
    return !empty;
}

static int read_around(const struct salvage *salvage, int handle, uint8_t *out, size_t length,
                       uint64_t offset) {
    uint32_t unreadable = 0;
    int64_t got = cg_read_around(salvage->chunk->copyset->store->disk, handle, out, length, offset,
                                 &unreadable);
    if (got < 0) {
        return (int)got;
    }
    memset(out + got, 0, length - (size_t)got); // behind the file's end
    return 0;
}

// ---- On a pool thread: versions

// The newest slot is sound: it says which table there is.
static bool names_table(const struct salvage *salvage) {
    return salvage->newest >= 0 && salvage->sound == (unsigned)salvage->newest;
}

// Takes the table at this place, if it is one, and newer than what was found before.
static int try_table(struct salvage *salvage, int handle, unsigned place, uint64_t *newest) {
    uint64_t offset = cg_table_offset(chunk_size(salvage), place);
    uint64_t sequence;
    int result = read_around(salvage, handle, salvage->block, CG_BLOCK_SIZE, offset);
    size_t length = result == 0 ? cg_versions_peek(salvage->block, &sequence) : 0;
    if (length == 0 || length > chunk_size(salvage) || sequence < *newest) {
        return result;
    }
    size_t room = (length + CG_BLOCK_SIZE - 1) / CG_BLOCK_SIZE * CG_BLOCK_SIZE; // whole blocks
    uint8_t *table = malloc(room);
    result = table == NULL ? -ENOMEM : read_around(salvage, handle, table, room, offset);
    struct cg_versions versions = {0};
    if (result == 0 && names_table(salvage) &&
        (length != salvage->header.table_length ||
         cg_crc32c(0, table, length) != salvage->header.table_crc)) {
        result = -EBADMSG; // an older one
    }
    result = result == 0 ? cg_versions_decode(&versions, table, length) : result;
    if (result == 0) {
        cg_versions_free(&salvage->versions);
        salvage->versions = versions;
        salvage->table_lost = false;
        *newest = sequence;
    } else {
        cg_versions_free(&versions);
    }
    free(table);
    return result == -EBADMSG ? 0 : result;
}

// A table in a bad slot may be intact. It records which snapshots are older than the chunk.
static int find_born(struct salvage *salvage) {
    for (unsigned i = 0; i < 2; i++) {
        struct cg_versions versions = {0};
        const uint8_t *slot = salvage->slots + (size_t)i * CG_CHUNK_SLOT_STRIDE;
        int result = cg_versions_decode(&versions, cg_chunk_slot_table(slot), CG_PLACES_SIZE);
        salvage->versions.born = result == 0 ? versions.born : salvage->versions.born;
        cg_versions_free(&versions);
        if (result == -ENOMEM) {
            return result;
        }
    }
    return 0;
}

static int find_table(struct salvage *salvage, int handle) {
    if (names_table(salvage) && salvage->header.table_place == CG_TABLE_IN_SLOT) {
        const uint8_t *slot = salvage->slots + (size_t)salvage->sound * CG_CHUNK_SLOT_STRIDE;
        salvage->regions = 1;
        salvage->table_lost = false;
        cg_versions_free(&salvage->versions);
        return cg_versions_decode(&salvage->versions, cg_chunk_slot_table(slot),
                                  salvage->header.table_length);
    }
    struct cg_disk *disk = salvage->chunk->copyset->store->disk;
    int64_t size = disk->ops->size(disk, handle);
    if (size < 0) {
        return (int)size;
    }
    uint64_t behind = cg_region_offset(chunk_size(salvage), 1, 0);
    salvage->regions = 1;
    salvage->table_lost = false;
    if ((uint64_t)size <= CG_CHUNK_DATA_OFFSET + (uint64_t)chunk_size(salvage) ||
        (names_table(salvage) && salvage->header.table_length == 0)) {
        return names_table(salvage) ? 0 : find_born(salvage);
    }
    salvage->table_lost = true;
    salvage->regions = (uint64_t)size > behind
                           ? 2 + (uint32_t)(((uint64_t)size - behind - 1) / chunk_size(salvage))
                           : 1;
    uint64_t newest = 0;
    // The one that the newest slot names, if that is sound; else whichever is newer.
    if (names_table(salvage)) {
        return try_table(salvage, handle, salvage->header.table_place, &newest);
    }
    int result = try_table(salvage, handle, 0, &newest);
    return result == 0 ? try_table(salvage, handle, 1, &newest) : result;
}

// Reads the block's present version; without a table, from the first region that has its checksum.
// Returns 0, -errno, or 1 if another region has that checksum with different data.
static int read_block(struct salvage *salvage, int handle, uint32_t block) {
    uint32_t first = 0, end = salvage->regions;
    if (!salvage->table_lost) {
        first = cg_versions_region(&salvage->versions, block);
        end = first + 1;
    }
    uint8_t *data = salvage->block;
    for (uint32_t region = first; region < end; region++) {
        int result = read_around(salvage, handle, data, CG_BLOCK_SIZE,
                                 cg_region_offset(chunk_size(salvage), (uint8_t)region, block));
        if (result != 0) {
            return result;
        }
        bool known = is_known(salvage, block, cg_crc32c(0, data, CG_BLOCK_SIZE));
        if (known && data == salvage->block) {
            salvage->region[block] = (uint8_t)region;
            data = salvage->other;
        } else if (known && memcmp(data, salvage->block, CG_BLOCK_SIZE) != 0) {
            return 1;
        }
    }
    return 0;
}

// -ENOENT: nothing is left.
static int look_at(struct salvage *salvage, int handle) {
    int result = read_around(salvage, handle, salvage->slots, CG_CHUNK_SLOTS_SIZE, 0);
    if (result == 0 && !question(salvage)) {
        return -ENOENT;
    }
    uint32_t blocks = chunk_size(salvage) / CG_BLOCK_SIZE;
    result = result == 0 ? find_table(salvage, handle) : result;
    for (uint32_t i = 0; i < blocks && result == 0; i++) {
        result = read_block(salvage, handle, i);
        judge(salvage, i, result > 0);
        result = result > 0 ? 0 : result;
    }
    if (result == 0 && salvage->table_lost) {
        result = cg_versions_lose(&salvage->versions, salvage->header.sn, salvage->region, blocks);
    } else if (result == 0 && salvage->regions == 1 && salvage->versions.used == 0) {
        struct cg_disk *disk = salvage->chunk->copyset->store->disk;
        result = disk->ops->truncate(disk, handle, CG_CHUNK_DATA_OFFSET + chunk_size(salvage));
    }
    // The next slot is to be the newest.
    if (salvage->sequence > salvage->header.sequence) {
        salvage->header.sequence = salvage->sequence;
    }
    return result;
}

// ---- On a pool thread: nothing is left

static int make_file(struct salvage *salvage) {
    const struct cg_copyset *copyset = salvage->chunk->copyset;
    uint32_t blocks = chunk_size(salvage) / CG_BLOCK_SIZE;
    salvage->header = (struct cg_chunk_header){
        .sequence = salvage->sequence + 1,
        .group = copyset->group,
        .chunk_id = salvage->chunk->id,
        .complete = salvage->header.complete,
        .chunk_size = chunk_size(salvage),
    };
    salvage->sound = 0;
    salvage->lost = blocks;
    cg_blockmap_set(salvage->found.allocated, 0, blocks);
    for (uint32_t i = 0; i < blocks; i++) {
        salvage->found.crc[i] = ~CG_ZERO_BLOCK_CRC;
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
           " blocks are intact, and %" PRIu32 " cannot be read until they are overwritten",
           chunk->id, chunk->copyset->pool, chunk->copyset->id, salvage->kept, salvage->lost);
}

static void adopt(struct salvage *salvage) {
    struct cg_chunk *chunk = salvage->chunk;
    if (!chunk->doubtful) {
        report(salvage);
    }
    cg_chunk_close(chunk); // it may be another file by now
    cg_chunk_replaced(chunk);
    chunk->newest = salvage->sound;
    chunk->copyset->folder_dirty = true;
    cg_versions_free(&chunk->versions);
    uint32_t change = chunk->versions.change;
    chunk->versions = salvage->versions;
    chunk->versions.change = change;
    cg_chunk_adopt(chunk, &salvage->header, salvage->encoded);
    chunk->table_change = change - 1; // the next checkpoint writes the table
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
    salvage->newest = -1;
    salvage->sound = 1;
    // Unless a slot is sound. Older writes must not be replayed over a swapped payload.
    salvage->header.complete = cg_chunk_complete_at(chunk, chunk->copyset->applied_index);
    salvage->sequence = known != NULL ? known->sequence : 0;
    salvage->op =
        (struct cg_file_op){.opcode = CG_FILE_CALL, .call = salvage_call, .done = salvage_done};
    chunk->refs++;
    store->file_ops++;
    store->disk->ops->submit(store->disk, &salvage->op);
    return CG_STATUS(SUCCESS);
}
