// SPDX-License-Identifier: BSD-3-Clause
//
// After a crash, a replica's latest writes are only in its log, which a state copy discards. They
// may be the last good version of their blocks, so they are applied first (decision 112).
#include "chunkserver/chunks/space.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/recovery/state.h"

#define REPLAY_NS (60 * CG_NS_PER_S)

// Without room the entries would stall, and keep the copy from making room.
bool cg_own_log_replay(struct cg_snapshot_receive *receive, const copygate_CopyReply *reply) {
    struct cg_store *store = receive->recovery->store;
    struct cg_copyset_log *log = cg_copyset_raft(receive->copyset);
    if (!reply->has_committed_index || CG_DEFECT(OWN_LOG_DISCARDED) ||
        cg_space_room_to_follow(store) < cg_copyset_log_undelivered(log) ||
        !cg_copyset_log_committed_elsewhere(log, reply->committed_index, reply->committed_term)) {
        return false;
    }
    receive->replays_until_ns = cg_reactor_now(store->reactor) + REPLAY_NS;
    return true;
}

bool cg_own_log_replaying(const struct cg_snapshot_receive *receive, uint64_t now_ns) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(receive->copyset), &status);
    return now_ns < receive->replays_until_ns &&
           cg_copyset_applied(receive->copyset) < status.commit_index;
}
