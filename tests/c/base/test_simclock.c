// SPDX-License-Identifier: BSD-3-Clause
//
// The reactor waits on the simulated clock. If it did not, the tests that use this clock would
// fail only now and then.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#define SIMCLOCK_SPEEDUP 50
#include "../simclock.h"
#include "base/reactor.h"

static void reactor_timeout_takes_simulated_time(void **state) {
    (void)state;
    struct cg_reactor *reactor;
    assert_int_equal(cg_reactor_create(NULL, &reactor), 0);
    uint64_t start_ns = cg_now_ns();
    assert_int_equal(cg_reactor_wait(reactor, 500 * CG_NS_PER_MS), 0);
    assert_in_range(cg_now_ns() - start_ns, 500 * CG_NS_PER_MS, 600 * CG_NS_PER_MS);
    cg_reactor_destroy(reactor);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(reactor_timeout_takes_simulated_time)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
