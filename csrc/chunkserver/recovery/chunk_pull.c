// SPDX-License-Identifier: BSD-3-Clause
//
// One chunk copied from another replica: windows of blocks in parallel, each checked and written
// on a pool thread; then the metadata, the sync, and the new file takes the old one's place. The
// metadata says the index that the chunk had before the first block was read: what came later is
// applied again.
#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/log.h"
#include "chunkserver/recovery/state.h"

#define NO_MEMORY_NS (20 * CG_NS_PER_MS)

static void advance(struct cg_chunk_pull *pull);
static void ask(struct cg_pull_piece *piece);

int cg_chunk_pull_init(struct cg_chunk_pull *pull, struct cg_recovery *recovery) {
    memset(pull, 0, sizeof(*pull));
    pull->recovery = recovery;
    for (unsigned i = 0; i < CG_PULL_PIECES; i++) {
        pull->piece[i].pull = pull;
    }
    return cg_new_file_init(&pull->file, recovery->store->disk);
}

void cg_chunk_pull_free(struct cg_chunk_pull *pull) {
    cg_versions_free(&pull->versions);
    cg_new_file_free(&pull->file);
}

// ---- The end

static void ended(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    pull->active = false;
    struct cg_recovery *recovery = pull->recovery;
    pull->done(pull, pull->status);
    cg_recovery_ended(recovery);
}

static void abandon_call(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    cg_new_file_abandon(&pull->file);
    op->result = 0;
}

static void submit(struct cg_chunk_pull *pull, void (*call)(struct cg_file_op *op),
                   void (*done)(struct cg_file_op *op)) {
    struct cg_disk *disk = pull->recovery->store->disk;
    pull->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = call, .done = done};
    disk->ops->submit(disk, &pull->op);
}

static void fail(struct cg_chunk_pull *pull, int status) {
    if (pull->status == 0) {
        pull->status = status;
    }
    pull->stopping = true;
}

// An error of our own disk. Full is no reason to retire it.
static void fail_disk(struct cg_chunk_pull *pull, int status, const char *what) {
    struct cg_store *store = pull->recovery->store;
    (void)cg_store_fault(store, CG_CALL_WRITE, status, what);
    fail(pull, cg_disk_no_space(status) ? -ENOSPC : status);
}

// ---- Finishing

static void finish_call(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    struct cg_chunk_header header = {
        .sequence = pull->sequence,
        .group = pull->copyset->group,
        .chunk_id = pull->info.id,
        .file_id = pull->info.file_id,
        .place = pull->info.place,
        .sn = pull->info.sn,
        .applied_index = pull->info.applied_index,
        .complete = pull->complete,
        .chunk_size = pull->recovery->store->format.chunk_size,
    };
    op->result =
        cg_new_file_finish(&pull->file, &header, pull->allocated, pull->crc, &pull->versions);
}

static void finished(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    if (op->result != 0) {
        fail_disk(pull, (int)op->result, "writing a copied chunk");
        advance(pull);
        return;
    }
    pull->file.temporary[0] = '\0';
    pull->status = 0; // even if it was to be cancelled: it is in its place, the caller goes on
    pull->recovery->stats.received_chunks++;
    if (!cg_versions_empty(&pull->versions)) {
        cg_chunks_note_snapshots(pull->recovery->store);
    }
    uint32_t blocks = pull->recovery->store->format.chunk_size / CG_BLOCK_SIZE;
    for (uint32_t block = 0; pull->damaged > 0 && block < blocks; block++) {
        if (cg_blockmap_test(pull->bad, block)) {
            cg_damage_found(pull->copyset, pull->info.id, pull->info.file_id,
                            cg_cell(cg_versions_region(&pull->versions, block), block),
                            "it was already bad on the source replica");
        }
    }
    ended(op);
}

// ---- Pieces

// How many of the blocks received, from `i` on, go to one place, or nowhere.
static uint32_t run_of(const struct cg_pull_piece *piece, uint32_t i) {
    uint32_t run = 1;
    while (i + run < piece->count && (piece->got.mask >> (i + run) & 1U) &&
           piece->region[i + run] == piece->region[i]) {
        run++;
    }
    return run;
}

static void check_and_write_call(struct cg_file_op *op) {
    struct cg_pull_piece *piece = CG_CONTAINER_OF(op, struct cg_pull_piece, op);
    const uint8_t *data = piece->buffer->data; // the blocks received, one after the other
    op->result = 0;
    for (uint32_t i = 0; i < piece->count && op->result == 0;) {
        if (!(piece->got.mask >> i & 1U)) {
            i++;
            continue;
        }
        uint32_t run = run_of(piece, i);
        for (uint32_t at = 0; at < run && !piece->accept_damaged; at++) {
            if (cg_crc32c(0, data + (size_t)at * CG_BLOCK_SIZE, CG_BLOCK_SIZE) !=
                piece->got.crc[i + at]) {
                op->result = -EBADMSG;
                return;
            }
        }
        if (piece->region[i] < CG_REGIONS_MAX) {
            op->result = cg_new_file_write(&piece->pull->file, piece->region[i], piece->first + i,
                                           run, data);
        }
        data += (size_t)run * CG_BLOCK_SIZE;
        i += run;
    }
}

// The window's next round. First come the blocks, then which versions they have, then the older
// ones, number by number. In this order: what is applied again finds the version that it went to,
// and writes it anew; if it came to a newer content than the table knows of, that would be kept for
// a snapshot. False: it is over.
static bool next_round(struct cg_pull_piece *piece) {
    struct cg_chunk_pull *pull = piece->pull;
    uint32_t count = piece->end - piece->begin;
    if (!piece->versioned) {
        return false;
    }
    piece->first = piece->begin;
    piece->count = count;
    if (!piece->table_known) {
        piece->versions = true;
        return true;
    }
    piece->snapshot = cg_versions_next_old(&pull->versions, piece->begin, count, piece->snapshot);
    return piece->snapshot != 0;
}

static void piece_over(struct cg_pull_piece *piece) {
    cg_buffer_unref(piece->buffer);
    piece->buffer = NULL;
    if (piece->pull->stopping || (piece->first == piece->end && !next_round(piece))) {
        piece->busy = false;
        piece->pull->busy--;
        advance(piece->pull);
    } else {
        ask(piece);
    }
}

static void note_blocks(const struct cg_pull_piece *piece) {
    struct cg_chunk_pull *pull = piece->pull;
    for (uint32_t i = 0; i < piece->count; i++) {
        uint32_t block = piece->first + i;
        bool there = (piece->got.mask >> i & 1U) != 0;
        struct cg_version *old =
            piece->snapshot != 0 ? cg_versions_old(&pull->versions, block, piece->snapshot) : NULL;
        if (old != NULL) {
            old->hole = !there;
            old->crc = piece->got.crc[i];
        } else if (there && piece->snapshot == 0) {
            cg_blockmap_set(pull->allocated, block, 1);
            pull->crc[block] = piece->got.crc[i];
        }
    }
}

static void written(struct cg_file_op *op) {
    struct cg_pull_piece *piece = CG_CONTAINER_OF(op, struct cg_pull_piece, op);
    struct cg_chunk_pull *pull = piece->pull;
    if (op->result == -EBADMSG) {
        fail(pull, -EBADMSG); // damaged on its way
    } else if (op->result != 0) {
        fail_disk(pull, (int)op->result, "writing a copied chunk");
    } else {
        note_blocks(piece);
        pull->recovery->stats.received_bytes +=
            (uint64_t)__builtin_popcountll(piece->got.mask) * CG_BLOCK_SIZE;
        piece->first += piece->count;
        piece->count =
            piece->end - piece->first < piece->count ? piece->end - piece->first : piece->count;
        piece->damaged = 0;
        piece->accept_damaged = false;
    }
    piece_over(piece);
}

static void write_piece(struct cg_pull_piece *piece) {
    // Not on the pool's thread: other windows make the table longer meanwhile.
    const struct cg_versions *versions = &piece->pull->versions;
    for (uint32_t i = 0; i < piece->count; i++) {
        uint32_t block = piece->first + i;
        const struct cg_version *old =
            piece->snapshot != 0 ? cg_versions_old(versions, block, piece->snapshot) : NULL;
        piece->region[i] = piece->snapshot == 0 ? 0 : old != NULL ? old->region : CG_REGIONS_MAX;
    }
    struct cg_disk *disk = piece->pull->recovery->store->disk;
    piece->op =
        (struct cg_file_op){.opcode = CG_FILE_CALL, .call = check_and_write_call, .done = written};
    disk->ops->submit(disk, &piece->op);
}

static void wait_and_ask(struct cg_pull_piece *piece, uint64_t wait_ns) {
    struct cg_reactor *reactor = piece->pull->recovery->store->reactor;
    if (cg_timer_arm(reactor, &piece->timer, cg_reactor_now(reactor) + wait_ns) != 0) {
        fail(piece->pull, -ENOMEM);
        piece_over(piece);
    }
}

// The source's copy of one block is bad. It repairs it if anybody has it: some time is given to
// that, unless it has just started: what power loss tore is written again by the log, here as
// there. Then the block is bad here, too: with the checksum that it should have, so that nobody
// takes it for good.
static void take_damaged(struct cg_pull_piece *piece) {
    struct cg_chunk_pull *pull = piece->pull;
    if (!piece->call.reply.torn && ++piece->damaged <= CG_PULL_DAMAGED_MAX) {
        cg_buffer_unref(piece->buffer);
        piece->buffer = NULL;
        wait_and_ask(piece, CG_SNAPSHOT_RETRY_NS);
        return;
    }
    uint8_t *block = piece->buffer->data;
    memset(block, 0, CG_BLOCK_SIZE);
    if (piece->got.crc[0] == CG_ZERO_BLOCK_CRC) {
        block[0] = 1;
    }
    piece->accept_damaged = true;
    if (piece->snapshot == 0) {
        cg_blockmap_set(pull->bad, piece->first, 1);
        pull->damaged++;
    }
    write_piece(piece);
}

static void versions_came(struct cg_pull_piece *piece, int status) {
    struct cg_chunk_pull *pull = piece->pull;
    if (status == 0 && !pull->stopping) {
        status = cg_versions_add(&pull->versions, piece->begin, piece->end - piece->begin,
                                 piece->buffer->data, piece->call.received);
    }
    if (status != 0) {
        fail(pull, status);
    } else {
        cg_versions_compact(&pull->versions, piece->begin, piece->end - piece->begin);
    }
    piece->versions = false;
    piece->table_known = true;
    piece->first = piece->end;
    piece_over(piece);
}

static void piece_answered(struct cg_replica_call *call) {
    struct cg_pull_piece *piece = CG_CONTAINER_OF(call, struct cg_pull_piece, call);
    struct cg_chunk_pull *pull = piece->pull;
    uint32_t head = cg_blocks_head_size(piece->count);
    int status = call->status;
    bool damaged = false;
    if (status == 0) {
        cg_recovery_charge(pull->recovery, cg_pace_rest(call->received), pull->urgency);
        switch (call->reply.status) {
        case CG_REPLY(OK):
            break;
        case CG_REPLY(DAMAGED):
            damaged = true;
            break;
        case CG_REPLY(NO_CHUNK):
            status = -ENOENT;
            break;
        default:
            status = -EAGAIN;
            break;
        }
    }
    if (piece->versions) {
        versions_came(piece, damaged ? -EBADMSG : status);
        return;
    }
    if (status == 0 && !pull->stopping && damaged && piece->count > 1) {
        piece->count = 1; // one after the other: the others are good
        piece_over(piece);
        return;
    }
    if (status == 0 &&
        (call->received < head ||
         cg_blocks_head_decode(piece->head, piece->count, &piece->got) != 0 ||
         call->received !=
             head +
                 (damaged ? 0 : (uint32_t)__builtin_popcountll(piece->got.mask) * CG_BLOCK_SIZE))) {
        status = -EBADMSG;
    }
    piece->versioned = piece->versioned || (status == 0 && call->reply.versioned);
    if (status != 0 || pull->stopping) {
        fail(pull, status);
        piece_over(piece);
    } else if (damaged) {
        take_damaged(piece);
    } else {
        write_piece(piece);
    }
}

// Asks for the piece, once its time has come.
static void ask(struct cg_pull_piece *piece) {
    struct cg_chunk_pull *pull = piece->pull;
    struct cg_recovery *recovery = pull->recovery;
    uint64_t now = cg_reactor_now(recovery->store->reactor);
    uint64_t wait = cg_pace_pause(&recovery->pace, pull->urgency, now);
    if (wait > 0) {
        wait_and_ask(piece, wait);
        return;
    }
    size_t length = (size_t)piece->count * CG_BLOCK_SIZE;
    piece->buffer = cg_buffer_alloc(recovery->store->pool, length);
    if (piece->buffer == NULL) {
        wait_and_ask(piece, NO_MEMORY_NS);
        return;
    }
    cg_recovery_charge(recovery, CG_PACE_PIECE_BYTES, pull->urgency);
    piece->call.request = (copygate_CopyRequest){
        .has_copying = pull->copying != 0,
        .copying = pull->copying,
        .has_chunk_id = true,
        .chunk_id = pull->info.id,
        .has_first = true,
        .first = piece->first,
        .has_count = true,
        .count = piece->count,
        .has_index = true,
        .index = pull->min_index,
        .has_urgency = true,
        .urgency = pull->urgency,
        .has_snapshot = piece->snapshot != 0,
        .snapshot = piece->snapshot,
        .has_versions = piece->versions,
        .versions = piece->versions,
    };
    piece->call.iov[0] = (struct iovec){piece->head, cg_blocks_head_size(piece->count)};
    piece->call.iov[1] = (struct iovec){piece->buffer->data, length};
    piece->call.iovcnt = 2;
    if (piece->versions) {
        piece->call.iov[0] = piece->call.iov[1];
        piece->call.iovcnt = 1;
    }
    piece->call.done = piece_answered;
    cg_replica_ask(recovery, pull->copyset, pull->source, CG_REPLICA_BLOCKS, &piece->call);
}

static void timer_fired(struct cg_timer *timer) {
    struct cg_pull_piece *piece = CG_CONTAINER_OF(timer, struct cg_pull_piece, timer);
    if (piece->pull->stopping) {
        piece_over(piece);
    } else {
        ask(piece);
    }
}

// Takes the next windows, or ends.
static void advance(struct cg_chunk_pull *pull) {
    uint32_t blocks = pull->recovery->store->format.chunk_size / CG_BLOCK_SIZE;
    for (unsigned i = 0; i < CG_PULL_PIECES && !pull->stopping; i++) {
        struct cg_pull_piece *piece = &pull->piece[i];
        if (piece->busy) {
            continue;
        }
        uint32_t first = pull->info.versions
                             ? pull->next
                             : cg_pull_next_window(pull->info.allocated, pull->next, blocks);
        if (first == blocks) {
            pull->next = blocks;
            break;
        }
        pull->next = first + CG_ANSWER_BLOCKS_MAX < blocks ? first + CG_ANSWER_BLOCKS_MAX : blocks;
        piece->busy = true;
        piece->begin = first;
        piece->first = first;
        piece->end = pull->next;
        piece->versioned = pull->info.versions;
        piece->versions = false;
        piece->table_known = false;
        piece->snapshot = 0;
        piece->count = pull->next - first;
        piece->damaged = 0;
        piece->accept_damaged = false;
        piece->timer.fire = timer_fired;
        pull->busy++;
        ask(piece);
    }
    if (pull->busy > 0) {
        return;
    }
    if (pull->stopping) {
        submit(pull, abandon_call, ended);
    } else {
        submit(pull, finish_call, finished);
    }
}

// ---- The beginning

static void begin_call(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(pull->copyset, folder);
    op->result = cg_new_file_begin(&pull->file, folder, pull->info.id,
                                   pull->recovery->store->format.chunk_size);
}

static void begun(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    if (op->result < 0) {
        fail_disk(pull, (int)op->result, "creating a chunk");
    }
    advance(pull);
}

// For its metadata and its blocks, besides what is kept back.
static bool has_space(const struct cg_chunk_pull *pull) {
    struct cg_store *store = pull->recovery->store;
    uint32_t blocks = store->format.chunk_size / CG_BLOCK_SIZE;
    uint64_t needed = (uint64_t)cg_blockmap_count(pull->info.allocated, 0, blocks) * CG_BLOCK_SIZE;
    cg_space_look(store);
    return cg_space_room(store) >= CG_CHUNK_SLOT_ROOM + needed;
}

void cg_chunk_pull_start(struct cg_chunk_pull *pull) {
    assert(!pull->active && pull->done != NULL);
    pull->active = true;
    pull->stopping = false;
    pull->status = 0;
    pull->next = 0;
    pull->damaged = 0;
    cg_versions_free(&pull->versions);
    pull->versions.born = pull->info.born;
    memset(pull->allocated, 0, sizeof(pull->allocated));
    memset(pull->bad, 0, sizeof(pull->bad));
    memset(pull->crc, 0, sizeof(pull->crc));
    if (!has_space(pull)) {
        fail(pull, -ENOSPC);
        submit(pull, abandon_call, ended);
        return;
    }
    submit(pull, begin_call, begun);
}

void cg_chunk_pull_cancel(struct cg_chunk_pull *pull) {
    if (!pull->active) {
        return;
    }
    fail(pull, -ECANCELED);
    for (unsigned i = 0; i < CG_PULL_PIECES; i++) {
        struct cg_pull_piece *piece = &pull->piece[i];
        if (piece->busy && cg_timer_armed(&piece->timer)) {
            cg_timer_disarm(&piece->timer);
            piece_over(piece);
        } else if (piece->busy) {
            cg_replica_cancel(&piece->call);
        }
    }
}
