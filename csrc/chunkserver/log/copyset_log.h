// SPDX-License-Identifier: BSD-3-Clause
// A copyset's replicated log. It connects the raft core (csrc/raft) to the disk's write-ahead log
// (WAL), the clock and the other members. The state machine above it proposes entries, receives all
// committed entries in order ("delivery"), and checks whether it may answer reads.
//
// A member ID has the chunkserver's ID in its low 32 bits, and the incarnation that the MDS
// assigned in its high 32 bits. A blank replica therefore never has the ID of a lost one.
//
// The proposals and the completed writes of one reactor iteration are passed to the core together,
// at its end. Callbacks (of events, proposals and reads) may call any function here except
// cg_copyset_log_destroy. events.lease may call none.
//
// Everything runs on one reactor thread.
#ifndef CG_CHUNKSERVER_LOG_COPYSET_LOG_H
#define CG_CHUNKSERVER_LOG_COPYSET_LOG_H

#include <stdbool.h>
#include <stdint.h>

#include "base/list.h"
#include "chunkserver/log/bypass.h"
#include "chunkserver/log/entry.h"
#include "chunkserver/log/log_set.h"
#include "chunkserver/wal/wal.h"
#include "raft/raft.h"

struct cg_copyset_log;

// Owned by the proposer. It must stay valid until it is passed to events.committed, or `failed` is
// called.
struct cg_log_proposal {
    struct cg_log_entry *entry; // a successful propose takes over the proposer's reference
    uint64_t index;             // set by cg_copyset_log_propose
    // Called if the entry is not known to be committed, but never inside cg_copyset_log_propose.
    // - -ESTALE: this replica lost its leadership, was stopped, or has no free run of terms. The
    //   entry may still be committed. Clients retry, and the request window detects the duplicate.
    // - -EIO or -ENOMEM: the disk or this replica is retired.
    void (*failed)(struct cg_log_proposal *proposal, int error);
    struct cg_list node; // private
};

struct cg_copyset_log_events {
    // Delivers `entry`, which is committed and is durable on this disk. Entries are delivered in
    // order, each index once. That includes NOOP and CONFIG entries, which change no data but take
    // an index. `proposal` is the entry's local proposal, or NULL. The callee must take a reference
    // to keep the entry. If it returns false, the entry is offered again after
    // cg_copyset_log_resume.
    bool (*committed)(void *context, struct cg_log_entry *entry, struct cg_log_proposal *proposal);
    // The leader, the readiness or the term has changed. The proposals that failed as a result have
    // already been notified.
    void (*role_changed)(void *context);
    // Leader: `member` needs compacted entries, so the callee must copy the state to it. The callee
    // reports the result with cg_copyset_log_snapshot_sent.
    void (*send_snapshot)(void *context, uint64_t member);
    // Local readers may read until `end_ns` on the log's clock. 0: they may not read. UINT64_MAX:
    // this is the only member, so there is no limit. May be called inside any call, and must not
    // call the log.
    void (*lease)(void *context, uint64_t end_ns);
    void *context;
    // Offered before `committed` for an entry that was restored at startup. The entry has no
    // payload, only the payload's position in the WAL (outline.c). True: the entry is delivered.
    // False: `committed` receives the whole entry. May be NULL, which is like false.
    bool (*outlined)(void *context, struct cg_log_entry *entry);
};

struct cg_copyset_log_options {
    uint64_t group; // pool << 32 | copyset; not 0
    uint64_t self;  // own member id; not 0
    struct cg_log_set *set;
    struct cg_copyset_log_events events;
    const struct cg_log_home *home; // NULL: all entries are logged whole
};

// The part of a checkpoint that belongs to a copyset's log. It is passed back at startup.
struct cg_copyset_log_saved {
    uint64_t term;
    uint64_t vote;
    uint64_t index; // the last applied entry
    uint64_t index_term;
    struct cg_raft_config config; // as of `index`
    // Not stored on disk: the WAL position from which a replay finds the entries after `index`.
    // UINT64_MAX: there are none.
    uint64_t replay_lsn;
    // Not stored on disk: entries after `index` were delivered, but have long been unapplied.
    bool behind;
};

// ---- Life cycle: create, restore each of the group's records in WAL order, start

// `saved` comes from the checkpoint. For a new replica it is all zeros except for the founding
// configuration, which is empty if the replica joins an existing group. Returns 0, -EINVAL,
// -ENOMEM, or -EEXIST if the disk already has a log for this group.
int cg_copyset_log_create(const struct cg_copyset_log_options *options,
                          const struct cg_copyset_log_saved *saved, struct cg_copyset_log **out);

// Restores a record that cg_wal_open has reported. The payload is not kept, and is read back when
// it is needed. Records that `saved` already covers may be passed too. Returns 0, -EBADMSG for an
// invalid record, -ENOMEM or -ENOSPC.
int cg_copyset_log_restore(struct cg_copyset_log *log, uint64_t lsn,
                           const struct cg_wal_record *record);

// Starts the log. Entries above the base (saved->index, or an INSTALL record's index) count as
// committed only once the group confirms them. A sole member needs no other server for that.
// Returns 0, -ENOMEM, or -EBADMSG if the log has a gap.
int cg_copyset_log_start(struct cg_copyset_log *log);

// Stops the log permanently. Pending proposals fail with -ESTALE and reads with -EPERM, possibly
// inside this call. A log that is not started yet stops as it starts.
void cg_copyset_log_stop(struct cg_copyset_log *log);

// Returns true if the log has no append or fetch in progress in the WAL.
bool cg_copyset_log_idle(const struct cg_copyset_log *log);

// The log must be idle, and must be stopped, retired or never started.
void cg_copyset_log_destroy(struct cg_copyset_log *log);

// ---- Entries

// Proposes an entry. Returns 0 if it is accepted, and then events.committed or proposal->failed
// follows. After an error nothing has changed:
// - -EPERM: this replica is not the leader, or is not ready.
// - -EAGAIN: too many entries are uncommitted, memory is short, or leadership is being transferred.
// - -EIO: the disk is retired.
int cg_copyset_log_propose(struct cg_copyset_log *log, struct cg_log_proposal *proposal);

// Walks in log order through the proposals that are neither delivered nor failed. `after` is NULL
// for the first one. Returns NULL after the last one.
struct cg_log_proposal *cg_copyset_log_next_proposal(const struct cg_copyset_log *log,
                                                     const struct cg_log_proposal *after);

// Handles a message from another member. For an APPEND, `entries` has message->count entries, and
// the log takes its own references to those that it keeps. message->entries is ignored.
void cg_copyset_log_receive(struct cg_copyset_log *log, const struct cg_raft_message *message,
                            struct cg_log_entry *const *entries);

// Resumes delivery at the end of this iteration, after events.committed has returned false.
void cg_copyset_log_resume(struct cg_copyset_log *log);

// Reports that all entries up to `index`, which must be delivered, are applied: they are in the
// chunk files, or change nothing there.
void cg_copyset_log_applied(struct cg_copyset_log *log, uint64_t index);

// Reports that the connection to a chunkserver was lost or restored, which wakes a quiet group.
void cg_copyset_log_peer(struct cg_copyset_log *log, uint32_t chunkserver, bool up);

// ---- Entries that cannot be read back from the WAL, for example because of a bad sector

struct cg_log_missing {
    uint64_t index;
    uint64_t term;
    uint32_t payload_length;
};

// Returns true, and describes the entry, if delivery waits for such an entry. Any other member's
// entry with the same index and term is identical, and can replace it.
bool cg_copyset_log_missing(const struct cg_copyset_log *log, struct cg_log_missing *out);
// Supplies the missing entry, fetched from another member. The log takes its own reference. An
// entry that is not, or no longer, missing is ignored.
void cg_copyset_log_supply(struct cg_copyset_log *log, struct cg_log_entry *entry);
// Reports that no member has the missing entry. This retires the replica.
void cg_copyset_log_unhelped(struct cg_copyset_log *log);

// Looks up an entry for another member. Returns 0 with a reference in *out, -EAGAIN if the entry is
// being read from the WAL (call again later), or -ENOENT.
int cg_copyset_log_entry(struct cg_copyset_log *log, uint64_t index, uint64_t term,
                         struct cg_log_entry **out);

// ---- Leadership and reads

// Returns true if this replica leads and has delivered its term's no-op, and thus all earlier
// entries. Only then does it accept proposals and serve reads.
bool cg_copyset_log_ready(const struct cg_copyset_log *log);
uint64_t cg_copyset_log_leader(const struct cg_copyset_log *log); // member id; 0: unknown

// Returns true if the lease allows a read to be answered now from the delivered entries.
bool cg_copyset_log_can_read(struct cg_copyset_log *log);

struct cg_log_read {
    // Called once, never inside cg_copyset_log_read, with one of these results:
    // - 0: the read may be answered now.
    // - -EPERM: this replica is not, or no longer, the leader.
    // - -EAGAIN: too many reads are waiting, or the leader's no-op is not committed yet.
    // - -EIO: the disk or this replica is retired.
    void (*done)(struct cg_log_read *read, int status);
    // Private.
    struct cg_list node;
    uint64_t round;
    uint64_t index;
};

// Confirms the leadership with a round of heartbeats, for a read without the lease. The caller owns
// `read`, which must stay valid until `done`.
void cg_copyset_log_read(struct cg_copyset_log *log, struct cg_log_read *read);

// ---- Members

// Begins a membership change, as cg_raft_change. The change is complete when its CONFIG entry is
// delivered. Returns 0, -EPERM, -EAGAIN, -EINVAL, -ENOSPC or -EIO. FORCE returns -EINVAL for a
// partly copied replica (cg_copyset_log_install_discard).
int cg_copyset_log_change(struct cg_copyset_log *log, enum cg_raft_change kind, uint64_t member);

// The same with cg_raft_change_as_planned, and also -ESTALE. DEMOTE has the errors of FORCE.
int cg_copyset_log_change_as_planned(struct cg_copyset_log *log, enum cg_raft_change kind,
                                     uint64_t member, struct cg_raft_plan plan);

// As cg_raft_probe. Returns 0, -EPERM, -EAGAIN or -EIO.
int cg_copyset_log_probe(struct cg_copyset_log *log);

// As cg_raft_set_reluctant.
void cg_copyset_log_set_reluctant(struct cg_copyset_log *log, bool reluctant);

// Transfers leadership to `member`, as cg_raft_transfer. Returns 0, -EPERM, -EINVAL, -EAGAIN or
// -EIO.
int cg_copyset_log_transfer(struct cg_copyset_log *log, uint64_t member);

// Returns true while this leader is transferring its leadership, and so refuses proposals.
bool cg_copyset_log_transferring(const struct cg_copyset_log *log);

// Returns the bytes of the entries that are in the log and have not been delivered.
uint64_t cg_copyset_log_undelivered(const struct cg_copyset_log *log);

// Returns the bytes of the log's entries after `index`. For many entries this is an estimate.
uint64_t cg_copyset_log_bytes_after(const struct cg_copyset_log *log, uint64_t index);

struct cg_copyset_log_peer_status {
    uint64_t id;
    struct cg_raft_progress progress;
};

struct cg_copyset_log_status {
    enum cg_raft_role role;
    bool ready;
    bool quiet;
    uint64_t term;
    uint64_t leader; // member id; 0: unknown
    uint64_t base_index;
    uint64_t last_index;
    uint64_t last_term; // the term of last_index
    uint64_t durable_index;
    uint64_t commit_index;
    uint64_t delivered_index;
    uint64_t applied_index;
    struct cg_raft_config config; // the last one in the log
    uint64_t config_index;        // of its entry, which is committed if <= commit_index
    uint64_t now_ns;              // on the clock of progress.heard_ns
    uint32_t peer_count;          // leader only
    struct cg_copyset_log_peer_status peer[CG_RAFT_MEMBERS_MAX];
};
void cg_copyset_log_status(const struct cg_copyset_log *log, struct cg_copyset_log_status *out);

// ---- Checkpoints

// Fills *out for a checkpoint that makes all entries up to `index` durable in the chunk files.
// `index` must be applied, and not below that of the last checkpoint.
void cg_copyset_log_capture(const struct cg_copyset_log *log, uint64_t index,
                            struct cg_copyset_log_saved *out);

// Reports that a checkpoint with `saved` is durable. Entries up to saved->index are discarded,
// except that those at or above keep_from_lsn in the WAL are kept for lagging members. Returns the
// lowest LSN that this group still needs, or UINT64_MAX if it needs none.
uint64_t cg_copyset_log_saved(struct cg_copyset_log *log, const struct cg_copyset_log_saved *saved,
                              uint64_t keep_from_lsn);

// ---- Copying the state to a member that needs compacted entries

// Receiver: returns true if it can use a state as of `index` and `term`. Returns false if the log
// already has that entry.
bool cg_copyset_log_wants_snapshot(const struct cg_copyset_log *log, uint64_t index, uint64_t term);

// Receiver: the term of the log's last entry.
uint64_t cg_copyset_log_last_term(const struct cg_copyset_log *log);

// Receiver: as cg_raft_committed_elsewhere. Returns true if more entries are to be delivered now.
bool cg_copyset_log_committed_elsewhere(struct cg_copyset_log *log, uint64_t index, uint64_t term);

// Receiver: suspends appends from the leader, and delivery, until the installation succeeds or is
// aborted. May be called before cg_copyset_log_start.
void cg_copyset_log_install_begin(struct cg_copyset_log *log);
// Receiver: reports that the chunk files no longer match the log. The installation can then no
// longer be aborted, and only cg_copyset_log_installed ends it. The log drops its entries. That is
// safe because a replica that lacks a committed entry cannot become leader, and no other member
// needs its remaining entries.
void cg_copyset_log_install_discard(struct cg_copyset_log *log);
void cg_copyset_log_install_abort(struct cg_copyset_log *log);

// Receiver: reports that the state (index, index_term, config) is durable on this disk, and writes
// the INSTALL record that activates it. `done` is never called inside this call. With status 0 the
// log continues at state->index + 1. After an error the installation is still in progress:
// - -EAGAIN: this replica is campaigning. Try again shortly.
// - -EINVAL: the state is no longer wanted.
// - -ENOMEM or -EIO.
void cg_copyset_log_installed(struct cg_copyset_log *log, const struct cg_copyset_log_saved *state,
                              void (*done)(void *user, int status), void *user);

// Leader: reports that `member` is copying the state as of `index` or later. The entries above
// `index` are then kept longer, within three quarters of the WAL. That ends when the member has
// caught up, its copy fails, or this replica loses its leadership.
void cg_copyset_log_snapshot_begun(struct cg_copyset_log *log, uint64_t member, uint64_t index);

// Leader: reports that a copy has finished, whether or not events.send_snapshot requested it. If
// `ok`, the member has the state up to `index`.
void cg_copyset_log_snapshot_sent(struct cg_copyset_log *log, uint64_t member, uint64_t index,
                                  bool ok);

#endif
