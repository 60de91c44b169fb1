// SPDX-License-Identifier: GPL-2.0-only
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "frontends/tgt/iscsi/text.h"
#include "frontends/tgt/scsi/cdb.h"

#define NO_TAG 0xffffffffU

enum { FINAL = 0x80, CONTINUES = 0x40, SEGMENT = 512 };

static const char LIST[] = "target other\nportal 192.0.2.9:3260,1\n"
                           "target own\nchap u\nallow x\nportal 192.0.2.1:3260,2\n";
static struct text_exchange exchange;

// Returns the text of the response, with spaces for its NULs as in `keys`.
static const char *ask(const char *list, uint8_t flags, uint32_t tag, const char *keys) {
    static const struct discovery_asker asker = {
        .target = "own", .address = "192.0.2.1", .admitted = true};
    static char text[SEGMENT + 1];
    size_t length = strlen(keys);
    for (size_t i = 0; i < length; i++) {
        text[i] = keys[i] == ' ' ? '\0' : keys[i];
    }
    exchange.request[1] = flags;
    cdb_put32(exchange.request + 20, tag);
    size_t whole = text_respond(&exchange, text, length, list, &asker, SEGMENT);
    assert_int_equal(whole, FLOW_HEADER + flow_data_length(exchange.response));
    length = cdb_get32(exchange.response + 4);
    assert_true(length <= SEGMENT);
    for (size_t i = 0; i < length; i++) {
        char c = (char)exchange.response[FLOW_HEADER + i];
        text[i] = c == '\0' ? ' ' : c;
    }
    text[length] = '\0';
    return text;
}

static void session_learns_only_of_its_own_target(void **state) {
    (void)state;
    static const char *const cases[][2] = {
        {"SendTargets= ", "TargetName=own TargetAddress=192.0.2.1:3260,2 "},
        {"SendTargets=OWN ", "TargetName=own TargetAddress=192.0.2.1:3260,2 "},
        {"SendTargets=other ", ""},
        {"SendTargets=All ", "SendTargets=Reject "},
        {"X-a=1 InitiatorAlias=b MaxBurstLength=512 ", "X-a=NotUnderstood MaxBurstLength=Reject "},
        {"  no-sign SendTargets=", ""},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        assert_string_equal(ask(LIST, FINAL, NO_TAG, cases[i][0]), cases[i][1]);
        assert_int_equal(exchange.response[1], FINAL);
        assert_int_equal(cdb_get32(exchange.response + 20), NO_TAG);
    }
    assert_string_equal(ask("", FINAL, NO_TAG, "SendTargets= "), "TargetName=own ");
}

static void long_answer_is_sent_in_parts(void **state) {
    (void)state;
    char list[2048] = "target own\n", expected[2048] = "TargetName=own ", got[2048];
    for (int i = 0; i < 40; i++) {
        sprintf(list + strlen(list), "portal 192.0.2.%d:3260,1\n", i);
        sprintf(expected + strlen(expected), "TargetAddress=192.0.2.%d:3260,1 ", i);
    }
    (void)ask(list, FINAL, NO_TAG, "SendTargets= "); // abandoned by the next request
    strcpy(got, ask(list, FINAL, NO_TAG, "SendTargets= "));
    for (int part = 1; part < 3; part++) {
        assert_int_equal(exchange.response[1], CONTINUES);
        strcat(got, ask(list, FINAL, cdb_get32(exchange.response + 20), ""));
    }
    assert_int_equal(exchange.response[1], FINAL);
    assert_string_equal(got, expected);
}

static void response_is_final_only_after_a_final_request(void **state) {
    (void)state;
    (void)ask(LIST, 0, NO_TAG, "SendTargets= ");
    assert_int_equal(exchange.response[1], 0);
    assert_int_not_equal(cdb_get32(exchange.response + 20), NO_TAG);
    assert_string_equal(ask(LIST, FINAL, cdb_get32(exchange.response + 20), ""), "");
    assert_int_equal(exchange.response[1], FINAL);
}

static void request_in_parts_is_rejected(void **state) {
    (void)state;
    (void)ask(LIST, CONTINUES, NO_TAG, "SendTar");
    assert_int_equal(exchange.response[0], 0x3f);
    assert_memory_equal(exchange.response + FLOW_HEADER, exchange.request, FLOW_HEADER);
}

static void only_headers_of_text_requests_are_changed(void **state) {
    (void)state;
    uint8_t login[FLOW_HEADER] = {0}, request[FLOW_HEADER];
    uint8_t pdu[FLOW_HEADER + 4] = {0x44, FINAL, [7] = 4, [19] = 9, [FLOW_HEADER] = 0x04};
    struct flow *flow = flow_create(login, 256U << 10);
    for (size_t i = 0; i < sizeof(pdu); i++) {
        assert_true(flow_hear(flow, pdu + i, 1));
    }
    assert_true(pdu[0] == 0x40 && pdu[FLOW_HEADER] == 0x04);
    uint8_t echo[FLOW_HEADER] = {0x20, [19] = 8};
    assert_false(flow_take_text(flow, echo, request));
    echo[19] = 9;
    assert_true(flow_take_text(flow, echo, request));
    assert_int_equal(request[0], 0x44);
    assert_false(flow_take_text(flow, echo, request));
    for (int i = 0; i < 5; i++) { // unanswered requests are bounded
        pdu[0] = 0x44;
        assert_int_equal(flow_hear(flow, pdu, sizeof(pdu)), i < 4);
    }
    flow_destroy(flow);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(session_learns_only_of_its_own_target),
        cmocka_unit_test(long_answer_is_sent_in_parts),
        cmocka_unit_test(response_is_final_only_after_a_final_request),
        cmocka_unit_test(request_in_parts_is_rejected),
        cmocka_unit_test(only_headers_of_text_requests_are_changed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
