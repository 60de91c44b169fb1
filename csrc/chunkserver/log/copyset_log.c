// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/log/copyset_log.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/log/state.h"

#define NO_MEMORY_NS (10 * CG_NS_PER_MS) // before it is looked for again

// ---- Life

// The log on disk does not give the entry back. Members that lack it copy the state instead. One
// that has yet to be applied here, of which not even the kind is known, comes from another member;
// where there is none, it ends this copyset's part.
static void entry_lost(struct cg_copyset_log *log) {
    bool outlived = log->lost_why == -ESTALE; // see read_at_home
    const char *why = outlived             ? "its blocks have been overwritten"
                      : log->lost_why != 0 ? strerror(-log->lost_why)
                                           : "it is missing";
    uint64_t index = log->lost;
    const struct log_slot *slot = log_index_at(&log->index, index);
    log->lost = 0;
    if (slot == NULL || slot->entry != NULL) {
        return; // it was replaced meanwhile
    }
    uint32_t pool = (uint32_t)(log->options.group >> 32);
    uint32_t copyset = (uint32_t)log->options.group;
    if (index <= log->delivered) {
        cg_log(
            outlived ? CG_LOG_INFO : CG_LOG_WARNING,
            "copyset %" PRIu32 "-%" PRIu32 ": entry %" PRIu64
            " cannot be read back from the log: %s; replicas that need it will copy the full state",
            pool, copyset, index, why);
        log->unreadable = index;
        log_relocate_cancel(log);
        return;
    }
    if (cg_raft_config(log->raft)->count > 1) {
        if (log->supplied == 0 || index != log->supplied + 1) { // a batch has many
            cg_log(CG_LOG_WARNING,
                   "copyset %" PRIu32 "-%" PRIu32 ": unapplied entry %" PRIu64
                   " cannot be read back from the log: %s; fetching it and any other lost entries "
                   "from another replica",
                   pool, copyset, index, why);
        }
        log->missing = index;
        return;
    }
    cg_log(CG_LOG_ERROR,
           "copyset %" PRIu32 "-%" PRIu32 ": unapplied entry %" PRIu64
           " cannot be read back from the log: %s; this replica is stopped",
           pool, copyset, index, why);
    log_retire(log, -EIO);
}

// Members may be given entries that are in memory now, or the state.
static void peers_ready(struct cg_copyset_log *log) {
    if (log_retired(log)) {
        return;
    }
    const struct cg_raft_config *config = cg_raft_config(log->raft);
    for (uint32_t i = 0; i < config->count; i++) {
        cg_raft_peer_ready(log->raft, config->member[i].id);
    }
    log_step(log, NULL);
}

// What was noted and collected since the last turn of the loop.
static void work(struct cg_deferred *deferred) {
    struct cg_copyset_log *log = CG_CONTAINER_OF(deferred, struct cg_copyset_log, work);
    if (log->set->error != 0) {
        log_retire(log, -EIO);
    }
    if (log->lost != 0) {
        entry_lost(log);
    }
    log_forget_unreadable(log);
    log_flush(log);
    log_append_go_on(log);
    if (log->peers_due) {
        log->peers_due = false;
        peers_ready(log);
    }
    log_notify(log);
    log_relocate_go_on(log);
}

static void fire(struct cg_timer *timer) {
    struct cg_copyset_log *log = CG_CONTAINER_OF(timer, struct cg_copyset_log, timer);
    log->timer_for = UINT64_MAX;
    if (log->install.logging || log_silent(log)) {
        return;
    }
    if (!log_has_memory(log, 0)) {
        struct cg_reactor *reactor = log->set->options.reactor;
        (void)cg_timer_arm(reactor, timer, cg_reactor_now(reactor) + NO_MEMORY_NS);
        return;
    }
    log_flush(log);
    uint64_t now = log_now(log);
    if (cg_raft_deadline(log->raft) <= now) {
        cg_raft_tick(log->raft, now);
    }
    log_step(log, NULL);
    log_notify(log);
}

static void init_lists(struct cg_copyset_log *log) {
    cg_list_init(&log->bucket);
    cg_list_init(&log->configs);
    cg_list_init(&log->work.node);
    cg_list_init(&log->reads_new);
    cg_list_init(&log->proposals);
    cg_list_init(&log->failed);
    cg_list_init(&log->reads_asked);
    cg_list_init(&log->reads_ready);
    cg_list_init(&log->reads_failed);
    cg_list_init(&log->wanting);
    cg_list_init(&log->bypass.unwritten);
    cg_list_init(&log->bypass.at_home);
    cg_list_init(&log->bypass.held);
    cg_list_init(&log->bypass.holding);
}

static int create_core(struct cg_copyset_log *log, const struct cg_copyset_log_saved *saved) {
    const struct cg_raft_restored restored = {
        .term = saved->term,
        .vote = saved->vote,
        .base_index = saved->index,
        .base_term = saved->index_term,
        .config = saved->config,
    };
    int result = log_core_create(log, &restored, &log->raft);
    if (result == 0 && !log_config_push(log, saved->index, &saved->config)) {
        return -ENOMEM;
    }
    return result;
}

static void destroy(struct cg_copyset_log *log) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(&log->configs)) != NULL) {
        free(CG_CONTAINER_OF(node, struct log_config, node));
    }
    log_index_destroy(&log->index);
    log_bypassed_forget(log, UINT64_MAX);
    log_relocated_drop(log);
    if (log->raft != NULL) {
        cg_raft_destroy(log->raft);
    }
    free(log);
}

int cg_copyset_log_create(const struct cg_copyset_log_options *options,
                          const struct cg_copyset_log_saved *saved, struct cg_copyset_log **out) {
    if (options->group == 0 || options->self == 0) {
        return -EINVAL;
    }
    if (cg_log_set_find(options->set, options->group) != NULL) {
        return -EEXIST;
    }
    struct cg_copyset_log *log = calloc(1, sizeof(*log));
    if (log == NULL) {
        return -ENOMEM;
    }
    log->set = options->set;
    log->options = *options;
    log->terms_max = LOG_TERMS_MAX;
    log->work.run = work;
    log->timer.fire = fire;
    log->timer_for = UINT64_MAX;
    log->delivered = saved->index;
    init_lists(log);
    log_index_init(&log->index, saved->index);
    int result = create_core(log, saved);
    if (result != 0) {
        destroy(log);
        return result;
    }
    cg_raft_status(log->raft, &log->status);
    log_set_add(log->set, log);
    *out = log;
    return 0;
}

int cg_copyset_log_start(struct cg_copyset_log *log) {
    assert(!log->started && log->set->wal != NULL);
    if (!log_has_memory(log, 0)) {
        return -ENOMEM;
    }
    cg_raft_status(log->raft, &log->status);
    // To lead takes a term more.
    int result = log->status.terms < log->terms_max ? 0 : log_terms_widen(log);
    if (result == 0) {
        result = log->copies_lack != 0 ? -EBADMSG : cg_raft_start(log->raft, log_now(log));
    }
    if (result != 0) {
        return result;
    }
    log->started = true;
    log_relocated_drop(log);
    log_step(log, NULL);
    if (log->set->error != 0) {
        log_retire(log, -EIO);
    }
    if (log->stops_at_start) {
        log_retire(log, -ESTALE);
    }
    log_defer(log);
    return 0;
}

void cg_copyset_log_stop(struct cg_copyset_log *log) {
    log->stops_at_start = !log->started;
    if (log->started && !log->stopped) {
        log->stopped = true;
        log_retire(log, -ESTALE);
        log_notify(log);
    }
}

bool cg_copyset_log_idle(const struct cg_copyset_log *log) {
    return log->appending == 0 && !log->fetching;
}

void cg_copyset_log_destroy(struct cg_copyset_log *log) {
    assert(cg_copyset_log_idle(log) && (!log->started || log_retired(log)));
    log_fetch_forget(log);
    cg_reactor_undefer(&log->work);
    cg_timer_disarm(&log->timer);
    cg_list_remove(&log->bucket);
    destroy(log);
}

// ---- Entries

bool cg_copyset_log_ready(const struct cg_copyset_log *log) {
    return log_ready(log);
}

uint64_t cg_copyset_log_leader(const struct cg_copyset_log *log) {
    return log->status.leader;
}

int cg_copyset_log_propose(struct cg_copyset_log *log, struct cg_log_proposal *proposal) {
    assert(proposal->entry != NULL && proposal->failed != NULL);
    if (log->set->error != 0) {
        return -EIO;
    }
    if (!log_ready(log)) {
        return -EPERM;
    }
    if (log->status.transferee != 0 ||
        log->index.last - log->status.commit_index >= LOG_UNCOMMITTED_MAX ||
        !log_has_memory(log, 1)) {
        return -EAGAIN;
    }
    struct cg_log_entry *entry = proposal->entry;
    struct log_slot *slot = log_index_push(&log->index);
    slot->entry = entry;
    slot->lsn = cg_wal_tail(log->set->wal);
    slot->bytes = entry->meta_length + entry->payload_length;
    entry->term = log->status.term;
    entry->index = log->index.last;
    proposal->index = log->index.last;
    cg_list_push_back(&log->proposals, &proposal->node);
    log->proposed++;
    log_defer(log);
    return 0;
}

struct cg_log_proposal *cg_copyset_log_next_proposal(const struct cg_copyset_log *log,
                                                     const struct cg_log_proposal *after) {
    struct cg_list *node = after != NULL ? after->node.next : log->proposals.next;
    return node != &log->proposals ? CG_CONTAINER_OF(node, struct cg_log_proposal, node) : NULL;
}

// ---- Members

static int refusal(struct cg_copyset_log *log) {
    if (log->set->error != 0) {
        return -EIO;
    }
    if (!log_leads(log)) {
        return -EPERM;
    }
    return log_has_memory(log, 0) ? 0 : -EAGAIN;
}

// A minority may only go on with a state that is whole.
static int force_refusal(const struct cg_copyset_log *log) {
    if (log->set->error != 0) {
        return -EIO;
    }
    if (log->install.discarded) {
        return -EINVAL;
    }
    return log->started && !log->install.under_way ? 0 : -EAGAIN;
}

int cg_copyset_log_change(struct cg_copyset_log *log, enum cg_raft_change kind, uint64_t member) {
    return cg_copyset_log_change_as_planned(log, kind, member, (struct cg_raft_plan){0});
}

int cg_copyset_log_change_as_planned(struct cg_copyset_log *log, enum cg_raft_change kind,
                                     uint64_t member, struct cg_raft_plan plan) {
    bool alone = kind == CG_RAFT_FORCE || kind == CG_RAFT_DEMOTE;
    int result = alone ? force_refusal(log) : refusal(log);
    if (result != 0) {
        return result;
    }
    log_flush(log);
    result = cg_raft_change_as_planned(log->raft, log_now(log), kind, member, plan);
    log_step(log, NULL);
    log_notify(log);
    return result;
}

int cg_copyset_log_probe(struct cg_copyset_log *log) {
    int result = refusal(log);
    if (result != 0) {
        return result;
    }
    log_flush(log);
    result = cg_raft_probe(log->raft, log_now(log));
    log_step(log, NULL);
    log_notify(log);
    return result;
}

bool cg_copyset_log_transferring(const struct cg_copyset_log *log) {
    return log->status.transferee != 0;
}

void cg_copyset_log_set_reluctant(struct cg_copyset_log *log, bool reluctant) {
    cg_raft_set_reluctant(log->raft, reluctant);
}

int cg_copyset_log_transfer(struct cg_copyset_log *log, uint64_t member) {
    int result = refusal(log);
    if (result != 0) {
        return result;
    }
    log_flush(log);
    result = cg_raft_transfer(log->raft, log_now(log), member);
    log_step(log, NULL);
    log_notify(log);
    return result;
}

uint64_t cg_copyset_log_undelivered(const struct cg_copyset_log *log) {
    uint64_t bytes = 0;
    for (uint64_t at = log->delivered + 1; at <= log->index.last; at++) {
        bytes += log_index_at(&log->index, at)->bytes;
    }
    return bytes;
}

uint64_t cg_copyset_log_bytes_after(const struct cg_copyset_log *log, uint64_t index) {
    enum { SAMPLES = 128 }; // each heartbeat asks this for every member, on the reactor's thread
    uint64_t from = index > log->index.base ? index : log->index.base;
    if (from >= log->index.last) {
        return 0;
    }
    uint64_t count = log->index.last - from;
    uint64_t samples = count < SAMPLES ? count : SAMPLES;
    uint64_t bytes = 0;
    for (uint64_t i = 0; i < samples; i++) {
        bytes += log_index_at(&log->index, from + 1 + i * count / samples)->bytes;
    }
    return bytes * count / samples;
}

void cg_copyset_log_status(const struct cg_copyset_log *log, struct cg_copyset_log_status *out) {
    const struct cg_raft_status *status = &log->status;
    *out = (struct cg_copyset_log_status){
        .role = status->role,
        .ready = log_ready(log),
        .quiet = status->quiet,
        .term = status->term,
        .leader = status->leader,
        .base_index = status->base_index,
        .last_index = log->index.last,
        .last_term = log->proposed > 0 ? status->term : cg_raft_term_at(log->raft, log->index.last),
        .durable_index = status->durable_index,
        .commit_index = status->commit_index,
        .delivered_index = log->delivered,
        .applied_index = status->applied_index,
        .config = *cg_raft_config(log->raft),
        .config_index = log_config_as_of(log, UINT64_MAX)->index,
        .now_ns = log_now(log),
    };
    for (uint32_t i = 0; log_leads(log) && i < out->config.count; i++) {
        struct cg_copyset_log_peer_status *peer = &out->peer[out->peer_count];
        peer->id = out->config.member[i].id;
        out->peer_count += cg_raft_progress(log->raft, peer->id, &peer->progress);
    }
}
