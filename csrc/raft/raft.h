// SPDX-License-Identifier: BSD-3-Clause
// Raft for one group (a copyset), without IO, a clock or threads. The caller passes in an event,
// and cg_raft_next returns the resulting actions. The rules are those of Diego Ongaro's
// dissertation, "Consensus: Bridging Theory and Practice" (2014), cited as [section]. Extensions
// are marked as such.
//
// Driving the core. After each event, call cg_raft_next until it returns false, and execute the
// actions in that order. Actions refer to the event's memory (a message's entries). Only reads may
// be batched: reads that are submitted before the actions are taken share one round of heartbeats.
//
// Durability. The caller writes PERSIST_* actions to a log that makes them durable in order, and
// reports them with cg_raft_durable. Many groups may share that log. Every message may be sent
// immediately, because the core holds a message back until the state that it promises is durable.
//
// Memory. The core stores only the terms of the entries, as runs (log_terms.h), and neither their
// data nor their sizes. The caller stores the entries, implements options.fit, and sends entries
// from the buffers in which they arrived. The options bound all state. The only allocation is in
// cg_raft_create.
//
// Time. Times are nanoseconds of a monotonic clock on this server. All calls for a group use the
// same clock. Its rate may differ from true time by at most clock_drift_ppm. Leases depend on that
// bound.
//
// A group belongs to one thread. Functions that return int return 0 or a negative errno.
#ifndef CG_RAFT_RAFT_H
#define CG_RAFT_RAFT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define CG_RAFT_MEMBERS_MAX  9U    // voters and learners of a group
#define CG_RAFT_INFLIGHT_MAX 64U   // append messages in flight to one peer
#define CG_RAFT_ENTRIES_MAX  1024U // entries of one message

struct cg_raft;

// ---- Configurations

struct cg_raft_member {
    uint64_t id; // server ID; never 0, and never reused for another server
    bool learner;
};

struct cg_raft_config {
    uint32_t count;
    struct cg_raft_member member[CG_RAFT_MEMBERS_MAX];
};

// ---- Entries and messages

enum cg_raft_entry_type {
    CG_RAFT_ENTRY_DATA = 0,
    CG_RAFT_ENTRY_NOOP = 1,   // a leader's first entry in its term
    CG_RAFT_ENTRY_CONFIG = 2, // takes effect as soon as it is in the log [4.1]
};

struct cg_raft_entry {
    uint64_t term;
    enum cg_raft_entry_type type;
    const struct cg_raft_config *config; // CONFIG only
};

enum cg_raft_message_type {
    CG_RAFT_VOTE = 1,
    CG_RAFT_VOTE_REPLY = 2,
    CG_RAFT_APPEND = 3,
    CG_RAFT_APPEND_REPLY = 4,
    CG_RAFT_HEARTBEAT = 5, // no entries, so all groups' heartbeats to a server can share a frame
    CG_RAFT_HEARTBEAT_REPLY = 6,
    CG_RAFT_TIMEOUT_NOW = 7,
};

struct cg_raft_message {
    enum cg_raft_message_type type;
    uint64_t from;
    uint64_t to;
    uint64_t term; // the sender's; in a pre-vote and its grant, the term of the planned election

    // VOTE, VOTE_REPLY
    bool pre_vote;       // [9.6]
    bool forced;         // VOTE: caused by TIMEOUT_NOW; a live leader is no reason to refuse [3.10]
    bool granted;        // VOTE_REPLY
    uint64_t last_index; // VOTE: of the candidate's log
    uint64_t last_term;

    // APPEND: entries prev_index + 1 ... prev_index + count
    uint64_t prev_index;
    uint64_t prev_term;
    uint64_t commit; // APPEND, HEARTBEAT
    uint32_t count;
    // In a received message: `count` entries, owned by the caller. In a SEND action: NULL, because
    // the caller takes the entries from its log.
    const struct cg_raft_entry *entries;

    // APPEND_REPLY
    bool rejected;
    // The sender's log is durable and matches the leader's up to this index. Set if not rejected,
    // and also in HEARTBEAT_REPLY in case an APPEND_REPLY was lost.
    uint64_t match;
    // If rejected, `prev_index` repeats the rejected index, and the logs can match only at or below
    // hint_index.
    uint64_t hint_index;
    uint64_t hint_term; // the term of hint_index in the sender's log

    // HEARTBEAT, HEARTBEAT_REPLY (echoed), TIMEOUT_NOW (round only)
    uint64_t round;    // number of the heartbeat round in this term
    uint64_t sent_ns;  // by the leader's clock
    bool quiesce;      // HEARTBEAT: no more heartbeats follow until the group wakes up
    uint64_t received; // HEARTBEAT_REPLY: like `match`, but not necessarily durable
};

// ---- Creation and restart

struct cg_raft_options {
    uint64_t id;                      // this server's
    uint64_t election_timeout_ns;     // minimum; each timeout is random in [this, 2 * this)
    uint64_t heartbeat_interval_ns;   // at most a third of election_timeout_ns
    uint32_t clock_drift_ppm;         // bound on every server's clock rate error; below 500000
    uint32_t message_bytes_max;       // of entries in one message; one entry may exceed it
    uint32_t message_entries_max;     // at most CG_RAFT_ENTRIES_MAX
    uint32_t inflight_messages_max;   // to one peer; at most CG_RAFT_INFLIGHT_MAX
    uint64_t inflight_bytes_max;      // to one peer
    uint32_t uncommitted_entries_max; // a leader refuses proposals beyond this number
    uint32_t reads_max;               // reads that wait for confirmation
    uint32_t terms_max;               // runs of terms in memory, at least 8
    uint32_t promote_lag_max;         // entries that a learner may lack when it is promoted
    // A server with more committed but unapplied entries lets the others campaign first. 0: no
    // limit.
    uint32_t apply_lag_max;
    uint64_t quiesce_after_ns; // idle time after which heartbeats stop; 0: never
    uint64_t seed;             // for the random election timeouts
    // Returns how many of the entries [first, last] of the caller's log fit in a message of
    // max_bytes (at least one), and stores their size in *bytes. Returns 0 if the first entry is
    // still being read from disk. The caller must then call cg_raft_peer_ready once the entry is
    // available. Must not change the group's state.
    uint32_t (*fit)(void *context, uint64_t first, uint64_t last, uint32_t max_bytes,
                    uint64_t *bytes);
    void *context;
};

// The state on disk at startup. All zeros for a server that joins a group.
struct cg_raft_restored {
    uint64_t term;
    uint64_t vote;       // 0: none in `term`
    uint64_t base_index; // last entry that the checkpoint or snapshot covers
    uint64_t base_term;
    struct cg_raft_config config; // as of base_index
};

// Copies `options`. Returns 0, -EINVAL if `options` or `restored` is invalid, or -ENOMEM.
int cg_raft_create(const struct cg_raft_options *options, const struct cg_raft_restored *restored,
                   struct cg_raft **out);
void cg_raft_destroy(struct cg_raft *raft);

// Restores a term and vote from the log. Call it in log order, between create and start. A term
// older than the current one, such as that of `restored`, is ignored.
void cg_raft_restore_state(struct cg_raft *raft, uint64_t term, uint64_t vote);

// Restores an entry from the log. Call it in log order, between create and start, for every entry.
// Each entry invalidates the earlier entries with the same or a higher index, even if its own index
// is at or below base_index. The log may begin anywhere before the base, so an entry that does not
// follow its predecessor is skipped. A later entry must invalidate it, or cg_raft_start fails.
//
// Returns 0, -EBADMSG for index 0, a term above the restored term or an invalid configuration, or
// -ENOSPC if the log needs more than terms_max runs.
int cg_raft_restore_entry(struct cg_raft *raft, uint64_t index, const struct cg_raft_entry *entry);

// Starts the server as if it had just received a message from a leader. A server that promised not
// to vote before it crashed thus keeps the promise, on which leases depend [6.4.1]. A voter that is
// the only member campaigns immediately, and leads as soon as its vote is durable. Returns 0, or
// -EBADMSG if the restored log has a gap.
int cg_raft_start(struct cg_raft *raft, uint64_t now_ns);

// ---- Events

// Runs the timers. Call it at or after cg_raft_deadline, or from a periodic tick.
void cg_raft_tick(struct cg_raft *raft, uint64_t now_ns);
uint64_t cg_raft_deadline(const struct cg_raft *raft); // UINT64_MAX: no timer is running

// Handles a message. Returns 0, or -EBADMSG for a message that violates the protocol. Such a
// message has no effect, except that it can wake a quiet leader. Late or duplicate messages, and
// messages from non-members, are not errors.
int cg_raft_receive(struct cg_raft *raft, uint64_t now_ns, const struct cg_raft_message *message);

// Proposes `count` (> 0) entries and stores the first index in *first. A PERSIST_ENTRIES action
// follows. Errors:
// - -EPERM: this server is not the leader.
// - -EAGAIN: too many entries are uncommitted, or leadership is being transferred.
// - -EIO: this server is retired.
int cg_raft_propose(struct cg_raft *raft, uint64_t now_ns, uint32_t count, uint64_t *first);

// Reports that the action with `ticket` is durable, and with it all earlier actions. For
// PERSIST_ENTRIES, `index` is the last durable entry. For PERSIST_STATE it is 0.
void cg_raft_durable(struct cg_raft *raft, uint64_t now_ns, uint64_t ticket, uint64_t index);

// Reports that the state machine has applied all entries up to `index`.
void cg_raft_applied(struct cg_raft *raft, uint64_t index);

// Reports that the disk failed, so pending writes will never be durable. The server is retired: it
// never sends another message.
void cg_raft_disk_error(struct cg_raft *raft);

// Reports that the entries that `fit` could not supply for `peer` are now available.
void cg_raft_peer_ready(struct cg_raft *raft, uint64_t peer);

// Reports that a member became unreachable or reachable again. The caller learns this from the
// connections, which groups share. A quiet group (one that has stopped its heartbeats) resumes its
// timers.
void cg_raft_wake(struct cg_raft *raft, uint64_t now_ns);

// ---- Reads (read.c)

// Starts a linearizable read. A READ_READY or READ_FAILED action with `id` follows. Errors:
// - -EPERM: this server is not the leader.
// - -EAGAIN: reads_max reads are waiting, or the leader's no-op is not committed yet.
int cg_raft_read(struct cg_raft *raft, uint64_t now_ns, uint64_t id);

// Returns true if the lease holds and the leader's no-op is committed. A read then needs no round
// of heartbeats, and may be answered once all entries up to *index are applied.
bool cg_raft_read_index(const struct cg_raft *raft, uint64_t now_ns, uint64_t *index);

// Returns the time on this server's clock at which the lease expires, or 0 if there is no lease. A
// change of role (a ROLE action) or a transfer ends the lease earlier.
uint64_t cg_raft_lease_end(const struct cg_raft *raft, uint64_t now_ns);

// ---- Leadership and members

// Transfers leadership to `target`, which is told to campaign once it has all entries. Proposals
// are refused meanwhile, for at most an election timeout. Errors:
// - -EPERM: this server is not the leader.
// - -EINVAL: `target` is not another voter.
// - -EAGAIN: another transfer is in progress, or this server is being removed.
int cg_raft_transfer(struct cg_raft *raft, uint64_t now_ns, uint64_t target);

// Starts a round of heartbeats, even in a quiet group. cg_raft_progress then reports which peers
// have answered it, and so were alive after this call. Returns -EPERM if this server is not the
// leader.
int cg_raft_probe(struct cg_raft *raft, uint64_t now_ns);

// A reluctant server lets the others campaign first. It still becomes leader if no other can.
void cg_raft_set_reluctant(struct cg_raft *raft, bool reluctant);

enum cg_raft_change {
    CG_RAFT_ADD_LEARNER,
    CG_RAFT_PROMOTE, // a learner that has caught up becomes a voter
    CG_RAFT_REMOVE,  // may remove the leader itself
    // Makes this server the only voter, after the permanent loss of the other members. Entries that
    // a majority committed without this server are lost. If another member is in fact alive, there
    // are two groups, so its messages must never be accepted again.
    CG_RAFT_FORCE,
    // This server, one of two voters, makes the other one a learner. Both have every committed
    // entry, so none is lost. The caller must hold a grant that keeps the other voter from doing
    // the same (decision 109). Only for cg_raft_change_as_planned.
    CG_RAFT_DEMOTE,
};

// Changes the membership by one server. Errors:
// - -EPERM: this server is not the leader.
// - -EAGAIN: the leader's no-op or the previous change is not committed, leadership is being
//   transferred, or the learner to be promoted lags.
// - -EINVAL: `id` is already a member (ADD_LEARNER), is not a learner (PROMOTE), or is not a member
//   or is the last voter (REMOVE).
// - -ENOSPC: the group has CG_RAFT_MEMBERS_MAX members.
//
// FORCE needs no leader, and also returns 0 if this server is already the only voter. Its errors:
// - -EAGAIN: this server leads, is quiet, or started or heard from a leader within the last
//   election timeout, so a majority may still exist.
// - -EINVAL: `id` is not this server, or this server has no configuration yet.
// - -ENOSPC: all terms_max runs are in use.
// - -EPERM: this server is retired.
int cg_raft_change(struct cg_raft *raft, uint64_t now_ns, enum cg_raft_change kind, uint64_t id);

// The state for which a change was decided. An index cannot identify a configuration, because
// after a restart or a snapshot the configuration has the index of the base.
struct cg_raft_plan {
    uint64_t term;
    uint32_t voters; // in the last configuration of the log; 0: any state
};

// As cg_raft_change, but returns -ESTALE if this server's state differs from the plan.
//
// DEMOTE needs no leader. It has the errors of FORCE, except that a leader accepts it. It returns
// -EINVAL unless the plan has two voters, and this server is one of them.
int cg_raft_change_as_planned(struct cg_raft *raft, uint64_t now_ns, enum cg_raft_change kind,
                              uint64_t id, struct cg_raft_plan plan);

// ---- Snapshots and compaction (snapshot.c)

// Discards the log up to `index`, which must be applied.
void cg_raft_compact(struct cg_raft *raft, uint64_t index);

// Reports to the leader that the copy requested by SEND_SNAPSHOT has finished. If `ok`, the peer
// has the state up to `index`.
void cg_raft_snapshot_sent(struct cg_raft *raft, uint64_t peer, uint64_t index, bool ok);

// The entry `index` of `term` is known to be committed. A follower commits its own entries of that
// term up to there, although the leader may no longer have them to compare.
void cg_raft_committed_elsewhere(struct cg_raft *raft, uint64_t index, uint64_t term);

// Returns true if this server can install a snapshot at `index`: the index is above its commit
// index, and it is neither the leader nor retired.
bool cg_raft_snapshot_wanted(const struct cg_raft *raft, uint64_t index);

// Reports that the snapshot at `index` and `term`, with its configuration, is durable on this disk
// and will be the base after a restart. If cg_raft_term_at(index) differs from `term`, the core
// discards its log, and the caller must have invalidated the log on disk too. No APPEND message may
// be passed to the core between the caller's comparison and this call. Returns -EINVAL if the
// snapshot is not wanted, its term is above this server's, or `config` is invalid.
int cg_raft_snapshot_installed(struct cg_raft *raft, uint64_t now_ns, uint64_t index, uint64_t term,
                               const struct cg_raft_config *config);

// ---- Actions

enum cg_raft_action_type {
    CG_RAFT_PERSIST_STATE,   // write `term` and `vote` to the log
    CG_RAFT_PERSIST_ENTRIES, // write entries first..last, invalidating all from `first` on
    CG_RAFT_ROLE,            // the role, term or leader has changed
    // Entries up to `index` are committed. Answer the clients, and apply the entries that are
    // durable on this server.
    CG_RAFT_COMMIT,
    CG_RAFT_READ_READY,    // answer read `id` once all entries up to `index` are applied
    CG_RAFT_READ_FAILED,   // read `id` failed, because this server no longer leads
    CG_RAFT_SEND,          // send `message`; take an APPEND's entries from the log
    CG_RAFT_SEND_SNAPSHOT, // `peer` needs compacted entries: copy the state to it
};

enum cg_raft_source {
    CG_RAFT_FROM_PROPOSAL, // the entries of the preceding cg_raft_propose
    CG_RAFT_FROM_MESSAGE,  // entries of the message just received
    CG_RAFT_FROM_CORE,     // one entry, `entry`
};

struct cg_raft_action {
    enum cg_raft_action_type type;
    uint64_t ticket; // PERSIST_*
    uint64_t term;   // PERSIST_STATE; the entries' term for FROM_PROPOSAL and FROM_CORE
    uint64_t vote;
    enum cg_raft_source source;
    uint64_t first;
    uint64_t last;
    struct cg_raft_entry entry;
    uint64_t index;
    uint64_t id;
    uint64_t peer;
    struct cg_raft_message message;
};

// Stores the next action in *out, or returns false if there is none. `out` is overwritten in both
// cases. Pointers in it are valid until the next event.
bool cg_raft_next(struct cg_raft *raft, struct cg_raft_action *out);

// ---- Inspection

enum cg_raft_role {
    CG_RAFT_FOLLOWER,
    CG_RAFT_PRE_CANDIDATE,
    CG_RAFT_CANDIDATE,
    CG_RAFT_LEADER,
    CG_RAFT_RETIRED, // its disk failed
};

struct cg_raft_status {
    enum cg_raft_role role;
    uint64_t term;
    uint64_t vote;
    uint64_t leader;     // 0: unknown
    uint64_t transferee; // leader: the target of the transfer in progress; 0: none
    uint64_t base_index;
    uint64_t last_index;
    uint64_t durable_index;
    uint64_t commit_index;
    uint64_t applied_index;
    uint32_t terms; // runs of terms in use, at most options.terms_max
    bool quiet;
};
void cg_raft_status(const struct cg_raft *raft, struct cg_raft_status *out);

// Returns the term of an entry, including that of base_index. Returns 0 if the entry is compacted
// or beyond the end of the log.
uint64_t cg_raft_term_at(const struct cg_raft *raft, uint64_t index);

// Returns the configuration in effect, which is the last one in the log. A checkpoint needs the
// configuration as of the applied index instead. The state machine provides that one, by recording
// each CONFIG entry that it applies.
const struct cg_raft_config *cg_raft_config(const struct cg_raft *raft);

// A leader's view of a peer. cg_raft_progress returns false if there is no such peer.
struct cg_raft_progress {
    uint64_t match;
    uint64_t next;
    // Time of the peer's last reply. Also reset when the term begins, the peer is added or the
    // group wakes up, so use `answered` as proof that the peer is alive.
    uint64_t heard_ns;
    bool learner;
    bool snapshot; // a snapshot is being sent to the peer
    bool answered; // the peer has answered a round since the last cg_raft_probe
};
bool cg_raft_progress(const struct cg_raft *raft, uint64_t peer, struct cg_raft_progress *out);

#endif
