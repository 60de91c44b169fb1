// SPDX-License-Identifier: BSD-3-Clause
//
// An echo server and its client, for tests/rdma. COPYGATE_RDMA and COPYGATE_IDENTITY apply. It
// reads one command at a time from standard input, and answers each with a line of JSON.
//
//   listen ADDRESS                      serves echoes
//   hold, release                       stops answering, which soon pauses reading; answers again
//   connect ADDRESS                     adds a channel
//   echo COUNT BYTES DEPTH TIMEOUT_MS   calls the channels in turn, and compares the replies
//   report                              the counts of RDMA
//   fork                                a child with a reactor of its own takes the next commands
//   exit                                frees everything
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "rpc/channel.h"
#include "rpc/rdma.h"
#include "rpc/server.h"

#define CHANNELS_MAX 16U
#define INFLIGHT_MAX 4U

struct echo {
    struct cg_reactor *reactor;
    struct cg_identity *identity;
    struct cg_rdma_counts counts;
    struct cg_rdma *rdma;
    struct cg_watch input;
    bool has_input;

    struct cg_buffer_pool *pool;
    struct cg_server_method method;
    struct cg_server *server;
    bool holds;
    struct cg_list held;

    struct cg_channel *channels[CHANNELS_MAX];
    unsigned channel_count;
    unsigned count, begun, right, wrong, failed;
    int status, error_code; // of the last call that failed
};

struct slot {
    struct cg_rpc_call call;
    struct echo *echo;
    struct iovec sent, received;
};

static const struct cg_rpc_method echo_method = {"test.Echo", "Echo"};

static void check(int rc, const char *what) {
    if (rc < 0) {
        fprintf(stderr, "echo_rpc: %s: %s\n", what, strerror(-rc));
        exit(1);
    }
}

// ---- The server

static void release_buffer(void *buffer) {
    cg_buffer_unref(buffer);
}

static void handle_echo(struct cg_server_request *request) {
    struct echo *echo = request->method->context;
    if (echo->holds) {
        cg_list_push_back(&echo->held, &request->node);
        return;
    }
    check(request->buffer == NULL ? -ENOBUFS : 0, "request");
    struct iovec iov = {request->buffer->data + request->buffer_offset, request->attachment_length};
    cg_server_reply_encoded(request, "", 0, &iov, 1, release_buffer,
                            cg_buffer_ref(request->buffer));
}

static void release_held(struct echo *echo) {
    echo->holds = false;
    while (!cg_list_empty(&echo->held)) {
        struct cg_list *node = echo->held.next;
        cg_list_remove(node);
        handle_echo(CG_CONTAINER_OF(node, struct cg_server_request, node));
    }
}

static void listen_at(struct echo *echo, const char *address) {
    echo->method = (struct cg_server_method){
        .service = echo_method.service,
        .name = echo_method.name,
        .handle = handle_echo,
        .context = echo,
    };
    struct cg_server_options options = {
        .methods = &echo->method,
        .method_count = 1,
        .pool = echo->pool,
        .inflight_max = INFLIGHT_MAX,
        .identity = echo->identity,
        .rdma = echo->rdma,
    };
    struct cg_endpoint endpoint;
    check(cg_endpoint_parse(address, &endpoint), address);
    check(cg_server_create(echo->reactor, &options, &echo->server), "server");
    check(cg_server_listen(echo->server, &endpoint, NULL), address);
}

// ---- The client

static void connect_to(struct echo *echo, const char *address) {
    struct cg_channel_options options = {
        .identity = echo->identity,
        .server_roles = CG_ROLE_CHUNKSERVER,
        .rdma = echo->rdma,
    };
    struct cg_endpoint peer;
    check(cg_endpoint_parse(address, &peer), address);
    check(echo->channel_count == CHANNELS_MAX ? -EMFILE : 0, "channel");
    check(cg_channel_create(echo->reactor, &peer, &options, &echo->channels[echo->channel_count++]),
          "channel");
}

static void submit(struct slot *slot) {
    struct echo *echo = slot->echo;
    if (echo->begun == echo->count) {
        return;
    }
    uint8_t *data = slot->sent.iov_base;
    uint64_t state = cg_now_ns();
    for (size_t at = 0; at < slot->sent.iov_len; at += sizeof(state)) {
        state = state * 6364136223846793005U + 1442695040888963407U;
        memcpy(data + at, &state, sizeof(state));
    }
    cg_channel_call(echo->channels[echo->begun++ % echo->channel_count], &slot->call);
}

static void done(struct cg_rpc_call *call) {
    struct slot *slot = CG_CONTAINER_OF(call, struct slot, call);
    struct echo *echo = slot->echo;
    if (call->status < 0) {
        echo->failed++;
        echo->status = call->status;
        echo->error_code = call->error_code;
    } else if (call->received_length == call->send_length &&
               memcmp(slot->sent.iov_base, slot->received.iov_base, call->send_length) == 0) {
        echo->right++;
    } else {
        echo->wrong++;
    }
    submit(slot);
}

static void call_all(struct echo *echo, unsigned bytes, unsigned depth, unsigned timeout_ms) {
    size_t stride = bytes + sizeof(uint64_t); // submit() writes whole words
    struct slot *slots = calloc(depth, sizeof(*slots));
    uint8_t *data = calloc(2 * (size_t)depth, stride);
    check(slots == NULL || data == NULL ? -ENOMEM : 0, "echo");
    echo->begun = echo->right = echo->wrong = echo->failed = 0;
    echo->status = echo->error_code = 0;
    for (size_t i = 0; i < depth; i++) {
        struct slot *slot = &slots[i];
        slot->echo = echo;
        slot->sent = (struct iovec){data + 2 * i * stride, bytes};
        slot->received = (struct iovec){data + (2 * i + 1) * stride, bytes};
        slot->call = (struct cg_rpc_call){
            .method = &echo_method,
            .request = "",
            .send_iov = &slot->sent,
            .send_iovcnt = 1,
            .send_length = bytes,
            .receive_iov = &slot->received,
            .receive_iovcnt = 1,
            .receive_capacity = bytes,
            .timeout_ns = timeout_ms * CG_NS_PER_MS,
            .done = done,
        };
        submit(slot);
    }
    while (echo->right + echo->wrong + echo->failed < echo->count) {
        check(cg_reactor_wait(echo->reactor, UINT64_MAX), "reactor");
    }
    printf("\"right\": %u, \"wrong\": %u, \"errno\": %d, \"code\": %d", echo->right, echo->wrong,
           -echo->status, echo->error_code);
    free(data);
    free(slots);
}

// ---- Commands

static void print_report(const struct cg_rdma_counts *counts) {
    struct cg_rdma_report report;
    cg_rdma_report(counts, &report);
    printf("\"rdma\": %u, \"tcp\": %u, \"reason\": \"%s\", \"sent\": %" PRIu64
           ", \"received\": %" PRIu64 ", \"pinned\": %" PRIu64,
           report.rdma, report.tcp, report.reason, (uint64_t)counts->sent_bytes,
           (uint64_t)counts->received_bytes, (uint64_t)counts->pinned_bytes);
}

static void input_ready(struct cg_watch *watch, uint32_t events) {
    (void)events;
    CG_CONTAINER_OF(watch, struct echo, input)->has_input = true;
}

// Runs the reactor until there is a command. Returns false for the last one.
static bool read_command(struct echo *echo, char *line, size_t size) {
    ssize_t length;
    while ((length = read(STDIN_FILENO, line, size - 1)) < 0) {
        check(errno == EAGAIN ? 0 : -errno, "input");
        for (echo->has_input = false; !echo->has_input;) {
            check(cg_reactor_wait(echo->reactor, UINT64_MAX), "reactor");
        }
    }
    line[length] = '\0';
    return length > 0 && strcmp(line, "exit\n") != 0;
}

static void run(void);

static void run_child(void) {
    pid_t child = fork();
    check(child < 0 ? -errno : 0, "fork");
    if (child == 0) {
        puts("}"); // answers `fork`; the parent then answers the child's `exit`
        run();
        exit(0);
    }
    int status;
    check(waitpid(child, &status, 0) < 0 || status != 0 ? -ECHILD : 0, "child");
}

static void execute(struct echo *echo, const char *line) {
    char address[64];
    unsigned bytes, depth, timeout_ms;
    putchar('{');
    if (sscanf(line, "listen %63s", address) == 1) {
        listen_at(echo, address);
    } else if (sscanf(line, "connect %63s", address) == 1) {
        connect_to(echo, address);
    } else if (sscanf(line, "echo %u %u %u %u", &echo->count, &bytes, &depth, &timeout_ms) == 4) {
        call_all(echo, bytes, depth, timeout_ms);
    } else if (strcmp(line, "hold\n") == 0) {
        echo->holds = true;
    } else if (strcmp(line, "release\n") == 0) {
        release_held(echo);
    } else if (strcmp(line, "report\n") == 0) {
        print_report(&echo->counts);
    } else {
        check(strcmp(line, "fork\n") == 0 ? 0 : -EINVAL, line);
        run_child();
    }
    puts("}");
}

static void run(void) {
    struct echo echo = {.input = {.fd = STDIN_FILENO, .events = EPOLLIN, .ready = input_ready}};
    struct cg_reactor_options options = {.backend = CG_REACTOR_EPOLL};
    char error[CG_IDENTITY_ERROR_SIZE] = "", line[128];
    cg_list_init(&echo.held);
    check(cg_reactor_create(&options, &echo.reactor), "reactor");
    check(cg_buffer_pool_create(64U << 20, &echo.pool), "pool");
    check(cg_identity_open(NULL, &echo.identity, error), error);
    check(cg_rdma_create(echo.reactor, &echo.counts, &echo.rdma, error, sizeof(error)), error);
    check(cg_reactor_watch(echo.reactor, &echo.input), "input");

    while (read_command(&echo, line, sizeof(line))) {
        execute(&echo, line);
    }

    release_held(&echo);
    for (unsigned i = 0; i < echo.channel_count; i++) {
        cg_channel_destroy(echo.channels[i]);
    }
    if (echo.server != NULL) {
        cg_server_destroy(echo.server);
    }
    cg_rdma_destroy(echo.rdma);
    check(echo.counts.pinned_bytes == 0 ? 0 : -EBUSY, "pinned memory");
    cg_reactor_unwatch(&echo.input);
    cg_identity_close(echo.identity);
    cg_buffer_pool_destroy(echo.pool);
    cg_reactor_destroy(echo.reactor);
}

int main(void) {
    setvbuf(stdout, NULL, _IOLBF, 0);
    check(fcntl(STDIN_FILENO, F_SETFL, O_NONBLOCK) < 0 ? -errno : 0, "input");
    run();
    return 0;
}
