// SPDX-License-Identifier: GPL-2.0-only
//
// A session's buffers, through the calls that tgtd's loop makes. The socket pair keeps the
// boundaries of messages in some tests, which shows the number of system calls.
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

#include "frontends/tgt/iscsi/buffers.h"
#include "frontends/tgt/tgtd/events.h"

#define HEADER 48U
#define LONG   (256U << 10)

static int loop, target, initiator;
static uint8_t pattern[4 * LONG], got[4 * LONG];

static void want(uint32_t events) {
    struct epoll_event event = {events, {.ptr = &target}};
    assert_int_equal(epoll_ctl(loop, EPOLL_CTL_MOD, target, &event), 0);
}

static void log_in(int type) {
    int fds[2];
    assert_int_equal(socketpair(AF_UNIX, type | SOCK_NONBLOCK, 0, fds), 0);
    target = fds[0];
    initiator = fds[1];
    setsockopt(target, SOL_SOCKET, SO_SNDBUF, &(int){32 << 10}, sizeof(int));
    loop = epoll_create1(0);
    struct epoll_event event = {EPOLLOUT, {.ptr = &target}};
    assert_int_equal(epoll_ctl(loop, EPOLL_CTL_ADD, target, &event), 0);
    assert_true(buffers_begin(target) && bs_events_begin(target));
    want(EPOLLIN);
}

static int log_out(void **state) {
    (void)state;
    bs_events_end(target);
    buffers_end(target);
    close(target);
    close(initiator);
    close(loop);
    return 0;
}

// One round of the loop. Returns the events of the session.
static uint32_t poll_once(void) {
    struct epoll_event event;
    int count = epoll_wait(loop, &event, 1, 0);
    assert_in_range(count, 0, 1);
    return count == 1 && event.data.ptr == &target ? event.events : 0;
}

static void reply(const uint8_t *data, size_t length) {
    assert_int_equal(buffers_write(target, data, length), length);
    buffers_end_pdu(target);
}

static size_t unread(int fd) {
    int bytes = 0;
    assert_int_equal(ioctl(fd, FIONREAD, &bytes), 0);
    return (size_t)bytes;
}

static void test_commands_that_were_read_ahead_are_reported(void **state) {
    (void)state;
    log_in(SOCK_STREAM);
    assert_int_equal(write(initiator, pattern, 100 * HEADER), 100 * HEADER);
    size_t done = 0;
    for (unsigned round = 0; round < 200; round++) {
        if (poll_once() == EPOLLIN) {
            assert_int_equal(buffers_read(target, got + done, HEADER), HEADER);
            assert_int_equal(unread(target), 0);
            done += HEADER;
        }
    }
    assert_int_equal(done, 100 * HEADER);
    assert_memory_equal(got, pattern, done);
    assert_int_equal(buffers_read(target, got, HEADER), -1);
    assert_int_equal(errno, EAGAIN);
}

static void test_input_is_whole_however_it_is_split(void **state) {
    (void)state;
    static const size_t lengths[] = {48, 1, 4096, 48, 70000, 48, 4, LONG, 59, 32768, 61};
    log_in(SOCK_STREAM);
    for (size_t packet = 999; packet < LONG; packet *= 3) {
        size_t sent = 0, done = 0;
        for (unsigned i = 0; done < sizeof(pattern); i++) {
            size_t left = sizeof(pattern) - sent;
            ssize_t result = write(initiator, pattern + sent, left < packet ? left : packet);
            sent += result > 0 ? (size_t)result : 0;
            size_t length = lengths[i % (sizeof(lengths) / sizeof(lengths[0]))];
            left = sizeof(got) - done;
            result = buffers_read(target, got + done, left < length ? left : length);
            assert_true(result > 0);
            done += (size_t)result;
        }
        assert_memory_equal(got, pattern, sizeof(pattern));
    }
}

static void test_replies_leave_together_when_the_last_is_written(void **state) {
    (void)state;
    log_in(SOCK_SEQPACKET);
    want(EPOLLIN | EPOLLOUT);
    for (unsigned i = 0; i < 5; i++) {
        assert_int_equal(poll_once(), EPOLLOUT);
        reply(pattern + i * HEADER, HEADER);
    }
    want(EPOLLIN);
    assert_int_equal(poll_once(), 0);
    assert_int_equal(read(initiator, got, sizeof(got)), 5 * HEADER);
    assert_memory_equal(got, pattern, 5 * HEADER);
}

static void test_each_silent_nop_keeps_the_socket_writable_once(void **state) {
    (void)state;
    log_in(SOCK_STREAM);
    bs_events_keep_writing(target, 2);
    want(EPOLLIN | EPOLLOUT);
    for (unsigned i = 0; i < 3; i++) {
        want(EPOLLIN);
        assert_int_equal(poll_once(), i < 2 ? EPOLLOUT : 0);
    }
}

static void test_reply_does_not_wait_for_commands_that_were_read_ahead(void **state) {
    (void)state;
    log_in(SOCK_STREAM);
    assert_int_equal(write(initiator, pattern, 2 * HEADER), 2 * HEADER);
    assert_int_equal(buffers_read(target, got, HEADER), HEADER);
    reply(pattern, HEADER);
    assert_int_equal(poll_once(), EPOLLIN);
    assert_int_equal(unread(initiator), HEADER);
}

static void test_endless_replies_starve_neither_the_initiator_nor_other_descriptors(void **state) {
    (void)state;
    log_in(SOCK_STREAM);
    int other = eventfd(1, 0);
    struct epoll_event event = {EPOLLIN, {.ptr = &other}};
    assert_int_equal(epoll_ctl(loop, EPOLL_CTL_ADD, other, &event), 0);
    want(EPOLLIN | EPOLLOUT);
    bool seen = false;
    for (unsigned round = 0; round < 40; round++) {
        assert_int_equal(epoll_wait(loop, &event, 1, 0), 1);
        if (event.data.ptr == &target) {
            reply(pattern, HEADER);
        }
        seen |= event.data.ptr == &other;
    }
    assert_true(seen && unread(initiator) > 0);
    close(other);
}

// Writes the pattern from `sent` on for as long as the loop allows it. Returns the new position.
static size_t write_while_writable(size_t sent, size_t length) {
    for (unsigned round = 0; round < 2000 && sent < sizeof(pattern); round++) {
        if ((poll_once() & EPOLLOUT) != 0) {
            reply(pattern + sent, length);
            sent += length;
        }
    }
    return sent;
}

static void test_output_is_bounded_and_whole_if_the_initiator_pauses(void **state) {
    for (size_t length = 1024; length <= LONG; length *= 4) {
        log_in(SOCK_STREAM);
        want(EPOLLIN | EPOLLOUT);
        size_t sent = 0, done = 0;
        for (unsigned pause = 0; done < sizeof(pattern); pause++) {
            assert_true(pause < 1000);
            sent = write_while_writable(sent, length);
            assert_true(sent - done - unread(initiator) <= length + (96U << 10));
            if (sent == sizeof(pattern)) {
                want(EPOLLIN);
                (void)poll_once();
            }
            ssize_t result = read(initiator, got + done, sizeof(got) - done);
            done += result > 0 ? (size_t)result : 0;
        }
        assert_memory_equal(got, pattern, sizeof(pattern));
        if (length < LONG) {
            log_out(state);
        }
    }
}

static void test_blocked_session_is_still_read_and_can_be_ended(void **state) {
    (void)state;
    log_in(SOCK_STREAM);
    want(EPOLLIN | EPOLLOUT);
    assert_int_equal(write_while_writable(0, LONG), LONG);
    assert_int_equal(write(initiator, pattern, HEADER), HEADER);
    assert_int_equal(poll_once(), EPOLLIN);
    assert_int_equal(buffers_read(target, got, HEADER), HEADER);
    assert_int_equal(poll_once(), 0);
    want(EPOLLIN | EPOLLOUT | EPOLLERR);
    want(EPOLLIN | EPOLLOUT);
    assert_int_not_equal(poll_once(), 0);
}

static void test_last_reply_is_sent_when_polling_ends(void **state) {
    (void)state;
    log_in(SOCK_STREAM);
    reply(pattern, HEADER);
    assert_int_equal(epoll_ctl(loop, EPOLL_CTL_DEL, target, NULL), 0);
    assert_int_equal(unread(initiator), HEADER);
    assert_int_equal(poll_once(), 0);
}

static void test_disconnection_sends_replies_and_drops_commands(void **state) {
    (void)state;
    log_in(SOCK_STREAM);
    assert_int_equal(write(initiator, pattern, 2 * HEADER), 2 * HEADER);
    assert_int_equal(buffers_read(target, got, HEADER), HEADER);
    reply(pattern, HEADER);
    buffers_disconnect(target);
    assert_int_equal(unread(initiator), HEADER);
    assert_true(poll_once() & EPOLLIN);
    assert_int_equal(buffers_read(target, got, HEADER), 0);
    assert_int_equal(buffers_write(target, pattern, HEADER), -1);
}

static void test_failed_send_ends_the_session(void **state) {
    (void)state;
    log_in(SOCK_STREAM);
    shutdown(initiator, SHUT_RD);
    reply(pattern, HEADER);
    assert_true(poll_once() & EPOLLIN);
    assert_int_equal(buffers_read(target, got, HEADER), 0);
    assert_int_equal(buffers_write(target, pattern, LONG), -1);
    assert_int_equal(errno, EPIPE);
}

#define SESSION_TEST(name) cmocka_unit_test_teardown(name, log_out)

int main(void) {
    for (size_t i = 0; i < sizeof(pattern); i++) {
        pattern[i] = (uint8_t)(i * 2654435761U >> 13);
    }
    const struct CMUnitTest tests[] = {
        SESSION_TEST(test_commands_that_were_read_ahead_are_reported),
        SESSION_TEST(test_input_is_whole_however_it_is_split),
        SESSION_TEST(test_replies_leave_together_when_the_last_is_written),
        SESSION_TEST(test_each_silent_nop_keeps_the_socket_writable_once),
        SESSION_TEST(test_reply_does_not_wait_for_commands_that_were_read_ahead),
        SESSION_TEST(test_endless_replies_starve_neither_the_initiator_nor_other_descriptors),
        SESSION_TEST(test_output_is_bounded_and_whole_if_the_initiator_pauses),
        SESSION_TEST(test_blocked_session_is_still_read_and_can_be_ended),
        SESSION_TEST(test_last_reply_is_sent_when_polling_ends),
        SESSION_TEST(test_disconnection_sends_replies_and_drops_commands),
        SESSION_TEST(test_failed_send_ends_the_session),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
