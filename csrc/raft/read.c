// SPDX-License-Identifier: BSD-3-Clause
// Linearizable reads without a log entry [6.4]. A read is confirmed by a round of heartbeats, or
// served under a lease [6.4.1].
//
// The lease. After a message from the leader, a follower does not vote for an election timeout E on
// its own clock (election.c). A majority that answered a round sent at time t therefore prevents
// any election until t + E on its clocks. With clock rates within 1 +- d of true time, E on a
// follower's clock lasts at least E / (1 + d). So the leader may count E (1 - d) / (1 + d) on its
// own clock.
//
// A transfer breaks the promise, because the target of TIMEOUT_NOW can be elected immediately. That
// message can be delayed indefinitely, so the lease is void for the rest of the term. Rounds of
// heartbeats then confirm the reads.
#include <assert.h>
#include <errno.h>

#include "raft/raft_internal.h"

static uint64_t acked_sent_of(const struct raft_peer *peer) {
    return peer->acked_sent_ns;
}

static uint64_t acked_round_of(const struct raft_peer *peer) {
    return peer->acked_round;
}

uint64_t raft_confirmed_round(const struct cg_raft *raft) {
    return raft_quorum_value(raft, raft->round, acked_round_of);
}

static uint64_t lease_length(const struct cg_raft *raft) {
    uint64_t timeout = raft->options.election_timeout_ns;
    if (CG_RAFT_MUTATED(LEASE_WITHOUT_DRIFT)) {
        return timeout;
    }
    const uint64_t million = 1000000;
    uint64_t drift = raft->options.clock_drift_ppm;
    // timeout is below 2^43 ns (raft.c), so the product fits. Rounded down.
    return timeout * (million - drift) / (million + drift);
}

uint64_t cg_raft_lease_end(const struct cg_raft *raft, uint64_t now_ns) {
    if (raft->role != CG_RAFT_LEADER ||
        (raft->lease_void && !CG_RAFT_MUTATED(LEASE_KEPT_IN_TRANSFER))) {
        return 0;
    }
    uint64_t start = raft_quorum_value(raft, now_ns, acked_sent_of);
    uint64_t end = start + lease_length(raft);
    return start != 0 && end > now_ns ? end : 0;
}

bool cg_raft_read_index(const struct cg_raft *raft, uint64_t now_ns, uint64_t *index) {
    if (!raft_knows_commit(raft) && !CG_RAFT_MUTATED(READ_BEFORE_NOOP)) {
        return false;
    }
    if (cg_raft_lease_end(raft, now_ns) == 0) {
        return false;
    }
    *index = raft->commit_index;
    return true;
}

static struct raft_read *read_at(const struct cg_raft *raft, uint32_t position) {
    return &raft->read[(raft->read_first + position) % raft->options.reads_max];
}

// The steps of [6.4]: require that the no-op is committed, record the commit index, have a majority
// confirm that this server still leads, and answer once that index is applied.
int cg_raft_read(struct cg_raft *raft, uint64_t now_ns, uint64_t id) {
    if (raft->role != CG_RAFT_LEADER) {
        return -EPERM;
    }
    raft->now_ns = now_ns;
    if (raft->read_count == raft->options.reads_max ||
        (!raft_knows_commit(raft) && !CG_RAFT_MUTATED(READ_BEFORE_NOOP))) {
        return -EAGAIN;
    }
    raft_wake_up(raft);
    raft->active_ns = now_ns;
    uint64_t index;
    bool leased = cg_raft_read_index(raft, now_ns, &index) || CG_RAFT_MUTATED(READ_NOT_CONFIRMED);
    if (!leased) {
        // Rounds in flight were sent before this read arrived, so they cannot confirm it. One new
        // round serves all reads that arrive before cg_raft_next returns its heartbeats.
        bool fresh = true;
        for (uint32_t i = 0; i < raft->peer_count; i++) {
            fresh = fresh && raft->peer[i].heartbeat_due;
        }
        if (!fresh || raft->peer_count == 0) {
            raft_start_round(raft);
        }
    }
    *read_at(raft, raft->read_count++) = (struct raft_read){
        .id = id,
        .index = raft->commit_index,
        .round = leased ? 0 : raft->round,
    };
    raft_confirm_reads(raft);
    return 0;
}

void raft_confirm_reads(struct cg_raft *raft) {
    uint64_t round = raft_confirmed_round(raft);
    while (raft->reads_ready < raft->read_count &&
           read_at(raft, raft->reads_ready)->round <= round) {
        raft->reads_ready++;
    }
}

void raft_fail_reads(struct cg_raft *raft) {
    raft->reads_failed = raft->read_count - raft->reads_ready;
}
