// SPDX-License-Identifier: BSD-3-Clause
//
// How long the copysets of a disk keep their records of changes (copyset/changes.h).
#include "chunkserver/peers/peers.h"
#include "chunkserver/recovery/state.h"

// For all copysets of a disk. A record that a state copy is using may exceed it.
#define BYTES_MAX ((size_t)96 << 20)

// While all members follow, a record reaches back to their last checkpoints, from which they start
// after a crash. This much more allows for a slow checkpoint.
#define MARGIN_NS (90 * CG_NS_PER_S)
// A follower cannot see whether another member has caught up after its return.
#define RETURN_NS (3600 * CG_NS_PER_S)
// After its last request, a member may wait this long for the next round of its copy.
#define PIN_NS (600 * CG_NS_PER_S)

void cg_retention_pin(struct cg_recovery *recovery, struct cg_copyset *copyset, uint64_t index) {
    copyset->retention.pinned = index;
    copyset->retention.pinned_until_ns = cg_reactor_now(recovery->store->reactor) + PIN_NS;
}

// The lowest index that the copyset's sends need, if there are any.
static void pin_sends(struct cg_recovery *recovery, struct cg_copyset *copyset) {
    uint64_t lowest = UINT64_MAX;
    CG_LIST_FOREACH (node, &recovery->sends) {
        const struct cg_snapshot_send *send = CG_CONTAINER_OF(node, struct cg_snapshot_send, node);
        uint64_t index = send->changes_only ? send->since : send->state.log.index;
        if (send->copyset == copyset && !send->over && index < lowest) {
            lowest = index;
        }
    }
    if (lowest != UINT64_MAX) {
        cg_retention_pin(recovery, copyset, lowest);
    }
}

static bool is_member_down(const struct cg_recovery *recovery,
                           const struct cg_copyset_log_status *status) {
    for (uint32_t i = 0; recovery->options.peers != NULL && i < status->config.count; i++) {
        if (cg_peers_down(recovery->options.peers, (uint32_t)status->config.member[i].id)) {
            return true;
        }
    }
    return false;
}

// Whether a member may need the changes up to the mark.
static bool is_held(struct cg_recovery *recovery, struct cg_copyset *copyset,
                    const struct cg_copyset_log_status *status, uint64_t now) {
    // A member that has crashed starts from its checkpoint, whatever it had acknowledged.
    bool down = is_member_down(recovery, status);
    if (down) {
        copyset->retention.held_until_ns = now + RETURN_NS;
    }
    if (status->role != CG_RAFT_LEADER) {
        copyset->retention.pinned_until_ns = 0;
        return now < copyset->retention.held_until_ns;
    }
    uint64_t match = UINT64_MAX;
    for (uint32_t i = 0; i < status->peer_count; i++) {
        match = status->peer[i].progress.match < match ? status->peer[i].progress.match : match;
    }
    if (match > copyset->retention.pinned && match >= status->base_index) {
        copyset->retention.pinned_until_ns = 0;
    }
    return down || match < copyset->retention.mark || match < status->base_index;
}

// True if it has swept the record.
static bool expire(struct cg_recovery *recovery, struct cg_copyset *copyset, bool may_sweep) {
    uint64_t now = cg_reactor_now(recovery->store->reactor);
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(copyset), &status);
    copyset->changes.off = status.config.count == 1;
    bool held = is_held(recovery, copyset, &status, now);
    pin_sends(recovery, copyset);
    if (held) {
        copyset->retention.mark_ns = now;
    }
    if (!may_sweep || now - copyset->retention.mark_ns <
                          recovery->store->options.checkpoint_interval_ns + MARGIN_NS) {
        return false;
    }
    bool sweeps = copyset->changes.chunk_count > 0;
    cg_changes_forget(&copyset->changes, copyset->retention.mark);
    copyset->retention.mark = copyset->changes.last;
    copyset->retention.mark_ns = now;
    return sweeps;
}

// Up to which index the record may be forgotten for lack of memory.
static uint64_t dispensable(const struct cg_copyset *copyset, uint64_t now) {
    const struct cg_changes *changes = &copyset->changes;
    uint64_t half = changes->last - (changes->last - changes->floor) / 2;
    bool pinned = now < copyset->retention.pinned_until_ns;
    return pinned && copyset->retention.pinned < half ? copyset->retention.pinned : half;
}

void cg_retention_tick(struct cg_recovery *recovery) {
    struct cg_store *store = recovery->store;
    uint64_t now = cg_reactor_now(store->reactor);
    bool swept = false; // one record in a tick, since a large one takes milliseconds
    size_t bytes = 0;
    struct cg_copyset *largest = NULL;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        swept = expire(recovery, copyset, !swept) || swept;
        if (dispensable(copyset, now) > copyset->changes.floor) {
            bytes += copyset->changes.bytes;
            if (largest == NULL || copyset->changes.bytes > largest->changes.bytes) {
                largest = copyset;
            }
        }
    }
    if (bytes > BYTES_MAX) {
        cg_changes_forget(&largest->changes, dispensable(largest, now));
    }
}
