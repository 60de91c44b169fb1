// SPDX-License-Identifier: BSD-3-Clause
//
// Reads whole blocks of a chunk and never returns a byte that its CRC does not vouch for. The
// file is read first, and then, over that, what was in the backlog when the read began.
#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/crc32c.h"
#include "chunkserver/chunks/read_ahead.h"
#include "chunkserver/chunks/read_route.h"
#include "chunkserver/chunks/state.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/wal/gather.h"

#define ATTEMPTS_MAX 16U
#define CACHE_LINE   64U

bool cg_chunk_cell(const struct cg_chunk *chunk, uint32_t cell, struct cg_cell_content *out) {
    uint32_t block = cg_cell_block(cell);
    if (cg_versions_region(&chunk->versions, block) == cg_cell_region(cell)) {
        *out = (struct cg_cell_content){.crc = chunk->slot->crc[block]};
        return cg_blockmap_test(chunk->slot->allocated, block);
    }
    const struct cg_version *old =
        cg_versions_old_in(&chunk->versions, block, cg_cell_region(cell));
    if (old == NULL || old->hole) {
        return false;
    }
    *out = (struct cg_cell_content){.crc = old->crc, .snapshot = cg_version_first_shown(old)};
    return true;
}

static struct cg_version_found find(const struct cg_block_read *read, uint32_t block) {
    return cg_block_find(read->chunk, read->snapshot, block);
}

// The blocks that have not been read from the file yet.
static struct cg_block_range unread(const struct cg_block_read *read) {
    uint32_t done = read->filled / CG_BLOCK_SIZE;
    return (struct cg_block_range){read->chunk, read->snapshot, read->first + done,
                                   read->count - done};
}

// Whether the block is a hole where it is to be read from; otherwise *crc is what it has to have.
static bool is_hole(const struct cg_block_read *read, uint32_t block, uint32_t *crc) {
    const struct cg_local_slot *slot = read->chunk->slot;
    struct cg_version_found found = find(read, block);
    if (found.view == CG_VIEW_PRESENT) {
        *crc = slot->crc[block];
        return !cg_blockmap_test(slot->allocated, block);
    }
    *crc = found.crc;
    return found.view == CG_VIEW_HOLE;
}

static bool block_matches(const struct cg_block_read *read, uint32_t block) {
    const uint8_t *data = read->data + (size_t)(block - read->first) * CG_BLOCK_SIZE;
    uint32_t crc;
    return is_hole(read, block, &crc) || cg_crc32c(0, data, CG_BLOCK_SIZE) == crc;
}

// After a direct read the data is in no cache of the processor, whose own prefetcher does not
// follow the CRC's interleaved accesses.
static void prefetch_block(const uint8_t *data) {
    for (uint32_t at = 0; at < CG_BLOCK_SIZE; at += CACHE_LINE) {
        __builtin_prefetch(data + at);
    }
}

// Checks the allocated blocks and makes zeros of the others, whatever the file holds there.
static bool verify(struct cg_block_read *read) {
    if (!read->chunk->exists) {
        memset(read->data, 0, (size_t)read->count * CG_BLOCK_SIZE);
        return true;
    }
    uint8_t *data = read->data;
    for (uint32_t block = read->first; block < read->first + read->count; block++) {
        if (read->direct && block + 1 < read->first + read->count) {
            prefetch_block(data + CG_BLOCK_SIZE);
        }
        uint32_t crc;
        if (is_hole(read, block, &crc)) {
            memset(data, 0, CG_BLOCK_SIZE);
        } else if (cg_crc32c(0, data, CG_BLOCK_SIZE) != crc) {
            return false;
        }
        data += CG_BLOCK_SIZE;
    }
    return true;
}

uint32_t cg_block_read_crc(const struct cg_block_read *read) {
    uint32_t all = 0;
    for (uint32_t block = read->first; block < read->first + read->count; block++) {
        uint32_t crc;
        if (!read->chunk->exists || is_hole(read, block, &crc)) {
            crc = cg_crc32c_zero_block();
        }
        all = cg_crc32c_append_block(all, crc);
    }
    return all;
}

static void report(const struct cg_block_read *read) {
    struct cg_chunk *chunk = read->chunk;
    for (uint32_t block = read->first; block < read->first + read->count; block++) {
        if (block_matches(read, block)) {
            continue;
        }
        uint32_t cell = cg_cell(find(read, block).region, block);
        if (read->unreadable > 0) {
            cg_damage_unreadable(chunk->copyset, chunk->id, chunk->file_id, cell);
        } else {
            cg_damage_found(chunk->copyset, chunk->id, chunk->file_id, cell,
                            "its checksum does not match");
        }
    }
}

static bool attempt(struct cg_block_read *read);

// Where in the file what comes next is, and how much of it in one piece, at most.
static uint64_t next_piece(const struct cg_block_read *read, uint32_t *length) {
    const struct cg_chunk *chunk = read->chunk;
    uint32_t at = read->filled / CG_BLOCK_SIZE;
    uint8_t region = find(read, read->first + at).region;
    uint32_t end = read->count;
    if (chunk->versions.used > 0) {
        end = at + 1;
        while (end < read->count && find(read, read->first + end).region == region) {
            end++;
        }
    }
    *length = end * CG_BLOCK_SIZE - read->filled;
    return cg_region_offset(chunk->copyset->store->format.chunk_size, region, read->first) +
           read->filled;
}

static void drop_gather(struct cg_block_read *read) {
    cg_wal_gather_destroy(read->gather);
    read->gather = NULL;
}

static void finish(struct cg_block_read *read, cg_status status) {
    drop_gather(read);
    if (read->file != NULL) {
        struct cg_chunk_file *file = read->file;
        read->file = NULL;
        cg_chunk_file_unref(read->chunk->copyset->store, file);
    }
    read->done(read, status);
}

static void filled(struct cg_block_read *read) {
    struct cg_chunk *chunk = read->chunk;
    if (read->file_stamp != chunk->slot->file_stamp) {
        attempt(read); // the file that was read may belong to another chunk by now
        return;
    }
    if (verify(read)) {
        finish(read, CG_STATUS(SUCCESS));
        return;
    }
    // A write that began after the read did: the file may have part of it, and the CRCs none.
    if (chunk->applying_count > 0 && cg_blockmap_any(chunk->applying, read->first, read->count)) {
        read->raced = true;
        finish(read, CG_STATUS(OVERLOAD));
        return;
    }
    if (chunk->changes != read->changes && ++read->attempts < ATTEMPTS_MAX) {
        attempt(read); // an entry was applied while the read was under way
        return;
    }
    if (cg_copyset_recovered(chunk->copyset)) {
        chunk->copyset->store->bad->crc_errors++;
        report(read);
    } // else it may be torn, and about to be written again
    finish(read, CG_STATUS(CRC_FAIL));
}

// ---- From the log

static uint64_t lsn_of(const struct cg_block_read *read, uint32_t at) {
    uint32_t block = read->first + at;
    return cg_backlog_find(read->chunk, cg_cell(find(read, block).region, block));
}

// Returns how many of the blocks are in the backlog, or -ENOMEM.
static int prepare_gather(struct cg_block_read *read) {
    uint32_t count = 0;
    for (uint32_t at = 0; read->chunk->backlog.count > 0 && at < read->count; at++) {
        count += lsn_of(read, at) != 0;
    }
    if (count == 0 || CG_DEFECT(READ_MISSES_BACKLOG)) {
        return 0;
    }
    read->gather = cg_wal_gather_create(read->chunk->copyset->store->wal, count);
    if (read->gather == NULL) {
        return -ENOMEM;
    }
    for (uint32_t at = 0; at < read->count; at++) {
        uint64_t lsn = lsn_of(read, at);
        if (lsn != 0) {
            cg_backlog_gather(read->chunk->copyset->store, read->gather, lsn,
                              read->data + (size_t)at * CG_BLOCK_SIZE);
        }
    }
    cg_backlog_note_read(read->chunk, count);
    return (int)count;
}

static void gathered(void *user, int result) {
    struct cg_block_read *read = user;
    drop_gather(read);
    if (result < 0) {
        finish(read, CG_STATUS(OVERLOAD));
        return;
    }
    read->unreadable += (uint32_t)result;
    filled(read);
}

static void read_backlog(struct cg_block_read *read) {
    if (read->gather != NULL) {
        cg_wal_gather_start(read->gather, gathered, read);
    } else {
        filled(read);
    }
}

// ---- From the file

static void submit(struct cg_block_read *read);

static void file_was_read(struct cg_block_read *read) {
    struct cg_chunk_file *file = read->file;
    read->file = NULL;
    cg_chunk_file_unref(read->chunk->copyset->store, file);
    read_backlog(read);
}

// On a pool thread: what the disk does read is checked all the same.
static void read_around(struct cg_file_op *op) {
    struct cg_block_read *read = CG_CONTAINER_OF(op, struct cg_block_read, op);
    op->result =
        cg_read_around(read->chunk->copyset->store->disk, read->file->handle,
                       read->data + read->filled, op->length, op->offset, &read->unreadable);
}

// After an error, reads the next run of data block by block. Errors in holes must not count,
// because cg_read_around gives up after a few.
static void submit_around(struct cg_block_read *read) {
    struct cg_disk *disk = read->chunk->copyset->store->disk;
    uint32_t at = read->filled / CG_BLOCK_SIZE, crc, piece;
    for (; at < read->count && is_hole(read, read->first + at, &crc); at++) {
        // It may be written before it is verified.
        cg_fill_unreadable(read->data + (size_t)at * CG_BLOCK_SIZE, CG_BLOCK_SIZE);
    }
    read->filled = at * CG_BLOCK_SIZE;
    if (at == read->count) {
        file_was_read(read);
        return;
    }
    read->op.opcode = CG_FILE_CALL;
    read->op.call = read_around;
    read->op.offset = next_piece(read, &piece);
    uint32_t run = 1;
    while (run < piece / CG_BLOCK_SIZE && !is_hole(read, read->first + at + run, &crc)) {
        run++;
    }
    read->op.length = (uint64_t)run * CG_BLOCK_SIZE;
    disk->ops->submit(disk, &read->op);
}

static void read_done(struct cg_file_op *op) {
    struct cg_block_read *read = CG_CONTAINER_OF(op, struct cg_block_read, op);
    struct cg_store *store = read->chunk->copyset->store;
    uint32_t length = read->count * CG_BLOCK_SIZE;
    if (op->result < 0) {
        if (cg_store_fault(store, CG_CALL_READ, op->result, "reading a chunk") ==
            CG_FAULT_PASSING) {
            finish(read, CG_STATUS(OVERLOAD));
            return;
        }
        submit_around(read);
        return;
    }
    read->filled += (uint32_t)op->result;
    if (op->result == 0) {
        // A chunk file has its full length from its creation: what is behind its end is lost.
        uint32_t piece;
        (void)next_piece(read, &piece);
        cg_fill_unreadable(read->data + read->filled, piece);
        read->filled += piece;
        read->unreadable++;
    }
    if (read->filled < length) {
        submit(read);
    } else {
        file_was_read(read);
    }
}

// One piece after the other, through the page cache. Only this way deals with errors.
static void submit(struct cg_block_read *read) {
    struct cg_store *store = read->chunk->copyset->store;
    uint32_t piece;
    uint64_t offset = next_piece(read, &piece);
    read->iov = (struct iovec){read->data + read->filled, piece};
    read->op = (struct cg_file_op){
        .opcode = CG_FILE_READ,
        .fd = read->file->handle,
        .iov = &read->iov,
        .iovcnt = 1,
        .offset = offset,
        .done = read_done,
    };
    store->disk->ops->submit(store->disk, &read->op);
}

static void pieces_done(void *user, bool complete) {
    if (complete) {
        file_was_read(user);
    } else {
        submit(user);
    }
}

static void submit_together(struct cg_block_read *read, int handle) {
    struct cg_block_range range = unread(read);
    if (!cg_range_has_data(&range) ||
        cg_file_read_start(&range, read->file, handle, read->data + read->filled, pieces_done,
                           read) == NULL) {
        submit(read);
    }
}

// Returns as cg_block_read_start. What the page cache has costs no hand-over.
static bool read_through_cache(struct cg_block_read *read) {
    struct cg_chunk *chunk = read->chunk;
    struct cg_disk *disk = chunk->copyset->store->disk;
    uint32_t length = read->count * CG_BLOCK_SIZE;
    while (read->filled < length) {
        uint32_t piece;
        uint64_t offset = next_piece(read, &piece);
        read->iov = (struct iovec){read->data + read->filled, piece};
        if (disk->ops->read_cached(disk, chunk->file->handle, &read->iov, 1, offset) !=
            (int64_t)piece) {
            read->file = cg_chunk_file_ref(chunk->file);
            if (read->filled + piece == length) {
                submit(read);
            } else {
                submit_together(read, read->file->handle);
            }
            return true;
        }
        read->filled += piece;
    }
    read_backlog(read);
    return false;
}

// ---- Long reads (decision 117)

// Returns true if the read's buffer was replaced by one that was read ahead. `*waits`: the disk is
// still filling it.
static bool take_read_ahead(struct cg_block_read *read, bool *waits) {
    struct cg_block_range range = unread(read);
    struct cg_file_read *pending;
    // The blocks of the backlog are bound for the present buffer.
    bool may_replace = read->buffer != NULL && read->gather == NULL;
    struct cg_buffer *buffer = may_replace ? cg_read_ahead_take(&range, &pending) : NULL;
    if (buffer == NULL) {
        return false;
    }
    cg_buffer_unref(*read->buffer);
    *read->buffer = buffer;
    read->data = buffer->data;
    *waits = pending != NULL;
    if (*waits) {
        cg_file_read_redirect(pending, pieces_done, read);
    }
    return true;
}

static bool read_long(struct cg_block_read *read) {
    struct cg_chunk *chunk = read->chunk;
    struct cg_block_range range = unread(read);
    struct cg_read_route route = cg_read_route_choose(&range);
    // Opening the direct handle may make the chunk give up its file.
    struct cg_chunk_file *file = cg_chunk_file_ref(chunk->file);
    int handle = route.direct ? cg_direct_read_handle(chunk, file) : -1;
    bool waits = true;
    bool taken = take_read_ahead(read, &waits);
    if (!taken && handle < 0) {
        cg_chunk_file_unref(chunk->copyset->store, file);
        return read_through_cache(read);
    }
    read->file = file;
    read->direct = true;
    if (!taken) {
        submit_together(read, handle);
    }
    // A stream enters a chunk at its beginning.
    if (handle >= 0 && read->buffer != NULL && (route.sequential || read->first == 0)) {
        cg_read_ahead(&range, route.sequential, file, handle);
    }
    if (!waits) {
        file_was_read(read);
    }
    return waits;
}

// ---- The beginning

static void open_failed(struct cg_block_read *read, int error) {
    struct cg_chunk *chunk = read->chunk;
    switch (cg_store_fault(chunk->copyset->store, CG_CALL_OPEN, error, "opening a chunk")) {
    case CG_FAULT_FATAL:
        finish(read, CG_STATUS(DISK_FAIL));
        break;
    case CG_FAULT_UNREADABLE:
        cg_damage_unreadable(chunk->copyset, chunk->id, chunk->file_id,
                             cg_cell(find(read, read->first).region, read->first));
        finish(read, CG_STATUS(CRC_FAIL));
        break;
    default:
        finish(read, CG_STATUS(OVERLOAD));
        break;
    }
}

static bool read_file(struct cg_block_read *read) {
    struct cg_chunk *chunk = read->chunk;
    struct cg_store *store = chunk->copyset->store;
    int result = cg_chunk_open(chunk, false);
    if (result != 0) {
        open_failed(read, result);
        return false;
    }
    // Through the page cache, a read that writes keep overtaking waits for the disk only once more.
    bool is_long = cg_read_is_long(store, read->count) && read->attempts == 0 &&
                   (uintptr_t)read->data % CG_BLOCK_SIZE == 0;
    return is_long ? read_long(read) : read_through_cache(read);
}

static bool attempt(struct cg_block_read *read) {
    struct cg_chunk *chunk = read->chunk;
    read->changes = chunk->changes;
    read->file_stamp = chunk->slot->file_stamp;
    read->filled = 0;
    read->unreadable = 0;
    read->direct = false;
    struct cg_block_range range = unread(read);
    if (!chunk->exists || !cg_range_has_data(&range)) {
        filled(read);
        return false;
    }
    int logged = prepare_gather(read);
    if (logged < 0) {
        finish(read, CG_STATUS(OVERLOAD));
    } else if ((uint32_t)logged == read->count) {
        read_backlog(read);
    } else {
        return read_file(read);
    }
    return false;
}

static bool start(struct cg_block_read *read, struct cg_buffer **buffer) {
    assert(read->chunk->refs > 0 && read->chunk->state == CG_CHUNK_READY && read->count > 0);
    read->attempts = 0;
    read->raced = false;
    read->file = NULL;
    read->gather = NULL;
    read->buffer = buffer;
    return attempt(read);
}

bool cg_block_read_start(struct cg_block_read *read) {
    return start(read, NULL);
}

bool cg_block_read_stream(struct cg_block_read *read, struct cg_buffer **buffer) {
    assert(read->data == (*buffer)->data);
    return start(read, buffer);
}
