// SPDX-License-Identifier: BSD-3-Clause
//
// Where payloads go that bypass the log (log/bypass.h): to unused cells of their chunk's file, or
// to its shadow. The chunk's metadata changes when the entry is applied. Until then, and for good
// if it never is, the blocks read as they did.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>

#include "chunkserver/log/defect.h"
#include "chunkserver/ops/state.h"

struct home_write {
    struct cg_log_entry *entry; // the log holds it
    struct cg_chunk *chunk;     // a reference, like the next
    struct cg_chunk_file *file; // NULL with a shadow
    struct cg_shadow *shadow;
    struct cg_chunk_op change;
    uint64_t location;
    struct cg_list loading; // on the chunk's waiting_payloads
    uint32_t generation;    // of the chunk when this began
    unsigned pending;       // of the write and the folder's sync
    bool failed;
    struct cg_file_op write;
    struct iovec iov;
    struct cg_list naming; // on the chunk's list, of which the first syncs the folder
    struct cg_file_op sync;
};

static bool touches(void *context, const struct cg_wal_record *entry, struct cg_log_range *out) {
    const struct cg_copyset *copyset = context;
    uint32_t chunk_size = copyset->store->format.chunk_size;
    struct cg_chunk_op change;
    if (cg_chunk_op_decode(entry->type, entry->meta, entry->meta_length, entry->payload_length,
                           chunk_size, &change) != 0 ||
        change.type == CG_ENTRY_EPOCH) {
        return false;
    }
    out->chunk_id = change.chunk_id;
    out->deletes = change.type == CG_ENTRY_DELETE;
    cg_chunk_op_blocks(&change, chunk_size, &out->first, &out->count);
    return true;
}

// ---- Writing

static void part_done(struct home_write *home, bool good) {
    assert(home->pending > 0);
    home->failed = home->failed || !good;
    if (--home->pending > 0) {
        return;
    }
    struct cg_store *store = home->chunk->copyset->store;
    bool there = !home->failed && home->generation == home->chunk->generation;
    cg_bypass_written(home->entry, there ? home->location : 0);
    if (home->file != NULL) {
        cg_chunk_file_unref(store, home->file);
    }
    cg_chunk_put(home->chunk);
    store->file_ops--;
    free(home);
}

static void checked(struct cg_file_op *op) {
    struct home_write *home = CG_CONTAINER_OF(op, struct home_write, write);
    if (op->result < 0) {
        (void)cg_store_fault(home->chunk->copyset->store, CG_CALL_SYNC, op->result,
                             "syncing a chunk");
    }
    part_done(home, false);
}

// A synchronous write also reports the failed write-back of other blocks of the file, and a
// descriptor that is opened later does not report it again. The one that is open still does.
static void check_write_back(struct home_write *home) {
    struct cg_disk *disk = home->chunk->copyset->store->disk;
    home->write =
        (struct cg_file_op){.opcode = CG_FILE_FDATASYNC, .fd = home->file->handle, .done = checked};
    disk->ops->submit(disk, &home->write);
}

static void written(struct cg_file_op *op) {
    struct home_write *home = CG_CONTAINER_OF(op, struct home_write, write);
    if (home->shadow != NULL) {
        home->shadow->users--;
    } else {
        cg_direct_write_end(home->chunk, 0);
    }
    if (cg_disk_no_space(op->result) && home->file != NULL) {
        check_write_back(home);
        return;
    }
    if (op->result < 0) {
        (void)cg_store_fault(home->chunk->copyset->store, CG_CALL_WRITE, op->result,
                             "writing a chunk");
    }
    part_done(home, op->result == (int64_t)home->iov.iov_len);
}

// On a pool thread.
static void sync_folder(struct cg_file_op *op) {
    const struct cg_copyset *copyset = CG_CONTAINER_OF(op, struct home_write, sync)->chunk->copyset;
    char folder[CG_FOLDER_PATH_MAX];
    cg_copyset_folder(copyset, folder);
    op->result = copyset->store->disk->ops->sync_directory(copyset->store->disk, folder);
}

static void folder_synced(struct cg_file_op *op) {
    const struct home_write *first = CG_CONTAINER_OF(op, struct home_write, sync);
    struct cg_chunk *chunk = first->chunk;
    if (op->result != 0) {
        (void)cg_store_fault(chunk->copyset->store, CG_CALL_WRITE, op->result,
                             "syncing a directory");
    }
    bool named = op->result == 0 && first->generation == chunk->generation;
    chunk->named = named;
    struct cg_list waiting;
    cg_list_init(&waiting);
    cg_list_splice_back(&waiting, &chunk->naming);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&waiting)) != NULL) {
        part_done(CG_CONTAINER_OF(node, struct home_write, naming), named);
    }
}

// Data is durable only in a file whose name is.
static void await_name(struct home_write *home) {
    struct cg_disk *disk = home->chunk->copyset->store->disk;
    bool first = cg_list_empty(&home->chunk->naming);
    home->pending++;
    cg_list_push_back(&home->chunk->naming, &home->naming);
    if (first) {
        home->sync =
            (struct cg_file_op){.opcode = CG_FILE_CALL, .call = sync_folder, .done = folder_synced};
        disk->ops->submit(disk, &home->sync);
    }
}

static void submit(struct home_write *home, int handle, uint64_t location) {
    struct cg_disk *disk = home->chunk->copyset->store->disk;
    bool lazy =
        home->shadow != NULL ? CG_DEFECT(SHADOW_NOT_DURABLE) : CG_DEFECT(PAYLOAD_NOT_DURABLE);
    home->location = location;
    home->generation = home->chunk->generation;
    // It is only read from.
    home->iov = (struct iovec){(void *)(uintptr_t)home->entry->payload, home->change.length};
    home->write = (struct cg_file_op){.opcode = CG_FILE_WRITE,
                                      .fd = handle,
                                      .iov = &home->iov,
                                      .iovcnt = 1,
                                      .offset = cg_location_offset(location),
                                      .rw_flags = lazy ? 0 : RWF_DSYNC,
                                      .done = written};
    disk->ops->submit(disk, &home->write);
}

// Whatever is wrong with the file is met again, and told, when the entry is applied.
static bool write_to_chunk(struct home_write *home, uint64_t offset) {
    struct cg_chunk *chunk = home->chunk;
    if ((!chunk->exists && cg_chunk_table_set(&chunk->copyset->unborn, chunk->id, 0) != 0) ||
        cg_chunk_open_to_write(chunk) != 0) {
        return false;
    }
    struct cg_chunk_file *file = cg_chunk_file_ref(chunk->file);
    int handle = cg_direct_write_begin(chunk, file, 0); // the log would hold its memory as long
    if (handle < 0) {
        cg_chunk_file_unref(chunk->copyset->store, file);
        return false;
    }
    home->file = file;
    submit(home, handle, offset);
    if (!chunk->named && !CG_DEFECT(NAME_NOT_DURABLE)) {
        await_name(home);
    }
    return true;
}

// Starts the write if the entry will be applied to one contiguous range of the chunk's file.
static bool begin_write(struct home_write *home) {
    struct cg_chunk *chunk = home->chunk;
    struct cg_store *store = chunk->copyset->store;
    const struct cg_chunk_op *change = &home->change;
    uint32_t first = change->offset / CG_BLOCK_SIZE;
    uint32_t count = change->length / CG_BLOCK_SIZE;
    struct cg_version_target target = {.place = CG_VERSION_PRESENT};
    // A disk's last space is for what is committed, and for the log, should all be recalled.
    if (chunk->state != CG_CHUNK_READY || (chunk->repacking && !CG_DEFECT(BYPASS_INTO_MOVE)) ||
        !cg_space_has_room(store, store->options.wal_bytes, !chunk->exists) ||
        (chunk->exists && cg_versions_run(&chunk->versions, first, count, change->sn,
                                          change->snapshot, &target) < count)) {
        return false;
    }
    uint64_t offset = cg_region_offset(store->format.chunk_size, target.region, first);
    bool holes = !chunk->exists || !cg_blockmap_any(chunk->slot->allocated, first, count) ||
                 CG_DEFECT(BYPASS_OVER_DATA);
    if (target.place == CG_VERSION_NEXT || (target.place == CG_VERSION_PRESENT && holes)) {
        // A replay of the earlier entry would destroy it, and a swap would lose it.
        return (!home->entry->overlaps || CG_DEFECT(BYPASS_OVER_ENTRIES)) &&
               chunk->shadow == NULL && write_to_chunk(home, offset);
    }
    if (target.place == CG_VERSION_PRESENT && target.region == 0) {
        home->shadow = cg_shadow_for_write(chunk, home->entry->index, first, count);
    }
    if (home->shadow != NULL) {
        home->shadow->users++;
        submit(home, home->shadow->handle, cg_location(home->shadow->number, offset));
    }
    return home->shadow != NULL;
}

static bool may_write(struct cg_copyset *copyset) {
    return copyset->store->disk_error == 0 && !copyset->paused &&
           !copyset->store->format.outdated && cg_copyset_recovered(copyset);
}

void cg_bypass_pump(struct cg_chunk *chunk) {
    struct cg_list *node;
    while (chunk->load_file == NULL &&
           (node = cg_list_pop_front(&chunk->waiting_payloads)) != NULL) {
        struct home_write *home = CG_CONTAINER_OF(node, struct home_write, loading);
        if (!may_write(chunk->copyset) || !begin_write(home)) {
            part_done(home, false);
        }
    }
}

static bool write_home(void *context, struct cg_log_entry *entry) {
    struct cg_copyset *copyset = context;
    struct cg_store *store = copyset->store;
    struct cg_chunk_op change;
    if (entry->type != CG_ENTRY_WRITE || !may_write(copyset) ||
        cg_chunk_op_decode(entry->type, entry->meta, entry->meta_length, entry->payload_length,
                           store->format.chunk_size, &change) != 0) {
        return false;
    }
    struct home_write *home = malloc(sizeof(*home));
    struct cg_chunk *chunk = home != NULL ? cg_chunk_get(copyset, change.chunk_id, false) : NULL;
    if (chunk == NULL) {
        free(home);
        return false;
    }
    *home = (struct home_write){.entry = entry, .chunk = chunk, .change = change, .pending = 1};
    // Only a read of the metadata is waited for. A repair may itself need the log to advance.
    if (chunk->load_file != NULL) {
        cg_list_push_back(&chunk->waiting_payloads, &home->loading);
    } else if (!begin_write(home)) {
        cg_chunk_put(chunk);
        free(home);
        return false;
    }
    store->file_ops++;
    return true;
}

// ---- Reading

// Bytes, or -errno.
static int64_t read_file(struct cg_disk *disk, const char *path, const struct cg_home_read *read) {
    uint32_t offset = cg_location_offset(read->offset);
    int handle = disk->ops->open(disk, path, O_RDONLY | O_DIRECT);
    if (handle == -EINVAL || handle == -EOPNOTSUPP) { // the folder is on another file system now
        handle = disk->ops->open(disk, path, O_RDONLY);
    }
    if (handle < 0) {
        return handle;
    }
    int64_t got = disk->ops->read(disk, handle, read->data, read->length, offset);
    if (got < 0) {
        uint32_t unreadable = 0;
        got = cg_read_around(disk, handle, read->data, read->length, offset, &unreadable);
    }
    disk->ops->close(disk, handle);
    return got;
}

// The chunk need not be in memory, nor exist. A missing shadow was swapped or written back.
static int64_t read_payload(const struct cg_copyset *copyset, const struct cg_home_read *read) {
    char path[CG_CHUNK_PATH_MAX];
    int64_t got = -ENOENT;
    if (cg_location_shadow(read->offset) != 0) {
        cg_shadow_path(cg_location_shadow(read->offset), path);
        got = read_file(copyset->store->disk, path, read);
    }
    cg_chunk_path(copyset, read->chunk_id, path);
    return got == -ENOENT ? read_file(copyset->store->disk, path, read) : got;
}

// On a pool thread.
static void read_call(struct cg_file_op *op) {
    const struct cg_home_read *read = CG_CONTAINER_OF(op, struct cg_home_read, op);
    const struct cg_copyset *copyset = read->context;
    uint32_t swaps = cg_shadow_swap_count(copyset->store, read->chunk_id);
    int64_t got = read_payload(copyset, read);
    got = cg_shadow_swap_count(copyset->store, read->chunk_id) == swaps ? got : -EAGAIN;
    uint32_t filled = got > 0 ? (uint32_t)got : 0;
    cg_fill_unreadable(read->data + filled, read->length - filled);
    for (size_t i = 0; i < filled / CG_BLOCK_SIZE && read->digests[i] != 0; i++) {
        uint8_t *block = read->data + i * CG_BLOCK_SIZE;
        if (cg_wal_digest(0, block, CG_BLOCK_SIZE) != read->digests[i] &&
            !CG_DEFECT(STALE_PAYLOAD_SENT) && !CG_DEFECT(MOVED_PAYLOAD_SENT)) {
            cg_fill_unreadable(block, CG_BLOCK_SIZE);
        }
    }
    op->result = got < 0 && cg_disk_fault(CG_CALL_READ, got) == CG_FAULT_PASSING ? got : 0;
}

static void read_home(struct cg_home_read *read) {
    const struct cg_copyset *copyset = read->context;
    read->op.opcode = CG_FILE_CALL;
    read->op.call = read_call;
    copyset->store->disk->ops->submit(copyset->store->disk, &read->op);
}

const struct cg_log_home cg_ops_home = {.touches = touches, .write = write_home, .read = read_home};
