// SPDX-License-Identifier: BSD-3-Clause
//
// The record of changes, against a list of all entries.
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "chunkserver/copyset/changes.h"

#define ENTRIES 20000U
#define IDS     150U
#define BLOCKS  208U

struct entry {
    uint64_t id;
    uint32_t first, count; // 0 blocks: a prune
    uint32_t sn;           // kept, or the prune's
};

static void note(struct cg_changes *changes, struct entry entry) {
    cg_changes_advance(changes, changes->last + 1);
    if (entry.count > 0) {
        cg_changes_note(changes, entry.id, entry.first, entry.count, entry.sn);
    } else {
        cg_changes_note_prune(changes, entry.id, entry.sn, (const uint8_t *)&entry.sn, 1);
    }
}

static void record(struct cg_changes *changes, uint64_t id, uint32_t first, uint32_t count) {
    note(changes, (struct entry){id, first, count, 0});
}

static bool is_known(const struct cg_changes *changes, uint64_t id, uint64_t since) {
    uint32_t kept;
    return cg_changes_of_chunk(changes, id, since, 0, 1, &kept);
}

static void compare(const struct cg_changes *changes, const struct entry *entry, uint64_t origin,
                    uint64_t since) {
    static uint32_t expected[IDS][BLOCKS];
    uint32_t pruned[IDS] = {0};
    bool listed[IDS] = {false};
    memset(expected, 0xff, sizeof(expected));
    for (uint64_t index = since + 1; index <= changes->last; index++) {
        const struct entry *one = &entry[index - origin - 1];
        pruned[one->id] = one->count == 0 ? one->sn : pruned[one->id];
        listed[one->id] |= one->count == 0 || index <= changes->cut;
        for (uint32_t i = 0; index <= changes->cut && i < one->count; i++) {
            uint32_t *kept = &expected[one->id][one->first + i];
            *kept = one->sn < *kept ? one->sn : *kept;
        }
    }
    uint32_t touched = 0;
    for (uint64_t id = 0; id < IDS; id++) {
        uint32_t got[BLOCKS];
        assert_true(cg_changes_of_chunk(changes, id, since, 0, 100, got));
        assert_true(cg_changes_of_chunk(changes, id, since, 100, BLOCKS - 100, got + 100));
        assert_memory_equal(got, expected[id], sizeof(got));
        const struct cg_changes_prune *prune = cg_changes_prune_of(changes, id, since);
        assert_int_equal(prune != NULL ? prune->sn : 0, pruned[id]);
        assert_true(prune == NULL || memcmp(prune->snapshots, &pruned[id], 4) == 0);
        touched += listed[id];
    }
    uint64_t ids[IDS];
    assert_int_equal(cg_changes_chunks(changes, since, ids), touched);
    for (uint32_t i = 0; i < touched; i++) {
        assert_true(listed[ids[i]]);
    }
}

// No shorter part of the bytes is accepted.
static void save_and_load(struct cg_changes *changes, unsigned *seed) {
    size_t length = cg_changes_size(changes, 0);
    uint8_t *bytes = malloc(length);
    assert_int_equal(cg_changes_encode(changes, 0, bytes), length);
    uint64_t blocks = changes->blocks;
    for (unsigned i = 0; i < 20; i++) {
        struct cg_changes part = {0};
        assert_int_equal(cg_changes_decode(&part, bytes, (size_t)rand_r(seed) % length), -EBADMSG);
        assert_true(part.bytes == 0 && part.floor == part.last);
    }
    cg_changes_forget(changes, UINT64_MAX);
    *changes = (struct cg_changes){0};
    assert_int_equal(cg_changes_decode(changes, bytes, length), 0);
    assert_int_equal(changes->blocks, blocks);
    free(bytes);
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
        entry[i].count = (uint32_t)rand_r(&seed) % 9;
        entry[i].sn = entry[i].count == 0 ? 1 + i / 90 : i / 300 % 5;
        note(&changes, entry[i]);
        if (i % 2100 == 0) {
            save_and_load(&changes, &seed);
        }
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

static void append_part(struct cg_changes *to, struct cg_changes *from, uint64_t since) {
    size_t length = cg_changes_size(from, since);
    uint8_t *bytes = malloc(length);
    assert_int_equal(cg_changes_encode(from, since, bytes), length);
    assert_int_equal(cg_changes_decode(to, bytes, length), 0);
    free(bytes);
}

static void parts_add_up_to_the_record_unless_one_is_missing(void **state) {
    (void)state;
    static struct entry entry[3000];
    unsigned seed = 2;
    struct cg_changes changes = {0}, saved = {0};
    for (uint32_t i = 0; i < 3000; i++) {
        entry[i] = (struct entry){.id = (uint64_t)rand_r(&seed) % 20};
        entry[i].first = (uint32_t)rand_r(&seed) % 50;
        entry[i].count = (uint32_t)rand_r(&seed) % 9;
        entry[i].sn = 1 + i / 400;
        note(&changes, entry[i]);
        cg_changes_note_term(&changes, (struct cg_term_end){changes.last, 2 + i / 70 * 2});
        if (i % 100 == 99) {
            append_part(&saved, &changes, saved.last);
        }
    }
    cg_changes_cut(&saved, saved.last);
    for (uint64_t since = 0; since < 3000; since += 230) {
        compare(&saved, entry, 0, since);
    }
    assert_int_equal(cg_changes_term_end(&saved, 61).index, 30 * 70);
    assert_int_equal(cg_changes_term_end(&saved, 2).index, 0); // it is too long ago
    record(&changes, 1, 0, 1);
    record(&changes, 1, 1, 1);
    append_part(&saved, &changes, 3001);
    assert_false(is_known(&saved, 1, 3000));
    cg_changes_forget(&changes, UINT64_MAX);
    cg_changes_forget(&saved, UINT64_MAX);
}

// The first write is dropped, because the later ones cover it.
static void a_rewound_record_misses_no_change(void **state) {
    (void)state;
    struct cg_changes changes = {0};
    for (uint64_t term = 1; term <= 20; term++) {
        record(&changes, 1, 5, 1);
        cg_changes_note_term(&changes, (struct cg_term_end){changes.last, term});
    }
    cg_changes_rewind(&changes, (struct cg_term_end){1, 1});
    cg_changes_cut(&changes, 1);
    uint32_t kept;
    assert_true(cg_changes_of_chunk(&changes, 1, 0, 5, 1, &kept) && kept == 0);
    assert_int_equal(cg_changes_term_end(&changes, 20).index, 1);
    cg_changes_forget(&changes, UINT64_MAX);
}

static void nothing_is_known_before_a_gap_or_the_floor(void **state) {
    (void)state;
    struct cg_changes changes = {0};
    for (unsigned i = 0; i < 10; i++) {
        record(&changes, 1, i, 1);
    }
    cg_changes_forget(&changes, 4);
    assert_false(is_known(&changes, 1, 3));
    assert_true(is_known(&changes, 1, 4));
    cg_changes_advance(&changes, 20);
    assert_false(is_known(&changes, 2, 18));
    cg_changes_cut(&changes, 30);
    assert_false(is_known(&changes, 2, 29));
    changes.off = true;
    record(&changes, 1, 0, 1);
    assert_false(is_known(&changes, 1, 30));
    assert_int_equal(changes.bytes, 0);
}

static void memory_grows_with_the_blocks_and_not_with_the_writes(void **state) {
    (void)state;
    struct cg_changes changes = {0};
    for (uint32_t i = 0; i < 100 * CG_BLOCKMAP_BLOCKS; i++) {
        record(&changes, 7, i * 1237 % CG_BLOCKMAP_BLOCKS, 1);
    }
    assert_true(changes.bytes < 19 * CG_BLOCKMAP_BLOCKS);
    cg_changes_forget(&changes, changes.last - 10);
    assert_true(changes.bytes < 1024);
    cg_changes_forget(&changes, UINT64_MAX);
}

static void chunks_share_a_prune_and_keep_their_highest(void **state) {
    (void)state;
    static const uint8_t snapshots[800];
    struct cg_changes changes = {0};
    for (uint64_t id = 0; id < 1000; id++) {
        cg_changes_advance(&changes, changes.last + 1);
        cg_changes_note_prune(&changes, id, 300, snapshots, 200);
    }
    assert_true(changes.bytes < 1000 * 200);
    note(&changes, (struct entry){.id = 5, .sn = 299});
    cg_changes_forget(&changes, 1000);
    assert_int_equal(cg_changes_prune_of(&changes, 5, 1000)->sn, 300);
    assert_null(cg_changes_prune_of(&changes, 999, 1000));
    cg_changes_forget(&changes, UINT64_MAX);
    assert_int_equal(changes.bytes, 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(queries_give_exactly_the_changed_blocks),
        cmocka_unit_test(parts_add_up_to_the_record_unless_one_is_missing),
        cmocka_unit_test(a_rewound_record_misses_no_change),
        cmocka_unit_test(nothing_is_known_before_a_gap_or_the_floor),
        cmocka_unit_test(chunks_share_a_prune_and_keep_their_highest),
        cmocka_unit_test(memory_grows_with_the_blocks_and_not_with_the_writes),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
