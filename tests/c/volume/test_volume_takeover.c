// SPDX-License-Identifier: BSD-3-Clause
//
// Who writes a volume: those who only look disturb nobody, and chunkservers that are down do not
// keep it closed.
#include "bench.h"
#include "volume/claim.h"
#include "volume/loop/volume.h"

static unsigned raises(struct bench *bench) {
    return fake_count(&bench->fake, "IncreaseFileEpoch");
}

static void who_only_reads_leaves_the_writer_alone(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    struct cg_volume *writer = bench->volume;
    uint8_t data[4096] = {7}, back[4096];
    assert_int_equal(cg_pwrite(writer, data, sizeof(data), 0), 0);
    open_volume(bench, CG_OPEN_ON_WRITE, 0);
    for (uint8_t i = 1; i < 10; i++) {
        data[0] = i;
        assert_int_equal(cg_pwrite(writer, data, sizeof(data), 0), 0);
        assert_int_equal(cg_pread(bench->volume, back, sizeof(back), 0), 0);
        assert_memory_equal(back, data, sizeof(data));
    }
    assert_int_equal(cg_flush(bench->volume), 0);
    assert_int_equal(raises(bench), 1);
    cg_volume_close(writer);
    bench_end(bench);
}

static void the_first_writes_take_the_volume_over_once(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    struct cg_volume *before = bench->volume;
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(before, data, sizeof(data), 0), 0);
    open_volume(bench, CG_OPEN_ON_WRITE, 0);
    struct iovec iov = {data, sizeof(data)};
    static struct cg_io ios[8];
    atomic_int done = 0;
    for (unsigned i = 0; i < 8; i++) {
        ios[i] = (struct cg_io){.op = i % 2 == 0 ? CG_OP_WRITE : CG_OP_WRITE_ZEROES,
                                .offset = i * 4096,
                                .length = 4096,
                                .iov = &iov,
                                .iovcnt = 1,
                                .done = count_done,
                                .user = &done};
        cg_submit(bench->volume, &ios[i]);
    }
    AWAIT(atomic_load(&done) >= 8);
    for (unsigned i = 0; i < 8; i++) {
        assert_int_equal(ios[i].result, 0);
    }
    assert_int_equal(raises(bench), 2);
    assert_int_equal(cg_pwrite(before, data, sizeof(data), 0), -ESTALE);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    cg_volume_close(before);
    bench_end(bench);
}

static void who_opened_it_too_early_does_not_write_any_more(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, CG_OPEN_ON_WRITE, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.later_writer = true;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_int_equal(cg_trim(bench->volume, 4096, 0), -ESTALE);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), -ESTALE);
    assert_int_equal(cg_volume_reopen(bench->volume), -ESTALE);
    bench_end(bench);
}

static enum fake_verdict drop_raises(struct fake_seen *seen) {
    return is(seen, "IncreaseFileEpoch") ? FAKE_DROP : FAKE_SERVE;
}

static void a_first_write_ends_with_its_time_and_the_next_one_tries_again(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, CG_OPEN_ON_WRITE, 300);
    set_hook(bench, drop_raises);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), -ETIMEDOUT);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    set_hook(bench, NULL);
    int result = -ETIMEDOUT;
    for (unsigned i = 0; i < 50 && result == -ETIMEDOUT; i++) { // a takeover has 10 s
        result = cg_pwrite(bench->volume, data, sizeof(data), 0);
    }
    assert_int_equal(result, 0);
    bench_end(bench);
}

static void closing_does_not_wait_for_a_takeover_that_nobody_needs(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, CG_OPEN_ON_WRITE, 100);
    set_hook(bench, drop_raises);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), -ETIMEDOUT);
    uint64_t start = cg_now_ns();
    bench_end(bench);
    assert_in_range(cg_now_ns() - start, 0, 5 * CG_NS_PER_S);
}

// ---- Chunkservers that are down, of a store that keeps epochs in memory

static void a_dead_chunkserver_of_curvebs_does_not_keep_volumes_closed(void **state) {
    (void)state;
    struct bench *bench = bench_new(false);
    bench->fake.peer_count = 3;
    fake_start(&bench->fake);
    fake_down(&bench->fake, fake_peer(&bench->fake, 1), true);
    start_client(bench, CG_CLIENT_OWN_THREAD);
    open_volume(bench, 0, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    bench_end(bench);
}

static void a_silent_chunkserver_of_curvebs_is_asked_until_it_answers(void **state) {
    (void)state;
    struct bench *bench = bench_new(false);
    bench->fake.peer_count = 3;
    fake_start(&bench->fake);
    int silent = fake_peer(&bench->fake, 1);
    fake_stop_server(&bench->fake, silent, true);
    start_client(bench, CG_CLIENT_OWN_THREAD);
    char error[256];
    assert_int_equal(try_open(bench, 0, 0, error, sizeof(error)), -ETIMEDOUT);
    assert_non_null(strstr(error, "did not confirm the new epoch"));
    fake_stop_server(&bench->fake, silent, false);
    open_volume(bench, 0, 0);
    bench_end(bench);
}

// ---- An answer for each copyset

// Three chunkservers that answer for these of three copysets. UINT32_MAX: an earlier release.
static struct bench *bench_of_copysets(uint32_t first, uint32_t second, uint32_t third) {
    struct bench *bench = bench_new(true);
    struct fake *fake = &bench->fake;
    fake->peer_count = 3;
    fake->copysets = 3;
    fake->replicas = 2;
    const uint32_t answers[] = {first, second, third};
    for (unsigned i = 0; i < 3; i++) {
        fake->answers_for[i] = answers[i];
        fake->lists[i] = answers[i] != UINT32_MAX;
    }
    fake_start(fake);
    start_client(bench, CG_CLIENT_OWN_THREAD);
    return bench;
}

static void set_answers(struct bench *bench, int peer, uint32_t mask) {
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.answers_for[peer] = mask;
    pthread_mutex_unlock(&bench->fake.lock);
}

static void one_answer_for_each_copyset_is_enough(void **state) {
    (void)state;
    struct bench *bench = bench_of_copysets(7, 7, 7);
    fake_down(&bench->fake, fake_peer(&bench->fake, 1), true);
    fake_down(&bench->fake, fake_peer(&bench->fake, 2), true);
    open_volume(bench, 0, 0);
    bench_end(bench);
}

// As if the copyset's replicas had moved since the metadata server made its list.
static void success_of_all_servers_is_no_answer_for_a_copyset_that_none_lists(void **state) {
    (void)state;
    struct bench *bench = bench_of_copysets(1, 4, 5 | 8);
    char error[256];
    assert_int_equal(try_open(bench, 0, 0, error, sizeof(error)), -ETIMEDOUT);
    assert_non_null(strstr(error, "copyset 0-2"));
    set_answers(bench, 1, 2);
    open_volume(bench, 0, 0);
    bench_end(bench);
}

static void servers_are_counted_if_one_is_of_an_earlier_release(void **state) {
    (void)state;
    struct bench *bench = bench_of_copysets(UINT32_MAX, 1, 7);
    bench->fake.has_writer = true;
    fake_down(&bench->fake, fake_peer(&bench->fake, 1), true);
    fake_down(&bench->fake, fake_peer(&bench->fake, 2), true);
    char error[256];
    assert_int_equal(try_open(bench, 0, 0, error, sizeof(error)), -ETIMEDOUT);
    fake_down(&bench->fake, fake_peer(&bench->fake, 1), false);
    open_volume(bench, 0, 0);
    cg_volume_close(bench->volume);
    open_volume(bench, 0, 0); // now the earlier release calls the probe's epoch too old
    bench_end(bench);
}

static void epoch_is_not_raised_until_each_copyset_has_a_majority(void **state) {
    (void)state;
    struct bench *bench = bench_of_copysets(7, 3, 0); // repeated answers count once
    bench->fake.has_writer = true;
    char error[256];
    assert_int_equal(try_open(bench, 0, 0, error, sizeof(error)), -ETIMEDOUT);
    assert_non_null(strstr(error, "copyset 0-3"));
    assert_int_equal(bench->fake.raises, 0);
    set_answers(bench, 2, 4);
    open_volume(bench, 0, 0);
    assert_int_equal(bench->fake.raises, 1);
    bench_end(bench);
}

static void repeated_answers_of_a_server_count_once(void **state) {
    (void)state;
    struct bench *bench = bench_of_copysets(UINT32_MAX, 1, 7);
    bench->fake.replicas = 1; // all three have to answer
    fake_down(&bench->fake, fake_peer(&bench->fake, 2), true);
    char error[256];
    assert_int_equal(try_open(bench, 0, 0, error, sizeof(error)), -ETIMEDOUT);
    bench_end(bench);
}

static void takeover_fails_if_a_chunkserver_has_a_newer_epoch(void **state) {
    (void)state;
    struct bench *bench = bench_of_copysets(7, 7, 7);
    bench->fake.store_epoch = 100;
    char error[256];
    assert_int_equal(try_open(bench, 0, 0, error, sizeof(error)), -ESTALE);
    bench_end(bench);
}

static void failed_probe_raises_no_epoch_on_an_earlier_release(void **state) {
    (void)state;
    struct bench *bench = bench_of_copysets(UINT32_MAX, 7, 7);
    open_volume(bench, CG_OPEN_ON_WRITE, 300);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.has_writer = true;
    pthread_mutex_unlock(&bench->fake.lock);
    fake_down(&bench->fake, fake_peer(&bench->fake, 1), true);
    fake_down(&bench->fake, fake_peer(&bench->fake, 2), true);
    assert_int_equal(cg_trim(bench->volume, 4096, 0), -ETIMEDOUT);
    pthread_mutex_lock(&bench->fake.lock);
    unsigned updates = bench->fake.updates;
    uint64_t epoch = bench->fake.store_epoch;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_true(updates > 0);
    assert_int_equal(epoch, 0);
    bench_end(bench);
}

static enum fake_verdict delay_raises(struct fake_seen *seen) {
    seen->delay_ms = is(seen, "IncreaseFileEpoch") ? 1200 : 0;
    return FAKE_SERVE;
}

// The two calls of the metadata server together take longer than the 2 s of the open.
static void takeover_gets_time_to_finish_after_its_probe(void **state) {
    (void)state;
    struct bench *bench = bench_of_copysets(7, 7, 7);
    bench->fake.has_writer = true;
    set_hook(bench, delay_raises);
    open_volume(bench, 0, 0);
    bench_end(bench);
}

static enum fake_verdict write_during_probe(struct fake_seen *seen) {
    if (is(seen, "UpdateEpoch")) {
        seen->fake->epoch = 9;
    }
    return FAKE_SERVE;
}

static enum fake_verdict claim_and_write_during_probe(struct fake_seen *seen) {
    if (is(seen, "UpdateEpoch")) {
        cg_volume_claim(CG_CONTAINER_OF(seen->fake, struct bench, fake)->volume, 3);
    }
    return write_during_probe(seen);
}

// The handle is at position 3 in the open order, and the other client at 9.
static void probe_does_not_overrule_a_later_client_that_writes_meanwhile(void **state) {
    (void)state;
    for (int renumbered = 0; renumbered < 2; renumbered++) {
        struct bench *bench = bench_of_copysets(7, 7, 7);
        bench->fake.has_writer = true;
        open_volume(bench, CG_OPEN_ON_WRITE, 0);
        bench->volume->first_write.number = 3;
        bench->volume->first_write.renumbered = renumbered;
        set_hook(bench, renumbered ? write_during_probe : claim_and_write_during_probe);
        assert_int_equal(cg_trim(bench->volume, 4096, 0), -ESTALE);
        assert_int_equal(bench->fake.raises, 0);
        set_hook(bench, NULL); // it uses the volume, and the last probe may still be on its way
        bench_end(bench);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(who_only_reads_leaves_the_writer_alone),
        cmocka_unit_test(the_first_writes_take_the_volume_over_once),
        cmocka_unit_test(who_opened_it_too_early_does_not_write_any_more),
        cmocka_unit_test(a_first_write_ends_with_its_time_and_the_next_one_tries_again),
        cmocka_unit_test(closing_does_not_wait_for_a_takeover_that_nobody_needs),
        cmocka_unit_test(a_dead_chunkserver_of_curvebs_does_not_keep_volumes_closed),
        cmocka_unit_test(a_silent_chunkserver_of_curvebs_is_asked_until_it_answers),
        cmocka_unit_test(one_answer_for_each_copyset_is_enough),
        cmocka_unit_test(success_of_all_servers_is_no_answer_for_a_copyset_that_none_lists),
        cmocka_unit_test(servers_are_counted_if_one_is_of_an_earlier_release),
        cmocka_unit_test(epoch_is_not_raised_until_each_copyset_has_a_majority),
        cmocka_unit_test(repeated_answers_of_a_server_count_once),
        cmocka_unit_test(takeover_fails_if_a_chunkserver_has_a_newer_epoch),
        cmocka_unit_test(failed_probe_raises_no_epoch_on_an_earlier_release),
        cmocka_unit_test(takeover_gets_time_to_finish_after_its_probe),
        cmocka_unit_test(probe_does_not_overrule_a_later_client_that_writes_meanwhile),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
