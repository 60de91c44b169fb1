// SPDX-License-Identifier: BSD-3-Clause
//
// Damages the metadata of a chunk that has a random history and no other replica. Every read of the
// volume or of a snapshot must then fail or match a model. Arguments: first seed, number of seeds.
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "simstore.h"

#define CHUNK     2U
#define PATH      "chunks/1-1/chunk_2"
#define BLOCKS    4U
#define VIEWS_MAX 128U
#define HOLE      (-1)

struct model {
    struct simstore s;
    uint64_t seed;
    int view[VIEWS_MAX][BLOCKS]; // of each snapshot, and then of the volume
    unsigned round;
    uint8_t fill;
    bool clone; // holes differ from zeros
    bool may_fail;
    bool searched;   // without a region map, silent damage can go unnoticed (decision 15)
    uint8_t *former; // an outdated copy of the file
    uint64_t former_length;
};

#define CHECK(m, condition)                                                                        \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            fprintf(stderr, "seed %" PRIu64 ", line %d: %s\n", (m)->seed, __LINE__, #condition);   \
            exit(1);                                                                               \
        }                                                                                          \
    } while (0)

static uint32_t pick(struct model *m, uint32_t count) {
    return (uint32_t)(simdisk_random(m->s.sim) % count);
}

// ---- The history

static void change(struct model *m, enum cg_op_kind kind, uint32_t block) {
    m->fill++;
    CHECK(m, simstore_mutate_patiently(&m->s, kind, CHUNK, block, 1, m->fill) == 0);
    m->view[m->s.sn + 1][block] = kind == CG_MUTATE_WRITE  ? m->fill
                                  : kind == CG_MUTATE_ZERO ? 0
                                                           : HOLE;
    simstore_expect(&m->s, CHUNK, block, kind == CG_MUTATE_WRITE ? m->fill : 0);
}

static void take_snapshot(struct model *m) {
    m->s.sn++;
    memcpy(m->view[m->s.sn + 1], m->view[m->s.sn], sizeof(m->view[0]));
}

static void checkpoint(struct model *m) {
    (void)simstore_checkpoint(&m->s);               // there may be nothing to save
    simstore_run(&m->s, pick(m, 2) * pick(m, 100)); // repacking gets more or less far
}

static void live(struct model *m, uint32_t steps, bool checkpoints) {
    static const enum cg_op_kind kinds[] = {CG_MUTATE_WRITE, CG_MUTATE_WRITE, CG_MUTATE_WRITE,
                                            CG_MUTATE_ZERO, CG_MUTATE_TRIM};
    while (steps-- > 0) {
        uint32_t step = pick(m, checkpoints ? 10 : 8);
        if (step < 5) {
            change(m, kinds[step], pick(m, BLOCKS));
        } else if (step < 7) {
            take_snapshot(m);
        } else if (step < 8) {
            take_snapshot(m); // a deletion also raises the volume's number
            CHECK(m, simstore_delete_snapshots(&m->s, CHUNK) == 0);
            m->s.deleted = m->s.sn;
        } else {
            checkpoint(m);
        }
    }
}

// ---- Damage

// NULL data: truncates the file to `offset`.
static void edit(struct model *m, const uint8_t *data, uint64_t length, uint64_t offset) {
    struct cg_disk *disk = simdisk_disk(m->s.sim);
    int handle = disk->ops->open(disk, PATH, O_RDWR);
    // It fails for a part of an unreadable block.
    (void)(data != NULL ? disk->ops->write(disk, handle, data, length, offset)
                        : disk->ops->truncate(disk, handle, offset));
    CHECK(m, disk->ops->sync(disk, handle) == 0);
    disk->ops->close(disk, handle);
}

static void wipe(struct model *m, uint64_t offset, uint32_t length) {
    static const uint8_t zeros[CG_CHUNK_SLOT_STRIDE];
    uint64_t end;
    if (simdisk_bytes(m->s.sim, PATH, &end) != NULL && offset < end) {
        edit(m, zeros, length, offset);
    }
}

static void damage_block(struct model *m, uint64_t offset) {
    switch (pick(m, 4)) {
    case 0:
        (void)simdisk_flip(m->s.sim, PATH, offset + pick(m, 3) * 512 + pick(m, 2) * pick(m, 112),
                           pick(m, 8));
        break;
    case 1:
        (void)simdisk_lose(m->s.sim, PATH, offset, 0);
        break;
    case 2:
        wipe(m, offset + pick(m, 3) * 512, 512);
        break;
    default:
        wipe(m, offset, CG_BLOCK_SIZE);
    }
}

static void damage_widely(struct model *m) {
    bool earlier_release = m->round == 0 && pick(m, 2);
    for (unsigned i = 0; i < 2; i++) {
        uint64_t slot = i * CG_CHUNK_SLOT_STRIDE;
        const uint64_t blocks[] = {slot, slot + CG_BLOCK_SIZE, slot + CG_CHUNK_SLOT_STORED,
                                   cg_table_offset(SIMSTORE_CHUNK, i)};
        if (earlier_release && pick(m, 4) > 0) {
            simstore_downgrade_slot(&m->s, CHUNK, i);
        }
        for (unsigned j = 0; j < 4; j++) {
            if (pick(m, 5) < 2) {
                damage_block(m, blocks[j]);
            }
        }
    }
    m->searched = m->searched || earlier_release;
    uint64_t cell = cg_region_offset(SIMSTORE_CHUNK, (uint8_t)pick(m, 2), pick(m, BLOCKS));
    uint32_t kind = pick(m, 5);
    if (kind < 3 && m->searched) {
        (void)simdisk_lose(m->s.sim, PATH, cell, 0);
    } else if (kind < 3) {
        damage_block(m, cell);
    } else if (kind == 3 && !m->searched) {
        edit(m, NULL, 0, cg_table_offset(SIMSTORE_CHUNK, pick(m, 3)));
    }
}

static void damage(struct model *m) {
    uint32_t kind = pick(m, 12);
    m->may_fail = m->may_fail || kind >= 2;
    if (kind < 2) {
        damage_block(m, pick(m, 2) * CG_BLOCK_SIZE);
        damage_block(m, CG_CHUNK_SLOT_STRIDE + pick(m, 2) * CG_BLOCK_SIZE);
    } else if (kind == 2) {
        edit(m, NULL, 0,
             pick(m, 2) ? pick(m, 16) * CG_BLOCK_SIZE
                        : cg_table_offset(SIMSTORE_CHUNK, 0) + pick(m, 3) * CG_BLOCK_SIZE);
    } else if (kind == 3) {
        wipe(m, pick(m, 2) * CG_CHUNK_SLOT_STRIDE, CG_CHUNK_SLOT_STRIDE);
    } else if (kind == 4 && m->former != NULL) {
        edit(m, NULL, 0, 0);
        edit(m, m->former, m->former_length, 0);
    } else {
        damage_widely(m);
    }
}

// The disk fills up or loses power during the start or the rebuild.
static void interrupt_rebuild(struct model *m) {
    if (pick(m, 2)) {
        simdisk_run_out(m->s.sim, pick(m, 30), UINT32_MAX, -ENOSPC);
    } else {
        simdisk_power_off(m->s.sim, pick(m, 30));
    }
    if (simstore_open(&m->s) == 0) {
        simstore_run(&m->s, 200); // replay
        (void)simstore_read(&m->s, CHUNK, 0, 1);
    }
    simdisk_run_out(m->s.sim, 0, 0, -ENOSPC);
    simdisk_crash(m->s.sim, (enum simdisk_crash)pick(m, SIMDISK_CRASH_MODES));
}

// ---- Checks

static void note_blocks(void *user, const struct cg_read_result *result) {
    *(int *)user = result->status == 0 ? result->blocks[0] : 0;
}

// Whether the block is allocated, or has changed since a snapshot.
static bool is_listed(struct model *m, uint32_t block, uint64_t since) {
    int blocks = -1;
    cg_store_read(m->s.store, &(struct cg_query){.kind = CG_READ_STATUS,
                                                 .copyset = simstore_copyset(&m->s, CHUNK),
                                                 .chunk_id = CHUNK,
                                                 .snapshot = m->s.shown,
                                                 .since = since,
                                                 .size = BLOCKS * CG_BLOCK_SIZE,
                                                 .done = note_blocks,
                                                 .user = &blocks});
    while (blocks < 0) {
        simstore_turn(&m->s);
    }
    return (blocks >> block & 1) != 0;
}

static int byte_of(int content) {
    return content == HOLE ? 0 : content;
}

static void verify(struct model *m) {
    for (uint64_t view = m->s.deleted + 1; view <= m->s.sn + 1; view++) {
        m->s.shown = view <= m->s.sn ? view : 0;
        for (uint32_t block = 0; block < BLOCKS; block++) {
            int content = m->view[view][block];
            cg_status status = simstore_read_patiently(&m->s, CHUNK, block, 1);
            bool listed = is_listed(m, block, 0);
            if (status == CG_STATUS(CRC_FAIL)) {
                CHECK(m, m->may_fail && listed);
            } else {
                CHECK(m, status == 0 && m->s.byte == byte_of(content));
                CHECK(m, listed == (content != HOLE) || (!m->clone && m->s.byte == 0));
            }
            for (uint64_t since = m->s.deleted + 1; since < view; since++) {
                CHECK(m, byte_of(m->view[since][block]) == byte_of(content) ||
                             is_listed(m, block, since));
            }
        }
    }
}

static void keep_copy(struct model *m) {
    const uint8_t *bytes = simdisk_bytes(m->s.sim, PATH, &m->former_length);
    m->former = malloc(m->former_length);
    memcpy(m->former, bytes, m->former_length);
}

static void begin(struct model *m) {
    simstore_create(&m->s, m->seed);
    m->s.options.chunks_max = 16;
    CHECK(m, simstore_open(&m->s) == 0);
    m->s.own_checksums = pick(m, 2);
    m->clone = pick(m, 3) == 0;
    if (m->clone) {
        CHECK(m, cg_epoch_raise(&simstore_copyset(&m->s, CHUNK)->epochs,
                                SIMSTORE_VOLUME | CG_PARENT_BIT, 1) == 0);
    }
    memset(m->view[1], HOLE, sizeof(m->view[1]));
    if (pick(m, 2)) {
        take_snapshot(m);
    }
    change(m, CG_MUTATE_WRITE, 0);
    if (pick(m, 2)) {
        checkpoint(m);
        keep_copy(m);
    }
}

static void run(uint64_t seed) {
    struct model *m = &(struct model){.seed = seed};
    begin(m);
    for (m->round = 0; m->round < 2; m->round++) {
        live(m, pick(m, 2) * pick(m, 24), true);
        checkpoint(m);
        live(m, pick(m, 2) * pick(m, 8), false);
        simdisk_kill(m->s.sim);
        damage(m);
        if (pick(m, 2)) {
            interrupt_rebuild(m);
        }
        CHECK(m, simstore_open(&m->s) == 0);
        verify(m);
        live(m, pick(m, 2) * pick(m, 8), true);
        verify(m);
        CHECK(m, simstore_restart(&m->s) == 0);
        verify(m);
        m->may_fail = true; // the older slot may still be damaged
    }
    // What is written again can be read, also in a new snapshot.
    for (uint32_t block = 0; block < BLOCKS; block++) {
        change(m, CG_MUTATE_WRITE, block);
    }
    m->s.deleted = m->s.sn;
    take_snapshot(m);
    m->may_fail = false;
    verify(m);
    free(m->former);
    simstore_destroy(&m->s);
}

int main(int argc, char **argv) {
    uint64_t first = argc > 1 ? strtoull(argv[1], NULL, 10) : 1;
    uint64_t count = argc > 2 ? strtoull(argv[2], NULL, 10) : 400;
    unsigned failed = 0;
    for (uint64_t seed = first; seed < first + count; seed++) {
        int status = 1;
        if (fork() == 0) { // killed stores keep their memory
            run(seed);
            _exit(0);
        }
        if (wait(&status) < 0 || status != 0) {
            fprintf(stderr, "seed %" PRIu64 " failed\n", seed);
            failed++;
        }
    }
    printf("%u of %" PRIu64 " seeds failed\n", failed, count);
    return failed > 0;
}
