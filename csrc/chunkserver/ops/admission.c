// SPDX-License-Identifier: BSD-3-Clause
//
// Who has room for new data: a leader logs it if a majority can apply it. Where it cannot itself,
// and others can, one of them is to lead. The other chunkservers tell of their disks in their signs
// of life (peers/peers.h), so that this may be a moment old: whoever is told to apply what does not
// fit takes from its reserve, or keeps it in the log.
#include <errno.h>

#include "base/clock.h"
#include "chunkserver/ops/state.h"

// A member that was not heard of for so long will not apply anything soon.
#define SILENT_NS (10 * CG_NS_PER_S)

enum cg_shortage cg_store_shortage(const struct cg_store *store) {
    if (cg_space_without_inodes(store)) {
        return CG_SHORT_OF_INODES;
    }
    bool stalled = store->ops->stalled_count > 0 && store->ops->stalled_by_space;
    stalled = stalled || cg_wal_blocked(store->wal) || cg_store_suspended(store);
    return stalled || cg_space_room(store) < CG_WAL_PAYLOAD_MAX ? CG_SHORT_OF_SPACE
                                                                : CG_SHORT_OF_NOTHING;
}

bool cg_store_can_log(const struct cg_store *store) {
    return store->disk_error == 0 && !cg_wal_blocked(store->wal) && !cg_wal_full(store->wal);
}

// ---- The other members

static uint32_t find(const struct cg_store *store, uint32_t chunkserver) {
    uint32_t at = 0;
    while (at < store->ops->unable_count && store->ops->unable[at] != chunkserver) {
        at++;
    }
    return at;
}

void cg_store_peer_full(struct cg_store *store, uint32_t chunkserver, bool full) {
    uint32_t at = find(store, chunkserver);
    if (full && at == store->ops->unable_count && at < CG_UNABLE_MAX) {
        store->ops->unable[store->ops->unable_count++] = chunkserver;
    } else if (!full && at < store->ops->unable_count) {
        store->ops->unable[at] = store->ops->unable[--store->ops->unable_count];
    }
}

void cg_store_inherit_peers(struct cg_store *store, const struct cg_store *from) {
    for (uint32_t i = 0; i < from->ops->unable_count; i++) {
        cg_store_peer_full(store, from->ops->unable[i], true);
    }
}

struct members {
    uint32_t voters;
    uint32_t able;   // of them, to apply new data; this one is not counted
    uint64_t target; // of those the one with the longest log; 0: none
};

static struct members count_members(const struct cg_copyset *copyset) {
    const struct cg_store *store = copyset->store;
    struct cg_copyset_log_status status;
    cg_copyset_log_status(copyset->log, &status);
    struct members found = {.voters = 1};
    uint64_t longest = 0;
    for (uint32_t i = 0; i < status.peer_count; i++) {
        const struct cg_copyset_log_peer_status *peer = &status.peer[i];
        if (peer->progress.learner) {
            continue;
        }
        found.voters++;
        bool silent = !status.quiet && status.now_ns - peer->progress.heard_ns > SILENT_NS;
        if (silent || find(store, (uint32_t)peer->id) < store->ops->unable_count) {
            continue;
        }
        found.able++;
        if (found.target == 0 || peer->progress.match > longest) {
            found.target = peer->id;
            longest = peer->progress.match;
        }
    }
    return found;
}

// ---- Admitting

// The chunk may have zeros there of which the disk has nothing, as clones do.
static bool may_be_sparse(const struct cg_op *op) {
    const uint32_t *crc = op->chunk->slot->crc;
    bool found = false;
    for (uint32_t i = op->first; op->request.clone && !found && i < op->first + op->count; i++) {
        found = crc[i] == CG_ZERO_BLOCK_CRC;
    }
    return found;
}

// Some block's content has to stay where it is, for a snapshot.
static bool needs_versions(const struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    uint32_t done = 0;
    while (request->snapshot != 0 && done < op->count) {
        struct cg_version_target target;
        done += cg_versions_run(&op->chunk->versions, op->first + done, op->count - done,
                                request->sn, request->snapshot, &target);
        if (target.place != CG_VERSION_PRESENT) {
            return true;
        }
    }
    return false;
}

bool cg_admission_is_due(const struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    if (cg_op_makes_sparse(op)) {
        return !op->chunk->exists;
    }
    if (request->kind != CG_MUTATE_WRITE && request->kind != CG_MUTATE_COMPARE_AND_WRITE &&
        !request->no_hole) {
        return false;
    }
    return cg_op_blocks_there(op) < op->count || may_be_sparse(op) || needs_versions(op) ||
           cg_space_overwrites_count(op->store);
}

// Whether the entry's new blocks will find room here when it is applied, whatever was promised
// before it.
static bool claim(struct cg_op *op) {
    struct cg_store *store = op->store;
    uint64_t needed = (uint64_t)op->count * CG_BLOCK_SIZE;
    bool room = cg_space_has_room(store, needed, !op->chunk->exists);
    if (!room || (store->ops->stalled_count > 0 && store->ops->stalled_by_space)) {
        return false;
    }
    op->claimed = (uint32_t)needed;
    return true;
}

static cg_status hand_over(const struct cg_copyset *copyset, uint64_t target) {
    int result = cg_copyset_log_transfer(copyset->log, target);
    return result == 0 || result == -EPERM ? CG_STATUS(REDIRECTED) : CG_STATUS(OVERLOAD);
}

cg_status cg_admission_log_full(const struct cg_copyset *copyset) {
    const struct cg_store *store = copyset->store;
    bool blocked = cg_wal_blocked(store->wal);
    if (!blocked && (store->ops->stalled_count == 0 || !store->ops->stalled_by_space)) {
        return CG_STATUS(OVERLOAD);
    }
    struct members members = count_members(copyset);
    if (members.able >= members.voters / 2 + 1) {
        return hand_over(copyset, members.target);
    }
    return blocked ? CG_STATUS(NOSPACE) : CG_STATUS(OVERLOAD);
}

cg_status cg_admission_claim(struct cg_op *op) {
    struct cg_store *store = op->store;
    struct cg_copyset *copyset = op->request.copyset;
    bool here = claim(op);
    if (here && store->ops->unable_count == 0) {
        return CG_STATUS(SUCCESS);
    }
    struct members members = count_members(copyset);
    uint32_t majority = members.voters / 2 + 1;
    if (here && members.able + 1 >= majority) {
        return CG_STATUS(SUCCESS);
    }
    op->claimed = 0;
    if (!here && members.able >= majority) {
        return hand_over(copyset, members.target);
    }
    // Space that was given back a moment ago counts as soon as the holes are made; but that may
    // take long where an entry waits for space. One that waits for something else changes nothing
    // here.
    bool stuck = store->ops->stalled_count > 0 && store->ops->stalled_by_space;
    return !here && !stuck && store->ops->freeing_count > 0 ? CG_STATUS(OVERLOAD)
                                                            : CG_STATUS(NOSPACE);
}
