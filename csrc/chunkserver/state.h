// SPDX-License-Identifier: BSD-3-Clause
//
// What the parts of the chunkserver share: the thread and its life (chunkserver.c), the host's
// calls (host_calls.c).
#ifndef CG_CHUNKSERVER_STATE_H
#define CG_CHUNKSERVER_STATE_H

#include <pthread.h>

#include "base/disk.h"
#include "chunkserver/chunkserver.h"
#include "chunkserver/limits.h"
#include "chunkserver/peers/peers.h"
#include "chunkserver/recovery/recovery.h"
#include "chunkserver/service/service.h"
#include "rpc/server.h"

enum cg_stop_stage {
    STOP_NOT,
    STOP_HAND_OVER,  // others take the lead of what this server leads
    STOP_DRAIN,      // requests in flight end
    STOP_APPLY,      // what was committed is applied; the other replicas go on alone
    STOP_CHECKPOINT, // what was applied is saved
};

struct cg_reopen {
    bool due;                  // from the check until the end of cg_reopen
    struct cg_host_call *stop; // has come meanwhile
    uint64_t next_ns;          // no attempt before
    uint64_t pause_ns;
};

struct cg_chunkserver {
    struct cg_chunkserver_options options;
    pthread_t thread;
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    bool started; // the thread got through its start, or not: see start_result
    int start_result;
    char *error;
    size_t error_size;
    struct cg_reactor *reactor;
    struct cg_disk *disk;
    struct cg_limits limits;
    struct cg_buffer_pool *pool;
    struct cg_buffer_pool *peers_pool;
    struct cg_peers *peers;
    struct cg_store *store;
    struct cg_identity *identity; // NULL: all connections are plain
    struct cg_access *access;     // NULL without an identity
    struct cg_rdma *rdma;         // NULL: off
    struct cg_rdma_counts rdma_counts;
    struct cg_server *server;
    struct cg_service service;
    struct cg_recovery *recovery;
    struct cg_server_method methods[CG_SERVICE_METHODS + CG_PEERS_METHODS + CG_RECOVERY_METHODS];
    int event_fd;
    char uuid[37];
    char address[CG_ENDPOINT_TEXT_MAX];
    bool admitted;                  // the copysets take part, clients are let in
    struct cg_host_call *admission; // asked for, and not done yet
    enum cg_stop_stage stop_stage;
    uint64_t stop_deadline_ns;
    uint64_t hand_over_deadline_ns;
    struct cg_timer stop_timer;
    struct cg_timer disk_check;
    uint64_t disk_hangs_ns; // since when; 0: it does not
    unsigned disk_slow;     // slow_disk.c
    struct cg_timer yield_timer;
    struct cg_reopen reopen;
    unsigned host_calls; // running
};

// ---- Listening (listen.c)

// Makes the server with all methods, and binds its addresses; nobody is let in yet. 0, or -errno
// with a sentence in server->error.
int cg_open_service(struct cg_chunkserver *server);
// For clients on this machine: a unix socket, which costs less than TCP, and chunk files that they
// may read by themselves. Not vital.
void cg_open_door(struct cg_chunkserver *server);
// The second of these alone.
void cg_share_chunks(struct cg_chunkserver *server);

// ---- Calls from other threads (host_calls.c)

struct cg_host_call {
    struct cg_task task;
    struct cg_chunkserver *server;
    void (*run)(struct cg_host_call *call);
    void *with; // what `run` needs: each has a struct of its own
    bool done;
    int result;
};

// Runs `run` on the reactor's thread and waits until cg_host_finish; returns call->result.
int cg_host_call(struct cg_chunkserver *server, void (*run)(struct cg_host_call *call), void *with);

// The call is done: on the reactor's thread, in call->run or later.
void cg_host_finish(struct cg_host_call *call);

// The counters now, on the reactor's thread.
void cg_collect_stats(struct cg_chunkserver *server, struct cg_chunkserver_stats *out);

// Wakes the host: it has something to report.
void cg_wake_host(struct cg_chunkserver *server);

// ---- peer_events.c

// Creates server->rdma and server->peers. Returns 0, or -errno with server->error.
int cg_open_peers(struct cg_chunkserver *server);

// ---- GET /metrics (metrics.c)

// For cg_server_options.metrics; the context is the chunkserver. The reactor's thread.
char *cg_metrics_answer(void *context);

// ---- Leadership (host_replicas.c)

// Asks another member to lead, for each copyset that this server leads and where somebody can.
void cg_hand_over_all(struct cg_chunkserver *server);

// True while somebody is about to take over.
bool cg_handing_over(struct cg_chunkserver *server);

// ---- stop.c

// For cg_host_call. The reactor stops when all is saved, or that takes too long.
void cg_begin_stop(struct cg_host_call *call);

// ---- reopen.c

// Now and then: if the store is to be replaced, sets reopen.due and stops the reactor.
void cg_reopen_check(struct cg_chunkserver *server);
// Tries to replace it. This drives the reactor, so it cannot be called from a callback.
void cg_reopen(struct cg_chunkserver *server);

// ---- slow_disk.c

// From now on others take the lead when their disks are better. 0 or -ENOMEM.
int cg_watch_disk(struct cg_chunkserver *server);

#endif
