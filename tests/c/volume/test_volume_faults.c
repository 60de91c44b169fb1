// SPDX-License-Identifier: BSD-3-Clause
//
// A cluster that misbehaves: overload, lost connections, new leaders, fencing, the lease.
#include "bench.h"
#include "rpc/chunk_status.h"

// ---- Faults

static enum fake_verdict overload_twice(struct fake_seen *seen) {
    static int left = 2;
    if (is(seen, "WriteChunk") && left-- > 0) {
        seen->status = CG_STATUS(OVERLOAD);
        return FAKE_ANSWER_STATUS;
    }
    return FAKE_SERVE;
}

static void curvebs_overload_is_waited_out(void **state) {
    (void)state;
    struct bench *bench = bench_new(false);
    bench_start(bench, 0, 0);
    set_hook(bench, overload_twice);
    uint8_t data[4096] = {1};
    uint64_t start = cg_now_ns();
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    uint64_t took = cg_now_ns() - start;
    assert_in_range(took, 260 * CG_NS_PER_MS, 1500 * CG_NS_PER_MS); // 100 + 200 +-10 %
    assert_int_equal(STAT(bench, overloads), 2);
    assert_int_equal(STAT(bench, retries), 2);
    bench_end(bench);
}

// The first ones, and three tries after them.
static enum fake_verdict overload_thirteen_times(struct fake_seen *seen) {
    static int left = 13;
    if (is(seen, "WriteChunk") && left-- > 0) {
        seen->status = CG_STATUS(OVERLOAD);
        return FAKE_ANSWER_STATUS;
    }
    return FAKE_SERVE;
}

static void note_end(struct cg_io *io) {
    atomic_fetch_add((atomic_int *)io->user, 1);
}

static void start_writes(struct bench *bench, struct cg_io *ios, struct iovec *iov, int count,
                         atomic_int *done) {
    for (int i = 0; i < count; i++) {
        ios[i] = (struct cg_io){.op = CG_OP_WRITE,
                                .length = iov->iov_len,
                                .iov = iov,
                                .iovcnt = 1,
                                .done = note_end,
                                .user = done};
        ios[i].offset = (uint64_t)(ios[i].length * (uint64_t)i);
        cg_submit(bench->volume, &ios[i]);
    }
}

static void who_is_refused_first_is_served_first(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    set_hook(bench, overload_thirteen_times);
    enum { HALF = 10 };
    static struct cg_io ios[2 * HALF];
    uint8_t data[4096] = {1};
    struct iovec iov = {data, sizeof(data)};
    atomic_int done = 0;
    uint64_t start = cg_now_ns();
    start_writes(bench, ios, &iov, HALF, &done);
    AWAIT(STAT(bench, overloads) >= HALF);
    start_writes(bench, ios + HALF, &iov, HALF, &done); // not even sent before their turn
    AWAIT(atomic_load(&done) >= 2 * HALF);
    assert_true(cg_now_ns() - start < 10 * CG_NS_PER_S);
    uint64_t last = 0;
    unsigned seen = 0;
    pthread_mutex_lock(&bench->fake.lock);
    for (unsigned i = 0; i < bench->fake.log_count; i++) {
        const struct fake_log *entry = &bench->fake.log[i];
        if (strcmp(entry->method, "WriteChunk") == 0 && ++seen > 13) {
            assert_true(seen == 14 || entry->request.sequence > last);
            last = entry->request.sequence;
        }
    }
    pthread_mutex_unlock(&bench->fake.lock);
    assert_int_equal(13 + 2 * HALF, seen);
    for (int i = 0; i < 2 * HALF; i++) {
        assert_int_equal(ios[i].result, 0);
    }
    bench_end(bench);
}

static enum fake_verdict overload_always(struct fake_seen *seen) {
    if (is(seen, "WriteChunk")) {
        seen->status = CG_STATUS(OVERLOAD);
        return FAKE_ANSWER_STATUS;
    }
    return FAKE_SERVE;
}

static void the_line_ends_with_the_time_of_who_stands_in_it(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 400);
    set_hook(bench, overload_always);
    static struct cg_io ios[10];
    uint8_t data[4096] = {1};
    struct iovec iov = {data, sizeof(data)};
    atomic_int done = 0;
    start_writes(bench, ios, &iov, 10, &done);
    AWAIT(atomic_load(&done) >= 10);
    for (int i = 0; i < 10; i++) {
        assert_int_equal(ios[i].result, -ETIMEDOUT);
    }
    set_hook(bench, NULL);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    bench_end(bench);
}

static enum fake_verdict another_volumes_chunk(struct fake_seen *seen) {
    if (is(seen, "ReadChunk")) {
        seen->status = CG_STATUS(OTHER_VOLUME);
        return FAKE_ANSWER_STATUS;
    }
    return FAKE_SERVE;
}

static void a_chunk_of_another_volume_is_an_error_at_once(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    set_hook(bench, another_volumes_chunk);
    uint8_t data[4096] = {1};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), -EIO);
    assert_int_equal(fake_count(&bench->fake, "ReadChunk"), 1);
    bench_end(bench);
}

static enum fake_verdict lose_first_write(struct fake_seen *seen) {
    static int left = 1;
    return is(seen, "WriteChunk") && left-- > 0 ? FAKE_DO_AND_CLOSE : FAKE_SERVE;
}

static void a_lost_connection_repeats_the_same_write(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    set_hook(bench, lose_first_write);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(fake_count(&bench->fake, "WriteChunk"), 2);
    pthread_mutex_lock(&bench->fake.lock);
    const curve_chunkserver_ChunkRequest *seen[2];
    int found = 0;
    for (unsigned i = 0; i < bench->fake.log_count; i++) {
        if (strcmp(bench->fake.log[i].method, "WriteChunk") == 0) {
            seen[found++] = &bench->fake.log[i].request;
        }
    }
    assert_int_equal(seen[0]->clientId, seen[1]->clientId);
    assert_int_equal(seen[0]->sequence, seen[1]->sequence);
    assert_true(seen[1]->settledBelow <= seen[1]->sequence);
    assert_int_equal(bench->fake.duplicates, 1);
    pthread_mutex_unlock(&bench->fake.lock);
    bench_end(bench);
}

static enum fake_verdict drop_one_read(struct fake_seen *seen) {
    static int left = 1;
    return is(seen, "ReadChunk") && left-- > 0 ? FAKE_DROP : FAKE_SERVE;
}

static void an_unanswered_request_is_sent_again(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    set_hook(bench, drop_one_read);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(data[0], 7);
    assert_int_equal(STAT(bench, timeouts), 1);
    bench_end(bench);
}

static enum fake_verdict drop_all_data(struct fake_seen *seen) {
    return seen->chunk != NULL ? FAKE_DROP : FAKE_SERVE;
}

static void an_io_ends_at_its_deadline(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 700);
    set_hook(bench, drop_all_data);
    uint8_t data[4096] = {7};
    uint64_t start = cg_now_ns();
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), -ETIMEDOUT);
    assert_in_range(cg_now_ns() - start, 690 * CG_NS_PER_MS, 1200 * CG_NS_PER_MS);
    set_hook(bench, NULL);
    // Given up is settled: a late copy of it must not take effect.
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    pthread_mutex_lock(&bench->fake.lock);
    const curve_chunkserver_ChunkRequest *last = NULL;
    for (unsigned i = 0; i < bench->fake.log_count; i++) {
        if (strcmp(bench->fake.log[i].method, "WriteChunk") == 0) {
            last = &bench->fake.log[i].request;
        }
    }
    assert_int_equal(last->settledBelow, last->sequence);
    pthread_mutex_unlock(&bench->fake.lock);
    bench_end(bench);
}

static void *bring_up(void *argument) {
    struct fake *fake = argument;
    usleep(400000);
    fake_down(fake, fake_peer(fake, 0), false);
    return NULL;
}

static void a_chunkserver_that_comes_back_is_used_again(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    fake_down(&bench->fake, fake_peer(&bench->fake, 0), true);
    pthread_t up;
    assert_int_equal(pthread_create(&up, NULL, bring_up, &bench->fake), 0);
    uint64_t start = cg_now_ns();
    memset(data, 0, sizeof(data));
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(data[0], 7);
    assert_in_range(cg_now_ns() - start, 300 * CG_NS_PER_MS, 2000 * CG_NS_PER_MS);
    pthread_join(up, NULL);
    bench_end(bench);
}

// As after an outage of the network, when TCP waits long before it sends again.
static void a_connection_on_which_nothing_comes_is_given_up(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    int servers[] = {0, fake_peer(&bench->fake, 0)};
    unsigned accepted[2];
    for (unsigned i = 0; i < 2; i++) {
        accepted[i] = atomic_load(&bench->fake.servers[servers[i]].accepted);
        fake_stop_server(&bench->fake, servers[i], true);
    }
    struct cg_io io = {.op = CG_OP_READ, .length = sizeof(data), .iovcnt = 1};
    struct iovec iov = {data, sizeof(data)};
    atomic_int done = 0;
    io.iov = &iov;
    io.user = &done;
    io.done = count_done;
    cg_submit(bench->volume, &io);
    usleep(10500000); // the longest silence, from the next refresh of the lease on
    for (unsigned i = 0; i < 2; i++) {
        fake_stop_server(&bench->fake, servers[i], false);
    }
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, 0);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 8 * MIB), 0);
    for (unsigned i = 0; i < 2; i++) {
        assert_in_range(atomic_load(&bench->fake.servers[servers[i]].accepted) - accepted[i], 1, 6);
    }
    bench_end(bench);
}

static void a_new_leader_is_found_in_milliseconds(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.peer_count = 3;
    bench_start(bench, 0, 0);
    assert_int_equal(bench->fake.updates, 3);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.leader = 2;
    pthread_mutex_unlock(&bench->fake.lock);
    usleep(20000); // the first look for the leader has reached everybody
    unsigned asked = fake_count(&bench->fake, "GetLeader");
    uint64_t start = cg_now_ns();
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_in_range(cg_now_ns() - start, 0, 80 * CG_NS_PER_MS);
    assert_int_equal(data[0], 7);
    assert_int_equal(STAT(bench, redirects), 1);
    // All but the one that did not do were asked.
    usleep(20000);
    assert_int_equal(fake_count(&bench->fake, "GetLeader"), asked + 2);
    bench_end(bench);
}

static void a_dead_leader_is_replaced(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.peer_count = 3;
    bench_start(bench, 0, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    fake_down(&bench->fake, fake_peer(&bench->fake, 0), true);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.leader = 1;
    pthread_mutex_unlock(&bench->fake.lock);
    uint64_t start = cg_now_ns();
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_in_range(cg_now_ns() - start, 0, 500 * CG_NS_PER_MS);
    bench_end(bench);
}

static void another_metadata_server_is_used_when_one_is_gone(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.mds_count = 3;
    fake_start(&bench->fake);
    fake_down(&bench->fake, 0, true);
    fake_down(&bench->fake, 1, true);
    start_client(bench, CG_CLIENT_OWN_THREAD);
    open_volume(bench, 0, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    fake_down(&bench->fake, 2, true);
    fake_down(&bench->fake, 0, false);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 8 * MIB), 0);
    bench_end(bench);
}

static void a_missing_metadata_server_gives_a_clear_error(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    fake_start(&bench->fake);
    fake_down(&bench->fake, 0, true);
    start_client(bench, CG_CLIENT_OWN_THREAD);
    char error[256];
    assert_int_equal(try_open(bench, 0, 0, error, sizeof(error)), -ETIMEDOUT);
    assert_non_null(strstr(error, "no metadata server responds"));
    cg_client_destroy(bench->client);
    fake_stop(&bench->fake);
    free(bench);
}

static void opening_needs_every_chunkserver_to_know_the_epoch(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.peer_count = 2;
    fake_start(&bench->fake);
    fake_down(&bench->fake, fake_peer(&bench->fake, 1), true);
    start_client(bench, CG_CLIENT_OWN_THREAD);
    char error[256];
    assert_int_equal(try_open(bench, 0, 0, error, sizeof(error)), -ETIMEDOUT);
    assert_non_null(strstr(error, "did not confirm the new epoch"));
    fake_down(&bench->fake, fake_peer(&bench->fake, 1), false);
    open_volume(bench, 0, 0);
    bench_end(bench);
}

// Whether an opening succeeds with three chunkservers of which `missing` do not answer.
static bool opens_without(unsigned missing, uint32_t replicas) {
    struct bench *bench = bench_new(true);
    bench->fake.peer_count = 3;
    bench->fake.replicas = replicas;
    fake_start(&bench->fake);
    for (unsigned i = 0; i < missing; i++) {
        // One is dead, one is stopped.
        int server = fake_peer(&bench->fake, (int)i);
        fake_down(&bench->fake, server, i == 0);
        fake_stop_server(&bench->fake, server, i != 0);
    }
    start_client(bench, CG_CLIENT_OWN_THREAD);
    char error[256];
    int result = try_open(bench, 0, 0, error, sizeof(error));
    if (result == 0) {
        cg_volume_close(bench->volume);
    } else {
        assert_int_equal(result, -ETIMEDOUT);
        assert_non_null(strstr(error, "did not confirm the new epoch"));
    }
    cg_client_destroy(bench->client);
    fake_stop(&bench->fake);
    free(bench);
    return result == 0;
}

static void opening_needs_a_replica_of_every_copyset_to_know_the_epoch(void **state) {
    (void)state;
    assert_true(opens_without(1, 2));
    assert_true(opens_without(2, 3));
    assert_false(opens_without(2, 2));
    assert_false(opens_without(1, 1));
    assert_false(opens_without(3, 3));
    assert_false(opens_without(3, 9));
}

// ---- Fencing and the lease

static void a_later_owner_fences_the_earlier_one(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    struct cg_volume *first = bench->volume;
    open_volume(bench, 0, 0);
    assert_int_equal(cg_pwrite(first, data, sizeof(data), 0), -ESTALE);
    assert_int_equal(cg_pread(first, data, sizeof(data), 0), -ESTALE);
    assert_int_equal(cg_trim(first, 4096, 0), -ESTALE);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    cg_volume_close(first);
    bench_end(bench);
}

static void a_reader_is_fenced_by_its_epoch_too(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 0);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.store_epoch++;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), -ESTALE);
    bench_end(bench);
}

static void curvebs_io_pauses_when_the_lease_runs_out_and_goes_on_with_it(void **state) {
    (void)state;
    struct bench *bench = bench_new(false);
    bench->fake.lease_us = 400000;
    bench_start(bench, 0, 3000);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    fake_down(&bench->fake, 0, true);
    usleep(500000);
    // The chunkserver is well, but nobody renews the lease.
    struct cg_io io = {.op = CG_OP_READ, .length = 4096, .iovcnt = 1, .timeout_ms = 200};
    struct iovec iov = {data, sizeof(data)};
    atomic_int done = 0;
    io.iov = &iov;
    io.user = &done;
    io.done = count_done;
    unsigned before = fake_count(&bench->fake, "ReadChunk");
    cg_submit(bench->volume, &io);
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, -ETIMEDOUT);
    assert_int_equal(fake_count(&bench->fake, "ReadChunk"), before);
    // It waits, and goes on when the server is back.
    atomic_store(&done, 0);
    io.timeout_ms = 3000;
    cg_submit(bench->volume, &io);
    usleep(100000);
    assert_int_equal(atomic_load(&done), 0);
    fake_down(&bench->fake, 0, false);
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, 0);
    bench_end(bench);
}

// A volume with one written block, whose metadata server has been away for longer than the lease.
static struct bench *without_metadata_server(unsigned flags) {
    struct bench *bench = bench_new(true);
    bench->fake.lease_us = 400000;
    bench_start(bench, 0, 300);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    if (flags != 0) {
        cg_volume_close(bench->volume);
        open_volume(bench, flags, 300);
        assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    }
    fake_down(&bench->fake, 0, true);
    usleep(500000);
    return bench;
}

static void io_to_what_is_there_needs_no_metadata_server(void **state) {
    (void)state;
    struct bench *bench = without_metadata_server(0);
    uint8_t data[4096] = {8};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 3 * MIB), 0);
    memset(data, 0, sizeof(data));
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 3 * MIB), 0);
    assert_int_equal(data[0], 8);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 2 * MIB), 0); // never written
    assert_int_equal(data[0], 0);
    // The next owner is kept apart by the chunkservers alone.
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.store_epoch++;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), -ESTALE);
    bench_end(bench);
}

static void what_is_not_there_waits_for_the_lease(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.lease_us = 400000;
    bench_start(bench, 0, 300);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0); // remembered as a hole
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 8 * MIB), 0);
    fake_down(&bench->fake, 0, true);
    usleep(500000);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), -ETIMEDOUT);
    assert_int_equal(cg_write_zeroes(bench->volume, sizeof(data), 0, 0), -ETIMEDOUT);
    assert_int_equal(cg_trim(bench->volume, sizeof(data), 0), -ETIMEDOUT);
    struct iovec iov = {data, sizeof(data)};
    atomic_int done = 0;
    struct cg_io io = {.op = CG_OP_READ,
                       .length = sizeof(data),
                       .iov = &iov,
                       .iovcnt = 1,
                       .timeout_ms = 20000,
                       .done = count_done,
                       .user = &done};
    cg_submit(bench->volume, &io);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 8 * MIB), 0); // not behind it
    assert_int_equal(atomic_load(&done), 0);
    fake_down(&bench->fake, 0, false);
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, 0);
    bench_end(bench);
}

static void a_reader_without_lease_takes_no_missing_chunk_for_zeros(void **state) {
    (void)state;
    struct bench *bench = without_metadata_server(CG_OPEN_READ_ONLY);
    uint8_t data[4096];
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(data[0], 7);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 2 * MIB), -ETIMEDOUT);
    fake_down(&bench->fake, 0, false);
    usleep(300000);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 2 * MIB), 0);
    assert_int_equal(data[0], 0);
    bench_end(bench);
}

// A chunkserver describes a deleted chunk as one without blocks.
static void a_reader_without_lease_takes_no_empty_chunk_for_a_hole(void **state) {
    (void)state;
    struct bench *bench = without_metadata_server(CG_OPEN_READ_ONLY);
    struct cg_extent extent;
    assert_int_equal(cg_block_status(bench->volume, 8192, 0, &extent, 1), 1);
    assert_int_equal(extent.flags, CG_EXTENT_DATA);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.chunks[bench->fake.segments[0]].allocated[0] = 0;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_int_equal(cg_block_status(bench->volume, 8192, 0, &extent, 1), -ETIMEDOUT);
    fake_down(&bench->fake, 0, false);
    AWAIT(cg_block_status(bench->volume, 8192, 0, &extent, 1) == 1);
    assert_int_equal(extent.flags, CG_EXTENT_HOLE | CG_EXTENT_ZERO);
    bench_end(bench);
}

static int read_patiently(struct bench *bench) {
    uint8_t data[4096];
    int result;
    AWAIT((result = cg_pread(bench->volume, data, sizeof(data), 0)) != -ETIMEDOUT);
    return result;
}

static void a_reader_needs_the_metadata_server_after_a_takeover(void **state) {
    (void)state;
    struct bench *bench = without_metadata_server(CG_OPEN_READ_ONLY);
    uint8_t data[4096];
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.store_epoch = ++bench->fake.epoch;
    bench->fake.rewriter = true;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), -ETIMEDOUT);
    fake_down(&bench->fake, 0, false);
    assert_int_equal(read_patiently(bench), 0);
    // It has the epoch of a writer that can begin a rewrite, so only the lease protects it.
    fake_down(&bench->fake, 0, true);
    usleep(500000);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), -ETIMEDOUT);
    fake_down(&bench->fake, 0, false);
    assert_int_equal(read_patiently(bench), 0);
    bench_end(bench);
}

static void a_session_that_ended_is_opened_again_if_the_epoch_is_ours(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.lease_us = 400000;
    bench_start(bench, 0, 2000);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.session_gone = true;
    pthread_mutex_unlock(&bench->fake.lock);
    usleep(300000);
    assert_int_equal(fake_count(&bench->fake, "OpenFile"), 2);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.session_gone = true;
    bench->fake.epoch++;
    pthread_mutex_unlock(&bench->fake.lock);
    usleep(300000);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), -ESTALE);
    bench_end(bench);
}

static void set_cluster(struct bench *bench, unsigned long cluster, uint64_t epoch) {
    pthread_mutex_lock(&bench->fake.lock);
    atomic_store(&bench->fake.cluster, cluster);
    bench->fake.epoch = epoch;
    pthread_mutex_unlock(&bench->fake.lock);
    unsigned refreshes = fake_count(&bench->fake, "RefreshSession");
    // A fenced client would send no more refreshes.
    AWAIT(fake_count(&bench->fake, "RefreshSession") >= refreshes + 2);
}

static void another_clusters_metadata_server_is_not_listened_to(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.lease_us = 400000;
    atomic_store(&bench->fake.cluster, 1);
    bench_start(bench, 0, 5000);
    uint64_t epoch = bench->fake.epoch;
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    set_cluster(bench, 2, epoch + 1); // it has a volume of that name, in use by somebody
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    set_cluster(bench, 1, epoch);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 8 * MIB), 0); // a new segment
    // Nothing is open: it may be any cluster's again.
    cg_volume_close(bench->volume);
    atomic_store(&bench->fake.cluster, 2);
    open_volume(bench, 0, 5000);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    bench_end(bench);
}

static void resize_and_sequence_come_with_the_refresh(void **state) {
    (void)state;
    struct bench *bench = bench_new(false);
    bench->fake.lease_us = 400000;
    bench_start(bench, 0, 3000);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.size = 128 * MIB;
    bench->fake.seq = 5; // a snapshot was made: writes with the old one are BACKWARD
    pthread_mutex_unlock(&bench->fake.lock);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    usleep(250000);
    struct cg_volume_info info;
    cg_volume_info(bench->volume, &info);
    assert_int_equal(info.size, 128 * MIB);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 100 * MIB), 0);
    bench_end(bench);
}

int main(int argc, char **argv) {
    if (argc > 1) {
        cmocka_set_test_filter(argv[1]);
    }
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(curvebs_overload_is_waited_out),
        cmocka_unit_test(who_is_refused_first_is_served_first),
        cmocka_unit_test(the_line_ends_with_the_time_of_who_stands_in_it),
        cmocka_unit_test(a_chunk_of_another_volume_is_an_error_at_once),
        cmocka_unit_test(a_lost_connection_repeats_the_same_write),
        cmocka_unit_test(an_unanswered_request_is_sent_again),
        cmocka_unit_test(an_io_ends_at_its_deadline),
        cmocka_unit_test(a_chunkserver_that_comes_back_is_used_again),
        cmocka_unit_test(a_connection_on_which_nothing_comes_is_given_up),
        cmocka_unit_test(a_new_leader_is_found_in_milliseconds),
        cmocka_unit_test(a_dead_leader_is_replaced),
        cmocka_unit_test(another_metadata_server_is_used_when_one_is_gone),
        cmocka_unit_test(a_missing_metadata_server_gives_a_clear_error),
        cmocka_unit_test(opening_needs_every_chunkserver_to_know_the_epoch),
        cmocka_unit_test(opening_needs_a_replica_of_every_copyset_to_know_the_epoch),
        cmocka_unit_test(a_later_owner_fences_the_earlier_one),
        cmocka_unit_test(a_reader_is_fenced_by_its_epoch_too),
        cmocka_unit_test(curvebs_io_pauses_when_the_lease_runs_out_and_goes_on_with_it),
        cmocka_unit_test(io_to_what_is_there_needs_no_metadata_server),
        cmocka_unit_test(what_is_not_there_waits_for_the_lease),
        cmocka_unit_test(a_reader_without_lease_takes_no_missing_chunk_for_zeros),
        cmocka_unit_test(a_reader_without_lease_takes_no_empty_chunk_for_a_hole),
        cmocka_unit_test(a_reader_needs_the_metadata_server_after_a_takeover),
        cmocka_unit_test(another_clusters_metadata_server_is_not_listened_to),
        cmocka_unit_test(a_session_that_ended_is_opened_again_if_the_epoch_is_ours),
        cmocka_unit_test(resize_and_sequence_come_with_the_refresh),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
