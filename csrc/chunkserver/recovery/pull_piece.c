// SPDX-License-Identifier: BSD-3-Clause
//
// One window of a chunk that is being copied: its present blocks, then their versions, then the
// older blocks that are not here. Each answer is checked and written on a pool thread.
#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/crc32c.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/recovery/state.h"

#define NO_MEMORY_NS (20 * CG_NS_PER_MS)

static void ask(struct cg_pull_piece *piece);

static uint64_t lowest_bits(uint32_t count) {
    return UINT64_MAX >> (64 - count);
}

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
        struct cg_chunk_pull *pull = piece->pull;
        uint8_t region = piece->region[i];
        if (region < CG_REGIONS_MAX) {
            op->result = pull->old != NULL
                             ? cg_old_file_write(pull->old, region, piece->first + i, run, data)
                             : cg_new_file_write(&pull->file, region, piece->first + i, run, data);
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
    piece->singly = false;
    if (!piece->table_known) {
        piece->versions = true;
        piece->wanted = lowest_bits(count);
        return true;
    }
    piece->snapshot = cg_versions_next_old(&pull->versions, piece->begin, count, piece->snapshot,
                                           piece->kept, &piece->wanted);
    return piece->snapshot != 0;
}

static void piece_over(struct cg_pull_piece *piece) {
    cg_buffer_unref(piece->buffer);
    piece->buffer = NULL;
    if (piece->pull->stopping || (piece->wanted == 0 && !next_round(piece))) {
        piece->busy = false;
        piece->pull->busy--;
        piece->done(piece->pull);
    } else {
        ask(piece);
    }
}

// The older version that the request asks of its block `i`, or NULL. A source before 0.7.0 sends
// the other blocks too.
static struct cg_version *wanted_old(const struct cg_pull_piece *piece, uint32_t i) {
    uint32_t block = piece->first + i;
    return piece->snapshot != 0 && (piece->wanted >> (block - piece->begin) & 1U)
               ? cg_versions_old(&piece->pull->versions, block, piece->snapshot)
               : NULL;
}

static uint64_t offset_of(const struct cg_pull_piece *piece, uint32_t i) {
    return cg_region_offset(piece->pull->recovery->store->format.chunk_size, piece->region[i],
                            piece->first + i);
}

static bool is_sparse(const struct cg_pull_piece *piece, uint32_t i) {
    return (piece->sparse >> i & 1U) && piece->region[i] < CG_REGIONS_MAX;
}

static void note_blocks(const struct cg_pull_piece *piece) {
    struct cg_chunk_pull *pull = piece->pull;
    for (uint32_t i = 0; i < piece->count; i++) {
        uint32_t block = piece->first + i;
        bool sparse = is_sparse(piece, i);
        bool there = sparse || (piece->got.mask >> i & 1U) != 0;
        uint32_t crc = sparse ? CG_ZERO_BLOCK_CRC : piece->got.crc[i];
        struct cg_version *old = wanted_old(piece, i);
        if (old != NULL) {
            old->hole = !there;
            old->crc = crc;
        } else if (there && piece->snapshot == 0) {
            cg_blockmap_set(pull->allocated, block, 1);
            pull->crc[block] = crc;
        } else if (piece->snapshot == 0) {
            cg_blockmap_clear(pull->allocated, block, 1);
        }
        if (sparse && offset_of(piece, i) >= pull->sparse_end) {
            pull->sparse_end = offset_of(piece, i) + CG_BLOCK_SIZE;
        }
    }
}

static void written(struct cg_file_op *op);

// Where holes cannot be made, trimmed blocks keep their space and read as zeros all the same.
// Sparse blocks are read from the file, so they need a new one.
static void punched(struct cg_file_op *op) {
    struct cg_pull_piece *piece = CG_CONTAINER_OF(op, struct cg_pull_piece, op);
    if (op->result == -EOPNOTSUPP || op->result == -ENOSYS) {
        op->result = 0;
        if (piece->sparse != 0) {
            cg_pull_fail(piece->pull, -EUCLEAN);
        }
    }
    written(op);
}

// The cell may have data here, and takes no space at the source.
static bool needs_hole(const struct cg_pull_piece *piece, uint32_t i) {
    bool trimmed = piece->snapshot == 0 && !(piece->got.mask >> i & 1U) &&
                   cg_blockmap_test(piece->pull->allocated, piece->first + i);
    return piece->pull->old != NULL && (trimmed || is_sparse(piece, i));
}

// Frees the next run of such cells. False: there is none.
static bool punch_next(struct cg_pull_piece *piece) {
    struct cg_chunk_pull *pull = piece->pull;
    struct cg_store *store = pull->recovery->store;
    uint32_t i = piece->punched;
    while (i < piece->count && !needs_hole(piece, i)) {
        i++;
    }
    uint32_t end = i;
    while (end < piece->count && needs_hole(piece, end) && piece->region[end] == piece->region[i]) {
        end++;
    }
    if (end == i) {
        return false;
    }
    piece->punched = end;
    piece->op = (struct cg_file_op){
        .opcode = CG_FILE_FALLOCATE,
        .fd = pull->old->handle,
        .mode = CG_PUNCH_HOLE,
        .offset = offset_of(piece, i),
        .length = (uint64_t)(end - i) * CG_BLOCK_SIZE,
        .done = punched,
    };
    store->disk->ops->submit(store->disk, &piece->op);
    return true;
}

static void written(struct cg_file_op *op) {
    struct cg_pull_piece *piece = CG_CONTAINER_OF(op, struct cg_pull_piece, op);
    struct cg_chunk_pull *pull = piece->pull;
    if (op->result == 0 && punch_next(piece)) {
        return;
    }
    if (op->result == -EBADMSG) {
        cg_pull_fail(pull, -EBADMSG); // damaged on its way
    } else if (op->result != 0) {
        cg_pull_fail_disk(pull, (int)op->result, "writing a copied chunk");
    } else {
        note_blocks(piece);
        uint32_t blocks = (uint32_t)__builtin_popcountll(piece->got.mask);
        pull->received += blocks;
        pull->recovery->stats.received_bytes += (uint64_t)blocks * CG_BLOCK_SIZE;
        piece->wanted &= ~lowest_bits(piece->first + piece->count - piece->begin);
        piece->damaged = 0;
        piece->accept_damaged = false;
    }
    piece_over(piece);
}

// The blocks of the answer that replace no data here.
static uint32_t new_blocks(const struct cg_pull_piece *piece) {
    const struct cg_chunk_pull *pull = piece->pull;
    uint32_t count = 0;
    for (uint32_t i = 0, block = piece->first; i < piece->count; i++, block++) {
        bool replaces = !piece->versioned && cg_blockmap_test(pull->allocated, block) &&
                        pull->crc[block] != CG_ZERO_BLOCK_CRC;
        count += (piece->got.mask >> i & 1U) && !replaces;
    }
    return count;
}

static void write_piece(struct cg_pull_piece *piece) {
    if (piece->pull->info.zeros > 0 && !cg_pull_has_room(piece->pull, new_blocks(piece))) {
        cg_pull_fail(piece->pull, -ENOSPC); // the check at the beginning has left the zeros out
        piece_over(piece);
        return;
    }
    piece->punched = 0;
    // Not on the pool's thread: other windows make the table longer meanwhile.
    const struct cg_versions *versions = &piece->pull->versions;
    for (uint32_t i = 0; i < piece->count; i++) {
        uint32_t block = piece->first + i;
        const struct cg_version *old = wanted_old(piece, i);
        piece->region[i] = piece->snapshot == 0 ? cg_versions_region(versions, block)
                           : old != NULL        ? old->region
                                                : CG_REGIONS_MAX;
    }
    struct cg_disk *disk = piece->pull->recovery->store->disk;
    piece->op =
        (struct cg_file_op){.opcode = CG_FILE_CALL, .call = check_and_write_call, .done = written};
    disk->ops->submit(disk, &piece->op);
}

static void wait_and_ask(struct cg_pull_piece *piece, uint64_t wait_ns) {
    struct cg_reactor *reactor = piece->pull->recovery->store->reactor;
    if (cg_timer_arm(reactor, &piece->timer, cg_reactor_now(reactor) + wait_ns) != 0) {
        cg_pull_fail(piece->pull, -ENOMEM);
        piece_over(piece);
    }
}

static void rescue_call(struct cg_file_op *op) {
    op->result = cg_pull_rescue(CG_CONTAINER_OF(op, struct cg_pull_piece, op));
}

// A block that is not rescued is bad here too. It keeps its checksum, so that no read accepts it.
static void rescued(struct cg_file_op *op) {
    struct cg_pull_piece *piece = CG_CONTAINER_OF(op, struct cg_pull_piece, op);
    struct cg_chunk_pull *pull = piece->pull;
    if (op->result < 0) {
        cg_pull_fail_disk(pull, (int)op->result, "keeping a replaced block");
        piece_over(piece);
        return;
    }
    if (op->result == 0) {
        uint8_t *block = piece->buffer->data;
        memset(block, 0, CG_BLOCK_SIZE);
        block[0] = piece->got.crc[0] == CG_ZERO_BLOCK_CRC;
        piece->accept_damaged = true;
        if (piece->snapshot == 0) {
            cg_blockmap_set(pull->bad, piece->first, 1);
            pull->damaged++;
        }
    }
    write_piece(piece);
}

// The source's copy of one block is bad. The source gets some time to repair it, unless it has just
// started: the log rewrites what a power loss tore, here as there.
static void take_damaged(struct cg_pull_piece *piece) {
    if (!piece->call.reply.torn && ++piece->damaged <= CG_PULL_DAMAGED_MAX) {
        cg_buffer_unref(piece->buffer);
        piece->buffer = NULL;
        wait_and_ask(piece, CG_SNAPSHOT_RETRY_NS);
        return;
    }
    struct cg_disk *disk = piece->pull->recovery->store->disk;
    piece->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = rescue_call, .done = rescued};
    disk->ops->submit(disk, &piece->op);
}

static void versions_came(struct cg_pull_piece *piece, int status) {
    struct cg_chunk_pull *pull = piece->pull;
    if (status == 0 && !pull->stopping) {
        status = cg_versions_add(&pull->versions, piece->begin, piece->end - piece->begin,
                                 piece->buffer->data, piece->call.received);
    }
    if (status != 0) {
        cg_pull_fail(pull, status);
    } else {
        cg_versions_compact(&pull->versions, piece->begin, piece->end - piece->begin);
    }
    piece->versions = false;
    piece->table_known = true;
    piece->wanted = 0;
    piece_over(piece);
}

static bool comes_with_versions(const struct cg_pull_piece *piece) {
    return piece->pull->old != NULL && piece->snapshot == 0;
}

// The source's record proves that a version is unchanged. Its checksum is only a further check.
static void note_kept(struct cg_pull_piece *piece, const struct cg_versions *theirs) {
    const struct cg_chunk_pull *pull = piece->pull;
    const copygate_CopyReply *reply = &piece->call.reply;
    assert(piece->first == piece->begin);
    for (uint32_t i = 0; reply->kept_count == piece->count && i < piece->count; i++) {
        uint32_t block = piece->first + i;
        uint32_t kept = CG_DEFECT(VERSION_SKIPPED) ? CG_UNCHANGED : reply->kept[i];
        if (cg_versions_match(&pull->versions, theirs, block, kept,
                              !cg_blockmap_test(pull->allocated, block), pull->crc[block]) &&
            !CG_DEFECT(VERSIONS_COPIED_AGAIN)) {
            piece->kept[i] = kept;
        }
    }
}

// Checks the head of an answer, and takes the versions that follow its blocks.
static int take_blocks(struct cg_pull_piece *piece, bool damaged) {
    struct cg_chunk_pull *pull = piece->pull;
    uint32_t head = cg_blocks_head_size(piece->count);
    if (piece->call.received < head ||
        cg_blocks_head_decode(piece->head, piece->count, &piece->got) != 0) {
        return -EBADMSG;
    }
    piece->sparse = piece->call.reply.sparse;
    if ((piece->sparse & piece->got.mask) != 0) {
        return -EBADMSG;
    }
    uint32_t length = piece->call.received - head;
    uint32_t data = damaged ? 0 : (uint32_t)__builtin_popcountll(piece->got.mask) * CG_BLOCK_SIZE;
    if (length < data || !comes_with_versions(piece)) {
        return length == data ? 0 : -EBADMSG;
    }
    struct cg_versions theirs = {.born = pull->versions.born};
    int result = cg_versions_add(&theirs, piece->first, piece->count, piece->buffer->data + data,
                                 length - data);
    if (result == 0) {
        note_kept(piece, &theirs);
        result = cg_versions_adopt(&pull->versions, &theirs, piece->first, piece->count,
                                   cg_pull_note_freed, pull);
    }
    cg_versions_free(&theirs);
    piece->table_known = true;
    return result == -E2BIG ? -EUCLEAN : result;
}

static void piece_answered(struct cg_replica_call *call) {
    struct cg_pull_piece *piece = CG_CONTAINER_OF(call, struct cg_pull_piece, call);
    struct cg_chunk_pull *pull = piece->pull;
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
    if (status == 0 && damaged && pull->old != NULL) {
        status = -EUCLEAN;
    }
    if (status == 0 && !pull->stopping && damaged && piece->count > 1) {
        piece->singly = true; // the others are good
        piece_over(piece);
        return;
    }
    if (status == 0 && !pull->stopping) {
        status = take_blocks(piece, damaged);
    }
    piece->versioned = piece->versioned || (status == 0 && call->reply.versioned);
    pull->versioned = pull->versioned || piece->versioned;
    if (status != 0 || pull->stopping) {
        cg_pull_fail(pull, status);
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
    uint32_t skipped = (uint32_t)__builtin_ctzll(piece->wanted);
    piece->first = piece->begin + skipped;
    piece->count = piece->singly ? 1 : 64 - (uint32_t)__builtin_clzll(piece->wanted) - skipped;
    bool with_versions = comes_with_versions(piece);
    size_t length = (size_t)piece->count * CG_BLOCK_SIZE * (with_versions ? 2 : 1);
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
        .has_with_versions = with_versions,
        .with_versions = with_versions,
        .has_since = pull->since != 0,
        .since = pull->since,
        .has_wanted = piece->snapshot != 0,
        .wanted = piece->wanted >> skipped,
        .has_sparse = true,
        .sparse = true,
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

void cg_pull_piece_start(struct cg_pull_piece *piece, uint32_t first, uint32_t end) {
    assert(!piece->busy && first < end);
    struct cg_chunk_pull *pull = piece->pull;
    piece->busy = true;
    piece->begin = first;
    piece->end = end;
    piece->versioned = pull->info.versions;
    piece->versions = false;
    piece->table_known = false;
    piece->snapshot = 0;
    piece->wanted = lowest_bits(end - first);
    piece->singly = false;
    memset(piece->kept, 0, sizeof(piece->kept));
    piece->damaged = 0;
    piece->accept_damaged = false;
    piece->timer.fire = timer_fired;
    pull->busy++;
    ask(piece);
}

void cg_pull_piece_cancel(struct cg_pull_piece *piece) {
    if (piece->busy && cg_timer_armed(&piece->timer)) {
        cg_timer_disarm(&piece->timer);
        piece_over(piece);
    } else if (piece->busy) {
        cg_replica_cancel(&piece->call);
    }
}
