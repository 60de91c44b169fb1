// SPDX-License-Identifier: BSD-3-Clause
//
// The chunks of a snapshot, one after the other in the order of their ids: copied if they are not
// here as the leader has them, deleted if it has none. Those that an earlier try copied and that
// have not changed since are not copied again.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/recovery/state.h"

static void walk(struct cg_snapshot_receive *receive);

static struct cg_store *store_of(const struct cg_snapshot_receive *receive) {
    return receive->recovery->store;
}

void cg_snapshot_submit(struct cg_snapshot_receive *receive, void (*call)(struct cg_file_op *op),
                        void (*done)(struct cg_file_op *op)) {
    struct cg_disk *disk = store_of(receive)->disk;
    receive->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = call, .done = done};
    disk->ops->submit(disk, &receive->op);
}

void cg_snapshot_ask(struct cg_snapshot_receive *receive, enum cg_replica_method method,
                     void (*done)(struct cg_replica_call *call)) {
    receive->call.request.has_copying = true;
    receive->call.request.copying = receive->copying;
    receive->call.done = done;
    cg_replica_ask(receive->recovery, receive->copyset, receive->source, method, &receive->call);
}

int cg_replica_status(const struct cg_replica_call *call) {
    if (call->status != 0) {
        return call->status;
    }
    switch (call->reply.status) {
    case CG_REPLY(OK):
        return 0;
    case CG_REPLY(UNKNOWN):
        return -ESTALE;
    case CG_REPLY(NOT_LEADER):
        return -EPERM;
    default:
        return -EAGAIN;
    }
}

void cg_snapshot_keep_known(struct cg_snapshot_receive *receive) {
    uint32_t rest = receive->known_count - receive->known_at;
    if (receive->fresh == NULL || receive->fresh_count == 0) {
        receive->fresh_count = 0;
        return;
    }
    uint32_t count = receive->fresh_count + rest;
    struct cg_snapshot_known *all = realloc(receive->fresh, count * sizeof(*all));
    if (all == NULL) {
        receive->fresh_count = 0; // they are copied again
        return;
    }
    if (rest > 0) {
        memcpy(all + receive->fresh_count, receive->known + receive->known_at, rest * sizeof(*all));
    }
    free(receive->known);
    receive->known = all;
    receive->known_count = count;
    receive->fresh = NULL;
    receive->fresh_count = 0;
}

// True if it was told to stop: it has ended then.
static bool stopped(struct cg_snapshot_receive *receive) {
    if (!cg_snapshot_stops(receive)) {
        return false;
    }
    receive->walked(receive, -ECANCELED, "stopped");
    return true;
}

// ---- A chunk

static int note_fresh(struct cg_snapshot_receive *receive, const struct cg_chunk_info *chunk,
                      uint64_t sequence) {
    // One that was written while it was copied may be a mixture; its index is above the state's, or
    // will be when it is compared.
    if (chunk->applied_index > receive->state.log.index) {
        return 0;
    }
    if ((receive->fresh_count & (receive->fresh_count - 1)) == 0) { // room for a power of two
        size_t room = receive->fresh_count != 0 ? (size_t)receive->fresh_count * 2 : 1;
        struct cg_snapshot_known *fresh = realloc(receive->fresh, room * sizeof(*fresh));
        if (fresh == NULL) {
            return -ENOMEM;
        }
        receive->fresh = fresh;
    }
    receive->fresh[receive->fresh_count++] =
        (struct cg_snapshot_known){chunk->id, chunk->applied_index, sequence};
    return 0;
}

static const struct cg_chunk_info *target_of(const struct cg_snapshot_receive *receive) {
    return &receive->walk.theirs[receive->walk.their_at - 1];
}

static void go_on(struct cg_snapshot_receive *receive) {
    if (!stopped(receive)) {
        walk(receive);
    }
}

// The chunk is here, with metadata of this sequence. `same`: another try need not look at it.
static void chunk_here(struct cg_snapshot_receive *receive, uint64_t sequence, bool same) {
    const struct cg_chunk_info *chunk = target_of(receive);
    if (cg_chunk_table_set(&receive->table, chunk->id, sequence) != 0 ||
        (same && note_fresh(receive, chunk, sequence) != 0)) {
        receive->walked(receive, -ENOMEM, "recording a chunk");
        return;
    }
    go_on(receive);
}

static void unlink_call(struct cg_file_op *op) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(op, struct cg_snapshot_receive, op);
    struct cg_disk *disk = store_of(receive)->disk;
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(receive->copyset, receive->target, path);
    op->result = disk->ops->unlink(disk, path);
}

static void unlinked(struct cg_file_op *op) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(op, struct cg_snapshot_receive, op);
    if (op->result != 0 && op->result != -ENOENT) {
        (void)cg_store_fault(store_of(receive), CG_CALL_WRITE, op->result, "deleting a chunk");
        receive->walked(receive, (int)op->result, "deleting a chunk");
        return;
    }
    cg_damage_chunk_gone(receive->copyset, receive->target);
    go_on(receive);
}

static void pulled(struct cg_chunk_pull *pull, int status) {
    struct cg_snapshot_receive *receive = pull->user;
    if (status == -ENOENT) {
        cg_snapshot_submit(receive, unlink_call, unlinked); // it was deleted meanwhile
        return;
    }
    if (status == -ENOSPC) {
        receive->full = true; // the try fails, but what is deleted behind this one gives room
        go_on(receive);
        return;
    }
    if (status != 0) {
        receive->walked(receive, status, "copying a chunk");
        return;
    }
    if (pull->damaged == 0) {
        cg_damage_chunk_gone(receive->copyset, receive->target); // what was bad here is replaced
    }
    // A damaged one may be well when it is copied by another try.
    chunk_here(receive, pull->sequence, pull->damaged == 0);
}

static void pull(struct cg_snapshot_receive *receive) {
    struct cg_chunk_pull *pull = receive->pull;
    pull->copyset = receive->copyset;
    pull->source = receive->source;
    pull->copying = receive->copying;
    pull->min_index = receive->state.log.index;
    pull->urgency = receive->urgency;
    pull->info = *target_of(receive);
    pull->sequence = 1;
    pull->complete = (struct cg_chunk_complete){0};
    pull->done = pulled;
    pull->user = receive;
    cg_chunk_pull_start(pull);
}

static bool known_same(struct cg_snapshot_receive *receive) {
    const struct cg_chunk_info *theirs = target_of(receive);
    while (receive->known_at < receive->known_count &&
           receive->known[receive->known_at].id < theirs->id) {
        receive->known_at++;
    }
    return receive->known_at < receive->known_count &&
           receive->known[receive->known_at].id == theirs->id &&
           receive->known[receive->known_at].applied_index == theirs->applied_index;
}

// What the metadata of our chunk says.
static void compare_call(struct cg_file_op *op) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(op, struct cg_snapshot_receive, op);
    struct cg_disk *disk = store_of(receive)->disk;
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(receive->copyset, receive->target, path);
    receive->own_applied = -1;
    op->result = 0;
    int handle = disk->ops->open(disk, path, O_RDONLY);
    if (handle < 0) {
        return; // it is copied, which shows what is the matter
    }
    int64_t length = disk->ops->read(disk, handle, receive->slots, CG_CHUNK_SLOTS_SIZE, 0);
    disk->ops->close(disk, handle);
    struct cg_chunk_header header;
    unsigned newest;
    if (length == CG_CHUNK_SLOTS_SIZE &&
        cg_chunk_slots_choose(receive->slots, NULL, false, &newest, &header) == 0 &&
        header.group == receive->copyset->group && header.chunk_id == receive->target) {
        receive->own_applied = (int64_t)header.applied_index;
        receive->own_sequence = header.sequence;
    }
}

static void compared(struct cg_file_op *op) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(op, struct cg_snapshot_receive, op);
    if (stopped(receive)) {
        return;
    }
    // The new chunk table has no patches, and without its patch the file is not the same.
    const struct cg_chunk_entry *own =
        cg_chunk_table_find(&receive->copyset->table, receive->target);
    if (receive->own_applied >= 0 && (own == NULL || own->patch == NULL) &&
        cg_chunk_is_same(target_of(receive), (uint64_t)receive->own_applied,
                         cg_copyset_applied(receive->copyset))) {
        chunk_here(receive, receive->own_sequence, true);
    } else {
        pull(receive);
    }
}

static void next_page(struct cg_snapshot_receive *receive);

static void walk(struct cg_snapshot_receive *receive) {
    switch (cg_chunk_walk_next(&receive->walk, &receive->target)) {
    case CG_WALK_OVER:
        next_page(receive);
        break;
    case CG_WALK_DELETE:
        cg_snapshot_submit(receive, unlink_call, unlinked);
        break;
    case CG_WALK_COMPARE:
        if (known_same(receive)) {
            chunk_here(receive, receive->known[receive->known_at].sequence, true);
        } else if (target_of(receive)->applied_index <= cg_copyset_applied(receive->copyset)) {
            cg_snapshot_submit(receive, compare_call, compared);
        } else {
            pull(receive);
        }
        break;
    case CG_WALK_PULL:
        pull(receive);
        break;
    }
}

static void page_came(struct cg_replica_call *call) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(call, struct cg_snapshot_receive, call);
    assert(receive->stage == CG_SNAPSHOT_WALKING);
    int status = cg_replica_status(call);
    uint32_t covered = call->reply.covered;
    uint32_t count = call->received / CG_CHUNK_INFO_SIZE;
    if (status == 0 && (covered == 0 || covered > receive->total - receive->position ||
                        count > covered || call->received % CG_CHUNK_INFO_SIZE != 0)) {
        status = -EBADMSG;
    }
    uint64_t least = receive->walk.last_id;
    for (uint32_t i = 0; i < count && status == 0; i++) {
        struct cg_chunk_info *chunk = &receive->page[i];
        cg_chunk_info_decode(receive->records + (size_t)i * CG_CHUNK_INFO_SIZE, chunk);
        chunk->place = call->reply.places_count == count ? call->reply.places[i] : 0;
        cg_born_decode(call->reply.born_count == count ? call->reply.born[i] : 0, chunk);
        bool ascends = i > 0 ? chunk->id > receive->page[i - 1].id
                             : receive->position == 0 || chunk->id > least;
        status = ascends && chunk->id <= call->reply.last_id ? 0 : -EBADMSG;
    }
    for (uint32_t i = 0; i < call->reply.missing_count && status == 0; i++) {
        status = cg_chunk_table_set(&receive->table, call->reply.missing[i], 1);
    }
    if (status != 0) {
        receive->walked(receive, status, "listing the leader's chunks");
        return;
    }
    receive->position += covered;
    receive->walk.theirs = receive->page;
    receive->walk.their_count = count;
    receive->walk.their_at = 0;
    // Behind the last page there is nothing of theirs.
    receive->walk.last_id = receive->position == receive->total ? UINT64_MAX : call->reply.last_id;
    go_on(receive);
}

static void next_page(struct cg_snapshot_receive *receive) {
    if (receive->position == receive->total) {
        if (receive->walk.last_id != UINT64_MAX) { // they have no chunks at all
            receive->walk.last_id = UINT64_MAX;
            walk(receive);
        } else {
            receive->walked(receive, receive->full ? -ENOSPC : 0, "copying a chunk");
        }
        return;
    }
    receive->call.request = (copygate_CopyRequest){.has_first = true, .first = receive->position};
    receive->call.iov[0] =
        (struct iovec){receive->records, (size_t)CG_ANSWER_CHUNKS_MAX * CG_CHUNK_INFO_SIZE};
    receive->call.iovcnt = 1;
    cg_snapshot_ask(receive, CG_REPLICA_CHUNKS, page_came);
}

// ---- The beginning

static int note_chunk(void *context, const char *name) {
    struct cg_snapshot_receive *receive = context;
    return cg_chunk_ids_note(name, &receive->ours, &receive->our_count, &receive->our_capacity);
}

static void list_call(struct cg_file_op *op) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(op, struct cg_snapshot_receive, op);
    struct cg_disk *disk = store_of(receive)->disk;
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(receive->copyset, folder);
    op->result = disk->ops->list(disk, folder, note_chunk, receive);
    cg_chunk_ids_sort(receive->ours, receive->our_count);
}

static void listed(struct cg_file_op *op) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(op, struct cg_snapshot_receive, op);
    assert(receive->stage == CG_SNAPSHOT_LISTING);
    if (op->result != 0) {
        receive->walked(receive, (int)op->result, "listing the local chunks");
        return;
    }
    receive->stage = CG_SNAPSHOT_WALKING;
    receive->position = 0;
    receive->known_at = 0;
    receive->full = false;
    cg_chunk_table_clear(&receive->table);
    receive->walk = (struct cg_chunk_walk){.ours = receive->ours, .our_count = receive->our_count};
    if (!stopped(receive)) {
        next_page(receive);
    }
}

void cg_snapshot_chunks(struct cg_snapshot_receive *receive) {
    receive->stage = CG_SNAPSHOT_LISTING;
    cg_snapshot_submit(receive, list_call, listed);
}
