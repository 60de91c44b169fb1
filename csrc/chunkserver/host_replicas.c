// SPDX-License-Identifier: BSD-3-Clause
//
// What the host does with this server's replicas: makes and deletes them, tells where the others
// are, changes members and leaders, looks at them.
#include <errno.h>

#include "chunkserver/state.h"
#include "chunkserver/store/copyset_install.h"

// ---- Where the others are

struct peer {
    uint32_t chunkserver;
    uint32_t incarnation;
    const char *address;
    struct cg_endpoint endpoint;
};

static void set_peer(struct cg_host_call *call) {
    const struct peer *peer = call->with;
    call->result = cg_peers_set(call->server->peers, peer->chunkserver, peer->incarnation,
                                peer->address, &peer->endpoint);
    cg_host_finish(call);
}

int cg_chunkserver_set_peer(struct cg_chunkserver *server, uint32_t chunkserver,
                            uint32_t incarnation, const char *address) {
    struct peer peer = {.chunkserver = chunkserver, .incarnation = incarnation, .address = address};
    int result = cg_endpoint_parse(address, &peer.endpoint);
    return result == 0 ? cg_host_call(server, set_peer, &peer) : result;
}

// ---- Replicas

static void add_copyset(struct cg_host_call *call) {
    call->result = cg_store_add_copyset(call->server->store, call->with);
    cg_host_finish(call);
}

int cg_chunkserver_add_copyset(struct cg_chunkserver *server, const struct cg_copyset_spec *spec) {
    struct cg_copyset_spec wanted = *spec;
    return cg_host_call(server, add_copyset, &wanted);
}

struct removal {
    struct cg_host_call *call;
    uint32_t pool;
    uint32_t copyset;
    uint64_t member;
    struct cg_recovery_forget forget;
};

static void removed(void *user, int status) {
    struct cg_host_call *call = user;
    call->result = status;
    cg_host_finish(call);
}

// Nothing is copied to it or from it any more.
static void forgotten(struct cg_recovery_forget *forget) {
    const struct removal *removal = CG_CONTAINER_OF(forget, struct removal, forget);
    cg_store_remove_copyset(removal->call->server->store, removal->pool, removal->copyset,
                            removal->member, removed, removal->call);
}

static void remove_copyset(struct cg_host_call *call) {
    struct removal *removal = call->with;
    struct cg_copyset *copyset =
        cg_store_copyset(call->server->store, removal->pool, removal->copyset);
    removal->call = call;
    removal->forget = (struct cg_recovery_forget){.copyset = copyset, .done = forgotten};
    if (copyset != NULL && cg_copyset_member(copyset) == removal->member) {
        // A state copy would otherwise wait for its last record, which a full log does not take.
        cg_copyset_log_stop(cg_copyset_raft(copyset));
        cg_recovery_forget(call->server->recovery, &removal->forget);
    } else {
        forgotten(&removal->forget);
    }
}

int cg_chunkserver_remove_copyset(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                                  uint64_t member) {
    struct removal removal = {.pool = pool, .copyset = copyset, .member = member};
    return cg_host_call(server, remove_copyset, &removal);
}

// ---- Members and leaders

struct member_change {
    uint32_t pool;
    uint32_t copyset;
    uint64_t member;
    enum cg_raft_change kind;
    struct cg_raft_plan plan;
};

static struct cg_copyset_log *log_of(const struct cg_host_call *call) {
    const struct member_change *change = call->with;
    struct cg_copyset *copyset =
        cg_store_copyset(call->server->store, change->pool, change->copyset);
    return copyset != NULL ? cg_copyset_raft(copyset) : NULL;
}

static void change(struct cg_host_call *call) {
    const struct member_change *wanted = call->with;
    struct cg_copyset_log *log = log_of(call);
    call->result = -ENOENT;
    if (log != NULL) {
        call->result =
            cg_copyset_log_change_as_planned(log, wanted->kind, wanted->member, wanted->plan);
    }
    cg_host_finish(call);
}

int cg_chunkserver_change(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                          enum cg_raft_change kind, uint64_t member, struct cg_raft_plan plan) {
    struct member_change wanted = {pool, copyset, member, kind, plan};
    return cg_host_call(server, change, &wanted);
}

static void transfer(struct cg_host_call *call) {
    struct cg_copyset_log *log = log_of(call);
    const struct member_change *wanted = call->with;
    call->result = log != NULL ? cg_copyset_log_transfer(log, wanted->member) : -ENOENT;
    cg_host_finish(call);
}

int cg_chunkserver_transfer(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                            uint64_t member) {
    struct member_change wanted = {.pool = pool, .copyset = copyset, .member = member};
    return cg_host_call(server, transfer, &wanted);
}

static void probe(struct cg_host_call *call) {
    struct cg_copyset_log *log = log_of(call);
    call->result = log != NULL ? cg_copyset_log_probe(log) : -ENOENT;
    cg_host_finish(call);
}

int cg_chunkserver_probe(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset) {
    struct member_change wanted = {.pool = pool, .copyset = copyset};
    return cg_host_call(server, probe, &wanted);
}

static void silence(struct cg_host_call *call) {
    const struct member_change *wanted = call->with;
    struct cg_copyset *copyset =
        cg_store_copyset(call->server->store, wanted->pool, wanted->copyset);
    if (copyset != NULL && cg_copyset_member(copyset) == wanted->member) {
        cg_copyset_log_stop(cg_copyset_raft(copyset));
    } else {
        call->result = -ENOENT;
    }
    cg_host_finish(call);
}

int cg_chunkserver_silence(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                           uint64_t member) {
    struct member_change wanted = {.pool = pool, .copyset = copyset, .member = member};
    return cg_host_call(server, silence, &wanted);
}

// The voter that has most of the log and answers; 0: there is no other one.
static uint64_t successor(const struct cg_chunkserver *server,
                          const struct cg_copyset_log_status *status) {
    const struct cg_copyset_log_peer_status *best = NULL;
    for (uint32_t i = 0; i < status->peer_count; i++) {
        const struct cg_copyset_log_peer_status *peer = &status->peer[i];
        if (!peer->progress.learner && !cg_peers_down(server->peers, (uint32_t)peer->id) &&
            (best == NULL || peer->progress.match > best->progress.match)) {
            best = peer;
        }
    }
    return best != NULL ? best->id : 0;
}

void cg_hand_over_all(struct cg_chunkserver *server) {
    uint32_t count = cg_store_copyset_count(server->store);
    for (uint32_t i = 0; i < count; i++) {
        struct cg_copyset_log *log = cg_copyset_raft(cg_store_copyset_at(server->store, i));
        struct cg_copyset_log_status status;
        cg_copyset_log_status(log, &status);
        uint64_t member = status.role == CG_RAFT_LEADER ? successor(server, &status) : 0;
        if (member != 0) {
            // Refused, or not taken in time: the others elect one when this server is gone.
            (void)cg_copyset_log_transfer(log, member);
        }
    }
}

bool cg_handing_over(struct cg_chunkserver *server) {
    uint32_t count = cg_store_copyset_count(server->store);
    for (uint32_t i = 0; i < count; i++) {
        struct cg_copyset_log *log = cg_copyset_raft(cg_store_copyset_at(server->store, i));
        struct cg_copyset_log_status status;
        cg_copyset_log_status(log, &status);
        if (status.role == CG_RAFT_LEADER && successor(server, &status) != 0) {
            return true;
        }
    }
    return false;
}

// ---- Looking at them

struct copysets {
    struct cg_chunkserver_copyset *out;
    uint32_t max;
    uint32_t count;
};

static struct cg_chunkserver_lag lag_of(struct cg_chunkserver *server, struct cg_copyset *copyset,
                                        const struct cg_copyset_log_peer_status *peer) {
    struct cg_recovery_progress copy;
    if (cg_recovery_progress(server->recovery, copyset, peer->id, &copy)) {
        return (struct cg_chunkserver_lag){
            .needs_copy = true, .left_bytes = copy.left_bytes, .sent_bytes = copy.sent_bytes};
    }
    return (struct cg_chunkserver_lag){
        .left_bytes = cg_copyset_log_bytes_after(cg_copyset_raft(copyset), peer->progress.match),
    };
}

static void collect_copysets(struct cg_host_call *call) {
    struct copysets *copysets = call->with;
    struct cg_store *store = call->server->store;
    uint32_t count = cg_store_copyset_count(store);
    for (uint32_t i = 0; i < count && i < copysets->max; i++) {
        struct cg_copyset *copyset = cg_store_copyset_at(store, i);
        copysets->out[i] = (struct cg_chunkserver_copyset){
            .pool = cg_copyset_pool(copyset),
            .copyset = cg_copyset_id(copyset),
            .member = cg_copyset_member(copyset),
            .incomplete = cg_copyset_incomplete(copyset),
            .idle = !cg_store_wants_leaders(store),
        };
        struct cg_chunkserver_copyset *out = &copysets->out[i];
        cg_copyset_log_status(cg_copyset_raft(copyset), &out->log);
        for (uint32_t j = 0; j < out->log.peer_count; j++) {
            out->lag[j] = lag_of(call->server, copyset, &out->log.peer[j]);
        }
    }
    copysets->count = count;
    cg_host_finish(call);
}

uint32_t cg_chunkserver_copysets(struct cg_chunkserver *server, struct cg_chunkserver_copyset *out,
                                 uint32_t max) {
    struct copysets copysets = {.out = out, .max = max};
    cg_host_call(server, collect_copysets, &copysets);
    return copysets.count;
}
