// SPDX-License-Identifier: BSD-3-Clause
//
// The chunks of a state copy, in the order of their ids and several at a time. The leader lists all
// of its chunks, or only those that changed; snapshot_chunk.c does the work for each.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "chunkserver/recovery/state.h"

static void walk(struct cg_snapshot_receive *receive);

static struct cg_store *store_of(const struct cg_snapshot_receive *receive) {
    return receive->recovery->store;
}

static void fail(struct cg_snapshot_receive *receive, int status, const char *what) {
    if (receive->status != 0) {
        return;
    }
    receive->status = status;
    receive->what = what;
    for (unsigned i = 0; i < CG_CHUNK_JOBS; i++) {
        cg_chunk_job_cancel(&receive->job[i]);
    }
}

// ---- The leader's list

static int take_records(struct cg_snapshot_receive *receive, const struct cg_replica_call *call) {
    const copygate_CopyReply *reply = &call->reply;
    uint32_t count = call->received / CG_CHUNK_INFO_SIZE;
    if (reply->covered == 0 || reply->covered > receive->total - receive->position ||
        count > reply->covered || call->received % CG_CHUNK_INFO_SIZE != 0) {
        return -EBADMSG;
    }
    for (uint32_t i = 0; i < count; i++) {
        struct cg_chunk_info *chunk = &receive->page[i];
        cg_chunk_info_decode(receive->records + (size_t)i * CG_CHUNK_INFO_SIZE, chunk);
        chunk->place = reply->places_count == count ? reply->places[i] : 0;
        cg_born_decode(reply->born_count == count ? reply->born[i] : 0, chunk);
        chunk->zeros = reply->zeros_count == count ? reply->zeros[i] : 0;
        bool ascends = i > 0 ? chunk->id > receive->page[i - 1].id
                             : receive->position == 0 || chunk->id > receive->walk.last_id;
        if (!ascends || chunk->id > reply->last_id) {
            return -EBADMSG;
        }
    }
    receive->position += reply->covered;
    receive->walk.theirs = receive->page;
    receive->walk.their_count = count;
    receive->walk.their_at = 0;
    // Behind the last page there is nothing of theirs.
    receive->walk.last_id = receive->position == receive->total ? UINT64_MAX : reply->last_id;
    return 0;
}

// A list of changed chunks names the deleted ones. The walk takes them for ours alone.
static int take_absent(struct cg_snapshot_receive *receive, const copygate_CopyReply *reply) {
    if (receive->changes_only) {
        receive->walk.ours = reply->gone;
        receive->walk.our_count = reply->gone_count;
        receive->walk.our_at = 0;
        for (uint32_t i = 0; i < reply->gone_count; i++) {
            cg_chunk_table_remove(&receive->table, reply->gone[i]);
        }
    }
    int status = 0;
    for (uint32_t i = 0; i < reply->missing_count && status == 0; i++) {
        status = cg_chunk_table_set(&receive->table, reply->missing[i], 1);
    }
    return status;
}

static void page_came(struct cg_replica_call *call) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(call, struct cg_snapshot_receive, call);
    assert(receive->stage == CG_SNAPSHOT_WALKING);
    int status = cg_replica_status(call);
    status = status == 0 ? take_records(receive, call) : status;
    status = status == 0 ? take_absent(receive, &call->reply) : status;
    if (status != 0) {
        fail(receive, status, "listing the leader's chunks");
    }
    walk(receive);
}

static void ask_page(struct cg_snapshot_receive *receive) {
    receive->call.request = (copygate_CopyRequest){.has_first = true, .first = receive->position};
    receive->call.iov[0] =
        (struct iovec){receive->records, (size_t)CG_ANSWER_CHUNKS_MAX * CG_CHUNK_INFO_SIZE};
    receive->call.iovcnt = 1;
    receive->call.done = page_came;
    cg_snapshot_ask(receive, CG_REPLICA_CHUNKS, &receive->call);
}

// ---- The walk

static void job_done(struct cg_chunk_job *job, int status, const char *what) {
    struct cg_snapshot_receive *receive = job->receive;
    if (status == -ENOSPC) {
        receive->full = true; // the attempt fails, but the deletions that follow make room
    } else if (status != 0) {
        fail(receive, status, what);
    }
    walk(receive);
}

// False: the page has no further chunk.
static bool start_job(struct cg_snapshot_receive *receive, struct cg_chunk_job *job) {
    uint64_t id;
    enum cg_walk_step step = cg_chunk_walk_next(&receive->walk, &id);
    job->done = job_done;
    if (step == CG_WALK_DELETE) {
        cg_chunk_job_delete(job, id);
    } else if (step != CG_WALK_OVER &&
               cg_chunk_job_copy(job, &receive->walk.theirs[receive->walk.their_at - 1]) != 0) {
        fail(receive, -ENOMEM, "copying a chunk");
    }
    return step != CG_WALK_OVER;
}

// Gives work to the idle jobs. The walk ends when none has any.
static void walk(struct cg_snapshot_receive *receive) {
    if (cg_snapshot_stops(receive)) {
        fail(receive, -ECANCELED, "stopped");
    }
    bool busy = false;
    for (unsigned i = 0; i < CG_CHUNK_JOBS; i++) {
        struct cg_chunk_job *job = &receive->job[i];
        if (!job->active && receive->status == 0 && !receive->call.active &&
            !start_job(receive, job) && receive->position < receive->total) {
            ask_page(receive);
        }
        busy = busy || job->active;
    }
    if (busy || receive->call.active) {
        return;
    }
    if (receive->full) {
        fail(receive, -ENOSPC, "copying a chunk");
    }
    receive->walked(receive, receive->status, receive->what);
}

static void start_walk(struct cg_snapshot_receive *receive) {
    receive->stage = CG_SNAPSHOT_WALKING;
    receive->position = 0;
    receive->walk = (struct cg_chunk_walk){.ours = receive->ours, .our_count = receive->our_count};
    if (receive->total == 0) {
        receive->walk.last_id = UINT64_MAX;
    } else if (receive->status == 0 && !cg_snapshot_stops(receive)) {
        ask_page(receive);
    }
    walk(receive);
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
        fail(receive, (int)op->result, "listing the local chunks");
    }
    start_walk(receive);
}

// The chunks that are not listed stay as they are, with their patches.
static int keep_table(struct cg_snapshot_receive *receive) {
    const struct cg_chunk_table *table = &receive->copyset->table;
    uint8_t *bytes = malloc(cg_chunk_table_size(table));
    if (bytes == NULL) {
        return -ENOMEM;
    }
    int result = cg_chunk_table_decode(&receive->table, bytes, cg_chunk_table_encode(table, bytes));
    free(bytes);
    return result;
}

void cg_snapshot_chunks(struct cg_snapshot_receive *receive) {
    assert(receive->table.count == 0 && receive->our_count == 0);
    receive->status = 0;
    receive->full = false;
    if (!receive->changes_only) {
        receive->stage = CG_SNAPSHOT_LISTING;
        cg_snapshot_submit(receive, list_call, listed);
        return;
    }
    int result = keep_table(receive);
    if (result != 0) {
        fail(receive, result, "listing the local chunks");
    }
    start_walk(receive);
}
