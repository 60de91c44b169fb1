// SPDX-License-Identifier: BSD-3-Clause
//
// A replica that gets a snapshot, from the beginning (the store lets go of it) to the end (its log
// goes on behind the snapshot). Whatever goes wrong in between, it tries again: from the
// leader there is then.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "chunkserver/copyset/bookkeeping.h"
#include "chunkserver/log/record.h"
#include "chunkserver/recovery/state.h"

#define STATE_MAX (64U << 20) // bytes: windows and epochs
#define WATCH_NS  (30 * CG_NS_PER_S)

static struct cg_store *store_of(const struct cg_snapshot_receive *receive) {
    return receive->recovery->store;
}

// ---- The end of a try

static void release(struct cg_snapshot_receive *receive) {
    struct cg_recovery *recovery = receive->recovery;
    if (receive->working) {
        receive->working = false;
        recovery->working--;
    }
    cg_snapshot_clear(&receive->state);
    for (unsigned i = 0; receive->job != NULL && i < CG_CHUNK_JOBS; i++) {
        cg_chunk_job_free(&receive->job[i]);
    }
    free(receive->job);
    receive->job = NULL;
    free(receive->page);
    free(receive->records);
    free(receive->ours);
    cg_chunk_table_clear(&receive->table);
    receive->page = NULL;
    receive->records = NULL;
    receive->ours = NULL;
    receive->our_count = 0;
    receive->our_capacity = 0;
    receive->stage = CG_SNAPSHOT_IDLE;
}

void cg_snapshot_receive_free(struct cg_snapshot_receive *receive) {
    struct cg_recovery *recovery = receive->recovery;
    release(receive);
    cg_chunk_table_clear(&receive->updated);
    cg_list_remove(&receive->node);
    free(receive);
    cg_recovery_ended(recovery);
}

// The try is over, and the leader knows it. What is half-copied has to go on; what is complete is
// looked at for a while.
static void over(struct cg_snapshot_receive *receive) {
    if (receive->forgotten || (!receive->paused && !receive->done && !receive->again)) {
        cg_snapshot_receive_free(receive);
    }
}

static void told_end(struct cg_replica_call *call) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(call, struct cg_snapshot_receive, call);
    over(receive);
}

// Tells the leader, and lets go of the copyset unless it is half-copied.
static void end(struct cg_snapshot_receive *receive, bool complete) {
    bool marked = !complete && cg_copyset_incomplete(receive->copyset);
    if (receive->begun && !complete && !marked) {
        cg_copyset_log_install_abort(cg_copyset_raft(receive->copyset));
    }
    receive->begun = false;
    uint64_t copying = receive->copying;
    receive->copying = 0;
    if (!marked && receive->paused) {
        receive->paused = false;
        cg_copyset_resume(receive->copyset);
    }
    release(receive);
    uint64_t now = cg_reactor_now(store_of(receive)->reactor);
    receive->due_ns = now + CG_SNAPSHOT_RETRY_NS;
    if (complete) {
        receive->done = true;
        receive->due_ns = receive->again ? now : now + WATCH_NS;
    }
    if (copying != 0) {
        receive->call.request = (copygate_CopyRequest){
            .has_copying = true, .copying = copying, .has_complete = true, .complete = complete};
        receive->call.iovcnt = 0;
        receive->call.done = told_end;
        cg_replica_ask(receive->recovery, receive->copyset, receive->source, CG_REPLICA_END,
                       &receive->call);
    } else {
        over(receive);
    }
}

static void fail(struct cg_snapshot_receive *receive, int status, const char *what) {
    bool passing =
        status == -EAGAIN || status == -EPERM || status == -ESTALE || status == -ECANCELED;
    if (!receive->told && !passing) {
        receive->told = true;
        cg_log(CG_LOG_WARNING,
               "cannot copy the state of copyset %" PRIu32 "-%" PRIu32 " from member %" PRIu64
               ": %s: %s; retrying",
               receive->copyset->pool, receive->copyset->id, receive->source, what,
               strerror(-status));
    }
    end(receive, false);
}

// True if it was told to stop: it has ended then.
static bool stopped(struct cg_snapshot_receive *receive) {
    if (!cg_snapshot_stops(receive)) {
        return false;
    }
    fail(receive, -ECANCELED, "stopped");
    return true;
}

// ---- The last steps

static void installed(void *user, int status) {
    struct cg_snapshot_receive *receive = user;
    assert(receive->stage == CG_SNAPSHOT_INSTALLING);
    struct cg_recovery *recovery = receive->recovery;
    if (status != 0) {
        fail(receive, status, "installing");
        return;
    }
    uint64_t took = cg_reactor_now(store_of(receive)->reactor) - receive->began_ns;
    recovery->stats.completed++;
    cg_chunk_table_clear(&receive->updated);
    if (receive->took_ns != 0 && took > receive->took_ns / 4 * 3) {
        receive->urgency = CG_URGENCY_HURRIES; // at its rate, it hardly gains on the clients
    }
    receive->took_ns = took;
    cg_log(CG_LOG_INFO,
           "copyset %" PRIu32 "-%" PRIu32 ": copied the state up to entry %" PRIu64
           " from member %" PRIu64 ", %" PRIu64 " KiB in %" PRIu64 " ms",
           receive->copyset->pool, receive->copyset->id, receive->state.log.index, receive->source,
           receive->bytes / 1024, took / CG_NS_PER_MS);
    end(receive, true);
}

static void sync_call(struct cg_file_op *op) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(op, struct cg_snapshot_receive, op);
    struct cg_disk *disk = store_of(receive)->disk;
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(receive->copyset, folder);
    op->result = disk->ops->sync_directory(disk, folder);
}

static void synced(struct cg_file_op *op) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(op, struct cg_snapshot_receive, op);
    assert(receive->stage == CG_SNAPSHOT_SYNCING);
    if (op->result != 0) {
        (void)cg_store_fault(store_of(receive), CG_CALL_WRITE, op->result,
                             "syncing a copyset's directory");
        fail(receive, (int)op->result, "syncing the directory");
        return;
    }
    if (stopped(receive)) {
        return;
    }
    receive->state.table = malloc(cg_chunk_table_size(&receive->table));
    if (receive->state.table == NULL) {
        fail(receive, -ENOMEM, "saving the chunk list");
        return;
    }
    receive->state.table_length =
        (uint32_t)cg_chunk_table_encode(&receive->table, receive->state.table);
    receive->stage = CG_SNAPSHOT_INSTALLING;
    cg_copyset_install(receive->copyset, &receive->state, installed, receive);
}

static void load(struct cg_snapshot_receive *receive);

static void loaded(struct cg_replica_call *call) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(call, struct cg_snapshot_receive, call);
    assert(receive->stage == CG_SNAPSHOT_LOADING);
    int status = cg_replica_status(call);
    if (status == 0 && call->received != call->request.count) {
        status = -EBADMSG;
    }
    if (status != 0) {
        fail(receive, status, "reading deduplication windows and epochs");
        return;
    }
    receive->state_got += call->received;
    if (!stopped(receive)) {
        load(receive);
    }
}

static void load(struct cg_snapshot_receive *receive) {
    receive->stage = CG_SNAPSHOT_LOADING;
    uint32_t rest = receive->state_length - receive->state_got;
    if (rest == 0) {
        receive->stage = CG_SNAPSHOT_SYNCING;
        cg_snapshot_submit(receive, sync_call, synced);
        return;
    }
    uint32_t most = CG_ANSWER_BLOCKS_MAX * CG_BLOCK_SIZE;
    receive->call.request = (copygate_CopyRequest){
        .has_first = true,
        .first = receive->state_got,
        .has_count = true,
        .count = rest < most ? rest : most,
    };
    receive->call.iov[0] =
        (struct iovec){receive->state.bytes + receive->state_got, receive->call.request.count};
    receive->call.iovcnt = 1;
    receive->call.done = loaded;
    cg_snapshot_ask(receive, CG_REPLICA_BYTES, &receive->call);
}

static void walked(struct cg_snapshot_receive *receive, int status, const char *what) {
    if (status != 0) {
        fail(receive, status, what);
    } else {
        load(receive);
    }
}

// ---- The first steps

static void marked(void *user, int status) {
    struct cg_snapshot_receive *receive = user;
    assert(receive->stage == CG_SNAPSHOT_MARKING);
    if (status != 0) {
        fail(receive, status, "marking the copyset as incomplete");
    } else if (!stopped(receive)) {
        receive->walked = walked;
        cg_snapshot_chunks(receive);
    }
}

// What the record of it would be refused for when it is read again.
static bool members_valid(const struct cg_raft_config *members) {
    uint8_t bytes[CG_LOG_CONFIG_SIZE_MAX];
    struct cg_raft_config decoded;
    size_t length = cg_log_config_encode(members, bytes);
    return cg_log_config_decode(bytes, length, &decoded) == (int64_t)length;
}

static int take_begin(struct cg_snapshot_receive *receive, const copygate_CopyReply *reply) {
    if (!reply->has_copying || reply->copying == 0 || !reply->has_index || reply->index == 0 ||
        reply->bytes > STATE_MAX || reply->members_count == 0) {
        return -EBADMSG;
    }
    receive->copying = reply->copying;
    receive->total = reply->chunks;
    receive->changes_from = reply->has_changes_from ? reply->changes_from : UINT64_MAX;
    receive->changes_only = reply->changes_only && receive->call.request.has_since;
    // These are writes that the disk has missed, and more of them accumulate while it waits.
    uint64_t applied = cg_copyset_applied(receive->copyset);
    if (applied > 0 && applied >= receive->changes_from && receive->urgency == CG_URGENCY_YIELDS) {
        receive->urgency = CG_URGENCY_KEEPS_RATE;
    }
    receive->state_length = reply->bytes;
    receive->state_got = 0;
    receive->state.log = (struct cg_copyset_log_saved){
        .term = reply->term, .index = reply->index, .index_term = reply->index_term};
    receive->state.log.config.count = reply->members_count;
    for (uint32_t i = 0; i < reply->members_count; i++) {
        receive->state.log.config.member[i] =
            (struct cg_raft_member){reply->members[i].id, reply->members[i].learner};
    }
    if (!members_valid(&receive->state.log.config)) {
        return -EBADMSG;
    }
    receive->state.length = reply->bytes;
    receive->state.bytes = malloc(reply->bytes > 0 ? reply->bytes : 1);
    return receive->state.bytes != NULL ? 0 : -ENOMEM;
}

static void begun(struct cg_replica_call *call) {
    struct cg_snapshot_receive *receive = CG_CONTAINER_OF(call, struct cg_snapshot_receive, call);
    assert(receive->stage == CG_SNAPSHOT_ASKING);
    struct cg_copyset_log *log = cg_copyset_raft(receive->copyset);
    int status = cg_replica_status(call);
    if (status == 0) {
        status = take_begin(receive, &call->reply);
    }
    // Only a log that lacks the entry: see recovery.h about elections. A half-copied one lacks it.
    bool incomplete = cg_copyset_incomplete(receive->copyset);
    if (status == 0 && !incomplete &&
        !cg_copyset_log_wants_snapshot(log, receive->state.log.index,
                                       receive->state.log.index_term)) {
        end(receive, true); // the log has it
        return;
    }
    if (status != 0) {
        fail(receive, status, "requesting the state");
        return;
    }
    if (stopped(receive)) {
        return;
    }
    if (!incomplete && cg_own_log_replay(receive, &call->reply)) {
        receive->again = true;
        end(receive, false);
        return;
    }
    if (!incomplete) {
        cg_copyset_log_install_begin(log);
        receive->begun = true;
    }
    receive->stage = CG_SNAPSHOT_MARKING;
    cg_copyset_mark_incomplete(receive->copyset, marked, receive);
}

static void ask_leader(struct cg_snapshot_receive *receive) {
    receive->source = cg_copyset_leader(receive->copyset);
    receive->stage = CG_SNAPSHOT_ASKING;
    receive->call.request =
        (copygate_CopyRequest){.has_state_version = true, .state_version = CG_BOOKKEEPING_VERSION};
    receive->call.request.has_index_term = true;
    receive->call.request.index_term = cg_copyset_log_last_term(cg_copyset_raft(receive->copyset));
    // After an interrupted copy the chunk table may not describe the files, so all are compared.
    receive->call.request.since = cg_copyset_applied(receive->copyset);
    receive->call.request.has_since =
        receive->call.request.since > 0 && !cg_copyset_incomplete(receive->copyset);
    receive->call.iovcnt = 0;
    receive->call.done = begun;
    cg_replica_ask(receive->recovery, receive->copyset, receive->source, CG_REPLICA_BEGIN,
                   &receive->call);
}

static void paused(void *user, int status) {
    struct cg_snapshot_receive *receive = user;
    assert(receive->stage == CG_SNAPSHOT_PAUSING);
    receive->paused = true;
    if (status != 0) {
        fail(receive, status, "pausing the copyset");
    } else if (!stopped(receive)) {
        ask_leader(receive);
    }
}

static int allocate(struct cg_snapshot_receive *receive) {
    receive->page = malloc(CG_ANSWER_CHUNKS_MAX * sizeof(*receive->page));
    receive->records = malloc((size_t)CG_ANSWER_CHUNKS_MAX * CG_CHUNK_INFO_SIZE);
    receive->job = calloc(CG_CHUNK_JOBS, sizeof(*receive->job));
    int result =
        receive->page != NULL && receive->records != NULL && receive->job != NULL ? 0 : -ENOMEM;
    for (unsigned i = 0; i < CG_CHUNK_JOBS && result == 0; i++) {
        result = cg_chunk_job_init(&receive->job[i], receive);
    }
    cg_list_init(&receive->waiting_jobs);
    return result;
}

static void start(struct cg_snapshot_receive *receive) {
    assert(receive->stage == CG_SNAPSHOT_IDLE && !receive->working);
    if (receive->done && receive->urgency == CG_URGENCY_YIELDS) {
        receive->urgency = CG_URGENCY_KEEPS_RATE; // the log moved on during the last copy
    }
    // Its next try comes after those that wait now.
    cg_list_remove(&receive->node);
    cg_list_push_back(&receive->recovery->receives, &receive->node);
    receive->working = true;
    receive->done = false;
    receive->again = false;
    receive->replays_until_ns = 0;
    receive->recovery->working++;
    receive->began_ns = cg_reactor_now(store_of(receive)->reactor);
    receive->bytes = 0;
    if (allocate(receive) != 0) {
        fail(receive, -ENOMEM, "beginning");
        return;
    }
    if (receive->paused) {
        ask_leader(receive);
        return;
    }
    receive->stage = CG_SNAPSHOT_PAUSING;
    cg_copyset_pause(receive->copyset, paused, receive);
}

// ---- All of them

struct cg_snapshot_receive *cg_snapshot_receive_of(const struct cg_recovery *recovery,
                                                   const struct cg_copyset *copyset) {
    CG_LIST_FOREACH (node, &recovery->receives) {
        struct cg_snapshot_receive *receive =
            CG_CONTAINER_OF(node, struct cg_snapshot_receive, node);
        if (receive->copyset == copyset) {
            return receive;
        }
    }
    return NULL;
}

static bool led_by_other(const struct cg_snapshot_receive *receive) {
    uint64_t leader = cg_copyset_leader(receive->copyset);
    return leader != 0 && leader != cg_copyset_member(receive->copyset);
}

static void start_due(struct cg_recovery *recovery) {
    uint64_t now = cg_reactor_now(recovery->store->reactor);
    CG_LIST_FOREACH_SAFE (node, next, &recovery->receives) {
        struct cg_snapshot_receive *receive =
            CG_CONTAINER_OF(node, struct cg_snapshot_receive, node);
        if (receive->stage != CG_SNAPSHOT_IDLE || receive->call.active || now < receive->due_ns ||
            cg_own_log_replaying(receive, now) ||
            (receive->copyset->paused && !receive->paused)) { // by outvoted.c
            continue;
        }
        // The next round of a copy must not wait for hours behind another copyset's first one.
        uint32_t places = CG_SNAPSHOT_RECEIVES_MAX + (receive->done ? 1 : 0);
        if (receive->done && !receive->again) {
            cg_snapshot_receive_free(receive);
        } else if (recovery->working < places && !recovery->clearing && led_by_other(receive)) {
            start(receive);
        }
    }
}

void cg_snapshot_receive_want(struct cg_recovery *recovery, struct cg_copyset *copyset) {
    if (cg_recovery_leaving(recovery, copyset)) {
        return;
    }
    struct cg_snapshot_receive *receive = cg_snapshot_receive_of(recovery, copyset);
    if (receive != NULL) {
        receive->again = true; // should it be over
        if (receive->done) {
            receive->due_ns = 0;
            start_due(recovery);
        }
        return;
    }
    receive = calloc(1, sizeof(*receive));
    if (receive == NULL) {
        cg_log(CG_LOG_ERROR,
               "out of memory: cannot copy the state of copyset %" PRIu32 "-%" PRIu32 " now",
               copyset->pool, copyset->id);
        return;
    }
    receive->recovery = recovery;
    receive->copyset = copyset;
    receive->paused = cg_copyset_incomplete(copyset); // from the start on
    cg_list_push_back(&recovery->receives, &receive->node);
    start_due(recovery);
}

// Found half-copied at the start.
static void find_incomplete(struct cg_recovery *recovery) {
    for (uint32_t i = 0; i < recovery->store->copyset_count; i++) {
        struct cg_copyset *copyset = recovery->store->copysets[i];
        if (cg_copyset_incomplete(copyset) && cg_snapshot_receive_of(recovery, copyset) == NULL) {
            cg_snapshot_receive_want(recovery, copyset);
        }
    }
}

void cg_snapshot_receive_tick(struct cg_recovery *recovery) {
    find_incomplete(recovery);
    start_due(recovery);
}

void cg_snapshot_receive_forget(struct cg_snapshot_receive *receive) {
    receive->forgotten = true;
    for (unsigned i = 0; receive->job != NULL && i < CG_CHUNK_JOBS; i++) {
        cg_chunk_job_cancel(&receive->job[i]);
    }
    if (receive->call.active) {
        cg_replica_cancel(&receive->call); // and all that follows from it
    } else if (receive->stage == CG_SNAPSHOT_IDLE) {
        cg_snapshot_receive_free(receive);
    }
}

void cg_snapshot_receive_stop(struct cg_recovery *recovery) {
    CG_LIST_FOREACH_SAFE (node, next, &recovery->receives) {
        cg_snapshot_receive_forget(CG_CONTAINER_OF(node, struct cg_snapshot_receive, node));
    }
}
