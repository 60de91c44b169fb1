// SPDX-License-Identifier: BSD-3-Clause
//
// Echoes 4 KiB through a channel and a server over a Unix socket. Both are on one thread, so that
// callgrind counts the same in each run. See rpc_instructions.py.
//
// Usage: rpc_calls ROUNDS DEPTH ADDRESS
#include <assert.h>
#include <stdlib.h>

#include "base/clock.h"
#include "rpc/channel.h"
#include "rpc/server.h"

#define BLOCK     4096U
#define DEPTH_MAX 32

static uint8_t block[BLOCK];
static uint8_t replies[DEPTH_MAX][BLOCK];
static const struct iovec out = {block, BLOCK};

static void handle(struct cg_server_request *request) {
    cg_server_reply_encoded(request, NULL, 0, &out, 1, NULL, NULL);
}

static void done(struct cg_rpc_call *call) {
    assert(call->status == 0 && call->received_length == BLOCK);
}

__attribute__((noinline)) void measured(struct cg_reactor *reactor, struct cg_channel *channel,
                                        int rounds, int depth) {
    static const struct cg_rpc_method method = {"bench.Echo", "Echo"};
    static struct cg_rpc_call calls[DEPTH_MAX];
    static struct iovec in[DEPTH_MAX];
    for (int round = 0; round < rounds; round++) {
        for (int i = 0; i < depth; i++) {
            struct cg_rpc_call *call = &calls[i];
            in[i] = (struct iovec){replies[i], BLOCK};
            call->method = &method;
            call->send_iov = &out;
            call->receive_iov = &in[i];
            call->send_iovcnt = call->receive_iovcnt = 1;
            call->send_length = call->receive_capacity = BLOCK;
            call->timeout_ns = 60 * CG_NS_PER_S;
            call->done = done;
            cg_channel_call(channel, call);
        }
        while (cg_channel_inflight(channel) > 0) {
            assert(cg_reactor_wait(reactor, UINT64_MAX) >= 0);
        }
    }
}

int main(int argc, char **argv) {
    assert(argc == 4 && atoi(argv[2]) <= DEPTH_MAX);
    static const struct cg_server_method method = {"bench.Echo", "Echo", .handle = handle};
    const struct cg_reactor_options reactor_options = {.backend = CG_REACTOR_EPOLL};
    struct cg_server_options options = {.methods = &method, .method_count = 1};
    struct cg_reactor *reactor;
    struct cg_server *server;
    struct cg_channel *channel;
    struct cg_endpoint endpoint;
    assert(cg_reactor_create(&reactor_options, &reactor) == 0);
    assert(cg_buffer_pool_create(16U << 20, &options.pool) == 0);
    assert(cg_server_create(reactor, &options, &server) == 0);
    assert(cg_endpoint_parse(argv[3], &endpoint) == 0);
    assert(cg_server_listen(server, &endpoint, &endpoint) == 0);
    assert(cg_channel_create(reactor, &endpoint, NULL, &channel) == 0);
    measured(reactor, channel, atoi(argv[1]), atoi(argv[2]));
    return 0;
}
