// SPDX-License-Identifier: BSD-3-Clause
//
// A leader and the members that need its state. The raft core says which (cg_copyset_log_options:
// send_snapshot); each is told, and then asks by itself, as one does that finds its state
// half-copied after a restart. While it copies, the log from its index on is kept.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/log.h"
#include "chunkserver/peers/peers.h"
#include "chunkserver/recovery/state.h"

#define ASK_NS    (10 * CG_NS_PER_S) // a member that was told asks within this
#define SILENT_NS (30 * CG_NS_PER_S) // one that copies asks for something within this
#define APPLY_NS  (5 * CG_NS_PER_S)  // what is delivered is applied within this
#define POLL_NS   (2 * CG_NS_PER_MS)

// Perhaps not ready: the first entry of its term may need the member that copies.
static bool sends(struct cg_copyset *copyset) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(copyset), &status);
    return status.role == CG_RAFT_LEADER;
}

static struct cg_reactor *reactor_of(const struct cg_recovery *recovery) {
    return recovery->store->reactor;
}

// ---- Members that are to be told

static void offer_free(struct cg_snapshot_offer *offer) {
    cg_list_remove(&offer->node);
    free(offer);
}

static void told(struct cg_replica_call *call) {
    struct cg_snapshot_offer *offer = CG_CONTAINER_OF(call, struct cg_snapshot_offer, call);
    if (offer->over) {
        offer_free(offer);
        return;
    }
    bool heard = call->status == 0 && call->reply.status == CG_REPLY(OK);
    if (heard && call->reply.has_index) {
        offer->copyset->behind_member = offer->member;
        offer->copyset->behind_index = call->reply.index;
    }
    offer->due_ns =
        cg_reactor_now(reactor_of(offer->recovery)) + (heard ? ASK_NS : CG_SNAPSHOT_RETRY_NS);
}

static void offer_end(struct cg_snapshot_offer *offer) {
    offer->over = true;
    if (offer->call.active) {
        cg_replica_cancel(&offer->call); // told frees it
    } else {
        offer_free(offer);
    }
}

static struct cg_snapshot_offer *offer_of(const struct cg_recovery *recovery,
                                          const struct cg_copyset *copyset, uint64_t member) {
    CG_LIST_FOREACH (node, &recovery->offers) {
        struct cg_snapshot_offer *offer = CG_CONTAINER_OF(node, struct cg_snapshot_offer, node);
        if (offer->copyset == copyset && offer->member == member && !offer->over) {
            return offer;
        }
    }
    return NULL;
}

struct cg_snapshot_send *cg_snapshot_send_to(const struct cg_recovery *recovery,
                                             const struct cg_copyset *copyset, uint64_t member) {
    CG_LIST_FOREACH (node, &recovery->sends) {
        struct cg_snapshot_send *send = CG_CONTAINER_OF(node, struct cg_snapshot_send, node);
        if (send->copyset == copyset && send->member == member && !send->over) {
            return send;
        }
    }
    return NULL;
}

void cg_recovery_send_snapshot(struct cg_recovery *recovery, struct cg_copyset *copyset,
                               uint64_t member) {
    if (recovery->store == NULL || recovery->stopped ||
        offer_of(recovery, copyset, member) != NULL ||
        cg_snapshot_send_to(recovery, copyset, member) != NULL) {
        return;
    }
    struct cg_snapshot_offer *offer = calloc(1, sizeof(*offer));
    if (offer == NULL) {
        cg_log(CG_LOG_ERROR,
               "out of memory: cannot ask a member of copyset %" PRIu32 "-%" PRIu32
               " to copy the state",
               copyset->pool, copyset->id);
        return;
    }
    offer->recovery = recovery;
    offer->copyset = copyset;
    offer->member = member;
    offer->due_ns = UINT64_MAX;
    offer->call.done = told;
    cg_list_push_back(&recovery->offers, &offer->node);
    cg_replica_ask(recovery, copyset, member, CG_REPLICA_STATE, &offer->call);
}

// ---- Members that get the snapshot

static uint32_t incarnation_of(const struct cg_recovery *recovery, uint64_t member) {
    const struct cg_peers *peers = recovery->options.peers;
    return peers != NULL ? cg_peers_incarnation(peers, (uint32_t)member) : 0;
}

static void send_free(struct cg_snapshot_send *send) {
    struct cg_recovery *recovery = send->recovery;
    cg_list_remove(&send->node);
    recovery->send_count--;
    cg_snapshot_clear(&send->state);
    free(send->ids);
    free(send);
    cg_recovery_ended(recovery);
}

void cg_snapshot_send_release(struct cg_snapshot_send *send) {
    assert(send->uses > 0);
    if (--send->uses == 0 && send->over) {
        send_free(send);
    }
}

struct cg_snapshot_send *cg_snapshot_send_of(const struct cg_recovery *recovery,
                                             const struct cg_copyset *copyset, uint64_t number,
                                             uint64_t member) {
    struct cg_snapshot_send *send = cg_snapshot_send_to(recovery, copyset, member);
    return send != NULL && send->number == number && send->beginning == NULL ? send : NULL;
}

void cg_snapshot_send_end(struct cg_snapshot_send *send, bool complete) {
    assert(!send->over);
    struct cg_copyset *copyset = send->copyset;
    send->over = true;
    cg_timer_disarm(&send->timer);
    if (send->beginning != NULL) {
        cg_replica_answer(send->beginning, CG_REPLY(LATER));
        send->beginning = NULL;
    }
    cg_log(CG_LOG_INFO,
           "copyset %" PRIu32 "-%" PRIu32 ": member %" PRIu64
           " has %s the state up to entry %" PRIu64,
           copyset->pool, copyset->id, send->member, complete ? "copied" : "not copied",
           send->state.log.index);
    if (complete) {
        copyset->behind_member = send->member;
        copyset->behind_index = send->state.log.index;
        cg_retention_pin(send->recovery, copyset, send->state.log.index); // for a further round
    }
    cg_copyset_log_snapshot_sent(cg_copyset_raft(copyset), send->member, send->state.log.index,
                                 complete);
    if (send->uses == 0) {
        send_free(send);
    }
}

static int note_chunk(void *context, const char *name) {
    struct cg_snapshot_send *send = context;
    return cg_chunk_ids_note(name, &send->ids, &send->id_count, &send->id_capacity);
}

static void list_call(struct cg_file_op *op) {
    struct cg_snapshot_send *send = CG_CONTAINER_OF(op, struct cg_snapshot_send, op);
    struct cg_disk *disk = send->recovery->store->disk;
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(send->copyset, folder);
    op->result = disk->ops->list(disk, folder, note_chunk, send);
    cg_chunk_ids_sort(send->ids, send->id_count);
}

static void answer_begun(struct cg_snapshot_send *send) {
    const struct cg_copyset_log_saved *log = &send->state.log;
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(send->copyset), &status);
    copygate_CopyReply reply = {
        .status = CG_REPLY(OK),
        .has_copying = true,
        .copying = send->number,
        .has_index = true,
        .index = log->index,
        .has_index_term = true,
        .index_term = log->index_term,
        .has_term = true,
        .term = status.term,
        .members_count = (pb_size_t)log->config.count,
        .has_bytes = true,
        .bytes = send->state.length,
        .has_chunks = true,
        .chunks = send->id_count,
        .has_changes_from = true,
        .changes_from = send->copyset->changes.floor,
        .has_changes_only = send->changes_only,
        .changes_only = send->changes_only,
    };
    struct cg_term_end committed = cg_changes_term_end(&send->copyset->changes, send->last_term);
    reply.has_committed_index = reply.has_committed_term = committed.index != 0;
    reply.committed_index = committed.index;
    reply.committed_term = committed.term;
    for (uint32_t i = 0; i < log->config.count; i++) {
        reply.members[i] =
            (copygate_CopyMember){log->config.member[i].id, log->config.member[i].learner};
    }
    struct cg_server_request *request = send->beginning;
    send->beginning = NULL;
    cg_server_reply(request, copygate_CopyReply_fields, &reply, NULL, 0, NULL, NULL);
}

static void listed(struct cg_file_op *op) {
    struct cg_snapshot_send *send = CG_CONTAINER_OF(op, struct cg_snapshot_send, op);
    if (op->result == 0) {
        // A chunk whose file is gone is damage here, and no reason to delete it there.
        op->result = cg_chunk_ids_add_missing(&send->copyset->table, &send->ids, &send->id_count,
                                              &send->id_capacity);
    }
    if (!send->over && op->result != 0) {
        cg_log(CG_LOG_ERROR, "cannot list the chunks of copyset %" PRIu32 "-%" PRIu32 ": %s",
               send->copyset->pool, send->copyset->id, strerror((int)-op->result));
        cg_snapshot_send_end(send, false);
    } else if (!send->over) {
        answer_begun(send);
    }
    cg_snapshot_send_release(send);
}

// The list has to have all chunks that entries up to the state's index made, and the blocks that
// are read have to have them, too.
static void look_applied(struct cg_timer *timer) {
    struct cg_snapshot_send *send = CG_CONTAINER_OF(timer, struct cg_snapshot_send, timer);
    struct cg_store *store = send->recovery->store;
    uint64_t now = cg_reactor_now(store->reactor);
    if (cg_copyset_applied(send->copyset) < send->state.log.index) {
        if (now - send->began_ns > APPLY_NS ||
            cg_timer_arm(store->reactor, &send->timer, now + POLL_NS) != 0) {
            cg_snapshot_send_end(send, false);
        }
        return;
    }
    if (send->changes_only) {
        answer_begun(send);
        return;
    }
    send->uses++;
    send->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = list_call, .done = listed};
    store->disk->ops->submit(store->disk, &send->op);
}

// Without a record of the changes, or without memory, the list will have all chunks.
static void list_changes(struct cg_snapshot_send *send, const copygate_CopyRequest *asked) {
    struct cg_changes *changes = &send->copyset->changes;
    cg_changes_cut(changes, send->state.log.index);
    send->estimate = cg_progress_estimate(send->copyset, asked->since);
    if (!asked->has_since || asked->since < changes->floor) {
        return;
    }
    send->ids = malloc(((size_t)changes->chunk_count + 1) * sizeof(*send->ids));
    if (send->ids != NULL) {
        send->id_count = cg_changes_chunks(changes, asked->since, send->ids);
        cg_chunk_ids_sort(send->ids, send->id_count);
        send->changes_only = true;
        send->since = asked->since;
    }
}

void cg_snapshot_send_begin(struct cg_recovery *recovery, struct cg_copyset *copyset,
                            struct cg_server_request *request, const copygate_CopyRequest *asked) {
    uint64_t member = asked->from;
    if (!sends(copyset)) {
        cg_replica_answer(request, CG_REPLY(NOT_LEADER));
        return;
    }
    struct cg_snapshot_send *before = cg_snapshot_send_to(recovery, copyset, member);
    if (before != NULL) {
        cg_snapshot_send_end(before, false); // it has begun anew
    }
    struct cg_snapshot_send *send = NULL;
    if (!recovery->stopped && recovery->send_count < CG_SNAPSHOT_SENDS_MAX) {
        send = calloc(1, sizeof(*send));
    }
    if (send == NULL || cg_copyset_snapshot(copyset, asked->state_version, &send->state) != 0) {
        free(send);
        cg_replica_answer(request, CG_REPLY(LATER)); // the offer runs out, and is made again
        return;
    }
    struct cg_snapshot_offer *offer = offer_of(recovery, copyset, member);
    if (offer != NULL) {
        offer_end(offer);
    }
    send->recovery = recovery;
    send->copyset = copyset;
    send->member = member;
    send->last_term = asked->index_term;
    send->incarnation = incarnation_of(recovery, member);
    send->number = recovery->next_number++;
    send->began_ns = cg_reactor_now(recovery->store->reactor);
    send->heard_ns = send->began_ns;
    send->beginning = request;
    send->timer.fire = look_applied;
    cg_list_push_back(&recovery->sends, &send->node);
    recovery->send_count++;
    list_changes(send, asked);
    cg_copyset_log_snapshot_begun(cg_copyset_raft(copyset), member, send->state.log.index);
    look_applied(&send->timer);
}

// ---- Time

// A member that restarts does not always ask again: nothing on its disk may say yet that it copied.
static bool is_given_up(const struct cg_snapshot_send *send, uint64_t now) {
    return !sends(send->copyset) || now - send->heard_ns > SILENT_NS ||
           incarnation_of(send->recovery, send->member) > send->incarnation;
}

void cg_snapshot_send_tick(struct cg_recovery *recovery) {
    uint64_t now = cg_reactor_now(reactor_of(recovery));
    CG_LIST_FOREACH_SAFE (node, next, &recovery->sends) {
        struct cg_snapshot_send *send = CG_CONTAINER_OF(node, struct cg_snapshot_send, node);
        if (!send->over && is_given_up(send, now)) {
            cg_snapshot_send_end(send, false);
        }
    }
    CG_LIST_FOREACH_SAFE (node, next, &recovery->offers) {
        struct cg_snapshot_offer *offer = CG_CONTAINER_OF(node, struct cg_snapshot_offer, node);
        if (!offer->over && now >= offer->due_ns) {
            struct cg_copyset *copyset = offer->copyset;
            uint64_t member = offer->member;
            offer_end(offer);
            // The core looks at what the member has, and asks again, perhaps inside this call.
            cg_copyset_log_snapshot_sent(cg_copyset_raft(copyset), member, 0, false);
        }
    }
}

void cg_snapshot_send_stop(struct cg_recovery *recovery, const struct cg_copyset *copyset) {
    CG_LIST_FOREACH_SAFE (node, next, &recovery->sends) {
        struct cg_snapshot_send *send = CG_CONTAINER_OF(node, struct cg_snapshot_send, node);
        if (!send->over && (copyset == NULL || send->copyset == copyset)) {
            cg_snapshot_send_end(send, false);
        }
    }
    CG_LIST_FOREACH_SAFE (node, next, &recovery->offers) {
        struct cg_snapshot_offer *offer = CG_CONTAINER_OF(node, struct cg_snapshot_offer, node);
        if (!offer->over && (copyset == NULL || offer->copyset == copyset)) {
            offer_end(offer);
        }
    }
}
