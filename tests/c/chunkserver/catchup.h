// SPDX-License-Identifier: BSD-3-Clause
//
// Steps that the simulations of catching up share. The member at `away` is the one that lags.
#ifndef CG_TESTS_CATCHUP_H
#define CG_TESTS_CATCHUP_H

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/recovery/state.h"
#include "replicaload.h"

static struct replicamodel shared;
static unsigned away;

static inline struct replicamodel *create(uint64_t seed) {
    struct replicamodel *model = &shared;
    model_create(model, seed);
    model->options.wal_bytes = 4U << 20;
    model->options.wal_segment_bytes = 512U << 10;
    model->focus = 0;
    return model;
}

static inline void fill_chunks(struct replicamodel *model) {
    model_found(model);
    for (unsigned chunk = 0; chunk < CHUNKS; chunk++) {
        model_overwrite(model, chunk, CHUNK_BLOCKS);
    }
    model_drain(model);
}

// From now on snapshots come and go. The volume gets `old` that mostly stay, each with versions.
static inline void begin_schedule(struct replicamodel *model, unsigned old) {
    model->with_snapshots = false;
    model->snapshots_max = SNAPSHOTS;
    while (model->snapshot_count < old) {
        model_drain(model);
        model_snapshot(model);
        model_overwrite(model, 1, CHUNK_BLOCKS / 4);
        load(model, 10);
    }
    model->with_snapshots = model->scheduled = true;
    model->old_snapshots = old;
}

static inline struct cg_copyset_log_status status_of(struct replicamodel *model, unsigned at) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(model_copyset(&model->member[at])), &status);
    return status;
}

static inline uint64_t lowest_base(struct replicamodel *model) {
    uint64_t lowest = UINT64_MAX;
    for (unsigned at = 0; at < 3; at++) {
        if (at != away && status_of(model, at).base_index < lowest) {
            lowest = status_of(model, at).base_index;
        }
    }
    return lowest;
}

// Rewrites the first eighth of chunk 0 until no other member's log has the present entries.
static inline void recycle_logs(struct replicamodel *model) {
    model_drain(model);
    model_await_leader(model);
    uint64_t last = status_of(model, model_leader(model)).last_index;
    for (unsigned rounds = 0; lowest_base(model) <= last; rounds++) {
        require(model, rounds < 2000, "the log is never recycled");
        model_overwrite(model, 0, 1);
    }
    model_drain(model);
}

static inline bool is_following(struct replicamodel *model) {
    unsigned leader = model_leader(model);
    const struct cg_copyset *copyset = model_copyset(&model->member[away]);
    return leader < MEMBERS && !copyset->paused &&
           cg_copyset_applied(copyset) + 2 >= status_of(model, leader).commit_index;
}

static inline void restart(struct replicamodel *model, unsigned at) {
    model_crash(model, at, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
    model_start(model, at);
}

// As if its record of changes did not reach back far enough.
static inline void restart_without_record(struct replicamodel *model, unsigned at) {
    struct cg_disk *disk = simdisk_disk(model->member[at].sim);
    model_crash(model, at, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
    (void)disk->ops->unlink(disk, "changes");
    model_start(model, at);
}

static inline bool is_copying(struct replicamodel *model) {
    return model_copyset(&model->member[away])->incomplete || is_following(model);
}

static inline uint64_t blocks_to_catch_up(struct replicamodel *model) {
    model_start(model, away);
    model_until(model, is_following, "it does not catch up");
    model_check_equal(model);
    return model_stats(&model->member[away]).received_bytes / CG_BLOCK_SIZE;
}

static inline void require_copied(const struct replicamodel *model, uint64_t copied, uint64_t least,
                                  uint64_t most, const char *when) {
    if (copied < least || copied > most) {
        fprintf(stderr, "%" PRIu64 " blocks, not %" PRIu64 " to %" PRIu64 ", were copied %s\n",
                copied, least, most, when);
        model_fail(model, "other blocks were copied");
    }
}

static inline void catch_up_with(struct replicamodel *model, uint64_t blocks, const char *when) {
    require_copied(model, blocks_to_catch_up(model), blocks, blocks, when);
}

struct kept_search {
    struct simdisk *sim;
    uint64_t stamp;
};

static inline int has_stamp(void *context, const char *name) {
    const struct kept_search *search = context;
    char path[128];
    uint64_t length;
    snprintf(path, sizeof(path), "kept/%s", name);
    const uint8_t *data = simdisk_bytes(search->sim, path, &length);
    return length == CG_BLOCK_SIZE && cg_get_u64(data) == search->stamp;
}

static inline bool is_kept(struct replicamodel *model, unsigned at, uint64_t stamp) {
    struct kept_search search = {model->member[at].sim, stamp};
    struct cg_disk *disk = simdisk_disk(search.sim);
    return disk->ops->list(disk, "kept", has_stamp, &search) > 0;
}

static inline void print_line(void *context, enum cg_log_level level, const char *line) {
    (void)context;
    fprintf(stderr, "%" PRIu64 " ms, %d: %s\n", shared.now / CG_NS_PER_MS, (int)level, line);
}

// Arguments: [first seed [seeds]].
static inline int run_seeds(int argc, char **argv, uint64_t seeds,
                            void (*run_seed)(uint64_t seed)) {
    uint64_t first = argc > 1 ? strtoull(argv[1], NULL, 10) : 1;
    seeds = argc > 2 ? strtoull(argv[2], NULL, 10) : seeds;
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

#endif
