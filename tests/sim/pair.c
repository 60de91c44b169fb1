// SPDX-License-Identifier: BSD-3-Clause
//
// --pair: two voters, and an MDS that keeps their grant by the rules of decision 109. Reports and
// answers are lost and delayed, and a member sometimes asks without a reason. The MDS also moves
// replicas, and is restored from its first backup.
#include <string.h>

#include "raft/raft_internal.h"
#include "sim.h"

enum { OPEN = 100, CLOSED, MISSING }; // holders, besides the members
enum { NO_STEP = -1, TRANSFER = -2 }; // steps, besides enum cg_raft_change
enum { HEARTBEATS = 0, SLOTS = 512 }; // the numbers of events

// A member's report, which travels back with the MDS's step.
struct note {
    bool used, is_answer;
    uint64_t node;
    uint32_t incarnation;
    uint64_t term;
    bool leads; // with a committed configuration
    bool asks;
    struct cg_raft_config config;
    uint64_t index;
    uint64_t ready; // a learner that has caught up
    int step;
    uint64_t member;
};

static struct {
    struct note note[SLOTS];
    struct cg_raft_config config;
    uint64_t index;
    uint64_t holder, term;
    uint64_t first_term[SIM_NODES + 1]; // plus 1, since the grant is missing
    bool moves, restored, has_lost_disk;
    uint64_t demoter[SIM_TERMS]; // the member that logged a demotion in each term
} mds;

static const struct cg_raft_config founders = {.count = 2, .member = {{.id = 1}, {.id = 2}}};

#define WEAK(name) (sim->options.mutation == SIM_MUTATION_##name)

static uint32_t voters(const struct cg_raft_config *config) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < config->count; i++) {
        count += !config->member[i].learner;
    }
    return count;
}

static bool votes(const struct cg_raft_config *config, uint64_t id) {
    for (uint32_t i = 0; i < config->count; i++) {
        if (config->member[i].id == id) {
            return !config->member[i].learner;
        }
    }
    return false;
}

static void post(struct sim *sim, const struct note *note) {
    uint64_t election = sim->profile.election_ns;
    if (!sim->calm && sim_below(sim, 10) == 0) {
        return;
    }
    bool late = !sim->calm && sim_below(sim, 10) == 0;
    uint64_t delay = sim_spread(sim, late ? 3 * election : election / 50);
    for (uint32_t i = 1; i < SLOTS; i++) {
        if (!mds.note[i].used) {
            mds.note[i] = *note;
            mds.note[i].used = true;
            sim_push(sim, sim->now + delay, SIM_PAIR, 0, i);
            return;
        }
    }
}

// ---- Members

static void heartbeat(struct sim *sim, const struct sim_node *node) {
    const struct cg_raft *raft = node->raft;
    struct note note = {
        .node = node->id,
        .incarnation = node->incarnation,
        .term = raft->term,
        .config = *cg_raft_config(raft),
        .index = raft->config[raft->config_count - 1].index,
    };
    note.leads = raft->role == CG_RAFT_LEADER && note.index <= raft->commit_index;
    bool stands = raft->role == CG_RAFT_PRE_CANDIDATE || raft->role == CG_RAFT_CANDIDATE;
    // The loss of the holder's disk needs an operator, so a failing disk gets no grant.
    note.asks = raft->voter && voters(&note.config) == 2 && raft->role != CG_RAFT_RETIRED &&
                !node->failing && (stands || (!sim->calm && sim_below(sim, 40) == 0));
    for (uint32_t i = 0; note.leads && i < raft->peer_count; i++) {
        const struct raft_peer *peer = &raft->peer[i];
        if (peer->learner && peer->state == RAFT_REPLICATE &&
            peer->match + 16 > raft->log.last_index && !sim->node[peer->id].dead) {
            note.ready = peer->id;
        }
    }
    post(sim, &note);
}

// Each attempt takes one of the few nodes, so only one that will succeed is made.
static bool can_add(const struct sim *sim, const struct cg_raft *raft, const struct note *note) {
    return sim->nodes_made < SIM_NODES && raft->term == note->term && raft_knows_commit(raft) &&
           raft->transferee == 0 && cg_raft_config(raft)->count == note->config.count &&
           voters(cg_raft_config(raft)) == voters(&note->config);
}

static void on_answer(struct sim *sim, struct note *note) {
    struct sim_node *node = &sim->node[note->node];
    if (!node->up || node->incarnation != note->incarnation) {
        return;
    }
    if (node->paused_until > sim->now) {
        post(sim, note);
        return;
    }
    if (note->step == TRANSFER) {
        sim_transfer(sim, node, note->member);
        return;
    }
    if (note->step == CG_RAFT_ADD_LEARNER) {
        if (!can_add(sim, node->raft, note)) {
            return;
        }
        note->member = sim_node_make(sim, NULL)->id;
    }
    const struct cg_raft_plan plan = {note->term, voters(&note->config)};
    uint64_t term = node->raft->term;
    if (sim_change(sim, node, (enum cg_raft_change)note->step, note->member, plan) == 0 &&
        note->step == CG_RAFT_DEMOTE) {
        mds.demoter[term + 1] = node->id;
    }
}

void pair_forget_lost(struct sim *sim, uint64_t member, uint64_t term) {
    for (uint32_t i = 0; i < sim->pool_used; i++) {
        struct sim_entry *entry = &sim->pool[i];
        if (entry->type == CG_RAFT_ENTRY_CONFIG && entry->term > term &&
            mds.demoter[entry->term] == member) {
            mds.demoter[entry->term] = 0;
            entry->term = 0;
        }
    }
}

// ---- The MDS

static bool take_grant(const struct sim *sim, const struct note *note, uint64_t holder) {
    bool is_free = mds.holder == OPEN || mds.holder == holder;
    if (!votes(&mds.config, note->node) || (!is_free && !WEAK(SECOND_HOLDER))) {
        return false;
    }
    mds.holder = holder;
    mds.term = note->term > mds.term ? note->term : mds.term;
    return true;
}

static void observe(const struct sim *sim, const struct note *note) {
    if (note->index > mds.index) {
        mds.config = note->config;
        mds.index = note->index;
    }
    bool opens = note->term > mds.term || (WEAK(SAME_TERM_RELEASES) && note->term == mds.term);
    for (uint32_t i = 0; mds.holder == MISSING && i < note->config.count; i++) {
        uint64_t first = mds.first_term[note->config.member[i].id];
        opens = opens && (note->config.member[i].learner || (first != 0 && first <= note->term));
    }
    if (opens && voters(&note->config) == 2) {
        mds.holder = OPEN;
    }
}

static void choose(struct note *note, int step, uint64_t member) {
    note->step = step;
    note->member = member;
}

static void plan_step(struct sim *sim, struct note *note) {
    const struct cg_raft_config *config = &note->config;
    uint32_t count = voters(config);
    uint64_t other = 0, learner = 0, dead = 0;
    for (uint32_t i = 0; i < config->count; i++) {
        uint64_t id = config->member[i].id;
        if (id == note->node) {
            continue;
        }
        dead = sim->node[id].dead ? id : dead;
        if (config->member[i].learner) {
            learner = id;
        } else if (other == 0 || sim_below(sim, 2)) {
            other = id;
        }
    }
    bool moving = mds.moves && !sim->calm;
    if (count == 3) {
        choose(note, CG_RAFT_REMOVE, dead != 0 ? dead : other);
        mds.moves = false;
    } else if (dead != 0 && !votes(config, dead)) {
        choose(note, CG_RAFT_REMOVE, dead);
    } else if (note->ready != 0 && (count == 1 || (moving && (WEAK(THIRD_UNGUARDED) ||
                                                              take_grant(sim, note, CLOSED))))) {
        choose(note, CG_RAFT_PROMOTE, note->ready);
    } else if (learner == 0 && (count == 1 || moving)) {
        choose(note, CG_RAFT_ADD_LEARNER, 0);
    } else if (count == 2 && mds.holder != OPEN && !WEAK(NO_TRANSFER)) {
        choose(note, TRANSFER, other);
    }
}

static void on_report(struct sim *sim, struct note *note) {
    if (mds.holder == MISSING && mds.first_term[note->node] == 0) {
        mds.first_term[note->node] = note->term + 1;
    }
    note->step = NO_STEP;
    if (note->leads) {
        observe(sim, note);
    }
    if (note->asks && take_grant(sim, note, note->node)) {
        choose(note, CG_RAFT_DEMOTE, note->node);
    } else if (note->leads) {
        plan_step(sim, note);
    }
    sim_trace(sim, "mds: node %lu in term %lu%s: holder %lu in term %lu, step %d", note->node,
              note->term, note->asks ? " asks" : "", mds.holder, mds.term, note->step);
    note->is_answer = true;
    if (note->step != NO_STEP) {
        post(sim, note);
    }
}

// ---- The run

void pair_plan(struct sim *sim) {
    memset(&mds, 0, sizeof(mds));
    mds.config = founders;
    mds.holder = OPEN;
    sim->profile.voters = 2;
    sim_push(sim, sim->now + SIM_MS, SIM_PAIR, 0, HEARTBEATS);
}

void pair_event(struct sim *sim, uint32_t number) {
    if (number == HEARTBEATS) {
        for (uint64_t id = 1; id <= sim->nodes_made; id++) {
            if (sim->node[id].up && sim->node[id].paused_until <= sim->now) {
                heartbeat(sim, &sim->node[id]);
            }
        }
        uint64_t pause = sim_spread(sim, sim->profile.election_ns / 3);
        sim_push(sim, sim->now + pause, SIM_PAIR, 0, HEARTBEATS);
        return;
    }
    struct note note = mds.note[number];
    mds.note[number].used = false;
    if (note.node != 0) {
        (note.is_answer ? on_answer : on_report)(sim, &note);
    }
}

// A report does not outlive the restore, but an answer does.
static void restore(struct sim *sim) {
    sim_trace(sim, "mds: restored");
    for (uint32_t i = 0; i < SLOTS; i++) {
        mds.note[i].node *= mds.note[i].is_answer;
    }
    memset(mds.first_term, 0, sizeof(mds.first_term));
    mds.config = founders;
    mds.index = mds.term = 0;
    mds.holder = MISSING;
    mds.restored = true;
}

// One disk in a run, and only while the status is healthy.
static void lose_disk(struct sim *sim, struct sim_node *node) {
    if (mds.has_lost_disk || mds.holder != OPEN || voters(&mds.config) != 2 || !node->up) {
        return;
    }
    for (uint32_t i = 0; i < SLOTS; i++) {
        mds.note[i].node *= mds.note[i].node != node->id;
    }
    mds.has_lost_disk = true;
    mds.restored = false;
    sim_lose_disk(sim, node);
}

bool pair_fault(struct sim *sim, enum sim_fault_kind fault) {
    switch (fault) {
    case SIM_GROW:
        mds.moves = true;
        return true;
    case SIM_SHRINK:
        if (sim_below(sim, 4) == 0) {
            restore(sim);
        }
        return true;
    case SIM_DISK_ERROR:
        lose_disk(sim, &sim->node[1 + sim_below(sim, sim->nodes_made)]);
        return true;
    case SIM_ROT:
    case SIM_BACKUP:
    case SIM_RESTORE:
    case SIM_DOUBLE:
        return true;
    default:
        return false;
    }
}

// After the loss of a disk, a closed or missing grant needs an operator.
void pair_check_end(struct sim *sim, const struct sim_node *leader) {
    if (leader == NULL) {
        if (!mds.has_lost_disk || (mds.holder != CLOSED && !mds.restored)) {
            sim_fail(sim, "no member continues; the holder is %lu", mds.holder);
        }
        return;
    }
    bool lacks_nodes = mds.has_lost_disk && sim->nodes_made == SIM_NODES;
    if ((mds.holder != OPEN || voters(&mds.config) != 2) && !lacks_nodes) {
        sim_fail(sim, "not healthy at the end: holder %lu, %u voters", mds.holder,
                 voters(&mds.config));
    }
}
