// SPDX-License-Identifier: BSD-3-Clause
//
// The policy of fair admission, with a simulated clock, disk and clients. The tests print each
// volume's rate as a part of its rate alone.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "base/clock.h"
#include "chunkserver/ops/fair.h"

#define KIB          1024U
#define REQUESTS_MAX 160U
#define VOLUMES_MAX  24U
#define NEVER        UINT64_MAX
#define COUNT(array) (sizeof(array) / sizeof((array)[0]))

// A write occupies the disk for `request_ns` and its transfer. The answer follows `latency_ns`
// later, in which the disk serves other writes. Each of these times varies by a quarter.
struct disk {
    const char *name;
    uint64_t latency_ns, request_ns, mb_per_s;
    uint64_t think_ns; // of the clients
    uint64_t run_ms;
    bool batches; // like a log: one batch at a time, whose writes are answered together
};

static const struct disk NVME = {"NVMe", 30000, 4000, 2000, 20000, 1000, false};
static const struct disk VIRTUAL = {"virtual", 170000, 40000, 250, 100000, 5000, false};
static const struct disk SLOW = {"slow", 2000000, 400000, 40, 100000, 60000, false};
static const struct disk DISTANT = {"distant", 2000000, 4000, 2000, 100000, 10000, false};
static const struct disk BATCHED = {"virtual, in batches", 170000, 40000, 250, 100000, 5000, true};
static const struct disk *const DISKS[] = {&NVME, &VIRTUAL, &BATCHED, &SLOW};

struct load {
    uint32_t bytes, depth;
    uint64_t per_s; // 0: as many as possible
    bool reads;     // from the disk
    bool of_first;  // it belongs to the first load's volume
};

static const struct load QUIET = {.bytes = 4 * KIB, .depth = 1};
static const struct load BUSY = {.bytes = 64 * KIB, .depth = 32};
static const struct load READER = {.bytes = 4 * KIB, .depth = 1, .reads = true};

struct request {
    struct cg_fair_ticket ticket;
    struct cg_fair_read read;
    unsigned volume;
    bool sent;
    uint64_t due_ns; // of its arrival or its answer
    uint64_t number; // among its volume's arrivals
};

struct sim {
    struct disk disk;
    struct cg_fair fair;
    const struct load *loads;
    bool unfair; // every write is admitted
    uint64_t now_ns, disk_free_ns, batch_start_ns, random;
    unsigned count;
    struct request request[REQUESTS_MAX];
    uint64_t arrived[VOLUMES_MAX], admitted[VOLUMES_MAX];
    double rate[VOLUMES_MAX]; // per second, in the last run
};

static uint64_t vary(struct sim *sim, uint64_t ns) {
    sim->random = sim->random * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return ns * (768 + (sim->random >> 55)) / 1024;
}

static void submit(struct sim *sim, struct request *request) {
    assert_int_equal(request->number, sim->admitted[request->volume]++);
    uint64_t transfer_ns = sim->loads[request->volume].bytes * UINT64_C(1000) / sim->disk.mb_per_s;
    uint64_t start_ns = sim->disk_free_ns > sim->now_ns ? sim->disk_free_ns : sim->now_ns;
    uint64_t busy_ns = vary(sim, sim->disk.request_ns + transfer_ns);
    if (!sim->disk.batches) {
        sim->disk_free_ns = start_ns + busy_ns;
        request->due_ns = sim->disk_free_ns + vary(sim, sim->disk.latency_ns);
    } else if (sim->batch_start_ns <= sim->now_ns) {
        sim->batch_start_ns = start_ns;
        request->due_ns = sim->disk_free_ns = start_ns + busy_ns + vary(sim, sim->disk.latency_ns);
    } else {
        for (unsigned i = 0; i < sim->count; i++) {
            struct request *other = &sim->request[i];
            other->due_ns += other->sent && other->due_ns == start_ns ? busy_ns : 0;
        }
        request->due_ns = sim->disk_free_ns = start_ns + busy_ns;
    }
}

static void arrive(struct sim *sim, struct request *request) {
    request->sent = true;
    request->due_ns = NEVER;
    request->number = sim->arrived[request->volume]++;
    const struct load *load = &sim->loads[request->volume];
    uint64_t id = load->of_first ? 1 : request->volume + 1;
    if (load->reads && !sim->unfair) {
        cg_fair_read_begin(&sim->fair, &request->read, id, load->bytes, sim->now_ns);
    }
    if (sim->unfair || load->reads ||
        cg_fair_enter(&sim->fair, &request->ticket, id, load->bytes, sim->now_ns)) {
        submit(sim, request);
    }
}

static void answer(struct sim *sim, struct request *request) {
    cg_fair_leave(&sim->fair, &request->ticket, sim->now_ns);
    cg_fair_read_end(&sim->fair, &request->read, sim->now_ns);
    request->sent = false;
    request->due_ns = sim->now_ns + vary(sim, sim->disk.think_ns);
    uint64_t per_s = sim->loads[request->volume].per_s;
    uint64_t planned_ns = per_s != 0 ? sim->arrived[request->volume] * CG_NS_PER_S / per_s : 0;
    request->due_ns = planned_ns > request->due_ns ? planned_ns : request->due_ns;
    struct cg_fair_ticket *ticket;
    while ((ticket = cg_fair_next(&sim->fair, sim->now_ns)) != NULL) {
        submit(sim, CG_CONTAINER_OF(ticket, struct request, ticket));
    }
}

static void run(struct sim *sim) {
    uint64_t answers[VOLUMES_MAX] = {0};
    for (uint64_t end_ns = sim->now_ns + sim->disk.run_ms * CG_NS_PER_MS; sim->now_ns < end_ns;) {
        struct request *next = &sim->request[0];
        for (unsigned i = 1; i < sim->count; i++) {
            next = sim->request[i].due_ns < next->due_ns ? &sim->request[i] : next;
        }
        assert_true(next->due_ns != NEVER);
        sim->now_ns = next->due_ns;
        answers[next->volume] += next->sent;
        (next->sent ? answer : arrive)(sim, next);
    }
    for (unsigned i = 0; i < VOLUMES_MAX; i++) {
        sim->rate[i] = (double)answers[i] * 1000 / (double)sim->disk.run_ms;
    }
}

static void start(struct sim *sim, const struct disk *disk, const struct load *loads,
                  unsigned volumes) {
    *sim = (struct sim){.disk = *disk, .loads = loads};
    cg_fair_init(&sim->fair);
    for (unsigned volume = 0; volume < volumes; volume++) {
        for (unsigned i = 0; i < loads[volume].depth; i++) {
            assert_true(sim->count < REQUESTS_MAX);
            sim->request[sim->count++].volume = volume;
        }
    }
}

static double rate_alone(const struct disk *disk, struct load load) {
    struct sim sim;
    start(&sim, disk, &load, 1);
    run(&sim);
    assert_int_equal(sim.fair.delayed, 0);
    cg_fair_destroy(&sim.fair);
    return sim.rate[0];
}

// Runs the loads together, and divides each rate by that alone.
static void shares(const struct disk *disk, const struct load *loads, unsigned volumes, bool unfair,
                   double *share) {
    struct sim sim;
    start(&sim, disk, loads, volumes);
    sim.unfair = unfair;
    run(&sim);
    cg_fair_destroy(&sim.fair);
    printf("%s%s:", disk->name, unfair ? ", off" : "");
    for (unsigned i = 0; i < volumes; i++) {
        share[i] = sim.rate[i] / rate_alone(disk, loads[i]);
        printf(" %.2f", share[i]);
    }
    printf("\n");
}

// ---- Rates

static void quiet_and_busy_volume_both_keep_a_share(void **state) {
    (void)state;
    for (unsigned i = 0; i < COUNT(DISKS); i++) {
        double share[2];
        shares(DISKS[i], (struct load[]){QUIET, BUSY}, 2, true, share);
        assert_true(share[0] < 0.1);
        for (uint32_t kib = 4; kib <= 64; kib *= 4) {
            shares(DISKS[i], (struct load[]){QUIET, {.bytes = kib * KIB, .depth = 32}}, 2, false,
                   share);
            assert_true(share[0] >= 0.25);
            assert_true(share[1] >= 0.4);
        }
    }
}

static void seldom_writer_costs_a_busy_volume_little(void **state) {
    (void)state;
    for (unsigned i = 0; i < COUNT(DISKS); i++) {
        for (uint32_t kib = 4; kib <= 1024; kib *= 16) {
            double share[2];
            shares(DISKS[i],
                   (struct load[]){{.bytes = 4 * KIB, .depth = 1, .per_s = 20},
                                   {.bytes = kib * KIB, .depth = 32}},
                   2, false, share);
            assert_true(share[1] >= 0.85);
        }
    }
}

static void writer_with_pauses_is_protected_from_a_long_queue(void **state) {
    (void)state;
    double share[2];
    shares(&SLOW, (struct load[]){{.bytes = 4 * KIB, .depth = 1, .per_s = 100}, BUSY}, 2, false,
           share);
    assert_true(share[0] >= 0.9 && share[1] >= 0.4);
    struct disk pausing = VIRTUAL;
    pausing.think_ns = 6 * CG_NS_PER_MS;
    shares(&pausing, (struct load[]){QUIET, {.bytes = 1024 * KIB, .depth = 32}}, 2, false, share);
    assert_true(share[0] >= 0.25 && share[1] >= 0.4);
}

static void busy_volumes_share_the_window_evenly(void **state) {
    (void)state;
    for (unsigned i = 0; i < COUNT(DISKS); i++) {
        double share[4];
        shares(DISKS[i], (struct load[]){QUIET, BUSY, BUSY, {.bytes = 64 * KIB, .depth = 64}}, 4,
               false, share);
        assert_true(share[0] >= 0.2);
        assert_true(share[1] + share[2] + share[3] >= 0.4);
        assert_true(share[1] >= 0.8 * share[3] && share[2] >= 0.8 * share[3]);
    }
}

static void busy_volumes_are_not_slowed_without_a_quiet_one(void **state) {
    (void)state;
    for (unsigned i = 0; i < COUNT(DISKS); i++) {
        double share[3];
        shares(DISKS[i], (struct load[]){BUSY, BUSY, BUSY}, 3, false, share);
        assert_true(share[0] + share[1] + share[2] >= 0.98);
    }
}

static void small_writes_at_depth_are_quiet_beside_a_file_copy(void **state) {
    (void)state;
    const struct load loads[] = {{.bytes = 4 * KIB, .depth = 32},
                                 {.bytes = 1024 * KIB, .depth = 32}};
    double share[2];
    shares(&VIRTUAL, loads, 2, false, share);
    assert_true(share[0] >= 0.2 && share[1] >= 0.4);
}

static void many_quiet_volumes_do_not_starve_a_busy_one(void **state) {
    (void)state;
    struct load loads[VOLUMES_MAX] = {BUSY};
    for (unsigned i = 1; i < VOLUMES_MAX; i++) {
        loads[i] = (struct load){.bytes = 4 * KIB, .depth = 4};
    }
    double off[VOLUMES_MAX], on[VOLUMES_MAX];
    shares(&VIRTUAL, loads, VOLUMES_MAX, true, off);
    shares(&VIRTUAL, loads, VOLUMES_MAX, false, on);
    assert_true(on[0] >= 0.45 * off[0] && on[1] > off[1]);
}

static void window_stays_wide_if_the_disk_has_no_queue(void **state) {
    (void)state;
    double share[2];
    shares(&DISTANT, (struct load[]){QUIET, {.bytes = 4 * KIB, .depth = 32}}, 2, false, share);
    assert_true(share[0] >= 0.95 && share[1] >= 0.75);
}

static void window_follows_a_disk_that_changes_its_speed(void **state) {
    (void)state;
    const struct load loads[] = {QUIET, {.bytes = 16 * KIB, .depth = 32}};
    const struct disk *const phases[] = {&VIRTUAL, &SLOW, &VIRTUAL};
    struct sim sim;
    start(&sim, phases[0], loads, 2);
    for (unsigned i = 0; i < COUNT(phases); i++) {
        sim.disk = *phases[i];
        run(&sim);
        run(&sim);
        double quiet = sim.rate[0] / rate_alone(phases[i], loads[0]);
        double busy = sim.rate[1] / rate_alone(phases[i], loads[1]);
        printf("%s: %.2f %.2f\n", phases[i]->name, quiet, busy);
        assert_true(quiet >= 0.25 && busy >= 0.4);
    }
    cg_fair_destroy(&sim.fair);
}

static void quiet_reader_keeps_a_share_beside_a_busy_writer(void **state) {
    (void)state;
    for (unsigned i = 0; i < COUNT(DISKS); i++) {
        double share[2];
        shares(DISKS[i], (struct load[]){READER, BUSY}, 2, false, share);
        assert_true(share[0] >= 0.25 && share[1] >= 0.55);
    }
}

static void reader_that_visits_other_leaders_is_protected(void **state) {
    (void)state;
    struct disk visiting = SLOW;
    visiting.think_ns = 15 * CG_NS_PER_MS;
    double share[2];
    shares(&visiting, (struct load[]){READER, BUSY}, 2, false, share);
    assert_true(share[0] >= 0.4 && share[1] >= 0.55);
}

static void seldom_deep_and_own_reads_cost_a_busy_writer_little(void **state) {
    (void)state;
    const struct load readers[] = {
        {.bytes = 4 * KIB, .depth = 1, .per_s = 20, .reads = true},
        {.bytes = 64 * KIB, .depth = 32, .reads = true},
        {.bytes = 4 * KIB, .depth = 1, .reads = true, .of_first = true},
    };
    for (unsigned i = 0; i < COUNT(readers); i++) {
        double off[2], on[2];
        shares(&VIRTUAL, (struct load[]){BUSY, readers[i]}, 2, true, off);
        shares(&VIRTUAL, (struct load[]){BUSY, readers[i]}, 2, false, on);
        assert_true(on[0] >= 0.95 * off[0]);
    }
}

// ---- Single writes

// Volume 1 is quiet, and has a write in flight. The window applies.
static void start_limited(struct sim *sim) {
    static const struct load loads[] = {{.bytes = 4 * KIB, .depth = 1},
                                        {.bytes = 64 * KIB, .depth = 32}};
    start(sim, &VIRTUAL, loads, 2);
    sim->disk.run_ms = 200;
    run(sim);
    assert_true(cg_fair_has_waiting(&sim->fair));
    if (!sim->request[0].sent) {
        arrive(sim, &sim->request[0]);
    }
}

static void stuck_writes_block_their_volume_for_a_limited_time(void **state) {
    (void)state;
    struct sim sim;
    start_limited(&sim);
    assert_null(cg_fair_next(&sim.fair, sim.now_ns + CG_FAIR_STUCK_NS / 2));
    sim.now_ns += CG_FAIR_STUCK_NS;
    assert_non_null(cg_fair_next(&sim.fair, sim.now_ns));
    for (unsigned i = 0; i < sim.count; i++) {
        cg_fair_leave(&sim.fair, &sim.request[i].ticket, sim.now_ns);
    }
    assert_false(cg_fair_has_waiting(&sim.fair));
    assert_int_equal(sim.fair.busy_admitted + sim.fair.busy_demand + sim.fair.quiet_requests, 0);
    cg_fair_destroy(&sim.fair);
}

static void volume_does_not_yield_to_its_own_writes(void **state) {
    (void)state;
    struct sim sim;
    start(&sim, &VIRTUAL, &BUSY, 1);
    run(&sim);
    for (unsigned i = 0; i < sim.count; i++) {
        cg_fair_leave(&sim.fair, &sim.request[i].ticket, sim.now_ns);
    }
    sim.now_ns += 150 * CG_NS_PER_MS; // it is no longer busy
    for (unsigned i = 0; i < sim.count; i++) {
        assert_true(cg_fair_enter(&sim.fair, &sim.request[i].ticket, 1, 32 * KIB, sim.now_ns));
    }
    cg_fair_destroy(&sim.fair);
}

static unsigned tracked_volumes(const struct cg_fair *fair) {
    unsigned count = 0;
    for (unsigned i = 0; i < CG_FAIR_BUCKETS; i++) {
        CG_LIST_FOREACH (node, &fair->bucket[i]) {
            count++;
        }
    }
    return count;
}

static void any_number_of_volumes_is_told_apart_in_bounded_memory(void **state) {
    (void)state;
    enum { CONCURRENT = 5000 };
    struct sim sim;
    start_limited(&sim);
    struct cg_fair_ticket *tickets = calloc(CONCURRENT, sizeof(*tickets));
    for (uint64_t id = 3; id < 10 * CONCURRENT; id++) {
        struct cg_fair_ticket *ticket = &tickets[id % CONCURRENT];
        cg_fair_leave(&sim.fair, ticket, sim.now_ns);
        assert_true(cg_fair_enter(&sim.fair, ticket, id, 4 * KIB, sim.now_ns));
    }
    assert_int_equal(tracked_volumes(&sim.fair), CONCURRENT + 2);
    assert_null(cg_fair_next(&sim.fair, sim.now_ns));
    cg_fair_destroy(&sim.fair);
    free(tickets);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(quiet_and_busy_volume_both_keep_a_share),
        cmocka_unit_test(seldom_writer_costs_a_busy_volume_little),
        cmocka_unit_test(writer_with_pauses_is_protected_from_a_long_queue),
        cmocka_unit_test(busy_volumes_share_the_window_evenly),
        cmocka_unit_test(busy_volumes_are_not_slowed_without_a_quiet_one),
        cmocka_unit_test(small_writes_at_depth_are_quiet_beside_a_file_copy),
        cmocka_unit_test(many_quiet_volumes_do_not_starve_a_busy_one),
        cmocka_unit_test(window_stays_wide_if_the_disk_has_no_queue),
        cmocka_unit_test(window_follows_a_disk_that_changes_its_speed),
        cmocka_unit_test(quiet_reader_keeps_a_share_beside_a_busy_writer),
        cmocka_unit_test(reader_that_visits_other_leaders_is_protected),
        cmocka_unit_test(seldom_deep_and_own_reads_cost_a_busy_writer_little),
        cmocka_unit_test(stuck_writes_block_their_volume_for_a_limited_time),
        cmocka_unit_test(volume_does_not_yield_to_its_own_writes),
        cmocka_unit_test(any_number_of_volumes_is_told_apart_in_bounded_memory),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
