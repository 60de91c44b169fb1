// SPDX-License-Identifier: BSD-3-Clause
//
// Three replicas under load while nodes die, disks forget, and the network does what it likes, from
// seeds: `test_store_trio [first seed] [seeds]`. `--defects`: each of log/defect.h has to be found.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/store/state.h"
#include "chunkserver/wal/state.h"
#include "defects.h"
#include "triomodel.h"

#define SEEDS_DEFAULT 40U
#define BATCH         10U // seeds a process: what dies is never freed
#define TURNS         300U

static struct trio_counts *counts; // shared with the children
static bool with_neighbour;        // it only slows the search for defects down

// ---- Faults

static unsigned count_up(const struct trio *trio) {
    unsigned up = 0;
    for (unsigned i = 0; i < TRIO_NODES; i++) {
        up += trio->node[i].up;
    }
    return up;
}

static void end_node(struct trio *trio, unsigned at) {
    if (trio_pick(trio, 3) == 0) {
        trio_kill(trio, at);
    } else {
        trio_crash(trio, at, (enum simdisk_crash)trio_pick(trio, SIMDISK_CRASH_MODES));
    }
    trio->node[at].up_at_ns = trio->now_ns + trio_pick(trio, 2 * CG_NS_PER_S);
}

// The power of the rack.
static void end_all(struct trio *trio) {
    for (unsigned i = 0; i < TRIO_NODES; i++) {
        if (trio->node[i].up) {
            trio_crash(trio, i, SIMDISK_DROP_ALL);
            trio->node[i].up_at_ns = trio->now_ns + trio_pick(trio, CG_NS_PER_S);
        }
    }
}

static void heal(struct trio *trio) {
    for (unsigned i = 0; i < TRIO_NODES; i++) {
        for (unsigned j = 0; j < TRIO_NODES; j++) {
            trio->cut[i][j] = false;
        }
    }
    trio->lose = 0;
    trio->delay_ns = 2 * CG_NS_PER_MS;
}

static void cut(struct trio *trio) {
    unsigned alone = (unsigned)trio_pick(trio, TRIO_NODES);
    bool in = trio_pick(trio, 3) > 0;
    bool out = !in || trio_pick(trio, 2) == 0;
    for (unsigned i = 0; i < TRIO_NODES; i++) {
        trio->cut[i][alone] = trio->cut[i][alone] || in;
        trio->cut[alone][i] = trio->cut[alone][i] || out;
    }
}

static void transfer(struct trio *trio) {
    uint32_t copyset = (uint32_t)trio_pick(trio, TRIO_COPYSETS);
    struct trio_node *leader = trio_leader(trio, copyset);
    if (leader != NULL) {
        (void)cg_copyset_log_transfer(cg_copyset_raft(trio_copyset(leader, copyset)),
                                      1 + trio_pick(trio, TRIO_NODES));
    }
}

static void fail_disk(struct trio *trio, unsigned at) {
    unsigned nth = (unsigned)trio_pick(trio, 20);
    if (trio_pick(trio, 2) == 0) {
        simdisk_fail_sync(trio->node[at].sim, nth, -EIO);
    } else {
        simdisk_fail_write(trio->node[at].sim, nth, -EIO, true);
    }
}

static bool disk_failed(const struct trio *trio, unsigned at) {
    return trio->node[at].up && cg_store_disk_error(trio->node[at].store) != 0;
}

// For long: what is committed of it cannot be applied there. Or that is over.
static void refuse_chunk(struct trio *trio, unsigned at) {
    char path[64];
    snprintf(path, sizeof(path), "chunks/1-%u/chunk_%u",
             1 + (unsigned)trio_pick(trio, TRIO_COPYSETS),
             1 + (unsigned)trio_pick(trio, TRIO_CHUNKS));
    simdisk_refuse(trio->node[at].sim, trio_pick(trio, 2) == 0 ? path : NULL);
}

static void fault(struct trio *trio) {
    unsigned at = (unsigned)trio_pick(trio, TRIO_NODES);
    switch (trio_pick(trio, 18)) {
    case 0:
    case 1:
        if (trio->node[at].up && count_up(trio) > 1) {
            end_node(trio, at);
        }
        break;
    case 2:
        if (trio_pick(trio, 4) == 0) {
            end_all(trio);
        }
        break;
    case 3:
        cut(trio);
        break;
    case 4:
    case 5:
        heal(trio);
        break;
    case 6:
        trio->lose = (unsigned)trio_pick(trio, 200);
        trio->delay_ns = 1 + trio_pick(trio, 30 * CG_NS_PER_MS);
        break;
    case 7:
        transfer(trio);
        break;
    case 8:
        trio_stop(trio, at, trio_pick(trio, 3 * CG_NS_PER_S));
        break;
    case 9:
        if (trio_pick(trio, 3) == 0 && count_up(trio) == TRIO_NODES) {
            fail_disk(trio, at);
        }
        break;
    case 10:
        // Whoever runs the store gives a disk that failed another chance.
        if (disk_failed(trio, at)) {
            end_node(trio, at);
        }
        break;
    case 11:
        simdisk_delay_writes(trio->node[at].sim, (unsigned)trio_pick(trio, 200));
        break;
    case 12:
        simdisk_fail_open(trio->node[at].sim, (unsigned)trio_pick(trio, 6),
                          1 + (unsigned)trio_pick(trio, 10), -EMFILE);
        break;
    case 13:
    case 14:
        refuse_chunk(trio, at);
        break;
    default:
        if (trio->node[at].up) {
            cg_store_checkpoint(trio->node[at].store);
        }
        break;
    }
}

static void restart_due(struct trio *trio, bool all) {
    for (unsigned i = 0; i < TRIO_NODES; i++) {
        if (!trio->node[i].up && (all || trio->node[i].up_at_ns <= trio->now_ns)) {
            simdisk_fail_open(trio->node[i].sim, 0, 0, 0);
            trio_start(trio, i);
        }
    }
}

// Faults that were planned and did not come are called off. One that came may not have retired the
// disk yet: what was written before it comes first.
static void mend_all(struct trio *trio) {
    for (unsigned i = 0; i < TRIO_NODES; i++) {
        simdisk_fail_sync(trio->node[i].sim, 0, 0);
        simdisk_refuse(trio->node[i].sim, NULL);
        simdisk_fail_write(trio->node[i].sim, 0, 0, false);
        if (disk_failed(trio, i) || (trio->node[i].up && trio->node[i].store->wal->error != 0)) {
            end_node(trio, i);
        }
    }
}

static void a_lagging_follower_gets_no_payload_that_was_moved(void);

static void run_seed(uint64_t seed) {
    bool streams = seed % 7 >= 5;
    bool misaligned = seed % 5 == 3;
    if ((CG_DEFECT(CHAIN_READS_STORED_BLOCK) || CG_DEFECT(CHAIN_APPLIED_IN_ANY_ORDER) ||
         CG_DEFECT(CHAINED_ACROSS_EPOCHS)) &&
        !misaligned) {
        return; // other seeds hardly have adjacent writes
    }
    if (CG_DEFECT(MOVED_PAYLOAD_SENT)) {
        a_lagging_follower_gets_no_payload_that_was_moved(); // random data has other checksums
        return;
    }
    if (CG_DEFECT(BYPASS_INTO_MOVE) && seed % 7 < 3) {
        return; // these seeds hardly bypass the log
    }
    if ((CG_DEFECT(SWAP_OVER_PAYLOAD) || CG_DEFECT(REPLAYED_OVER_SWAP) ||
         CG_DEFECT(SHADOW_OVERWRITTEN)) &&
        !streams) {
        return; // the search is long, and other seeds hardly swap
    }
    bool backlog = seed % 11 != 2 && seed % 11 < 9;
    bool busy_on_flash = !backlog && seed % 3 != 1;
    if (CG_DEFECT(DIRECT_NOT_SYNCED) && !busy_on_flash) {
        return; // other seeds write only large writes directly
    }
    struct trio *trio = malloc(sizeof(*trio));
    bool small_log = seed % 4 == 1; // which is full now and then
    struct cg_store_options options = {
        .chunks_max = seed % 3 == 0 ? 1 + (uint32_t)seed % 4 : 8,
        .descriptors_max = 1 + seed % 2,
        .operations_max = seed % 5 == 0 ? 2 : 0,
        .wal_bytes = small_log ? 2U << 20 : 8U << 20,
        .wal_segment_bytes = small_log ? 512U << 10 : 2U << 20,
        .log_cache_bytes = seed % 2 == 0 ? 256U << 10 : 0,
        .backlog = backlog ? CG_BACKLOG_ALWAYS : CG_BACKLOG_AUTO,
        .backlog_blocks = 2,
        .busy_on_flash = busy_on_flash,
        .checkpoint_interval_ns = 2 * CG_NS_PER_S,
    };
    if (seed % 7 >= 3) {
        options.bypass_bytes = CG_BLOCK_SIZE;
        options.checkpoint_interval_ns = 1; // with each tick
    }
    trio_init(trio, seed, &options);
    bool scans = 4 * trio->options.direct_bytes < TRIO_CHUNK_SIZE;
    trio->streams = streams || misaligned;
    for (unsigned i = 0; i < TRIO_COPYSETS; i++) {
        trio->stream[i].misaligned = misaligned;
    }
    trio->neighbour = with_neighbour && seed % 3 == 2;
    restart_due(trio, true);
    for (unsigned turn = 0; turn < TURNS; turn++) {
        switch (trio_pick(trio, 8)) {
        case 0:
            fault(trio);
            break;
        case 1:
            trio_repeat(trio);
            break;
        case 2:
            trio_read(trio);
            break;
        case 3:
            if (trio_pick(trio, 6) == 0) {
                trio_snapshot(trio);
            }
            break;
        default:
            for (uint64_t n = 1 + trio_pick(trio, 4); n > 0; n--) {
                trio_mutate(trio);
            }
            break;
        }
        // Checkpoints release the shadows that were not swapped.
        if (streams && trio->node[turn % TRIO_NODES].up && trio_pick(trio, 2) == 0) {
            cg_store_checkpoint(trio->node[turn % TRIO_NODES].store);
        }
        // One after the other reads slowly for some turns: blocks are long on their way home.
        struct simdisk *slow = trio->node[turn / 4 % TRIO_NODES].sim;
        simdisk_hold_reads(slow, options.backlog == CG_BACKLOG_ALWAYS && seed % 5 < 2);
        for (uint64_t n = trio_pick(trio, 200); n > 0; n--) {
            trio_step(trio);
            if (n % 4 == 0) {
                trio_read_last_change(trio);
            }
            if (scans && n % 64 == 0) {
                trio_scan(trio);
            }
        }
        simdisk_hold_reads(slow, false);
        restart_due(trio, false);
    }
    trio->neighbour = false;
    heal(trio);
    mend_all(trio);
    restart_due(trio, true);
    trio_settle(trio);
    trio_compare(trio);
    end_all(trio);
    restart_due(trio, true);
    trio_settle(trio);
    trio_compare(trio);
    counts->acknowledged += trio->counts.acknowledged;
    counts->refused += trio->counts.refused;
    counts->redirected += trio->counts.redirected;
    counts->retried += trio->counts.retried;
    counts->reads += trio->counts.reads;
    counts->held_reads += trio->counts.held_reads;
    counts->delayed += trio->counts.delayed;
    counts->deaths += trio->counts.deaths;
    counts->leaders += trio->counts.leaders;
    counts->checkpoints += trio->counts.checkpoints;
    counts->copies += trio->counts.copies;
    counts->repacked_bytes += trio->counts.repacked_bytes;
    counts->swaps += trio->counts.swaps;
    counts->bypassed_bytes += trio->counts.bypassed_bytes;
    counts->recalled_bytes += trio->counts.recalled_bytes;
    counts->backlog_blocks += trio->counts.backlog_blocks;
    counts->backlog_reads += trio->counts.backlog_reads;
    trio_destroy(trio);
    free(trio);
}

// They agree in the end.
static void finish(struct trio *trio) {
    trio_settle(trio);
    trio_compare(trio);
    end_all(trio);
    trio_destroy(trio);
    free(trio);
}

// More than a quarter of the log is the copyset's, and there was no checkpoint since.
static void fill_log(struct trio *trio, const struct cg_copyset *copyset) {
    const struct cg_store *store = copyset->store;
    uint64_t before = cg_checkpoint_count(store);
    trio->focus = true;
    while (copyset->delivered_bytes < cg_wal_capacity(store->wal) * 9 / 32) {
        trio_mutate(trio);
        trio_step(trio);
    }
    trio->focus = false;
    if (cg_checkpoint_count(store) != before) {
        trio_fail(trio, "a checkpoint was made too early for the test");
    }
}

// A follower cannot apply what concerns one chunk: the checkpoints go on all the same, and the
// entries that wait survive a start.
static void a_stuck_entry_holds_up_its_copyset_alone(bool much_before) {
    struct trio *trio = malloc(sizeof(*trio));
    struct cg_store_options options = {
        .descriptors_max = 2,
        .wal_bytes = 8U << 20,
        .wal_segment_bytes = 2U << 20,
        .checkpoint_interval_ns = (much_before ? 60 : 2) * CG_NS_PER_S,
    };
    trio_init(trio, 1, &options);
    restart_due(trio, true);
    while (trio_leader(trio, 0) == NULL) {
        trio_step(trio);
    }
    unsigned at = (trio_leader(trio, 0)->at + 1) % TRIO_NODES;
    const struct cg_store *store = trio->node[at].store;
    if (much_before) {
        fill_log(trio, trio_copyset(&trio->node[at], 0));
    }
    simdisk_refuse(trio->node[at].sim, "chunks/1-1/chunk_1");
    while (trio_copyset(&trio->node[at], 0)->applied_index + 5 >
           trio_copyset(&trio->node[at], 0)->delivered_index) {
        trio_mutate(trio);
        trio_step(trio);
    }
    uint64_t before = cg_checkpoint_count(store);
    uint64_t enough = before + (much_before ? 1 : 4);
    for (unsigned turn = 0; cg_checkpoint_count(store) < enough; turn++) {
        if (turn == 10000) {
            trio_fail(trio, "no checkpoint is made");
        }
        if (turn % 20 == 0) { // what is logged meanwhile has to find room
            trio_mutate(trio);
        }
        for (unsigned step = 0; step < 50; step++) {
            trio_step(trio);
        }
    }
    if (!trio_copyset(&trio->node[at], 0)->behind) {
        trio_fail(trio, "nothing was stuck");
    }
    trio_kill(trio, at);
    trio_start(trio, at);
    finish(trio);
}

// What is kept for members that lag does not go away by a checkpoint, and is no reason for one.
static void checkpoints_come_with_what_is_logged(void) {
    struct trio *trio = malloc(sizeof(*trio));
    struct cg_store_options options = {
        .wal_bytes = 8U << 20,
        .wal_segment_bytes = 512U << 10,
        .checkpoint_interval_ns = 3600 * CG_NS_PER_S,
    };
    trio_init(trio, 1, &options);
    restart_due(trio, true);
    const struct cg_store *store = trio->node[0].store;
    uint64_t enough = 2 * cg_wal_capacity(store->wal);
    while (cg_wal_tail(store->wal) < enough) {
        trio_mutate(trio);
        trio_step(trio);
    }
    if (cg_checkpoint_count(store) < 2 || cg_checkpoint_count(store) > 7) {
        trio_fail(trio,
                  "a checkpoint is made when the log does not need it, or is not when it does");
    }
    finish(trio);
}

// Until so many sixteenths of a node's log are in use.
static void fill_to(struct trio *trio, unsigned at, unsigned sixteenths) {
    const struct cg_wal *wal = trio->node[at].store->wal;
    while (cg_wal_used(wal) < cg_wal_capacity(wal) / 16 * sixteenths) {
        trio_mutate(trio);
        trio_step(trio);
    }
}

// After a start nothing is known to be committed. A checkpoint has to leave room in the log for the
// votes that find that out.
static void a_full_log_elects_a_leader(void) {
    struct trio *trio = malloc(sizeof(*trio));
    struct cg_store_options options = {
        .wal_bytes = 8U << 20,
        .wal_segment_bytes = 1U << 20,
        .checkpoint_interval_ns = 3600 * CG_NS_PER_S,
    };
    trio_init(trio, 1, &options);
    restart_due(trio, true);
    fill_to(trio, 0, 9);
    for (unsigned start = 0; start < 4; start++) {
        end_all(trio);
        restart_due(trio, true);
        for (unsigned i = 0; i < TRIO_NODES; i++) {
            cg_store_checkpoint(trio->node[i].store);
        }
        for (unsigned n = 0; n < 20; n++) {
            trio_step(trio);
        }
    }
    finish(trio);
}

static void write_and_wait(struct trio *trio, uint8_t fill) {
    uint64_t before = trio->counts.acknowledged;
    trio_write_ambiguous(trio, fill);
    while (trio->counts.acknowledged == before) {
        trio_step(trio);
    }
}

// The first write bypasses the log, and its cell then gets the second one, with the same checksum.
static void a_lagging_follower_gets_no_payload_that_was_moved(void) {
    struct trio *trio = malloc(sizeof(*trio));
    struct cg_store_options options = {
        .wal_bytes = 8U << 20,
        .wal_segment_bytes = 2U << 20,
        .bypass_bytes = CG_BLOCK_SIZE,
        .log_cache_bytes = 1,
        .checkpoint_interval_ns = 1,
    };
    trio_init(trio, 1, &options);
    trio->with_snapshots = true;
    restart_due(trio, true);
    trio_settle(trio);
    unsigned leader = trio_leader(trio, 0)->at, lagging = (leader + 1) % TRIO_NODES;
    trio_kill(trio, lagging);
    write_and_wait(trio, 1);
    for (uint64_t until = trio->now_ns + 3 * CG_NS_PER_S; trio->now_ns < until;) {
        trio_step(trio);
    }
    trio_take_snapshot(trio);
    write_and_wait(trio, 2);
    struct cg_store_stats stats = {0};
    while (stats.repacked_bytes < 2 * CG_BLOCK_SIZE) {
        trio_step(trio);
        cg_store_stats(trio->node[leader].store, &stats);
    }
    trio_start(trio, lagging);
    finish(trio);
}

static void print_line(void *context, enum cg_log_level level, const char *line) {
    (void)context;
    fprintf(stderr, "  %d: %s\n", (int)level, line);
}

static bool run_batch(uint64_t from, uint64_t to) {
    pid_t child = fork();
    if (child == 0) {
        if (from == 1) {
            checkpoints_come_with_what_is_logged();
            a_full_log_elects_a_leader();
            a_lagging_follower_gets_no_payload_that_was_moved();
            a_stuck_entry_holds_up_its_copyset_alone(false);
            a_stuck_entry_holds_up_its_copyset_alone(true);
            // The power fails between a copied state's file and its record in the log, which had
            // had a checkpoint without the entries before it.
            run_seed(2576);
            // Restarts cut short the copies of undelivered entries in a log that is full.
            run_seed(389);
        }
        for (uint64_t seed = from; seed < to; seed++) {
            run_seed(seed);
        }
        _exit(0);
    }
    int status = -1;
    return child > 0 && waitpid(child, &status, 0) == child && status == 0;
}

int main(int argc, char **argv) {
    uint64_t first = argc > 1 ? strtoull(argv[1], NULL, 10) : 1;
    uint64_t seeds = argc > 2 ? strtoull(argv[2], NULL, 10) : SEEDS_DEFAULT;
    if (getenv("STORE_TRIO_LOG") != NULL) {
        cg_log_set_sink(print_line, NULL, CG_LOG_DEBUG);
    }
    counts = mmap(NULL, sizeof(*counts), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (counts == MAP_FAILED) {
        abort();
    }
    if (argc > 1 && strcmp(argv[1], "--defects") == 0) {
        return defects_are_found(run_seed, CG_DEFECT_NONE + 1, DEFECTS_OF_REPACKING) ? 0 : 1;
    }
    with_neighbour = true;
    for (uint64_t seed = first; seed < first + seeds; seed += BATCH) {
        uint64_t end = seed + BATCH < first + seeds ? seed + BATCH : first + seeds;
        if (!run_batch(seed, end)) {
            return 1;
        }
    }
    printf("%" PRIu64 " seeds, %" PRIu64 " deaths, %" PRIu64 " leaders: %" PRIu64
           " mutations acknowledged, %" PRIu64 " refused, %" PRIu64 " sent, %" PRIu64
           " redirected; %" PRIu64 " reads checked, %" PRIu64 " checkpoints, %" PRIu64
           " states copied; %" PRIu64 " KiB bypassed the log, %" PRIu64 " recalled; %" PRIu64
           " blocks stayed in it, %" PRIu64 " were read there; %" PRIu64 " files swapped, %" PRIu64
           " KiB repacked\n",
           seeds, counts->deaths, counts->leaders, counts->acknowledged, counts->refused,
           counts->retried, counts->redirected, counts->reads, counts->checkpoints, counts->copies,
           counts->bypassed_bytes >> 10, counts->recalled_bytes >> 10, counts->backlog_blocks,
           counts->backlog_reads, counts->swaps, counts->repacked_bytes >> 10);
    printf("%" PRIu64 " mutations waited for fair admission\n", counts->delayed);
    printf("%" PRIu64 " reads from a replica's file were confirmed\n", counts->held_reads);
    return seeds < SEEDS_DEFAULT || (counts->delayed > 0 && counts->held_reads > 0) ? 0 : 1;
}
