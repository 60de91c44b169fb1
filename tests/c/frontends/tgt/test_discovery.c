// SPDX-License-Identifier: GPL-2.0-only
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "frontends/tgt/iscsi/discovery.h"

static const char LIST[] = "target iqn.2026-11.test:a\n"
                           "portal 192.0.2.1:3260,1\n"
                           "portal [2001:db8::1]:3260,2\n"
                           "target iqn.2026-11.test:b\n"
                           "group 7\n"
                           "allow iqn.2026-11.test:host\n"
                           "any4 3261,7\n"
                           "any6 3262,7\n"
                           "target iqn.2026-11.test:c\n"
                           "local 127.0.0.1:3263,65535\n";

static char answer[4096];

// The answer with blanks for its NULs.
static const char *ask(struct discovery_asker asker) {
    size_t length = discovery_answer(LIST, &asker, answer, sizeof(answer) - 1);
    for (size_t i = 0; i < length; i++) {
        answer[i] = answer[i] == '\0' ? ' ' : answer[i];
    }
    answer[length] = '\0';
    return answer;
}

static void everybody_is_told_what_they_can_reach(void **state) {
    (void)state;
    assert_string_equal(
        ask((struct discovery_asker){"iqn.2026-11.test:x", NULL, "192.0.2.1", false}),
        "TargetName=iqn.2026-11.test:a TargetAddress=192.0.2.1:3260,1 "
        "TargetAddress=[2001:db8::1]:3260,2 ");
    assert_string_equal(ask((struct discovery_asker){"iqn.2026-11.test:host", "iqn.2026-11.test:b",
                                                     "192.0.2.9", false}),
                        "TargetName=iqn.2026-11.test:b TargetAddress=192.0.2.9:3261,7 ");
    assert_string_equal(
        ask((struct discovery_asker){"iqn.2026-11.test:host", "iqn.2026-11.test:b", "[::1]", true}),
        "TargetName=iqn.2026-11.test:b TargetAddress=[::1]:3262,7 ");
    assert_string_equal(ask((struct discovery_asker){"x", "iqn.2026-11.test:c", "127.0.0.1", true}),
                        "TargetName=iqn.2026-11.test:c TargetAddress=127.0.0.1:3263,65535 ");
    assert_string_equal(ask((struct discovery_asker){"x", "iqn.2026-11.test:d", "127.0.0.1", true}),
                        "");
}

static void groups_of_all_gateways_are_listed(void **state) {
    (void)state;
    const char *list = "target a\ngroup 1 g\ntarget b\npeer 3 east\ngroup 7 g\n"
                       "target c\npeer 0 east\ntarget e\npeer 2\n";
    struct export_group groups[2];
    assert_int_equal(discovery_groups(list, "e", groups, 2), 0);
    assert_int_equal(discovery_groups(list, "B", groups, 2), 2);
    assert_true(groups[0].id == 3 && groups[1].id == 7);
    assert_string_equal(groups[0].gateway, "east");
    assert_int_equal(discovery_groups(list, "a", groups, 2), 1);
    assert_int_equal(discovery_groups(list, "b", groups, 1), 0);
    assert_int_equal(discovery_groups(list, "c", groups, 2), 0);
    assert_int_equal(discovery_groups(list, "d", groups, 2), 0);
}

static void the_group_is_that_of_the_gateway(void **state) {
    (void)state;
    assert_int_equal(discovery_group(LIST, "iqn.2026-11.test:b"), 7);
    assert_int_equal(discovery_group(LIST, "iqn.2026-11.test:a"), 1);
    assert_int_equal(discovery_group(LIST, "iqn.2026-11.test:nothing"), 1);
    assert_int_equal(discovery_group("group 3\ntarget x\ngroup 70000\n", "x"), 1);
}

static void a_target_is_told_whole_or_not_at_all(void **state) {
    (void)state;
    struct discovery_asker asker = {"iqn.2026-11.test:host", NULL, "127.0.0.1", true};
    size_t whole = discovery_answer(LIST, &asker, answer, sizeof(answer));
    size_t before = 0;
    unsigned steps = 0;
    for (size_t size = 0; size <= whole; size++) {
        size_t length = discovery_answer(LIST, &asker, answer, size);
        assert_true(length <= size && length >= before);
        assert_true(length == 0 || answer[length - 1] == '\0');
        steps += length != before;
        before = length;
    }
    assert_int_equal(steps, 3);
}

static void nonsense_tells_nothing(void **state) {
    (void)state;
    struct discovery_asker asker = {"x", NULL, "127.0.0.1", true};
    assert_int_equal(discovery_answer("", &asker, answer, sizeof(answer)), 0);
    assert_int_equal(discovery_answer("portal 1.2.3.4:5\n\ntarget\n", &asker, answer, 64), 0);
    char line[2000];
    memset(line, 'x', sizeof(line));
    memcpy(line, "target ", 7);
    line[sizeof(line) - 1] = '\0';
    assert_int_equal(discovery_answer(line, &asker, answer, sizeof(answer)), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(everybody_is_told_what_they_can_reach),
        cmocka_unit_test(groups_of_all_gateways_are_listed),
        cmocka_unit_test(the_group_is_that_of_the_gateway),
        cmocka_unit_test(a_target_is_told_whole_or_not_at_all),
        cmocka_unit_test(nonsense_tells_nothing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
