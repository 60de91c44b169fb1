// SPDX-License-Identifier: GPL-2.0-only
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "frontends/tgt/iscsi/negotiation.h"

#define SEGMENT "MaxRecvDataSegmentLength"

enum { STAYS = 0x04, ENDS = 0x87 }; // requests of the operational stage

static char edited[NEGOTIATION_TEXT_MAX];
static int length;

static void request(struct negotiation *login, uint8_t flags, const char *pair) {
    length = negotiation_request(login, flags, pair, strlen(pair) + 1, edited);
    assert_true(length >= 0);
}

static void respond(struct negotiation *login, const char *pair) {
    length = negotiation_response(login, STAYS, pair, strlen(pair) + 1, 1, edited);
    assert_true(length >= 0);
}

static const char *edited_value(const char *key) {
    const char *value = negotiation_value(edited, (size_t)length, key);
    return value != NULL ? value : "";
}

static void segment_is_aligned_and_fits_the_burst_in_any_order_of_rounds(void **state) {
    (void)state;
    static const char *const cases[][3] = {
        {SEGMENT "=65535", "", "65532"},
        {SEGMENT "=0x203", "MaxBurstLength=4096", "512"},
        {SEGMENT "=65536", "MaxBurstLength=4099", "4096"},
        {SEGMENT "=16777215", "MaxBurstLength=0xffffff", "262144"},
        {"", "MaxBurstLength=1001", "1000"},
        {"", "", "8192"},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        for (int first = 0; first < 2; first++) {
            struct negotiation login = {0};
            request(&login, STAYS, cases[i][first]);
            assert_string_equal(edited_value(SEGMENT), "");
            request(&login, ENDS, cases[i][1 - first]);
            assert_string_equal(edited_value(SEGMENT), cases[i][2]);
        }
    }
}

static void invalid_lengths_are_left_for_tgtd_to_reject(void **state) {
    (void)state;
    static const char *const pairs[] = {SEGMENT "=511", SEGMENT "=16777216", SEGMENT "=many",
                                        SEGMENT "=0x10000ffff", "MaxBurstLength=0"};
    for (size_t i = 0; i < sizeof(pairs) / sizeof(pairs[0]); i++) {
        struct negotiation login = {0};
        request(&login, ENDS, pairs[i]);
        assert_string_equal(edited, pairs[i]);
        assert_int_equal(negotiation_segment(&login), 8192);
        assert_int_equal(negotiation_burst(&login), 262144);
    }
}

static void burst_is_the_lower_of_offer_and_answer(void **state) {
    (void)state;
    struct negotiation offers = {0}, answers = {0};
    request(&offers, ENDS, "MaxBurstLength=16777215");
    respond(&offers, "MaxBurstLength=1048576");
    assert_int_equal(negotiation_burst(&offers), 1048576);
    respond(&answers, "MaxBurstLength=1048576");
    request(&answers, ENDS, "MaxBurstLength=513");
    assert_int_equal(negotiation_burst(&answers), 513);
}

static void first_burst_does_not_exceed_the_burst(void **state) {
    (void)state;
    struct negotiation login = {0};
    request(&login, STAYS, "MaxBurstLength=4097");
    respond(&login, "FirstBurstLength=262144");
    assert_string_equal(edited_value("FirstBurstLength"), "4097");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(segment_is_aligned_and_fits_the_burst_in_any_order_of_rounds),
        cmocka_unit_test(invalid_lengths_are_left_for_tgtd_to_reject),
        cmocka_unit_test(burst_is_the_lower_of_offer_and_answer),
        cmocka_unit_test(first_burst_does_not_exceed_the_burst),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
