// SPDX-License-Identifier: BSD-3-Clause
//
// One chunk of a state copy. It is kept if it has not changed, updated in place if the leader knows
// which blocks have and which versions were freed, and otherwise copied whole or deleted.
//
// A file here has every entry up to its base: the replica's applied index, or the index of an
// earlier copy of the chunk. Later entries may be in it in part. An update rewrites every block of
// those entries. It leaves the base in the file as it is, so it is repeated after a crash.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "chunkserver/log/defect.h"
#include "chunkserver/recovery/state.h"

// No further chunk begins to copy while this many blocks may be in flight.
#define BLOCKS_IN_FLIGHT (CG_PULL_PIECES * CG_ANSWER_BLOCKS_MAX)

static struct cg_store *store_of(const struct cg_chunk_job *job) {
    return job->receive->recovery->store;
}

static uint32_t blocks_of(const struct cg_chunk_job *job) {
    return store_of(job)->format.chunk_size / CG_BLOCK_SIZE;
}

static void submit(struct cg_chunk_job *job, void (*call)(struct cg_file_op *op),
                   void (*done)(struct cg_file_op *op)) {
    struct cg_disk *disk = store_of(job)->disk;
    job->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = call, .done = done};
    disk->ops->submit(disk, &job->op);
}

// ---- The end

static void end(struct cg_chunk_job *job, int status, const char *what) {
    assert(job->active && !cg_list_linked(&job->node) && job->weight == 0);
    cg_old_file_close(&job->file);
    free(job->known.patch);
    job->known.patch = NULL;
    job->active = false;
    job->done(job, status, what);
}

// The chunk is here, with durable metadata of this sequence.
static void end_here(struct cg_chunk_job *job, uint64_t sequence, bool patched) {
    struct cg_chunk_table *table = &job->receive->table;
    int status = cg_chunk_table_set(table, job->pull.info.id, sequence);
    if (status == 0 && patched) {
        cg_chunk_table_patch(table, job->pull.info.id, job->known.patch);
        job->known.patch = NULL;
    }
    end(job, status, "recording a chunk");
}

// True if the copy was told to stop: the job has ended then.
static bool stopped(struct cg_chunk_job *job) {
    if (!cg_snapshot_stops(job->receive) && job->receive->status == 0) {
        return false;
    }
    end(job, -ECANCELED, "stopped");
    return true;
}

static void close_call(struct cg_file_op *op) {
    cg_old_file_close(&CG_CONTAINER_OF(op, struct cg_chunk_job, op)->file);
    op->result = 0;
}

static void cancelled(struct cg_file_op *op) {
    end(CG_CONTAINER_OF(op, struct cg_chunk_job, op), -ECANCELED, "stopped");
}

void cg_chunk_job_cancel(struct cg_chunk_job *job) {
    if (cg_list_linked(&job->node)) {
        cg_list_remove(&job->node);
        submit(job, close_call, cancelled);
    }
    cg_replica_cancel(&job->call);
    cg_chunk_pull_cancel(&job->pull);
}

// ---- Deleting

static void unlink_call(struct cg_file_op *op) {
    struct cg_chunk_job *job = CG_CONTAINER_OF(op, struct cg_chunk_job, op);
    struct cg_disk *disk = store_of(job)->disk;
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(job->receive->copyset, job->pull.info.id, path);
    cg_old_file_close(&job->file);
    op->result = disk->ops->unlink(disk, path);
}

static void unlinked(struct cg_file_op *op) {
    struct cg_chunk_job *job = CG_CONTAINER_OF(op, struct cg_chunk_job, op);
    if (op->result != 0 && op->result != -ENOENT) {
        (void)cg_store_fault(store_of(job), CG_CALL_WRITE, op->result, "deleting a chunk");
        end(job, (int)op->result, "deleting a chunk");
        return;
    }
    cg_damage_chunk_gone(job->receive->copyset, job->pull.info.id);
    end(job, 0, NULL);
}

void cg_chunk_job_delete(struct cg_chunk_job *job, uint64_t id) {
    assert(!job->active);
    job->active = true;
    job->pull.info.id = id;
    submit(job, unlink_call, unlinked);
}

// ---- Copying

static void pulled(struct cg_chunk_pull *pull, int status);
static void open_call(struct cg_file_op *op);
static void opened(struct cg_file_op *op);

static void start_pull(struct cg_chunk_job *job) {
    struct cg_snapshot_receive *receive = job->receive;
    struct cg_chunk_pull *pull = &job->pull;
    pull->copyset = receive->copyset;
    pull->source = receive->source;
    pull->copying = receive->copying;
    pull->min_index = receive->state.log.index;
    pull->urgency = receive->urgency;
    pull->follows = cg_copyset_applied(receive->copyset) > 0;
    if (pull->old != NULL) {
        pull->sequence = job->file.header.sequence + 1;
        pull->complete = job->file.header.complete;
    } else {
        cg_old_file_close(&job->file);
        pull->sequence = job->known.sequence + 1;
        pull->complete =
            (struct cg_chunk_complete){receive->state.log.index, receive->state.log.index_term};
    }
    pull->done = pulled;
    pull->user = job;
    cg_chunk_pull_start(pull);
}

// Starts the jobs that wait, as far as the blocks in flight allow. No job ends inside.
static void admit(struct cg_snapshot_receive *receive) {
    uint32_t in_flight = 0;
    for (unsigned i = 0; i < CG_CHUNK_JOBS; i++) {
        in_flight += receive->job[i].weight;
    }
    while (in_flight < BLOCKS_IN_FLIGHT && !cg_list_empty(&receive->waiting_jobs)) {
        struct cg_chunk_job *job =
            CG_CONTAINER_OF(cg_list_pop_front(&receive->waiting_jobs), struct cg_chunk_job, node);
        const struct cg_chunk_pull *pull = &job->pull;
        const uint8_t *wanted = pull->old != NULL ? pull->changed : pull->info.allocated;
        job->weight = 1 + cg_blockmap_count(wanted, 0, blocks_of(job));
        in_flight += job->weight;
        start_pull(job);
    }
}

// `old` NULL: the whole chunk.
static void copy(struct cg_chunk_job *job, struct cg_old_file *old) {
    job->pull.old = old;
    cg_list_push_back(&job->receive->waiting_jobs, &job->node);
    admit(job->receive);
}

static void pulled(struct cg_chunk_pull *pull, int status) {
    struct cg_chunk_job *job = pull->user;
    struct cg_snapshot_receive *receive = job->receive;
    job->weight = 0;
    receive->bytes += (uint64_t)pull->received * CG_BLOCK_SIZE;
    if (status == -EUCLEAN) {
        if (!stopped(job)) {
            copy(job, NULL);
        }
        return;
    }
    admit(receive);
    if (status == -ERESTART) {
        submit(job, open_call, opened);
    } else if (status == -ENOENT) { // it was deleted meanwhile
        cg_chunk_table_remove(&receive->table, pull->info.id);
        submit(job, unlink_call, unlinked);
    } else if (status != 0) {
        end(job, status, "copying a chunk");
    } else {
        if (pull->old == NULL && pull->damaged == 0) {
            cg_damage_chunk_gone(receive->copyset, pull->info.id); // what was bad here is replaced
        }
        if (pull->old != NULL) { // without memory, another try updates it again
            (void)cg_chunk_table_set(&receive->updated, pull->info.id, pull->min_index);
        }
        end_here(job, pull->sequence, false);
    }
}

// ---- Deciding

// Whether the leader's changes can be applied to the file here.
static bool can_update(const struct cg_chunk_job *job) {
    const struct cg_chunk_pull *pull = &job->pull;
    return pull->info.born == pull->versions.born ||
           (pull->prune.sn != 0 && pull->info.born > pull->versions.born &&
            pull->info.born < CG_SN_UNKNOWN);
}

static void changes_came(struct cg_replica_call *call) {
    struct cg_chunk_job *job = CG_CONTAINER_OF(call, struct cg_chunk_job, call);
    struct cg_chunk_pull *pull = &job->pull;
    if (call->status == -ECANCELED) {
        submit(job, close_call, cancelled); // not inside cg_chunk_job_cancel
        return;
    }
    if (stopped(job)) {
        return;
    }
    if (call->status == 0 && call->reply.status == CG_REPLY(NO_ENTRY)) {
        copy(job, NULL);
        return;
    }
    int status = cg_replica_status(call);
    if (status != 0 || call->received < CG_BLOCKMAP_BYTES || call->received % 4 != 0 ||
        !call->reply.has_prune_sn) {
        end(job, status != 0 ? status : -EBADMSG, "requesting a chunk's changes");
        return;
    }
    uint32_t changed = cg_blockmap_count(pull->changed, 0, blocks_of(job));
    pull->prune.sn = call->reply.prune_sn;
    pull->prune.count = (call->received - CG_BLOCKMAP_BYTES) / 4;
    cg_chunk_op_snapshots(pull->prune.sn, job->snapshots, pull->prune.count, pull->prune.snapshots);
    if (changed == 0 && pull->prune.sn == 0) {
        end_here(job, job->file.header.sequence, job->file.patched);
    } else {
        copy(job, can_update(job) ? &job->file : NULL);
    }
}

static uint64_t base_of(const struct cg_chunk_job *job) {
    const struct cg_copyset *copyset = job->receive->copyset;
    const struct cg_chunk_complete *complete = &job->file.header.complete;
    if (CG_DEFECT(PARTIAL_ENTRIES_TRUSTED)) {
        return job->file.header.applied_index;
    }
    const struct cg_chunk_entry *updated =
        cg_chunk_table_find(&job->receive->updated, job->pull.info.id);
    uint64_t base = cg_copyset_applied(copyset);
    base = updated != NULL && updated->sequence > base ? updated->sequence : base;
    // After a loss of the log, an index of an earlier term may have been used again.
    bool valid = complete->term >= copyset->base.index_term;
    return valid && complete->index > base ? complete->index : base;
}

static void decide(struct cg_chunk_job *job) {
    struct cg_snapshot_receive *receive = job->receive;
    uint64_t base = base_of(job);
    job->pull.since = base;
    if (cg_chunk_is_same(&job->pull.info, job->file.header.applied_index, base)) {
        end_here(job, job->file.header.sequence, job->file.patched);
    } else if (base < receive->changes_from) {
        copy(job, NULL);
    } else {
        job->call.request = (copygate_CopyRequest){.has_chunk_id = true,
                                                   .chunk_id = job->pull.info.id,
                                                   .has_since = true,
                                                   .since = base,
                                                   .has_prunes = true,
                                                   .prunes = true};
        job->call.iov[0] = (struct iovec){job->pull.changed, CG_BLOCKMAP_BYTES};
        job->call.iov[1] = (struct iovec){job->snapshots, sizeof(job->snapshots)};
        job->call.iovcnt = 2;
        job->call.done = changes_came;
        cg_snapshot_ask(receive, CG_REPLICA_CHANGES, &job->call);
    }
}

static void confirmed(struct cg_file_op *op) {
    struct cg_chunk_job *job = CG_CONTAINER_OF(op, struct cg_chunk_job, op);
    if (op->result < 0) {
        (void)cg_store_fault(store_of(job), CG_CALL_SYNC, op->result, "syncing a chunk");
        end(job, (int)op->result, "syncing a chunk");
    } else if (!stopped(job)) {
        decide(job);
    }
}

static void open_call(struct cg_file_op *op) {
    struct cg_chunk_job *job = CG_CONTAINER_OF(op, struct cg_chunk_job, op);
    struct cg_chunk_pull *pull = &job->pull;
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(job->receive->copyset, pull->info.id, path);
    cg_old_file_close(&job->file);
    op->result = cg_old_file_open(&job->file, path, &job->known, pull->allocated, pull->crc,
                                  &pull->versions);
}

static void opened(struct cg_file_op *op) {
    struct cg_chunk_job *job = CG_CONTAINER_OF(op, struct cg_chunk_job, op);
    const struct cg_chunk_header *header = &job->file.header;
    struct cg_store *store = store_of(job);
    if (stopped(job)) {
        return;
    }
    job->pull.since = 0;
    job->pull.known = &job->known;
    if (op->result != 0 || header->group != job->receive->copyset->group ||
        header->chunk_id != job->pull.info.id || header->chunk_size != store->format.chunk_size) {
        copy(job, NULL); // which also shows what is wrong with the disk, if anything is
    } else if (header->sequence != job->known.sequence) {
        // No checkpoint knows this slot, so it may be only in the page cache.
        job->op = (struct cg_file_op){
            .opcode = CG_FILE_FDATASYNC, .fd = job->file.handle, .done = confirmed};
        store->disk->ops->submit(store->disk, &job->op);
    } else {
        decide(job);
    }
}

int cg_chunk_job_copy(struct cg_chunk_job *job, const struct cg_chunk_info *theirs) {
    assert(!job->active);
    if (cg_chunk_table_copy_entry(&job->receive->copyset->table, theirs->id, &job->known) != 0) {
        return -ENOMEM;
    }
    job->active = true;
    job->pull.info = *theirs;
    submit(job, open_call, opened);
    return 0;
}

// ---- Life

int cg_chunk_job_init(struct cg_chunk_job *job, struct cg_snapshot_receive *receive) {
    job->receive = receive;
    cg_list_init(&job->node);
    int result = cg_old_file_init(&job->file, receive->recovery->store->disk);
    return result == 0 ? cg_chunk_pull_init(&job->pull, receive->recovery) : result;
}

void cg_chunk_job_free(struct cg_chunk_job *job) {
    assert(!job->active);
    cg_chunk_pull_free(&job->pull);
    cg_old_file_free(&job->file);
}
