// SPDX-License-Identifier: GPL-2.0-only
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/scsi/copy_list.h"
#include "frontends/tgt/scsi/copy_results.h"

#define SIZE (1ULL << 30)

// A unit's designator is its index in every byte.
enum { SMALL, LARGE, UNKNOWN };
static uint32_t block_sizes[] = {[SMALL] = 512, [LARGE] = 4096};

static uint8_t data[2048];
static uint32_t length;
static struct copy_list list;

static bool find(void *context, const uint8_t naa[16], struct copy_device *out) {
    (void)context;
    if (naa[15] >= UNKNOWN) {
        return false;
    }
    *out = (struct copy_device){&block_sizes[naa[15]], block_sizes[naa[15]], SIZE};
    return true;
}

static uint8_t *add_device(unsigned unit) {
    uint8_t *at = data + length;
    memcpy(at, "\xe4\0\0\0\x01\x03\0\x10", 8);
    memset(at + 8, (int)unit, 16);
    length += 32;
    cdb_put16(data + 2, cdb_get16(data + 2) + 32);
    return at;
}

static void begin(unsigned first, unsigned second) {
    memset(data, 0, sizeof(data));
    length = 16;
    add_device(first);
    add_device(second);
}

// From the first device to the second.
static uint8_t *add_segment(uint8_t type, uint64_t from, uint64_t to, uint32_t count) {
    uint8_t *at = data + length;
    uint16_t size = type == COPY_BLOCKS ? 28 : 32;
    at[0] = type;
    cdb_put16(at + 2, size - 4);
    cdb_put16(at + 6, 1);
    cdb_put32(at + 8, count);
    cdb_put64(at + 12, from);
    cdb_put64(at + 20, to);
    length += size;
    cdb_put32(data + 8, cdb_get32(data + 8) + size);
    return at;
}

// Returns the sense key and code, or 0 for GOOD. Sanitizers see any access beyond the list.
static unsigned parse(void) {
    uint8_t *exact = malloc(length > 0 ? length : 1);
    memcpy(exact, data, length);
    struct bs_status status = copy_list_parse(exact, length, find, NULL, &list);
    free(exact);
    return (unsigned)status.key << 16 | status.code;
}

static void blocks_are_counted_on_the_side_that_dc_names(void **state) {
    (void)state;
    begin(SMALL, LARGE);
    add_segment(COPY_BLOCKS, 3, 5, 16);
    add_segment(COPY_BLOCKS, 3, 5, 16)[1] = 0x02;
    assert_int_equal(parse(), 0);
    assert_int_equal(list.segment_count, 2);
    assert_int_equal(list.segments[0].offset[COPY_SOURCE], 3 * 512);
    assert_int_equal(list.segments[0].offset[COPY_DESTINATION], 5 * 4096);
    assert_int_equal(list.segments[0].length, 16 * 512);
    assert_int_equal(list.segments[1].length, 16 * 4096);
    add_segment(COPY_BLOCKS, 3, 5, 15);
    assert_int_equal(parse(), 0x0a260a);
}

static void byte_offsets_lie_within_a_block(void **state) {
    (void)state;
    begin(SMALL, LARGE);
    uint8_t *segment = add_segment(COPY_BYTES, 1, 2, 1000);
    cdb_put16(segment + 28, 511);
    cdb_put16(segment + 30, 4095);
    assert_int_equal(parse(), 0);
    assert_int_equal(list.segments[0].offset[COPY_SOURCE], 1023);
    assert_int_equal(list.segments[0].offset[COPY_DESTINATION], 3 * 4096 - 1);
    assert_int_equal(list.segments[0].length, 1000);
    cdb_put16(segment + 28, 512);
    assert_int_equal(parse(), 0x052600);
}

static void ranges_beyond_a_device_are_refused(void **state) {
    (void)state;
    const uint64_t last = SIZE / 512 - 8;
    const uint64_t bad[] = {last + 1, last + 8, 1ULL << 55, UINT64_MAX}; // 2^55 blocks wrap to 0
    for (unsigned i = 0; i < sizeof(bad) / sizeof(bad[0]); i++) {
        begin(SMALL, LARGE);
        add_segment(COPY_BLOCKS, bad[i], 0, 8);
        assert_int_equal(parse(), 0x0a0000);
        begin(LARGE, SMALL);
        add_segment(COPY_BLOCKS, 0, bad[i], 1);
        assert_int_equal(parse(), 0x0a0000);
    }
    begin(SMALL, LARGE);
    add_segment(COPY_BLOCKS, last, last / 8, 8);
    assert_int_equal(parse(), 0);
}

static void truncated_lists_are_refused(void **state) {
    (void)state;
    begin(SMALL, LARGE);
    add_segment(COPY_BLOCKS, 0, 0, 8);
    while (--length > 0) {
        assert_int_equal(parse(), 0x051a00);
    }
    assert_int_equal(parse(), 0);
    assert_int_equal(list.segment_count, 0);
    for (uint32_t cut = 1; cut < 32; cut++) {
        begin(SMALL, LARGE);
        add_segment(COPY_BYTES, 0, 0, 8);
        cdb_put32(data + 8, cut);
        assert_int_equal(parse(), 0x051a00);
    }
    cdb_put32(data + 8, UINT32_MAX - 63); // wraps with the length of the devices
    assert_int_equal(parse(), 0x051a00);
}

static void limits_are_enforced(void **state) {
    (void)state;
    begin(SMALL, LARGE);
    add_device(SMALL);
    assert_int_equal(parse(), 0x052606);
    begin(SMALL, LARGE);
    for (unsigned i = 0; i < COPY_SEGMENTS_MAX; i++) {
        add_segment(COPY_BYTES, 0, 0, COPY_SEGMENT_BYTES);
    }
    assert_int_equal(parse(), 0);
    add_segment(COPY_BYTES, 0, 0, 1);
    assert_int_equal(parse(), 0x052608);
    while (length - 16 <= COPY_LIST_MAX) {
        add_segment(COPY_BYTES, 0, 0, 1);
    }
    assert_int_equal(parse(), 0x051a00);
    begin(SMALL, LARGE);
    add_segment(COPY_BYTES, 0, 0, COPY_SEGMENT_BYTES + 1);
    assert_int_equal(parse(), 0x052600);
}

static void each_bad_field_has_its_sense_code(void **state) {
    (void)state;
    static const struct {
        unsigned at;
        uint8_t value;
        unsigned sense;
    } cases[] = {
        {15, 0x04, 0x05260b},                   // inline data
        {48, 0xe0, 0x052607},                   // a Fibre Channel name
        {49, 0x20, 0x0a0804},                   // NUL
        {49, 0x01, 0x052600},                   // a tape
        {49, 0xc0, 0},                          // LU ID TYPE is obsolete
        {52, 0x02, 0x0a0d02},                   // ASCII
        {53, 0x13, 0x0a0d02},                   // the designator of a port
        {55, 0x08, 0x0a0d02},                   // a short designator
        {71, UNKNOWN, 0x0a0d02}, {78, 0x10, 0}, // the right block length
        {78, 0x02, 0x052600},                   // a wrong one
        {80, 0x03, 0x052609},                   // stream to stream
        {83, 0x1c, 0x052600},                   // the descriptor's length
        {85, 0x02, 0x0a0804},                   // the source's index
        {86, 0xff, 0x0a0804},                   // the destination's index
    };
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        begin(SMALL, LARGE);
        add_segment(COPY_BLOCKS, 0, 0, 8);
        data[cases[i].at] = cases[i].value;
        assert_int_equal(parse(), cases[i].sense);
    }
}

static void lists_that_overwrite_their_source_are_refused(void **state) {
    (void)state;
    for (uint64_t to = 0; to <= 16; to++) {
        begin(SMALL, SMALL);
        add_segment(COPY_BLOCKS, 8, to, 8);
        assert_int_equal(parse(), to == 0 || to == 16 ? 0 : 0x052600);
    }
    begin(SMALL, SMALL);
    add_segment(COPY_BLOCKS, 0, 8, 8);
    add_segment(COPY_BLOCKS, 8, 16, 8); // reads what the first wrote
    add_segment(COPY_BLOCKS, 4, 4, 0);
    assert_int_equal(parse(), 0);
    add_segment(COPY_BLOCKS, 24, 7, 1);
    assert_int_equal(parse(), 0x052600);
}

static void damaged_lists_never_give_a_range_beyond_a_device(void **state) {
    (void)state;
    unsigned seed = 1;
    for (unsigned round = 0; round < 100000; round++) {
        begin(SMALL, LARGE);
        add_segment(COPY_BLOCKS, 0, 0, 8);
        add_segment(COPY_BYTES, SIZE / 512 - 1, 8, 512);
        for (unsigned i = 0; i < 3; i++) {
            data[(unsigned)rand_r(&seed) % length] = (uint8_t)rand_r(&seed);
        }
        unsigned count = parse() == 0 ? list.segment_count : 0;
        for (unsigned i = 0; i < count * COPY_SIDES; i++) {
            const struct copy_segment *segment = &list.segments[i / COPY_SIDES];
            assert_true(segment->device[i % COPY_SIDES] < list.device_count);
            assert_true(segment->offset[i % COPY_SIDES] <= SIZE - segment->length);
        }
    }
}

static void status_is_kept_per_nexus_and_list_until_it_is_the_oldest(void **state) {
    (void)state;
    static struct copy_results results;
    uint8_t out[COPY_REPORT_MAX];
    copy_results_put(&results, (struct copy_result){1, 7, COPY_RUNNING, 1, 0});
    copy_results_put(&results, (struct copy_result){1, 7, COPY_FAILED, 2, 0x1000});
    assert_int_equal(copy_results_status(&results, 2, 7, out), 0);
    assert_int_equal(copy_results_status(&results, 1, 0, out), 0);
    for (uint64_t nexus = 2; nexus <= COPY_RESULTS_MAX + 1; nexus++) {
        assert_int_equal(copy_results_status(&results, 1, 7, out), 12);
        assert_memory_equal(out, "\0\0\0\x08\x02\0\x02\0\0\0\x10\0", 12);
        copy_results_put(&results, (struct copy_result){nexus, 7, COPY_SUCCEEDED, 1, 0});
    }
    assert_int_equal(copy_results_status(&results, 1, 7, out), 0);
}

static void vpd_page_offers_no_rod_tokens(void **state) {
    (void)state;
    static const uint16_t types[] = {0x0001, 0x0004, 0x0008, 0x8001};
    uint8_t out[COPY_REPORT_MAX];
    uint32_t size = copy_vpd_descriptors(out);
    uint32_t at = 0;
    for (unsigned i = 0; i < sizeof(types) / sizeof(types[0]); i++) {
        assert_int_equal(cdb_get16(out + at), types[i]);
        at += 4U + cdb_get16(out + at + 2);
    }
    assert_int_equal(at, size);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(blocks_are_counted_on_the_side_that_dc_names),
        cmocka_unit_test(byte_offsets_lie_within_a_block),
        cmocka_unit_test(ranges_beyond_a_device_are_refused),
        cmocka_unit_test(truncated_lists_are_refused),
        cmocka_unit_test(limits_are_enforced),
        cmocka_unit_test(each_bad_field_has_its_sense_code),
        cmocka_unit_test(lists_that_overwrite_their_source_are_refused),
        cmocka_unit_test(damaged_lists_never_give_a_range_beyond_a_device),
        cmocka_unit_test(status_is_kept_per_nexus_and_list_until_it_is_the_oldest),
        cmocka_unit_test(vpd_page_offers_no_rod_tokens),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
