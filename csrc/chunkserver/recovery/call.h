// SPDX-License-Identifier: BSD-3-Clause
//
// Calls to another replica of a copyset.
#ifndef CG_CHUNKSERVER_RECOVERY_CALL_H
#define CG_CHUNKSERVER_RECOVERY_CALL_H

#include "chunkserver/copyset/copyset.h"
#include "chunkserver/recovery/recovery.h"
#include "gateway/proto/recovery.pb.h"
#include "rpc/channel.h"

#define CG_REPLY(name) copygate_CopyStatus_COPY_##name

enum cg_replica_method {
    CG_REPLICA_STATE,
    CG_REPLICA_BEGIN,
    CG_REPLICA_BYTES,
    CG_REPLICA_CHUNKS,
    CG_REPLICA_BLOCKS,
    CG_REPLICA_END,
    CG_REPLICA_ENTRY,
    CG_REPLICA_CHANGES,
    CG_REPLICA_DIGESTS,
};

// A question to another replica. Zero it before the first use.
struct cg_replica_call {
    // The caller's: the request's fields but for group, from and to; where the attachment goes.
    copygate_CopyRequest request;
    struct iovec iov[2];
    int iovcnt;
    void (*done)(struct cg_replica_call *call);
    // The result: 0 and a reply, or -errno and none.
    int status;
    copygate_CopyReply reply;
    uint32_t received; // bytes of attachment
    // call.c's
    struct cg_recovery *recovery;
    bool active;
    struct cg_channel *channel; // NULL: there is none
    struct cg_rpc_call rpc;
    struct cg_deferred unreachable;
    enum cg_replica_method method;
    unsigned attempts;
    struct cg_timer again;
};

// The other members of a copyset, voters first.
void cg_replica_others(struct cg_copyset *copyset, struct cg_raft_config *out);
// Asks member `to` of the copyset; `done` is called later. A call that is part of a state copy is
// repeated a few times if it fails for a reason that may pass, and so is a comparison that comes
// too early.
void cg_replica_ask(struct cg_recovery *recovery, const struct cg_copyset *copyset, uint64_t to,
                    enum cg_replica_method method, struct cg_replica_call *call);
// `done` is called inside, unless it was before.
void cg_replica_cancel(struct cg_replica_call *call);
// 0, or why the answer is none.
int cg_replica_status(const struct cg_replica_call *call);

// Answers one that has asked, with a status alone.
void cg_replica_answer(struct cg_server_request *request, copygate_CopyStatus status);

#endif
