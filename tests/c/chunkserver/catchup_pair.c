// SPDX-License-Identifier: BSD-3-Clause
//
// One of two replicas continues alone, and the other one copies its state when it returns.
#include "catchup_pair.h"

#include <fcntl.h>

#include "catchup.h"

#define TRIMMED      (CHUNKS - 1) // chunks that the random load leaves alone
#define PREALLOCATED (CHUNKS - 2)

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

void pair_run_seed(uint64_t seed) {
    a_clones_trims_stay_sparse(seed);
}
