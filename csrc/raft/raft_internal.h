// SPDX-License-Identifier: BSD-3-Clause
// A group's state, and the functions that the files of the core share.
//
// An entry passes through append.c (proposal, and a follower's append), replicate.c (leader to
// followers) and commit.c. read.c serves reads. election.c, transfer.c and membership.c change the
// leader and the members, and snapshot.c moves the start of the log. persist.c tracks what is
// durable, and action.c computes the actions.
#ifndef CG_RAFT_RAFT_INTERNAL_H
#define CG_RAFT_RAFT_INTERNAL_H

#include "raft/log_terms.h"
#include "raft/mutation.h"
#include "raft/raft.h"

// How a leader replicates to a peer, which depends on what it knows of the peer's log [3.5].
enum raft_peer_state {
    RAFT_PROBE,     // the point where the logs match is unknown: one message at a time
    RAFT_REPLICATE, // messages are pipelined, within the window
    RAFT_SNAPSHOT,  // the peer needs compacted entries, and gets a snapshot instead of messages
};

struct raft_inflight {
    uint64_t last; // index
    uint64_t bytes;
};

struct raft_peer {
    uint64_t id;
    bool learner;

    // As candidate
    bool ask_vote; // a vote request is due
    bool answered; // the latest request, for a vote or a pre-vote
    bool granted;
    bool voted; // for this server, in its last campaign

    // As leader
    enum raft_peer_state state;
    uint64_t match; // highest index known to be durable on the peer and to match our log
    uint64_t next;  // first index of the next message
    bool probing;   // PROBE: the message is in flight
    bool bare;      // PROBE: an earlier probe was not answered, so this one has no entries
    bool starved;   // options.fit returned 0
    bool ask_snapshot;
    bool heartbeat_due;
    bool quiesce_due;
    bool timeout_due;
    uint64_t heard_ns;
    uint64_t acked_round;
    // send time of acked_round; the peer's promise not to vote counts from then [6.4.1]
    uint64_t acked_sent_ns;
    uint64_t sent_round; // the current round when the last append was sent
    uint32_t inflight_first, inflight_count;
    uint64_t inflight_bytes;
    struct raft_inflight inflight[CG_RAFT_INFLIGHT_MAX];
};

struct raft_config_entry {
    uint64_t index;
    struct cg_raft_config config;
};

struct raft_read {
    uint64_t id;
    uint64_t index;
    uint64_t round; // the round that a majority must confirm
};

struct cg_raft {
    struct cg_raft_options options;
    uint64_t random;
    bool started;
    uint64_t restore_misfit; // first skipped entry that no later entry has invalidated; 0: none

    // Persistent [3.1, figure]
    uint64_t term;
    uint64_t vote;
    struct log_terms log;
    // The last two configurations in the log, or that of the base. Two are enough: a change begins
    // only after the previous one is committed, so only the last can be truncated.
    struct raft_config_entry config[2];
    uint32_t config_count;

    // persist.c
    bool state_dirty; // a PERSIST_STATE action is due
    uint64_t ticket;  // the last ticket issued
    uint64_t state_ticket;
    uint64_t durable_ticket;
    uint64_t durable_index;
    uint64_t cut_ticket; // a lower ticket proves durability only up to cut_index
    uint64_t cut_index;
    bool append_due;
    enum cg_raft_source append_source;
    uint64_t append_first;
    struct cg_raft_entry append_entry;

    // Volatile
    enum cg_raft_role role;
    uint64_t leader;
    uint64_t commit_index;
    uint64_t applied_index;
    uint64_t now_ns;   // of the last event
    uint64_t heard_ns; // time of the last message from the leader, or of the start
    bool heard_any;
    uint64_t election_ns; // when to campaign
    unsigned pre_votes;   // backoff exponent: consecutive undecided pre-votes
    unsigned campaigns;   // backoff exponent: campaigns since a leader was last heard
    bool waited;          // has let others campaign first since a leader was last heard
    bool reluctant;       // cg_raft_set_reluctant
    uint64_t seen_round;  // the leader's highest round seen in this term and since the start
    bool quiet;
    bool forced; // the campaign was caused by TIMEOUT_NOW

    // Candidate
    bool campaigning;      // votes of this term count, even during the pre-vote for the next
    uint64_t campaign_ns;  // when the campaign began
    uint64_t votes_due_ns; // voters with disks as slow as this server's answer until then

    // Follower: what to report to the leader
    uint64_t verified; // our log matches the leader's up to this index
    uint64_t acked;
    uint64_t ack_target;
    bool ack_due;
    bool heartbeat_reply_due;
    uint64_t heartbeat_round;
    uint64_t heartbeat_sent_ns;
    bool vote_reply_due; // sent once term and vote are durable
    uint64_t vote_reply_to;
    bool vote_reply_granted;
    bool reply_due; // to the message just received
    struct cg_raft_message reply;

    // Leader
    uint64_t term_start; // index of the no-op
    uint64_t round;
    uint64_t probe_round; // started by the last cg_raft_probe
    uint64_t heartbeat_ns;
    uint64_t active_ns; // time of the last activity, such as a proposal, a read or cg_raft_wake
    uint64_t transferee;
    uint64_t transfer_deadline_ns;
    bool transfer_sent;
    bool lease_void; // TIMEOUT_NOW was issued in this term

    // Pending actions
    bool role_changed;
    uint64_t commit_reported;
    uint32_t reads_failed; // a count, from the head of the queue
    uint32_t reads_ready;
    uint32_t read_first, read_count;

    struct raft_peer peer[CG_RAFT_MEMBERS_MAX]; // of the last configuration, without this server
    uint32_t peer_count;
    bool voter; // this server is a voter in the last configuration

    struct raft_read *read; // ring of options.reads_max reads
};

static inline bool raft_state_durable(const struct cg_raft *raft) {
    return !raft->state_dirty && raft->durable_ticket >= raft->state_ticket;
}

// Returns true while a vote for this server or another waits for the disk.
static inline bool raft_writes_vote(const struct cg_raft *raft) {
    return !raft_state_durable(raft) &&
           (raft->role == CG_RAFT_CANDIDATE || (raft->vote_reply_due && raft->vote_reply_granted));
}

// raft.c
uint64_t raft_random(struct cg_raft *raft);
void raft_check(const struct cg_raft *raft); // asserts the invariants

// election.c
void raft_become_follower(struct cg_raft *raft, uint64_t term, uint64_t leader);
void raft_heard_leader(struct cg_raft *raft, uint64_t leader);
void raft_reset_election(struct cg_raft *raft);
void raft_tick_election(struct cg_raft *raft);
bool raft_may_lead(const struct cg_raft *raft);
bool raft_leader_alive(const struct cg_raft *raft);
void raft_campaign(struct cg_raft *raft, bool forced);
void raft_receive_vote(struct cg_raft *raft, const struct cg_raft_message *message);
void raft_receive_vote_reply(struct cg_raft *raft, const struct cg_raft_message *message);
void raft_vote_written(struct cg_raft *raft);
void raft_count_votes(struct cg_raft *raft);
void raft_fill_vote(const struct cg_raft *raft, struct cg_raft_message *message);

// append.c
// Returns false, and changes nothing, if the entries need another run of terms and none is free.
bool raft_append_own(struct cg_raft *raft, enum cg_raft_source source, uint32_t count,
                     const struct cg_raft_entry *entry);
void raft_receive_append(struct cg_raft *raft, const struct cg_raft_message *message);

// replicate.c
void raft_reset_peer(struct cg_raft *raft, struct raft_peer *peer);
bool raft_fill_append(struct cg_raft *raft, struct raft_peer *peer,
                      struct cg_raft_message *message);
int raft_receive_append_reply(struct cg_raft *raft, const struct cg_raft_message *message);
void raft_matched(struct cg_raft *raft, struct raft_peer *peer, uint64_t match);
void raft_start_probe(struct raft_peer *peer, uint64_t next);

// heartbeat.c
void raft_start_round(struct cg_raft *raft);   // starts a round of heartbeats now
void raft_regular_round(struct cg_raft *raft); // also schedules the next regular round
void raft_tick_leader(struct cg_raft *raft);
void raft_receive_heartbeat(struct cg_raft *raft, const struct cg_raft_message *message);
int raft_receive_heartbeat_reply(struct cg_raft *raft, const struct cg_raft_message *message);
void raft_wake_up(struct cg_raft *raft);
// Returns the last round of heartbeats that a majority has answered.
uint64_t raft_confirmed_round(const struct cg_raft *raft);

// commit.c
void raft_advance_commit(struct cg_raft *raft);
void raft_set_commit(struct cg_raft *raft, uint64_t index);
// Returns the highest value that a majority of the voters has reached. `own` is this server's.
uint64_t raft_quorum_value(const struct cg_raft *raft, uint64_t own,
                           uint64_t (*value)(const struct raft_peer *peer));
bool raft_knows_commit(const struct cg_raft *raft); // the no-op of the term is committed

// read.c
void raft_confirm_reads(struct cg_raft *raft);
void raft_fail_reads(struct cg_raft *raft);

// membership.c
struct raft_peer *raft_peer(struct cg_raft *raft, uint64_t id);
bool raft_config_valid(const struct cg_raft_config *config);
void raft_config_append(struct cg_raft *raft, uint64_t index, const struct cg_raft_config *config);
void raft_config_truncate(struct cg_raft *raft, uint64_t first);
void raft_config_reset(struct cg_raft *raft, uint64_t index, const struct cg_raft_config *config);
void raft_adopt_config(struct cg_raft *raft);
bool raft_only_voter(const struct cg_raft *raft);

// transfer.c
void raft_tick_transfer(struct cg_raft *raft);
void raft_advance_transfer(struct cg_raft *raft);
void raft_end_transfer(struct cg_raft *raft);
void raft_receive_timeout_now(struct cg_raft *raft, const struct cg_raft_message *message);

// persist.c
void raft_note_append(struct cg_raft *raft, enum cg_raft_source source, uint64_t first);
void raft_note_cut(struct cg_raft *raft, uint64_t first);

#endif
