// SPDX-License-Identifier: BSD-3-Clause
//
// A chunk's metadata on their way into memory: which of the two slots counts, and whether it may.
//
// A chunk that the last checkpoint had, and that is gone or older now, is damaged; unless a
// deletion that the log held at the start took it, which is known when that one has its turn. Until
// then the chunk is doubtful: nobody gets an answer about it, and what comes before the deletion is
// applied by ops/commit.c in a way that is right in both cases.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "base/crc32c.h"
#include "chunkserver/chunks/patch.h"
#include "chunkserver/chunks/state.h"
#include "chunkserver/log/defect.h"

static int handle_of(const struct cg_chunk *chunk) {
    return chunk->load_file != NULL ? chunk->load_file->handle : chunk->file->handle;
}

// A process that was killed while it repacked may not have synced the slot. The cells that this
// slot calls unused are then still in use on the medium. Blocking, and only needed after a crash.
static bool confirm_slot(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    int result = store->disk->ops->sync(store->disk, handle_of(chunk));
    if (result != 0) {
        (void)cg_store_fault(store, CG_CALL_SYNC, result, "syncing a chunk");
    }
    chunk->unsure = result != 0;
    return result == 0;
}

static int restore_length(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    int handle = handle_of(chunk);
    int result;
    do {
        result = cg_chunk_file_extend(store, handle);
    } while (cg_space_make_room(store, result));
    return result;
}

static bool may_be_deleted(const struct cg_chunk *chunk) {
    return cg_chunk_table_find(&chunk->copyset->deletions, chunk->id) != NULL &&
           !cg_copyset_recovered(chunk->copyset);
}

// Of the table in the slot, or the one that was read, if there is one.
static cg_status adopt_versions(struct cg_chunk *chunk, const struct cg_chunk_header *header,
                                const uint8_t *slot) {
    const uint8_t *table =
        header->table_place == CG_TABLE_IN_SLOT ? cg_chunk_slot_table(slot) : chunk->load_table;
    if (header->table_length != 0 && table == NULL) {
        return CG_STATUS(OVERLOAD); // there was no memory for it
    }
    if (header->table_length != 0) {
        cg_chunks_note_snapshots(chunk->copyset->store);
    }
    int result = cg_versions_decode(&chunk->versions, table, header->table_length);
    return result == 0          ? CG_STATUS(SUCCESS)
           : result == -EBADMSG ? CG_STATUS(CRC_FAIL)
                                : CG_STATUS(OVERLOAD);
}

// The next checkpoint writes a slot, because a crash may have interrupted that.
static void adopt_patch(struct cg_chunk *chunk, const struct cg_chunk_entry *known) {
    if (chunk->sequence == known->sequence && !CG_DEFECT(PATCH_IGNORED)) {
        cg_patch_apply(known->patch, chunk->slot->allocated, chunk->slot->crc);
        chunk->applied_index = known->patch->applied_index;
    }
    cg_blockmap_set(chunk->changed_blocks, 0, CG_BLOCKMAP_BLOCKS);
    if (!chunk->copyset->paused) {
        cg_chunk_mark_dirty(chunk);
    }
}

bool cg_chunk_needs_protection(const struct cg_chunk *chunk, const uint8_t *slot) {
    return cg_copyset_votes_alone(chunk->copyset) && !chunk->copyset->paused &&
           !cg_chunk_slot_is_protected(slot);
}

static cg_status adopt_metadata(struct cg_chunk *chunk, const uint8_t *data, int64_t length) {
    struct cg_store *store = chunk->copyset->store;
    if (length < 0) {
        return cg_store_fault(store, CG_CALL_READ, length, "reading a chunk's metadata") ==
                       CG_FAULT_PASSING
                   ? CG_STATUS(OVERLOAD)
                   : CG_STATUS(CRC_FAIL);
    }
    struct cg_chunk_header header = {0};
    const struct cg_chunk_entry *known = cg_chunk_table_find(&chunk->copyset->table, chunk->id);
    uint64_t durable = known != NULL ? known->sequence : 0;
    int result = -EBADMSG;
    if (length == CG_CHUNK_SLOTS_SIZE) {
        result = cg_chunk_slots_choose(data, known, chunk->recovering, &chunk->newest, &header);
    } else if ((chunk->recovering && durable == 0) || (known == NULL && length <= CG_BLOCK_SIZE)) {
        // Power was lost before the file's length was synced: nothing in it counts yet.
        result = -ENODATA;
        chunk->newest = 1;
    }
    if (result == -ENODATA && known == NULL) {
        return CG_STATUS(SUCCESS); // no chunk, until an entry makes it one: see unborn.c
    }
    if (result == 0 && (header.chunk_id != chunk->id || header.group != chunk->copyset->group ||
                        header.chunk_size != store->format.chunk_size)) {
        result = -EBADMSG;
    }
    if (chunk->recovering && (result == 0 || result == -ENODATA)) {
        // The file may be shorter than it was: power was lost before its length was synced.
        int status = restore_length(chunk);
        if (status != 0) {
            return cg_store_fault(store, CG_CALL_WRITE, status, "setting a chunk's length") ==
                           CG_FAULT_FATAL
                       ? CG_STATUS(DISK_FAIL)
                       : CG_STATUS(OVERLOAD);
        }
    } else if (result != 0) {
        result = -EBADMSG;
    }
    if (result == -EBADMSG && may_be_deleted(chunk)) {
        chunk->doubtful = true;
        return CG_STATUS(OVERLOAD);
    }
    if (result == -EBADMSG) {
        store->bad->crc_errors++;
        if (length == CG_CHUNK_SLOTS_SIZE) {
            cg_damage_slots_found(chunk, data);
        } else {
            cg_damage_found(chunk->copyset, chunk->id, 0, CG_BAD_SLOT(0), "the file is too short");
        }
        return CG_STATUS(CRC_FAIL);
    }
    const uint8_t *slot = result == 0 ? data + (size_t)chunk->newest * CG_CHUNK_SLOT_STRIDE : NULL;
    cg_status status = adopt_versions(chunk, &header, slot);
    if (status != CG_STATUS(SUCCESS)) {
        return status;
    }
    // What a checkpoint wrote that was cut short is in the log still, and an entry of it comes by
    // here.
    chunk->unsure = result == 0 && (durable == 0 ? chunk->recovering : header.sequence > durable);
    bool may_be_repacked = chunk->unsure && header.table_length != 0;
    if (may_be_repacked && !CG_DEFECT(MOVE_NOT_CONFIRMED) && !confirm_slot(chunk)) {
        return CG_STATUS(DISK_FAIL);
    }
    cg_local_slot_begin(chunk->slot, &chunk->slot_pending);
    cg_chunk_adopt(chunk, &header, slot);
    if (known != NULL && known->patch != NULL) {
        adopt_patch(chunk, known);
    }
    cg_local_slot_end(chunk->slot, &chunk->slot_pending);
    // The scrub renews the slots that are passed over here.
    if (result == 0 && cg_chunk_needs_protection(chunk, slot) &&
        cg_chunks_dirty(store) < store->options.chunks_max / CG_PROTECTED_PART_OF_CACHE &&
        cg_space_allows_protection(store)) {
        cg_chunk_mark_dirty(chunk);
    }
    // After repacking, the other slot may still refer to the vacated cells.
    if (may_be_repacked && !chunk->copyset->paused) {
        cg_chunk_mark_dirty(chunk);
    }
    return CG_STATUS(SUCCESS);
}

// ---- The table of versions

static void table_read(struct cg_file_op *op);

// Whether the slots say that there is one outside of them, and where.
static bool has_table(const struct cg_chunk *chunk, struct cg_chunk_header *header) {
    const struct cg_chunk_entry *known = cg_chunk_table_find(&chunk->copyset->table, chunk->id);
    unsigned newest;
    return cg_chunk_slots_choose(chunk->load_buffer->data, known, chunk->recovering, &newest,
                                 header) == 0 &&
           header->table_length != 0 && header->table_place != CG_TABLE_IN_SLOT;
}

// Reads it. False: there is none; true: table_read follows.
static bool read_table(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    struct cg_chunk_header header;
    if (!has_table(chunk, &header)) {
        return false;
    }
    chunk->load_table_length = header.table_length;
    chunk->load_table = malloc(header.table_length);
    if (chunk->load_table == NULL) {
        return false; // adopt_metadata sees that it is missing
    }
    chunk->load_iov = (struct iovec){chunk->load_table, header.table_length};
    chunk->load = (struct cg_file_op){
        .opcode = CG_FILE_READ,
        .fd = chunk->load_file->handle,
        .iov = &chunk->load_iov,
        .iovcnt = 1,
        .offset = cg_table_offset(header.chunk_size, header.table_place),
        .done = table_read,
    };
    store->disk->ops->submit(store->disk, &chunk->load);
    return true;
}

static void loaded(struct cg_chunk *chunk, int64_t length);

// A slot whose table is not what it says is torn, or rotten: the other one may be whole.
static void table_read(struct cg_file_op *op) {
    struct cg_chunk *chunk = CG_CONTAINER_OF(op, struct cg_chunk, load);
    struct cg_chunk_header header;
    for (unsigned i = 0; i < 2; i++) {
        uint8_t *slot = chunk->load_buffer->data + (size_t)i * CG_CHUNK_SLOT_STRIDE;
        if (cg_chunk_slot_decode(slot, &header) == CG_CHUNK_SLOT_VALID &&
            header.table_length == chunk->load_table_length &&
            cg_table_offset(header.chunk_size, header.table_place) == op->offset &&
            (op->result != header.table_length ||
             cg_crc32c(0, chunk->load_table, header.table_length) != header.table_crc)) {
            cg_chunk_slot_spoil(slot);
        }
    }
    bool other = has_table(chunk, &header) &&
                 (header.table_length != chunk->load_table_length ||
                  cg_table_offset(header.chunk_size, header.table_place) != op->offset);
    if (other) {
        free(chunk->load_table);
        chunk->load_table = NULL;
        if (read_table(chunk)) {
            return;
        }
    }
    loaded(chunk, CG_CHUNK_SLOTS_SIZE);
}

// ---- Both

// What to do with a damaged chunk: true if it is LOADING still.
static bool salvage(struct cg_chunk *chunk, cg_status *status) {
    if (*status == CG_STATUS(CRC_FAIL)) {
        *status = cg_salvage_start(chunk);
        return *status == CG_STATUS(SUCCESS);
    }
    return false;
}

// On a pool thread: one bad sector does not take the other slot with it.
static void load_around(struct cg_file_op *op) {
    struct cg_chunk *chunk = CG_CONTAINER_OF(op, struct cg_chunk, load);
    op->result =
        cg_read_around(chunk->copyset->store->disk, chunk->load_file->handle,
                       chunk->load_buffer->data, CG_CHUNK_SLOTS_SIZE, 0, &chunk->load_unreadable);
}

static void load_done(struct cg_file_op *op) {
    struct cg_chunk *chunk = CG_CONTAINER_OF(op, struct cg_chunk, load);
    struct cg_store *store = chunk->copyset->store;
    // A short read may end at what cannot be read, or at the file's end.
    if (op->result != CG_CHUNK_SLOTS_SIZE && op->opcode != CG_FILE_CALL &&
        (op->result >= 0 || cg_disk_fault(CG_CALL_READ, op->result) == CG_FAULT_UNREADABLE)) {
        op->opcode = CG_FILE_CALL;
        op->call = load_around;
        store->disk->ops->submit(store->disk, op);
        return;
    }
    if (op->result != CG_CHUNK_SLOTS_SIZE || !read_table(chunk)) {
        loaded(chunk, op->result);
    }
}

// All of it is in memory: `length` bytes of the slots, or -errno.
static void loaded(struct cg_chunk *chunk, int64_t length) {
    struct cg_store *store = chunk->copyset->store;
    store->file_ops--;
    cg_status status = adopt_metadata(chunk, chunk->load_buffer->data, length);
    bool loading = salvage(chunk, &status);
    free(chunk->load_table);
    chunk->load_table = NULL;
    cg_buffer_unref(chunk->load_buffer);
    chunk->load_buffer = NULL;
    cg_chunk_file_unref(store, chunk->load_file);
    chunk->load_file = NULL;
    if (!loading) {
        cg_chunk_loaded(chunk, status);
    }
    cg_chunk_put(chunk);
}

// Reads the metadata of a file that is there; it goes on in load_done unless the page cache has it.
static void load(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    chunk->load_buffer = cg_buffer_alloc(store->pool, CG_CHUNK_SLOTS_SIZE);
    if (chunk->load_buffer == NULL) {
        chunk->state = CG_CHUNK_BROKEN;
        chunk->load_status = CG_STATUS(OVERLOAD);
        return;
    }
    chunk->load_unreadable = 0;
    chunk->load_iov = (struct iovec){chunk->load_buffer->data, CG_CHUNK_SLOTS_SIZE};
    int64_t length =
        store->disk->ops->read_cached(store->disk, chunk->file->handle, &chunk->load_iov, 1, 0);
    struct cg_chunk_header header;
    if (length == CG_CHUNK_SLOTS_SIZE && !has_table(chunk, &header)) {
        chunk->load_status = adopt_metadata(chunk, chunk->load_buffer->data, length);
        if (!salvage(chunk, &chunk->load_status)) {
            chunk->state =
                chunk->load_status == CG_STATUS(SUCCESS) ? CG_CHUNK_READY : CG_CHUNK_BROKEN;
        }
        cg_buffer_unref(chunk->load_buffer);
        chunk->load_buffer = NULL;
        return;
    }
    chunk->refs++;
    chunk->load_file = cg_chunk_file_ref(chunk->file);
    chunk->load = (struct cg_file_op){
        .opcode = CG_FILE_READ,
        .fd = chunk->file->handle,
        .iov = &chunk->load_iov,
        .iovcnt = 1,
        .done = load_done,
    };
    store->file_ops++;
    store->disk->ops->submit(store->disk, &chunk->load);
}

// How requests end whose chunk cannot be opened.
static cg_status open_failed(struct cg_chunk *chunk, int error) {
    switch (cg_store_fault(chunk->copyset->store, CG_CALL_OPEN, error, "opening a chunk")) {
    case CG_FAULT_FATAL:
        return CG_STATUS(DISK_FAIL);
    case CG_FAULT_UNREADABLE:
        cg_damage_unreadable(chunk->copyset, chunk->id, 0, CG_BAD_SLOT(0));
        return CG_STATUS(CRC_FAIL);
    default:
        return CG_STATUS(OVERLOAD);
    }
}

// There is no file: is there a chunk?
static bool file_is_missed(const struct cg_chunk *chunk) {
    if (cg_chunk_table_find(&chunk->copyset->table, chunk->id) == NULL) {
        return false;
    }
    cg_damage_found(chunk->copyset, chunk->id, 0, CG_BAD_SLOT(0), "the chunk file is missing");
    return true;
}

// The chunk may be READY or BROKEN afterwards.
static void begin_load(struct cg_chunk *chunk) {
    assert(chunk->state == CG_CHUNK_LOADING && chunk->refs > 0);
    chunk->doubtful = false;
    if (chunk->copyset->store->disk_error != 0) {
        chunk->state = CG_CHUNK_BROKEN;
        chunk->load_status = CG_STATUS(DISK_FAIL);
        return;
    }
    int result = cg_chunk_open(chunk, false);
    if (result == 0) {
        chunk->inherited = true;
        if (chunk->recovering) {
            cg_chunk_await_predecessor(chunk);
        }
        load(chunk);
    } else if (result == -ENOENT && may_be_deleted(chunk)) {
        chunk->doubtful = true;
        chunk->load_status = CG_STATUS(OVERLOAD);
        chunk->state = CG_CHUNK_BROKEN;
    } else if (result == -ENOENT && !file_is_missed(chunk)) {
        chunk->state = CG_CHUNK_READY;
    } else if (result == -ENOENT) {
        chunk->load_status = CG_STATUS(CRC_FAIL);
        chunk->state = salvage(chunk, &chunk->load_status) ? CG_CHUNK_LOADING : CG_CHUNK_BROKEN;
    } else {
        chunk->load_status = open_failed(chunk, result);
        chunk->state = CG_CHUNK_BROKEN;
    }
}

struct cg_chunk *cg_chunk_get(struct cg_copyset *copyset, uint64_t id, bool recovering) {
    bool added;
    struct cg_chunk *chunk = cg_chunk_acquire(copyset, id, recovering, &added);
    if (chunk != NULL && added) {
        begin_load(chunk);
    }
    return chunk;
}

void cg_chunk_reload(struct cg_chunk *chunk) {
    chunk->refs++;
    chunk->state = CG_CHUNK_LOADING;
    begin_load(chunk);
    if (chunk->state != CG_CHUNK_LOADING) {
        cg_chunk_loaded(chunk,
                        chunk->state == CG_CHUNK_READY ? CG_STATUS(SUCCESS) : chunk->load_status);
    }
    cg_chunk_put(chunk);
}

// ---- A file that is to be replaced

void cg_chunk_hold(struct cg_chunk *chunk) {
    assert(chunk->state == CG_CHUNK_BROKEN && chunk->refs > 0);
    chunk->state = CG_CHUNK_LOADING; // until cg_chunk_release
    cg_chunk_close(chunk);
}

struct cg_chunk *cg_chunk_get_held(struct cg_copyset *copyset, uint64_t id) {
    bool added;
    struct cg_chunk *chunk = cg_chunk_acquire(copyset, id, false, &added);
    assert(chunk == NULL || added);
    return chunk;
}

void cg_chunk_release(struct cg_chunk *chunk) {
    chunk->recovering = false; // if its file was replaced; otherwise it is damaged still
    cg_chunk_replaced(chunk);
    cg_chunk_reload(chunk);
    cg_chunk_put(chunk);
}
