// SPDX-License-Identifier: BSD-3-Clause
//
// What happens to mutations that wait for fair admission, on the simulated disk.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>
#include <string.h>

#include "base/clock.h"
#include "chunkserver/ops/state.h"
#include "simstore.h"

#define BUSY_CHUNK    2U // in the first copyset, like IDLE_CHUNK
#define IDLE_CHUNK    4U
#define WAITING_CHUNK 1U // in the second copyset
#define QUIET_CHUNK   6U
#define BUSY_BLOCKS   32U // one such write makes a volume busy
#define CALLS_MAX     32U

struct call {
    unsigned answers;
    cg_status status;
    uint64_t index;
};

static struct call calls[CALLS_MAX];
static unsigned call_count;

static void answered(void *user, const struct cg_mutation_result *result) {
    struct call *call = user;
    *call = (struct call){call->answers + 1, result->status, result->index};
}

static struct cg_mutation mutation_of(struct simstore *s, enum cg_op_kind kind, uint64_t chunk) {
    return (struct cg_mutation){
        .kind = kind,
        .copyset = simstore_copyset(s, chunk),
        .chunk_id = chunk,
        .file_id = SIMSTORE_VOLUME,
        .has_epoch = true,
        .epoch = 1,
        .sn = 1,
        .has_client = true,
        .client_id = 1000,
        .sequence = call_count + 1,
        .size = CG_BLOCK_SIZE,
    };
}

static const struct call *submit(struct simstore *s, struct cg_mutation mutation, uint8_t fill) {
    assert_true(call_count < CALLS_MAX);
    struct call *call = &calls[call_count++];
    *call = (struct call){0};
    if (mutation.kind == CG_MUTATE_WRITE) {
        mutation.buffer = cg_buffer_alloc(s->pool, mutation.size);
        memset(mutation.buffer->data, fill, mutation.size);
    }
    mutation.done = answered;
    mutation.user = call;
    cg_store_mutate(s->store, &mutation);
    cg_buffer_unref(mutation.buffer);
    return call;
}

static const struct call *submit_waiting(struct simstore *s, struct cg_mutation mutation,
                                         uint8_t fill) {
    uint64_t before = cg_ops_delayed(s->store);
    const struct call *call = submit(s, mutation, fill);
    assert_int_equal(cg_ops_delayed(s->store), before + 1);
    return call;
}

static const struct call *write_waiting(struct simstore *s, uint8_t fill) {
    return submit_waiting(s, mutation_of(s, CG_MUTATE_WRITE, WAITING_CHUNK), fill);
}

// Leaves a quiet volume's writes and a busy volume's write in flight, with a window that is full.
static void fill_window(struct simstore *s) {
    assert_int_equal(simstore_mutate_patiently(s, CG_MUTATE_WRITE, WAITING_CHUNK, 0, 2, 0xaa),
                     CG_STATUS(SUCCESS));
    assert_int_equal(simstore_mutate_patiently(s, CG_MUTATE_WRITE, BUSY_CHUNK, 0, 1, 0xaa),
                     CG_STATUS(SUCCESS));
    simstore_run(s, 50);
    call_count = 0;
    struct cg_fair *fair = &s->store->ops->fair;
    fair->open_rate = 1;
    fair->open_rate_until_ns = UINT64_MAX;
    fair->window = 1;
    for (unsigned i = 0; i < 2; i++) {
        struct cg_mutation quiet = mutation_of(s, CG_MUTATE_WRITE, QUIET_CHUNK);
        quiet.file_id++;
        submit(s, quiet, 1);
    }
    struct cg_mutation busy = mutation_of(s, CG_MUTATE_WRITE, BUSY_CHUNK);
    busy.size = BUSY_BLOCKS * CG_BLOCK_SIZE;
    submit(s, busy, 2);
}

static void assert_answered_once(void) {
    for (unsigned i = 0; i < call_count; i++) {
        assert_int_equal(calls[i].answers, 1);
    }
}

static void finish(struct simstore *s) {
    simstore_run(s, 500);
    assert_answered_once();
    const struct cg_ops *ops = s->store->ops;
    assert_int_equal(ops->ops_active, 0);
    assert_int_equal(ops->fair.busy_admitted + ops->fair.busy_demand + ops->fair.quiet_requests, 0);
}

static void raise_epoch(struct simstore *s, uint64_t id) {
    struct cg_mutation raise = {.kind = CG_MUTATE_EPOCH,
                                .copyset = simstore_copyset(s, WAITING_CHUNK),
                                .file_id = id,
                                .epoch = 2};
    submit(s, raise, 0);
}

static void waiting_write_is_fenced_by_a_later_epoch(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    const struct call *write = write_waiting(s, 3);
    raise_epoch(s, SIMSTORE_VOLUME);
    finish(s);
    assert_int_equal(write->status, CG_STATUS(EPOCH_TOO_OLD));
    simstore_expect(s, WAITING_CHUNK, 0, 0xaa);
}

static void waiting_write_does_not_change_a_snapshot_that_was_read(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    const struct call *write = write_waiting(s, 3);
    raise_epoch(s, SIMSTORE_VOLUME | CG_NUMBER_BIT); // as the first read of snapshot 1 does
    finish(s);
    assert_int_equal(write->status, CG_STATUS(BACKWARD));
    simstore_expect(s, WAITING_CHUNK, 0, 0xaa);
}

static void retries_of_a_waiting_write_do_not_write_again(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    struct cg_mutation first = mutation_of(s, CG_MUTATE_WRITE, WAITING_CHUNK);
    submit_waiting(s, first, 3);
    submit_waiting(s, first, 3);
    write_waiting(s, 4);
    submit_waiting(s, first, 3);
    finish(s);
    for (unsigned i = 0; i < call_count; i++) {
        assert_int_equal(calls[i].status, CG_STATUS(SUCCESS));
    }
    simstore_expect(s, WAITING_CHUNK, 0, 4);
}

static void overlapping_writes_and_trims_keep_their_order(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    unsigned first = call_count;
    struct cg_mutation both = mutation_of(s, CG_MUTATE_WRITE, WAITING_CHUNK);
    both.size = 2 * CG_BLOCK_SIZE;
    submit_waiting(s, both, 3);
    both.kind = CG_MUTATE_TRIM;
    both.sequence++;
    submit_waiting(s, both, 0);
    write_waiting(s, 4);
    write_waiting(s, 5);
    finish(s);
    for (unsigned i = first + 1; i < call_count; i++) {
        assert_true(calls[i].index > calls[i - 1].index);
    }
    simstore_expect(s, WAITING_CHUNK, 0, 5);
    simstore_expect(s, WAITING_CHUNK, 1, 0);
}

static void waiting_write_is_redirected_when_leadership_ends(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    const struct call *write = write_waiting(s, 3);
    const struct call *other = submit_waiting(s, mutation_of(s, CG_MUTATE_WRITE, IDLE_CHUNK), 4);
    cg_copyset_log_stop(simstore_copyset(s, WAITING_CHUNK)->log);
    simreactor_iterate(s->reactor); // without the disk
    assert_int_equal(write->answers, 1);
    assert_int_equal(write->status, CG_STATUS(REDIRECTED));
    assert_int_equal(other->answers, 0);
    finish(s);
    simstore_expect(s, IDLE_CHUNK, 0, 4);
}

static void removed(void *user, int status) {
    *(int *)user = status;
}

static void waiting_write_ends_when_its_replica_is_removed(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    const struct call *write = write_waiting(s, 3);
    int status = 1;
    cg_store_remove_copyset(s->store, 1, 2, 1, removed, &status);
    assert_int_equal(write->answers, 1);
    assert_int_not_equal(write->status, CG_STATUS(SUCCESS));
    finish(s);
    assert_int_equal(status, 0);
}

static void waiting_write_fails_with_the_disk(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    const struct call *write = write_waiting(s, 3);
    simdisk_fail_write(s->sim, 0, -EIO, true);
    finish(s);
    assert_int_equal(write->status, CG_STATUS(DISK_FAIL));
}

static void waiting_write_is_answered_when_the_store_stops(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    const struct call *write = write_waiting(s, 3);
    cg_store_stop(s->store);
    simstore_close(s);
    assert_answered_once();
    assert_int_equal(write->status, CG_STATUS(REDIRECTED));
    assert_int_equal(simstore_open(s), 0);
    simstore_expect(s, WAITING_CHUNK, 0, 0xaa);
}

static void write_does_not_wait_long_behind_one_that_is_stuck(void **state) {
    struct simstore *s = *state;
    fill_window(s);
    write_waiting(s, 3);
    for (uint64_t ns = 0; ns < 2 * CG_FAIR_STUCK_NS; ns += CG_NS_PER_MS) {
        simreactor_advance(s->reactor, CG_NS_PER_MS); // the disk completes nothing
    }
    assert_false(cg_fair_has_waiting(&s->store->ops->fair));
    finish(s);
}

static void waiting_writes_count_towards_the_limit_of_operations(void **state) {
    struct simstore *s = *state;
    simstore_close(s);
    s->options.operations_max = 16;
    assert_int_equal(simstore_open(s), 0);
    fill_window(s);
    while (call_count < 15) {
        write_waiting(s, (uint8_t)call_count);
    }
    size_t in_use = cg_buffer_pool_in_use(s->pool);
    const struct call *refused = submit(s, mutation_of(s, CG_MUTATE_WRITE, WAITING_CHUNK), 99);
    assert_int_equal(refused->status, CG_STATUS(OVERLOAD));
    assert_int_equal(cg_buffer_pool_in_use(s->pool), in_use);
    finish(s);
    simstore_expect(s, WAITING_CHUNK, 0, 14);
}

static void no_write_waits_if_fair_admission_is_off(void **state) {
    struct simstore *s = *state;
    simstore_close(s);
    s->options.no_fair_admission = true;
    assert_int_equal(simstore_open(s), 0);
    fill_window(s);
    submit(s, mutation_of(s, CG_MUTATE_WRITE, WAITING_CHUNK), 3);
    assert_int_equal(cg_ops_delayed(s->store), 0);
    finish(s);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, simstore_setup, simstore_teardown)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(waiting_write_is_fenced_by_a_later_epoch),
        TEST(waiting_write_does_not_change_a_snapshot_that_was_read),
        TEST(retries_of_a_waiting_write_do_not_write_again),
        TEST(overlapping_writes_and_trims_keep_their_order),
        TEST(waiting_write_is_redirected_when_leadership_ends),
        TEST(waiting_write_ends_when_its_replica_is_removed),
        TEST(waiting_write_fails_with_the_disk),
        TEST(waiting_write_is_answered_when_the_store_stops),
        TEST(write_does_not_wait_long_behind_one_that_is_stuck),
        TEST(waiting_writes_count_towards_the_limit_of_operations),
        TEST(no_write_waits_if_fair_admission_is_off),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
