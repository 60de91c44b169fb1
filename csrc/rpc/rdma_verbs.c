// SPDX-License-Identifier: BSD-3-Clause
#include "rpc/rdma_verbs.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <gnutls/gnutls.h>
#include <string.h>
#include <sys/epoll.h>

#include "base/log.h"
#include "rpc/rdma_devices.h"

#define RESOLVE_TIMEOUT_MS 2000
// An unacknowledged send fails after 7 tries of 4.096 us * 2^15 each, about 1 s. A count of 7 would
// make Soft-RoCE retry without end.
#define RETRY_COUNT 6
#define ACK_TIMEOUT 15

#define RECEIVE_FLAG (UINT64_C(1) << 32) // in wr_id, because a failed completion has no opcode

// For a call that has set errno.
static enum cg_rdma_reason verbs_failed(const char *call) {
    if (errno == ENODEV || errno == EADDRNOTAVAIL || errno == EAFNOSUPPORT) {
        return CG_RDMA_NO_DEVICE;
    }
    cg_log(CG_LOG_WARNING, "RDMA: %s failed: %s", call, strerror(errno));
    return CG_RDMA_FAILED;
}

// For a call that pins memory. A limit of 0 gives EPERM.
static enum cg_rdma_reason verbs_pinning_failed(const char *call) {
    return errno == ENOMEM || errno == EPERM ? CG_RDMA_MEMLOCK : verbs_failed(call);
}

static enum cg_rdma_reason verbs_watch(struct cg_rdma *rdma, struct cg_watch *watch, int fd,
                                       void (*ready)(struct cg_watch *watch, uint32_t events)) {
    *watch = (struct cg_watch){.fd = fd, .events = EPOLLIN, .ready = ready};
    if (fcntl(fd, F_SETFL, O_NONBLOCK) < 0 || (errno = -cg_reactor_watch(rdma->reactor, watch))) {
        return verbs_failed("watching a descriptor");
    }
    return 0;
}

// ---- Sending and receiving

static struct ibv_sge pair_slot(const struct cg_queue_pair *pair, uint32_t slot, uint32_t length) {
    assert(length == 0 || (slot + 1) * CG_RDMA_SLOT_BYTES <= CG_RDMA_PINNED_BYTES);
    return (struct ibv_sge){.addr = (uintptr_t)pair->memory + slot * CG_RDMA_SLOT_BYTES,
                            .length = length,
                            .lkey = pair->region->lkey};
}

enum cg_rdma_reason cg_queue_pair_receive(struct cg_queue_pair *pair, uint32_t slot) {
    struct ibv_sge piece = pair_slot(pair, slot, CG_RDMA_SLOT_BYTES);
    struct ibv_recv_wr request = {.wr_id = RECEIVE_FLAG | slot, .sg_list = &piece, .num_sge = 1};
    struct ibv_recv_wr *refused;
    errno = ibv_post_recv(pair->id->qp, &request, &refused);
    return errno == 0 ? 0 : verbs_failed("ibv_post_recv");
}

enum cg_rdma_reason cg_queue_pair_send(struct cg_queue_pair *pair, uint32_t slot, uint32_t length,
                                       uint32_t immediate) {
    struct ibv_sge piece = pair_slot(pair, slot, length);
    struct ibv_send_wr request = {
        .wr_id = slot,
        .sg_list = &piece,
        .num_sge = length > 0, // some devices read a length of 0 as 2 GiB
        .opcode = IBV_WR_SEND_WITH_IMM,
        .send_flags = IBV_SEND_SIGNALED,
        .imm_data = htonl(immediate),
    };
    struct ibv_send_wr *refused;
    errno = ibv_post_send(pair->id->qp, &request, &refused);
    return errno == 0 ? 0 : verbs_failed("ibv_post_send");
}

unsigned cg_queue_pair_poll(struct cg_queue_pair *pair,
                            struct cg_rdma_completion out[CG_RDMA_COMPLETIONS_MAX]) {
    if (pair->completions == NULL) {
        return 0;
    }
    // The array holds the whole queue, so one call takes all that came before the queue was armed.
    struct ibv_wc taken[CG_RDMA_COMPLETIONS_MAX];
    int count = ibv_poll_cq(pair->completions, CG_RDMA_COMPLETIONS_MAX, taken);
    if (count < 0) {
        out[0] = (struct cg_rdma_completion){.failed = true};
        return 1;
    }
    for (int i = 0; i < count; i++) {
        const struct ibv_wc *one = &taken[i];
        out[i] = (struct cg_rdma_completion){.received = (one->wr_id & RECEIVE_FLAG) != 0,
                                             .slot = (uint32_t)one->wr_id};
        out[i].failed = one->status != IBV_WC_SUCCESS ||
                        (out[i].received &&
                         (one->opcode != IBV_WC_RECV || (one->wc_flags & IBV_WC_WITH_IMM) == 0));
        if (out[i].received && !out[i].failed) {
            out[i].length = one->byte_len;
            out[i].immediate = ntohl(one->imm_data);
        }
    }
    return (unsigned)count;
}

static enum cg_rdma_reason pair_arm(struct cg_queue_pair *pair) {
    errno = ibv_req_notify_cq(pair->completions, 0);
    return errno == 0 ? 0 : verbs_failed("ibv_req_notify_cq");
}

// Each arming gives one notice at most.
static void pair_on_notice(struct cg_watch *watch, uint32_t events) {
    (void)events;
    struct cg_queue_pair *pair = CG_CONTAINER_OF(watch, struct cg_queue_pair, watch);
    struct ibv_cq *queue;
    void *context;
    enum cg_rdma_reason reason;
    if (cg_verbs.ibv_get_cq_event(pair->notices, &queue, &context) == 0) {
        cg_verbs.ibv_ack_cq_events(queue, 1);
        reason = pair_arm(pair);
    } else if (errno == EAGAIN) {
        return;
    } else {
        reason = verbs_failed("ibv_get_cq_event");
    }
    if (reason != 0) {
        pair->events->failed(pair, reason);
    } else {
        pair->events->completed(pair);
    }
}

// ---- Setting up

static enum cg_rdma_reason pair_register(struct cg_queue_pair *pair) {
    enum cg_rdma_reason reason =
        pair->id->verbs != NULL ? cg_rdma_device_use(pair->rdma, pair->id) : CG_RDMA_NO_DEVICE;
    if (reason != 0) {
        return reason;
    }
    pair->region = cg_verbs.ibv_reg_mr(pair->id->pd, pair->memory, CG_RDMA_PINNED_BYTES,
                                       IBV_ACCESS_LOCAL_WRITE);
    if (pair->region == NULL) {
        return verbs_pinning_failed("ibv_reg_mr");
    }
    pair->rdma->counts->pinned_bytes += CG_RDMA_PINNED_BYTES;
    pair->notices = cg_verbs.ibv_create_comp_channel(pair->id->verbs);
    if (pair->notices == NULL) {
        return verbs_failed("ibv_create_comp_channel");
    }
    pair->completions =
        cg_verbs.ibv_create_cq(pair->id->verbs, CG_RDMA_COMPLETIONS_MAX, NULL, pair->notices, 0);
    if (pair->completions == NULL) {
        return verbs_pinning_failed("ibv_create_cq");
    }
    reason = verbs_watch(pair->rdma, &pair->watch, pair->notices->fd, pair_on_notice);
    return reason != 0 ? reason : pair_arm(pair);
}

static enum cg_rdma_reason pair_create(struct cg_queue_pair *pair) {
    uint8_t timeout = ACK_TIMEOUT;
    if (cg_verbs.rdma_set_option(pair->id, RDMA_OPTION_ID, RDMA_OPTION_ID_ACK_TIMEOUT, &timeout,
                                 sizeof(timeout)) != 0) {
        return verbs_failed("rdma_set_option");
    }
    struct ibv_qp_init_attr attributes = {
        .send_cq = pair->completions,
        .recv_cq = pair->completions,
        .cap = {.max_send_wr = CG_RDMA_DEPTH,
                .max_recv_wr = CG_RDMA_DEPTH,
                .max_send_sge = 1,
                .max_recv_sge = 1},
        .qp_type = IBV_QPT_RC,
    };
    if (cg_verbs.rdma_create_qp(pair->id, pair->region->pd, &attributes) != 0) {
        return verbs_pinning_failed("rdma_create_qp");
    }
    enum cg_rdma_reason reason = 0;
    for (uint32_t slot = 0; slot < CG_RDMA_DEPTH && reason == 0; slot++) {
        reason = cg_queue_pair_receive(pair, slot);
    }
    return reason;
}

// No retry for a missing receive: credits rule that out. No resources for RDMA reads.
static const struct rdma_conn_param pair_parameters = {.retry_count = RETRY_COUNT};

static enum cg_rdma_reason pair_address_resolved(struct cg_queue_pair *pair) {
    enum cg_rdma_reason reason = pair_register(pair);
    if (reason == 0) {
        reason = pair_create(pair);
    }
    if (reason == 0 && cg_verbs.rdma_resolve_route(pair->id, RESOLVE_TIMEOUT_MS) != 0) {
        reason = verbs_failed("rdma_resolve_route");
    }
    return reason;
}

static enum cg_rdma_reason pair_route_resolved(struct cg_queue_pair *pair) {
    struct rdma_conn_param parameters = pair_parameters;
    parameters.private_data = pair->token;
    parameters.private_data_len = CG_RDMA_TOKEN_SIZE;
    return cg_verbs.rdma_connect(pair->id, &parameters) == 0 ? 0 : verbs_failed("rdma_connect");
}

// `id` is new. If it has the token, it replaces the listener.
static enum cg_rdma_reason pair_requested(struct cg_queue_pair *pair, struct rdma_cm_id *id,
                                          bool has_token) {
    if (!has_token || id->verbs != pair->id->verbs) {
        cg_verbs.rdma_reject(id, NULL, 0);
        cg_verbs.rdma_destroy_id(id);
        return 0;
    }
    cg_verbs.rdma_destroy_id(pair->id);
    pair->id = id;
    struct rdma_conn_param parameters = pair_parameters;
    enum cg_rdma_reason reason = pair_create(pair);
    if (reason == 0 && cg_verbs.rdma_accept(id, &parameters) != 0) {
        reason = verbs_failed("rdma_accept");
    }
    return reason;
}

// The event is acknowledged first, because an ID with an unacknowledged event cannot be destroyed.
static void verbs_dispatch(struct cg_rdma *rdma, struct rdma_cm_event *received) {
    const struct rdma_cm_event event = *received;
    struct cg_queue_pair *pair = event.id->context; // a new ID inherits its listener's
    bool has_token =
        event.event == RDMA_CM_EVENT_CONNECT_REQUEST &&
        event.param.conn.private_data_len >= CG_RDMA_TOKEN_SIZE &&
        gnutls_memcmp(event.param.conn.private_data, pair->token, CG_RDMA_TOKEN_SIZE) == 0;
    cg_verbs.rdma_ack_cm_event(received);
    if (event.event == RDMA_CM_EVENT_DEVICE_REMOVAL) {
        cg_rdma_device_removed(rdma, event.id);
    }
    if (pair == NULL) {
        return;
    }
    enum cg_rdma_reason reason = 0;
    switch (event.event) {
    case RDMA_CM_EVENT_ADDR_RESOLVED:
        reason = pair_address_resolved(pair);
        break;
    case RDMA_CM_EVENT_ROUTE_RESOLVED:
        reason = pair_route_resolved(pair);
        break;
    case RDMA_CM_EVENT_CONNECT_REQUEST:
        reason = pair_requested(pair, event.id, has_token);
        break;
    case RDMA_CM_EVENT_ESTABLISHED:
        pair->events->established(pair);
        return;
    case RDMA_CM_EVENT_ADDR_ERROR:
        reason = event.status == -ENODEV ? CG_RDMA_NO_DEVICE : CG_RDMA_UNREACHABLE;
        break;
    case RDMA_CM_EVENT_DEVICE_REMOVAL:
        reason = CG_RDMA_NO_DEVICE;
        break;
    case RDMA_CM_EVENT_DISCONNECTED:
    case RDMA_CM_EVENT_ADDR_CHANGE:
        reason = CG_RDMA_LOST;
        break;
    default:
        reason = CG_RDMA_UNREACHABLE;
    }
    if (reason != 0) {
        pair->events->failed(pair, reason);
    }
}

static void verbs_on_events(struct cg_watch *watch, uint32_t events) {
    (void)events;
    struct cg_rdma *rdma = CG_CONTAINER_OF(watch, struct cg_rdma, watch);
    struct rdma_cm_event *event;
    while (cg_verbs.rdma_get_cm_event(rdma->events, &event) == 0) {
        verbs_dispatch(rdma, event);
    }
}

static enum cg_rdma_reason verbs_open_events(struct cg_rdma *rdma) {
    rdma->events = cg_verbs.rdma_create_event_channel();
    if (rdma->events == NULL) {
        return errno == EMFILE ? verbs_failed("rdma_create_event_channel") : CG_RDMA_NO_DEVICE;
    }
    enum cg_rdma_reason reason = verbs_watch(rdma, &rdma->watch, rdma->events->fd, verbs_on_events);
    if (reason != 0) {
        cg_verbs.rdma_destroy_event_channel(rdma->events);
        rdma->events = NULL;
    }
    return reason;
}

static enum cg_rdma_reason pair_open(struct cg_queue_pair *pair) {
    struct cg_rdma *rdma = pair->rdma;
    enum cg_rdma_reason reason = cg_verbs_load();
    if (reason == 0 && rdma->events == NULL) {
        reason = verbs_open_events(rdma);
    }
    if (reason == 0 && cg_verbs.rdma_create_id(rdma->events, &pair->id, pair, RDMA_PS_TCP) != 0) {
        reason = verbs_failed("rdma_create_id");
    }
    return reason;
}

enum cg_rdma_reason cg_queue_pair_connect(struct cg_queue_pair *pair,
                                          const struct cg_endpoint *server) {
    struct sockaddr_storage address = server->address;
    enum cg_rdma_reason reason = pair_open(pair);
    if (reason == 0 && cg_verbs.rdma_resolve_addr(pair->id, NULL, (struct sockaddr *)&address,
                                                  RESOLVE_TIMEOUT_MS) != 0) {
        reason = verbs_failed("rdma_resolve_addr");
    }
    return reason;
}

enum cg_rdma_reason cg_queue_pair_listen(struct cg_queue_pair *pair, struct cg_endpoint *local) {
    cg_endpoint_set_port(local, 0);
    enum cg_rdma_reason reason = pair_open(pair);
    if (reason != 0) {
        return reason;
    }
    if (cg_verbs.rdma_bind_addr(pair->id, (struct sockaddr *)&local->address) != 0) {
        return verbs_failed("rdma_bind_addr");
    }
    reason = pair_register(pair);
    if (reason == 0 && cg_verbs.rdma_listen(pair->id, 1) != 0) {
        reason = verbs_failed("rdma_listen");
    }
    local->address = pair->id->route.addr.src_storage;
    return reason;
}

void cg_queue_pair_close(struct cg_queue_pair *pair) {
    if (pair->id == NULL) {
        return;
    }
    cg_reactor_unwatch(&pair->watch);
    if (pair->id->qp != NULL) {
        (void)cg_verbs.rdma_disconnect(pair->id); // fails if it was never connected
        cg_verbs.rdma_destroy_qp(pair->id);
    }
    if (pair->completions != NULL) {
        cg_verbs.ibv_destroy_cq(pair->completions);
    }
    if (pair->notices != NULL) {
        cg_verbs.ibv_destroy_comp_channel(pair->notices);
    }
    if (pair->region != NULL) {
        cg_verbs.ibv_dereg_mr(pair->region);
        pair->rdma->counts->pinned_bytes -= CG_RDMA_PINNED_BYTES;
    }
    cg_verbs.rdma_destroy_id(pair->id);
    pair->id = NULL;
    pair->completions = NULL;
}
