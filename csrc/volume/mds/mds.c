// SPDX-License-Identifier: BSD-3-Clause
#include "volume/mds/mds.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "gateway/proto/nameserver2.pb.h"
#include "rpc/endpoint.h"
#include "rpc/server.h"

// A failed attempt is repeated at the next server, and after a pause once all have failed. A late
// reply is no failure: see mds_overdue.c.
#define CONNECT_NS         (500 * CG_NS_PER_MS)
#define OVERDUE_MAX_NS     (2 * CG_NS_PER_S)
#define RETRY_PAUSE_NS     (100 * CG_NS_PER_MS)
#define FAILURES_TO_SWITCH 2U
#define WATCH_DOUBLINGS    3U
#define RETRY_DOUBLINGS    2U
#define ROUNDS_TO_DOUBLE   10U               // the first second has short pauses, for a failover
#define RECONNECT_NS       (1 * CG_NS_PER_S) // as often as an identity is reread
// As in gateway/client/listed.py.
#define LISTED_SERVERS "/etc/copygate/servers"

// A local address towards the first server and a port that nobody else has: CurveBS's metadata
// server tells the clients of a volume apart by them, and refuses to delete a volume that has one.
static void choose_identity(struct cg_mds *mds, const struct cg_endpoint *server) {
    snprintf(mds->client_ip, sizeof(mds->client_ip), "127.0.0.1");
    mds->client_port = 0;
    mds->client_socket = -1;
    struct sockaddr_storage local = {0};
    socklen_t length = sizeof(local);
    struct cg_endpoint loopback;
    if (server->address.ss_family == AF_UNIX && cg_endpoint_parse("127.0.0.1:9", &loopback) == 0) {
        server = &loopback; // nothing is sent there
    }
    int family = server->address.ss_family;
    if (family != AF_INET && family != AF_INET6) {
        return;
    }
    int fd = socket(family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return;
    }
    if (connect(fd, (const struct sockaddr *)&server->address, server->length) != 0 ||
        getsockname(fd, (struct sockaddr *)&local, &length) != 0) {
        close(fd);
        return;
    }
    const void *ip = family == AF_INET ? (const void *)&((struct sockaddr_in *)&local)->sin_addr
                                       : (const void *)&((struct sockaddr_in6 *)&local)->sin6_addr;
    inet_ntop(family, ip, mds->client_ip, sizeof(mds->client_ip));
    mds->client_port = ntohs(family == AF_INET ? ((struct sockaddr_in *)&local)->sin_port
                                               : ((struct sockaddr_in6 *)&local)->sin6_port);
    mds->client_socket = fd;
}

// Of a text that has been parsed. Port 0 is for listening.
static bool has_port_zero(const char *text) {
    return strncmp(text, "unix:", 5) != 0 && strtoul(strrchr(text, ':') + 1, NULL, 10) == 0;
}

// A name that does not resolve is no error here: the name of a server that is down may be gone
// until it returns. `resolved` is set when any server has an address.
static int add_server(struct cg_mds *mds, const char *text, bool *resolved) {
    struct cg_endpoint endpoint;
    int error = cg_endpoint_parse_literal(text, &endpoint);
    bool is_name = error == -EHOSTUNREACH;
    if (error != 0 && !is_name) {
        return error;
    }
    if (has_port_zero(text)) {
        return -EINVAL;
    }
    if (mds->count == CG_MDS_SERVERS_MAX) {
        return -E2BIG;
    }
    if (is_name && cg_endpoint_parse(text, &endpoint) != 0) {
        cg_log(CG_LOG_WARNING, "cannot resolve the host name of the metadata server %s", text);
    }
    struct cg_channel_options options = {
        .connect_timeout_ns = CONNECT_NS,
        .host_name = is_name ? text : NULL,
        .identity = mds->identity,
        .server_roles = CG_ROLE_MDS,
        .checksum_errors = &vol_checksum_errors,
    };
    error = cg_channel_create(mds->reactor, &endpoint, &options, &mds->channels[mds->count]);
    if (error != 0) {
        return error;
    }
    mds->addresses[mds->count++] = endpoint;
    if (endpoint.length != 0 && !*resolved) {
        *resolved = true;
        choose_identity(mds, &endpoint);
    }
    return 0;
}

int cg_mds_create(struct cg_mds *mds, struct cg_reactor *reactor, const char *servers,
                  const char *owner, const char *root_password, struct cg_identity *identity) {
    *mds = (struct cg_mds){.reactor = reactor, .identity = identity, .client_socket = -1};
    mds->random = (uint32_t)(cg_wall_us() ^ (uintptr_t)mds) + (uint32_t)getpid();
    char *list = strdup(servers);
    mds->owner = strdup(owner);
    mds->root_password = root_password != NULL ? strdup(root_password) : NULL;
    int error = 0;
    if (list == NULL || mds->owner == NULL ||
        (root_password != NULL && mds->root_password == NULL)) {
        error = -ENOMEM;
    }
    char *rest = list;
    bool resolved = false;
    while (error == 0 && rest != NULL) {
        char *one = strsep(&rest, ",");
        one += strspn(one, " ");
        one[strcspn(one, " ")] = '\0';
        error = add_server(mds, one, &resolved);
    }
    free(list);
    if (error == 0 && !resolved) {
        error = -EHOSTUNREACH;
    }
    if (error != 0) {
        cg_mds_destroy(mds);
    }
    return error;
}

void cg_mds_destroy(struct cg_mds *mds) {
    for (unsigned i = 0; i < mds->count; i++) {
        cg_channel_destroy(mds->channels[i]);
    }
    mds->count = 0;
    if (mds->client_socket >= 0) {
        close(mds->client_socket);
        mds->client_socket = -1;
    }
    free(mds->owner);
    mds->owner = NULL;
    if (mds->root_password != NULL) {
        explicit_bzero(mds->root_password, strlen(mds->root_password));
        free(mds->root_password);
        mds->root_password = NULL;
    }
}

int cg_mds_status_errno(int32_t status) {
    switch (status) {
    case curve_mds_StatusCode_kOK:
        return 0;
    case curve_mds_StatusCode_kFileNotExists:
    case curve_mds_StatusCode_kDirNotExist:
    case curve_mds_StatusCode_kNotDirectory:
    case curve_mds_StatusCode_kFileUnderDeleting:
        return -ENOENT;
    case curve_mds_StatusCode_kOwnerAuthFail:
        return -EACCES;
    case curve_mds_StatusCode_kSegmentAllocateError:
        return -ENOSPC;
    case curve_mds_StatusCode_kEpochTooOld:
        return -ESTALE;
    case curve_mds_StatusCode_kParaError:
    case curve_mds_StatusCode_kNotSupported:
        return -EINVAL;
    case curve_mds_StatusCode_kFileOccupied:
    case curve_mds_StatusCode_kSharedStateFollowers:
    case curve_mds_StatusCode_kUsedByHost:
        return -EBUSY;
    case curve_mds_StatusCode_kSharedStateConflict:
        return -EAGAIN;
    default:
        return -EIO;
    }
}

static void try_once(struct cg_mds_call *call);

static void finish(struct cg_mds_call *call, int result) {
    assert(call->active && !call->in_flight);
    call->active = false;
    cg_timer_disarm(&call->timer);
    call->done(call, result);
}

static void next_server(struct cg_mds_call *call) {
    struct cg_mds *mds = call->mds;
    call->failures = 0;
    // One host name may stand for several servers.
    if (call->last_error == -EREMOTEIO || call->last_error == -ETIMEDOUT) {
        cg_channel_try_next_address(mds->channels[call->server]);
    }
    // Unless another call has moved on already.
    if (mds->current == call->server) {
        mds->current = (mds->current + 1) % mds->count;
    }
}

static void pause_before_retry(struct cg_mds_call *call) {
    struct cg_mds *mds = call->mds;
    unsigned rounds = call->refused / mds->count;
    unsigned doublings = MIN(rounds / ROUNDS_TO_DOUBLE, RETRY_DOUBLINGS);
    if (call->op == CG_MDS_WATCH) {
        // Every open volume asks, and nobody waits for it: all together they would keep a server
        // that is about to lead from it.
        doublings = MIN(rounds, WATCH_DOUBLINGS);
    }
    // Up to half is cut off, so that clients that have failed together do not return together.
    uint64_t pause = RETRY_PAUSE_NS << doublings;
    mds->random = mds->random * 1664525U + 1013904223U;
    uint64_t at = cg_reactor_now(mds->reactor) + pause - (pause * (mds->random >> 24) >> 9);
    if (at > call->deadline_ns) {
        at = call->deadline_ns;
    }
    if (cg_timer_arm(call->mds->reactor, &call->timer, at) != 0) {
        finish(call, -ETIMEDOUT);
    }
}

static void on_pause_over(struct cg_timer *timer) {
    try_once(CG_CONTAINER_OF(timer, struct cg_mds_call, timer));
}

// The connection may have been made with an identity that has been replaced since.
static bool reconnect_after_refusal(struct cg_mds_call *call) {
    struct cg_mds *mds = call->mds;
    uint64_t now = cg_reactor_now(mds->reactor);
    if (mds->identity == NULL || mds->heard_ns[call->server] == 0 ||
        now - mds->reconnected_ns[call->server] < RECONNECT_NS) {
        return false;
    }
    mds->reconnected_ns[call->server] = now;
    cg_channel_disconnect(mds->channels[call->server], -ECONNRESET);
    return true;
}

// Keeps the failure that explains most: a refusal, then a failed handshake, then the latest.
static void record_failure(struct cg_mds_call *call, int status) {
    struct cg_mds *mds = call->mds;
    bool refusal = cg_is_refusal(&call->rpc);
    bool tls = cg_is_tls_failure(&call->rpc);
    if (refusal || (!call->denied && (tls || call->tls_failures == 0))) {
        call->last_error = status;
        snprintf(call->last_text, sizeof(call->last_text), "%s",
                 status == -EREMOTEIO || tls ? call->rpc.error_text : "");
    }
    call->denied |= refusal;
    // A server that is killed during the handshake looks like one without TLS, but only once.
    if (status == -EPROTONOSUPPORT && ++call->lacked_tls <= mds->count) {
        return;
    }
    // While volumes are open, a server with a bad certificate is only an outage.
    if (tls && (mds->cluster == 0 || status == -EACCES)) {
        call->denied |= 2 * ++call->tls_failures > mds->count;
    }
}

static bool is_known(const struct cg_mds *mds, const struct cg_endpoint *server) {
    for (unsigned i = 0; i < mds->count; i++) {
        if (cg_endpoint_equal(&mds->addresses[i], server)) {
            return true;
        }
    }
    return false;
}

void cg_mds_learn_listed(struct cg_mds *mds) {
    uint64_t now = cg_reactor_now(mds->reactor);
    if (mds->identity == NULL || (mds->listed_ns != 0 && now - mds->listed_ns < RECONNECT_NS)) {
        return;
    }
    mds->listed_ns = now;
    char line[CG_MDS_SERVERS_MAX * CG_ENDPOINT_TEXT_MAX] = "";
    FILE *file = fopen(LISTED_SERVERS, "re");
    if (file == NULL) {
        return;
    }
    char *rest = fgets(line, sizeof(line), file);
    fclose(file);
    const char *unknown[CG_MDS_SERVERS_MAX];
    unsigned count = 0;
    bool is_own_cluster = false;
    for (char *word; count < CG_MDS_SERVERS_MAX && (word = strsep(&rest, ",\n")) != NULL;) {
        struct cg_endpoint server;
        if (cg_endpoint_parse_literal(word, &server) != 0) {
            continue;
        }
        if (is_known(mds, &server)) {
            is_own_cluster = true;
        } else {
            unknown[count++] = word;
        }
    }
    for (unsigned i = 0; is_own_cluster && i < count; i++) {
        bool resolved = true;
        if (add_server(mds, unknown[i], &resolved) == 0) {
            cg_log(CG_LOG_INFO, "also using the metadata server %s", unknown[i]);
        }
    }
}

// A cluster can gain or replace a server while a client runs. So if none of the known servers
// leads, the leader that a standby names is added. The standby gives the gRPC address, which is one
// port above the data path by default. Only TLS shows that the new server is of the same cluster.
static void learn_leader(struct cg_mds *mds, const char *refusal) {
    static const char marker[] = "; the leader is ";
    const char *named = strstr(refusal, marker);
    struct cg_endpoint leader;
    if (mds->identity == NULL || named == NULL ||
        cg_endpoint_parse_literal(named + strlen(marker), &leader) != 0 ||
        leader.address.ss_family == AF_UNIX || cg_endpoint_port(&leader) < 2) {
        return;
    }
    cg_endpoint_set_port(&leader, (uint16_t)(cg_endpoint_port(&leader) - 1));
    if (is_known(mds, &leader)) {
        return;
    }
    char text[CG_ENDPOINT_TEXT_MAX];
    cg_endpoint_format(&leader, text, sizeof(text));
    bool resolved = true;
    if (add_server(mds, text, &resolved) == 0) {
        cg_log(CG_LOG_INFO, "also using the metadata server %s, which leads", text);
    }
}

// Decides what a failed try means: another server at once, the same one, or a pause.
static void after_failure(struct cg_mds_call *call, int status) {
    struct cg_mds *mds = call->mds;
    cg_mds_learn_listed(mds);
    record_failure(call, status);
    mds->down = true;
    if (status == -ETIMEDOUT || status == -EPROTO || status == -ECONNRESET) {
        call->timeout_ns = MIN(2 * call->timeout_ns, OVERDUE_MAX_NS);
    }
    if (status == -ETIMEDOUT || status == -EPROTO) {
        call->refused = 0;
        call->tls_failures = 0;
        if (++call->failures >= FAILURES_TO_SWITCH) {
            next_server(call);
        }
        pause_before_retry(call);
        return;
    }
    // It refuses, went away, or answers with an error of the RPC layer: not the leader.
    if (status == -EREMOTEIO && call->refused >= mds->count) {
        learn_leader(mds, call->rpc.error_text);
    }
    next_server(call);
    if (++call->refused % mds->count != 0) {
        try_once(call);
    } else if (call->denied) {
        finish(call, -EACCES);
    } else {
        call->tls_failures = 0;
        pause_before_retry(call);
    }
}

static void on_reply(struct cg_rpc_call *rpc) {
    struct cg_mds_call *call = CG_CONTAINER_OF(rpc, struct cg_mds_call, rpc);
    call->in_flight = false;
    if (call->cancelled) {
        return;
    }
    int status = rpc->status;
    if (status == -ECANCELED) {
        finish(call, -ECANCELED);
        return;
    }
    if (cg_is_refusal(rpc) && reconnect_after_refusal(call)) {
        try_once(call);
        return;
    }
    if (status == 0 || status == -EREMOTEIO) {
        call->mds->heard_ns[call->server] = cg_reactor_now(call->mds->reactor);
    }
    if (status == -EREMOTEIO &&
        (cg_mds_is_state(call->op) || call->op == CG_MDS_WATCH || call->op == CG_MDS_MAP) &&
        (rpc->error_code == CG_RPC_ENOMETHOD || rpc->error_code == CG_RPC_ENOSERVICE)) {
        finish(call, -ENOTSUP);
        return;
    }
    if (status == 0 && call->mds->cluster != 0 && rpc->cluster != 0 &&
        rpc->cluster != call->mds->cluster) {
        snprintf(rpc->error_text, sizeof(rpc->error_text),
                 "the metadata server belongs to another cluster");
        status = -EREMOTEIO;
    }
    if (status == 0) {
        cg_mds_call_free(call);
        status = cg_mds_decode(call, rpc->reply, rpc->reply_length);
        if (status == 0) {
            snprintf(call->last_text, sizeof(call->last_text), "%s", rpc->error_text);
            call->mds->down = false;
            if (cg_reactor_now(call->mds->reactor) < call->due_ns + CG_MDS_OVERDUE_NS) {
                call->mds->addresses_left = 0;
            }
            finish(call, 0);
            return;
        }
    }
    after_failure(call, status);
}

static void try_once(struct cg_mds_call *call) {
    uint64_t now = cg_reactor_now(call->mds->reactor);
    if (now >= call->deadline_ns) {
        finish(call, call->denied ? -EACCES : -ETIMEDOUT);
        return;
    }
    call->server = call->mds->current;
    call->due_ns = now;
    if (cg_mds_is_state(call->op)) {
        call->due_ns += call->state->wait_ms * CG_NS_PER_MS;
    } else if (call->op == CG_MDS_WATCH) {
        call->due_ns += call->wait_ms * CG_NS_PER_MS;
    }
    call->rpc.timeout_ns = MIN(call->due_ns + call->timeout_ns, call->deadline_ns) - now;
    call->rpc.overdue = cg_mds_on_overdue;
    call->rpc.done = on_reply;
    call->in_flight = true;
    call->sent_boot_ns = cg_boottime_ns();
    call->sent_ns = now;
    int error = cg_mds_send(call, call->mds->channels[call->server]);
    if (error != 0) {
        // Only a message that cannot be encoded: no server will take it.
        call->in_flight = false;
        call->last_error = error;
        call->deadline_ns = now;
        pause_before_retry(call);
    }
}

void cg_mds_call_start(struct cg_mds_call *call) {
    assert(!call->active && call->mds->count > 0);
    call->active = true;
    call->cancelled = false;
    call->timeout_ns = CG_MDS_OVERDUE_NS;
    call->failures = 0;
    call->refused = 0;
    call->tls_failures = 0;
    call->lacked_tls = 0;
    call->denied = false;
    call->last_error = -ETIMEDOUT;
    call->last_text[0] = '\0';
    call->timer.fire = on_pause_over;
    if (cg_reactor_now(call->mds->reactor) >= call->deadline_ns) {
        pause_before_retry(call); // `done` is never called from inside
        return;
    }
    try_once(call);
}

void cg_mds_call_cancel(struct cg_mds_call *call) {
    if (!call->active) {
        return;
    }
    call->cancelled = true;
    cg_timer_disarm(&call->timer);
    if (call->in_flight) {
        cg_channel_cancel(call->mds->channels[call->server], &call->rpc);
    }
    call->active = false;
}

void cg_mds_call_free(struct cg_mds_call *call) {
    free(call->chunks);
    for (uint32_t i = 0; i < call->parent_count; i++) {
        free(call->parents[i].chunks);
    }
    free(call->parents);
    free(call->servers);
    free(call->clone_source);
    free(call->source_segments);
    free(call->entries);
    cg_mds_listed_free(call->page.segments, call->page.count);
    call->page.segments = NULL;
    call->page.count = 0;
    free(call->link);
    call->link = NULL;
    free(call->ticket);
    call->ticket = NULL;
    free(call->ranges);
    call->ranges = NULL;
    call->range_count = 0;
    call->entries = NULL;
    call->entry_count = 0;
    call->chunks = NULL;
    call->servers = NULL;
    call->clone_source = NULL;
    call->source_segments = NULL;
    call->source_segment_count = 0;
    call->chunk_count = 0;
    call->parents = NULL;
    call->parent_count = 0;
    call->server_count = 0;
    call->file.present = false;
    call->lease_us = 0;
}
