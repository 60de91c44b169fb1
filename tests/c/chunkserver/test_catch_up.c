// SPDX-License-Identifier: BSD-3-Clause
//
// A replica that was away copies the changed blocks, on simulated disks and a simulated network.
// Arguments: [first seed [seeds]], or --defects: each defect of catching up has to be found.
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/recovery/state.h"
#include "defects.h"
#include "replicaload.h"

#define SEEDS_DEFAULT 12U

static struct replicamodel shared;
static unsigned away;

static struct replicamodel *create(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.wal_bytes = 4U << 20;
    model->options.wal_segment_bytes = 512U << 10;
    model->focus = 0;
    return model;
}

static void fill_chunks(struct replicamodel *model) {
    model_found(model);
    for (unsigned chunk = 0; chunk < CHUNKS; chunk++) {
        model_overwrite(model, chunk, CHUNK_BLOCKS);
    }
    model_drain(model);
}

static struct cg_copyset_log_status status_of(struct replicamodel *model, unsigned at) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(model_copyset(&model->member[at])), &status);
    return status;
}

static uint64_t lowest_base(struct replicamodel *model) {
    uint64_t lowest = UINT64_MAX;
    for (unsigned at = 0; at < 3; at++) {
        if (at != away && status_of(model, at).base_index < lowest) {
            lowest = status_of(model, at).base_index;
        }
    }
    return lowest;
}

// Rewrites the first eighth of chunk 0 until no other member's log has the present entries.
static void recycle_logs(struct replicamodel *model) {
    model_drain(model);
    model_await_leader(model);
    uint64_t last = status_of(model, model_leader(model)).last_index;
    for (unsigned rounds = 0; lowest_base(model) <= last; rounds++) {
        require(model, rounds < 2000, "the log is never recycled");
        model_overwrite(model, 0, 1);
    }
    model_drain(model);
}

static bool is_following(struct replicamodel *model) {
    unsigned leader = model_leader(model);
    const struct cg_copyset *copyset = model_copyset(&model->member[away]);
    return leader < MEMBERS && !copyset->paused &&
           cg_copyset_applied(copyset) + 2 >= status_of(model, leader).commit_index;
}

static void restart(struct replicamodel *model, unsigned at) {
    model_crash(model, at, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
    model_start(model, at);
}

// ---- The cost

// A follower misses three blocks of each chunk. Returns the blocks that changed in all.
static unsigned miss_a_few_blocks(struct replicamodel *model) {
    fill_chunks(model);
    if (model->with_snapshots) {
        model_snapshot(model);
    }
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    for (unsigned i = 0; i < 3 * CHUNKS; i++) {
        model_write(model, i % CHUNKS, 20 + 5 * i);
    }
    recycle_logs(model);
    return 3 * CHUNKS + CHUNK_BLOCKS / 8;
}

static uint64_t blocks_to_catch_up(struct replicamodel *model) {
    model_start(model, away);
    model_until(model, is_following, "it does not catch up");
    model_check_equal(model);
    return model_stats(&model->member[away]).received_bytes / CG_BLOCK_SIZE;
}

static void only_changed_blocks_are_copied_from_any_leader(uint64_t seed) {
    struct replicamodel *model = create(seed);
    uint64_t changed = miss_a_few_blocks(model);
    if (seed % 2 == 0) {
        restart(model, model_leader(model)); // the other member has a record too
    }
    for (uint64_t until = model->now + 150 * CG_NS_PER_S; seed % 3 == 0 && model->now < until;) {
        model_turn(model); // longer than a record lasts while all members follow
    }
    model_await_leader(model);
    while (model_copyset(&model->member[model_leader(model)])->changes.floor > 0) {
        unsigned other = 3 - away - model_leader(model);
        (void)cg_copyset_log_transfer(model_copyset(&model->member[model_leader(model)])->log,
                                      model->member[other].id);
        model_run(model, 5000);
        model_await_leader(model);
    }
    uint64_t blocks = blocks_to_catch_up(model);
    // With a snapshot, each changed block has two versions.
    require(model, blocks == changed * (1 + model->snapshot_count), "other blocks were copied");
    model_destroy(model);
}

static void whole_chunks_are_copied_if_the_record_is_lost(uint64_t seed) {
    struct replicamodel *model = create(seed);
    (void)miss_a_few_blocks(model);
    restart(model, (away + 1) % 3);
    restart(model, (away + 2) % 3);
    require(model, blocks_to_catch_up(model) >= CHUNKS * CHUNK_BLOCKS, "too little was copied");
    model_destroy(model);
}

static bool has_no_records(struct replicamodel *model) {
    for (unsigned at = 0; at < 3; at++) {
        if (model_copyset(&model->member[at])->changes.bytes > 0) {
            return false;
        }
    }
    return true;
}

static void records_expire_while_all_members_follow(uint64_t seed) {
    struct replicamodel *model = create(seed);
    fill_chunks(model);
    require(model, !has_no_records(model), "nothing is recorded");
    model_until(model, has_no_records, "the records stay");
    model_destroy(model);
}

// ---- Under load

// The writes take three quarters of the link, and a copy of all chunks outlasts the log.
static void a_replica_catches_up_if_its_link_is_faster_than_the_writes(uint64_t seed) {
    struct replicamodel *model = create(seed);
    model->with_snapshots = false;
    fill_chunks(model);
    away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    for (unsigned chunk = 0; chunk < CHUNKS; chunk++) {
        model_overwrite(model, chunk, CHUNK_BLOCKS);
    }
    recycle_logs(model);
    model->link_rate = 1U << 20;
    model_start(model, away);
    uint64_t due_ns = model->now, end_ns = model->now + 120 * CG_NS_PER_S;
    uint64_t left_before = 0;
    while (!is_following(model)) {
        require(model, model->now < end_ns, "it does not catch up");
        if (model->now >= due_ns) {
            due_ns += CG_NS_PER_S * CG_BLOCK_SIZE / (model->link_rate / 4 * 3);
            model_write(model, (unsigned)model_pick(model, CHUNKS),
                        (unsigned)model_pick(model, CHUNK_BLOCKS));
        }
        model_turn(model);
        const struct member *leader = &model->member[model_leader(model) % 3];
        struct cg_recovery_progress progress;
        if (cg_recovery_progress(leader->recovery, model_copyset(leader), model->member[away].id,
                                 &progress) &&
            progress.left_bytes > left_before) {
            left_before = progress.left_bytes;
        }
    }
    require(model, model->now < due_ns + CG_NS_PER_S, "the writes did not keep their rate");
    require(model, model_stats(&model->member[away]).completed > 1, "one round was enough");
    require(model, left_before == CHUNKS * CHUNK_SIZE, "the estimate was not that of all chunks");
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// ---- Faults

static bool is_copying(struct replicamodel *model) {
    return model_copyset(&model->member[away])->incomplete || is_following(model);
}

static void interrupt(struct replicamodel *model) {
    model_until(model, is_copying, "copying does not begin");
    for (uint64_t turns = model_pick(model, 1500); turns > 0; turns--) {
        if (turns % 100 == 0) {
            model_mutate(model);
        }
        model_turn(model);
    }
    unsigned other = (away + 1 + (unsigned)model_pick(model, 2)) % 3;
    switch (model_pick(model, 5)) {
    case 0:
        restart(model, other);
        break;
    case 1:
        for (unsigned at = 0; at < 3; at++) {
            restart(model, at); // the next leader may have applied less than the last
        }
        break;
    case 2:
        model_isolate(model, away, true);
        load(model, 10);
        recycle_logs(model);
        model_isolate(model, away, false);
        break;
    default:
        restart(model, away);
        break;
    }
}

static void an_interrupted_copy_of_changes_does_not_yield_to_clients(uint64_t seed) {
    struct replicamodel *model = create(seed);
    model->rate = 256U << 10;
    (void)miss_a_few_blocks(model);
    model_start(model, away);
    model_until(model, is_copying, "copying does not begin");
    restart(model, away);
    const struct cg_snapshot_receive *receive = NULL;
    while (receive == NULL || receive->stage != CG_SNAPSHOT_WALKING) {
        require(model, !is_following(model), "the copy was not interrupted");
        model_turn(model);
        receive = cg_snapshot_receive_of(model->member[away].recovery,
                                         model_copyset(&model->member[away]));
    }
    require(model, receive->urgency == CG_URGENCY_KEEPS_RATE, "it yields");
    model_until(model, is_following, "it does not catch up");
    model_check_equal(model);
    model_destroy(model);
}

// Writes, trims, deletions and snapshots of a part of the blocks, in several outages.
static void changed_blocks_are_copied_whatever_fails(uint64_t seed) {
    struct replicamodel *model = create(seed);
    model->lose_calls = model_pick(model, 4) == 0;
    fill_chunks(model);
    for (unsigned outages = 0; outages < 3; outages++) {
        away = follower(model);
        load(model, 30);
        if (model_pick(model, 2) == 0) {
            cg_store_checkpoint(model->member[away].store);
        }
        load(model, (unsigned)model_pick(model, 10));
        model_crash(model, away, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
        load(model, 20 + (unsigned)model_pick(model, 60));
        model_drain(model);
        if (model->with_snapshots) {
            model_snapshot(model);
        }
        load(model, 20);
        recycle_logs(model);
        model_start(model, away);
        for (uint64_t faults = model_pick(model, 4); faults > 0; faults--) {
            interrupt(model);
        }
        model_until(model, is_following, "it does not catch up");
        if (model_pick(model, 2) == 0) {
            restart(model, away);
        }
        model_drain(model);
        model_check_equal(model);
    }
    model_destroy(model);
}

static void run_seed(uint64_t seed) {
    if (seed <= 6) {
        only_changed_blocks_are_copied_from_any_leader(seed);
    }
    if (seed % 100 == 1) {
        whole_chunks_are_copied_if_the_record_is_lost(seed);
        an_interrupted_copy_of_changes_does_not_yield_to_clients(seed);
        records_expire_while_all_members_follow(seed);
        a_replica_catches_up_if_its_link_is_faster_than_the_writes(seed);
    }
    changed_blocks_are_copied_whatever_fails(seed);
}

static void print_line(void *context, enum cg_log_level level, const char *line) {
    (void)context;
    fprintf(stderr, "%" PRIu64 " ms, %d: %s\n", shared.now / CG_NS_PER_MS, (int)level, line);
}

int main(int argc, char **argv) {
    if (argc > 1 && strcmp(argv[1], "--defects") == 0) {
        bool found = defects_are_found(changed_blocks_are_copied_whatever_fails,
                                       DEFECTS_OF_CATCHING_UP, CG_DEFECTS_END);
        return found ? 0 : 1;
    }
    uint64_t first = argc > 1 ? strtoull(argv[1], NULL, 10) : 1;
    uint64_t seeds = argc > 2 ? strtoull(argv[2], NULL, 10) : SEEDS_DEFAULT;
    if (getenv("COPYGATE_VERBOSE") != NULL) {
        cg_log_set_sink(print_line, NULL, CG_LOG_INFO);
    }
    for (uint64_t seed = first; seed < first + seeds; seed++) {
        pid_t child = fork(); // the memory of a crashed member is never freed
        if (child == 0) {
            run_seed(seed);
            _exit(0);
        }
        int status = -1;
        if (child < 0 || waitpid(child, &status, 0) != child || status != 0) {
            fprintf(stderr, "seed %" PRIu64 " failed\n", seed);
            return 1;
        }
    }
    printf("%" PRIu64 " seeds\n", seeds);
    return 0;
}
