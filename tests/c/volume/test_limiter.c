// SPDX-License-Identifier: BSD-3-Clause
//
// The limiter on a simulated clock.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "volume/util/limiter.h"

#define MIB   (UINT64_C(1) << 20)
#define READ  CG_DIRECTION_READ
#define WRITE CG_DIRECTION_WRITE

// A client that always has one request waiting in each direction whose size is not 0.
struct load {
    struct cg_limiter limiter;
    uint64_t now_ns;
    uint64_t size[CG_DIRECTIONS];
    uint64_t started[CG_DIRECTIONS]; // in the last run
};

static void set(struct load *load, enum cg_limit_kind kind, uint64_t rate, uint64_t burst,
                uint64_t burst_s) {
    cg_limiter_set(&load->limiter, kind, (struct cg_rate_limit){rate, burst, burst_s});
}

static void run(struct load *load, uint64_t seconds) {
    uint64_t end_ns = load->now_ns + seconds * CG_NS_PER_S;
    uint64_t first[CG_DIRECTIONS];
    uint64_t arrivals = 0;
    for (unsigned i = 0; i < CG_DIRECTIONS; i++) {
        first[i] = load->size[i] != 0 ? arrivals++ : CG_LIMITER_EMPTY;
        load->started[i] = 0;
    }
    while (load->now_ns < end_ns) {
        uint64_t wake_ns;
        enum cg_direction next = cg_limiter_choose(&load->limiter, first, load->now_ns, &wake_ns);
        if (next == CG_DIRECTIONS) {
            assert_true(wake_ns > load->now_ns);
            load->now_ns = wake_ns + 700 * CG_NS_PER_US; // timers are late
            continue;
        }
        cg_limiter_charge(&load->limiter, next, load->size[next], load->now_ns);
        first[next] = arrivals++;
        assert_true(++load->started[next] < 100000000);
    }
    load->now_ns = end_ns;
}

static void assert_near(uint64_t value, uint64_t expected) {
    assert_in_range(value, expected - expected / 50 - 1, expected + expected / 50 + 2);
}

static void low_and_high_rates_are_kept(void **state) {
    (void)state;
    static const uint64_t rates[] = {10, 333, 7000, 3000001};
    for (unsigned i = 0; i < 4; i++) {
        struct load load = {.size = {4096}};
        set(&load, CG_LIMIT_IOPS, rates[i], 0, 0);
        run(&load, 10);
        assert_near(load.started[READ], 10 * rates[i]);
    }
}

static void idle_time_earns_nothing_without_a_burst(void **state) {
    (void)state;
    struct load load = {.size = {4096}, .now_ns = 86400 * CG_NS_PER_S};
    set(&load, CG_LIMIT_IOPS, 1000, 0, 0);
    run(&load, 1);
    assert_near(load.started[READ], 1100);
}

static void the_tighter_limit_decides(void **state) {
    (void)state;
    struct load load = {.size = {0, 4096}};
    set(&load, CG_LIMIT_IOPS, 1000, 0, 0);
    set(&load, CG_LIMIT_WRITE_BYTES, 50 * MIB, 0, 0);
    run(&load, 10);
    assert_near(load.started[WRITE], 10000);
    load.size[WRITE] = MIB;
    run(&load, 10);
    assert_near(load.started[WRITE], 500);
}

static void burst_lasts_its_length_and_returns_after_idle_time(void **state) {
    (void)state;
    struct load load = {.size = {4096}};
    set(&load, CG_LIMIT_IOPS, 1000, 3000, 10);
    for (int round = 0; round < 2; round++) {
        run(&load, 1);
        assert_near(load.started[READ], 3300);
        run(&load, 9);
        assert_near(load.started[READ], 27000);
        run(&load, 10);
        assert_near(load.started[READ], 10000);
        load.now_ns += 21 * CG_NS_PER_S;
    }
}

static void huge_writes_take_turns_with_small_reads(void **state) {
    (void)state;
    struct load load = {.size = {4096, 32 * MIB}};
    set(&load, CG_LIMIT_BYTES, MIB, 0, 0);
    run(&load, 3200);
    assert_near(load.started[WRITE], 100);
    assert_near(load.started[READ], 100);
}

static void reads_use_what_limited_writes_leave(void **state) {
    (void)state;
    struct load load = {.size = {4096, 4096}};
    set(&load, CG_LIMIT_WRITE_IOPS, 100, 0, 0);
    assert_false(cg_limiter_applies(&load.limiter, READ));
    set(&load, CG_LIMIT_IOPS, 1000, 0, 0);
    run(&load, 10);
    assert_near(load.started[WRITE], 1000);
    assert_near(load.started[READ], 9000);
}

static void only_a_changed_limit_forgets_its_debt(void **state) {
    (void)state;
    struct load load = {.size = {32 * MIB}};
    set(&load, CG_LIMIT_BYTES, 65536, 0, 0);
    run(&load, 1);
    assert_int_equal(load.started[READ], 1);
    set(&load, CG_LIMIT_BYTES, 65536, 0, 0);
    run(&load, 1);
    assert_int_equal(load.started[READ], 0);
    set(&load, CG_LIMIT_BYTES, 320 * MIB, 0, 0);
    run(&load, 10);
    assert_near(load.started[READ], 100);
}

static void extreme_values_do_not_overflow(void **state) {
    (void)state;
    struct load load = {.size = {UINT64_MAX}};
    set(&load, CG_LIMIT_BYTES, 1, UINT64_MAX, UINT64_MAX);
    set(&load, CG_LIMIT_READ_BYTES, UINT64_MAX, 0, 0);
    run(&load, 10);
    assert_int_equal(load.started[READ], 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(low_and_high_rates_are_kept),
        cmocka_unit_test(idle_time_earns_nothing_without_a_burst),
        cmocka_unit_test(the_tighter_limit_decides),
        cmocka_unit_test(burst_lasts_its_length_and_returns_after_idle_time),
        cmocka_unit_test(huge_writes_take_turns_with_small_reads),
        cmocka_unit_test(reads_use_what_limited_writes_leave),
        cmocka_unit_test(only_a_changed_limit_forgets_its_debt),
        cmocka_unit_test(extreme_values_do_not_overflow),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
