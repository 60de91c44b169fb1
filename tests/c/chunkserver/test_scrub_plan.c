// SPDX-License-Identifier: BSD-3-Clause
//
// When the scrub reads and when it waits, what it does about requests, and what it saves.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <string.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/sealed_file.h"
#include "chunkserver/scrub/plan.h"

#define MIB  (1U << 20)
#define WEEK UINT64_C(604800)

static struct cg_differences differences, differences_again;

static struct cg_scrub_decision decide(const struct cg_scrub_record *record, uint64_t rate) {
    struct cg_scrub_pace pace = {.rate = rate, .period_s = WEEK};
    struct cg_scrub_view view = {0};
    return cg_scrub_decide(record, &pace, &view);
}

static void a_pass_begins_when_the_period_is_over(void **state) {
    (void)state;
    struct cg_scrub_record record = {0};
    assert_int_equal(CG_SCRUB_BEGIN, decide(&record, MIB).step);
    assert_false(cg_scrub_count(&record, 5 * CG_NS_PER_S));
    cg_scrub_begin(&record, 1000000);
    assert_int_equal(CG_SCRUB_CHECK, decide(&record, MIB).step);
    cg_scrub_complete(&record, 7); // whatever time of day it is now
    assert_int_equal(7, record.completed_s);
    assert_true(cg_scrub_count(&record, (4 + WEEK) * CG_NS_PER_S + 999999999));
    assert_int_equal(CG_SCRUB_REST, decide(&record, MIB).step);
    cg_scrub_count(&record, (5 + WEEK) * CG_NS_PER_S);
    assert_int_equal(CG_SCRUB_BEGIN, decide(&record, MIB).step);
}

static void the_period_goes_on_after_a_restart(void **state) {
    (void)state;
    static uint8_t file[CG_SCRUB_FILE_MAX];
    static struct cg_bad_blocks bad;
    struct cg_scrub_record record = {.started_s = 1, .age_s = WEEK - 10, .counted_ns = 1};
    struct cg_scrub_record again = {0};
    size_t length = cg_scrub_encode(&record, &bad, &differences, file);
    assert_int_equal(0, cg_scrub_decode(file, length, &again, &bad, &differences_again));
    cg_scrub_count(&again, 400 * WEEK * CG_NS_PER_S); // another run's clock
    assert_int_equal(CG_SCRUB_REST, decide(&again, MIB).step);
    cg_scrub_count(&again, (400 * WEEK + 10) * CG_NS_PER_S);
    assert_int_equal(CG_SCRUB_BEGIN, decide(&again, MIB).step);
}

static void a_rate_of_zero_is_off(void **state) {
    (void)state;
    struct cg_scrub_record record = {.queued = 5};
    assert_int_equal(CG_SCRUB_REST, decide(&record, 0).step);
    assert_true(decide(&record, 0).wait_ns == UINT64_MAX);
    record.running = true;
    assert_int_equal(CG_SCRUB_REST, decide(&record, 0).step);
}

static void a_request_begins_a_pass_at_once(void **state) {
    (void)state;
    struct cg_scrub_record record = {.started_s = 1000000, .completed_s = 1000001};
    assert_int_equal(CG_SCRUB_REST, decide(&record, MIB).step);
    cg_scrub_ask(&record, 7);
    assert_int_equal(CG_SCRUB_BEGIN, decide(&record, MIB).step);
    cg_scrub_begin(&record, 1000002);
    assert_int_equal(7, record.request);
    assert_int_equal(0, record.queued);
    cg_scrub_ask(&record, 7); // the MDS repeats it in every heartbeat
    assert_true(record.running);
    assert_int_equal(0, record.queued);
    cg_scrub_complete(&record, 1000003);
    assert_int_equal(7, record.completed);
    cg_scrub_ask(&record, 7);
    cg_scrub_ask(&record, 6);
    assert_int_equal(CG_SCRUB_REST, decide(&record, MIB).step);
}

static void a_pass_that_was_due_makes_way_for_a_request(void **state) {
    (void)state;
    struct cg_scrub_record record = {0};
    cg_scrub_begin(&record, 1000000);
    record.position = (struct cg_scrub_position){3, 4, 5};
    cg_scrub_ask(&record, 1);
    assert_int_equal(CG_SCRUB_BEGIN, decide(&record, MIB).step);
    cg_scrub_begin(&record, 1000001);
    assert_int_equal(0, record.position.group + record.position.chunk_id + record.position.block);
}

static void a_pass_that_serves_a_request_is_finished_before_the_next(void **state) {
    (void)state;
    struct cg_scrub_record record = {0};
    cg_scrub_ask(&record, 1);
    cg_scrub_begin(&record, 1000000);
    cg_scrub_ask(&record, 2);
    cg_scrub_ask(&record, 3);
    assert_int_equal(CG_SCRUB_CHECK, decide(&record, MIB).step);
    cg_scrub_complete(&record, 1000002);
    assert_int_equal(1, record.completed);
    assert_int_equal(CG_SCRUB_BEGIN, decide(&record, MIB).step);
    cg_scrub_begin(&record, 1000002);
    cg_scrub_complete(&record, 1000003);
    assert_int_equal(3, record.completed);
}

// Reads pieces for `seconds`; each keeps the disk for `took_ns`. Returns the bytes.
static uint64_t bytes_in(uint64_t seconds, uint64_t rate, uint64_t took_ns, bool busy,
                         uint64_t *longest_wait_ns) {
    struct cg_scrub_record record = {.running = true};
    struct cg_scrub_pace pace = {.rate = rate, .period_s = WEEK};
    struct cg_scrub_view view = {.now_ns = CG_NS_PER_S, .busy = busy};
    uint64_t bytes = 0;
    uint64_t last = view.now_ns;
    *longest_wait_ns = 0;
    while (view.now_ns < (seconds + 1) * CG_NS_PER_S) {
        struct cg_scrub_decision decision = cg_scrub_decide(&record, &pace, &view);
        if (decision.step == CG_SCRUB_REST) {
            assert_true(decision.wait_ns > 0);
            view.now_ns += decision.wait_ns;
            continue;
        }
        assert_int_equal(CG_SCRUB_CHECK, decision.step);
        uint64_t waited = view.now_ns - last;
        *longest_wait_ns = waited > *longest_wait_ns ? waited : *longest_wait_ns;
        cg_scrub_charge(&pace, 256U << 10, view.now_ns, view.now_ns + took_ns);
        view.now_ns += took_ns;
        last = view.now_ns;
        bytes += 256U << 10;
    }
    return bytes;
}

static void the_rate_is_kept(void **state) {
    (void)state;
    uint64_t wait;
    uint64_t bytes = bytes_in(100, 16 * MIB, CG_NS_PER_MS, false, &wait);
    assert_in_range(bytes, 1599U * MIB, 1601U * MIB);
    bytes = bytes_in(100, 100000, CG_NS_PER_MS, false, &wait); // less than a piece a second
    assert_in_range(bytes, 9500000, 10500000);
}

static void a_slow_disk_has_half_of_its_time_for_others(void **state) {
    (void)state;
    uint64_t wait;
    // 100 ms a piece: at 16 MiB/s the next one would be due long before the last one is through.
    uint64_t bytes = bytes_in(100, 16 * MIB, 100 * CG_NS_PER_MS, false, &wait);
    assert_in_range(bytes / (256U << 10), 499, 501);
}

static void under_load_it_goes_on_at_an_eighth(void **state) {
    (void)state;
    uint64_t wait;
    uint64_t bytes = bytes_in(100, 16 * MIB, CG_NS_PER_MS, true, &wait);
    assert_in_range(bytes, 199U * MIB, 201U * MIB);
    assert_true(wait < 126 * CG_NS_PER_MS);
}

static void what_is_saved_comes_back(void **state) {
    (void)state;
    static uint8_t file[CG_SCRUB_FILE_MAX];
    static struct cg_bad_blocks bad;
    static struct cg_bad_blocks bad_again;
    struct cg_scrub_record record = {
        .running = true,
        .request = 3,
        .queued = 4,
        .completed = 2,
        .position = {UINT64_C(1) << 32 | 7, 99, 4095},
        .started_s = 1700000000,
        .completed_s = 1600000000,
        .checked = 11,
        .skipped = 12,
        .age_s = 14,
        .omitting = 15,
        .omitted = 16,
    };
    for (uint32_t i = 0; i < CG_BAD_BLOCKS_MAX + 3; i++) {
        struct cg_bad_block block = {.group = 1, .chunk_id = i / 4, .file_id = 8, .block = i % 4};
        int result = cg_bad_blocks_add(&bad, &block);
        assert_int_equal(i < CG_BAD_BLOCKS_MAX ? 0 : -ENOSPC, result);
    }
    for (uint32_t i = 0; i <= CG_DIFFERENCES_MAX; i++) {
        assert_int_equal(i < CG_DIFFERENCES_MAX, cg_differences_suspect(&differences, 1, i, 8));
    }
    differences.item[7] = (struct cg_difference){1, 7, 8, 4095, 4096, true, false};
    differences.item[8] = (struct cg_difference){1, 8, 8, 0, 1, false, true};
    differences.full = true;
    size_t length = cg_scrub_encode(&record, &bad, &differences, file);
    assert_in_range(length, 1, CG_SCRUB_FILE_MAX);
    struct cg_scrub_record again = {0};
    assert_int_equal(0, cg_scrub_decode(file, length, &again, &bad_again, &differences_again));
    assert_memory_equal(&record, &again, sizeof(record));
    assert_int_equal(bad.count, bad_again.count);
    assert_true(bad_again.full);
    assert_int_equal(CG_BAD_BLOCKS_MAX, bad_again.found);
    assert_memory_equal(bad.item, bad_again.item, sizeof(bad.item));
    assert_int_equal(CG_DIFFERENCES_MAX, differences_again.count);
    assert_true(differences_again.full && !differences_again.incomplete);
    for (uint32_t i = 0; i < CG_DIFFERENCES_MAX; i++) {
        assert_memory_equal(&differences.item[i], &differences_again.item[i],
                            offsetof(struct cg_difference, majority) + 1);
    }
    differences = (struct cg_differences){0};
}

static void a_comparison_is_due_after_an_upgrade(void **state) {
    (void)state;
    static uint8_t file[CG_SCRUB_FILE_MAX];
    static struct cg_bad_blocks bad;
    struct cg_scrub_record record = {.started_s = 1};
    cg_bad_blocks_add(&bad, &(struct cg_bad_block){.group = 1, .chunk_id = 2, .block = 3});
    size_t length = cg_scrub_encode(&record, &bad, &differences, file) - 32;
    cg_put_u32(file + 12, 0);
    cg_seal(file, length, cg_get_u64(file), 2);
    assert_int_equal(0, cg_scrub_decode(file, length, &record, &bad, &differences_again));
    assert_true(bad.count == 1 && differences_again.count == 0 && differences_again.incomplete);
    assert_int_equal(CG_SCRUB_REST, decide(&record, MIB).step);
}

static void a_new_pass_begins_after_an_upgrade(void **state) {
    (void)state;
    static uint8_t file[CG_SCRUB_FILE_MAX];
    static struct cg_bad_blocks bad;
    cg_bad_blocks_add(&bad, &(struct cg_bad_block){.group = 1, .chunk_id = 2, .block = 3});
    for (unsigned i = 0; i < 3; i++) {
        struct cg_scrub_record record = {
            .running = i > 0, .request = i == 2 ? 5 : 0, .position = {1, 2, 3}, .started_s = 1};
        size_t length = cg_scrub_encode(&record, &bad, &differences, file) - 32;
        cg_put_u32(file + 12, 0);
        cg_seal(file, length, cg_get_u64(file), 1);
        assert_int_equal(0, cg_scrub_decode(file, length, &record, &bad, &differences_again));
        assert_int_equal(1, bad.count);
        // The pass stays due if the chunkserver stops before it begins.
        length = cg_scrub_encode(&record, &bad, &differences, file);
        assert_int_equal(0, cg_scrub_decode(file, length, &record, &bad, &differences_again));
        assert_int_equal(CG_SCRUB_BEGIN, decide(&record, MIB).step);
        cg_scrub_begin(&record, 2);
        assert_int_equal(i == 2 ? 5 : 0, record.request);
        cg_scrub_complete(&record, 3);
        assert_int_equal(CG_SCRUB_REST, decide(&record, MIB).step);
    }
}

static void a_damaged_file_changes_nothing(void **state) {
    (void)state;
    static uint8_t file[CG_SCRUB_FILE_MAX];
    static struct cg_bad_blocks bad;
    struct cg_scrub_record record = {.running = true, .request = 3};
    struct cg_bad_block block = {.group = 1, .chunk_id = 2, .block = 3};
    cg_bad_blocks_add(&bad, &block);
    size_t length = cg_scrub_encode(&record, &bad, &differences, file);
    struct cg_scrub_record found = {.request = 42};
    static struct cg_bad_blocks found_bad;
    for (size_t cut = 0; cut < length; cut++) {
        assert_int_equal(-EBADMSG,
                         cg_scrub_decode(file, cut, &found, &found_bad, &differences_again));
    }
    for (size_t i = 0; i < length * 8; i++) {
        file[i / 8] ^= (uint8_t)(1U << i % 8);
        assert_int_equal(-EBADMSG,
                         cg_scrub_decode(file, length, &found, &found_bad, &differences_again));
        file[i / 8] ^= (uint8_t)(1U << i % 8);
    }
    assert_int_equal(42, found.request);
    assert_int_equal(0, found_bad.count);
}

static void bad_blocks_are_known_once_and_cleared_by_range(void **state) {
    (void)state;
    static struct cg_bad_blocks bad;
    for (uint32_t i = 0; i < 10; i++) {
        struct cg_bad_block block = {.group = 1, .chunk_id = 1 + i / 5, .block = i};
        assert_int_equal(0, cg_bad_blocks_add(&bad, &block));
        assert_int_equal(-EEXIST, cg_bad_blocks_add(&bad, &block));
    }
    struct cg_bad_block slot = {.group = 1, .chunk_id = 1, .block = CG_BAD_SLOT(0)};
    assert_int_equal(0, cg_bad_blocks_add(&bad, &slot));
    uint64_t change = bad.change;
    assert_int_equal(0, cg_bad_blocks_clear(&bad, 2, 1, 0, 100));
    assert_int_equal(0, cg_bad_blocks_clear(&bad, 1, 1, 5, 4096));
    assert_true(change == bad.change);
    assert_int_equal(2, cg_bad_blocks_clear(&bad, 1, 1, 3, 2));
    assert_true(change != bad.change);
    assert_int_equal(9, bad.count);
    bad.round++;
    for (uint32_t i = 0; i < 9; i++) {
        assert_non_null(cg_bad_blocks_unseen(&bad));
    }
    assert_null(cg_bad_blocks_unseen(&bad));
    assert_int_equal(4, cg_bad_blocks_clear_chunk(&bad, 1, 1));
    assert_int_equal(5, bad.count);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_pass_begins_when_the_period_is_over),
        cmocka_unit_test(the_period_goes_on_after_a_restart),
        cmocka_unit_test(a_rate_of_zero_is_off),
        cmocka_unit_test(a_request_begins_a_pass_at_once),
        cmocka_unit_test(a_pass_that_was_due_makes_way_for_a_request),
        cmocka_unit_test(a_pass_that_serves_a_request_is_finished_before_the_next),
        cmocka_unit_test(the_rate_is_kept),
        cmocka_unit_test(a_slow_disk_has_half_of_its_time_for_others),
        cmocka_unit_test(under_load_it_goes_on_at_an_eighth),
        cmocka_unit_test(what_is_saved_comes_back),
        cmocka_unit_test(a_comparison_is_due_after_an_upgrade),
        cmocka_unit_test(a_new_pass_begins_after_an_upgrade),
        cmocka_unit_test(a_damaged_file_changes_nothing),
        cmocka_unit_test(bad_blocks_are_known_once_and_cleared_by_range),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
