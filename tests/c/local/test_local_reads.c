// SPDX-License-Identifier: BSD-3-Clause
//
// A client that reads chunk files itself never sees anything but what was acknowledged.
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <unistd.h>

#include <cmocka.h>

#include "../patience.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/local_wire.h"
#include "base/reactor.h"
#include "chunkserver/chunks/local_share.h"
#include "volume/chunks/local/local_read.h"

#define BLOCK       4096U
#define DATA_OFFSET 65536U
#define BLOCKS      16U
#define POOL        1U
#define COPYSET     7U
#define GROUP       ((uint64_t)POOL << 32 | COPYSET)
#define CHUNK       42U
#define KEY         3U // the chunk's number in the volume

struct store {
    char folder[64];
    char chunk_path[96];
    char address[32];
    int fd;
    uint32_t slot_index;
    uint32_t pending;
    struct cg_reactor *reactor;
    struct cg_local_share *share;
    struct cg_local_reader *reader;
    struct cg_local_door *door;
    bool defers;
    struct cg_local_query *deferred;
};

static void find(struct cg_local_query *query) {
    struct store *store = query->context;
    const struct cg_local_ask *ask = &query->ask;
    if (store->defers) {
        store->deferred = query;
    } else if (ask->pool != POOL || ask->copyset != COPYSET || ask->chunk_id != CHUNK) {
        cg_local_share_refuse(query);
    } else {
        int fd = open(store->chunk_path, O_RDONLY | O_CLOEXEC);
        cg_local_share_answer(query, fd, store->slot_index,
                              &(struct cg_held){.index = 9, .leader = 1});
    }
}

static struct cg_local_slot *slot_of(struct store *store) {
    return cg_local_share_slot(store->share, store->slot_index);
}

static void put(struct store *store, uint32_t block, uint8_t byte) {
    uint8_t data[BLOCK];
    memset(data, byte, sizeof(data));
    struct cg_local_slot *slot = slot_of(store);
    cg_local_slot_begin(slot, &store->pending);
    assert_int_equal(pwrite(store->fd, data, BLOCK, DATA_OFFSET + (off_t)block * BLOCK), BLOCK);
    uint32_t crc = cg_crc32c(0, data, BLOCK);
    __atomic_store_n(&slot->crc[block], crc, __ATOMIC_RELAXED);
    uint8_t bits = (uint8_t)(slot->allocated[block / 8] | 1U << (block % 8));
    __atomic_store_n(&slot->allocated[block / 8], bits, __ATOMIC_RELAXED);
    cg_local_slot_end(slot, &store->pending);
}

static void start_share(struct store *store) {
    assert_int_equal(cg_local_share_create(store->folder, 4, DATA_OFFSET, &store->share), 0);
    assert_int_equal(
        cg_local_share_listen(store->share, store->reactor, store->address, find, store), 0);
    struct cg_local_slot *slot = slot_of(store);
    slot->chunk_id = CHUNK;
    slot->group = GROUP;
    cg_local_share_lease(store->share, GROUP, CG_LOCAL_NEVER_ENDS);
}

// Runs the loop for at least this long, and for at least one iteration per millisecond.
static void spin(struct store *store, unsigned milliseconds) {
    uint64_t end = cg_now_ns() + milliseconds * CG_NS_PER_MS;
    for (unsigned i = 0; i < milliseconds || cg_now_ns() < end; i++) {
        assert_true(cg_reactor_wait(store->reactor, CG_NS_PER_MS) >= 0);
    }
}

// What the volume does around a request that the chunkserver has accepted.
static void after_request(struct store *store) {
    uint64_t generation = cg_local_door_generation(store->door);
    cg_local_door_accepted(store->door, generation);
    cg_local_want(store->door, KEY, POOL, COPYSET, CHUNK);
    spin(store, 5);
}

static int try_read(struct store *store, void *data, uint32_t block, uint32_t count) {
    return cg_local_try(store->reader, KEY, data, block * BLOCK, count * BLOCK, 0);
}

static int setup(void **state) {
    static uint32_t number;
    struct store *store = calloc(1, sizeof(*store));
    snprintf(store->folder, sizeof(store->folder), "/tmp/local-reads-XXXXXX");
    assert_non_null(mkdtemp(store->folder));
    snprintf(store->chunk_path, sizeof(store->chunk_path), "%s/chunk", store->folder);
    snprintf(store->address, sizeof(store->address), "127.0.0.1:%d.%u", getpid(), number++);
    store->slot_index = 1;
    store->fd = open(store->chunk_path, O_RDWR | O_CREAT, 0600);
    assert_true(store->fd >= 0);
    assert_int_equal(ftruncate(store->fd, DATA_OFFSET + BLOCKS * BLOCK), 0);
    assert_int_equal(cg_reactor_create(NULL, &store->reactor), 0);
    start_share(store);
    assert_int_equal(cg_local_reader_create(store->reactor, BLOCKS, 0, &store->reader), 0);
    store->door = cg_local_door_get(store->reader, store->address);
    assert_non_null(store->door);
    spin(store, 5);
    after_request(store);
    *state = store;
    return 0;
}

static int teardown(void **state) {
    struct store *store = *state;
    cg_local_reader_destroy(store->reader);
    if (store->share != NULL) {
        cg_local_share_destroy(store->share);
    }
    cg_reactor_destroy(store->reactor);
    close(store->fd);
    char path[128];
    snprintf(path, sizeof(path), "%s/local.map", store->folder);
    unlink(path);
    unlink(store->chunk_path);
    rmdir(store->folder);
    free(store);
    return 0;
}

static void reads_data_and_zeros_for_holes(void **state) {
    struct store *store = *state;
    uint8_t data[3 * BLOCK];
    put(store, 4, 0xaa);
    // Bytes in the file that the bitmap does not know must not show.
    assert_int_equal(pwrite(store->fd, "stale", 5, DATA_OFFSET + 5 * BLOCK), 5);
    assert_int_equal(try_read(store, data, 3, 3), 0);
    assert_int_equal(data[0], 0);
    assert_int_equal(data[BLOCK], 0xaa);
    assert_int_equal(data[2 * BLOCK - 1], 0xaa);
    assert_int_equal(data[2 * BLOCK], 0);
}

static void refuses_what_is_not_whole_blocks_or_outside(void **state) {
    struct store *store = *state;
    uint8_t data[2 * BLOCK];
    assert_int_equal(cg_local_try(store->reader, KEY, data, 512, BLOCK, 0), -EAGAIN);
    assert_int_equal(cg_local_try(store->reader, KEY, data, 0, 512, 0), -EAGAIN);
    assert_int_equal(try_read(store, data, BLOCKS - 1, 2), -EAGAIN);
    assert_int_equal(cg_local_try(store->reader, KEY + 1, data, 0, BLOCK, 0), -EAGAIN);
}

static void refuses_while_a_write_is_not_in_the_file(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    put(store, 0, 1);
    assert_int_equal(try_read(store, data, 0, 1), 0);
    uint32_t pending = 0;
    cg_local_slot_begin(slot_of(store), &pending);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    cg_local_slot_end(slot_of(store), &pending);
    assert_int_equal(try_read(store, data, 0, 1), 0);
}

static void refuses_rotten_data(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    put(store, 2, 9);
    assert_int_equal(pwrite(store->fd, "x", 1, DATA_OFFSET + 2 * BLOCK + 17), 1);
    assert_int_equal(try_read(store, data, 2, 1), -EAGAIN);
}

static void a_raised_epoch_stops_reads_until_a_request_is_accepted(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    assert_int_equal(try_read(store, data, 0, 1), 0);
    uint64_t before = cg_local_door_generation(store->door);
    cg_local_share_epoch_raised(store->share);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    cg_local_door_accepted(store->door, before); // an answer to a request from before the raise
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    after_request(store);
    assert_int_equal(try_read(store, data, 0, 1), 0);
}

// A volume's chunks are numbered one after the other: they may not push each other out while half
// of the table is free.
static void neighbours_do_not_push_each_other_out(void **state) {
    enum { CHUNKS_MAX = 256, CHUNKS = CHUNKS_MAX / 2 };
    struct store *store = *state;
    struct cg_local_reader *reader;
    assert_int_equal(cg_local_reader_create(store->reactor, BLOCKS, CHUNKS_MAX, &reader), 0);
    struct cg_local_door *door = cg_local_door_get(reader, store->address);
    assert_non_null(door);
    spin(store, 5);
    cg_local_door_accepted(door, cg_local_door_generation(door));
    uint8_t data[BLOCK];
    put(store, 0, 7);
    for (uint64_t key = 0; key < CHUNKS; key++) {
        cg_local_want(door, key, POOL, COPYSET, CHUNK);
        for (unsigned i = 0; i < 1000 && cg_local_try(reader, key, data, 0, BLOCK, 0) != 0; i++) {
            assert_true(cg_reactor_wait(store->reactor, CG_NS_PER_MS) >= 0);
        }
    }
    for (uint64_t key = 0; key < CHUNKS; key++) {
        assert_int_equal(cg_local_try(reader, key, data, 0, BLOCK, 0), 0);
    }
    cg_local_reader_destroy(reader);
}

static unsigned files_open(void) {
    unsigned count = 0;
    for (int fd = 0; fd < 4096; fd++) {
        count += fcntl(fd, F_GETFD) >= 0;
    }
    return count;
}

// A reader that has wanted so many chunks, one after the other.
static struct cg_local_reader *read_all_over(struct store *store, unsigned chunks_max,
                                             unsigned chunks) {
    struct cg_local_reader *reader;
    assert_int_equal(cg_local_reader_create(store->reactor, BLOCKS, chunks_max, &reader), 0);
    struct cg_local_door *door = cg_local_door_get(reader, store->address);
    assert_non_null(door);
    spin(store, 5);
    for (uint64_t key = 0; key < chunks; key++) {
        cg_local_want(door, key, POOL, COPYSET, CHUNK);
        for (unsigned turn = 0; turn < 2; turn++) { // the question, and the answer
            (void)cg_reactor_wait(store->reactor, 0);
        }
    }
    return reader;
}

static void a_volume_larger_than_the_table_does_not_take_a_file_for_each_read(void **state) {
    enum { CHUNKS_MAX = 64 };
    unsigned before = files_open();
    struct cg_local_reader *reader = read_all_over(*state, CHUNKS_MAX, 1000);
    assert_in_range(files_open() - before, CHUNKS_MAX / 2, 2 * CHUNKS_MAX);
    cg_local_reader_destroy(reader);
}

static void all_volumes_together_keep_to_a_quarter_of_the_files(void **state) {
    enum { FILES = 512, VOLUMES = 8 };
    struct rlimit usual;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &usual), 0);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &(struct rlimit){FILES, usual.rlim_max}), 0);
    unsigned before = files_open();
    struct cg_local_reader *readers[VOLUMES];
    for (unsigned i = 0; i < VOLUMES; i++) {
        readers[i] = read_all_over(*state, 0, FILES / 8);
    }
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &usual), 0);
    assert_in_range(files_open() - before, FILES / 8, FILES / 2);
    for (unsigned i = 0; i < VOLUMES; i++) {
        cg_local_reader_destroy(readers[i]);
    }
}

static void the_lease_of_the_leader_ends_reads(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    cg_local_share_lease(store->share, GROUP, cg_boottime_ns() + patience_ns());
    assert_int_equal(try_read(store, data, 0, 1), 0);
    cg_local_share_lease(store->share, GROUP, cg_boottime_ns() + 20 * CG_NS_PER_MS);
    // The others' leases are theirs.
    cg_local_share_lease(store->share, GROUP + 1, CG_LOCAL_NEVER_ENDS);
    spin(store, 25);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    cg_local_share_lease(store->share, GROUP, cg_boottime_ns() + patience_ns());
    cg_local_share_lease(store->share, GROUP + 1, 0);
    assert_int_equal(try_read(store, data, 0, 1), 0);
    cg_local_share_lease(store->share, GROUP, 0); // it leads no more
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
}

static void as_many_copysets_as_a_disk_may_have_have_a_lease(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    for (uint64_t group = 1; group < CG_LOCAL_LEASES; group++) {
        if (group != GROUP) {
            cg_local_share_lease(store->share, group, CG_LOCAL_NEVER_ENDS);
        }
    }
    // One too many is read by request; nobody else's is touched.
    assert_int_equal(try_read(store, data, 0, 1), 0);
    cg_local_share_lease(store->share, GROUP, 0);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
}

static void an_epoch_being_raised_stops_reads_until_its_end(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    cg_local_share_epoch_begin(store->share);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    after_request(store); // it was accepted by a copyset that does not have the epoch yet
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    cg_local_share_epoch_begin(store->share);
    cg_local_share_epoch_end(store->share);
    after_request(store);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    cg_local_share_epoch_end(store->share);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    after_request(store);
    assert_int_equal(try_read(store, data, 0, 1), 0);
}

// While this is set, writes proceed byte by byte, and its reader must be refused after each byte.
static struct store *watched;

ssize_t pwrite(int fd, const void *data, size_t length, off_t offset) {
    struct iovec part = {(void *)(uintptr_t)data, length};
    if (watched == NULL) {
        return pwritev(fd, &part, 1, offset);
    }
    uint8_t block[BLOCK];
    for (size_t i = 0; i < length; i++) {
        struct iovec byte = {(uint8_t *)part.iov_base + i, 1};
        assert_int_equal(pwritev(fd, &byte, 1, offset + (off_t)i), 1);
        assert_int_equal(try_read(watched, block, 0, 1), -EAGAIN);
    }
    return (ssize_t)length;
}

static void a_partly_written_generation_admits_no_fenced_reader(void **state) {
    struct store *store = *state;
    while ((cg_local_door_generation(store->door) & 0xff) != 0) {
        cg_local_share_epoch_raised(store->share);
    }
    after_request(store);
    watched = store;
    for (unsigned i = 0; i < 300; i++) {
        cg_local_share_epoch_raised(store->share);
    }
    watched = NULL;
}

static void a_slot_with_another_chunk_is_noticed_and_asked_for_again(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    uint32_t pending = 0;
    put(store, 0, 5);
    cg_local_slot_begin(slot_of(store), &pending);
    slot_of(store)->chunk_id = CHUNK + 1;
    cg_local_slot_end(slot_of(store), &pending);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    store->slot_index = 2;
    slot_of(store)->chunk_id = CHUNK;
    slot_of(store)->group = GROUP;
    put(store, 0, 6);
    after_request(store);
    assert_int_equal(try_read(store, data, 0, 1), 0);
    assert_int_equal(data[0], 6);
}

static void a_successor_closes_the_map_of_a_killed_chunkserver(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    put(store, 0, 1);
    assert_int_equal(try_read(store, data, 0, 1), 0);
    // The same folder, another process: the predecessor never said good-bye to its clients.
    struct cg_local_share *successor = NULL;
    assert_int_equal(cg_local_share_create(store->folder, 4, DATA_OFFSET, &successor), 0);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    cg_local_share_destroy(successor);
}

static void a_reset_reader_opens_the_door_anew(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    uint64_t generation = cg_local_door_generation(store->door);
    cg_local_share_destroy(store->share);
    store->share = NULL;
    cg_local_door_reset(store->door);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    start_share(store);
    put(store, 0, 3);
    spin(store, 1200);
    // What the predecessor accepted says nothing here.
    cg_local_door_accepted(store->door, generation);
    cg_local_want(store->door, KEY, POOL, COPYSET, CHUNK);
    spin(store, 5);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    after_request(store);
    assert_int_equal(try_read(store, data, 0, 1), 0);
    assert_int_equal(data[0], 3);
}

static void who_came_while_descriptors_were_short_is_let_in_later(void **state) {
    struct store *store = *state;
    struct sockaddr_un door;
    socklen_t length = cg_local_door_address(store->address, &door);
    int client = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    assert_true(client >= 0);
    int lowest_free = dup(client);
    close(lowest_free);
    struct rlimit limit;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &limit), 0);
    const struct rlimit none = {(rlim_t)lowest_free, limit.rlim_max};
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &none), 0);
    assert_int_equal(connect(client, (struct sockaddr *)&door, length), 0);
    spin(store, 20);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &limit), 0);
    const struct cg_local_ask ask = {.question = CG_LOCAL_ASK_MAP, .tag = 7};
    assert_int_equal(send(client, &ask, sizeof(ask), 0), sizeof(ask));
    struct cg_local_answer answer;
    uint64_t end = patience_deadline();
    while (recv(client, &answer, sizeof(answer), 0) < 0) {
        assert_int_equal(errno, EAGAIN);
        assert_true(patience_left(end));
        spin(store, 5);
    }
    assert_int_equal(answer.tag, 7);
    close(client);
}

static void a_forgotten_chunk_is_not_read_and_a_late_answer_not_believed(void **state) {
    struct store *store = *state;
    uint8_t data[BLOCK];
    assert_int_equal(try_read(store, data, 0, 1), 0);
    cg_local_forget(store->reader, KEY);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    cg_local_want(store->door, KEY, POOL, COPYSET, CHUNK);
    cg_local_forget(store->reader, KEY);
    spin(store, 5);
    assert_int_equal(try_read(store, data, 0, 1), -EAGAIN);
    after_request(store);
    assert_int_equal(try_read(store, data, 0, 1), 0);
}

struct racer {
    struct store *store;
    atomic_bool stop;
    _Atomic uint64_t acknowledged; // the value in block 0, modulo 256, never older
    _Atomic uint64_t served;
    atomic_bool wrong;
};

static void *race_reader(void *argument) {
    struct racer *racer = argument;
    uint8_t data[2 * BLOCK];
    while (!atomic_load(&racer->stop)) {
        uint64_t before = atomic_load(&racer->acknowledged);
        if (try_read(racer->store, data, 0, 2) != 0) {
            continue;
        }
        uint64_t after = atomic_load(&racer->acknowledged) + 1;
        racer->served++;
        uint8_t age = (uint8_t)(data[0] - (uint8_t)before);
        bool torn = memcmp(data, data + 1, BLOCK - 1) != 0;
        if (torn || (after - before < 200 && age > after - before)) {
            racer->wrong = true;
        }
    }
    return NULL;
}

static void readers_racing_a_writer_see_no_torn_and_no_old_data(void **state) {
    struct store *store = *state;
    struct racer racer = {.store = store};
    put(store, 0, 0);
    pthread_t threads[2];
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, race_reader, &racer), 0);
    }
    enum { RESET_EVERY = 4096, WRITES = 3 * RESET_EVERY };
    uint64_t end = patience_deadline();
    for (uint64_t value = 1; value <= WRITES || (racer.served <= 100 && patience_left(end));
         value++) {
        put(store, 0, (uint8_t)value);
        atomic_store(&racer.acknowledged, value);
        if (value % 64 == 0) {
            usleep(200);
        }
        if (value % RESET_EVERY == 0) {
            cg_local_door_reset(store->door); // while readers are inside
            spin(store, 1100);
            after_request(store);
        }
    }
    atomic_store(&racer.stop, true);
    for (unsigned i = 0; i < 2; i++) {
        pthread_join(threads[i], NULL);
    }
    assert_true(racer.served > 100);
    assert_false(racer.wrong);
}

// ---- Reads that the leader confirms

struct wished {
    struct cg_local_wish wish;
    struct cg_local_pending pending;
    unsigned granted, refused;
};

static void wish_done(struct cg_local_wish *wish, struct cg_local_pending *pending) {
    struct wished *wished = CG_CONTAINER_OF(wish, struct wished, wish);
    wished->granted += pending != NULL;
    wished->refused += pending == NULL;
    if (pending != NULL) {
        wished->pending = *pending;
    }
}

static void wish_for(struct store *store, uint64_t chunk_id, struct wished *wished) {
    *wished = (struct wished){.wish.done = wish_done};
    struct cg_local_ask ask = {
        .pool = POOL, .copyset = COPYSET, .chunk_id = chunk_id, .first = 2, .count = 4};
    assert_true(cg_local_wish(store->door, ask, &wished->wish));
    spin(store, 5);
}

static int read_wished(struct store *store, struct wished *wished, uint8_t *data) {
    struct cg_local_pending *pending = &wished->pending;
    assert_int_equal(wished->granted, 1);
    assert_int_equal(pread(pending->fd, data, pending->length, (off_t)pending->position),
                     4 * BLOCK);
    close(pending->fd);
    return cg_local_end(store->reader, pending, data);
}

static void a_follower_is_read_while_its_description_holds(void **state) {
    struct store *store = *state;
    uint8_t data[4 * BLOCK];
    struct wished wished;
    cg_local_share_lease(store->share, GROUP, 0);
    put(store, 3, 'a');
    wish_for(store, CHUNK + 1, &wished);
    assert_int_equal(wished.refused, 1);
    wish_for(store, CHUNK, &wished);
    assert_int_equal(read_wished(store, &wished, data), 0);
    assert_int_equal(data[BLOCK], 'a');
    assert_int_equal(wished.wish.held.index, 9);

    wish_for(store, CHUNK, &wished);
    put(store, 3, 'b');
    assert_int_equal(read_wished(store, &wished, data), -EAGAIN);

    wish_for(store, CHUNK, &wished);
    assert_int_equal(cg_local_share_close_predecessor(store->folder), 0);
    assert_int_equal(read_wished(store, &wished, data), -EAGAIN);
}

static void a_read_has_a_piece_for_each_run_of_a_region(void **state) {
    struct store *store = *state;
    struct cg_local_piece pieces[3];
    struct wished wished;
    cg_local_set_region(slot_of(store), 3, 1);
    cg_local_set_region(slot_of(store), 4, 1);
    wish_for(store, CHUNK, &wished);
    assert_int_equal(cg_local_pieces(store->reader, &wished.pending, pieces, 2), 0);
    assert_int_equal(cg_local_pieces(store->reader, &wished.pending, pieces, 3), 3);
    assert_int_equal(pieces[1].position, DATA_OFFSET + (3 * BLOCKS + 3) * BLOCK);
    assert_int_equal(pieces[1].length, 2 * BLOCK);
    assert_int_equal(pieces[2].position, DATA_OFFSET + 5 * BLOCK);
    cg_local_set_region(slot_of(store), 5, CG_LOCAL_REGION_FAR);
    assert_int_equal(cg_local_pieces(store->reader, &wished.pending, pieces, 3), 0);
    close(wished.pending.fd);
    assert_int_equal(cg_local_end(store->reader, &wished.pending, NULL), -EAGAIN);
}

static void a_late_answer_reaches_nobody_and_leaks_no_file(void **state) {
    struct store *store = *state;
    struct wished wished;
    for (unsigned gone = 0; gone < 2; gone++) {
        unsigned before = files_open();
        store->defers = true;
        wish_for(store, CHUNK, &wished);
        if (gone) {
            cg_local_door_reset(store->door);
        } else {
            cg_local_unwish(store->door, &wished.wish);
        }
        spin(store, 5);
        store->defers = false;
        find(store->deferred);
        spin(store, 5);
        assert_int_equal(wished.granted + wished.refused, 0);
        assert_true(files_open() <= before);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(reads_data_and_zeros_for_holes, setup, teardown),
        cmocka_unit_test_setup_teardown(refuses_what_is_not_whole_blocks_or_outside, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(refuses_while_a_write_is_not_in_the_file, setup, teardown),
        cmocka_unit_test_setup_teardown(refuses_rotten_data, setup, teardown),
        cmocka_unit_test_setup_teardown(a_raised_epoch_stops_reads_until_a_request_is_accepted,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(neighbours_do_not_push_each_other_out, setup, teardown),
        cmocka_unit_test_setup_teardown(
            a_volume_larger_than_the_table_does_not_take_a_file_for_each_read, setup, teardown),
        cmocka_unit_test_setup_teardown(all_volumes_together_keep_to_a_quarter_of_the_files, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(the_lease_of_the_leader_ends_reads, setup, teardown),
        cmocka_unit_test_setup_teardown(as_many_copysets_as_a_disk_may_have_have_a_lease, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(an_epoch_being_raised_stops_reads_until_its_end, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_partly_written_generation_admits_no_fenced_reader, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_slot_with_another_chunk_is_noticed_and_asked_for_again,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(a_successor_closes_the_map_of_a_killed_chunkserver, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_reset_reader_opens_the_door_anew, setup, teardown),
        cmocka_unit_test_setup_teardown(who_came_while_descriptors_were_short_is_let_in_later,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(
            a_forgotten_chunk_is_not_read_and_a_late_answer_not_believed, setup, teardown),
        cmocka_unit_test_setup_teardown(readers_racing_a_writer_see_no_torn_and_no_old_data, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_follower_is_read_while_its_description_holds, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_read_has_a_piece_for_each_run_of_a_region, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_late_answer_reaches_nobody_and_leaks_no_file, setup,
                                        teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
