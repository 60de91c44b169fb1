// SPDX-License-Identifier: BSD-3-Clause
//
// Replicas of which some have no room for new data, on simulated disks. Arguments: [seeds [first
// seed]].
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/log.h"
#include "chunkserver/chunks/state.h"
#include "chunkserver/ops/state.h"
#include "replicamodel.h"

#define RESERVE    (1U << 20)
#define DISK_BYTES (32U << 20)

static struct replicamodel shared;

static void require(const struct replicamodel *model, bool condition, const char *what) {
    if (!condition) {
        model_fail(model, what);
    }
}

static struct replicamodel *begin(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    for (unsigned at = 0; at < 3; at++) {
        const struct simdisk_options options = {.seed = seed + at, .capacity_bytes = DISK_BYTES};
        simdisk_destroy(model->member[at].sim);
        model->member[at].sim = simdisk_create(&options);
    }
    model->options.reserve_bytes = RESERVE;
    model_found(model);
    model_await_leader(model);
    return model;
}

// Others take all that is free.
static void fill(struct replicamodel *model, unsigned at) {
    struct cg_disk *disk = simdisk_disk(model->member[at].sim);
    uint64_t free_bytes;
    uint64_t total_bytes;
    int handle = disk->ops->open(disk, "others", O_RDWR | O_CREAT);
    int64_t size = disk->ops->size(disk, handle);
    require(model, disk->ops->space(disk, &free_bytes, &total_bytes) == 0, "no space is told");
    require(model, disk->ops->allocate(disk, handle, 0, (uint64_t)size + free_bytes) == 0,
            "it is not to be filled");
    disk->ops->close(disk, handle);
}

static void release(struct replicamodel *model, unsigned at) {
    struct cg_disk *disk = simdisk_disk(model->member[at].sim);
    require(model, disk->ops->unlink(disk, "others") == 0, "others stay");
}

// Each of its own disk, and the leader of all.
static bool all_know(struct replicamodel *model) {
    unsigned full = 0;
    for (unsigned at = 0; at < 3; at++) {
        struct cg_disk *disk = simdisk_disk(model->member[at].sim);
        int handle = disk->ops->open(disk, "others", O_RDWR);
        bool short_of_space = cg_store_shortage(model->member[at].store) == CG_SHORT_OF_SPACE;
        if (handle >= 0) {
            disk->ops->close(disk, handle);
        }
        if (short_of_space != (handle >= 0)) {
            return false;
        }
        full += short_of_space;
    }
    unsigned leader = model_leader(model);
    const struct cg_store *store = leader < MEMBERS ? model->member[leader].store : NULL;
    return store != NULL && store->ops->unable_count + (cg_store_shortage(store) != 0) == full;
}

static void write_all(struct replicamodel *model, unsigned chunk) {
    for (unsigned block = 0; block < CHUNK_BLOCKS; block++) {
        model_write(model, chunk, block);
        model_run(model, 30);
    }
    model_drain(model);
}

static void leadership_leaves_a_full_disk(uint64_t seed) {
    struct replicamodel *model = begin(seed);
    write_all(model, 0);
    unsigned full = model_leader(model);
    fill(model, full);
    model_run(model, 3000);
    model_until(model, all_know, "a full disk is not noticed");
    write_all(model, 0); // needs nothing
    require(model, model_leader(model) == full, "it does not lead though nothing is lacking");
    model_write(model, 1, 0);
    model_drain(model);
    require(model, model_leader(model) != full, "a full disk leads");
    require(model, model->refused_for_space == 0, "it is refused though two have room");
    release(model, full);
    model_check_equal(model);
    model_destroy(model);
}

static bool refused(struct replicamodel *model) {
    return model->refused_for_space > 0;
}

static void two_full_disks_refuse_new_data(uint64_t seed) {
    struct replicamodel *model = begin(seed);
    write_all(model, 0);
    unsigned roomy = (unsigned)model_pick(model, 3);
    for (unsigned at = 0; at < 3; at++) {
        if (at != roomy) {
            fill(model, at);
        }
    }
    model_run(model, 3000);
    model_until(model, all_know, "full disks are not noticed");
    write_all(model, 0);
    require(model, !refused(model), "an overwrite is refused");
    model_write(model, 1, 0);
    model_until(model, refused, "it is taken though only one can apply it");
    for (unsigned at = 0; at < 3; at++) {
        if (at != roomy) {
            release(model, at);
        }
    }
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

static bool is_stuck(struct replicamodel *model) {
    for (unsigned at = 0; at < 3; at++) {
        if (model->member[at].store->ops->stalled_count > 0) {
            return true;
        }
    }
    return false;
}

// An entry that the leader took in time finds no space when it is applied. So its log cannot be
// used again; overwrites, of this copyset and of others, go on elsewhere before it is full.
static void a_stuck_log_holds_up_no_overwrites(uint64_t seed) {
    struct replicamodel *model = begin(seed);
    write_all(model, 0);
    unsigned full = model_leader(model);
    struct cg_store *store = model->member[full].store;
    model_write(model, 1, 0);
    while (!is_stuck(model)) {
        while (cg_reserve_give(&store->space->reserve)) {
        }
        fill(model, full);
        model_turn(model);
    }
    require(model, store->ops->stalled_count > 0, "another one is stuck");
    for (unsigned round = 0; round < 12; round++) {
        write_all(model, 0);
    }
    require(model, model_leader(model) != full, "it leads with a log that is full");
    release(model, full);
    model_check_equal(model);
    model_destroy(model);
}

// Much is written while a follower cannot apply an entry. Its log, which is for other copysets too,
// does not fill up with that; so there is room for the record by which it takes over the state,
// when the others have forgotten the entries that it lacks.
static void a_stuck_follower_leaves_room_in_its_log(uint64_t seed) {
    struct replicamodel *model = begin(seed);
    write_all(model, 0);
    unsigned full = (model_leader(model) + 1) % 3;
    const struct cg_store *store = model->member[full].store;
    model_write(model, 1, 0);
    while (store->ops->stalled_count == 0) {
        while (cg_reserve_give(&store->space->reserve)) {
        }
        fill(model, full);
        model_turn(model);
    }
    for (unsigned round = 0; round < 10; round++) {
        write_all(model, 0);
    }
    require(model, cg_wal_used(store->wal) < cg_wal_capacity(store->wal), "its log is full");
    release(model, full);
    model_check_equal(model);
    require(model, model_stats(&model->member[full]).completed > 0, "it has not copied the state");
    model_destroy(model);
}

// As reopen.c does.
static void reopen(struct replicamodel *model, struct member *member) {
    cg_recovery_stop(member->recovery);
    for (unsigned turns = 0;
         !cg_store_quiesce(member->store) || !cg_recovery_idle(member->recovery); turns++) {
        require(model, turns < 100000, "a suspended store does not come to rest");
        model_turn(model);
    }
    struct cg_store *old = member->store;
    char error[256];
    require(model, cg_store_reopen(old, &member->store) == 0, "it is not opened again");
    cg_store_close(old);
    require(model,
            cg_recovery_start(member->recovery, member->store) == 0 &&
                cg_store_begin(member->store, error, sizeof(error)) == 0,
            "it does not begin again");
}

// Any call of any member may find no space, while one of them copies the state and clients write.
static void refused_calls_retire_no_replica(uint64_t seed) {
    struct replicamodel *model = begin(seed);
    unsigned behind = (model_leader(model) + 1) % 3;
    model_crash(model, behind, SIMDISK_ANY_SECTORS);
    for (unsigned round = 0; round < 8; round++) {
        write_all(model, round % CHUNKS);
    }
    model_start(model, behind);
    unsigned refusals = 0;
    for (unsigned round = 0; round < 24; round++) {
        struct member *member = &model->member[round % 3 < 2 ? behind : model_pick(model, 3)];
        simdisk_run_out(member->sim, (unsigned)model_pick(model, 12),
                        1 + (unsigned)model_pick(model, 40), round % 2 == 0 ? -ENOSPC : -EDQUOT);
        for (unsigned i = 0; i < 10; i++) {
            model_mutate(model);
            model_run(model, 150);
            if (i == 5) {
                cg_store_checkpoint(member->store);
            }
        }
        refusals += simdisk_refused_for_space(member->sim);
        simdisk_run_out(member->sim, 0, 0, 0);
        model_run(model, 200); // refusals that are still to be delivered
        if (cg_store_suspended(member->store)) {
            reopen(model, member);
        }
        require(model, cg_store_disk_error(member->store) == 0, "a full disk is retired");
    }
    model_drain(model);
    model_check_equal(model);
    require(model, refusals > 0, "nothing was refused");
    require(model, model_stats(&model->member[behind]).completed > 0,
            "it has not copied the state");
    model_destroy(model);
}

int main(int argc, char **argv) {
    unsigned seeds = argc > 1 ? (unsigned)strtoul(argv[1], NULL, 10) : 5;
    uint64_t first = argc > 2 ? strtoull(argv[2], NULL, 10) : 1;
    for (uint64_t seed = first; seed < first + seeds; seed++) {
        leadership_leaves_a_full_disk(seed);
        two_full_disks_refuse_new_data(seed);
        a_stuck_log_holds_up_no_overwrites(seed);
        a_stuck_follower_leaves_room_in_its_log(seed);
        refused_calls_retire_no_replica(seed);
    }
    printf("%u seeds\n", seeds);
    return 0;
}
