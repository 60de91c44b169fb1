// SPDX-License-Identifier: BSD-3-Clause
//
// The step in which a piece of an entry gets into a chunk file. Each step ends in op->stepped,
// perhaps inside. The file is the operation's own reference from its first step on: the chunk's
// descriptor may be closed whenever another chunk is opened.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "chunkserver/ops/state.h"

// Writes up to this length go straight to the page cache: that is cheaper than a hop to a thread
// and back. If they take long since the kernel makes writers wait for the disk, the threads do them
// for a while. Where programs wait for a processor a write may take as long, and threads would make
// it worse.
#define INLINE_MAX      16384U
#define WRITE_PIECE     16384U // bytes of a call when longer ones are written: see write_call
#define SLOW_WRITE_NS   (2 * CG_NS_PER_MS)
#define SLOW_FOR_NS     (50 * CG_NS_PER_MS)
#define DOUBT_FOR_NS    (1 * CG_NS_PER_S)
#define WRITEBACK_FROM  65536U     // bytes: writes this long are taken for sequential
#define WRITEBACK_EVERY (4U << 20) // bytes of a chunk

struct writeback {
    struct cg_file_op op;
    struct cg_store *store;
    struct cg_chunk_file *file;
};

static void writeback_done(struct cg_file_op *op) {
    struct writeback *writeback = CG_CONTAINER_OF(op, struct writeback, op);
    struct cg_store *store = writeback->store;
    cg_chunk_file_unref(store, writeback->file);
    store->file_ops--;
    if (op->result < 0) {
        (void)cg_store_fault(store, CG_CALL_SYNC, op->result, "writing back a chunk");
    }
    free(writeback);
}

// Under sequential load the disk starts early on what a checkpoint would otherwise find all at
// once.
static void start_writeback(const struct cg_op *op, uint32_t length) {
    struct cg_store *store = op->store;
    struct cg_chunk *chunk = op->chunk;
    chunk->unsynced += length;
    if (length < WRITEBACK_FROM || chunk->unsynced < WRITEBACK_EVERY) {
        return;
    }
    chunk->unsynced = 0;
    struct writeback *writeback = malloc(sizeof(*writeback));
    if (writeback == NULL) {
        return; // the checkpoint's sync does it all
    }
    *writeback = (struct writeback){
        .op = {.opcode = CG_FILE_SYNC_RANGE,
               .fd = op->file->handle,
               .offset = CG_CHUNK_DATA_OFFSET,
               .length = store->format.chunk_size,
               .done = writeback_done},
        .store = store,
        .file = cg_chunk_file_ref(op->file),
    };
    store->file_ops++;
    store->disk->ops->submit(store->disk, &writeback->op);
}

// ---- Writing

// What the present step writes: `data` NULL stands for zeros.
struct piece {
    const uint8_t *data;
    uint32_t offset; // in the chunk
    uint32_t length;
};

static struct cg_step_run next_run(const struct cg_op *op, const struct piece *piece) {
    return cg_step_run_at(op, piece->offset + op->apply_done, piece->length - op->apply_done);
}

// Where the log lost a block of the entry, the chunk file may have it from before the start: then
// it is written as it is there. Otherwise it is bad. Only the digest can tell, because another
// version of the block may have the same checksum.
static void fill_from_file(struct cg_op *op, const struct piece *piece) {
    const struct cg_log_entry *logged = op->logged_entry;
    uint8_t *filled[CG_WAL_PAYLOAD_BLOCKS_MAX];
    uint32_t count = 0, unreadable = 0;
    for (uint32_t at = 0; at < piece->length; at += CG_BLOCK_SIZE) {
        uint8_t *block = logged->buffer->data + (piece->data + at - logged->buffer->data);
        size_t number = (size_t)(block - logged->payload) / CG_BLOCK_SIZE;
        if (cg_crc32c(0, block, CG_BLOCK_SIZE) != logged->block_crcs[number]) {
            filled[count++] = block;
            (void)cg_read_around(op->store->disk, op->file->handle, block, CG_BLOCK_SIZE,
                                 cg_step_run_at(op, piece->offset + at, CG_BLOCK_SIZE).offset,
                                 &unreadable);
        }
    }
    bool right = cg_wal_digest(0, logged->payload, logged->payload_length) == logged->digest;
    while (!right && count > 0) {
        cg_fill_unreadable(filled[--count], CG_BLOCK_SIZE);
    }
}

static void report_lost(struct cg_op *op, const struct piece *piece) {
    const struct cg_log_entry *logged = op->logged_entry;
    for (uint32_t at = 0; at < piece->length; at += CG_BLOCK_SIZE) {
        const uint8_t *block = piece->data + at;
        size_t number = (size_t)(block - logged->payload) / CG_BLOCK_SIZE;
        uint32_t cell;
        if (cg_crc32c(0, block, CG_BLOCK_SIZE) != logged->block_crcs[number] &&
            cg_step_cell(op, (piece->offset + at) / CG_BLOCK_SIZE, &cell)) {
            cg_damage_found(op->chunk->copyset, op->chunk->id, op->change.file_id, cell,
                            "its data was lost from the log");
        }
    }
}

static void write_pieces(struct cg_op *op);

static void write_done(struct cg_file_op *file_op) {
    struct cg_op *op = CG_CONTAINER_OF(file_op, struct cg_op, file_op);
    if (op->direct) {
        cg_direct_write_end(op->chunk, (uint32_t)op->file_iov.iov_len);
    } else {
        cg_cached_write_end(op->chunk);
    }
    if (file_op->result < 0 && file_op->result != -EINTR && file_op->result != -EAGAIN) {
        op->stepped(op, (int)-file_op->result, "writing a chunk");
        return;
    }
    op->apply_done += file_op->result > 0 ? (uint32_t)file_op->result : 0;
    write_pieces(op);
}

static struct piece piece_of(const struct cg_op *op) {
    const struct cg_chunk_op *change = &op->change;
    const uint8_t *payload = op->logged_entry->payload;
    if (change->type == CG_ENTRY_WRITE) {
        return (struct piece){payload, change->offset, change->length};
    }
    if (op->apply_step == 0) {
        return (struct piece){NULL, change->offset, change->length};
    }
    if (op->apply_step == 1) {
        return (struct piece){payload, change->offset - CG_BLOCK_SIZE, CG_BLOCK_SIZE};
    }
    return (struct piece){payload + op->payload_length - CG_BLOCK_SIZE,
                          change->offset + change->length, CG_BLOCK_SIZE};
}

static void note_piece(struct cg_op *op, const struct piece *piece) {
    uint32_t first = piece->offset / CG_BLOCK_SIZE;
    uint32_t count = piece->length / CG_BLOCK_SIZE;
    if (piece->data == NULL) {
        static const uint32_t zeros = CG_ZERO_BLOCK_CRC;
        for (uint32_t i = 0; i < count; i++) {
            cg_step_note_written(op, first + i, 1, &zeros);
        }
        return;
    }
    const struct cg_log_entry *logged = op->logged_entry;
    cg_step_note_written(op, first, count,
                         logged->block_crcs +
                             (size_t)(piece->data - logged->payload) / CG_BLOCK_SIZE);
    if (logged->damaged) {
        report_lost(op, piece);
    }
}

// On a pool thread. In pieces: the kernel makes its page-cache folios as large as the write, and
// ext4 walks a whole folio for each small write into it later.
static void write_call(struct cg_file_op *file_op) {
    struct cg_op *op = CG_CONTAINER_OF(file_op, struct cg_op, file_op);
    struct cg_disk *disk = op->store->disk;
    const uint8_t *data = op->file_iov.iov_base;
    uint64_t done = 0;
    while (done < op->file_iov.iov_len) {
        uint64_t rest = op->file_iov.iov_len - done;
        int64_t written =
            disk->ops->write(disk, op->file->handle, data + done,
                             rest < WRITE_PIECE ? rest : WRITE_PIECE, file_op->offset + done);
        if (written <= 0) {
            file_op->result = done > 0 ? (int64_t)done : written;
            return;
        }
        done += (uint64_t)written;
    }
    file_op->result = (int64_t)done;
}

// False: the run has to go through the page cache.
static bool write_direct(struct cg_op *op, const struct piece *piece,
                         const struct cg_step_run *run) {
    struct cg_store *store = op->store;
    const uint8_t *data = piece->data + op->apply_done;
    enum cg_route route =
        cg_step_is_whole_write(op, run) ? op->route : cg_step_route(op, data, run);
    if (route != CG_ROUTE_DIRECT) {
        return false;
    }
    int handle = cg_direct_write_begin(op->chunk, op->file, run->length);
    if (handle < 0) {
        return false;
    }
    op->direct = true;
    // It is only read from.
    op->file_iov = (struct iovec){(void *)(uintptr_t)data, run->length};
    op->file_op = (struct cg_file_op){
        .opcode = CG_FILE_WRITE,
        .fd = handle,
        .iov = &op->file_iov,
        .iovcnt = 1,
        .offset = run->offset,
        .done = write_done,
    };
    store->disk->ops->submit(store->disk, &op->file_op);
    return true;
}

// Writes the run on a pool thread.
static void write_on_pool(struct cg_op *op, const struct piece *piece,
                          const struct cg_step_run *run) {
    struct cg_store *store = op->store;
    uint32_t rest = run->length;
    op->file_op = (struct cg_file_op){
        .opcode = CG_FILE_WRITE_BUFFERED,
        .iov = &op->file_iov,
        .iovcnt = 1,
        .offset = run->offset,
        .done = write_done,
    };
    if (piece->data != NULL) {
        // It is only read from.
        op->file_iov = (struct iovec){(void *)(uintptr_t)(piece->data + op->apply_done), rest};
        if (rest > WRITE_PIECE) {
            op->file_op.opcode = CG_FILE_CALL;
            op->file_op.call = write_call;
        }
    } else if (rest < CG_ZERO_PIECE) {
        op->file_iov = (struct iovec){store->ops->zeros, rest};
    } else {
        op->file_op.iov = store->ops->zero_iov;
        op->file_op.iovcnt = (int)(rest / CG_ZERO_PIECE);
    }
    op->file_op.fd = op->file->handle;
    store->disk->ops->submit(store->disk, &op->file_op);
}

static bool is_sparse(const struct cg_op *op) {
    return (op->change.flags & CG_ENTRY_SPARSE) != 0;
}

static void zeroed(struct cg_file_op *file_op) {
    struct cg_op *op = CG_CONTAINER_OF(file_op, struct cg_op, file_op);
    if (file_op->result == -EOPNOTSUPP || file_op->result == -ENOSYS) {
        if (is_sparse(op)) {
            op->change.flags &= ~(uint32_t)CG_ENTRY_SPARSE; // they take space then
        } else {
            op->store->ops->writes_zeroes = true;
        }
    } else if (file_op->result < 0) {
        op->stepped(op, (int)-file_op->result, "zeroing a part of a chunk");
        return;
    } else {
        op->apply_done += (uint32_t)file_op->length;
    }
    write_pieces(op);
}

// A hole does not make the file longer, and what is behind its end would count as lost. The caller
// may write through the page cache.
static int64_t reach_end(const struct cg_op *op, const struct cg_step_run *run) {
    const struct cg_store *store = op->store;
    if (run->offset < cg_region_offset(store->format.chunk_size, 1, 0)) {
        return 0; // a chunk file has its first region from its creation on
    }
    return store->disk->ops->write(store->disk, op->file->handle, store->ops->zeros, CG_BLOCK_SIZE,
                                   run->offset + run->length - CG_BLOCK_SIZE);
}

#define ZERO_RANGE 16 // FALLOC_FL_ZERO_RANGE

// The file system notes that the blocks are zeros, and keeps them allocated unless they are sparse.
static void zero_on_pool(struct cg_op *op, const struct cg_step_run *run) {
    int64_t written = is_sparse(op) ? reach_end(op, run) : 0;
    cg_cached_write_end(op->chunk);
    if (written < 0) {
        op->stepped(op, (int)-written, "zeroing a part of a chunk");
        return;
    }
    op->file_op = (struct cg_file_op){
        .opcode = CG_FILE_FALLOCATE,
        .fd = op->file->handle,
        .mode = is_sparse(op) ? CG_PUNCH_HOLE : ZERO_RANGE,
        .offset = run->offset,
        .length = run->length,
        .done = zeroed,
    };
    op->store->disk->ops->submit(op->store->disk, &op->file_op);
}

// True if the whole run is written, or op was ended by a failure (*failed). Otherwise it may still
// be written through the page cache.
static bool write_inline(struct cg_op *op, const struct piece *piece, const struct cg_step_run *run,
                         bool *failed) {
    struct cg_store *store = op->store;
    struct cg_ops *ops = store->ops;
    uint64_t before = cg_reactor_clock(store->reactor);
    bool doubted = before < ops->doubt_until_ns;
    uint64_t sleeps = doubted ? cg_reactor_sleeps(store->reactor) : 0;
    int64_t written = store->disk->ops->write(
        store->disk, op->file->handle, piece->data + op->apply_done, run->length, run->offset);
    uint64_t after = cg_reactor_clock(store->reactor);
    if (after - before > SLOW_WRITE_NS) {
        ops->doubt_until_ns = after + DOUBT_FOR_NS;
        if (doubted && cg_reactor_sleeps(store->reactor) != sleeps) {
            ops->slow_until_ns = after + SLOW_FOR_NS;
        }
    }
    *failed = written < 0 && written != -EINTR;
    bool whole = written == (int64_t)run->length;
    if (*failed || whole) {
        cg_cached_write_end(op->chunk);
    }
    if (*failed) {
        op->stepped(op, (int)-written, "writing a chunk");
        return true;
    }
    op->apply_done += written > 0 ? (uint32_t)written : 0;
    return whole;
}

// The first entry in the log's order that writes into the operation's chunk. It may wait for a
// descriptor, or for its blocks, while a later one makes the file.
static const struct cg_chunk_op *first_writer(const struct cg_op *op) {
    CG_LIST_FOREACH (node, &op->chunk->copyset->unapplied) {
        const struct cg_op *other = CG_CONTAINER_OF(node, struct cg_op, unapplied);
        const struct cg_chunk_op *change = &other->change;
        if (other->chunk == op->chunk &&
            (other->payload_length > 0 ||
             ((change->flags & CG_ENTRY_KEEP) && change->length > 0))) {
            return change;
        }
    }
    return &op->change;
}

static int create_file(const struct cg_op *op) {
    struct cg_chunk *chunk = op->chunk;
    int result = cg_chunk_open_to_write(chunk);
    if (result == 0 && !chunk->exists) {
        const struct cg_chunk_op *change = first_writer(op);
        cg_chunk_created(chunk);
        cg_versions_born(&chunk->versions, change->sn, change->snapshot);
        cg_space_file_made(chunk->copyset->store);
    }
    return result;
}

// The payload bypassed the log, and is where it belongs.
static bool is_home(const struct cg_op *op, const struct piece *piece) {
    if (op->logged_entry->home_offset == 0 || op->logged_entry->damaged ||
        op->index <= op->chunk->copyset->homeless_end) {
        return false;
    }
    struct cg_step_run run = cg_step_run_at(op, piece->offset, piece->length);
    return (run.place == CG_VERSION_PRESENT || run.place == CG_VERSION_NEXT) &&
           run.length == piece->length && run.offset == op->logged_entry->home_offset;
}

// True: the run is on its way, or op was ended.
static bool write_run(struct cg_op *op, const struct piece *piece, const struct cg_step_run *run) {
    struct cg_ops *ops = op->store->ops;
    if (run->place == CG_VERSION_FULL) {
        op->stepped(op, EAGAIN, "preserving a block for a snapshot: too many versions");
        return true;
    }
    if (run->place == CG_VERSION_GONE) {
        op->apply_done += run->length;
        return false;
    }
    if (piece->data != NULL && write_direct(op, piece, run)) {
        return true;
    }
    op->direct = false;
    op->cached = true;
    if (!cg_cached_write_begin(op->chunk, &op->write)) {
        return true;
    }
    if (piece->data == NULL && (!ops->writes_zeroes || is_sparse(op))) {
        zero_on_pool(op, run);
        return true;
    }
    bool on_pool = piece->data == NULL || run->length > INLINE_MAX;
    if (!on_pool && ops->slow_until_ns != 0) {
        on_pool = cg_reactor_now(op->store->reactor) < ops->slow_until_ns;
        ops->slow_until_ns = on_pool ? ops->slow_until_ns : 0;
    }
    bool failed = false;
    if (!on_pool && write_inline(op, piece, run, &failed)) {
        return failed;
    }
    struct cg_step_run rest = next_run(op, piece); // it may be shorter now
    write_on_pool(op, piece, &rest);
    return true;
}

static void admitted(struct cg_cached_write *write) {
    write_pieces(CG_CONTAINER_OF(write, struct cg_op, write));
}

static void write_pieces(struct cg_op *op) {
    struct piece piece = piece_of(op);
    bool written = piece.data != NULL || op->store->ops->writes_zeroes;
    while (op->apply_done < piece.length) {
        struct cg_step_run run = next_run(op, &piece);
        if (write_run(op, &piece, &run)) {
            return;
        }
    }
    note_piece(op, &piece);
    cg_chunk_mark_unsynced(op->chunk, piece.offset / CG_BLOCK_SIZE, piece.length / CG_BLOCK_SIZE,
                           op->cached);
    if (written && !op->direct) {
        start_writeback(op, piece.length);
    }
    op->stepped(op, 0, NULL);
}

void cg_step_write(struct cg_op *op) {
    if (op->file == NULL) {
        int result = create_file(op);
        if (result != 0) {
            op->stepped(op, -result, "creating a chunk");
            return;
        }
        op->file = cg_chunk_file_ref(op->chunk->file);
    }
    if (!cg_step_can_note(op)) {
        op->stepped(op, ENOMEM, "recording the blocks that a snapshot needs");
        return;
    }
    op->write = (struct cg_cached_write){.go_on = admitted};
    op->cached = false;
    struct piece piece = piece_of(op);
    cg_step_drop_backlog(op, piece.offset, piece.length);
    if (piece.data != NULL && op->logged_entry->damaged) {
        fill_from_file(op, &piece);
    }
    if (is_home(op, &piece)) {
        note_piece(op, &piece);
        op->stepped(op, 0, NULL);
        return;
    }
    write_pieces(op);
}
