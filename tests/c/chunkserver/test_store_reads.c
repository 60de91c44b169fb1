// SPDX-License-Identifier: BSD-3-Clause
//
// Long reads (decision 117): which go past the page cache, their pieces, and what is read ahead.
// All blocks have the same checksum, so that no stale one is caught by it.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <fcntl.h>
#include <string.h>

#include "chunkserver/chunks/read_ahead.h"
#include "chunkserver/chunks/repack.h"
#include "simstore.h"

#define LONG    8U  // blocks: the shortest long read
#define STRETCH 32U // blocks
#define BLOCKS  128U
#define CHUNK   1U
#define OLD     0x11
#define NEW     0x22

static struct simstore s;

// ---- A disk that counts, with the page cache of one chunk

static struct {
    const struct cg_disk_ops *inner;
    struct cg_disk_ops ops;
    bool is_direct[256];
    bool cached[8192];  // pages
    bool probe_fetches; // as RWF_NOWAIT does in kernels after 6.1
    struct counts {
        unsigned probes, marks, direct_reads, direct_blocks, buffered_reads, dispatches;
    } counts;
} disk;

static int counting_open(struct cg_disk *base, const char *path, int flags) {
    int handle = disk.inner->open(base, path, flags);
    if (handle >= 0) {
        disk.is_direct[handle] = (flags & O_DIRECT) != 0;
    }
    return handle;
}

static bool counting_is_cached(struct cg_disk *base, int handle, uint64_t offset) {
    (void)base;
    assert_false(disk.is_direct[handle]);
    disk.counts.probes++;
    bool cached = disk.cached[offset / CG_BLOCK_SIZE];
    disk.cached[offset / CG_BLOCK_SIZE] = cached || disk.probe_fetches;
    return cached;
}

static void counting_prefetch(struct cg_disk *base, int handle, uint64_t offset) {
    (void)base;
    assert_false(disk.is_direct[handle]);
    disk.counts.marks++;
    disk.cached[offset / CG_BLOCK_SIZE] = true;
}

static int64_t counting_read_cached(struct cg_disk *base, int handle, const struct iovec *iov,
                                    int iovcnt, uint64_t offset) {
    assert_int_equal(1, iovcnt);
    if (offset >= CG_CHUNK_DATA_OFFSET &&
        memchr(disk.cached + offset / CG_BLOCK_SIZE, false, iov->iov_len / CG_BLOCK_SIZE) != NULL) {
        return -EAGAIN;
    }
    return disk.inner->read(base, handle, iov->iov_base, iov->iov_len, offset);
}

static void counting_submit(struct cg_disk *base, struct cg_file_op *op) {
    if (op->opcode == CG_FILE_READ) {
        unsigned blocks = (unsigned)(op->iov->iov_len / CG_BLOCK_SIZE);
        if (disk.is_direct[op->fd]) {
            disk.counts.direct_reads++;
            disk.counts.direct_blocks += blocks;
        } else {
            disk.counts.buffered_reads++;
            memset(disk.cached + op->offset / CG_BLOCK_SIZE, true, blocks);
        }
    }
    disk.inner->submit(base, op);
}

static void counting_dispatch(struct cg_disk *base) {
    (void)base;
    disk.counts.dispatches++;
}

static void create(bool refuse_direct) {
    memset(&disk, 0, sizeof(disk));
    simstore_create(&s, 1);
    simdisk_destroy(s.sim);
    s.sim = simdisk_create(&(struct simdisk_options){.seed = 1, .refuse_direct = refuse_direct});
    struct cg_disk *base = simdisk_disk(s.sim);
    disk.inner = base->ops;
    disk.ops = *base->ops;
    disk.ops.open = counting_open;
    disk.ops.is_cached = counting_is_cached;
    disk.ops.prefetch = counting_prefetch;
    disk.ops.read_cached = counting_read_cached;
    disk.ops.submit = counting_submit;
    disk.ops.dispatch = counting_dispatch;
    base->ops = &disk.ops;
    s.own_checksums = true;
    s.options.direct_bytes = LONG / 4 * CG_BLOCK_SIZE;
}

// ---- The client

static uint8_t content[2][1024]; // of each block of the chunks: now, and in the snapshot

static unsigned wrong_blocks; // or failed ones

struct request {
    uint32_t first, count;
    const uint8_t *expected;
};

static void check_data(void *user, const struct cg_read_result *result) {
    struct request *request = user;
    s.pending--;
    for (uint32_t i = 0; i < request->count; i++) {
        wrong_blocks += result->status != CG_STATUS(SUCCESS) ||
                        request->expected[request->first + i] != result->data[i * CG_BLOCK_SIZE];
    }
    test_free(request);
}

static void start_read(uint64_t chunk, uint32_t first, uint32_t count) {
    struct request *request = test_malloc(sizeof(*request));
    *request = (struct request){first, count, content[s.shown != 0]};
    s.pending++;
    cg_store_read(s.store, &(struct cg_query){.kind = CG_READ_DATA,
                                              .copyset = simstore_copyset(&s, chunk),
                                              .chunk_id = chunk,
                                              .snapshot = s.shown,
                                              .offset = first * CG_BLOCK_SIZE,
                                              .size = count * CG_BLOCK_SIZE,
                                              .done = check_data,
                                              .user = request});
}

static void settle(void) {
    for (unsigned turns = 0; !cg_store_idle(s.store) || simdisk_pending(s.sim) > 0; turns++) {
        assert_in_range(turns, 0, 100000);
        simstore_turn(&s);
    }
    unsigned wrong = wrong_blocks;
    wrong_blocks = 0;
    assert_int_equal(0, wrong);
    assert_int_equal(0, s.pending);
}

// Also waits for what it makes the store read ahead.
static void read_blocks(uint64_t chunk, uint32_t first, uint32_t count) {
    start_read(chunk, first, count);
    settle();
}

static struct counts read_chunk(uint32_t count) {
    disk.counts = (struct counts){0};
    for (uint32_t first = 0; first < BLOCKS; first += count) {
        read_blocks(CHUNK, first, count);
    }
    return disk.counts;
}

static void mutate(enum cg_op_kind kind, uint64_t chunk, uint32_t first, uint32_t count,
                   uint8_t fill) {
    assert_int_equal(CG_STATUS(SUCCESS),
                     simstore_mutate_patiently(&s, kind, chunk, first, count, fill));
    memset(content[0] + first, fill, count);
}

static void take_snapshot(void) {
    s.sn++;
    memcpy(content[1], content[0], sizeof(content[0]));
}

static void drop_cache(void) {
    memset(disk.cached, 0, sizeof(disk.cached));
    disk.counts = (struct counts){0};
}

static void save_and_drop_cache(void) {
    settle();
    assert_true(simstore_checkpoint(&s) || !cg_store_unsaved(s.store));
    settle();
    drop_cache();
}

static void open_and_fill(uint32_t chunks) {
    assert_int_equal(0, simstore_open(&s));
    for (uint64_t chunk = CHUNK; chunk < CHUNK + chunks; chunk++) {
        for (uint32_t first = 0; first < s.options.chunk_size / CG_BLOCK_SIZE; first += BLOCKS) {
            mutate(CG_MUTATE_WRITE, chunk, first, BLOCKS, OLD);
        }
    }
    save_and_drop_cache();
}

static void begin(void) {
    create(false);
    open_and_fill(1);
}

static int end(void **state) {
    (void)state;
    simstore_destroy(&s); // its pool must have all buffers back
    return 0;
}

// Every second block lies in another region, and stays there.
static void age(void) {
    s.store->options.wal_bytes = UINT64_MAX / 2; // there seems to be no room for repacking
    take_snapshot();
    for (uint32_t block = 1; block < BLOCKS; block += 2) {
        mutate(CG_MUTATE_WRITE, CHUNK, block, 1, (uint8_t)(NEW + block));
    }
    save_and_drop_cache();
}

// ---- Direct or cached

static void check_three_passes(uint32_t count) {
    drop_cache();
    struct counts first = read_chunk(count);
    assert_int_equal(BLOCKS, first.direct_blocks);
    assert_int_equal(0, first.buffered_reads);
    assert_int_equal(BLOCKS / STRETCH, first.probes);
    assert_int_equal(BLOCKS / STRETCH, first.marks);
    struct counts second = read_chunk(count);
    assert_int_equal(0, second.direct_reads);
    assert_int_equal(BLOCKS / count, second.buffered_reads);
    struct counts third = read_chunk(count);
    assert_int_equal(0, third.direct_reads + third.buffered_reads + third.marks);
}

static void the_first_pass_is_direct_and_the_second_fills_the_cache(void **state) {
    (void)state;
    begin();
    for (int fetches = 0; fetches < 2; fetches++) {
        disk.probe_fetches = fetches;
        check_three_passes(LONG);
        check_three_passes(STRETCH);
    }
}

static void a_single_range_gets_cached_when_it_is_repeated(void **state) {
    (void)state;
    begin();
    for (int i = 0; i < 4; i++) {
        read_blocks(CHUNK, 5, LONG);
    }
    assert_int_equal(1, disk.counts.direct_reads);
    assert_int_equal(1, disk.counts.buffered_reads);
}

static void short_reads_do_not_ask_the_page_cache(void **state) {
    (void)state;
    begin();
    struct counts counts = read_chunk(LONG / 2);
    assert_int_equal(0, counts.probes + counts.direct_reads + counts.dispatches);
}

static void unsynced_blocks_are_read_through_the_cache(void **state) {
    (void)state;
    begin();
    mutate(CG_MUTATE_WRITE, CHUNK, STRETCH + 3, 1, NEW);
    settle();
    struct counts counts = read_chunk(STRETCH);
    assert_int_equal(BLOCKS - STRETCH, counts.direct_blocks);
    assert_int_equal(1, counts.buffered_reads);
}

static void the_cache_serves_all_if_direct_io_is_refused(void **state) {
    (void)state;
    create(true);
    open_and_fill(1);
    assert_int_equal(0, simstore_restart(&s)); // it has not met the refusal yet
    simstore_expect(&s, CHUNK, 0, OLD);
    struct counts counts = read_chunk(LONG);
    assert_int_equal(BLOCKS / LONG, counts.buffered_reads);
    assert_int_equal(1, counts.probes);
}

static void bulk_reads_of_a_snapshot_leave_nothing_in_the_cache(void **state) {
    (void)state;
    begin();
    age();
    s.shown = 1;
    for (int pass = 0; pass < 2; pass++) {
        struct counts counts = read_chunk(STRETCH);
        assert_int_equal(BLOCKS, counts.direct_blocks);
        assert_int_equal(0, counts.marks + counts.buffered_reads);
    }
}

// ---- Pieces

static void pieces_are_submitted_together(void **state) {
    (void)state;
    begin();
    age();
    start_read(CHUNK, 1, LONG);
    assert_int_equal(LONG, disk.counts.direct_reads);
    start_read(CHUNK, 64, LONG - 1);
    assert_int_equal(LONG - 1, disk.counts.buffered_reads);
    settle();
}

static void pieces_in_flight_are_bounded(void **state) {
    (void)state;
    enum { READS = 8, FULL = CG_STORE_PIECES_MAX / CG_READ_PIECES_MAX };
    begin();
    age();
    for (unsigned i = 1; i <= READS; i++) {
        start_read(CHUNK, 0, BLOCKS);
        memset(disk.cached, 0, sizeof(disk.cached));
        assert_int_equal(i <= FULL ? i * CG_READ_PIECES_MAX : CG_STORE_PIECES_MAX + i - FULL,
                         simdisk_pending(s.sim));
    }
    while (s.pending > 0) {
        assert_in_range(simdisk_pending(s.sim), 1, CG_STORE_PIECES_MAX + READS);
        simstore_turn(&s);
    }
    settle();
    assert_int_equal(READS * BLOCKS, disk.counts.direct_blocks);
}

// Their cells lie beyond the end of the file.
static void blocks_that_were_trimmed_after_a_snapshot_are_not_read(void **state) {
    (void)state;
    begin();
    s.store->options.wal_bytes = UINT64_MAX / 2;
    take_snapshot();
    mutate(CG_MUTATE_TRIM, CHUNK, 10, 5, 0);
    save_and_drop_cache();
    struct counts counts = read_chunk(STRETCH);
    assert_int_equal(BLOCKS - 5, counts.direct_blocks);
    assert_int_equal(0, counts.buffered_reads);
    drop_cache();
    read_blocks(CHUNK, 15 - LONG, LONG);
    assert_true(disk.cached[CG_CHUNK_DATA_OFFSET / CG_BLOCK_SIZE + 14]);
}

// ---- Reading ahead

static void a_stream_finds_its_next_requests_read(void **state) {
    (void)state;
    begin();
    read_blocks(CHUNK, 0, LONG);
    assert_int_equal(1 + CG_AHEAD_REQUESTS, disk.counts.direct_reads);
    for (uint32_t first = LONG; first < BLOCKS; first += LONG) {
        start_read(CHUNK, first, LONG);
        assert_int_equal(0, s.pending);
        settle();
    }
    assert_int_equal(BLOCKS, disk.counts.direct_blocks);
    assert_int_equal(BLOCKS / LONG - CG_AHEAD_REQUESTS, disk.counts.dispatches);
}

static void a_deep_stream_reads_each_block_once(void **state) {
    (void)state;
    begin();
    age();
    for (uint32_t first = 0; first < BLOCKS; first += LONG) {
        start_read(CHUNK, first, LONG);
    }
    assert_int_equal(BLOCKS / LONG, s.pending);
    settle();
    assert_int_equal(BLOCKS, disk.counts.direct_blocks);
}

static void a_snapshot_does_not_get_the_volumes_buffer(void **state) {
    (void)state;
    begin();
    age();
    read_blocks(CHUNK, 0, LONG);
    s.shown = 1;
    read_blocks(CHUNK, LONG, LONG);
}

static void overwrite(void) {
    mutate(CG_MUTATE_WRITE, CHUNK, LONG + 1, 2, NEW);
}

static void overwrite_in_the_backlog(void) {
    s.store->options.backlog = CG_BACKLOG_ALWAYS;
    mutate(CG_MUTATE_WRITE, CHUNK, LONG + 1, 1, NEW);
    simstore_expect(&s, CHUNK, LONG + 1, NEW);
    assert_int_equal(1, cg_backlog_stats(s.store).added_blocks);
}

static void trim_and_write(void) {
    mutate(CG_MUTATE_TRIM, CHUNK, LONG, LONG, 0);
    overwrite();
}

static void overwrite_after_a_snapshot(void) {
    take_snapshot();
    overwrite();
}

static void overwrite_and_delete_the_snapshot(void) {
    overwrite_after_a_snapshot();
    s.deleted = s.sn;
    assert_int_equal(CG_STATUS(SUCCESS), simstore_delete_snapshots(&s, CHUNK));
}

static void delete_and_create(void) {
    mutate(CG_MUTATE_DELETE, CHUNK, 0, BLOCKS, 0);
    overwrite();
}

// The chunk comes back to the same place in memory, as it does after a state copy.
static void evict_and_overwrite(void) {
    assert_true(cg_chunks_forget(simstore_copyset(&s, CHUNK)));
    mutate(CG_MUTATE_WRITE, CHUNK, LONG + 1, 1, NEW);
}

static void (*const changes[])(void) = {
    overwrite,
    overwrite_in_the_backlog,
    trim_and_write,
    overwrite_after_a_snapshot,
    overwrite_and_delete_the_snapshot,
    delete_and_create,
    evict_and_overwrite,
};

static void a_change_discards_what_was_read_ahead(void **state) {
    for (size_t i = 0; i < 2 * sizeof(changes) / sizeof(changes[0]); i++) {
        if (i > 0) {
            end(state);
        }
        begin();
        read_blocks(CHUNK, 0, LONG);
        assert_int_equal(1 + CG_AHEAD_REQUESTS, disk.counts.direct_reads);
        uint64_t expires_ns = cg_reactor_now(s.reactor) + CG_AHEAD_KEPT_NS;
        changes[i / 2]();
        if (i % 2 != 0) {
            save_and_drop_cache();
        }
        read_blocks(CHUNK, LONG, LONG);
        assert_true(cg_reactor_now(s.reactor) < expires_ns);
    }
}

// Another entry keeps the chunk's version odd, and so hides the write.
static void nothing_is_read_ahead_while_an_entry_is_applied(void **state) {
    (void)state;
    begin();
    struct cg_chunk *chunk = cg_chunk_find(simstore_copyset(&s, CHUNK), CHUNK);
    cg_chunk_announce(chunk, BLOCKS - 1, 1);
    read_blocks(CHUNK, 0, LONG);
    overwrite();
    read_blocks(CHUNK, LONG, LONG);
    cg_chunk_withdraw(chunk, BLOCKS - 1, 1);
}

// The file has the old block until the checkpoint, which applies no entry.
static void nothing_is_read_ahead_under_the_backlog(void **state) {
    (void)state;
    begin();
    overwrite_in_the_backlog();
    drop_cache();
    read_blocks(CHUNK, 0, LONG);
    assert_int_equal(1, disk.counts.direct_reads);
    save_and_drop_cache();
    read_blocks(CHUNK, LONG, LONG);
}

// A read that is still in flight could find other versions in its cells.
static void repacking_discards_what_was_read_ahead(void **state) {
    (void)state;
    begin();
    uint64_t wal_bytes = s.store->options.wal_bytes;
    age();
    read_blocks(CHUNK, 0, LONG);
    s.store->options.wal_bytes = wal_bytes;
    cg_repack_tend(s.store);
    settle();
    assert_true(cg_repack_bytes(s.store) > 0);
    drop_cache();
    read_blocks(CHUNK, LONG, LONG);
    assert_int_equal((1 + CG_AHEAD_REQUESTS) * LONG, disk.counts.direct_blocks);
}

static void removed(void *user, int status) {
    assert_int_equal(0, status);
    *(bool *)user = true;
}

static void a_replica_is_removed_while_the_disk_reads_ahead(void **state) {
    (void)state;
    begin();
    read_blocks(CHUNK, 0, LONG);
    simdisk_hold_reads(s.sim, true);
    start_read(CHUNK, LONG, LONG);
    assert_int_equal(0, s.pending);
    assert_int_equal(1, simdisk_pending(s.sim));
    bool done = false;
    cg_store_remove_copyset(s.store, 1, 1 + CHUNK % 2, 1, removed, &done);
    simstore_run(&s, 200);
    assert_true(done);
    assert_false(cg_store_idle(s.store));
    simdisk_hold_reads(s.sim, false);
    settle();
}

static void damage_ahead_is_reported_by_the_read_that_needs_it(void **state) {
    (void)state;
    begin();
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(CHUNK, path);
    uint64_t offset = CG_CHUNK_DATA_OFFSET + (LONG + 2) * CG_BLOCK_SIZE;
    assert_int_equal(0, simdisk_lose(s.sim, path, offset, 0));
    assert_int_equal(0, simdisk_flip(s.sim, path, offset + LONG * CG_BLOCK_SIZE, 0));
    read_blocks(CHUNK, 0, LONG);
    struct cg_bad_block bad[4];
    assert_int_equal(0, cg_store_bad_blocks(s.store, 0, bad, 4));
    for (uint32_t i = 1; i <= 2; i++) {
        assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read(&s, CHUNK, i * LONG, LONG));
        assert_int_equal(i, cg_store_bad_blocks(s.store, 0, bad, 4));
    }
    assert_int_equal(0, cg_store_disk_error(s.store));
}

static void a_read_repeats_a_failed_read_ahead_that_it_waits_for(void **state) {
    (void)state;
    begin();
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(CHUNK, path);
    assert_int_equal(0, simdisk_lose(s.sim, path, CG_CHUNK_DATA_OFFSET + LONG * CG_BLOCK_SIZE, 1));
    start_read(CHUNK, 0, LONG);
    read_blocks(CHUNK, LONG, LONG);
    assert_int_equal(1, disk.counts.buffered_reads);
}

static void unreadable_holes_do_not_fail_a_read(void **state) {
    (void)state;
    begin();
    mutate(CG_MUTATE_TRIM, CHUNK, 1, 40, 0);
    settle();
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(CHUNK, path);
    for (uint64_t block = 1; block <= 40; block++) {
        assert_int_equal(
            0, simdisk_lose(s.sim, path, CG_CHUNK_DATA_OFFSET + block * CG_BLOCK_SIZE, 0));
    }
    drop_cache();
    read_blocks(CHUNK, 0, 64);
    struct cg_bad_block bad;
    assert_int_equal(0, cg_store_bad_blocks(s.store, 0, &bad, 1));
}

// ---- Its limits

// Begins a stream in each chunk, and returns the memory that this takes until it has expired.
static size_t abandon_streams(uint32_t chunks, uint32_t count) {
    open_and_fill(chunks);
    size_t before = cg_buffer_pool_in_use(s.pool);
    for (uint64_t chunk = CHUNK; chunk < CHUNK + chunks; chunk++) {
        drop_cache();
        read_blocks(chunk, 0, count);
    }
    size_t taken = cg_buffer_pool_in_use(s.pool) - before;
    simstore_run(&s, 1500);
    assert_in_range(cg_buffer_pool_in_use(s.pool), 0, before);
    return taken;
}

static void unused_buffers_are_few_and_expire(void **state) {
    (void)state;
    create(false);
    assert_int_equal(CG_AHEAD_BUFFERS * LONG * CG_BLOCK_SIZE, abandon_streams(20, LONG));
}

static void buffers_take_a_part_of_the_pool_at_most(void **state) {
    (void)state;
    create(false);
    s.options.chunk_size = 1024 * CG_BLOCK_SIZE;
    size_t taken = abandon_streams(2, 160); // a buffer has 256 blocks
    assert_int_equal(cg_buffer_pool_limit(s.pool) / CG_AHEAD_PART_OF_POOL, taken);
}

// Random reads that the client cuts in two look like streams.
static void little_is_wasted_on_streams_that_end_at_once(void **state) {
    (void)state;
    enum { PAIRS = 400 };
    begin();
    unsigned wasted = 0;
    for (unsigned pair = 0; pair < PAIRS; pair++) {
        drop_cache();
        read_blocks(CHUNK, 1, LONG);
        read_blocks(CHUNK, 1 + LONG, LONG);
        wasted += disk.counts.direct_reads - 2;
        simreactor_advance(s.reactor, CG_AHEAD_KEPT_NS);
    }
    assert_in_range(wasted, 1, CG_AHEAD_BUFFERS + PAIRS / CG_AHEAD_READS_PER_WASTE);
    drop_cache();
    assert_true(read_chunk(LONG).dispatches > BLOCKS / LONG / 4); // a real stream recovers
}

#define TEST(name) cmocka_unit_test_teardown(name, end)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(the_first_pass_is_direct_and_the_second_fills_the_cache),
        TEST(a_single_range_gets_cached_when_it_is_repeated),
        TEST(short_reads_do_not_ask_the_page_cache),
        TEST(unsynced_blocks_are_read_through_the_cache),
        TEST(the_cache_serves_all_if_direct_io_is_refused),
        TEST(bulk_reads_of_a_snapshot_leave_nothing_in_the_cache),
        TEST(pieces_are_submitted_together),
        TEST(pieces_in_flight_are_bounded),
        TEST(blocks_that_were_trimmed_after_a_snapshot_are_not_read),
        TEST(a_stream_finds_its_next_requests_read),
        TEST(a_deep_stream_reads_each_block_once),
        TEST(a_snapshot_does_not_get_the_volumes_buffer),
        TEST(a_change_discards_what_was_read_ahead),
        TEST(nothing_is_read_ahead_while_an_entry_is_applied),
        TEST(nothing_is_read_ahead_under_the_backlog),
        TEST(repacking_discards_what_was_read_ahead),
        TEST(a_replica_is_removed_while_the_disk_reads_ahead),
        TEST(damage_ahead_is_reported_by_the_read_that_needs_it),
        TEST(a_read_repeats_a_failed_read_ahead_that_it_waits_for),
        TEST(unreadable_holes_do_not_fail_a_read),
        TEST(unused_buffers_are_few_and_expire),
        TEST(buffers_take_a_part_of_the_pool_at_most),
        TEST(little_is_wasted_on_streams_that_end_at_once),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
