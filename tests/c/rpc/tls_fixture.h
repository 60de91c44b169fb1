// SPDX-License-Identifier: BSD-3-Clause
//
// An echo server with an identity and a channel to it over loopback TCP, on one reactor with a
// simulated clock.
#ifndef TESTS_RPC_TLS_FIXTURE_H
#define TESTS_RPC_TLS_FIXTURE_H

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#define SIMCLOCK_SPEEDUP 50
#include "../patience.h"
#include "../simclock.h"
#include "pki.h"
#include "rpc/channel_internal.h"
#include "rpc/server_internal.h"
#include "rpc/tls_stream.h"

#define MIB (1U << 20)

static struct {
    struct pki pki;
    struct cg_reactor *reactor;
    struct cg_buffer_pool *pool;
    struct cg_identity *node; // the server's, in the directory "node"
    struct cg_identity *user; // the channel's, in the directory "user"
    struct cg_server *server;
    struct cg_channel *channel;
    struct cg_endpoint endpoint;
    struct cg_rdma *server_rdma; // may be NULL

    const char *admit_answer, *authorize_answer;
    unsigned admitted, handled, refusals, states_freed;
    uint32_t lengths[8];     // of the first requests' attachments
    struct cg_caller caller; // of the last request
    struct cg_caller refused;
    char reason[256];
    void (*observe)(const struct cg_server_request *request); // may be NULL
    bool hold;
    struct cg_server_request *held;
} t;

static inline void release_buffer(void *buffer) {
    cg_buffer_unref(buffer);
}

static inline void answer(struct cg_server_request *request) {
    struct iovec iov = {request->buffer->data, request->attachment_length};
    cg_server_reply_encoded(request, NULL, 0, &iov, 1, release_buffer,
                            cg_buffer_ref(request->buffer));
}

static inline void handle_echo(struct cg_server_request *request) {
    if (t.handled < 8) {
        t.lengths[t.handled] = request->attachment_length;
    }
    t.handled++;
    if (t.observe != NULL) {
        t.observe(request);
    }
    t.caller = *cg_server_caller(request);
    if (t.hold) {
        t.held = request;
    } else {
        answer(request);
    }
}

static inline const char *on_admit(void *context, struct cg_caller *caller) {
    (void)context;
    t.admitted++;
    caller->state = malloc(1);
    return t.admit_answer;
}

static inline const char *on_authorize(void *context, struct cg_server_request *request) {
    (void)context, (void)request;
    return t.authorize_answer;
}

static inline void on_refused(void *context, const struct cg_caller *caller, const char *reason) {
    (void)context;
    t.refusals++;
    t.refused = *caller;
    snprintf(t.reason, sizeof(t.reason), "%s", reason);
}

static inline void free_state(void *state) {
    t.states_freed++;
    free(state);
}

static inline void start_server(struct cg_identity *identity, unsigned connections_max) {
    static const struct cg_server_method method = {"test.Echo", "Echo", .handle = handle_echo};
    struct cg_server_options options = {
        .methods = &method,
        .method_count = 1,
        .pool = t.pool,
        .connections_max = connections_max,
        .identity = identity,
        .rdma = t.server_rdma,
        .admit = on_admit,
        .authorize = on_authorize,
        .refused = on_refused,
        .free_state = free_state,
    };
    cg_server_destroy(t.server);
    assert_int_equal(cg_server_create(t.reactor, &options, &t.server), 0);
    assert_int_equal(cg_server_listen(t.server, &t.endpoint, &t.endpoint), 0);
}

static inline void open_channel_with(const struct cg_channel_options *options) {
    cg_channel_destroy(t.channel);
    assert_int_equal(cg_channel_create(t.reactor, &t.endpoint, options, &t.channel), 0);
}

static inline void open_channel(struct cg_identity *identity) {
    open_channel_with(
        &(struct cg_channel_options){.identity = identity, .server_roles = CG_ROLE_CHUNKSERVER});
}

static inline int set_up(void **state) {
    (void)state;
    memset(&t, 0, sizeof(t));
    pki_create(&t.pki);
    t.node = pki_identity(&t.pki, "node", &PKI_NODE);
    t.user = pki_identity(&t.pki, "user", &PKI_ALICE);
    struct cg_reactor_options options = {.backend = CG_REACTOR_EPOLL};
    assert_int_equal(cg_reactor_create(&options, &t.reactor), 0);
    assert_int_equal(cg_buffer_pool_create(64 * MIB, &t.pool), 0);
    assert_int_equal(cg_endpoint_parse("127.0.0.1:0", &t.endpoint), 0);
    start_server(t.node, 0);
    open_channel(t.user);
    return 0;
}

static inline int tear_down(void **state) {
    (void)state;
    cg_channel_destroy(t.channel);
    cg_server_destroy(t.server);
    assert_int_equal(t.states_freed, t.admitted);
    cg_buffer_pool_destroy(t.pool);
    cg_reactor_destroy(t.reactor);
    cg_identity_close(t.node);
    cg_identity_close(t.user);
    pki_destroy(&t.pki);
    return 0;
}

#define WITH(test) cmocka_unit_test_setup_teardown(test, set_up, tear_down)

static inline void step(void) {
    assert_true(cg_reactor_wait(t.reactor, 10 * CG_NS_PER_MS) >= 0);
}

#define RUN_UNTIL(condition) AWAIT_WITH(condition, step())

static inline void idle(uint64_t ns) {
    uint64_t end = cg_now_ns() + ns;
    RUN_UNTIL(cg_now_ns() >= end);
}

// Writes a file of an identity directory, and waits until it is due to be reread.
static inline void change_file(const char *directory, const char *file, const char *text) {
    pki_write(&t.pki, directory, file, text);
    idle(CG_NS_PER_S);
}

static inline void reissue(const char *directory, const struct pki_subject *subject) {
    pki_issue(&t.pki, directory, subject);
    idle(CG_NS_PER_S);
}

static inline struct cg_server_stats stats(void) {
    struct cg_server_stats out;
    cg_server_stats(t.server, &out);
    return out;
}

// ---- Calls

#define PATTERN "copygate-pattern"

struct echo {
    struct cg_rpc_call call;
    struct iovec out, in;
    bool done;
};

static inline void note_done(struct cg_rpc_call *call) {
    CG_CONTAINER_OF(call, struct echo, call)->done = true;
}

static inline struct echo *begin_echo(uint32_t length) {
    static const struct cg_rpc_method method = {"test.Echo", "Echo"};
    struct echo *echo = calloc(1, sizeof(*echo));
    uint8_t *data = malloc(length);
    uint64_t noise = (uint64_t)rand();
    for (uint32_t at = 0; at < length; at += 32) {
        uint64_t block[4];
        memcpy(block, PATTERN, 16);
        block[2] = block[3] = noise = noise * 6364136223846793005U + 1;
        memcpy(data + at, block, length - at < 32 ? length - at : 32);
    }
    echo->out = (struct iovec){data, length};
    echo->in = (struct iovec){calloc(1, length), length};
    echo->call = (struct cg_rpc_call){
        .method = &method,
        .send_iov = &echo->out,
        .send_iovcnt = 1,
        .send_length = length,
        .receive_iov = &echo->in,
        .receive_iovcnt = 1,
        .receive_capacity = length,
        .timeout_ns = 60 * CG_NS_PER_S,
        .done = note_done,
    };
    cg_channel_call(t.channel, &echo->call);
    return echo;
}

static inline void assert_contains(const char *text, const char *part) {
    if (strstr(text, part) == NULL) {
        fail_msg("\"%s\" does not contain \"%s\"", text, part);
    }
}

// -EREMOTEIO stands for RPC error 1004.
static inline void finish_echo(struct echo *echo, int status, const char *reason) {
    RUN_UNTIL(echo->done);
    assert_contains(echo->call.error_text, reason);
    assert_int_equal(echo->call.status, status);
    assert_int_equal(echo->call.error_code, status == -EREMOTEIO ? CG_RPC_EAUTH : 0);
    if (status == 0) {
        assert_memory_equal(echo->in.iov_base, echo->out.iov_base, echo->out.iov_len);
    }
    free(echo->in.iov_base);
    free(echo->out.iov_base);
    free(echo);
}

static inline void assert_works(void) {
    finish_echo(begin_echo(5000), 0, "");
}

static inline void assert_fails(int status, const char *reason) {
    unsigned handled = t.handled;
    finish_echo(begin_echo(5000), status, reason);
    assert_int_equal(t.handled, handled);
}

// ---- Plain sockets

static inline int connect_raw(const void *bytes, size_t length) {
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(connect(fd, (struct sockaddr *)&t.endpoint.address, t.endpoint.length), 0);
    assert_int_equal(send(fd, bytes, length, MSG_NOSIGNAL), length);
    return fd;
}

// Discards what has arrived.
static inline bool is_closed(int fd) {
    char bytes[4096];
    ssize_t got;
    while ((got = recv(fd, bytes, sizeof(bytes), MSG_DONTWAIT)) > 0) {
    }
    return got == 0 || errno != EAGAIN;
}

static inline int listen_raw(struct cg_endpoint *endpoint) {
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    assert_int_equal(cg_endpoint_parse("127.0.0.1:0", endpoint), 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&endpoint->address, endpoint->length), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&endpoint->address, &endpoint->length), 0);
    assert_int_equal(listen(fd, 8), 0);
    return fd;
}

#endif
