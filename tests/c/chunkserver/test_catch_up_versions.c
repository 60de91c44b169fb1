// SPDX-License-Identifier: BSD-3-Clause
//
// A replica catches up while snapshots are made and deleted. It must end with the leader's
// versions, and copy only those that it lacks. Arguments: [first seed [seeds]], or --defects: each
// defect in copying versions has to be found.
#include <string.h>

#include "catchup.h"
#include "defects.h"

#define SEEDS_DEFAULT 12U

// The versions with data that were written after `stamp`.
static uint64_t versions_after(const struct replicamodel *model, uint64_t stamp) {
    uint64_t count = 0;
    for (unsigned chunk = 0; chunk < CHUNKS; chunk++) {
        for (unsigned block = 0; block < CHUNK_BLOCKS; block++) {
            uint64_t newest = stamp;
            for (unsigned i = 0; i <= model->snapshot_count; i++) {
                uint64_t shown = i < model->snapshot_count
                                     ? model->snapshot[i].expected[chunk][block]
                                     : model->expected[chunk][block];
                count += shown > newest;
                newest = shown > newest ? shown : newest;
            }
        }
    }
    return count;
}

static uint64_t copied(struct replicamodel *model) {
    uint64_t blocks = model->copied;
    for (unsigned at = 0; at < 3; at++) {
        if (model->member[at].store != NULL) {
            blocks += model_stats(&model->member[at]).received_bytes / CG_BLOCK_SIZE;
        }
    }
    return blocks;
}

// ---- Checks

// The chunk's versions, after model_check_equal has loaded them. NULL: there is no such chunk.
static const struct cg_chunk *chunk_at(struct replicamodel *model, unsigned at, unsigned id) {
    const struct cg_chunk *chunk = cg_chunk_find(model_copyset(&model->member[at]), id);
    return chunk != NULL && chunk->exists ? chunk : NULL;
}

// A version that no snapshot shows cannot be read, but takes space.
static void check_same_versions(struct replicamodel *model) {
    for (unsigned id = 0; id < CHUNKS; id++) {
        const struct cg_chunk *ours = chunk_at(model, away, id);
        const struct cg_chunk *theirs = chunk_at(model, (away + 1) % 3, id);
        require(model,
                ours == NULL || (ours->versions.born == theirs->versions.born &&
                                 ours->versions.old == theirs->versions.old),
                "the replicas have different versions");
    }
}

// Except in region 0, where repacking vacates a cell one step before it uses that cell again.
static void check_freed_cells_are_holes(struct replicamodel *model) {
    static const uint8_t zeros[CG_BLOCK_SIZE];
    for (unsigned id = 0; id < CHUNKS; id++) {
        const struct cg_chunk *chunk = chunk_at(model, away, id);
        char path[CG_CHUNK_PATH_MAX];
        uint64_t length = 0, first, end;
        cg_chunk_path(model_copyset(&model->member[away]), id, path);
        const uint8_t *bytes = simdisk_bytes(model->member[away].sim, path, &length);
        for (uint32_t cell = CHUNK_BLOCKS;
             chunk != NULL && !chunk->repacking && cell < 32 * CHUNK_BLOCKS; cell++) {
            uint8_t region = (uint8_t)(cell / CHUNK_BLOCKS);
            uint64_t offset = cg_region_offset(CHUNK_SIZE, region, cell % CHUNK_BLOCKS);
            require(model,
                    offset >= length ||
                        cg_versions_shown(&chunk->versions, cell % CHUNK_BLOCKS, region, &first,
                                          &end) ||
                        memcmp(bytes + offset, zeros, CG_BLOCK_SIZE) == 0,
                    "a freed version keeps its space");
        }
    }
}

// ---- Outages

static struct replicamodel *create_with_schedule(uint64_t seed) {
    static const unsigned old[] = {0, 1, 0, 3, 0, 12};
    struct replicamodel *model = create(seed);
    fill_chunks(model);
    begin_schedule(model, old[model_pick(model, 6)]);
    return model;
}

// A member stops, and misses more than the log keeps. Returns the versions that it lacks.
static uint64_t miss(struct replicamodel *model) {
    load(model, 30);
    model_drain(model);
    model_check_equal(model);
    away = follower(model);
    model_stop(model, away);
    uint64_t stamp = model->sequence;
    load(model, 20 + (unsigned)model_pick(model, 150));
    recycle_logs(model);
    load(model, 20);
    model_prune_all(model);
    if (model_pick(model, 3) == 0) {
        for (unsigned i = 1; i < 3; i++) {
            model_stop(model, (away + i) % 3);
            model_start(model, (away + i) % 3);
        }
        model_check_equal(model);
    }
    return versions_after(model, stamp);
}

static void catch_up_alone(struct replicamodel *model) {
    catch_up_with(model, miss(model), "without load");
    check_same_versions(model);
    check_freed_cells_are_holes(model);
}

// Its link is slow, so that the schedule runs several times during the copy. Returns the blocks
// that were written meanwhile.
static uint64_t load_until_following(struct replicamodel *model, unsigned restarts) {
    uint64_t written = model->written, end_ns = model->now + 300 * CG_NS_PER_S;
    model->link_rate = 16U << 20;
    do {
        require(model, model->now < end_ns, "it does not catch up");
        model_mutate(model);
        model_run(model, (unsigned)model_pick(model, 400));
        if (restarts > 0 && model_copyset(&model->member[away])->incomplete &&
            model_pick(model, 10) == 0) {
            restart(model, away);
            restarts--;
        }
    } while (!is_following(model));
    model->link_rate = 0;
    model_prune_all(model);
    model_check_equal(model);
    check_same_versions(model);
    return model->written - written;
}

// A version from after a round's index is copied with that round, and again with the next. An
// interruption, or the deletion of the last snapshot, can make a chunk begin again.
static void catch_up_under_load(struct replicamodel *model) {
    uint64_t lacking = miss(model);
    uint64_t before = copied(model);
    unsigned restarts = (unsigned)model_pick(model, 3);
    model_start(model, away);
    uint64_t written = load_until_following(model, restarts);
    unsigned tries = 1 + restarts + (model->old_snapshots == 0);
    require_copied(model, copied(model) - before, 0, tries * (lacking + 2 * written), "under load");
}

static bool is_added(struct replicamodel *model) {
    unsigned leader = model_leader(model);
    return leader < MEMBERS &&
           cg_copyset_log_change(model_copyset(&model->member[leader])->log, CG_RAFT_ADD_LEARNER,
                                 model->member[away].id) == 0;
}

static void rebuild_under_load(struct replicamodel *model) {
    away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    recycle_logs(model);
    model_prune_all(model);
    uint64_t lacking = versions_after(model, 0);
    uint64_t before = copied(model);
    model_wipe(model, away);
    model_until(model, is_added, "the learner is not added");
    uint64_t written = load_until_following(model, 0);
    unsigned tries = 1 + (model->old_snapshots == 0);
    require_copied(model, copied(model) - before, 0, tries * (lacking + 2 * written),
                   "in a rebuild");
}

static void only_lacking_versions_are_copied(uint64_t seed) {
    struct replicamodel *model = create_with_schedule(seed);
    catch_up_alone(model);
    catch_up_under_load(model);
    rebuild_under_load(model);
    model_destroy(model);
}

// ---- A source that goes back in time

static struct cg_snapshot_receive *receive_of(struct replicamodel *model) {
    return cg_snapshot_receive_of(model->member[away].recovery,
                                  model_copyset(&model->member[away]));
}

static bool is_walking(struct replicamodel *model) {
    return receive_of(model) != NULL && receive_of(model)->stage == CG_SNAPSHOT_WALKING;
}

static bool waits_to_ask_for_versions(struct replicamodel *model) {
    for (unsigned i = 0; i < CG_CHUNK_JOBS; i++) {
        const struct cg_chunk_pull *pull = &receive_of(model)->job[i].pull;
        if (pull->active && pull->info.id == CHUNKS - 1 && pull->piece[0].versions &&
            cg_timer_armed(&pull->piece[0].timer)) {
            return true;
        }
    }
    return false;
}

// The leader sends blocks that were written after a snapshot, and crashes. Until it has applied
// those writes again, its versions say that the snapshot shows these blocks.
static void a_restarted_source_does_not_continue_a_chunk(uint64_t seed) {
    struct replicamodel *model = create(seed);
    model->with_snapshots = false;
    model->options.checkpoint_interval_ns = 300 * CG_NS_PER_S;
    model->rate = 1U << 20;
    fill_chunks(model);
    away = follower(model);
    model_crash(model, away, SIMDISK_DROP_ALL);
    recycle_logs(model);
    model_wipe(model, away);
    model_until(model, is_added, "the learner is not added");
    model_until(model, is_walking, "copying does not begin");
    model_until(model, nothing_dirty, "checkpoints do not end");
    unsigned leader = model_leader(model), other = 3 - away - leader;
    cg_store_checkpoint(model->member[leader].store);
    model_run(model, 2000);
    model_snapshot(model);
    model_overwrite(model, CHUNKS - 1, CHUNK_BLOCKS / 2);
    model_drain(model);
    model_until(model, waits_to_ask_for_versions, "the last chunk is not copied");
    model_isolate(model, other, true);
    model_crash(model, leader, SIMDISK_DROP_ALL);
    model_start(model, leader);
    for (uint64_t until = model->now + 5 * CG_NS_PER_S; model->now < until;) {
        model_turn(model);
    }
    model_isolate(model, other, false);
    model_check_equal(model);
    model_destroy(model);
}

// ---- Deleting a snapshot

static void a_deletion_that_frees_nothing_is_not_logged(uint64_t seed) {
    struct replicamodel *model = create(seed);
    fill_chunks(model);
    begin_schedule(model, 2);
    model_drain(model);
    uint64_t last = status_of(model, model_leader(model)).last_index;
    model_snapshot(model);
    model_delete_snapshot(model, 2);
    model_prune_all(model);
    require(model, status_of(model, model_leader(model)).last_index == last, "it was logged");
    model_delete_snapshot(model, 1);
    model_prune_all(model);
    require(model, status_of(model, model_leader(model)).last_index > last, "nothing was freed");
    model_check_equal(model);
    model_destroy(model);
}

static void run_seed(uint64_t seed) {
    if (seed % 100 == 1) {
        a_deletion_that_frees_nothing_is_not_logged(seed);
        a_restarted_source_does_not_continue_a_chunk(seed);
    }
    only_lacking_versions_are_copied(seed);
}

int main(int argc, char **argv) {
    if (argc > 1 && strcmp(argv[1], "--defects") == 0) {
        bool found = defects_are_found(only_lacking_versions_are_copied, DEFECTS_OF_VERSIONS,
                                       DEFECTS_OF_PAIRS);
        return found ? 0 : 1;
    }
    return run_seeds(argc, argv, SEEDS_DEFAULT, run_seed);
}
