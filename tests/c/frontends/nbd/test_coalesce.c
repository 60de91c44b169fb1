// SPDX-License-Identifier: BSD-3-Clause
//
// Whose requests wait for a moment and whose do not, with real sockets and a real reactor.
#include <errno.h>
#include <netinet/in.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

#include "../../patience.h"
#include "base/clock.h"
#include "frontends/nbd/coalesce.h"

#define REPLY 4096U
#define MANY  16U // replies

struct bed {
    struct cg_reactor *reactor;
    struct cg_watch watch; // the server's end
    struct nbd_coalescer coalescer;
    int client;
    unsigned reported;
    int error;
};

static void on_ready(struct cg_watch *watch, uint32_t events) {
    CG_CONTAINER_OF(watch, struct bed, watch)->reported += (events & EPOLLIN) != 0;
}

static void on_failed(struct nbd_coalescer *coalescer, int error) {
    CG_CONTAINER_OF(coalescer, struct bed, coalescer)->error = error;
}

static struct bed *bed_of(int server, int client) {
    struct bed *bed = calloc(1, sizeof(*bed));
    assert_non_null(bed);
    assert_int_equal(cg_reactor_create(NULL, &bed->reactor), 0);
    bed->client = client;
    bed->watch = (struct cg_watch){.fd = server, .events = EPOLLIN, .ready = on_ready};
    assert_int_equal(cg_reactor_watch(bed->reactor, &bed->watch), 0);
    nbd_coalescer_init(&bed->coalescer, &bed->watch, on_failed);
    return bed;
}

static int by_unix(void **state) {
    int ends[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    *state = bed_of(ends[0], ends[1]);
    return 0;
}

static int by_tcp(void **state) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t length = sizeof(address);
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    int client = socket(AF_INET, SOCK_STREAM, 0);
    assert_int_equal(bind(listener, (struct sockaddr *)&address, length), 0);
    assert_int_equal(listen(listener, 1), 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&address, &length), 0);
    assert_int_equal(connect(client, (struct sockaddr *)&address, length), 0);
    *state = bed_of(accept(listener, NULL, NULL), client);
    close(listener);
    return 0;
}

static int tear_down(void **state) {
    struct bed *bed = *state;
    nbd_coalescer_stop(&bed->coalescer);
    cg_reactor_unwatch(&bed->watch);
    cg_reactor_destroy(bed->reactor);
    close(bed->watch.fd);
    close(bed->client);
    free(bed);
    return 0;
}

// Until there are so many, or the socket takes no more.
static void leave_unread(const struct bed *bed, unsigned replies) {
    static const uint8_t reply[REPLY];
    while (replies > 0 && send(bed->watch.fd, reply, REPLY, MSG_DONTWAIT) > 0) {
        replies--;
    }
}

static void read_all(const struct bed *bed) {
    uint8_t reply[REPLY];
    while (recv(bed->client, reply, REPLY, MSG_DONTWAIT) > 0) {
    }
}

static bool is_watched(const struct bed *bed) {
    return (bed->watch.events & EPOLLIN) != 0;
}

static void end_pause(struct bed *bed) {
    AWAIT_WITH(is_watched(bed), assert_true(cg_reactor_wait(bed->reactor, 10 * CG_NS_PER_MS) >= 0));
}

// How many sends pass before one begins a pause; -1: none of many does.
static int sends_before_pause(struct bed *bed, uint32_t reply_bytes) {
    for (int sends = 0; sends < 4 * (int)NBD_COALESCE_SKIP_DRAINED; sends++) {
        nbd_coalescer_sending(&bed->coalescer, reply_bytes);
        if (!is_watched(bed)) {
            return sends;
        }
    }
    return -1;
}

static void a_client_that_keeps_up_never_waits(void **state) {
    assert_int_equal(sends_before_pause(*state, REPLY), -1);
    leave_unread(*state, 4);
    assert_int_equal(sends_before_pause(*state, REPLY), -1);
    assert_int_equal(sends_before_pause(*state, 16), -1);
}

static void a_few_long_replies_are_not_many(void **state) {
    leave_unread(*state, MANY);
    assert_int_equal(sends_before_pause(*state, 4 * REPLY), -1);
}

static void what_comes_in_a_pause_is_reported_after_it(void **state) {
    struct bed *bed = *state;
    leave_unread(bed, MANY);
    for (unsigned turn = 1; turn <= 3; turn++) {
        assert_int_equal(sends_before_pause(bed, REPLY), 0);
        assert_int_equal(send(bed->client, "x", 1, 0), 1);
        end_pause(bed);
        assert_int_equal(bed->reported, turn - 1);
        assert_true(cg_reactor_progress(bed->reactor) > 0);
        assert_int_equal(bed->reported, turn);
    }
}

static void a_client_that_falls_behind_is_noticed_soon(void **state) {
    struct bed *bed = *state;
    nbd_coalescer_sending(&bed->coalescer, REPLY);
    leave_unread(bed, MANY);
    assert_int_equal(sends_before_pause(bed, REPLY), NBD_COALESCE_SKIP);
}

static void a_client_that_had_to_wait_is_left_alone_for_long(void **state) {
    struct bed *bed = *state;
    leave_unread(bed, MANY);
    assert_int_equal(sends_before_pause(bed, REPLY), 0);
    read_all(bed);
    end_pause(bed);
    nbd_coalescer_sending(&bed->coalescer, REPLY);
    leave_unread(bed, MANY);
    assert_int_equal(sends_before_pause(bed, REPLY), NBD_COALESCE_SKIP_DRAINED);
}

static void a_watch_that_is_lost_in_a_pause_is_told(void **state) {
    struct bed *bed = *state;
    leave_unread(bed, MANY);
    assert_int_equal(sends_before_pause(bed, REPLY), 0);
    assert_int_equal(dup2(bed->client, bed->watch.fd), bed->watch.fd); // epoll forgets the socket
    end_pause(bed);
    assert_int_equal(bed->error, -ENOENT);
}

// There the kernel counts what is on its way, which says nothing about the client.
static void a_client_on_tcp_never_waits(void **state) {
    leave_unread(*state, UINT32_MAX);
    assert_int_equal(sends_before_pause(*state, REPLY), -1);
}

#define ON_UNIX(test) cmocka_unit_test_setup_teardown(test, by_unix, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        ON_UNIX(a_client_that_keeps_up_never_waits),
        ON_UNIX(a_few_long_replies_are_not_many),
        ON_UNIX(what_comes_in_a_pause_is_reported_after_it),
        ON_UNIX(a_client_that_falls_behind_is_noticed_soon),
        ON_UNIX(a_client_that_had_to_wait_is_left_alone_for_long),
        ON_UNIX(a_watch_that_is_lost_in_a_pause_is_told),
        cmocka_unit_test_setup_teardown(a_client_on_tcp_never_waits, by_tcp, tear_down),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
