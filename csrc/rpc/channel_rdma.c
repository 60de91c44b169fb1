// SPDX-License-Identifier: BSD-3-Clause
//
// Moves a channel from TCP to RDMA. The new connection is set up, probed and authenticated beside
// the old one, which carries all calls meanwhile. Then new calls are held until the old connection
// has answered all that was sent on it. So the move loses, repeats and reorders nothing, and a
// failure at any step leaves the channel as it was.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/log.h"
#include "rpc/channel_internal.h"
#include "rpc/rdma_internal.h"
#include "rpc/tls_stream.h"

#define FIRST_ATTEMPT_NS (10 * CG_NS_PER_MS) // after connecting
#define BACKOFF_FIRST_NS CG_NS_PER_S
#define BACKOFF_MAX_NS   (60 * CG_NS_PER_S) // a connection that lasts as long resets it
#define CALL_TIMEOUT_NS  (30 * CG_NS_PER_S)
// Well below the time after which clients and chunkservers doubt a silent server.
#define DRAIN_NS      (200 * CG_NS_PER_MS)
#define DRAIN_POLL_NS CG_NS_PER_MS

static const struct cg_rpc_method offer_method = {CG_RDMA_SERVICE, "Offer"};
static const struct cg_rpc_method barrier_method = {CG_RDMA_SERVICE, "Barrier"};

enum upgrade_step {
    UPGRADE_IDLE = 0, // the channel has no TCP connection
    UPGRADE_WAITING,  // for the next attempt
    UPGRADE_ASKING,
    UPGRADE_CONNECTING,
    UPGRADE_HANDSHAKE,
    UPGRADE_DRAINING,
    UPGRADE_DONE, // the channel uses RDMA
};

struct cg_upgrade {
    struct cg_channel *channel;
    struct cg_rdma *rdma;
    enum upgrade_step step;
    unsigned reason;        // of the last failure; counted while the channel uses TCP
    unsigned logged_reason; // each is logged once in a row
    struct cg_timer timer;
    uint64_t step_ns; // when draining began, or the channel moved
    uint64_t retry_ns;
    uint64_t backoff_ns;

    struct cg_rpc_call call; // the offer or the barrier; it may outlast its attempt
    struct cg_stream stream;
    struct cg_tls *tls;
    struct cg_list held; // of cg_send_item; they still count in the sender's queued_bytes
};

static uint64_t upgrade_now(const struct cg_upgrade *upgrade) {
    return cg_reactor_now(upgrade->channel->reactor);
}

static bool upgrade_arm(struct cg_upgrade *upgrade, uint64_t deadline_ns) {
    return cg_timer_arm(upgrade->channel->reactor, &upgrade->timer, deadline_ns) == 0;
}

// Every change of the step or the reason passes here, which keeps the counts right.
static void upgrade_enter(struct cg_upgrade *upgrade, enum upgrade_step step, unsigned reason) {
    _Atomic uint32_t *fallbacks = upgrade->rdma->counts->fallbacks;
    fallbacks[reason] += step != UPGRADE_IDLE && step != UPGRADE_DONE;
    fallbacks[upgrade->reason] -= upgrade->step != UPGRADE_IDLE && upgrade->step != UPGRADE_DONE;
    upgrade->step = step;
    upgrade->reason = reason;
    upgrade->step_ns = upgrade_now(upgrade);
    cg_timer_disarm(&upgrade->timer);
}

static void upgrade_log(struct cg_upgrade *upgrade, unsigned reason) {
    if (reason == upgrade->logged_reason && reason != 0) {
        return;
    }
    char address[CG_ENDPOINT_TEXT_MAX];
    char text[128];
    cg_endpoint_format(&upgrade->channel->peer, address, sizeof(address));
    cg_rdma_describe(reason, text, sizeof(text));
    if (reason == 0) {
        cg_log(CG_LOG_INFO, "using RDMA for %s", address);
    } else {
        cg_log(CG_LOG_WARNING, "using TCP for %s: %s", address, text);
    }
    upgrade->logged_reason = reason;
}

// Gives up the new connection, and lets the held calls go.
static void upgrade_abandon(struct cg_upgrade *upgrade) {
    struct cg_channel *channel = upgrade->channel;
    cg_tls_destroy(upgrade->tls);
    upgrade->tls = NULL;
    upgrade->stream.ops->close(&upgrade->stream);
    if (channel->held != NULL) {
        channel->held = NULL;
        cg_list_splice_back(&channel->sender.queue, &upgrade->held);
        cg_reactor_defer(channel->reactor, &channel->flush);
    }
}

static void upgrade_back_off(struct cg_upgrade *upgrade) {
    uint64_t doubled_ns = upgrade->backoff_ns == 0 ? BACKOFF_FIRST_NS : 2 * upgrade->backoff_ns;
    upgrade->backoff_ns = doubled_ns < BACKOFF_MAX_NS ? doubled_ns : BACKOFF_MAX_NS;
    upgrade->retry_ns = upgrade_now(upgrade) + upgrade->backoff_ns;
}

static void upgrade_fail(struct cg_upgrade *upgrade, unsigned reason) {
    upgrade_abandon(upgrade);
    upgrade_enter(upgrade, UPGRADE_WAITING, reason);
    upgrade_log(upgrade, reason);
    // Only a restart changes these answers, and it ends the TCP connection.
    if (reason != CG_RDMA_PEER + CG_RDMA_OFF && reason != CG_RDMA_PEER + CG_RDMA_PLAIN) {
        upgrade_back_off(upgrade);
        (void)upgrade_arm(upgrade, upgrade->retry_ns); // else the next connection tries
    }
}

// ---- The steps

static void upgrade_call(struct cg_upgrade *upgrade, const struct cg_rpc_method *method) {
    uint8_t format[CG_RDMA_FORMAT_SIZE];
    cg_rdma_format(format);
    upgrade->call.method = method;
    upgrade->call.request = format;
    upgrade->call.request_length = method == &offer_method ? sizeof(format) : 0;
    cg_channel_call(upgrade->channel, &upgrade->call);
}

// A server closes a connection that it refuses after one reply, which must go to the owner's call.
static void upgrade_ask(struct cg_upgrade *upgrade) {
    if (!upgrade->channel->receiver.any_frame || upgrade->call.state != CALL_IDLE) {
        (void)upgrade_arm(upgrade, upgrade_now(upgrade) + BACKOFF_FIRST_NS);
        return;
    }
    upgrade_enter(upgrade, UPGRADE_ASKING, upgrade->reason);
    upgrade_call(upgrade, &offer_method);
}

static void upgrade_move(struct cg_upgrade *upgrade) {
    struct cg_stream stream = upgrade->stream;
    struct cg_tls *tls = upgrade->tls;
    cg_stream_from_socket(&upgrade->stream, -1);
    upgrade->tls = NULL;
    cg_channel_replace_stream(upgrade->channel, &stream, tls);
}

static void upgrade_drain(struct cg_upgrade *upgrade) {
    struct cg_channel *channel = upgrade->channel;
    uint64_t now_ns = upgrade_now(upgrade);
    if (upgrade->call.state == CALL_IDLE && upgrade->call.status == 0 &&
        cg_list_empty(&channel->waiting) && cg_rdma_failure(&upgrade->stream) == 0) {
        assert(cg_list_empty(&channel->sender.queue));
        upgrade_move(upgrade);
    } else if (now_ns - upgrade->step_ns >= DRAIN_NS ||
               !upgrade_arm(upgrade, now_ns + DRAIN_POLL_NS)) {
        upgrade_fail(upgrade, CG_RDMA_BUSY);
    }
}

static void upgrade_begin_draining(struct cg_upgrade *upgrade) {
    upgrade_enter(upgrade, UPGRADE_DRAINING, upgrade->reason);
    (void)cg_stream_rewatch(&upgrade->stream, EPOLLRDHUP);
    upgrade_call(upgrade, &barrier_method);
    upgrade->channel->held = &upgrade->held;
    upgrade_drain(upgrade);
}

static void upgrade_continue_handshake(struct cg_upgrade *upgrade) {
    int result = cg_tls_handshake(upgrade->tls);
    if (result < 0) {
        cg_log(CG_LOG_WARNING, "RDMA: %s", upgrade->tls->reason);
        upgrade_fail(upgrade, CG_RDMA_FAILED);
    } else if (result == 1) {
        (void)cg_tls_flush(upgrade->tls); // the channel sends a rest, and an event reports an error
        upgrade_begin_draining(upgrade);
    }
}

// The new connection has TLS exactly if the old one has.
static void upgrade_connected(struct cg_upgrade *upgrade) {
    const struct cg_channel *channel = upgrade->channel;
    if (channel->sender.tls == NULL) {
        upgrade_begin_draining(upgrade);
        return;
    }
    upgrade_enter(upgrade, UPGRADE_HANDSHAKE, upgrade->reason);
    if (cg_tls_create(channel->identity, &upgrade->stream, channel->server_roles, &upgrade->tls) <
            0 ||
        !upgrade_arm(upgrade, upgrade->step_ns + CG_TLS_HANDSHAKE_NS)) {
        upgrade_fail(upgrade, CG_RDMA_MEMLOCK);
        return;
    }
    upgrade_continue_handshake(upgrade);
}

static void upgrade_on_ready(struct cg_watch *watch, uint32_t events) {
    struct cg_upgrade *upgrade = CG_CONTAINER_OF(watch, struct cg_upgrade, stream.watch);
    if ((events & EPOLLHUP) != 0) {
        upgrade_fail(upgrade, cg_rdma_failure(&upgrade->stream));
    } else if (upgrade->step == UPGRADE_CONNECTING) {
        upgrade_connected(upgrade);
    } else {
        assert(upgrade->step == UPGRADE_HANDSHAKE);
        upgrade_continue_handshake(upgrade);
    }
}

// Returns why the reply has no offer, or 0.
static unsigned upgrade_refusal(const struct cg_rpc_call *call) {
    if (call->status != 0) {
        return call->status == -EREMOTEIO ? CG_RDMA_PEER + CG_RDMA_OFF : CG_RDMA_BUSY;
    }
    uint32_t reason = call->reply_length >= 4 ? cg_get_u32(call->reply) : CG_RDMA_FAILED;
    if (reason == 0 && call->reply_length >= CG_RDMA_OFFER_SIZE) {
        return 0;
    }
    return CG_RDMA_PEER + (reason > 0 && reason < CG_RDMA_REASONS ? reason : CG_RDMA_FAILED);
}

static void upgrade_call_done(struct cg_rpc_call *call) {
    struct cg_upgrade *upgrade = CG_CONTAINER_OF(call, struct cg_upgrade, call);
    if (upgrade->step != UPGRADE_ASKING) {
        return;
    }
    unsigned reason = upgrade_refusal(call);
    if (reason == 0) {
        struct cg_endpoint server = upgrade->channel->peer;
        cg_endpoint_unmap(&server);
        cg_endpoint_set_port(&server, (uint16_t)cg_get_u32(call->reply + 4));
        reason = cg_rdma_connect(upgrade->rdma, &server, call->reply + 8, &upgrade->stream);
    }
    if (reason != 0) {
        upgrade_fail(upgrade, reason);
        return;
    }
    upgrade_enter(upgrade, UPGRADE_CONNECTING, upgrade->reason);
    upgrade->stream.watch.ready = upgrade_on_ready;
    (void)upgrade->stream.ops->watch(&upgrade->stream, upgrade->channel->reactor,
                                     EPOLLIN | EPOLLOUT);
}

static void upgrade_on_timer(struct cg_timer *timer) {
    struct cg_upgrade *upgrade = CG_CONTAINER_OF(timer, struct cg_upgrade, timer);
    if (upgrade->step == UPGRADE_WAITING) {
        upgrade_ask(upgrade);
    } else if (upgrade->step == UPGRADE_DRAINING) {
        upgrade_drain(upgrade);
    } else {
        upgrade_fail(upgrade, CG_RDMA_UNREACHABLE);
    }
}

// ---- The channel's events

struct cg_upgrade *cg_upgrade_create(struct cg_channel *channel, struct cg_rdma *rdma) {
    struct cg_upgrade *upgrade = calloc(1, sizeof(*upgrade));
    if (upgrade != NULL) {
        upgrade->channel = channel;
        upgrade->rdma = rdma;
        upgrade->timer.fire = upgrade_on_timer;
        upgrade->call.timeout_ns = CALL_TIMEOUT_NS;
        upgrade->call.done = upgrade_call_done;
        cg_stream_from_socket(&upgrade->stream, -1);
        cg_list_init(&upgrade->held);
    }
    return upgrade;
}

void cg_upgrade_connected(struct cg_upgrade *upgrade) {
    assert(upgrade->step == UPGRADE_IDLE);
    if (upgrade->channel->stream.rdma != NULL) {
        upgrade_enter(upgrade, UPGRADE_DONE, CG_RDMA_LOST);
        upgrade_log(upgrade, 0);
        return;
    }
    upgrade_enter(upgrade, UPGRADE_WAITING, upgrade->reason);
    if (upgrade->reason == CG_RDMA_LOST) {
        upgrade_log(upgrade, CG_RDMA_LOST);
    }
    uint64_t first_ns = upgrade->step_ns + FIRST_ATTEMPT_NS;
    (void)upgrade_arm(upgrade, upgrade->retry_ns > first_ns ? upgrade->retry_ns : first_ns);
}

// Whoever ends an RDMA connection may have done so because it hangs, so TCP gets its turn.
void cg_upgrade_disconnected(struct cg_upgrade *upgrade) {
    if (upgrade->step == UPGRADE_DONE) {
        if (upgrade_now(upgrade) - upgrade->step_ns >= BACKOFF_MAX_NS) {
            upgrade->backoff_ns = 0;
        }
        upgrade_back_off(upgrade);
    }
    upgrade_abandon(upgrade);
    upgrade_enter(upgrade, UPGRADE_IDLE, upgrade->reason);
}
