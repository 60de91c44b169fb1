// SPDX-License-Identifier: GPL-2.0-only
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/crc32c.h"
#include "frontends/tgt/iscsi/digest.h"
#include "frontends/tgt/scsi/cdb.h"

#define STREAM_MAX 65536U

struct stream {
    uint8_t bytes[STREAM_MAX];
    size_t length;
};

static struct stream plain;
static struct stream wire;
static size_t starts[32]; // of the segments in `plain`, and its end
static size_t digest_ends[32];
static size_t segments;

static void append(struct stream *stream, const void *data, size_t length) {
    memcpy(stream->bytes + stream->length, data, length);
    stream->length += length;
}

static void add_segment(const uint8_t *data, size_t length, bool digest) {
    uint32_t crc = cg_crc32c(0, data, length);
    const uint8_t bytes[] = {(uint8_t)crc, (uint8_t)(crc >> 8), (uint8_t)(crc >> 16),
                             (uint8_t)(crc >> 24)};
    append(&plain, data, length);
    append(&wire, data, length);
    append(&wire, bytes, digest ? 4 : 0);
    digest_ends[segments++] = wire.length;
    starts[segments] = plain.length;
}

static void build(bool header, bool data) {
    static const struct {
        uint8_t ahs_words;
        uint32_t length;
    } pdus[] = {{0, 0}, {0, 1}, {2, 0}, {0, 4}, {255, 5}, {0, 700}, {0, 0}};
    plain.length = wire.length = segments = 0;
    for (size_t i = 0; i < sizeof(pdus) / sizeof(pdus[0]); i++) {
        uint8_t bytes[2048];
        for (size_t j = 0; j < sizeof(bytes); j++) {
            bytes[j] = (uint8_t)(i + j * 7);
        }
        cdb_put32(bytes + 4, (uint32_t)pdus[i].ahs_words << 24 | pdus[i].length);
        add_segment(bytes, 48 + pdus[i].ahs_words * 4U, header);
        if (pdus[i].length > 0) {
            add_segment(bytes + 100, (pdus[i].length + 3) / 4 * 4, data);
        }
    }
}

// Sends `wire` in packets and reads it segment by segment, as tgtd does. Returns the bytes read.
static size_t receive(bool header, bool data, size_t packet, int *error) {
    static uint8_t got[STREAM_MAX];
    int fds[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds), 0);
    struct digests *digests = digests_create(header, data);
    size_t sent = 0, done = 0, segment = 0;
    *error = EAGAIN;
    while (sent < wire.length && *error == EAGAIN) {
        size_t run = wire.length - sent < packet ? wire.length - sent : packet;
        assert_int_equal(write(fds[1], wire.bytes + sent, run), run);
        sent += run;
        while (segment < segments) {
            ssize_t result = digests_read(digests, fds[0], got + done, starts[segment + 1] - done);
            if (result < 0) {
                *error = errno;
                break;
            }
            done += (size_t)result;
            if (done == starts[segment + 1]) {
                assert_true(sent >= digest_ends[segment]);
                assert_memory_equal(got, plain.bytes, done);
                segment++;
            }
        }
    }
    free(digests);
    close(fds[0]);
    close(fds[1]);
    return done;
}

static void test_digests_are_removed_however_the_input_is_split(void **state) {
    (void)state;
    for (unsigned kind = 1; kind <= 3; kind++) {
        build(kind & 1, kind & 2);
        for (size_t packet = 1; packet < 2 * wire.length; packet += 1 + packet / 8) {
            int error;
            assert_int_equal(receive(kind & 1, kind & 2, packet, &error), plain.length);
        }
    }
}

static void test_damaged_segment_is_never_completed(void **state) {
    (void)state;
    build(true, true);
    size_t segment = 0;
    for (size_t at = 0; at < wire.length; at++) {
        segment += at == digest_ends[segment];
        wire.bytes[at] ^= 1;
        int error;
        assert_true(receive(true, true, 61, &error) < starts[segment + 1]);
        // A longer last header waits for bytes that do not come.
        assert_true(error == EBADMSG || (segment == segments - 1 && error == EAGAIN));
        wire.bytes[at] ^= 1;
    }
}

// The socket is full after a few writes, so that each digest is refused in some round.
static void test_digests_are_added_although_the_socket_is_full(void **state) {
    (void)state;
    for (unsigned round = 0; round < 3 * 40; round++) {
        static struct stream got;
        unsigned kind = 1 + round % 3;
        size_t packet = round < 90 ? 1 + round / 3 : round * 10;
        int fds[2];
        const int smallest = 1;
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds), 0);
        setsockopt(fds[0], SOL_SOCKET, SO_SNDBUF, &smallest, sizeof(smallest));
        build(kind & 1, kind & 2);
        struct digests *digests = digests_create(kind & 1, kind & 2);
        got.length = 0;
        for (size_t done = 0; done < plain.length || got.length < wire.length;) {
            size_t run = plain.length - done < packet ? plain.length - done : packet;
            ssize_t result = run > 0 ? digests_write(digests, fds[0], plain.bytes + done, run) : -1;
            if (result > 0) {
                done += (size_t)result;
                continue;
            }
            result = read(fds[1], got.bytes + got.length, STREAM_MAX - got.length);
            assert_true(result > 0);
            got.length += (size_t)result;
        }
        assert_int_equal(got.length, wire.length);
        assert_memory_equal(got.bytes, wire.bytes, wire.length);
        free(digests);
        close(fds[0]);
        close(fds[1]);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_digests_are_removed_however_the_input_is_split),
        cmocka_unit_test(test_damaged_segment_is_never_completed),
        cmocka_unit_test(test_digests_are_added_although_the_socket_is_full),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
