// SPDX-License-Identifier: BSD-3-Clause
//
// When a scrub completes, every chunk of a sole replica has its parity on the medium, or the pass
// reports it as omitted.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "simstore.h"

#define CHUNKS    40U
#define TURNS_MAX 2000000U

// The chunks 1 to CHUNKS, as an earlier release leaves them. The store is closed afterwards.
static void create_without_parity(struct simstore *s, uint64_t seed) {
    simstore_create(s, seed);
    assert_int_equal(0, simstore_open(s));
    for (uint64_t chunk = 1; chunk <= CHUNKS; chunk++) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, chunk, 0, 1, (uint8_t)chunk));
    }
    assert_true(simstore_checkpoint(s));
    simstore_close(s);
    for (uint64_t chunk = 1; chunk <= CHUNKS; chunk++) {
        simstore_downgrade_slot(s, chunk, 0);
    }
    s->options.chunks_max = 64;
    s->options.scrub_rate = 1U << 30;
    s->options.scrub_period_s = 604800;
}

static uint32_t count_unprotected(struct simstore *s) {
    uint32_t count = 0;
    for (uint64_t chunk = 1; chunk <= CHUNKS; chunk++) {
        char path[CG_CHUNK_PATH_MAX];
        uint64_t length;
        simstore_path(chunk, path);
        const uint8_t *file = simdisk_bytes(s->sim, path, &length);
        struct cg_chunk_header header[2];
        bool valid[2];
        for (unsigned i = 0; i < 2; i++) {
            valid[i] = cg_chunk_slot_decode(file + i * CG_CHUNK_SLOT_STRIDE, &header[i]) ==
                       CG_CHUNK_SLOT_VALID;
        }
        bool second = valid[1] && (!valid[0] || header[1].sequence > header[0].sequence);
        count += !cg_chunk_slot_is_protected(file + second * CG_CHUNK_SLOT_STRIDE);
    }
    return count;
}

static struct cg_scrub_stats stats_of(const struct simstore *s) {
    struct cg_scrub_stats stats;
    cg_scrub_stats(s->store, &stats);
    return stats;
}

// Returns the number of omitted chunks.
static uint32_t scrub(struct simstore *s, uint64_t request) {
    assert_int_equal(0, cg_store_scrub(s->store, request));
    for (unsigned turns = 0; stats_of(s).completed != request; turns++) {
        assert_true(turns < TURNS_MAX);
        simstore_turn(s);
    }
    return stats_of(s).omitted;
}

static void a_pass_protects_every_chunk_under_writes_and_crashes(void **state) {
    (void)state;
    for (uint64_t seed = 0; seed < 24; seed++) {
        struct simstore s;
        create_without_parity(&s, seed);
        bool writes = seed & 1, crashes = seed & 2;
        s.options.scrub_rate = crashes ? 64U << 10 : 1U << 30; // slow passes save their progress
        assert_int_equal(0, simstore_open(&s));
        for (unsigned turns = 0, left = 6; stats_of(&s).completed == 0; turns++) {
            assert_true(turns < TURNS_MAX);
            assert_int_equal(0, cg_store_scrub(s.store, 1)); // as each heartbeat repeats it
            simstore_run(&s, 5);
            uint64_t random = simdisk_random(s.sim);
            if (writes && random % 64 == 0) {
                simstore_mutate_patiently(&s, CG_MUTATE_WRITE, 1 + random / 64 % CHUNKS, 1, 1, 7);
            } else if (crashes && left > 0 && random % 1500 == 1) {
                left--;
                assert_int_equal(0, simstore_restart(&s));
            }
        }
        assert_int_equal(0, stats_of(&s).omitted);
        simdisk_crash(s.sim, SIMDISK_DROP_ALL);
        assert_int_equal(0, count_unprotected(&s));
        assert_int_equal(0, simstore_open(&s));
        for (uint64_t chunk = 1; chunk <= CHUNKS; chunk++) {
            simstore_expect(&s, chunk, 0, (int)chunk);
        }
        simstore_destroy(&s);
    }
}

static void chunks_are_omitted_until_the_disk_has_room(void **state) {
    (void)state;
    struct simstore s;
    create_without_parity(&s, 1);
    uint64_t wal_bytes = s.options.wal_bytes;
    s.options.wal_bytes = UINT64_C(1) << 20 << 30;
    assert_int_equal(0, simstore_open(&s));
    assert_int_equal(CHUNKS, scrub(&s, 1));
    simstore_close(&s);
    s.options.wal_bytes = wal_bytes;
    assert_int_equal(0, simstore_open(&s));
    assert_int_equal(CHUNKS, stats_of(&s).omitted);
    assert_int_equal(0, scrub(&s, 2));
    assert_int_equal(0, count_unprotected(&s));
    simstore_destroy(&s);
}

static void a_chunk_is_omitted_if_it_cannot_be_opened(void **state) {
    (void)state;
    struct simstore s;
    create_without_parity(&s, 1);
    simdisk_refuse(s.sim, "chunks/1-1/chunk_2");
    assert_int_equal(0, simstore_open(&s));
    assert_int_equal(1, scrub(&s, 1));
    assert_int_equal(1, count_unprotected(&s));
    simdisk_refuse(s.sim, NULL);
    simstore_destroy(&s);
}

static void a_copyset_is_omitted_if_its_log_cannot_be_replayed(void **state) {
    (void)state;
    struct simstore s;
    create_without_parity(&s, 1);
    s.options.scrub_rate = 0;
    assert_int_equal(0, simstore_open(&s));
    simstore_mutate_patiently(&s, CG_MUTATE_WRITE, 2, 1, 1, 7);
    simdisk_kill(s.sim);
    simdisk_refuse(s.sim, "chunks/1-1/chunk_2");
    s.options.scrub_rate = 1U << 30;
    assert_int_equal(0, simstore_open(&s));
    uint32_t omitted = scrub(&s, 1);
    assert_in_range(omitted, CHUNKS / 2, CHUNKS); // the entry may hold up the other copyset too
    assert_true(count_unprotected(&s) <= omitted);
    simdisk_refuse(s.sim, NULL);
    simstore_expect(&s, 2, 1, 7);
    assert_int_equal(0, scrub(&s, 2));
    simstore_destroy(&s);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_pass_protects_every_chunk_under_writes_and_crashes),
        cmocka_unit_test(chunks_are_omitted_until_the_disk_has_room),
        cmocka_unit_test(a_chunk_is_omitted_if_it_cannot_be_opened),
        cmocka_unit_test(a_copyset_is_omitted_if_its_log_cannot_be_replayed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
