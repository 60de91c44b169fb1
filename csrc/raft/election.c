// SPDX-License-Identifier: BSD-3-Clause
// Leader election [3.4, 3.6.1] with pre-vote [9.6]. A follower refuses to vote while it hears from
// a leader [4.2.3]. Leases depend on that promise.
//
// A write can take longer than an election timeout. Three rules (not in the dissertation) keep the
// next election from overtaking one that waits for disks:
// - A server that is writing a vote neither campaigns nor answers pre-votes.
// - Nor does a candidate, for twice the time that its own vote took. It repeats its requests.
// - A vote still counts during the candidate's next pre-vote, because a quick candidate cannot know
//   how slow its voters are.
#include <assert.h>

#include "raft/raft_internal.h"

// The longest wait for votes, in election timeouts. One write that hung says little about others.
#define VOTES_WAIT_MAX 32U

void raft_reset_election(struct cg_raft *raft) {
    uint64_t timeout = raft->options.election_timeout_ns;
    raft->election_ns = raft->now_ns + timeout + raft_random(raft) % timeout;
}

void raft_become_follower(struct cg_raft *raft, uint64_t term, uint64_t leader) {
    assert(term >= raft->term);
    if (raft->role == CG_RAFT_LEADER) {
        raft_end_transfer(raft);
        raft_fail_reads(raft);
    }
    bool news = raft->role != CG_RAFT_FOLLOWER || raft->term != term || raft->leader != leader;
    raft->role_changed = raft->role_changed || news;
    if (term > raft->term) {
        raft->term = term;
        raft->vote = 0;
        raft->state_dirty = true;
        raft->vote_reply_due = false;
    }
    if (news && !(CG_RAFT_MUTATED(AGREEMENT_KEPT) && raft->leader == leader)) {
        // Committed entries are in every leader's log, so the logs match up to the commit index
        // [3.6.3]. Nothing more is known, even if the same server led before: it may have lost
        // entries that it had not synced.
        raft->verified = raft->commit_index;
        raft->acked = 0;
        raft->ack_target = 0;
        raft->ack_due = false;
        raft->heartbeat_reply_due = false;
        raft->seen_round = 0;
    }
    raft->role = CG_RAFT_FOLLOWER;
    raft->leader = leader;
    raft->forced = false;
    raft->campaigning = false;
    raft->quiet = false;
    raft->pre_votes = 0;
    raft->waited = false;
    raft_reset_election(raft);
}

// Records a message from the leader of the current term.
void raft_heard_leader(struct cg_raft *raft, uint64_t leader) {
    assert(raft->role != CG_RAFT_LEADER);
    if (raft->role != CG_RAFT_FOLLOWER || raft->leader != leader) {
        raft_become_follower(raft, raft->term, leader);
    }
    raft->heard_ns = raft->now_ns;
    raft->heard_any = true;
    raft->quiet = false;
    raft->waited = false;
    raft->campaigns = 0;
    raft_reset_election(raft);
}

// Returns true while this server must not help to depose a leader [4.2.3].
bool raft_leader_alive(const struct cg_raft *raft) {
    if (raft->role == CG_RAFT_LEADER || raft->quiet) {
        return true; // a member's vote request wakes a quiet group before this check
    }
    return raft->heard_any && raft->now_ns - raft->heard_ns < raft->options.election_timeout_ns;
}

// Returns true if the candidate's log is at least as up to date as ours [3.6.1].
static bool up_to_date(const struct cg_raft *raft, const struct cg_raft_message *message) {
    if (CG_RAFT_MUTATED(VOTE_ANY_LOG)) {
        return true;
    }
    uint64_t last_term = log_terms_last(&raft->log);
    return message->last_term > last_term ||
           (message->last_term == last_term && message->last_index >= raft->log.last_index);
}

// ---- Candidates

static void ask_voters(struct cg_raft *raft) {
    for (uint32_t i = 0; i < raft->peer_count; i++) {
        struct raft_peer *peer = &raft->peer[i];
        peer->answered = false;
        peer->granted = false;
        peer->ask_vote = !peer->learner;
    }
}

// Schedules the next attempt with exponential backoff, from the heartbeat interval up to the
// election timeout.
//
// After a pre-vote: voters that heard from the leader slightly later do not answer yet. The retry
// comes soon, because no other server may be electable.
//
// After a campaign's requests: two servers that began at the same moment may have split the vote.
static void reset_soon(struct cg_raft *raft, unsigned *times) {
    uint64_t pause = raft->options.heartbeat_interval_ns << *times;
    if (pause >= raft->options.election_timeout_ns) {
        raft_reset_election(raft);
        return;
    }
    (*times)++;
    raft->election_ns = raft->now_ns + pause + raft_random(raft) % pause;
}

static void pre_campaign(struct cg_raft *raft) {
    if (CG_RAFT_MUTATED(NO_PRE_VOTE)) {
        raft_campaign(raft, false);
        return;
    }
    raft->role_changed = raft->role_changed || raft->role != CG_RAFT_PRE_CANDIDATE;
    raft->role = CG_RAFT_PRE_CANDIDATE;
    raft->leader = 0;
    reset_soon(raft, &raft->pre_votes);
    ask_voters(raft);
    raft_count_votes(raft);
}

// Starts an election in a new term [3.4]. The requests are sent once term and vote are durable.
void raft_campaign(struct cg_raft *raft, bool forced) {
    assert(raft->role != CG_RAFT_LEADER && raft_may_lead(raft));
    raft->role = CG_RAFT_CANDIDATE;
    raft->leader = 0;
    raft->role_changed = true;
    raft->term++;
    raft->vote = raft->options.id;
    raft->state_dirty = true;
    raft->vote_reply_due = false;
    raft->ack_due = false;
    raft->heartbeat_reply_due = false;
    raft->forced = forced;
    raft->quiet = false;
    raft->pre_votes = 0;
    raft->campaigning = true;
    raft->campaign_ns = raft->now_ns;
    for (uint32_t i = 0; i < raft->peer_count; i++) {
        raft->peer[i].voted = false;
    }
    ask_voters(raft);
    if (CG_RAFT_MUTATED(SELF_VOTE_NOT_DURABLE)) {
        raft_count_votes(raft);
    }
}

// Restarts the election timer, which has stood still. A voter's write may have to wait for one that
// is in progress, so a candidate allows for two.
void raft_vote_written(struct cg_raft *raft) {
    if (raft->role != CG_RAFT_CANDIDATE) {
        raft_reset_election(raft);
        return;
    }
    uint64_t wait = 2 * (raft->now_ns - raft->campaign_ns);
    uint64_t max = VOTES_WAIT_MAX * raft->options.election_timeout_ns;
    raft->votes_due_ns = raft->now_ns + (wait < max ? wait : max);
    reset_soon(raft, &raft->campaigns);
}

static bool awaits_votes(const struct cg_raft *raft) {
    return raft->role == CG_RAFT_CANDIDATE && raft->now_ns < raft->votes_due_ns;
}

// A voter that its last configuration removes still campaigns until it knows that the removal is
// committed. The other members may lack its entries, and then need it to make progress [4.2.2].
bool raft_may_lead(const struct cg_raft *raft) {
    if (raft->voter) {
        return true;
    }
    const struct raft_config_entry *last = &raft->config[raft->config_count - 1];
    if (CG_RAFT_MUTATED(REMOVED_NEVER_LEADS) || raft->config_count < 2 ||
        last->index <= raft->commit_index) {
        return false;
    }
    const struct cg_raft_config *before = &raft->config[raft->config_count - 2].config;
    for (uint32_t i = 0; i < before->count; i++) {
        if (before->member[i].id == raft->options.id) {
            return !before->member[i].learner;
        }
    }
    return false;
}

void cg_raft_set_reluctant(struct cg_raft *raft, bool reluctant) {
    raft->reluctant = reluctant;
}

// A new leader serves only after it has applied all earlier committed entries. A server that would
// need long for that, typically after a restart, lets one election timeout pass so that the others
// campaign first. So does a reluctant server.
static bool waits_for_others(struct cg_raft *raft) {
    uint32_t max = raft->options.apply_lag_max;
    bool lags = max != 0 && raft->commit_index - raft->applied_index > max;
    if (raft->waited || !(lags || raft->reluctant)) {
        return false;
    }
    raft->waited = true;
    raft_reset_election(raft);
    return true;
}

void raft_tick_election(struct cg_raft *raft) {
    if (raft->now_ns < cg_raft_deadline(raft)) {
        return;
    }
    if (awaits_votes(raft)) {
        ask_voters(raft);
        raft_reset_election(raft);
        return;
    }
    // A new leader's no-op needs a free run of terms.
    if (!log_terms_room(&raft->log, raft->term + 1)) {
        raft_reset_election(raft);
        return;
    }
    if (!waits_for_others(raft)) {
        pre_campaign(raft);
    }
}

void raft_fill_vote(const struct cg_raft *raft, struct cg_raft_message *message) {
    bool pre = raft->role == CG_RAFT_PRE_CANDIDATE;
    message->type = CG_RAFT_VOTE;
    message->pre_vote = pre;
    message->forced = raft->forced && !pre;
    message->term = pre ? raft->term + 1 : raft->term;
    message->last_index = raft->log.last_index;
    message->last_term = log_terms_last(&raft->log);
}

static void become_leader(struct cg_raft *raft) {
    raft->role = CG_RAFT_LEADER;
    raft->leader = raft->options.id;
    raft->role_changed = true;
    raft->forced = false;
    raft->campaigning = false;
    raft->round = 0;
    raft->campaigns = 0;
    raft->lease_void = false;
    raft->term_start = raft->log.last_index + 1;
    for (uint32_t i = 0; i < raft->peer_count; i++) {
        raft_reset_peer(raft, &raft->peer[i]);
    }
    // Committing an entry of its own term shows the leader what is committed [3.6.2, 6.4].
    const struct cg_raft_entry noop = {.term = raft->term, .type = CG_RAFT_ENTRY_NOOP};
    bool appended = raft_append_own(raft, CG_RAFT_FROM_CORE, 1, &noop);
    assert(appended);
    (void)appended;
    raft->active_ns = raft->now_ns;
    raft_regular_round(raft);
}

// Counts the votes received. In a real election, this server's own vote counts once it is durable.
void raft_count_votes(struct cg_raft *raft) {
    bool pre = raft->role == CG_RAFT_PRE_CANDIDATE;
    bool durable = raft_state_durable(raft) || CG_RAFT_MUTATED(SELF_VOTE_NOT_DURABLE);
    uint32_t voters = raft->voter ? 1 : 0;
    uint32_t voted = durable ? voters : 0;
    uint32_t granted = voters;
    uint32_t refused = 0;
    for (uint32_t i = 0; i < raft->peer_count; i++) {
        const struct raft_peer *peer = &raft->peer[i];
        if (peer->learner) {
            continue;
        }
        voters++;
        voted += peer->voted;
        granted += peer->answered && peer->granted;
        refused += peer->answered && !peer->granted;
    }
    if (raft->campaigning && 2 * voted > voters && !raft->append_due &&
        log_terms_room(&raft->log, raft->term)) {
        become_leader(raft);
    } else if (pre && 2 * granted > voters) {
        raft_campaign(raft, false);
    } else if (2 * refused >= voters) {
        raft_become_follower(raft, raft->term, 0);
    }
}

void raft_receive_vote_reply(struct cg_raft *raft, const struct cg_raft_message *message) {
    struct raft_peer *peer = raft_peer(raft, message->from);
    bool pre = raft->role == CG_RAFT_PRE_CANDIDATE;
    uint64_t term = message->pre_vote && message->granted ? raft->term + 1 : raft->term;
    if (peer == NULL || message->term != term || !(message->pre_vote ? pre : raft->campaigning)) {
        return;
    }
    if (message->pre_vote == pre) {
        peer->answered = true;
        peer->granted = message->granted;
    }
    peer->voted = peer->voted || (message->granted && !message->pre_vote);
    raft_count_votes(raft);
}

// ---- Voters

static void reply_vote(struct cg_raft *raft, const struct cg_raft_message *message, bool granted,
                       uint64_t term) {
    raft->reply_due = true;
    raft->reply = (struct cg_raft_message){
        .type = CG_RAFT_VOTE_REPLY,
        .from = raft->options.id,
        .to = message->from,
        .term = term,
        .pre_vote = message->pre_vote,
        .granted = granted,
    };
}

// A pre-vote changes neither term nor vote, and granting it promises nothing.
static void receive_pre_vote(struct cg_raft *raft, const struct cg_raft_message *message) {
    if (raft_leader_alive(raft) || raft_writes_vote(raft) || awaits_votes(raft)) {
        return;
    }
    bool complete = up_to_date(raft, message);
    bool grant = message->term > raft->term && complete;
    reply_vote(raft, message, grant, grant ? message->term : raft->term);
    if (!complete && raft->role == CG_RAFT_FOLLOWER && raft_may_lead(raft)) {
        // There is no leader, and the sender's log is behind ours. Campaign now.
        raft->election_ns = raft->now_ns;
        raft->waited = true;
    }
}

// Grants at most one vote per term, and replies only once the vote is durable [3.4, 3.8].
void raft_receive_vote(struct cg_raft *raft, const struct cg_raft_message *message) {
    if (message->pre_vote) {
        receive_pre_vote(raft, message);
        return;
    }
    if (message->term < raft->term) {
        reply_vote(raft, message, false, raft->term);
        return;
    }
    if (!message->forced && raft_leader_alive(raft)) {
        return;
    }
    if (message->term > raft->term) {
        raft_become_follower(raft, message->term, 0);
    }
    bool free_vote = raft->vote == 0 || raft->vote == message->from || CG_RAFT_MUTATED(VOTE_TWICE);
    bool grant = free_vote && raft->leader == 0 && up_to_date(raft, message);
    if (grant && raft->vote != message->from) {
        raft->vote = message->from;
        raft->state_dirty = true;
        raft_reset_election(raft);
    }
    if (raft->vote_reply_due && raft->vote_reply_granted && !grant) {
        return; // keep the grant that waits for the disk; the refused candidate will retry
    }
    raft->vote_reply_due = true;
    raft->vote_reply_to = message->from;
    raft->vote_reply_granted = grant;
}
