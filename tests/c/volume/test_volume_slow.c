// SPDX-License-Identifier: BSD-3-Clause
//
// Slow servers are waited for, and dead ones are not.
#include <linux/filter.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include "bench.h"

static const char *slow_method;
static atomic_uint slow_ms;

static enum fake_verdict answer_late(struct fake_seen *seen) {
    if (is(seen, slow_method)) {
        seen->delay_ms = atomic_load(&slow_ms);
    }
    return FAKE_SERVE;
}

// The delay also holds up the later requests of the connection.
static void slow_down(struct bench *bench, const char *method, unsigned ms) {
    set_hook(bench, NULL);
    slow_method = method;
    atomic_store(&slow_ms, ms);
    set_hook(bench, answer_late);
}

static unsigned connections(struct bench *bench, int server) {
    return atomic_load(&bench->fake.servers[server].accepted);
}

static struct bench *bench_with_data(struct bench *bench, uint64_t timeout_ms) {
    bench->fake.lease_us = 60000000;
    bench_start(bench, 0, timeout_ms);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    return bench;
}

struct pending {
    struct cg_io io;
    struct iovec iov;
    atomic_int done;
    uint8_t data[4096];
};

static void submit(struct cg_volume *volume, struct pending *one, enum cg_op op, uint64_t offset) {
    one->iov = (struct iovec){one->data, sizeof(one->data)};
    one->io = (struct cg_io){.op = op,
                             .offset = offset,
                             .length = sizeof(one->data),
                             .iov = &one->iov,
                             .iovcnt = 1,
                             .done = count_done,
                             .user = &one->done};
    atomic_store(&one->done, 0);
    cg_submit(volume, &one->io);
}

static int result_of(struct pending *one) {
    AWAIT(atomic_load(&one->done) != 0);
    return one->io.result;
}

// ---- Metadata servers

static void slow_mds_is_asked_once(void **state) {
    (void)state;
    for (int servers = 1; servers <= 2; servers++) {
        struct bench *bench = bench_new(true);
        bench->fake.mds_count = servers;
        bench_with_data(bench, 0);
        fake_down(&bench->fake, 1, servers == 2); // a standby
        unsigned asked = fake_count(&bench->fake, "GetOrAllocateSegment");
        slow_down(bench, "GetOrAllocateSegment", 3000);
        uint8_t data[4096] = {8};
        assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 8 * MIB), 0);
        assert_int_equal(fake_count(&bench->fake, "GetOrAllocateSegment"), asked + 1);
        assert_int_equal(connections(bench, 0), 1);
        bench_end(bench);
    }
}

static void frozen_mds_is_left_when_another_leads(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.mds_count = 3;
    bench_with_data(bench, 4000); // shorter than the silence after which a connection is replaced
    fake_stop_server(&bench->fake, 0, true);
    fake_stop_server(&bench->fake, 1, true);
    uint8_t data[4096] = {8};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 8 * MIB), 0);
    bench_end(bench);
}

static void late_renewal_counts_from_its_request(void **state) {
    (void)state;
    struct bench *bench = bench_new(false);
    bench->fake.lease_us = 2000000;
    bench_start(bench, 0, 4000);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    // Each reply arrives after three quarters of the lease that it grants.
    slow_down(bench, "RefreshSession", 1600);
    unsigned asked = fake_count(&bench->fake, "RefreshSession");
    AWAIT(fake_count(&bench->fake, "RefreshSession") >= asked + 2);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), -ETIMEDOUT);
    atomic_store(&slow_ms, 700);
    AWAIT(cg_pread(bench->volume, data, sizeof(data), 0) == 0);
    bench_end(bench);
}

// The promise that the segment stays a hole has expired when the answer arrives, or there is none.
static void late_hole_serves_only_the_reads_before_the_question(void **state) {
    (void)state;
    for (unsigned promise_ms = 0; promise_ms <= 300; promise_ms += 300) {
        struct bench *bench = bench_new(true);
        bench->fake.unallocated_for_ms = promise_ms;
        bench_with_data(bench, 0);
        struct cg_client *writers_client = bench->client;
        struct cg_volume *writer = bench->volume;
        start_client(bench, CG_CLIENT_OWN_THREAD);
        open_volume(bench, CG_OPEN_READ_ONLY, 0);
        unsigned asked = fake_count(&bench->fake, "GetOrAllocateSegment");
        slow_down(bench, "GetOrAllocateSegment", 3000);
        struct pending before = {.data = {1}}, after = {.data = {1}};
        submit(bench->volume, &before, CG_OP_READ, 8 * MIB);
        AWAIT(fake_count(&bench->fake, "GetOrAllocateSegment") > asked);
        set_hook(bench, NULL);
        usleep(promise_ms * 1000);
        uint8_t data[4096] = {8};
        assert_int_equal(cg_pwrite(writer, data, sizeof(data), 8 * MIB), 0);
        submit(bench->volume, &after, CG_OP_READ, 8 * MIB);
        assert_int_equal(result_of(&before), 0);
        assert_int_equal(before.data[0], 0);
        assert_int_equal(result_of(&after), 0);
        assert_int_equal(after.data[0], 8);
        cg_volume_close(writer);
        cg_client_destroy(writers_client);
        bench_end(bench);
    }
}

// Holds up a reader's connection, so that all its reads are submitted before the first answer.
static enum fake_verdict first_question_is_slow(struct fake_seen *seen) {
    if (is(seen, "GetOrAllocateSegment")) {
        seen->delay_ms = atomic_exchange(&slow_ms, 0);
    }
    return FAKE_SERVE;
}

static void many_reads_of_holes_share_a_question(void **state) {
    (void)state;
    enum { READS = 60, WRITTEN = 40 };
    for (int lists = 0; lists <= 1; lists++) {
        struct bench *bench = bench_new(true);
        bench->fake.size = (1 + READS) * 4 * MIB;
        bench->fake.lists_segments = lists;
        bench_with_data(bench, 0);
        struct cg_volume *writer = bench->volume;
        open_volume(bench, CG_OPEN_READ_ONLY, 0);
        AWAIT(fake_count(&bench->fake, "ListSegments") >= 2); // both handles have their maps
        uint8_t data[4096] = {8};
        assert_int_equal(cg_pwrite(writer, data, sizeof(data), (1 + WRITTEN) * 4 * MIB), 0);
        unsigned asked = fake_count(&bench->fake, "GetOrAllocateSegment");
        atomic_store(&slow_ms, 100);
        set_hook(bench, first_question_is_slow);
        static struct pending reads[READS];
        for (unsigned i = 0; i < READS; i++) {
            reads[i].data[0] = 1;
            submit(bench->volume, &reads[i], CG_OP_READ, (1 + i) * 4 * MIB);
        }
        for (unsigned i = 0; i < READS; i++) {
            assert_int_equal(result_of(&reads[i]), 0);
            assert_int_equal(reads[i].data[0], i == WRITTEN ? 8 : 0);
        }
        asked = fake_count(&bench->fake, "GetOrAllocateSegment") - asked;
        assert_int_equal(asked, lists ? 8 + 1 : READS);
        cg_volume_close(writer);
        bench_end(bench);
    }
}

// The single questions stay unanswered meanwhile, so later reads also wait for a page.
static enum fake_verdict pages_are_slow(struct fake_seen *seen) {
    seen->delay_ms = is(seen, "ListSegments") ? 1000 : 0;
    return is(seen, "GetOrAllocateSegment") ? FAKE_DROP : FAKE_SERVE;
}

static void late_page_serves_only_the_reads_before_the_question(void **state) {
    (void)state;
    enum { READS = 12 };
    struct bench *bench = bench_new(true);
    bench->fake.lists_segments = true;
    bench_with_data(bench, 0);
    struct cg_client *writers_client = bench->client;
    struct cg_volume *writer = bench->volume;
    start_client(bench, CG_CLIENT_OWN_THREAD);
    open_volume(bench, CG_OPEN_READ_ONLY, 3000);
    AWAIT(fake_count(&bench->fake, "ListSegments") >= 2);
    set_hook(bench, pages_are_slow);
    static struct pending reads[READS];
    for (unsigned i = 0; i < READS; i++) {
        submit(bench->volume, &reads[i], CG_OP_READ, (1 + i) * 4 * MIB);
    }
    AWAIT(fake_count(&bench->fake, "ListSegments") >= 3);
    set_hook(bench, NULL);
    uint8_t data[4096] = {8};
    assert_int_equal(cg_pwrite(writer, data, sizeof(data), 60 * MIB), 0);
    struct pending after = {0};
    submit(bench->volume, &after, CG_OP_READ, 60 * MIB);
    assert_int_equal(result_of(&after), 0);
    assert_int_equal(after.data[0], 8);
    cg_volume_close(writer);
    cg_client_destroy(writers_client);
    for (unsigned i = 0; i < READS; i++) {
        assert_int_equal(result_of(&reads[i]), i < 8 ? -ETIMEDOUT : 0);
    }
    bench_end(bench);
}

// ---- Chunkservers

static void slow_disk_receives_each_write_once(void **state) {
    (void)state;
    enum { WRITES = 24 };
    for (int native = 0; native <= 1; native++) {
        struct bench *bench = bench_new(native);
        bench->fake.peer_count = 3;
        bench_with_data(bench, 0);
        slow_down(bench, "WriteChunk", 100);
        static struct pending writes[WRITES];
        for (unsigned i = 0; i < WRITES; i++) {
            submit(bench->volume, &writes[i], CG_OP_WRITE, i * 4096);
        }
        for (unsigned i = 0; i < WRITES; i++) {
            assert_int_equal(result_of(&writes[i]), 0);
        }
        atomic_store(&slow_ms, 2500); // and silent meanwhile
        submit(bench->volume, &writes[0], CG_OP_WRITE, 0);
        assert_int_equal(result_of(&writes[0]), 0);
        assert_int_equal(fake_count(&bench->fake, "WriteChunk"), 1 + WRITES + 1);
        assert_int_equal(connections(bench, fake_peer(&bench->fake, 0)), 1);
        bench_end(bench);
    }
}

static enum fake_verdict chunkservers_answer_late(struct fake_seen *seen) {
    seen->delay_ms = seen->server >= fake_peer(seen->fake, 0) ? 1200 : 0;
    return FAKE_SERVE;
}

static void slow_chunkservers_confirm_the_epoch_and_name_the_leader(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.peer_count = 3;
    bench->fake.hook = chunkservers_answer_late;
    bench_with_data(bench, 0);
    assert_int_equal(fake_count(&bench->fake, "UpdateEpoch"), 3);
    assert_int_equal(fake_count(&bench->fake, "WriteChunk"), 1);
    bench_end(bench);
}

static void frozen_curvebs_leader_is_left_when_another_leads(void **state) {
    (void)state;
    struct bench *bench = bench_new(false);
    bench->fake.peer_count = 3;
    bench_with_data(bench, 4000);
    fake_stop_server(&bench->fake, fake_peer(&bench->fake, 0), true);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.leader = 1;
    pthread_mutex_unlock(&bench->fake.lock);
    uint8_t data[4096] = {8};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(fake_byte(&bench->fake, 0), 8);
    bench_end(bench);
}

// ---- The network

// Makes the kernel discard all packets for the connections that the server has now.
static void lose_packets(const struct fake_server *server) {
    struct sock_filter discard = BPF_STMT(BPF_RET | BPF_K, 0);
    struct sock_fprog program = {.len = 1, .filter = &discard};
    for (int fd = 0; fd < 256; fd++) {
        struct sockaddr_in local = {0};
        socklen_t length = sizeof(local);
        if (fd != server->listener && getsockname(fd, (struct sockaddr *)&local, &length) == 0 &&
            local.sin_family == AF_INET && ntohs(local.sin_port) == server->port) {
            assert_int_equal(
                setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, &program, sizeof(program)), 0);
        }
    }
}

static void connection_that_loses_packets_is_replaced_early(void **state) {
    (void)state;
    for (int server = 0; server < 2; server++) {
        struct bench *bench =
            bench_with_data(bench_new(true), CG_CHANNEL_SILENCE_MAX_NS / CG_NS_PER_MS - 100);
        lose_packets(&bench->fake.servers[server]);
        uint8_t data[4096] = {8};
        assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 8 * MIB), 0);
        assert_int_equal(connections(bench, server), 2);
        bench_end(bench);
    }
}

static enum fake_verdict reset_at_write(struct fake_seen *seen) {
    return is(seen, "WriteChunk") ? FAKE_CLOSE : FAKE_SERVE;
}

static void retries_back_off_after_resets(void **state) {
    (void)state;
    struct bench *bench = bench_with_data(bench_new(false), 3000);
    set_hook(bench, reset_at_write);
    uint8_t data[4096] = {8};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), -ETIMEDOUT);
    assert_in_range(STAT(bench, retries), 1, 7); // after 0.1, 0.2, 0.4, and then every 0.8 s
    bench_end(bench);
}

int main(int argc, char **argv) {
    if (argc > 1) {
        cmocka_set_test_filter(argv[1]);
    }
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(slow_mds_is_asked_once),
        cmocka_unit_test(frozen_mds_is_left_when_another_leads),
        cmocka_unit_test(late_renewal_counts_from_its_request),
        cmocka_unit_test(late_hole_serves_only_the_reads_before_the_question),
        cmocka_unit_test(many_reads_of_holes_share_a_question),
        cmocka_unit_test(late_page_serves_only_the_reads_before_the_question),
        cmocka_unit_test(slow_disk_receives_each_write_once),
        cmocka_unit_test(slow_chunkservers_confirm_the_epoch_and_name_the_leader),
        cmocka_unit_test(frozen_curvebs_leader_is_left_when_another_leads),
        cmocka_unit_test(connection_that_loses_packets_is_replaced_early),
        cmocka_unit_test(retries_back_off_after_resets),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
