// SPDX-License-Identifier: GPL-2.0-only
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "frontends/tgt/iscsi/flow.h"
#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/scsi/limits.h"

#define MIB    (1U << 20)
#define WINDOW 128U

enum { COMMAND = 0x01, ABORT = 0x02, ANSWER = 0x21, ABORT_ANSWER = 0x22, R2T = 0x31, PING = 0x20 };

static uint32_t received; // commands; the next has this number

static struct flow *begin(void) {
    uint8_t login[FLOW_HEADER] = {0};
    received = 0;
    cdb_put32(login + 32, WINDOW - 1);
    struct flow *flow = flow_create(login, 256U << 10);
    assert_non_null(flow);
    return flow;
}

static bool hear(struct flow *flow, uint8_t *header) {
    // In two parts, as it may arrive.
    return flow_hear(flow, header, 11) && flow_hear(flow, header + 11, FLOW_HEADER - 11);
}

static bool write_command(struct flow *flow, uint32_t tag, uint32_t length, bool unasked) {
    uint8_t header[FLOW_HEADER] = {COMMAND, unasked ? 0x20 : 0xa0};
    cdb_put32(header + 16, tag);
    cdb_put32(header + 20, length);
    cdb_put32(header + 24, received++);
    return hear(flow, header);
}

// What becomes of a header of tgtd: the PDUs that are sent. The last MaxCmdSN in *window.
static unsigned send(struct flow *flow, uint8_t opcode, uint32_t tag, uint8_t *out,
                     uint32_t *window) {
    uint8_t header[FLOW_HEADER] = {opcode};
    cdb_put32(header + 16, tag);
    cdb_put32(header + 28, received);
    cdb_put32(header + 32, received - 1 + WINDOW);
    size_t length = flow_send(flow, header, out);
    assert_int_equal(length % FLOW_HEADER, 0);
    if (length > 0) {
        assert_int_equal(out[length - FLOW_HEADER], opcode);
        *window = cdb_get32(out + length - 16);
    }
    return (unsigned)(length / FLOW_HEADER);
}

static void data_is_asked_for_when_there_is_room(void **state) {
    (void)state;
    struct flow *flow = begin();
    uint8_t out[FLOW_SEND_MAX];
    uint32_t window = 0;
    unsigned asked = 0;
    for (uint32_t tag = 0; tag < 20; tag++) {
        assert_true(write_command(flow, tag, 32 * MIB, false));
        asked += send(flow, R2T, tag, out, &window);
    }
    assert_int_equal(asked, BS_WRITES_MAX / (32 * MIB) - 1);
    // Further parts of what was asked for; then each answer makes room for another one.
    assert_int_equal(send(flow, R2T, 0, out, &window), 1);
    for (uint32_t tag = 0; tag < 20; tag++) {
        unsigned sent = send(flow, ANSWER, tag, out, &window);
        assert_int_equal(sent, tag + asked < 20 ? 2 : 1);
        if (sent == 2) {
            assert_int_equal(out[0], R2T);
            assert_int_equal(cdb_get32(out + 16), tag + asked);
            assert_int_equal(cdb_get32(out + 28), received);
        }
    }
    flow_destroy(flow);
}

static void other_sessions_go_on_beside_one_that_holds_all(void **state) {
    (void)state;
    struct flow *greedy = begin();
    uint8_t out[FLOW_SEND_MAX];
    uint32_t window = 0;
    for (uint32_t tag = 0; tag < 20; tag++) {
        assert_true(write_command(greedy, tag, 32 * MIB, false));
        (void)send(greedy, R2T, tag, out, &window);
    }
    struct flow *other = begin();
    for (uint32_t tag = 0; tag < 16; tag++) {
        assert_true(write_command(other, tag, MIB, false));
        assert_int_equal(send(other, R2T, tag, out, &window), 1);
        assert_int_equal(window, received - 1 + WINDOW);
    }
    flow_destroy(greedy);
    flow_destroy(other);
}

static void the_window_stands_still_while_there_is_no_room(void **state) {
    (void)state;
    struct flow *flow = begin();
    uint8_t out[FLOW_SEND_MAX];
    uint32_t window = WINDOW - 1;
    while (received <= window) {
        assert_true(write_command(flow, received, 256 << 10, true));
        assert_int_equal(send(flow, PING, 0, out, &window), 1);
        assert_in_range(received, 1, BS_WRITES_MAX / (256 << 10) + WINDOW);
    }
    assert_int_equal(send(flow, ANSWER, 0, out, &window), 1);
    assert_int_equal(window, received - 1); // there is still too much
    for (uint32_t tag = 1; tag < received; tag++) {
        assert_int_equal(send(flow, ANSWER, tag, out, &window), 1);
    }
    assert_int_equal(window, received - 1 + WINDOW);
    flow_destroy(flow);
}

static void who_sends_beyond_the_window_is_found_out(void **state) {
    (void)state;
    struct flow *flow = begin();
    uint8_t out[FLOW_SEND_MAX];
    uint32_t window = WINDOW - 1;
    while (received <= window) {
        assert_true(write_command(flow, received, 256 << 10, true));
        (void)send(flow, PING, 0, out, &window);
    }
    assert_false(write_command(flow, received, 512, false));
    flow_destroy(flow);
}

static void what_is_aborted_makes_room(void **state) {
    (void)state;
    struct flow *flow = begin();
    uint8_t out[FLOW_SEND_MAX];
    uint32_t window = 0;
    for (uint32_t tag = 0; tag < 10; tag++) {
        assert_true(write_command(flow, tag, 32 * MIB, false));
        (void)send(flow, R2T, tag, out, &window);
    }
    uint8_t abort_task[FLOW_HEADER] = {ABORT | 0x40, 0x81};
    cdb_put32(abort_task + 20, 7); // waits, and is not asked for any more
    assert_true(hear(flow, abort_task));
    cdb_put32(abort_task + 20, 0);
    assert_true(hear(flow, abort_task));
    assert_int_equal(send(flow, ABORT_ANSWER, 99, out, &window), 2);
    assert_int_equal(cdb_get32(out + 16), 8);
    uint8_t reset[FLOW_HEADER] = {ABORT | 0x40, 0x85};
    assert_true(hear(flow, reset));
    assert_int_equal(send(flow, ABORT_ANSWER, 99, out, &window), 1);
    flow_destroy(flow);
}

static void padding_and_silent_nop_are_found_however_the_pdu_is_split(void **state) {
    (void)state;
    struct flow *flow = begin();
    uint8_t nop[FLOW_HEADER + 8] = {0x40, 0x80, [7] = 5};
    cdb_put32(nop + 16, UINT32_MAX);
    for (size_t i = 0; i < sizeof(nop); i++) {
        size_t left = sizeof(nop) - i;
        assert_int_equal(flow_take_silent_nops(flow), 0);
        assert_int_equal(flow_padding(flow, left), left > 8 ? 0 : left > 3 ? 3 : left);
        assert_true(flow_hear(flow, nop + i, 1));
    }
    assert_int_equal(flow_take_silent_nops(flow), 1);
    cdb_put32(nop + 16, 7); // asks for a reply
    assert_true(flow_hear(flow, nop, sizeof(nop)));
    assert_int_equal(flow_take_silent_nops(flow), 0);
    flow_destroy(flow);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(data_is_asked_for_when_there_is_room),
        cmocka_unit_test(other_sessions_go_on_beside_one_that_holds_all),
        cmocka_unit_test(the_window_stands_still_while_there_is_no_room),
        cmocka_unit_test(who_sends_beyond_the_window_is_found_out),
        cmocka_unit_test(what_is_aborted_makes_room),
        cmocka_unit_test(padding_and_silent_nop_are_found_however_the_pdu_is_split),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
