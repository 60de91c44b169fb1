// SPDX-License-Identifier: BSD-3-Clause
//
// Comparing chunks with their other replicas, one at a time (decision 114): compare.c asks for the
// digests, vote.c judges them, and outvoted.c replaces a chunk that the majority contradicts.
#ifndef CG_CHUNKSERVER_RECOVERY_COMPARE_H
#define CG_CHUNKSERVER_RECOVERY_COMPARE_H

#include "chunkserver/chunks/digest.h"
#include "chunkserver/ops/op.h"
#include "chunkserver/recovery/call.h"
#include "chunkserver/scrub/comparison.h"

// The digests of the voters. The first are this replica's.
struct cg_vote {
    uint32_t voters;
    uint64_t member[CG_RAFT_MEMBERS_MAX];
    uint8_t digests[CG_RAFT_MEMBERS_MAX][CG_DIGESTS_LENGTH];
    // The result, over all rounds.
    uint8_t open[CG_BLOCKMAP_BYTES];  // blocks that are not decided yet
    uint8_t wrong[CG_BLOCKMAP_BYTES]; // blocks in which this replica is not in a majority
    uint32_t odd;                     // bit i: voter i is not in a majority in some block
    struct cg_difference found;
};

struct cg_compare {
    struct cg_recovery *recovery;
    struct cg_comparison what; // `copyset` is NULL while nothing is under way
    bool forgotten;
    struct cg_timer timer;
    void (*step)(struct cg_compare *compare); // for the timer
    uint64_t until_ns;                        // the end of the present wait
    unsigned rounds;
    uint64_t limit;  // see cg_chunk_digests
    uint64_t since;  // every replica has applied this index when it answers
    uint64_t last;   // no answer shows an entry after this index
    uint64_t digest; // of all blocks here
    uint32_t at;     // the voter that is asked
    bool cached;     // the chunk was in memory before
    bool equal;      // so far
    bool confirming; // the voters are asked for `last`
    struct cg_replica_call call;
    uint64_t source; // outvoted.c: the member to copy from
    struct cg_repair_wait repair;
    struct cg_vote vote;
};

// ---- compare.c

// Starts the next comparison, if one is due.
void cg_compare_tick(struct cg_recovery *recovery);
// Ends what goes on with a copyset soon; NULL: with any.
void cg_compare_stop(struct cg_recovery *recovery, const struct cg_copyset *copyset);

// ---- vote.c

// Judges the open blocks. `kept` says which of them changed while the digests were taken, as of
// cg_changes_since. Returns the limit for another round, or 0 if no block stays open.
uint64_t cg_vote_count(struct cg_vote *vote, uint64_t limit, const uint32_t *kept);
// The first voter that is in a majority in all blocks; `voters`: there is none.
uint32_t cg_vote_winner(const struct cg_vote *vote);

// ---- outvoted.c

// Replaces the chunk by that of compare->source. Calls compare->repair.done, possibly inside.
void cg_outvoted_replace(struct cg_compare *compare);

// ---- serve_digests.c

// Answers a ChunkDigests.
void cg_serve_digests(struct cg_copyset *copyset, struct cg_server_request *request,
                      const copygate_CopyRequest *asked);
// Loads the chunk's metadata. With SUCCESS or CHUNK_NOTEXIST, it is READY inside `done`.
void cg_digests_load(struct cg_copyset *copyset, uint64_t chunk_id,
                     void (*done)(void *user, const struct cg_read_result *result), void *user);

#endif
