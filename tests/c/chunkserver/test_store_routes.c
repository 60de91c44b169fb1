// SPDX-License-Identifier: BSD-3-Clause
//
// How writes reach their chunk files (chunks/route.h): the rule, and what it costs on a disk.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <inttypes.h>
#include <string.h>

#include "base/clock.h"
#include "chunkserver/chunks/route.h"
#include "simstore.h"
#include "timeddisk.h"

// ---- The rule

// How a case differs from a small first overwrite in a busy store on flash.
enum {
    MEDIUM = 1 << 0,
    LARGE = 1 << 1,
    NEW_BLOCKS = 1 << 2,
    REPEATED = 1 << 3,
    SEQUENTIAL = 1 << 4,
    REPLAYED = 1 << 5,
    NO_DIRECT = 1 << 6,
    EVICTS = 1 << 7,
    READERS = 1 << 8,
    NEVER = 1 << 9,
    ALWAYS = 1 << 10,
    QUIET = 1 << 11,
    THROTTLED = 1 << 12,
    ROTATING = 1 << 13,
    ALL_CASES = 1 << 14,
};

static enum cg_route route_of(unsigned flags) {
    return cg_route_choose(&(struct cg_route_facts){
        .size = flags & LARGE    ? CG_WRITE_LARGE
                : flags & MEDIUM ? CG_WRITE_MEDIUM
                                 : CG_WRITE_SMALL,
        .overwrite = !(flags & NEW_BLOCKS),
        .repeated = flags & REPEATED,
        .sequential = flags & SEQUENTIAL,
        .replayed = flags & REPLAYED,
        .can_direct = !(flags & NO_DIRECT),
        .evicts_file = flags & EVICTS,
        .has_readers = flags & READERS,
        .backlog = flags & NEVER    ? CG_BACKLOG_NEVER
                   : flags & ALWAYS ? CG_BACKLOG_ALWAYS
                                    : CG_BACKLOG_AUTO,
        .busy = !(flags & QUIET),
        .quick_disk = !(flags & (THROTTLED | ROTATING)),
        .no_seeks = !(flags & ROTATING),
    });
}

static void each_kind_of_write_has_its_route(void **state) {
    (void)state;
    static const struct {
        unsigned flags;
        enum cg_route route;
    } cases[] = {
        {0, CG_ROUTE_DIRECT},
        {MEDIUM, CG_ROUTE_DIRECT},
        {READERS, CG_ROUTE_DIRECT},
        {REPEATED, CG_ROUTE_BACKLOG},
        {SEQUENTIAL, CG_ROUTE_BACKLOG},
        {NO_DIRECT, CG_ROUTE_BACKLOG},
        {EVICTS, CG_ROUTE_BACKLOG},
        {REPEATED | READERS, CG_ROUTE_CACHED},
        {REPEATED | MEDIUM, CG_ROUTE_CACHED},
        {SEQUENTIAL | MEDIUM, CG_ROUTE_CACHED},
        {NEW_BLOCKS, CG_ROUTE_CACHED},
        {QUIET, CG_ROUTE_CACHED},
        {THROTTLED, CG_ROUTE_CACHED},
        {ROTATING, CG_ROUTE_CACHED},
        {ROTATING | REPEATED, CG_ROUTE_CACHED},
        {REPLAYED | QUIET, CG_ROUTE_BACKLOG},
        {REPLAYED | MEDIUM | THROTTLED, CG_ROUTE_BACKLOG},
        {REPLAYED | ROTATING, CG_ROUTE_CACHED},
        {REPLAYED | READERS, CG_ROUTE_CACHED},
        {NEVER, CG_ROUTE_CACHED},
        {NEVER | REPLAYED, CG_ROUTE_CACHED},
        {ALWAYS | MEDIUM | QUIET | ROTATING, CG_ROUTE_BACKLOG},
        {LARGE | NEW_BLOCKS | QUIET | ROTATING | EVICTS | NEVER, CG_ROUTE_DIRECT},
        {LARGE | REPEATED | SEQUENTIAL | REPLAYED | ALWAYS, CG_ROUTE_DIRECT},
        {LARGE | NO_DIRECT, CG_ROUTE_CACHED},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        if (route_of(cases[i].flags) != cases[i].route) {
            fail_msg("case %zu takes route %d", i, (int)route_of(cases[i].flags));
        }
    }
}

static void no_write_gets_a_route_that_it_cannot_take(void **state) {
    (void)state;
    for (unsigned flags = 0; flags < ALL_CASES; flags++) {
        assert_false(route_of(flags) == CG_ROUTE_DIRECT && (flags & NO_DIRECT));
        assert_false(route_of(flags) == CG_ROUTE_BACKLOG && (flags & (NEW_BLOCKS | NEVER | LARGE)));
    }
}

// ---- A store under load

#define CHUNKS       16U
#define CHUNK_BLOCKS 1024U
#define BLOCKS       (CHUNKS * CHUNK_BLOCKS)
#define DEPTH        32U
#define LOAD_BLOCKS  4000U
#define OLD          0xee

struct write {
    uint32_t block, count; // 0 blocks: the slot is free
    uint8_t fill;
    bool refused; // the log was full
};

struct rig {
    struct write writes[DEPTH];
    struct simstore s;
    const struct timeddisk_counts *counts;
    uint64_t passed_ns; // of counts->busy_ns
    uint32_t next;      // block of a sequential load
    uint8_t fill[BLOCKS];
};

static struct rig rig;

struct setup {
    enum timeddisk_kind kind;
    enum cg_backlog_use backlog;
    bool busy_on_flash;
    bool refuse_direct;
    uint32_t descriptors_max;
};

static void written(void *user, const struct cg_mutation_result *result) {
    struct write *write = user;
    write->refused = result->status == CG_STATUS(OVERLOAD);
    if (!write->refused) {
        assert_int_equal(CG_STATUS(SUCCESS), result->status);
        memset(rig.fill + write->block, write->fill, write->count);
        write->count = 0;
        rig.s.pending--;
    }
}

static void send_write(struct write *write) {
    uint64_t chunk = 1 + write->block / CHUNK_BLOCKS;
    uint32_t size = write->count * CG_BLOCK_SIZE;
    struct cg_buffer *buffer = cg_buffer_alloc(rig.s.pool, size);
    write->refused = buffer == NULL;
    if (buffer == NULL) {
        return;
    }
    memset(buffer->data, write->fill, size);
    cg_store_mutate(rig.s.store,
                    &(struct cg_mutation){.kind = CG_MUTATE_WRITE,
                                          .copyset = simstore_copyset(&rig.s, chunk),
                                          .chunk_id = chunk,
                                          .file_id = SIMSTORE_VOLUME,
                                          .sn = rig.s.sn + 1,
                                          .snapshot = rig.s.sn,
                                          .offset = write->block % CHUNK_BLOCKS * CG_BLOCK_SIZE,
                                          .size = size,
                                          .buffer = buffer,
                                          .done = written,
                                          .user = write});
    cg_buffer_unref(buffer);
}

static void turn(void) {
    for (unsigned i = 0; i < DEPTH; i++) {
        if (rig.writes[i].refused) {
            send_write(&rig.writes[i]);
        }
    }
    simreactor_iterate(rig.s.reactor);
    uint64_t due_ns = rig.counts->busy_ns - rig.passed_ns;
    rig.passed_ns += due_ns;
    simreactor_advance(rig.s.reactor, due_ns);
    if (!simdisk_step(rig.s.sim) && simreactor_idle(rig.s.reactor)) {
        simreactor_advance(rig.s.reactor, CG_NS_PER_MS);
    }
}

static void start_write(uint32_t block, uint32_t count) {
    while (rig.s.pending == (int)DEPTH) {
        turn();
    }
    struct write *write = rig.writes;
    while (write->count != 0) {
        write++;
    }
    *write = (struct write){block, count, (uint8_t)(1 + rig.s.sequence++ % 200), false};
    rig.s.pending++;
    send_write(write);
}

static void drain(void) {
    while (rig.s.pending > 0 || !cg_ops_idle(rig.s.store)) {
        turn();
    }
}

// Writes of `count` blocks, at random in the first `range` blocks, or in order if that is 0.
static void write_many(uint32_t writes, uint32_t count, uint32_t range) {
    while (writes-- > 0) {
        uint64_t number = range != 0 ? simdisk_random(rig.s.sim) : rig.next++;
        start_write((uint32_t)(number * count % (range != 0 ? range : BLOCKS)), count);
    }
    drain();
}

static void await_tick(void) {
    uint64_t tick_ns = rig.s.store->tick.deadline_ns;
    while (cg_reactor_now(rig.s.reactor) < tick_ns || simdisk_pending(rig.s.sim) > 0) {
        turn();
    }
}

static void save(void) {
    while (cg_store_checkpointing(rig.s.store) || cg_store_unsaved(rig.s.store)) {
        cg_store_checkpoint(rig.s.store);
        turn();
    }
}

// The chunks are full and saved, and the store has measured a load and its disk.
static void begin(struct setup setup) {
    memset(&rig, 0, sizeof(rig));
    simstore_create(&rig.s, 1);
    simdisk_destroy(rig.s.sim);
    rig.s.sim = simdisk_create(
        &(struct simdisk_options){.seed = 1, .fifo = true, .refuse_direct = setup.refuse_direct});
    rig.counts = timeddisk_attach(rig.s.sim, setup.kind);
    rig.s.options.chunk_size = CHUNK_BLOCKS * CG_BLOCK_SIZE;
    rig.s.options.backlog = setup.backlog;
    rig.s.options.busy_on_flash = setup.busy_on_flash;
    rig.s.options.descriptors_max = setup.descriptors_max;
    assert_int_equal(0, simstore_open(&rig.s));
    for (uint32_t block = 0; block < BLOCKS; block += 128) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate_patiently(
                                                 &rig.s, CG_MUTATE_WRITE, 1 + block / CHUNK_BLOCKS,
                                                 block % CHUNK_BLOCKS, 128, OLD));
    }
    memset(rig.fill, OLD, sizeof(rig.fill));
    save();
    await_tick();
    write_many(1200, 1, 256);
    await_tick();
    save();
}

static void lose_power_and_check(void) {
    simdisk_crash(rig.s.sim, SIMDISK_ANY_SECTORS);
    assert_int_equal(0, simstore_restart(&rig.s));
    for (uint32_t block = 0; block < BLOCKS; block++) {
        simstore_expect(&rig.s, 1 + block / CHUNK_BLOCKS, block % CHUNK_BLOCKS, rig.fill[block]);
    }
}

// What writes of LOAD_BLOCKS blocks in all cost, until they are saved.
static struct timeddisk_counts measure(const char *title, struct setup setup, uint32_t count,
                                       uint32_t range) {
    begin(setup);
    struct timeddisk_counts before = *rig.counts;
    write_many(LOAD_BLOCKS / count, count, range);
    save();
    struct timeddisk_counts cost = {
        .busy_ns = rig.counts->busy_ns - before.busy_ns,
        .requests = rig.counts->requests - before.requests,
        .direct_writes = rig.counts->direct_writes - before.direct_writes,
        .cached_writes = rig.counts->cached_writes - before.cached_writes,
        .slices = rig.counts->slices - before.slices,
    };
    print_message("%-36s %6" PRIu64 " ms, %5" PRIu64 " requests; chunk writes: %4" PRIu64
                  " direct, %4" PRIu64 " cached; %4" PRIu64 " slices\n",
                  title, cost.busy_ns / CG_NS_PER_MS, cost.requests, cost.direct_writes,
                  cost.cached_writes, cost.slices);
    simstore_destroy(&rig.s);
    return cost;
}

static const struct setup flash = {.kind = TIMEDDISK_FLASH};
static const struct setup deferring = {.kind = TIMEDDISK_FLASH, .backlog = CG_BACKLOG_ALWAYS};

static void random_writes_are_not_read_back_from_the_log(void **state) {
    (void)state;
    struct timeddisk_counts chosen = measure("random 4 KiB", flash, 1, BLOCKS);
    struct timeddisk_counts deferred = measure("random 4 KiB, all deferred", deferring, 1, BLOCKS);
    assert_in_range(chosen.requests, LOAD_BLOCKS * 9 / 10, deferred.requests * 2 / 3);
}

static void sequential_and_repeated_writes_are_merged(void **state) {
    (void)state;
    assert_in_range(measure("sequential 4 KiB", flash, 1, 0).direct_writes, 1, LOAD_BLOCKS / 10);
    assert_in_range(measure("sequential 8 KiB", flash, 2, 0).direct_writes, 1, LOAD_BLOCKS / 10);
    assert_in_range(measure("4 KiB within 256 KiB", flash, 1, 64).direct_writes, 1,
                    LOAD_BLOCKS / 10);
}

static void a_rotating_disk_gets_its_writes_in_order(void **state) {
    (void)state;
    struct setup setup = {.kind = TIMEDDISK_ROTATING};
    struct timeddisk_counts chosen = measure("rotating, random 4 KiB", setup, 1, BLOCKS);
    setup.busy_on_flash = true;
    struct timeddisk_counts direct = measure("rotating, routed as on flash", setup, 1, BLOCKS);
    assert_int_equal(0, chosen.direct_writes);
    assert_true(2 * chosen.busy_ns < direct.busy_ns);
}

static void chunks_with_only_direct_writes_are_not_sliced(void **state) {
    (void)state;
    begin(flash);
    uint64_t before = rig.counts->slices;
    write_many(16, 16, CHUNK_BLOCKS);
    save();
    assert_int_equal(before, rig.counts->slices);
    write_many(128, 2, 0); // through the page cache
    save();
    assert_in_range(rig.counts->slices - before, 4, 5);
    simstore_destroy(&rig.s);
}

static uint64_t deferred_blocks(void) {
    return cg_backlog_stats(rig.s.store).added_blocks;
}

static void the_backlog_stands_in_without_direct_io_or_descriptors(void **state) {
    (void)state;
    const struct setup setups[] = {{.refuse_direct = true}, {.descriptors_max = 4}};
    for (size_t i = 0; i < sizeof(setups) / sizeof(setups[0]); i++) {
        begin(setups[i]);
        uint64_t before = deferred_blocks();
        write_many(500, 1, BLOCKS);
        assert_in_range(deferred_blocks() - before, 350, 500);
        lose_power_and_check();
        simstore_destroy(&rig.s);
    }
}

static void direct_writes_survive_a_power_failure_and_spare_snapshots(void **state) {
    (void)state;
    begin(flash);
    uint64_t before = rig.counts->direct_writes;
    write_many(300, 1, BLOCKS);
    write_many(100, 2, BLOCKS);
    assert_in_range(rig.counts->direct_writes - before, 350, 400);
    static uint8_t shown[BLOCKS];
    memcpy(shown, rig.fill, sizeof(shown));
    rig.s.sn++;
    before = rig.counts->direct_writes;
    for (uint32_t block = 0; block < BLOCKS; block += 97) {
        start_write(block, 1); // a new version needs new space
    }
    drain();
    assert_int_equal(before, rig.counts->direct_writes);
    save();
    for (uint32_t block = 0; block < BLOCKS; block += 97) {
        start_write(block, 1);
    }
    drain();
    assert_true(rig.counts->direct_writes - before >= BLOCKS / 97);
    lose_power_and_check();
    rig.s.shown = 1;
    memcpy(rig.fill, shown, sizeof(shown));
    lose_power_and_check();
    simstore_destroy(&rig.s);
}

// As on a file system that copies on write.
static void a_direct_write_without_space_is_repeated(void **state) {
    (void)state;
    begin(flash);
    uint64_t before = rig.counts->direct_writes;
    start_write(5000, 1);
    for (unsigned turns = 0; rig.counts->direct_writes == before; turns++) {
        assert_in_range(turns, 0, 100);
        simreactor_iterate(rig.s.reactor);
        if (rig.counts->direct_writes == before) {
            (void)simdisk_step(rig.s.sim);
        }
    }
    simdisk_run_out(rig.s.sim, 0, 1, -ENOSPC);
    simstore_expect(&rig.s, 1 + 5000 / CHUNK_BLOCKS, 5000 % CHUNK_BLOCKS, rig.fill[5000]);
    assert_int_equal(1, simdisk_refused_for_space(rig.s.sim));
    assert_int_equal(before + 2, rig.counts->direct_writes);
    save();
    lose_power_and_check();
    simstore_destroy(&rig.s);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_kind_of_write_has_its_route),
        cmocka_unit_test(no_write_gets_a_route_that_it_cannot_take),
        cmocka_unit_test(random_writes_are_not_read_back_from_the_log),
        cmocka_unit_test(sequential_and_repeated_writes_are_merged),
        cmocka_unit_test(a_rotating_disk_gets_its_writes_in_order),
        cmocka_unit_test(chunks_with_only_direct_writes_are_not_sliced),
        cmocka_unit_test(the_backlog_stands_in_without_direct_io_or_descriptors),
        cmocka_unit_test(direct_writes_survive_a_power_failure_and_spare_snapshots),
        cmocka_unit_test(a_direct_write_without_space_is_repeated),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
