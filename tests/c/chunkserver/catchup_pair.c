// SPDX-License-Identifier: BSD-3-Clause
//
// One of two replicas continues alone, and the other one copies its state when it returns.
#include "catchup_pair.h"

#include <fcntl.h>

#include "catchup.h"

#define TRIMMED      (CHUNKS - 1) // chunks that the random load leaves alone
#define PREALLOCATED (CHUNKS - 2)
#define SPOILED      (CHUNKS - 1)
#define BLOCK        37U // of that chunk

static unsigned holder(void) {
    return 1 - away;
}

// ---- An outage

static bool is_alone(struct replicamodel *model) {
    struct cg_copyset *copyset = model_copyset(&model->member[holder()]);
    if (cg_copyset_votes_alone(copyset)) {
        return cg_copyset_leads(copyset);
    }
    struct cg_raft_plan plan = {status_of(model, holder()).term, 2};
    (void)cg_copyset_log_change_as_planned(copyset->log, CG_RAFT_DEMOTE, model->member[holder()].id,
                                           plan);
    return false;
}

static bool is_promoted(struct replicamodel *model) {
    struct cg_copyset *copyset = model_copyset(&model->member[holder()]);
    if (!cg_copyset_votes_alone(copyset)) {
        return is_following(model);
    }
    (void)cg_copyset_log_change(copyset->log, CG_RAFT_PROMOTE, model->member[away].id);
    return false;
}

static void lose_one(struct replicamodel *model) {
    away = (unsigned)model_pick(model, 2);
    model_crash(model, away, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
    model_until(model, is_alone, "the other member does not continue alone");
}

static void recycle_log(struct replicamodel *model) {
    model_drain(model);
    model_await_leader(model);
    uint64_t last = status_of(model, holder()).last_index;
    for (unsigned rounds = 0; status_of(model, holder()).base_index <= last; rounds++) {
        require(model, rounds < 2000, "the log is never recycled");
        model_overwrite(model, 0, 1);
    }
    model_drain(model);
}

// The copy may be interrupted by a crash of either member.
static void bring_back(struct replicamodel *model) {
    model_start(model, away);
    if (model_pick(model, 3) == 0) {
        model_until(model, is_copying, "copying does not begin");
        model_run(model, (unsigned)model_pick(model, 1500));
        restart(model, (unsigned)model_pick(model, 2));
    }
    model_until(model, is_promoted, "it does not catch up");
}

// ---- Space

static unsigned blocks_with_space(struct replicamodel *model, unsigned at, unsigned chunk) {
    struct cg_disk *disk = simdisk_disk(model->member[at].sim);
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(model_copyset(&model->member[at]), chunk, path);
    int handle = disk->ops->open(disk, path, O_RDWR);
    require(model, handle >= 0, "a chunk has no file");
    unsigned count = 0;
    for (int64_t offset = CG_CHUNK_DATA_OFFSET; offset < disk->ops->size(disk, handle);
         offset += CG_BLOCK_SIZE) {
        count += disk->ops->holes(disk, handle, (uint64_t)offset, 1) == 0;
    }
    disk->ops->close(disk, handle);
    return count;
}

// Each replica repacks by itself, which fills short holes.
static void require_equal_space(struct replicamodel *model, unsigned chunk) {
    unsigned source = blocks_with_space(model, holder(), chunk);
    unsigned copy = blocks_with_space(model, away, chunk);
    require(model, copy <= source + CHUNK_BLOCKS / 4, "a copy takes more space than its source");
    require(model, copy + CHUNK_BLOCKS / 4 >= source, "a copy has lost preallocated space");
}

static void a_clones_trims_stay_sparse(uint64_t seed) {
    struct replicamodel *model = create(seed);
    bool with_snapshots = model->with_snapshots;
    model->with_snapshots = false;
    model->clone = true;
    model->focus = PREALLOCATED;
    model_found_pair(model);
    if (model_pick(model, 2) == 0) { // it is updated in place, and otherwise copied whole
        model_overwrite(model, TRIMMED, CHUNK_BLOCKS);
    }
    load(model, 30);
    model_drain(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    lose_one(model);
    for (unsigned i = 0; i < (with_snapshots ? 3 : 1); i++) {
        model_drain(model);
        if (with_snapshots && (i > 0 || model_pick(model, 2) == 0)) {
            model_snapshot(model);
        }
        model_trim(model, TRIMMED, 0, CHUNK_BLOCKS);
        model_write(model, TRIMMED, (unsigned)model_pick(model, 2));
        load(model, 30);
    }
    model_preallocate(model, PREALLOCATED);
    recycle_log(model);
    bring_back(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    restart(model, away);
    model_check_equal(model);
    require_equal_space(model, TRIMMED);
    require_equal_space(model, PREALLOCATED);
    model_destroy(model);
}

// ---- Bad sectors

// A bit flips, or the sector cannot be read until it is written.
static void spoil(struct replicamodel *model, unsigned block, uint64_t snapshot) {
    struct member *member = &model->member[holder()];
    require(model, model_look(model, holder(), SPOILED, block) == CG_STATUS(SUCCESS), "it is bad");
    const struct cg_chunk *chunk = cg_chunk_find(model_copyset(member), SPOILED);
    uint8_t region = cg_versions_find(&chunk->versions, block, snapshot).region;
    uint64_t offset = cg_region_offset(CHUNK_SIZE, region, block);
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(chunk->copyset, SPOILED, path);
    int result = model_pick(model, 2) == 0 ? simdisk_lose(member->sim, path, offset, 0)
                                           : simdisk_flip(member->sim, path, offset + 77, 1);
    require(model, result == 0, "nothing to spoil");
}

// The holder's read has it repair the block. Wrong data ends the test.
static bool becomes_readable(struct replicamodel *model, bool in_snapshot) {
    for (unsigned tries = 0; tries < 20; tries++) {
        if ((in_snapshot ? model_look_back(model, holder(), 0, SPOILED, BLOCK)
                         : model_look(model, holder(), SPOILED, BLOCK)) == CG_STATUS(SUCCESS)) {
            return true;
        }
        model_run(model, 5000);
    }
    return false;
}

// What happens during the outage to the block that gets the bad sector.
enum fate {
    UNCHANGED,
    RECENT,      // unchanged, but no checkpoint of the returning member has it
    IN_SNAPSHOT, // overwritten after a snapshot, whose version is the bad one
    OVERWRITTEN, // the returning member's version is outdated, mostly with the same checksum
    UNRECORDED,  // unchanged, but the holder has lost its record of changes
    FATES,
};

static void write_during_outage(struct replicamodel *model, enum fate fate) {
    load(model, 20);
    model_drain(model);
    if (model->snapshot_count == 0 && (fate == IN_SNAPSHOT || model_pick(model, 4) == 0)) {
        model_snapshot(model);
    }
    if (fate == IN_SNAPSHOT || fate == OVERWRITTEN) {
        model_write(model, SPOILED, BLOCK);
    }
    model_write(model, SPOILED, BLOCK + 1);
    recycle_log(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    for (uint64_t crashes = model_pick(model, 3); crashes > 0; crashes--) {
        load(model, (unsigned)model_pick(model, 20));
        cg_store_checkpoint(model->member[holder()].store);
        model_run(model, (unsigned)model_pick(model, 400));
        restart(model, holder());
        model_drain(model);
        model_await_leader(model);
    }
    if (fate == UNRECORDED) {
        restart_without_record(model, holder());
        model_await_leader(model);
    }
}

static void a_copy_keeps_the_last_good_block(uint64_t seed) {
    struct replicamodel *model = create(seed);
    enum fate fate = (enum fate)model_pick(model, FATES);
    model->with_snapshots = false;
    model->focus = SPOILED;
    model_found_pair(model);
    model_overwrite(model, SPOILED, CHUNK_BLOCKS);
    model_drain(model);
    if (model_pick(model, 3) == 0) {
        model_snapshot(model);
    }
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    if (fate == RECENT) {
        model_write(model, SPOILED, BLOCK);
        model_drain(model);
    }
    uint64_t stamp = model->expected[SPOILED][BLOCK];
    lose_one(model);
    write_during_outage(model, fate);
    model_check_equal(model);
    spoil(model, BLOCK, fate == IN_SNAPSHOT ? model->snapshot[0].sn : CG_SHOWS_PRESENT);
    if (model_pick(model, 2) == 0) { // its new neighbour is lost, so the whole chunk is copied
        spoil(model, BLOCK + 1, CG_SHOWS_PRESENT);
    }
    bring_back(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    restart(model, away);
    model_until(model, is_following, "it does not follow");
    bool has_proof = fate != OVERWRITTEN && fate != UNRECORDED;
    require(model,
            becomes_readable(model, fate == IN_SNAPSHOT) ||
                (!has_proof && is_kept(model, away, stamp)),
            "the last good version of a block is lost");
    model_destroy(model);
}

// The returning member's log has a write to a chunk that it cannot load, and that the holder has
// deleted since.
static void a_damaged_chunk_does_not_stall_the_own_log(uint64_t seed) {
    struct replicamodel *model = create(seed);
    model->with_snapshots = false;
    model_found_pair(model);
    model_write(model, SPOILED, BLOCK);
    model_drain(model);
    model_check_equal(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    model_write(model, SPOILED, BLOCK);
    model_drain(model);
    lose_one(model);
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(model_copyset(&model->member[holder()]), SPOILED, path);
    for (unsigned slot = 0; slot < 2; slot++) {
        (void)simdisk_flip(model->member[away].sim, path, slot * CG_CHUNK_SLOT_STRIDE + 40, 0);
    }
    model_delete(model, SPOILED);
    recycle_log(model);
    bring_back(model);
    model_check_equal(model);
    model_destroy(model);
}

void pair_run_seed(uint64_t seed) {
    if (seed % 10 == 1) {
        a_damaged_chunk_does_not_stall_the_own_log(seed);
    }
    a_copy_keeps_the_last_good_block(seed);
    a_clones_trims_stay_sparse(seed);
}
