// SPDX-License-Identifier: BSD-3-Clause
//
// A replica that was away copies the changed blocks, on simulated disks and a simulated network.
// Arguments: [--pair] [first seed [seeds]], or --defects: each defect of catching up has to be
// found.
#include <string.h>

#include "base/clock.h"
#include "catchup.h"
#include "catchup_pair.h"
#include "catchup_scrub.h"
#include "defects.h"

#define SEEDS_DEFAULT 12U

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
    catch_up_with(model, changed, "from any leader");
    model_destroy(model);
}

static void whole_chunks_are_copied_if_the_record_is_lost(uint64_t seed) {
    struct replicamodel *model = create(seed);
    (void)miss_a_few_blocks(model);
    restart_without_record(model, (away + 1) % 3);
    restart_without_record(model, (away + 2) % 3);
    require(model, blocks_to_catch_up(model) >= CHUNKS * CHUNK_BLOCKS, "too little was copied");
    model_destroy(model);
}

static void the_record_survives_stops_and_crashes(uint64_t seed) {
    struct replicamodel *model = create(seed);
    uint64_t changed = miss_a_few_blocks(model);
    for (unsigned i = 0; i < 4; i++) {
        model_stop(model, (away + 1 + i % 2) % 3);
        model_start(model, (away + 1 + i % 2) % 3);
    }
    restart(model, (away + 1) % 3);
    restart(model, (away + 2) % 3);
    catch_up_with(model, changed, "after restarts");
    model_destroy(model);
}

// The second start finds the file of the first stop, as if it could not be replaced.
static void a_record_of_an_earlier_stop_is_not_used(uint64_t seed) {
    struct replicamodel *model = create(seed);
    (void)miss_a_few_blocks(model);
    for (unsigned i = 1; i < 3; i++) {
        unsigned at = (away + i) % 3;
        struct cg_disk *disk = simdisk_disk(model->member[at].sim);
        model_stop(model, at);
        require(model, disk->ops->link(disk, "changes", "earlier") == 0, "no record was saved");
        require(model, disk->ops->unlink(disk, "changes") == 0, "it is not taken away");
        model_start(model, at);
        model_write(model, 2, i);
        model_drain(model);
        model_check_equal(model);
        model_stop(model, at);
        require(model, disk->ops->rename(disk, "earlier", "changes") == 0, "it is not put back");
        model_start(model, at);
        require(model, model_copyset(&model->member[at])->changes.bytes == 0, "it is used");
    }
    (void)blocks_to_catch_up(model);
    model_destroy(model);
}

static bool leader_is_there(struct replicamodel *model) {
    return model_leader(model) < MEMBERS && model_leader(model) != away;
}

// The member that stops first lacks the entry with which its successor begins.
static void no_chunk_is_compared_after_a_clean_stop_of_all(uint64_t seed) {
    struct replicamodel *model = create(seed);
    fill_chunks(model);
    model_check_equal(model);
    away = model_leader(model);
    model_stop(model, away);
    model_until(model, leader_is_there, "nobody leads");
    model_check_equal(model);
    model_stop(model, (away + 1) % 3);
    model_stop(model, (away + 2) % 3);
    for (unsigned at = 0; at < 3; at++) {
        model_start(model, at);
    }
    model_check_equal(model);
    require(model, model->calls[CG_REPLICA_BEGIN] > 0, "the log was enough");
    require(model, model->calls[CG_REPLICA_CHUNKS] == 0, "chunks were compared");
    model_destroy(model);
}

// The member has acknowledged entries that no checkpoint has, and the leader is about to forget
// them.
static void a_leader_keeps_the_changes_since_a_crashed_members_checkpoint(uint64_t seed) {
    struct replicamodel *model = create(seed);
    model->options.checkpoint_interval_ns = 30 * CG_NS_PER_S;
    fill_chunks(model);
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    model_write(model, 3, 3);
    model_drain(model);
    model_check_equal(model);
    away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    struct cg_copyset *leader = model_copyset(&model->member[model_leader(model)]);
    leader->retention.mark = leader->changes.last;
    leader->retention.mark_ns -= 600 * CG_NS_PER_S;
    for (uint64_t until = model->now + CG_NS_PER_S; model->now < until;) {
        model_turn(model);
    }
    recycle_logs(model);
    catch_up_with(model, CHUNK_BLOCKS / 8, "after a crash"); // its own log has the other block
    model_destroy(model);
}

// The leader has accepted these writes, so a member that follows the log would apply them too.
static void missed_writes_may_use_the_held_back_space(uint64_t seed) {
    struct replicamodel *model = create(seed);
    model_found(model);
    model_write(model, 1, 0);
    model_drain(model);
    model_check_equal(model);
    away = follower(model);
    model_stop(model, away);
    model_write(model, 1, 1);
    recycle_logs(model);
    model->options.held_back_bytes = UINT64_C(1) << 62;
    catch_up_with(model, 1 + CHUNK_BLOCKS / 8, "into the held-back space");
    require(model, cg_space_room(model->member[away].store) == 0, "it had other room");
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
        restart_without_record(model, other);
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
    model->hides_committed = seed % 2 == 1;
    fill_chunks(model);
    if (model_pick(model, 2) == 0) {
        begin_schedule(model, (unsigned)model_pick(model, 3));
    }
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
        if (model->with_snapshots && !model->scheduled) {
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
        the_record_survives_stops_and_crashes(seed);
        a_record_of_an_earlier_stop_is_not_used(seed);
        no_chunk_is_compared_after_a_clean_stop_of_all(seed);
        a_leader_keeps_the_changes_since_a_crashed_members_checkpoint(seed);
        missed_writes_may_use_the_held_back_space(seed);
        an_interrupted_copy_of_changes_does_not_yield_to_clients(seed);
        records_expire_while_all_members_follow(seed);
        a_replica_catches_up_if_its_link_is_faster_than_the_writes(seed);
    }
    changed_blocks_are_copied_whatever_fails(seed);
    pair_run_seed(seed);
    scrub_run_seed(seed);
}

int main(int argc, char **argv) {
    if (argc > 1 && strcmp(argv[1], "--defects") == 0) {
        bool found = defects_are_found(changed_blocks_are_copied_whatever_fails,
                                       DEFECTS_OF_CATCHING_UP, DEFECTS_OF_VERSIONS);
        found = defects_are_found(pair_run_seed, DEFECTS_OF_PAIRS, DEFECTS_OF_SCRUBS) && found;
        found = defects_are_found(scrub_run_seed, DEFECTS_OF_SCRUBS, CG_DEFECTS_END) && found;
        return found ? 0 : 1;
    }
    if (argc > 1 && strcmp(argv[1], "--pair") == 0) {
        return run_seeds(argc - 1, argv + 1, SEEDS_DEFAULT, pair_run_seed);
    }
    if (argc > 1 && strcmp(argv[1], "--scrub") == 0) {
        return run_seeds(argc - 1, argv + 1, SEEDS_DEFAULT, scrub_run_seed);
    }
    return run_seeds(argc, argv, SEEDS_DEFAULT, run_seed);
}
