// SPDX-License-Identifier: BSD-3-Clause
#include "simstore.h"

#include <assert.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/crc32c.h"

#define TURNS_MAX 1000000U
#define PATIENCE  (10 * CG_NS_PER_S)

void simstore_create(struct simstore *s, uint64_t seed) {
    *s = (struct simstore){
        .options = {.chunk_size = SIMSTORE_CHUNK,
                    .wal_bytes = 8U << 20,
                    .wal_segment_bytes = 2U << 20,
                    .checkpoint_interval_ns = 1000 * CG_NS_PER_S}, // only those that a test wants
    };
    struct simdisk_options disk = {.seed = seed};
    s->sim = simdisk_create(&disk);
}

void simstore_destroy(struct simstore *s) {
    if (s->store != NULL) {
        simstore_close(s);
    }
    simdisk_destroy(s->sim);
}

struct cg_copyset *simstore_copyset(struct simstore *s, uint64_t chunk) {
    return cg_store_copyset(s->store, 1, 1 + chunk % 2);
}

void simstore_path(uint64_t chunk, char out[CG_CHUNK_PATH_MAX]) {
    snprintf(out, CG_CHUNK_PATH_MAX, "chunks/1-%u/chunk_%" PRIu64, (unsigned)(1 + chunk % 2),
             chunk);
}

// ---- Life

static int add_copysets(struct simstore *s) {
    int result = 0;
    for (uint32_t id = 1; id <= 2 && result == 0; id++) {
        static const uint64_t self = 1;
        struct cg_copyset_spec spec = {
            .pool = 1, .copyset = id, .self = self, .founders = &self, .founder_count = 1};
        result = cg_store_add_copyset(s->store, &spec);
    }
    return result;
}

static void let_go(struct simstore *s) {
    s->store = NULL;
    cg_buffer_pool_destroy(s->pool);
    simreactor_destroy(s->reactor);
}

int simstore_open(struct simstore *s) {
    s->error[0] = '\0';
    s->reactor = simreactor_create(s->sim);
    int result = cg_buffer_pool_create(16U << 20, &s->pool);
    assert(result == 0);
    result = cg_store_open(simdisk_disk(s->sim), s->reactor, s->pool, &s->options, &s->store,
                           s->error, sizeof(s->error));
    if (result != 0) {
        let_go(s);
        return result;
    }
    return add_copysets(s);
}

void simstore_close(struct simstore *s) {
    cg_store_scrub_stop(s->store);
    for (unsigned turns = 0; !cg_store_idle(s->store) || simdisk_pending(s->sim) > 0; turns++) {
        assert(turns < TURNS_MAX);
        simstore_turn(s);
    }
    cg_store_close(s->store);
    let_go(s);
}

int simstore_restart(struct simstore *s) {
    simdisk_kill(s->sim); // its memory is left behind
    s->pending = 0;
    return simstore_open(s);
}

void simstore_turn(struct simstore *s) {
    simreactor_iterate(s->reactor);
    if (!simdisk_step(s->sim)) {
        simreactor_advance(s->reactor, CG_NS_PER_MS);
    }
}

void simstore_run(struct simstore *s, unsigned turns) {
    while (turns-- > 0) {
        simstore_turn(s);
    }
}

// ---- The client

static void await(struct simstore *s) {
    for (unsigned turns = 0; s->pending > 0; turns++) {
        assert(turns < TURNS_MAX);
        simstore_turn(s);
    }
}

static void mutated(void *user, const struct cg_mutation_result *result) {
    struct simstore *s = user;
    s->pending--;
    s->status = result->status;
}

cg_status simstore_mutate(struct simstore *s, enum cg_op_kind kind, uint64_t chunk, uint32_t block,
                          uint32_t count, uint8_t fill) {
    struct cg_buffer *buffer = NULL;
    if (kind == CG_MUTATE_WRITE) {
        buffer = cg_buffer_alloc(s->pool, (size_t)count * CG_BLOCK_SIZE);
        if (buffer == NULL) {
            return CG_STATUS(OVERLOAD);
        }
        memset(buffer->data, fill, (size_t)count * CG_BLOCK_SIZE);
        for (size_t i = 0; s->own_checksums && i < count; i++) {
            uint8_t *data = buffer->data + i * CG_BLOCK_SIZE;
            cg_put_u32(data + CG_BLOCK_SIZE - 4, cg_crc32c(0, data, CG_BLOCK_SIZE - 4));
        }
    }
    s->sequence++;
    struct cg_mutation mutation = {
        .kind = kind,
        .no_hole = kind == CG_MUTATE_ZERO,
        .copyset = simstore_copyset(s, chunk),
        .chunk_id = chunk,
        .file_id = SIMSTORE_VOLUME,
        .sn = s->sn + 1,
        .snapshot = s->sn > s->deleted ? s->sn : 0,
        .has_client = true,
        .client_id = 1 + s->sequence / 8, // new ones come all the time
        .sequence = s->sequence,
        .settled_below = s->sequence,
        .offset = block * CG_BLOCK_SIZE,
        .size = count * CG_BLOCK_SIZE,
        .buffer = buffer,
        .done = mutated,
        .user = s,
    };
    s->pending++;
    cg_store_mutate(s->store, &mutation);
    cg_buffer_unref(buffer);
    await(s);
    return s->status;
}

cg_status simstore_write(struct simstore *s, uint64_t chunk, uint32_t block, uint32_t count,
                         uint8_t fill) {
    return simstore_mutate(s, CG_MUTATE_WRITE, chunk, block, count, fill);
}

cg_status simstore_delete_snapshots(struct simstore *s, uint64_t chunk) {
    static const uint8_t none[1];
    s->pending++;
    cg_store_mutate(s->store, &(struct cg_mutation){.kind = CG_MUTATE_PRUNE,
                                                    .copyset = simstore_copyset(s, chunk),
                                                    .chunk_id = chunk,
                                                    .file_id = SIMSTORE_VOLUME,
                                                    .sn = s->sn + 1,
                                                    .snapshots = none,
                                                    .done = mutated,
                                                    .user = s});
    await(s);
    return s->status;
}

static void was_read(void *user, const struct cg_read_result *result) {
    struct simstore *s = user;
    s->pending--;
    s->status = result->status;
    s->byte = result->data != NULL ? result->data[0] : -1;
}

cg_status simstore_read(struct simstore *s, uint64_t chunk, uint32_t block, uint32_t count) {
    struct cg_query query = {
        .kind = CG_READ_DATA,
        .copyset = simstore_copyset(s, chunk),
        .chunk_id = chunk,
        .snapshot = s->shown,
        .offset = block * CG_BLOCK_SIZE,
        .size = count * CG_BLOCK_SIZE,
        .done = was_read,
        .user = s,
    };
    s->pending++;
    cg_store_read(s->store, &query);
    await(s);
    return s->status;
}

static bool comes_later(cg_status status) {
    return status == CG_STATUS(OVERLOAD) || status == CG_STATUS(REDIRECTED);
}

cg_status simstore_mutate_patiently(struct simstore *s, enum cg_op_kind kind, uint64_t chunk,
                                    uint32_t block, uint32_t count, uint8_t fill) {
    uint64_t end = cg_reactor_now(s->reactor) + PATIENCE;
    while (comes_later(simstore_mutate(s, kind, chunk, block, count, fill)) &&
           cg_reactor_now(s->reactor) < end) {
        simstore_run(s, 20);
    }
    return s->status;
}

cg_status simstore_read_patiently(struct simstore *s, uint64_t chunk, uint32_t block,
                                  uint32_t count) {
    uint64_t end = cg_reactor_now(s->reactor) + PATIENCE;
    while (comes_later(simstore_read(s, chunk, block, count)) && cg_reactor_now(s->reactor) < end) {
        simstore_run(s, 20);
    }
    return s->status;
}

bool simstore_checkpoint(struct simstore *s) {
    while (cg_store_checkpointing(s->store)) {
        simstore_turn(s); // one that began before the last writes
    }
    uint64_t before = cg_checkpoint_count(s->store);
    cg_store_checkpoint(s->store);
    while (cg_store_checkpointing(s->store)) {
        simstore_turn(s);
    }
    return cg_checkpoint_count(s->store) > before;
}

void simstore_expect(struct simstore *s, uint64_t chunk, uint32_t block, int byte) {
    cg_status status = simstore_read_patiently(s, chunk, block, 1);
    if (status != CG_STATUS(SUCCESS) || s->byte != byte) {
        fprintf(stderr, "block %" PRIu32 " of chunk %" PRIu64 ": status %d, %#x instead of %#x\n",
                block, chunk, (int)status, (unsigned)s->byte, (unsigned)byte);
        abort();
    }
}

// ---- cmocka

int simstore_setup(void **state) {
    struct simstore *s = malloc(sizeof(*s));
    assert(s != NULL);
    simstore_create(s, 42);
    *state = s;
    return simstore_open(s);
}

int simstore_teardown(void **state) {
    simstore_destroy(*state);
    free(*state);
    return 0;
}

void simstore_downgrade_slot(struct simstore *s, uint64_t chunk, unsigned slot) {
    uint8_t bytes[CG_CHUNK_SLOT_ROOM] = {0};
    uint64_t offset = (uint64_t)slot * CG_CHUNK_SLOT_STRIDE;
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(chunk, path);
    struct cg_disk *disk = simdisk_disk(s->sim);
    int handle = disk->ops->open(disk, path, O_RDWR);
    bool good = disk->ops->read(disk, handle, bytes, CG_CHUNK_SLOT_SIZE, offset) > 0;
    struct cg_chunk_header header;
    if (cg_chunk_slot_decode(bytes, &header) == CG_CHUNK_SLOT_VALID) {
        cg_put_u32(bytes + 92, 0); // the map's CRC
        cg_put_u32(bytes + 12, 0);
        cg_put_u32(bytes + 12, cg_crc32c(0, bytes, CG_CHUNK_SLOT_SIZE));
    }
    if (!good || disk->ops->write(disk, handle, bytes, sizeof(bytes), offset) <= 0 ||
        disk->ops->sync(disk, handle) != 0) {
        abort();
    }
    disk->ops->close(disk, handle);
}
