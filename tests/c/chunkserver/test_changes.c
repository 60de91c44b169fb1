// SPDX-License-Identifier: BSD-3-Clause
//
// The record of changes, against a list of all entries.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "chunkserver/copyset/changes.h"

#define ENTRIES 20000U
#define IDS     150U

static void record(struct cg_changes *changes, uint64_t id, uint32_t first, uint32_t count) {
    cg_changes_advance(changes, changes->last + 1);
    cg_changes_note(changes, id, first, count);
}

struct entry {
    uint64_t id;
    uint32_t first, count;
};

static void compare(const struct cg_changes *changes, const struct entry *entry, uint64_t origin,
                    uint64_t since) {
    static uint8_t expected[IDS][CG_BLOCKMAP_BYTES];
    memset(expected, 0, sizeof(expected));
    for (uint64_t index = since + 1; index <= changes->cut; index++) {
        const struct entry *one = &entry[index - origin - 1];
        cg_blockmap_set(expected[one->id], one->first, one->count);
    }
    uint32_t touched = 0;
    for (uint64_t id = 0; id < IDS; id++) {
        uint8_t got[CG_BLOCKMAP_BYTES];
        assert_true(cg_changes_of_chunk(changes, id, since, got));
        assert_memory_equal(got, expected[id], sizeof(got));
        touched += cg_blockmap_any(got, 0, CG_BLOCKMAP_BLOCKS);
    }
    uint64_t ids[IDS];
    assert_int_equal(cg_changes_chunks(changes, since, ids), touched);
    for (uint32_t i = 0; i < touched; i++) {
        assert_true(cg_blockmap_any(expected[ids[i]], 0, CG_BLOCKMAP_BLOCKS));
    }
}

static void queries_give_exactly_the_changed_blocks(void **state) {
    (void)state;
    static struct entry entry[ENTRIES];
    const uint64_t origin = UINT32_MAX - ENTRIES / 2; // the low bits of the indexes wrap
    unsigned seed = 1;
    struct cg_changes changes = {0};
    cg_changes_cut(&changes, origin);
    for (uint32_t i = 0; i < ENTRIES; i++) {
        entry[i].id = (uint64_t)rand_r(&seed) % (i % 2 == 0 ? 3 : IDS);
        entry[i].first = (uint32_t)rand_r(&seed) % 200;
        entry[i].count = 1 + (uint32_t)rand_r(&seed) % 8;
        record(&changes, entry[i].id, entry[i].first, entry[i].count);
        if (i % 700 == 0) {
            cg_changes_cut(&changes, changes.last);
        }
        if (i % 4500 == 4499) {
            cg_changes_forget(&changes, changes.last - 3000);
        }
        if (i % 100 == 99) {
            uint64_t span = changes.cut - changes.floor + 1;
            compare(&changes, entry, origin, changes.floor + (uint64_t)rand_r(&seed) % span);
        }
    }
    cg_changes_forget(&changes, UINT64_MAX);
    assert_int_equal(changes.bytes, 0);
}

static void nothing_is_known_before_a_gap_or_the_floor(void **state) {
    (void)state;
    uint8_t blocks[CG_BLOCKMAP_BYTES];
    struct cg_changes changes = {0};
    for (unsigned i = 0; i < 10; i++) {
        record(&changes, 1, i, 1);
    }
    cg_changes_forget(&changes, 4);
    assert_false(cg_changes_of_chunk(&changes, 1, 3, blocks));
    assert_true(cg_changes_of_chunk(&changes, 1, 4, blocks));
    cg_changes_advance(&changes, 20);
    assert_false(cg_changes_of_chunk(&changes, 2, 18, blocks));
    cg_changes_cut(&changes, 30);
    assert_false(cg_changes_of_chunk(&changes, 2, 29, blocks));
    changes.off = true;
    record(&changes, 1, 0, 1);
    assert_false(cg_changes_of_chunk(&changes, 1, 30, blocks));
    assert_int_equal(changes.bytes, 0);
}

static void memory_grows_with_the_blocks_and_not_with_the_writes(void **state) {
    (void)state;
    struct cg_changes changes = {0};
    for (uint32_t i = 0; i < 100 * CG_BLOCKMAP_BLOCKS; i++) {
        record(&changes, 7, i * 1237 % CG_BLOCKMAP_BLOCKS, 1);
    }
    assert_true(changes.bytes < 13 * CG_BLOCKMAP_BLOCKS);
    cg_changes_forget(&changes, changes.last - 10);
    assert_true(changes.bytes < 1024);
    cg_changes_forget(&changes, UINT64_MAX);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(queries_give_exactly_the_changed_blocks),
        cmocka_unit_test(nothing_is_known_before_a_gap_or_the_floor),
        cmocka_unit_test(memory_grows_with_the_blocks_and_not_with_the_writes),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
