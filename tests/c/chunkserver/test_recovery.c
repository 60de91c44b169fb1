// SPDX-License-Identifier: BSD-3-Clause
//
// Replicas that copy state from each other and repair each other's damage, on simulated disks and a
// simulated network. Arguments: [seeds [first seed [words of one test's name]]].
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/recovery/state.h"
#include "logplace.h"
#include "replicaload.h"

static struct replicamodel shared;

static uint64_t completed_at;

// Under load: while the member copies, more than the log can hold of it. Between two tries, which
// take a second each, nearly all time would go into that.
static bool copied(struct replicamodel *model) {
    const struct member *member = &model->member[completed_at];
    bool copies = member->store != NULL && member->recovery->working > 0;
    if (model_pick(model, copies ? 4 : 100) == 0) {
        model_mutate(model);
    }
    return member->store != NULL && model_stats(member).completed > 0;
}

// ---- A member that was away for long copies the state, under load

static void a_member_that_was_away_copies(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    load(model, 200);
    unsigned away = follower(model);
    bool crashes = model_pick(model, 2) == 0;
    if (crashes) {
        model_crash(model, away, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
    } else {
        model_isolate(model, away, true);
    }
    load_until_recycled(model);
    if (crashes) {
        model_start(model, away);
    } else {
        model_isolate(model, away, false);
    }
    completed_at = away;
    model_until(model, copied, "the state is not copied");
    load(model, 100);
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

static bool is_copied(struct replicamodel *model) {
    return model_stats(&model->member[completed_at]).completed > 0;
}

// No batch that is in the log now can be read any more; nor the backlog, until it is repaired.
static void lose_log(struct replicamodel *model, unsigned at) {
    struct simdisk *sim = model->member[at].sim;
    model->spoiled = model->options.backlog == CG_BACKLOG_ALWAYS;
    for (unsigned slot = 0; slot < 8; slot++) {
        char path[32];
        snprintf(path, sizeof(path), "wal/segment-%06u", slot);
        uint64_t offset = CG_WAL_BLOCK;
        while (simdisk_lose(sim, path, offset, 0) == 0) { // to its end
            offset += CG_WAL_BLOCK;
        }
    }
}

// The leader's log still has what the member lacks, but no sector of it can be read. The member
// copies the state instead; nobody's disk is retired for it.
static void a_log_that_cannot_be_read_back_is_copied_around(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.log_cache_bytes = 1; // nothing stays in memory
    model_found(model);
    load(model, 50);
    unsigned away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    load(model, 50);
    model_drain(model);
    model_await_leader(model);
    lose_log(model, model_leader(model));
    model_start(model, away);
    completed_at = away;
    model_until(model, is_copied, "the state is not copied");
    load(model, 50);
    model_drain(model);
    model_check_equal(model);
    for (unsigned at = 0; at < 3; at++) {
        require(model, cg_store_disk_error(model->member[at].store) == 0, "a disk is retired");
    }
    model_destroy(model);
}

static bool all_applied(struct replicamodel *model) {
    unsigned leader = model_leader(model);
    if (leader == MEMBERS) {
        return false;
    }
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(model_copyset(&model->member[leader])), &status);
    const struct member *member = &model->member[completed_at];
    return cg_copyset_applied(model_copyset(member)) >= status.commit_index;
}

// The others keep what is asked for: their logs are not recycled, and have every payload. One that
// bypassed them is gone when its blocks are written again after a checkpoint (decision 46).
static void keep_all_entries(struct replicamodel *model) {
    model->options.wal_bytes = 32U << 20;
    model->options.bypass_bytes = UINT32_MAX;
}

// What a start has found in the log, and has yet to be applied, cannot be read any more when it
// turns out to be committed. Returns where.
static unsigned lose_unapplied(struct replicamodel *model) {
    model_found(model);
    model_await_leader(model);
    load(model, 100);
    unsigned away = follower(model);
    model_isolate(model, away, true);
    model_crash(model, away, SIMDISK_KEEP_ALL);
    model->options.log_cache_bytes = 1;
    model_start(model, away);
    lose_log(model, away);
    model_isolate(model, away, false);
    completed_at = away;
    return away;
}

static void what_the_log_loses_before_it_is_applied_comes_from_others(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    keep_all_entries(model);
    unsigned away = lose_unapplied(model);
    model_until(model, all_applied, "what was lost is not applied");
    require(model, model->calls[CG_REPLICA_ENTRY] > 0, "nothing was lost");
    load(model, 50);
    model_drain(model);
    model_check_equal(model);
    require(model, cg_store_disk_error(model->member[away].store) == 0, "a disk is retired");
    // Once there was a checkpoint no start needs what is lost.
    model_until(model, nothing_dirty, "checkpoints do not end");
    model_crash(model, away, SIMDISK_DROP_ALL);
    model_start(model, away);
    load(model, 50);
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

static bool applied_or_silent(struct replicamodel *model) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(model_copyset(&model->member[completed_at])), &status);
    return status.role == CG_RAFT_RETIRED || all_applied(model);
}

// Where the others have it no longer the replica falls silent, which the MDS is told, and they go
// on.
static void what_the_log_loses_may_have_bypassed_the_others(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.wal_bytes = 32U << 20;
    model->options.bypass_bytes = 2 * CG_BLOCK_SIZE;
    unsigned away = lose_unapplied(model);
    model_until(model, applied_or_silent, "it waits for what nobody has");
    require(model, cg_store_disk_error(model->member[away].store) == 0, "a disk is retired");
    if (!all_applied(model)) {
        model_crash(model, away, SIMDISK_DROP_ALL);
    }
    load(model, 50);
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// The leader goes away, and of the other two one lacks the newest entries, and one has lost them
// all: it may lead, and has nothing to serve, but the first one may not lead without them.
static void what_the_log_loses_is_not_forgotten_in_elections(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    keep_all_entries(model);
    model_found(model);
    model_await_leader(model);
    load(model, 50);
    unsigned away = follower(model);
    unsigned leader = model_leader(model);
    unsigned behind = 3 - away - leader;
    model_isolate(model, behind, true);
    load(model, 50);
    model_run(model, 500); // so that it is acknowledged
    model_isolate(model, away, true);
    model_isolate(model, leader, true);
    model_crash(model, away, SIMDISK_DROP_ALL);
    model_start(model, away);
    lose_log(model, away);
    model_isolate(model, behind, false);
    model_isolate(model, away, false);
    load(model, 30);
    model_isolate(model, leader, false);
    completed_at = away;
    model_until(model, all_applied, "what was lost is not applied");
    load(model, 50);
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// A follower is down while something is written to each window of each chunk; returns which.
static unsigned miss_every_window(struct replicamodel *model) {
    unsigned away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    load_until_recycled(model);
    for (unsigned chunk = 0; chunk < CHUNKS; chunk++) {
        model_write(model, chunk, 0);
        model_write(model, chunk, CHUNK_BLOCKS - 1);
    }
    model_drain(model);
    return away;
}

// It says nothing to the leader for longer than the leader waits for one that is silent, but to ask
// for the next blocks.
static void a_slow_copy_is_one(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->rate = 32U << 10;       // 8 s for a window that is full
    model->hides_committed = true; // it would ask once more, after applying its own log
    model_found(model);
    load(model, 50);
    unsigned away = miss_every_window(model);
    uint64_t began_ns = model->now;
    unsigned begun = model->calls[1];
    model_start(model, away);
    completed_at = away;
    model_until(model, is_copied, "the state is not copied");
    require(model, model->now - began_ns > 35 * CG_NS_PER_S, "it was not slow");
    require(model, model->calls[1] == begun + 1, "it began anew");
    model_check_equal(model);
    model_destroy(model);
}

// Of its twelve windows ten have one block. Whole, they would take 12 s.
static void a_copy_takes_the_time_of_the_data_and_not_of_the_holes(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->rate = 256U << 10;
    model_found(model);
    model->focus = 1;
    unsigned away = miss_every_window(model);
    uint64_t began_ns = model->now;
    model_start(model, away);
    completed_at = away;
    model_until(model, is_copied, "the state is not copied");
    uint64_t due_ns = model_stats(&model->member[away]).received_bytes * CG_NS_PER_S / model->rate;
    require(model, model->now - began_ns < due_ns + 5 * CG_NS_PER_S, "it was slow");
    require(model, model->now - began_ns + 2 * CG_NS_PER_S > due_ns, "it did not keep the rate");
    model_check_equal(model);
    model_destroy(model);
}

static bool is_sending(struct replicamodel *model) {
    unsigned leader = model_leader(model);
    return leader < MEMBERS && !cg_list_empty(&model->member[leader].recovery->sends);
}

// Its disk does not say yet that it was to copy, so it does not ask by itself.
static void a_member_that_restarts_before_it_copies_is_told_again(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    unsigned away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    load_until_recycled(model);
    model_start(model, away);
    completed_at = away;
    model_until(model, is_sending, "it does not ask");
    require(model, !model_copyset(&model->member[away])->incomplete, "it copies already");
    model_crash(model, away, SIMDISK_DROP_ALL);
    model_start(model, away);
    uint64_t began_ns = model->now;
    model_until(model, is_copied, "the state is not copied");
    require(model, model->now - began_ns < 10 * CG_NS_PER_S,
            "the leader waited for its last start");
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// Its leader's disk sends to as many as it may.
static void a_member_that_finds_no_place_copies_later(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    unsigned away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    load_until_recycled(model);
    struct cg_recovery *sender = model->member[model_leader(model)].recovery;
    sender->send_count += CG_SNAPSHOT_SENDS_MAX;
    unsigned begun = model->calls[1];
    model_start(model, away);
    completed_at = away;
    while (model->calls[1] == begun) {
        model_turn(model);
    }
    model_run(model, 1000);
    sender->send_count -= CG_SNAPSHOT_SENDS_MAX;
    model_until(model, is_copied, "the state is not copied");
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// What a leader says of the members makes no sense, a few times.
static void a_state_that_makes_no_sense_is_refused(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    load(model, 50);
    unsigned away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    load_until_recycled(model);
    model->garbled_members = 3;
    model_start(model, away);
    completed_at = away;
    model_until(model, copied, "the state is not copied");
    require(model, model->garbled_members == 0, "nothing was refused");
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// ---- A blank one joins as a learner

static bool is_learner_equal(struct replicamodel *model) {
    model_mutate(model);
    unsigned leader = model_leader(model);
    if (leader == MEMBERS) {
        return false;
    }
    struct cg_copyset_log *log = cg_copyset_raft(model_copyset(&model->member[leader]));
    return cg_copyset_log_change(log, CG_RAFT_PROMOTE, model->member[completed_at].id) == 0;
}

static bool change_begun(struct replicamodel *model) {
    model_mutate(model);
    unsigned leader = model_leader(model);
    if (leader == MEMBERS) {
        return false;
    }
    struct cg_copyset_log *log = cg_copyset_raft(model_copyset(&model->member[leader]));
    return cg_copyset_log_change(log, CG_RAFT_ADD_LEARNER, model->member[completed_at].id) == 0;
}

static void a_wiped_member_joins_again(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    load_until_recycled(model);
    unsigned wiped = follower(model);
    model_crash(model, wiped, SIMDISK_DROP_ALL);
    load(model, 50);
    model_wipe(model, wiped);
    completed_at = wiped;
    model_until(model, change_begun, "the learner is not added");
    model_until(model, is_learner_equal, "the learner is not promoted");
    require(model, model_stats(&model->member[wiped]).completed > 0, "it did not copy");
    load(model, 100);
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// ---- Whatever happens meanwhile

// It does not need a copy, or has one.
static bool is_following(struct replicamodel *model) {
    unsigned leader = model_leader(model);
    struct cg_copyset *copyset = model_copyset(&model->member[completed_at]);
    return copied(model) || (leader < MEMBERS && copyset != NULL && !copyset->paused &&
                             cg_copyset_applied(copyset) + 100 >=
                                 cg_copyset_applied(model_copyset(&model->member[leader])));
}

static bool is_incomplete(struct replicamodel *model) {
    const struct cg_copyset *copyset = model_copyset(&model->member[completed_at]);
    return is_following(model) || (copyset != NULL && copyset->incomplete);
}

// Before the next fault: any time, or until a certain moment of the copying and a little longer.
static void let_pass(struct replicamodel *model, unsigned away) {
    completed_at = away;
    uint64_t dice = model_pick(model, 3);
    unsigned turns = 10 + (unsigned)model_pick(model, dice == 0 ? 6000 : 600);
    if (dice == 1) {
        model_until(model, is_incomplete, "copying does not begin");
    } else if (dice == 2) {
        model_until(model, is_following, "the state is not copied");
    }
    for (unsigned i = 0; i < turns; i++) {
        if (i % 20 == 0) {
            model_mutate(model);
        }
        model_turn(model);
    }
}

// While it is down bits of its metadata flip, and files vanish.
static void spoil_metadata(struct replicamodel *model, unsigned at) {
    struct simdisk *sim = model->member[at].sim;
    model->spoiled = true;
    for (uint64_t n = 1 + model_pick(model, 3); n > 0; n--) {
        char path[CG_CHUNK_PATH_MAX];
        snprintf(path, sizeof(path), "chunks/%u-%u/chunk_%u", POOL, COPYSET,
                 (unsigned)model_pick(model, CHUNKS));
        if (model_pick(model, 3) == 0) {
            (void)simdisk_disk(sim)->ops->unlink(simdisk_disk(sim), path);
        } else {
            uint64_t slot = model_pick(model, 2) * CG_CHUNK_SLOT_STRIDE;
            (void)simdisk_flip(sim, path, slot + model_pick(model, CG_CHUNK_SLOT_SIZE),
                               (unsigned)model_pick(model, 8));
        }
    }
}

// Crashes of the receiver, of the leader, cuts, at any moment; in the end it is complete.
static void copying_survives_everything(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->lose_calls = model_pick(model, 2) == 0;
    model->rate = model_pick(model, 2) == 0 ? 20U << 20 : 0;
    model_found(model);
    load(model, 100);
    unsigned away = follower(model);
    model->focus = (unsigned)model_pick(model, CHUNKS + 1);
    load(model, (unsigned)model_pick(model, 100));
    model_crash(model, away, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
    load_until_recycled(model);
    model->focus = (unsigned)model_pick(model, CHUNKS + 1);
    model_start(model, away);
    for (unsigned faults = 1 + (unsigned)model_pick(model, 8); faults > 0; faults--) {
        let_pass(model, away);
        unsigned victim = model_pick(model, 3) == 0 ? model_leader(model) : away;
        if (victim == MEMBERS) {
            victim = away;
        }
        if (model_pick(model, 3) == 0) {
            model_isolate(model, victim, true);
            model_run(model, 1000 + (unsigned)model_pick(model, 30000));
            model_isolate(model, victim, false);
        } else {
            model_crash(model, victim, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
            model_run(model, (unsigned)model_pick(model, 20000));
            if (victim == away && model_pick(model, 2) == 0) {
                spoil_metadata(model, victim);
            }
            model_start(model, victim);
        }
    }
    load(model, 50);
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

static bool is_half_copied(struct replicamodel *model) {
    struct cg_copyset *copyset = model_copyset(&model->member[completed_at]);
    model_mutate(model);
    return copyset != NULL && copyset->incomplete;
}

// One is half-copied, one restarts, the third is away: the two are a majority. The one that
// restarts cannot know what is committed, nor apply it, before the other one has its state.
static void two_that_need_each_other_go_on(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->rate = 4U << 20;
    model_found(model);
    load(model, 100);
    unsigned away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    load_until_recycled(model);
    model_start(model, away);
    completed_at = away;
    model_until(model, is_half_copied, "copying does not begin");
    unsigned third = follower(model);
    while (third == away) {
        third = follower(model);
    }
    unsigned other = 3 - away - third;
    model_crash(model, third, SIMDISK_DROP_ALL);
    model_crash(model, other, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
    model_start(model, other);
    load(model, 20);
    model_drain(model);
    model_start(model, third);
    model_check_equal(model);
    model_destroy(model);
}

// ---- Damage

// Some load, then a block that surely holds data; all of it on the disks.
static void settle_with_block(struct replicamodel *model) {
    model_found(model);
    load(model, 50);
    model_write(model, 1, 3);
    model_drain(model);
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
}

// Where the block's present version is in the file.
static uint64_t offset_of(struct replicamodel *model, unsigned at, unsigned chunk, unsigned block) {
    const struct cg_chunk *here = cg_chunk_find(model_copyset(&model->member[at]), chunk);
    require(model, here != NULL, "the chunk is not in memory");
    return cg_region_offset(CHUNK_SIZE, cg_versions_region(&here->versions, block), block);
}

// A bit flips, or the sector cannot be read any more until it is written.
static void spoil_file(struct replicamodel *model, unsigned at, const char *path, uint64_t offset) {
    struct simdisk *sim = model->member[at].sim;
    int result = model_pick(model, 2) == 0
                     ? simdisk_lose(sim, path, offset, 0)
                     : simdisk_flip(sim, path, offset, (unsigned)model_pick(model, 8));
    require(model, result == 0, "nothing to spoil");
}

static void spoil(struct replicamodel *model, unsigned at, unsigned chunk, uint64_t offset) {
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(model_copyset(&model->member[at]), chunk, path);
    spoil_file(model, at, path, offset);
}

static bool nothing_bad(struct replicamodel *model) {
    for (unsigned at = 0; at < 3; at++) {
        if (model->member[at].store->bad->count > 0) {
            return false;
        }
    }
    return true;
}

static bool scrubbed(struct replicamodel *model) {
    for (unsigned at = 0; at < 3; at++) {
        struct cg_store_stats stats;
        cg_store_stats(model->member[at].store, &stats);
        if (stats.scrub.completed < 1 || stats.scrub.bad_blocks > 0) {
            return false;
        }
    }
    return true;
}

static uint64_t repaired_blocks(struct replicamodel *model) {
    uint64_t sum = 0;
    for (unsigned at = 0; at < 3; at++) {
        struct cg_recovery_stats stats = model_stats(&model->member[at]);
        sum += stats.repaired_blocks + stats.repaired_chunks;
    }
    return sum;
}

// Blocks of any member's: the scrub finds them, others have them.
static void damage_is_found_and_repaired(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.scrub_rate = 64U << 20;
    model_found(model);
    load(model, 150);
    for (unsigned chunk = 0; chunk < 3; chunk++) {
        model_write(model, chunk, 7 * chunk);
    }
    model_drain(model);
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    for (unsigned at = 0; at < 3; at++) { // each block is bad at one of them
        spoil(model, at, at, offset_of(model, at, at, 7 * at) + 100);
    }
    for (unsigned at = 0; at < 3; at++) {
        require(model, cg_store_scrub(model->member[at].store, 1) == 0, "no scrub");
    }
    model_until(model, scrubbed, "the damage is not repaired");
    require(model, repaired_blocks(model) >= 3, "nobody repaired anything");
    model_check_equal(model);
    model_destroy(model);
}

// The same of what only a snapshot needs, at any member.
static void damage_of_a_snapshot_is_found_and_repaired(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.scrub_rate = 64U << 20;
    model->with_snapshots = false; // but for this one
    model_found(model);
    model_write(model, 1, 3);
    model_drain(model);
    model_snapshot(model);
    model_write(model, 1, 3);
    model_drain(model);
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    unsigned at = (unsigned)model_pick(model, 3);
    while (offset_of(model, at, 1, 3) != cg_region_offset(CHUNK_SIZE, 0, 3)) {
        model_run(model, 100); // until it is repacked
    }
    uint64_t offset = cg_region_offset(CHUNK_SIZE, 2, 3);
    spoil(model, at, 1, offset + 5);
    if (model_pick(model, 2) == 0) {
        for (unsigned i = 0; i < 3; i++) {
            require(model, cg_store_scrub(model->member[i].store, 1) == 0, "no scrub");
        }
        model_until(model, scrubbed, "the damage is not repaired");
    } else {
        require(model, model_look_back(model, at, 0, 1, 3) == CG_STATUS(CRC_FAIL),
                "nothing is bad");
        model_until(model, nothing_bad, "the damage is not repaired");
    }
    require(model, repaired_blocks(model) == 1, "something else was repaired");
    require(model, model_look(model, at, 1, 3) == CG_STATUS(SUCCESS), "the volume was damaged");
    model_check_equal(model);
    model_destroy(model);
}

static bool retired(struct replicamodel *model) {
    return cg_store_disk_error(model->member[0].store) != 0;
}

// Member 0 is left as the only voter, with a learner.
static bool votes_alone(struct replicamodel *model) {
    struct cg_copyset *copyset = model_copyset(&model->member[0]);
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(copyset), &status);
    bool is_forced = cg_copyset_votes_alone(copyset);
    (void)cg_copyset_log_change(cg_copyset_raft(copyset),
                                is_forced ? CG_RAFT_ADD_LEARNER : CG_RAFT_FORCE,
                                model->member[is_forced].id);
    return is_forced && status.config.count == 2;
}

static void lose_too_much(struct replicamodel *model, uint64_t seed, bool alone) {
    model_create(model, seed);
    model->options.scrub_rate = 64U << 20;
    model_found(model);
    for (unsigned block = 0; block < CG_BAD_READS_MAX; block++) {
        model_write(model, block % CHUNKS, block);
        model_drain(model);
    }
    model_until(model, nothing_dirty, "checkpoints do not end");
    for (unsigned block = 0; block < CG_BAD_READS_MAX; block++) {
        char path[CG_CHUNK_PATH_MAX];
        cg_chunk_path(model_copyset(&model->member[0]), block % CHUNKS, path);
        uint64_t offset = CG_CHUNK_DATA_OFFSET + (uint64_t)block * CG_BLOCK_SIZE;
        require(model, simdisk_lose(model->member[0].sim, path, offset, 0) == 0, "nothing to lose");
    }
    if (alone) {
        model_crash(model, 1, SIMDISK_DROP_ALL);
        model_crash(model, 2, SIMDISK_DROP_ALL);
        model_until(model, votes_alone, "it does not continue alone");
    }
    require(model, cg_store_scrub(model->member[0].store, 1) == 0, "no scrub");
}

// Each block could be repaired, but a disk that loses so many is not to be trusted.
static void a_disk_that_loses_too_much_is_retired(uint64_t seed) {
    struct replicamodel *model = &shared;
    lose_too_much(model, seed, false);
    model_until(model, retired, "the disk is not retired");
    model_destroy(model);
}

static bool lists_all_or_retired(struct replicamodel *model) {
    return retired(model) || model->member[0].store->bad->count >= CG_BAD_READS_MAX;
}

static void the_only_current_copy_is_not_retired(uint64_t seed) {
    struct replicamodel *model = &shared;
    lose_too_much(model, seed, true);
    model_until(model, lists_all_or_retired, "the blocks are not found");
    require(model, !retired(model), "the disk is retired");
    model_destroy(model);
}

// The read that meets one unreadable block too many is redirected, as all later ones are.
static void the_read_that_retires_a_disk_gets_good_data(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    for (unsigned block = 0; block < CG_BAD_READS_MAX; block++) {
        model_write(model, block % CHUNKS, block);
    }
    model_drain(model);
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    const struct member *leader = &model->member[model_leader(model)];
    for (unsigned block = 0; block < CG_BAD_READS_MAX; block++) {
        char path[CG_CHUNK_PATH_MAX];
        cg_chunk_path(model_copyset(leader), block % CHUNKS, path);
        uint64_t offset = CG_CHUNK_DATA_OFFSET + (uint64_t)block * CG_BLOCK_SIZE;
        require(model, simdisk_lose(leader->sim, path, offset, 0) == 0, "nothing to lose");
        model_read(model, block % CHUNKS, block);
    }
    require(model, cg_store_disk_error(leader->store) != 0, "the disk is not retired");
    model_destroy(model);
}

// Reads and unaligned writes at the leader, before any scrub.
static void a_read_of_a_bad_block_gets_good_data(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    settle_with_block(model);
    model_await_leader(model);
    unsigned leader = model_leader(model);
    spoil(model, leader, 1, offset_of(model, leader, 1, 3) + 9);
    model_read(model, 1, 3);
    require(model, model_leader(model) == leader, "another one leads");
    require(model, repaired_blocks(model) == 1, "it was not repaired");
    model_check_equal(model);
    model_destroy(model);
}

static bool repaired_one(struct replicamodel *model) {
    return repaired_blocks(model) > 0;
}

// Whoever finds it first: a reader, the checkpoint, or a start.
static void what_the_log_loses_of_the_backlog_is_repaired(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.backlog = CG_BACKLOG_ALWAYS;
    settle_with_block(model);
    model_write(model, 1, 3);
    model_drain(model);
    model_check_equal(model);
    model_write(model, 2, 0); // to a start the log's last batch would look torn
    model_drain(model);
    model_check_equal(model);
    unsigned at = (unsigned)model_pick(model, 3);
    const struct cg_chunk *chunk = cg_chunk_find(model_copyset(&model->member[at]), 1);
    struct logplace place = logplace_of(chunk, cg_cell(cg_versions_region(&chunk->versions, 3), 3));
    spoil_file(model, at, place.path, place.offset + 9);
    if (seed % 3 == 0) {
        model_crash(model, at, SIMDISK_DROP_ALL);
        model_start(model, at);
    } else if (seed % 3 == 1) {
        cg_store_checkpoint(model->member[at].store);
        model_run(model, (unsigned)model_pick(model, 5000));
    }
    model_await_leader(model);
    model_read(model, 1, 3);
    model_until(model, repaired_one, "it is not repaired");
    model_until(model, nothing_dirty, "checkpoints do not end");
    model_until(model, nothing_bad, "the damage stays");
    model_check_equal(model);
    model_destroy(model);
}

// Copies have taken all of the rate for a while.
static void a_repair_does_not_wait_for_copies(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    settle_with_block(model);
    model_await_leader(model);
    unsigned leader = model_leader(model);
    for (unsigned at = 0; at < 3; at++) {
        model->member[at].recovery->pace.due_ns = model->now + 60 * CG_NS_PER_S;
    }
    spoil(model, leader, 1, offset_of(model, leader, 1, 3) + 9);
    model_read(model, 1, 3);
    require(model, model_leader(model) == leader, "another one leads");
    for (unsigned at = 0; at < 3; at++) {
        model->member[at].recovery->pace.due_ns = 0;
    }
    model_check_equal(model);
    model_destroy(model);
}

// A chunk whose metadata cannot be read at a start, at the leader or elsewhere.
static void bad_metadata_is_repaired(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    load(model, 100);
    model_write(model, 2, 5);
    model_drain(model);
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    unsigned at = (unsigned)model_pick(model, 3);
    spoil(model, at, 2, CG_CHUNK_SLOT_STRIDE * (uint64_t)(model_pick(model, 2)) + 600);
    cg_chunks_forget(model_copyset(&model->member[at])); // as if others had been used more
    load(model, 60);
    model_drain(model);
    model_read(model, 2, 5);
    model_check_equal(model);
    model_destroy(model);
}

// Entries of different ranges are applied in any order, so a slot can have the index of its patch.
static void a_patched_chunk_is_copied(uint64_t seed) {
    struct replicamodel *model = &shared;
    const unsigned id = CHUNKS - 1;
    model_create(model, seed);
    model->options.backlog = CG_BACKLOG_ALWAYS;
    model->options.checkpoint_interval_ns = 3600 * CG_NS_PER_S;
    model->with_snapshots = false;
    model->focus = id;
    model_found(model);
    model_write(model, id, 0);
    model_write(model, id, 1);
    model_drain(model);
    model_check_equal(model);
    unsigned away = follower(model);
    struct cg_chunk *chunk = cg_chunk_find(model_copyset(&model->member[away]), id);
    cg_blockmap_clear(chunk->slot->allocated, 0, 1);
    model_until(model, nothing_dirty, "checkpoints do not end");
    cg_blockmap_set(chunk->slot->allocated, 0, 1);
    cg_chunk_mark_changed(chunk, 0, 1);
    model_until(model, nothing_dirty, "checkpoints do not end");
    require(model, chunk->copyset->table.patch_bytes > 0, "the chunk has no patch");
    model_isolate(model, away, true);
    load_until_recycled(model);
    model_isolate(model, away, false);
    completed_at = away;
    model_until(model, copied, "the state is not copied");
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// What the others have is fetched from them, whatever the log has yet to do with it.
static void what_a_start_finds_spoiled_is_repaired(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    for (unsigned life = 0; life < 6; life++) {
        load(model, 20 + (unsigned)model_pick(model, 60));
        unsigned victim = (unsigned)model_pick(model, 3);
        if (model_pick(model, 2) == 0) {
            cg_store_checkpoint(model->member[victim].store);
            model_run(model, (unsigned)model_pick(model, 200));
        }
        model_crash(model, victim, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
        spoil_metadata(model, victim);
        load(model, (unsigned)model_pick(model, 30));
        model_start(model, victim);
        load(model, 20);
        model_drain(model);
        model_check_equal(model);
        model_until(model, nothing_dirty, "checkpoints do not end");
    }
    model_destroy(model);
}

static void lose_metadata(struct replicamodel *model, unsigned at, unsigned chunk) {
    struct simdisk *sim = model->member[at].sim;
    char path[CG_CHUNK_PATH_MAX];
    snprintf(path, sizeof(path), "chunks/%u-%u/chunk_%u", POOL, COPYSET, chunk);
    model->spoiled = true;
    if (model_pick(model, 2) == 0) {
        (void)simdisk_disk(sim)->ops->unlink(simdisk_disk(sim), path);
        return;
    }
    for (unsigned slot = 0; slot < 2; slot++) {
        (void)simdisk_flip(sim, path, slot * CG_CHUNK_SLOT_STRIDE + model_pick(model, 512), 0);
    }
}

// Streams replace logged writes. Before a checkpoint contains them, one member crashes and loses
// the chunk's file or both of its slots, and may crash again during or after the repair.
static void a_lost_file_brings_no_obsolete_write_back(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.bypass_bytes = CHUNK_SIZE / 8;
    model->options.wal_bytes = 32U << 20;
    model->options.checkpoint_interval_ns = 3600 * CG_NS_PER_S;
    model_found(model);
    uint64_t swaps = 0;
    for (unsigned life = 0; life < 6 || swaps == 0; life++) {
        require(model, life < 20, "no file is swapped");
        unsigned chunk = (unsigned)model_pick(model, CHUNKS);
        for (uint64_t streams = 2 + model_pick(model, 2); streams > 0; streams--) {
            for (uint64_t writes = model_pick(model, 6); writes > 0; writes--) {
                model_write(model, chunk, (unsigned)model_pick(model, CHUNK_BLOCKS));
            }
            bool whole = model_pick(model, 4) != 0;
            model_overwrite(model, chunk, whole ? CHUNK_BLOCKS : CHUNK_BLOCKS / 4 * 3);
            model_run(model, (unsigned)model_pick(model, 4000));
        }
        unsigned victim = (unsigned)model_pick(model, 3);
        swaps += cg_shadow_stats(model->member[victim].store).swaps;
        model_crash(model, victim, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
        lose_metadata(model, victim, chunk);
        model_start(model, victim);
        if (model_pick(model, 2) == 0) {
            model_run(model, (unsigned)model_pick(model, 20000));
            model_crash(model, victim, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
            model_start(model, victim);
        }
        model_drain(model);
        model_check_equal(model);
        model_until(model, nothing_dirty, "checkpoints do not end");
    }
    model_destroy(model);
}

static void found_without_checkpoints(struct replicamodel *model, uint64_t seed) {
    model_create(model, seed);
    model->options.backlog = CG_BACKLOG_ALWAYS;
    model->options.bypass_bytes = CHUNK_SIZE / 8;
    model->options.log_cache_bytes = 1;
    model->options.direct_bytes = CHUNK_SIZE / 8; // longer runs are not repacked
    model->options.checkpoint_interval_ns = 3600 * CG_NS_PER_S;
    model_found(model);
}

static void save_all(struct replicamodel *model) {
    model_drain(model);
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
}

static bool has_repacked(struct replicamodel *model) {
    struct cg_store *store = model->member[completed_at].store;
    if (cg_chunks_dirty(store) > 0 && !cg_store_checkpointing(store)) {
        cg_store_checkpoint(store);
    }
    struct cg_store_stats stats;
    cg_store_stats(store, &stats);
    return stats.repacked_bytes >= 2 * (CHUNK_SIZE / 8);
}

static bool has_repaired_chunk(struct replicamodel *model) {
    return model_stats(&model->member[completed_at]).repaired_chunks > 0;
}

// Writes the start of chunk 0 before a snapshot.
static void found_with_snapshot(struct replicamodel *model, uint64_t seed) {
    found_without_checkpoints(model, seed);
    model_overwrite(model, 0, 1);
    save_all(model);
    model_snapshot(model);
}

static void repair_while_running(struct replicamodel *model, unsigned at) {
    require(model, cg_chunks_forget(model_copyset(&model->member[at])), "chunks are in use");
    for (unsigned slot = 0; slot < 2; slot++) {
        spoil(model, at, 0, slot * CG_CHUNK_SLOT_STRIDE);
    }
    (void)model_look(model, at, 0, 0);
    completed_at = at;
    model_until(model, has_repaired_chunk, "the chunk is not repaired");
}

// The others have repacked the chunk, so the copy has the snapshot's blocks where the payload was.
// The repair begins long before the replay reaches that entry.
static void a_replay_takes_no_payload_from_a_copied_file(uint64_t seed) {
    struct replicamodel *model = &shared;
    found_with_snapshot(model, seed);
    for (unsigned i = 0; i < model->options.operations_max / 4; i++) {
        model_write(model, 0, CHUNK_BLOCKS - 1);
    }
    model_overwrite(model, 0, 1);
    model_drain(model);
    model_check_equal(model);
    unsigned victim = follower(model);
    model_crash(model, victim, SIMDISK_KEEP_ALL);
    for (unsigned i = 1; i < 3; i++) {
        completed_at = (victim + i) % 3;
        model_until(model, has_repacked, "nothing is repacked");
    }
    lose_metadata(model, victim, 0);
    model_start(model, victim);
    model_check_equal(model);
    model_destroy(model);
}

// The same at a leader, while a member lacks the entry. A later write may re-log the payload.
static void a_lagging_member_gets_no_payload_from_a_copied_file(uint64_t seed) {
    struct replicamodel *model = &shared;
    found_with_snapshot(model, seed);
    unsigned lagging = follower(model), leader = model_leader(model);
    model_crash(model, lagging, SIMDISK_KEEP_ALL);
    model_overwrite(model, 0, 1);
    model_drain(model);
    completed_at = 3 - leader - lagging;
    model_until(model, has_repacked, "nothing is repacked");
    repair_while_running(model, leader);
    model_write(model, seed % 2, 0);
    model_drain(model);
    model_start(model, lagging);
    model_check_equal(model);
    model_destroy(model);
}

// The copy of a chunk that was deleted and written again has the sequence of the former file.
static void a_copied_file_gets_no_patch_of_a_deleted_one(uint64_t seed) {
    struct replicamodel *model = &shared;
    found_without_checkpoints(model, seed);
    for (unsigned block = 0; block < 2; block++) {
        model_write(model, 0, block);
        save_all(model);
    }
    unsigned victim = follower(model);
    require(model, model_copyset(&model->member[victim])->table.patch_bytes > 0, "no patch");
    model_delete(model, 0);
    model_write(model, 0, 2);
    model_drain(model);
    model_check_equal(model);
    repair_while_running(model, victim);
    model_crash(model, victim, SIMDISK_KEEP_ALL);
    model_start(model, victim);
    model_check_equal(model);
    model_destroy(model);
}

static void print_line(void *context, enum cg_log_level level, const char *line) {
    (void)context;
    fprintf(stderr, "%10.3f %d %s\n", (double)shared.now / (double)CG_NS_PER_S, (int)level, line);
}

// An unaligned write needs the rest of a block that is bad.
static void a_write_into_a_bad_block_keeps_the_rest(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    settle_with_block(model);
    model_await_leader(model);
    spoil(model, model_leader(model), 1, offset_of(model, model_leader(model), 1, 3) + 3000);
    require(model, model_unaligned(model, 1, 3), "the write failed");
    require(model, repaired_blocks(model) == 1, "nothing was repaired");
    model_check_equal(model);
    model_destroy(model);
}

static bool slots_good(struct replicamodel *model) {
    return model->member[0].store->bad->count == 0;
}

static bool slot_found(struct replicamodel *model) {
    return model->member[0].store->bad->count > 0;
}

// A metadata slot goes bad while the chunk is in memory: it is written anew.
static void a_bad_slot_is_written_anew(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.scrub_rate = 64U << 20;
    settle_with_block(model);
    spoil(model, 0, 1, CG_CHUNK_SLOT_STRIDE * model_pick(model, 2) + 700);
    require(model, cg_store_scrub(model->member[0].store, 1) == 0, "no scrub");
    model_until(model, slot_found, "the scrub does not find it");
    model_until(model, slots_good, "it is not written anew");
    model_crash(model, 0, SIMDISK_DROP_ALL);
    model_start(model, 0);
    model_check_equal(model);
    model_destroy(model);
}

static unsigned mend_answers;
static int mend_answer;

static void mend_answered(struct cg_repair_wait *repair, int status) {
    (void)repair;
    mend_answers++;
    mend_answer = status;
}

static bool is_repair_answered(struct replicamodel *model) {
    (void)model;
    return mend_answers > 0;
}

static int pause_answer;

static void pause_answered(void *user, int status) {
    (void)user;
    pause_answer = status;
}

static bool is_paused(struct replicamodel *model) {
    (void)model;
    return pause_answer != 1;
}

static bool in_memory(const struct cg_copyset *copyset) {
    for (unsigned chunk = 0; chunk < CHUNKS; chunk++) {
        if (cg_chunk_find(copyset, chunk) != NULL) {
            return true;
        }
    }
    return false;
}

// What a repair takes into memory while the files are replaced would be older than the files.
static void a_repair_keeps_out_of_a_copy(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    settle_with_block(model);
    struct member *member = &model->member[follower(model)];
    struct cg_copyset *copyset = model_copyset(member);
    pause_answer = 1;
    mend_answers = 0;
    cg_damage_found(copyset, 1, 0, 3, "so says the test");
    struct cg_repair_wait repair = {
        .copyset = copyset, .chunk_id = 1, .first = 3, .count = 1, .done = mend_answered};
    cg_recovery_repair(member->recovery, &repair); // it looks at the chunk at the next turn
    cg_copyset_pause(copyset, pause_answered, NULL);
    model_until(model, is_repair_answered, "the repair does not end");
    require(model, mend_answer != 0, "it was repaired");
    model_until(model, is_paused, "it is not paused");
    require(model, pause_answer == 0, "it cannot be paused");
    model_run(model, 20000); // other repairs have their turns
    require(model, !in_memory(copyset), "a chunk is in memory");
    cg_copyset_resume(copyset);
    model_until(model, nothing_bad, "it is not repaired later");
    model_check_equal(model);
    model_destroy(model);
}

// A block that is bad everywhere stays bad: where it is copied to, too. Nobody ever reads it wrong.
static void what_is_bad_everywhere_stays_bad(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model_found(model);
    load_until_recycled(model);
    unsigned wiped = follower(model);
    model_crash(model, wiped, SIMDISK_DROP_ALL);
    model_write(model, 1, 3);
    model_drain(model);
    model->locked[1][3] = true;    // nobody writes it, nor deletes the chunk
    model->with_snapshots = false; // a further one would keep the bad block
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    for (unsigned at = 0; at < 3; at++) {
        if (at != wiped) {
            spoil(model, at, 1, offset_of(model, at, 1, 3) + 77);
        }
    }
    model_wipe(model, wiped);
    completed_at = wiped;
    model_until(model, change_begun, "the learner is not added");
    model_until(model, is_copied, "the state is not copied");
    model_drain(model);
    model_run(model, 20000);
    for (unsigned at = 0; at < 3; at++) {
        require(model, model_look(model, at, 1, 3) == CG_STATUS(CRC_FAIL), "it is not bad");
    }
    model->locked[1][3] = false;
    model_write(model, 1, 3);
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

// The receiver's disk is too small for a while.
static void a_full_disk_is_waited_for(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->disk_bytes = 24U << 20;
    model_found(model);
    load_until_recycled(model);
    unsigned wiped = follower(model);
    model_crash(model, wiped, SIMDISK_DROP_ALL);
    model_wipe(model, wiped);
    completed_at = wiped;
    struct cg_disk *disk = simdisk_disk(model->member[wiped].sim);
    int handle = disk->ops->open(disk, "others", O_RDWR | O_CREAT);
    uint64_t free_bytes;
    uint64_t total;
    require(model, disk->ops->space(disk, &free_bytes, &total) == 0, "no space is told");
    uint64_t left = 512U << 10;
    require(model,
            free_bytes > left && disk->ops->allocate(disk, handle, 0, free_bytes - left) == 0,
            "it is not to be filled");
    model_until(model, change_begun, "the learner is not added");
    model_run(model, 100000);
    require(model, model_stats(&model->member[wiped]).completed == 0, "there was room");
    disk->ops->close(disk, handle);
    require(model, disk->ops->unlink(disk, "others") == 0, "others stay");
    model_until(model, is_learner_equal, "the learner is not promoted");
    model_drain(model);
    model_check_equal(model);
    model_destroy(model);
}

int main(int argc, char **argv) {
    static const struct {
        const char *name;
        void (*run)(uint64_t seed);
        unsigned share; // of the seeds, one in so many
    } tests[] = {
        {"a member that was away copies", a_member_that_was_away_copies, 2},
        {"a log that cannot be read back is copied around",
         a_log_that_cannot_be_read_back_is_copied_around, 4},
        {"what the log loses before it is applied comes from others",
         what_the_log_loses_before_it_is_applied_comes_from_others, 2},
        {"what the log loses may have bypassed the others",
         what_the_log_loses_may_have_bypassed_the_others, 2},
        {"what the log loses is not forgotten in elections",
         what_the_log_loses_is_not_forgotten_in_elections, 2},
        {"a slow copy is one", a_slow_copy_is_one, 4},
        {"a copy takes the time of the data",
         a_copy_takes_the_time_of_the_data_and_not_of_the_holes, 4},
        {"a member that restarts before it copies is told again",
         a_member_that_restarts_before_it_copies_is_told_again, 4},
        {"a member that finds no place copies later", a_member_that_finds_no_place_copies_later, 4},
        {"a state that makes no sense is refused", a_state_that_makes_no_sense_is_refused, 4},
        {"a wiped member joins again", a_wiped_member_joins_again, 2},
        {"copying survives everything", copying_survives_everything, 1},
        {"two that need each other go on", two_that_need_each_other_go_on, 2},
        {"damage is found and repaired", damage_is_found_and_repaired, 2},
        {"damage of a snapshot is found and repaired", damage_of_a_snapshot_is_found_and_repaired,
         2},
        {"a disk that loses too much is retired", a_disk_that_loses_too_much_is_retired, 10},
        {"the only current copy is not retired", the_only_current_copy_is_not_retired, 10},
        {"the read that retires a disk gets good data", the_read_that_retires_a_disk_gets_good_data,
         10},
        {"a read of a bad block gets good data", a_read_of_a_bad_block_gets_good_data, 2},
        {"what the log loses of the backlog is repaired",
         what_the_log_loses_of_the_backlog_is_repaired, 1},
        {"a repair does not wait for copies", a_repair_does_not_wait_for_copies, 4},
        {"bad metadata is repaired", bad_metadata_is_repaired, 2},
        {"a patched chunk is copied", a_patched_chunk_is_copied, 10},
        {"what a start finds spoiled is repaired", what_a_start_finds_spoiled_is_repaired, 1},
        {"a lost file brings no obsolete write back", a_lost_file_brings_no_obsolete_write_back, 1},
        {"a replay takes no payload from a copied file",
         a_replay_takes_no_payload_from_a_copied_file, 4},
        {"a lagging member gets no payload from a copied file",
         a_lagging_member_gets_no_payload_from_a_copied_file, 4},
        {"a copied file gets no patch of a deleted one",
         a_copied_file_gets_no_patch_of_a_deleted_one, 10},
        {"a write into a bad block keeps the rest", a_write_into_a_bad_block_keeps_the_rest, 4},
        {"a bad slot is written anew", a_bad_slot_is_written_anew, 4},
        {"a repair keeps out of a copy", a_repair_keeps_out_of_a_copy, 4},
        {"what is bad everywhere stays bad", what_is_bad_everywhere_stays_bad, 4},
        {"a full disk is waited for", a_full_disk_is_waited_for, 4},
    };
    unsigned seeds = argc > 1 ? (unsigned)strtoul(argv[1], NULL, 10) : 10;
    uint64_t first = argc > 2 ? strtoull(argv[2], NULL, 10) : 1;
    const char *only = argc > 3 ? argv[3] : NULL;
    if (getenv("COPYGATE_VERBOSE") != NULL) {
        cg_log_set_sink(print_line, NULL, CG_LOG_INFO);
    }
    for (size_t i = 0; i < sizeof(tests) / sizeof(tests[0]); i++) {
        if (only != NULL && strstr(tests[i].name, only) == NULL) {
            continue;
        }
        unsigned count = seeds / tests[i].share + (seeds % tests[i].share != 0);
        for (unsigned n = 0; n < count; n++) {
            tests[i].run(first + n);
        }
        printf("%s: %u seeds\n", tests[i].name, count);
        fflush(stdout);
    }
    return 0;
}
