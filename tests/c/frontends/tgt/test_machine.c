// SPDX-License-Identifier: GPL-2.0-only
//
// Every sequence of up to seven events, from each start.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "frontends/tgt/state/machine.h"

static void check_step(struct lun_machine before, enum lun_event event, struct lun_machine after) {
    if (before.phase == LUN_RETIRED || event == LUN_RETIRE) {
        assert_int_equal(after.phase, LUN_RETIRED);
        assert_false(after.writer);
        return;
    }
    assert_true(after.phase != LUN_RETIRED);
    // It writes only on request, and never again after it was fenced.
    assert_true(!after.writer || before.writer || event == LUN_TAKE);
    assert_true(!after.writer || event != LUN_FENCED);
    assert_true(after.phase != LUN_ACTIVE || before.phase == LUN_ACTIVE || event == LUN_READY);
    assert_true(after.phase != LUN_ACTIVE || after.writer != after.read_only);
    assert_true(after.phase != LUN_STANDBY || !after.read_only);
    if (event == LUN_READY)
        assert_true(after.phase == LUN_ACTIVE || after.phase == LUN_STANDBY);
    if (event == LUN_OPEN_FAILED)
        assert_int_equal(after.writer, before.insists);
    assert_int_equal(lun_machine_role(after) == ALUA_TRANSITIONING, after.takeover);
}

static void explore(struct lun_machine machine, unsigned depth) {
    for (enum lun_event event = LUN_READY; depth > 0 && event <= LUN_RETIRE; event++) {
        struct lun_machine next = lun_machine_step(machine, event);
        check_step(machine, event, next);
        explore(next, depth - 1);
    }
}

static void rules_hold_after_every_sequence(void **unused) {
    (void)unused;
    for (unsigned start = 0; start < 4; start++)
        explore(lun_machine_start(start & 1, start & 2), 7);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(rules_hold_after_every_sequence)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
