// SPDX-License-Identifier: GPL-2.0-only
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/scsi/mode_pages.h"
#include "frontends/tgt/scsi/space.h"

static uint8_t data[MODE_DATA_MAX];

// The length of the page, or 0 if the command is refused.
static uint32_t log_page(const struct pool_space *space, uint8_t page, uint8_t first) {
    const uint8_t cdb[10] = {0x4d, 0, page, 0, 0, 0, first, 0, 0xff, 0};
    uint32_t length = 0;
    return space_log_sense(space, cdb, data, &length).status == SAM_GOOD ? length : 0;
}

static void provisioning_page_counts_whole_mebibytes(void **state) {
    (void)state;
    struct pool_space space = {0};
    assert_true(space_update(&space, "ok:3145727:18446744073709551615"));
    const uint8_t header[] = {0x8c, 0, 0, 24};
    const uint8_t available[] = {0, 1, 3, 8, 0, 0, 0, 2, 2, 0, 0, 0};
    const uint8_t used[] = {0, 2, 3, 8, 0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0};
    for (unsigned control = 0; control < 4; control++) {
        assert_int_equal(log_page(&space, (uint8_t)(control << 6 | 0x0c), 0), 28);
        assert_memory_equal(data, header, 4);
        assert_memory_equal(data + 4, available, 12);
        assert_memory_equal(data + 16, used, 12);
    }
    assert_int_equal(log_page(&space, 0x0c, 2), 16);
    assert_memory_equal(data + 4, used, 12);
    assert_int_equal(512 << space_threshold_exponent(512), 1 << 20);
    assert_int_equal(4096 << space_threshold_exponent(4096), 1 << 20);
}

static void unknown_space_drops_the_figures_and_keeps_the_level(void **state) {
    (void)state;
    struct pool_space space = {0};
    assert_true(space_update(&space, "low:1:2") && space_update(&space, "unknown") && space.low);
    assert_int_equal(log_page(&space, 0x0c, 0), 4);
    assert_int_equal(cdb_get16(data + 2), 0);
    assert_true(space_update(&space, "ok") && space_update(&space, "unknown") && !space.low);
}

static void invalid_reports_change_nothing(void **state) {
    (void)state;
    const char *const texts[] = {
        "", "okay", "ok:", "ok:1", "ok:1:", "ok:-1:2", "ok:1:2:3", "ok:1:18446744073709551616",
    };
    struct pool_space space = {.low = true, .free_bytes = 7};
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++) {
        assert_false(space_update(&space, texts[i]));
        assert_true(space.low && space.free_bytes == 7);
    }
}

static void only_listed_log_pages_exist(void **state) {
    (void)state;
    const struct pool_space space = {0};
    assert_int_equal(log_page(&space, 0, 0), 6);
    assert_memory_equal(data, "\0\0\0\2\0\x0c", 6);
    assert_int_equal(log_page(NULL, 0, 0), 5);
    assert_int_equal(log_page(NULL, 0x0c, 0), 0);
    const uint8_t refused[][10] = {
        {0x4d, 0, 0x0d},    {0x4d, 1, 0x0c},          {0x4d, 2, 0x0c},
        {0x4d, 0, 0x0c, 1}, {0x4d, 0, 0x0c, [6] = 3}, {0x4d, 0, 0, [6] = 1},
    };
    for (size_t i = 0; i < sizeof(refused) / sizeof(refused[0]); i++) {
        uint32_t length = 0;
        assert_int_equal(space_log_sense(&space, refused[i], data, &length).code,
                         ASC_INVALID_FIELD_IN_CDB);
    }
}

static void only_thin_units_have_threshold_mode_parameters(void **state) {
    (void)state;
    const uint8_t recovery[6] = {0x1a, 0x08, 0x01, 0, 0xff, 0};
    const uint8_t provisioning[6] = {0x1a, 0x08, 0x1c, 2, 0xff, 0};
    const uint8_t select[6] = {0x15, 0x10, 0, 0, 20, 0};
    const uint8_t list[20] = {0, 0, 0, 0, 0x5c, 2, 0, 12};
    for (int thin = 0; thin < 2; thin++) {
        const struct mode_state unit = {.block_size = 512, .thin = thin};
        uint8_t expected = thin ? SAM_GOOD : SAM_CHECK_CONDITION;
        uint32_t length = 0;
        bool protect = false;
        mode_sense(&unit, recovery, data, &length);
        assert_int_equal(data[4 + 7], thin ? 0x80 : 0);
        assert_int_equal(mode_select(&unit, select, list, sizeof(list), &protect).status, expected);
        assert_int_equal(mode_sense(&unit, provisioning, data, &length).status, expected);
    }
    assert_memory_equal(data + 4, list + 4, 16);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(provisioning_page_counts_whole_mebibytes),
        cmocka_unit_test(unknown_space_drops_the_figures_and_keeps_the_level),
        cmocka_unit_test(invalid_reports_change_nothing),
        cmocka_unit_test(only_listed_log_pages_exist),
        cmocka_unit_test(only_thin_units_have_threshold_mode_parameters),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
