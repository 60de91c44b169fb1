// SPDX-License-Identifier: BSD-3-Clause
//
// TLS records and unfinished handshakes. test_rpc.c runs the ordinary calls over TLS.
#include <malloc.h>
#include <netinet/in.h>
#include <netinet/tcp.h>

#include "tls_fixture.h"

static struct cg_tls *server_tls(void) {
    return CG_CONTAINER_OF(t.server->connections.next, struct cg_connection, node)->sender.tls;
}

// The number of the next record that `tls` reads or writes.
static uint64_t sequence(const struct cg_tls *tls, bool read) {
    uint64_t number;
    PKI_OK(gnutls_record_get_state(tls->session, read, NULL, NULL, NULL, (uint8_t *)&number));
    return be64toh(number);
}

static void set_sequence(struct cg_tls *writer, struct cg_tls *reader, uint64_t number) {
    number = htobe64(number);
    PKI_OK(gnutls_record_set_state(writer->session, 0, (uint8_t *)&number));
    PKI_OK(gnutls_record_set_state(reader->session, 1, (uint8_t *)&number));
}

static void run_echoes(unsigned count, uint32_t length) {
    struct echo **echoes = calloc(count, sizeof(*echoes));
    for (unsigned i = 0; i < count; i++) {
        echoes[i] = begin_echo(length);
    }
    for (unsigned i = 0; i < count; i++) {
        finish_echo(echoes[i], 0, "");
    }
    free(echoes);
}

// ---- Records

static void small_frames_share_records(void **state) {
    (void)state;
    assert_works();
    uint64_t before = sequence(t.channel->sender.tls, false);
    run_echoes(32, 4096);
    assert_int_equal(sequence(t.channel->sender.tls, false) - before, 9); // 128 KiB and the heads
}

static void buffered_requests_are_read_after_a_pause(void **state) {
    (void)state;
    t.server->options.inflight_max = 1;
    t.hold = true;
    enum { COUNT = 40 };
    struct echo *echoes[COUNT];
    for (int i = 0; i < COUNT; i++) {
        echoes[i] = begin_echo(4096);
    }
    for (int i = 0; i < COUNT; i++) {
        RUN_UNTIL(t.held != NULL || echoes[i]->done);
        assert_non_null(t.held);
        struct cg_server_request *request = t.held;
        t.held = NULL;
        answer(request);
        finish_echo(echoes[i], 0, "");
    }
}

// Without guesses each read takes one of these replies. For some counts the channel's turn ends
// when the socket is empty and the last replies are in the session's buffer.
static void buffered_replies_are_read_without_an_event(void **state) {
    (void)state;
    finish_echo(begin_echo(8 * MIB), 0, ""); // widens the TCP windows
    t.channel->receiver.guess_pause = UINT_MAX;
    for (unsigned count = 10; count < 40; count++) {
        run_echoes(count, 17000);
    }
}

static void full_socket_delays_records_without_loss(void **state) {
    (void)state;
    assert_works();
    int bytes = 64 << 10;
    assert_int_equal(
        setsockopt(t.channel->stream.watch.fd, SOL_SOCKET, SO_SNDBUF, &bytes, sizeof(bytes)), 0);
    assert_int_equal(
        setsockopt(server_tls()->stream->watch.fd, SOL_SOCKET, SO_SNDBUF, &bytes, sizeof(bytes)),
        0);
    struct echo *echo = begin_echo(8 * MIB + 1);
    cg_channel_flush(t.channel);
    assert_true(t.channel->sender.blocked);
    finish_echo(echo, 0, "");
}

static void keys_change_before_2_to_the_24_records(void **state) {
    (void)state;
    const uint64_t limit = 1U << 24;
    assert_works();
    struct cg_tls *caller = t.channel->sender.tls;
    // Inside a burst of records, and between two single ones.
    const uint32_t lengths[] = {MIB, 100};
    for (int i = 0; i < 2; i++) {
        set_sequence(caller, server_tls(), limit - 10);
        set_sequence(server_tls(), caller, limit - 10);
        for (int call = 0; call < 12; call++) {
            run_echoes(2, lengths[i]);
        }
        assert_in_range(sequence(caller, false), 1, 10000);
        assert_in_range(sequence(caller, true), 1, 10000);
    }
    PKI_OK(gnutls_session_key_update(server_tls()->session, GNUTLS_KU_PEER));
    assert_works();
    assert_works();
    assert_int_equal(sequence(caller, false), 1);
    assert_int_equal(cg_channel_generation(t.channel), 1);
}

// The socket stays open, so only the session reports the end.
static void close_notify_ends_the_connection(void **state) {
    (void)state;
    for (unsigned connection = 1; connection <= 2; connection++) {
        assert_works();
        struct cg_tls *closing = connection == 1 ? t.channel->sender.tls : server_tls();
        PKI_OK(gnutls_bye(closing->session, GNUTLS_SHUT_WR));
        assert_int_equal(cg_tls_flush(closing), 1);
        RUN_UNTIL(stats().connections == 0 && cg_channel_generation(t.channel) > connection);
    }
    assert_works();
}

// ---- A relay between the channel and the server

static struct {
    int fds[2]; // to the channel, to the server
    size_t piece;
    bool alter;
    uint8_t seen[MIB];
    size_t seen_length;
} relay;

static void relay_step(void) {
    for (int from = 0; from < 2; from++) {
        uint8_t *bytes = relay.seen + relay.seen_length;
        assert_true(relay.seen_length + relay.piece <= sizeof(relay.seen));
        ssize_t got = recv(relay.fds[from], bytes, relay.piece, MSG_DONTWAIT);
        if (got > 0) {
            bytes[got - 1] ^= relay.alter;
            relay.seen_length += (size_t)got;
            assert_int_equal(send(relay.fds[!from], bytes, (size_t)got, MSG_NOSIGNAL), got);
        } else if (got == 0) {
            shutdown(relay.fds[!from], SHUT_WR);
        }
    }
    assert_true(cg_reactor_progress(t.reactor) >= 0);
}

// Makes one call through a new relay that passes `piece` bytes at a time.
static void echo_through_relay(struct cg_identity *identity, size_t piece, uint32_t length) {
    relay.fds[1] = connect_raw("", 0);
    struct cg_endpoint server = t.endpoint;
    int listener = listen_raw(&t.endpoint);
    open_channel(identity);
    t.endpoint = server;
    struct echo *echo = begin_echo(length);
    RUN_UNTIL((relay.fds[0] = accept4(listener, NULL, NULL, SOCK_CLOEXEC)) >= 0);
    close(listener);
    for (int i = 0; i < 2; i++) {
        setsockopt(relay.fds[i], IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    }
    relay.piece = piece;
    relay.alter = false;
    relay.seen_length = 0;
    AWAIT_WITH(echo->done, relay_step());
    finish_echo(echo, 0, "");
}

static void close_relay(void) {
    close(relay.fds[0]);
    close(relay.fds[1]);
}

static void traffic_does_not_contain_the_data(void **state) {
    (void)state;
    change_file("node", "allow-plain", "any\n");
    echo_through_relay(NULL, 16384, 100000);
    assert_non_null(memmem(relay.seen, relay.seen_length, PATTERN, strlen(PATTERN)));
    close_relay();
    echo_through_relay(t.user, 16384, 100000);
    assert_true(relay.seen_length > 200000);
    assert_null(memmem(relay.seen, relay.seen_length, PATTERN, strlen(PATTERN)));
    assert_null(memmem(relay.seen, relay.seen_length, "alice", 5));
    close_relay();
}

static void records_may_be_split_at_every_byte(void **state) {
    (void)state;
    echo_through_relay(t.user, 1, 300);
    close_relay();
}

static void altered_record_closes_the_connection(void **state) {
    (void)state;
    echo_through_relay(t.user, 16384, 100);
    relay.alter = true;
    struct echo *echo = begin_echo(100);
    AWAIT_WITH(echo->done, relay_step());
    finish_echo(echo, -ECONNRESET, "");
    assert_int_equal(t.handled, 1);
    close_relay();
}

// ---- Unfinished handshakes

static size_t client_hello(uint8_t *out, size_t size) {
    int fds[2];
    struct cg_tls *tls;
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM, 0, fds), 0);
    struct cg_stream stream;
    cg_stream_from_socket(&stream, fds[0]);
    assert_int_equal(cg_tls_create(t.user, &stream, CG_ROLE_CHUNKSERVER, &tls), 0);
    assert_int_equal(cg_tls_handshake(tls), 0);
    ssize_t length = read(fds[1], out, size);
    assert_true(length > 100);
    cg_tls_destroy(tls);
    close(fds[0]);
    close(fds[1]);
    return (size_t)length;
}

size_t __sanitizer_get_current_allocated_bytes(void);

static size_t heap_bytes(void) {
#ifdef __SANITIZE_THREAD__
    return __sanitizer_get_current_allocated_bytes();
#else
    struct mallinfo2 info = mallinfo2(); // under ASan, that of asan_allocator.c
    return info.uordblks + info.hblkhd;
#endif
}

enum { STALLED = 1000 };

// Opens connections that stop at different points, and makes calls meanwhile.
static void stall(int fds[STALLED]) {
    struct rlimit files;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &files), 0);
    files.rlim_cur = files.rlim_max;
    if (files.rlim_max < 3 * STALLED || setrlimit(RLIMIT_NOFILE, &files) != 0) {
        skip();
    }
    uint8_t hello[2048];
    size_t hello_length = client_hello(hello, sizeof(hello));
    // One record with the beginning of a ClientHello of 16 MiB.
    static const uint8_t HUGE_HELLO[16005] = {0x16, 3, 3, 0x3e, 0x80, 1, 0xff, 0xff, 0xff};
    const struct iovec starts[] = {
        {hello, hello_length},
        {hello, hello_length / 2},
        {hello, 0},
        {(void *)(uintptr_t)HUGE_HELLO, sizeof(HUGE_HELLO)},
        {(char[]){"PRPC"}, 4},
    };
    for (int i = 0; i < STALLED; i++) {
        fds[i] = connect_raw(starts[i % 5].iov_base, starts[i % 5].iov_len);
        if (i % 100 == 99) {
            assert_works();
        }
    }
    idle(500 * CG_NS_PER_MS);
}

static void thousand_handshakes_cost_bounded_memory_and_expire(void **state) {
    (void)state;
    int fds[STALLED];
    assert_works();
    size_t heap = heap_bytes();
    uint64_t began = cg_now_ns();
    stall(fds);
    assert_int_equal(stats().pending, STALLED);
    size_t bytes_each = (heap_bytes() - heap) / STALLED;
    print_message("%zu bytes for each handshake\n", bytes_each);
    // The lower bound shows that the measure sees the server's allocations.
    assert_in_range(bytes_each, sizeof(struct cg_connection), (64U << 10) - 1);
    while (stats().pending > 0) {
        assert_true(cg_now_ns() - began < 10 * CG_NS_PER_S); // simulated time
        (void)send(fds[1], "x", 1, MSG_NOSIGNAL);            // progress does not extend the limit
        assert_works();
        idle(200 * CG_NS_PER_MS);
    }
    for (int i = 0; i < STALLED; i++) {
        RUN_UNTIL(is_closed(fds[i]));
        close(fds[i]);
    }
    assert_contains(t.reason, "in time");
    assert_int_equal(cg_channel_generation(t.channel), 1);
}

static void thousand_handshakes_displace_no_admitted_connection(void **state) {
    (void)state;
    int fds[STALLED];
    start_server(t.node, 3);
    assert_works();
    struct cg_channel *idle_channel = t.channel;
    t.channel = NULL;
    open_channel(t.user);
    stall(fds);
    assert_in_range(stats().pending, 1, 17);
    assert_int_equal(cg_channel_generation(idle_channel), 1);
    assert_int_equal(cg_channel_generation(t.channel), 1);
    open_channel(t.user);
    assert_works();
    assert_int_equal(cg_channel_generation(idle_channel), 1);
    cg_channel_destroy(idle_channel);
    for (int i = 0; i < STALLED; i++) {
        close(fds[i]);
    }
}

static void lack_of_descriptors_displaces_no_admitted_connection(void **state) {
    (void)state;
    assert_works();
    int fd = connect_raw("\x16", 1);
    struct rlimit files;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &files), 0);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, files.rlim_max}), 0);
    AWAIT_WITH(t.server->refused_told, cg_reactor_progress(t.reactor));
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &files), 0);
    assert_int_equal(stats().connections, 1);
    RUN_UNTIL(stats().pending == 1);
    close(fd);
}

static void requests_overtake_waiting_handshakes(void **state) {
    (void)state;
    int fds[300];
    uint8_t hello[2048];
    size_t length = client_hello(hello, sizeof(hello));
    assert_works();
    for (int i = 0; i < 300; i++) {
        fds[i] = connect_raw("", 0);
    }
    RUN_UNTIL(stats().pending == 300);
    for (int i = 0; i < 300; i++) {
        assert_int_equal(send(fds[i], hello, length, 0), length);
    }
    assert_works();
    assert_false(cg_list_empty(&t.server->handshakes));
    for (int i = 0; i < 300; i++) {
        close(fds[i]);
    }
    RUN_UNTIL(stats().pending == 0);
}

static void oversized_handshake_is_closed(void **state) {
    (void)state;
    // A ClientHello of 60 KiB, in two large records or in many small ones.
    static uint8_t bytes[2 * 10005];
    const size_t lengths[] = {10000, 8};
    for (int i = 0; i < 2; i++) {
        size_t total = 0;
        memset(bytes, 0, sizeof(bytes));
        for (int record = 0; record < (i == 0 ? 2 : 40); record++, total += 5 + lengths[i]) {
            memcpy(bytes + total, (uint8_t[]){0x16, 3, 3, lengths[i] >> 8, lengths[i] & 255}, 5);
        }
        memcpy(bytes + 5, (uint8_t[]){1, 0, 0xf0, 0}, 4);
        int fd = connect_raw(bytes, total);
        RUN_UNTIL(is_closed(fd));
        assert_contains(t.reason, "handshake that is too long");
        close(fd);
    }
    int fd = connect_raw("\x16\x03\x03\xff\xff", 5);
    RUN_UNTIL(is_closed(fd));
    assert_contains(t.reason, "record that is too long");
    close(fd);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH(small_frames_share_records),
        WITH(buffered_requests_are_read_after_a_pause),
        WITH(buffered_replies_are_read_without_an_event),
        WITH(full_socket_delays_records_without_loss),
        WITH(keys_change_before_2_to_the_24_records),
        WITH(close_notify_ends_the_connection),
        WITH(traffic_does_not_contain_the_data),
        WITH(records_may_be_split_at_every_byte),
        WITH(altered_record_closes_the_connection),
        WITH(thousand_handshakes_cost_bounded_memory_and_expire),
        WITH(thousand_handshakes_displace_no_admitted_connection),
        WITH(lack_of_descriptors_displaces_no_admitted_connection),
        WITH(requests_overtake_waiting_handshakes),
        WITH(oversized_handshake_is_closed),
    };
    return cmocka_run_group_tests_name("TLS streams", tests, NULL, NULL);
}
