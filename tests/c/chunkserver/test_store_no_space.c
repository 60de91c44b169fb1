// SPDX-License-Identifier: BSD-3-Clause
//
// Each call of a workload, and of a start, finds no space: once, or until space is freed. The disk
// is never retired, nothing acknowledged is lost, and service resumes without a restart.
// `test_store_no_space [first seed] [seeds] [only this call]`; a seed is one workload. Without
// arguments, the two kinds of shortage take turns, which halves the time.
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "simreactor.h"
#include "storemodel.h"

#define SEEDS_DEFAULT 2U
#define BATCH         20U // calls in one process
#define ROUNDS        6U

struct counts {
    uint64_t runs, suspended, blocked, refused_starts;
    unsigned nth; // the call that is refused first
    bool reached; // by the last run
};

static struct counts *counts; // shared with the children

static void require(const struct storemodel *model, bool condition, const char *what) {
    if (!condition) {
        storemodel_fail(model, what);
    }
}

static void check_status(const struct storemodel *model) {
    struct cg_store_stats stats;
    cg_store_stats(model->store, &stats);
    require(model, stats.disk_error == 0, "a full disk is retired");
    bool stopped = cg_store_suspended(model->store) || cg_wal_blocked(model->store->wal);
    require(model, !stopped || stats.shortage == CG_SHORT_OF_SPACE, "it is not reported as full");
}

static void pass(struct storemodel *model, unsigned tenths) {
    while (tenths-- > 0) {
        storemodel_run(model, 2000);
        simreactor_advance(model->reactor, 100 * CG_NS_PER_MS);
        check_status(model);
    }
}

static void work(struct storemodel *model) {
    for (unsigned round = 0; round < ROUNDS; round++) {
        for (unsigned i = 0; i < 6; i++) {
            storemodel_mutate(model);
            storemodel_run(model, model->streams ? 100 : 3);
        }
        pass(model, 1);
        if (round % 2 == 1 || model->streams) {
            cg_store_checkpoint(model->store);
            pass(model, 6);
        }
        if (!cg_store_suspended(model->store)) {
            storemodel_read(model);
            storemodel_run(model, 20);
        }
        if (round == 2 && storemodel_seed % 3 == 1 && simdisk_refused_for_space(model->sim) == 0) {
            storemodel_take_snapshot(model);
        }
    }
}

// Kills the store and starts another. False: there was no space for that.
static bool start(struct storemodel *model) {
    storemodel_kill(model);
    model->reactor = simreactor_create(model->sim);
    int result = cg_store_open(simdisk_disk(model->sim), model->reactor, model->pool,
                               &model->options, &model->store, model->error, sizeof(model->error));
    require(model, result == 0 || result == -ENOSPC, "a start fails for another reason");
    counts->refused_starts += result != 0;
    return result == 0;
}

static void resume(struct storemodel *model) {
    if (cg_store_suspended(model->store)) {
        require(model, storemodel_reopen(model) == 0, "it is not opened again");
    }
    pass(model, 25);
    require(model, cg_store_shortage(model->store) == CG_SHORT_OF_NOTHING, "it stays full");
    storemodel_settle(model);
}

static void write_again(struct storemodel *model) {
    model->full_disk = false;
    storemodel_retry(model);
    storemodel_drain(model);
    uint64_t before = model->acknowledged;
    for (unsigned tries = 0; model->acknowledged == before; tries++) {
        require(model, tries < 20, "nothing can be written though there is space");
        storemodel_mutate(model);
        storemodel_drain(model);
    }
}

static void init(struct storemodel *model, uint64_t seed) {
    const struct simdisk_options disk = {.seed = seed, .refuse_zero_range = seed % 4 == 0};
    const struct cg_store_options options = {
        .descriptors_max = seed % 2 == 0 ? 1 : 0,
        .wal_bytes = 2U << 20,
        .wal_segment_bytes = 512U << 10,
        .reserve_bytes = seed % 2 == 0 ? 256U << 10 : 0,
        .bypass_bytes = seed % 3 != 1 || seed % 2 == 0 ? CG_BLOCK_SIZE : 0,
        .backlog = seed % 4 < 2 ? CG_BACKLOG_ALWAYS : CG_BACKLOG_AUTO,
    };
    storemodel_init(model, &disk, &options);
    model->streams = seed % 3 == 2;
    model->full_disk = model->suspends = true;
    require(model, storemodel_open(model) == 0, "the store does not open");
}

static void run(uint64_t seed, unsigned nth, unsigned count) {
    static struct storemodel shared;
    struct storemodel *model = &shared;
    init(model, seed);
    simdisk_run_out(model->sim, nth, count, nth % 3 != 0 ? -ENOSPC : -EDQUOT);
    work(model);
    bool open = true;
    if (simdisk_refused_for_space(model->sim) == 0 || (count > 1 && nth % 5 == 0)) {
        open = start(model);
    } else if (cg_store_suspended(model->store)) {
        counts->suspended++;
        int result = storemodel_reopen(model); // perhaps still without space
        require(model, result == 0 || result == -ENOSPC, "reopening fails for another reason");
    } else {
        counts->blocked += cg_wal_blocked(model->store->wal);
    }
    if (open) {
        pass(model, 12);
    }
    counts->reached = simdisk_refused_for_space(model->sim) > 0;
    simdisk_run_out(model->sim, 0, 0, 0);
    require(model, open || start(model), "it does not start though there is space");
    resume(model);
    write_again(model);
    storemodel_check(model);
    // Dropped pages would show now: the log is recycled, and the page cache is gone.
    cg_store_checkpoint(model->store);
    storemodel_drain(model);
    require(model, cg_checkpoint_count(model->store) > 0, "there is no checkpoint");
    storemodel_crash(model, SIMDISK_DROP_ALL);
    require(model, storemodel_open(model) == 0, "it does not start after a power failure");
    storemodel_check(model);
    storemodel_close(model);
    storemodel_destroy(model);
    counts->runs++;
}

// In a child, because a store that dies is never freed.
static void run_batch(uint64_t seed, unsigned from, unsigned calls, bool both) {
    pid_t child = fork();
    if (child == 0) {
        counts->reached = true;
        for (counts->nth = from; counts->nth < from + calls && counts->reached; counts->nth++) {
            if (both || (seed + counts->nth) % 2 == 0) {
                run(seed, counts->nth, 1);
            }
            if (both || (seed + counts->nth) % 2 == 1) {
                run(seed, counts->nth, UINT_MAX);
            }
        }
        _exit(0);
    }
    int status = -1;
    if (child < 0 || waitpid(child, &status, 0) != child || status != 0) {
        fprintf(stderr, "repeat with: test_store_no_space %" PRIu64 " 1 %u\n", seed, counts->nth);
        exit(1);
    }
}

static void print_line(void *context, enum cg_log_level level, const char *line) {
    (void)level;
    if (context != NULL) {
        fprintf(context, "  %s\n", line);
    }
}

int main(int argc, char **argv) {
    uint64_t first = argc > 1 ? strtoull(argv[1], NULL, 10) : 1;
    uint64_t seeds = argc > 2 ? strtoull(argv[2], NULL, 10) : SEEDS_DEFAULT;
    unsigned from = argc > 3 ? (unsigned)strtoul(argv[3], NULL, 10) : 0;
    cg_log_set_sink(print_line, argc > 3 ? stderr : NULL, CG_LOG_INFO);
    counts = mmap(NULL, sizeof(*counts), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (counts == MAP_FAILED) {
        abort();
    }
    for (uint64_t seed = first; seed < first + seeds; seed++) {
        counts->nth = from;
        do {
            run_batch(seed, counts->nth, argc > 3 ? 1 : BATCH, argc > 1);
        } while (counts->reached && argc <= 3);
    }
    printf("%" PRIu64 " runs: %" PRIu64 " suspended, %" PRIu64 " with a blocked log, %" PRIu64
           " starts refused\n",
           counts->runs, counts->suspended, counts->blocked, counts->refused_starts);
    bool covered = counts->suspended > 0 && counts->blocked > 0 && counts->refused_starts > 0;
    return covered || argc > 3 ? 0 : 1;
}
