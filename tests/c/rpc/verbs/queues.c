// SPDX-License-Identifier: BSD-3-Clause
//
// Simulated memory regions, queue pairs and completion queues.
#include <errno.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "internal.h"

#undef ibv_reg_mr

#define WORK_MAX 64U

// Each request passes these counters in turn: posted, transferred, visible to a poll, polled.
struct work_queue {
    struct {
        struct ibv_sge piece;
        struct ibv_wc completion;
    } work[WORK_MAX];
    unsigned capacity, posted, transferred, visible, polled;
};

struct notices {
    struct ibv_comp_channel base;
    int bell;
    struct completions *completions;
};

struct completions {
    struct ibv_cq base;
    struct pair *pair;
    bool armed;
    unsigned notices, unacknowledged;
};

struct pair {
    struct ibv_qp base;
    int fd; // -1: not connected
    bool broken;
    struct work_queue sends, receives;
};

// ---- Memory

#define REGIONS_MAX 2048U
static struct ibv_mr *_Atomic regions[REGIONS_MAX]; // by key

struct ibv_mr *ibv_reg_mr(struct ibv_pd *pd, void *address, size_t length, int access) {
    REQUIRE(access == IBV_ACCESS_LOCAL_WRITE);
    if (step_fails()) {
        return NULL;
    }
    if (verbs.memlock != 0 && verbs.pinned + length > verbs.memlock) {
        errno = ENOMEM;
        return NULL;
    }
    struct ibv_mr *region = object_create(sizeof(*region));
    *region = (struct ibv_mr){.pd = pd, .addr = address, .length = length};
    while (!atomic_compare_exchange_strong(&regions[region->lkey], &(struct ibv_mr *){0}, region)) {
        REQUIRE(++region->lkey < REGIONS_MAX);
    }
    verbs.pinned += length;
    return region;
}

int ibv_dereg_mr(struct ibv_mr *region) {
    verbs.pinned -= region->length;
    regions[region->lkey] = NULL;
    object_free(region);
    return 0;
}

static struct iovec registered(const struct ibv_sge *piece) {
    const struct ibv_mr *region = piece->length > 0 ? regions[piece->lkey] : NULL;
    REQUIRE(piece->length == 0 ||
            (region != NULL && piece->addr >= (uintptr_t)region->addr &&
             piece->addr + piece->length <= (uintptr_t)region->addr + region->length));
    return (struct iovec){(void *)(uintptr_t)piece->addr, piece->length};
}

// ---- What the device does

static struct notices *notices_of(const struct pair *pair) {
    return (struct notices *)pair->base.send_cq->channel;
}

// The memory is read now and not when the send was posted, so reusing it too early shows.
static bool transmit_one(struct pair *pair) {
    struct work_queue *queue = &pair->sends;
    struct ibv_wc *completion = &queue->work[queue->transferred % WORK_MAX].completion;
    struct iovec iov[] = {{&completion->imm_data, sizeof(completion->imm_data)},
                          registered(&queue->work[queue->transferred % WORK_MAX].piece)};
    pair->broken =
        pair->broken || step_fails() || is_cut() || (verbs.mtu != 0 && iov[1].iov_len > verbs.mtu);
    if (verbs.silent) {
        return false;
    }
    if (!pair->broken && sendmsg(pair->fd, &(struct msghdr){.msg_iov = iov, .msg_iovlen = 2},
                                 MSG_DONTWAIT | MSG_NOSIGNAL) < 0) {
        if (errno == EAGAIN) {
            return false;
        }
        pair->broken = true;
    }
    completion->status = pair->broken ? IBV_WC_RETRY_EXC_ERR : IBV_WC_SUCCESS;
    queue->transferred++;
    verbs.messages++;
    return true;
}

static void receive_all(struct pair *pair) {
    struct work_queue *queue = &pair->receives;
    char byte;
    while (pair->fd >= 0 && !pair->broken &&
           recv(pair->fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT) > 0) {
        REQUIRE(queue->transferred < queue->posted); // the receiver is not ready
        struct ibv_wc *completion = &queue->work[queue->transferred % WORK_MAX].completion;
        struct iovec iov[] = {{&completion->imm_data, sizeof(completion->imm_data)},
                              registered(&queue->work[queue->transferred++ % WORK_MAX].piece)};
        struct msghdr message = {.msg_iov = iov, .msg_iovlen = 2};
        ssize_t length = recvmsg(pair->fd, &message, MSG_DONTWAIT);
        REQUIRE(length >= 4 && (message.msg_flags & MSG_TRUNC) == 0);
        pair->broken = step_fails();
        completion->status = pair->broken ? IBV_WC_WR_FLUSH_ERR : IBV_WC_SUCCESS;
        completion->opcode = IBV_WC_RECV;
        completion->wc_flags = IBV_WC_WITH_IMM;
        completion->byte_len = (uint32_t)length - 4;
    }
}

// Only a completion that becomes visible while the queue is armed gives a notice.
static bool reveal(struct pair *pair, struct work_queue *queue, bool delays) {
    struct completions *completions = (struct completions *)pair->base.send_cq;
    while (queue->visible < queue->transferred && !(delays && chance(4))) {
        queue->visible++;
        if (completions->armed) {
            completions->armed = false;
            completions->notices++;
            bell_ring(notices_of(pair)->bell);
        }
    }
    return queue->visible < queue->transferred;
}

static void progress(struct pair *pair, bool delays) {
    bool delayed = false;
    while (pair->sends.transferred < pair->sends.posted && !(delayed = delays && chance(4)) &&
           transmit_one(pair)) {
    }
    receive_all(pair);
    delayed |= reveal(pair, &pair->sends, delays);
    delayed |= reveal(pair, &pair->receives, delays);
    if (delayed) {
        bell_ring(notices_of(pair)->bell); // without a notice, only to be called again
    }
}

void queue_pair_catch_up(struct ibv_qp *pair) {
    progress((struct pair *)pair, false);
}

void queue_pair_attach(struct ibv_qp *base, int fd) {
    struct pair *pair = (struct pair *)base;
    pair->fd = fd;
    poller_add(notices_of(pair)->base.fd, fd, EPOLLIN | EPOLLOUT | EPOLLET, NULL);
}

// ---- Posting and polling

static struct ibv_wc *post(struct work_queue *queue, uint64_t id, const struct ibv_sge *piece) {
    REQUIRE(queue->posted - queue->polled < queue->capacity);
    unsigned at = queue->posted++ % WORK_MAX;
    queue->work[at].piece = piece != NULL ? *piece : (struct ibv_sge){0};
    queue->work[at].completion = (struct ibv_wc){.wr_id = id};
    return &queue->work[at].completion;
}

static int post_send(struct ibv_qp *base, struct ibv_send_wr *request, struct ibv_send_wr **bad) {
    struct pair *pair = (struct pair *)base;
    REQUIRE(pair->fd >= 0 && request->next == NULL && request->opcode == IBV_WR_SEND_WITH_IMM);
    REQUIRE(request->send_flags == IBV_SEND_SIGNALED);
    REQUIRE(request->num_sge == 0 || (request->num_sge == 1 && request->sg_list->length > 0));
    if (step_fails()) {
        *bad = request;
        return errno;
    }
    post(&pair->sends, request->wr_id, request->num_sge > 0 ? request->sg_list : NULL)->imm_data =
        request->imm_data;
    progress(pair, true);
    return 0;
}

static int post_receive(struct ibv_qp *base, struct ibv_recv_wr *request,
                        struct ibv_recv_wr **bad) {
    struct pair *pair = (struct pair *)base;
    REQUIRE(request->next == NULL && request->num_sge == 1);
    progress(pair, true); // what was sent before this call cannot use its receive
    if (step_fails()) {
        *bad = request;
        return errno;
    }
    post(&pair->receives, request->wr_id, request->sg_list);
    return 0;
}

static int poll_completions(struct ibv_cq *base, int capacity, struct ibv_wc *out) {
    struct pair *pair = ((struct completions *)base)->pair;
    int count = 0;
    while (pair != NULL && count < capacity) {
        bool has_send = pair->sends.polled < pair->sends.visible;
        bool has_receive = pair->receives.polled < pair->receives.visible;
        if (!has_send && !has_receive) {
            progress(pair, true); // more may come just after the poll
            break;
        }
        struct work_queue *queue =
            has_send && (!has_receive || chance(2)) ? &pair->sends : &pair->receives;
        out[count++] = queue->work[queue->polled++ % WORK_MAX].completion;
    }
    return step_fails() ? -1 : count;
}

static int arm(struct ibv_cq *base, int solicited_only) {
    REQUIRE(solicited_only == 0);
    struct completions *completions = (struct completions *)base;
    if (completions->pair != NULL) {
        progress(completions->pair, true); // what comes just before gives no notice
    }
    completions->armed = !step_fails();
    return completions->armed ? 0 : errno;
}

const struct ibv_context_ops queue_ops = {.post_send = post_send,
                                          .post_recv = post_receive,
                                          .poll_cq = poll_completions,
                                          .req_notify_cq = arm};

int ibv_get_cq_event(struct ibv_comp_channel *base, struct ibv_cq **queue, void **context) {
    struct notices *notices = (struct notices *)base;
    struct completions *completions = notices->completions;
    bell_clear(notices->bell);
    (void)epoll_pwait(base->fd, (struct epoll_event[2]){0}, 2, 0, NULL);
    if (completions->pair != NULL) {
        progress(completions->pair, true);
    }
    bool late = completions->notices > 0 && chance(2); // a disconnection may overtake it
    if (late) {
        bell_ring(notices->bell);
    }
    if (completions->notices == 0 || late) {
        errno = EAGAIN;
        return -1;
    }
    if (step_fails()) {
        return -1;
    }
    completions->notices--;
    completions->unacknowledged++;
    *queue = &completions->base;
    *context = NULL;
    return 0;
}

void ibv_ack_cq_events(struct ibv_cq *queue, unsigned count) {
    ((struct completions *)queue)->unacknowledged -= count;
}

// ---- Creating and destroying

struct ibv_comp_channel *ibv_create_comp_channel(struct ibv_context *context) {
    if (step_fails()) {
        return NULL;
    }
    struct notices *notices = object_create(sizeof(*notices));
    notices->base.context = context;
    notices->base.fd = poller_create(&notices->bell);
    return &notices->base;
}

int ibv_destroy_comp_channel(struct ibv_comp_channel *base) {
    struct notices *notices = (struct notices *)base;
    REQUIRE(notices->completions == NULL);
    close(notices->bell);
    close(base->fd);
    object_free(notices);
    return 0;
}

struct ibv_cq *ibv_create_cq(struct ibv_context *context, int capacity, void *user,
                             struct ibv_comp_channel *channel, int vector) {
    (void)user, (void)vector;
    if (step_fails()) {
        return NULL;
    }
    struct completions *completions = object_create(sizeof(*completions));
    completions->base = (struct ibv_cq){.context = context, .channel = channel, .cqe = capacity};
    ((struct notices *)channel)->completions = completions;
    return &completions->base;
}

int ibv_destroy_cq(struct ibv_cq *base) {
    struct completions *completions = (struct completions *)base;
    REQUIRE(completions->pair == NULL && completions->unacknowledged == 0);
    ((struct notices *)base->channel)->completions = NULL;
    object_free(completions);
    return 0;
}

int rdma_create_qp(struct rdma_cm_id *id, struct ibv_pd *pd, struct ibv_qp_init_attr *attributes) {
    const struct ibv_qp_cap *cap = &attributes->cap;
    REQUIRE(pd == id->pd && id->qp == NULL && attributes->send_cq == attributes->recv_cq);
    REQUIRE(cap->max_send_wr <= WORK_MAX && cap->max_recv_wr <= WORK_MAX);
    REQUIRE(cap->max_send_wr + cap->max_recv_wr <= (unsigned)attributes->send_cq->cqe);
    if (step_fails()) {
        return -1;
    }
    struct pair *pair = object_create(sizeof(*pair));
    pair->base = (struct ibv_qp){.context = id->verbs, .send_cq = attributes->send_cq};
    pair->fd = -1;
    pair->sends.capacity = cap->max_send_wr;
    pair->receives.capacity = cap->max_recv_wr;
    ((struct completions *)attributes->send_cq)->pair = pair;
    id->qp = &pair->base;
    return 0;
}

void rdma_destroy_qp(struct rdma_cm_id *id) {
    struct pair *pair = (struct pair *)id->qp;
    if (pair->fd >= 0) {
        epoll_ctl(notices_of(pair)->base.fd, EPOLL_CTL_DEL, pair->fd, NULL);
        close(pair->fd);
    }
    ((struct completions *)pair->base.send_cq)->pair = NULL;
    id->qp = NULL;
    object_free(pair);
}
