// SPDX-License-Identifier: BSD-3-Clause
#include "defects.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#define SEEDS_MAX 1000U

enum cg_store_defect cg_store_defect;

static const char *const descriptions[CG_DEFECTS_END] = {
    [CG_DEFECT_BYPASS_OVER_DATA] = "data is written over before the entry is committed",
    [CG_DEFECT_BYPASS_OVER_ENTRIES] = "a payload goes where earlier entries will be applied",
    [CG_DEFECT_PAYLOAD_NOT_DURABLE] = "a record is durable before its payload",
    [CG_DEFECT_NAME_NOT_DURABLE] = "a payload is in a file whose name is not durable",
    [CG_DEFECT_NO_RECALL] = "a payload is written over while the log needs it",
    [CG_DEFECT_RECALL_NOT_FOUND] = "a read misses that the log has the payload by now",
    [CG_DEFECT_RECYCLED_BEFORE_SYNC] = "the log is recycled before home is synced",
    [CG_DEFECT_DIRECT_NOT_SYNCED] = "the log is recycled before a direct write is synced",
    [CG_DEFECT_READ_MISSES_BACKLOG] = "a read misses the index",
    [CG_DEFECT_RECYCLED_BEFORE_HOME] = "the log is recycled before all blocks are home",
    [CG_DEFECT_BACKLOG_NOT_DROPPED] = "the index keeps a block that was written over at home",
    [CG_DEFECT_OVERTAKES_BACKLOG] = "a write overtakes an older one on its way home",
    [CG_DEFECT_SNAPSHOT_DISPLACED] = "the index loses a version that a snapshot needs",
    [CG_DEFECT_BACKLOG_HIDDEN] = "local readers are not told that a block is in the log alone",
    [CG_DEFECT_SHADOW_NOT_DURABLE] = "a record is durable before its payload in a shadow",
    [CG_DEFECT_SHADOW_FREED_EARLY] = "a shadow is freed while the log needs it",
    [CG_DEFECT_SWAPPED_BEFORE_SYNC] = "a shadow replaces its chunk before it is synced",
    [CG_DEFECT_REUSED_BEFORE_SWAP] = "the old chunk file is reused before the swap is durable",
    [CG_DEFECT_SWAP_OVER_PAYLOAD] = "a swap copies over a payload that is not applied",
    [CG_DEFECT_REPLAYED_OVER_SWAP] = "a start applies an obsolete write over a swapped payload",
    [CG_DEFECT_SHADOW_OVERWRITTEN] = "a payload goes to a place in a shadow that the log needs",
    [CG_DEFECT_STALE_PAYLOAD_SENT] = "a lagging follower gets the content of a reused place",
    [CG_DEFECT_CHAIN_READS_STORED_BLOCK] = "a write undoes its neighbour's part of a block",
    [CG_DEFECT_CHAIN_APPLIED_IN_ANY_ORDER] = "a write is applied before the neighbour ahead of it",
    [CG_DEFECT_CHAINED_ACROSS_EPOCHS] = "a write carries the bytes of a fenced neighbour",
    [CG_DEFECT_PATCH_IGNORED] = "a chunk is loaded without its patch",
    [CG_DEFECT_PATCH_FORGETS] = "a patch lacks the changes of the previous one",
    [CG_DEFECT_PATCHED_BEFORE_SYNC] = "a patch is saved before its data is synced",
    [CG_DEFECT_MOVED_BEFORE_SYNC] = "the metadata refers to a copy that is not durable",
    [CG_DEFECT_MOVE_NOT_SAVED] = "a snapshot's block is overwritten before its move is saved",
    [CG_DEFECT_MOVE_NOT_CONFIRMED] = "a start trusts a move that is not durable",
    [CG_DEFECT_MOVED_UNDER_ENTRIES] = "a chunk is repacked while the log refers to it",
    [CG_DEFECT_BYPASS_INTO_MOVE] = "a payload goes to a cell that repacking uses",
    [CG_DEFECT_MOVED_PAYLOAD_SENT] = "a lagging follower gets a version that was moved there",
    [CG_DEFECT_HELD_BEFORE_APPLIED] = "a follower is read before it has applied what it reports",
    [CG_DEFECT_HELD_THOUGH_CHANGED] = "a leader confirms a read from a follower that is behind",
    [CG_DEFECT_STALE_READ_AHEAD] = "a read gets what was read ahead before a change",
    [CG_DEFECT_CHANGE_FORGOTTEN] = "the record of changes forgets a changed block",
    [CG_DEFECT_PARTIAL_ENTRIES_TRUSTED] = "a copy skips blocks of entries that are applied in part",
    [CG_DEFECT_UPDATE_NOT_SYNCED] = "a copy counts before its blocks are durable",
    [CG_DEFECT_VERSION_SKIPPED] = "a copy skips a version that the replica lacks",
    [CG_DEFECT_OLD_WRITE_FORGOTTEN] = "the record of changes forgets a write before a snapshot",
    [CG_DEFECT_PRUNE_SKIPPED] = "a replica keeps the versions of a deleted snapshot",
    [CG_DEFECT_VERSIONS_COPIED_AGAIN] = "a copy fetches versions that the replica has",
    [CG_DEFECT_NEW_NUMBERS_IGNORED] = "a copy mixes versions from before and after a renumbering",
    [CG_DEFECT_SPARSE_COPIED_AS_DATA] = "a copy stores a clone's trimmed blocks as data",
    [CG_DEFECT_ZEROS_BY_CHECKSUM] = "a copy makes a hole of each block with the checksum of zeros",
    [CG_DEFECT_RECORD_NOT_SAVED] = "a crash loses the proof that a block is unchanged",
    [CG_DEFECT_RESCUED_BY_CHECKSUM] = "a copy takes an outdated block for the current one",
    [CG_DEFECT_OLD_BLOCK_NOT_KEPT] = "a copy destroys a block that it cannot prove current",
    [CG_DEFECT_OWN_LOG_DISCARDED] = "a copy discards the only good block with the replica's log",
    [CG_DEFECT_SNAPSHOTS_NOT_COMPARED] = "the scrub compares only the present blocks",
    [CG_DEFECT_WRITES_COMPARED] = "the scrub takes a concurrent write for a difference",
    [CG_DEFECT_DELETED_SNAPSHOTS_COMPARED] = "the scrub reports what no snapshot shows",
    [CG_DEFECT_TIE_DECIDED] = "the scrub overwrites one of two replicas with the other",
    [CG_DEFECT_OUTVOTED_NOT_KEPT] = "a repair destroys the outvoted block",
};

static bool passes(void (*run_seed)(uint64_t seed), uint64_t seed, enum cg_store_defect defect) {
    fflush(stdout);
    pid_t child = fork();
    if (child == 0) {
        setrlimit(RLIMIT_CORE, &(struct rlimit){0});
        cg_store_defect = defect;
        run_seed(seed);
        _exit(0);
    }
    int status;
    if (child < 0 || waitpid(child, &status, 0) != child) {
        abort();
    }
    return status == 0;
}

bool defects_are_found(void (*run_seed)(uint64_t seed), enum cg_store_defect first,
                       enum cg_store_defect end) {
    bool all = true;
    for (enum cg_store_defect defect = first; defect < end; defect++) {
        uint64_t seed = 1;
        while (seed <= SEEDS_MAX && passes(run_seed, seed, defect)) {
            seed++;
        }
        bool found = seed <= SEEDS_MAX && passes(run_seed, seed, CG_DEFECT_NONE);
        printf("%s at seed %" PRIu64 ": %s\n", found ? "found" : "NOT FOUND", seed,
               descriptions[defect]);
        all = all && found;
    }
    return all;
}
