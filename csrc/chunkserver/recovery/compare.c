// SPDX-License-Identifier: BSD-3-Clause
//
// Compares a chunk with its other replicas, without a log entry and without holding up a write.
//
// Every voter takes its digests after it has applied the index `since`. They may show later entries
// too, and a copied chunk even entries that its replica has not received. But those are committed,
// so some voter's log has them. If the digests differ, the voters are therefore asked where their
// logs end. A block that no entry between these indexes changed has to be equal in all answers.
#include <errno.h>
#include <string.h>

#include "chunkserver/peers/peers.h"
#include "chunkserver/recovery/state.h"

_Static_assert(sizeof((copygate_CopyRequest){0}.listed) == 4 * CG_REGIONS_MAX, "a list fits");

#define ROUNDS_MAX 8U
#define POLL_NS    (2 * CG_NS_PER_MS)
#define WAIT_NS    (5 * CG_NS_PER_S) // for entries to arrive here

static void begin_round(struct cg_compare *compare);
static void ask(struct cg_compare *compare);

static uint64_t now_of(const struct cg_compare *compare) {
    return cg_reactor_now(compare->recovery->store->reactor);
}

static void timer_fired(struct cg_timer *timer) {
    struct cg_compare *compare = CG_CONTAINER_OF(timer, struct cg_compare, timer);
    compare->step(compare);
}

static bool step_in(struct cg_compare *compare, uint64_t wait_ns,
                    void (*step)(struct cg_compare *compare)) {
    compare->step = step;
    compare->timer.fire = timer_fired;
    return cg_timer_arm(compare->recovery->store->reactor, &compare->timer,
                        now_of(compare) + wait_ns) == 0;
}

// ---- The end

static void start(struct cg_compare *compare);

static void release(struct cg_compare *compare) {
    compare->what.copyset = NULL;
    cg_recovery_ended(compare->recovery);
    if (!compare->recovery->stopped) {
        (void)step_in(compare, 0, start); // or else the tick goes on
    }
}

static void give_up(struct cg_compare *compare) {
    cg_comparison_done(&compare->what, NULL);
    release(compare);
}

// Damaged metadata is reported and repaired where it is. A known difference stays known.
static void skip(struct cg_compare *compare) {
    cg_comparison_done(&compare->what, compare->what.of_pass ? &(struct cg_difference){0} : NULL);
    release(compare);
}

static void replaced(struct cg_repair_wait *repair, int status) {
    struct cg_compare *compare = CG_CONTAINER_OF(repair, struct cg_compare, repair);
    if (status == 0) {
        cg_comparison_replaced(compare->what.copyset, compare->what.chunk_id);
    }
    release(compare);
}

static void decided(struct cg_compare *compare) {
    struct cg_vote *vote = &compare->vote;
    uint32_t winner = cg_vote_winner(vote);
    // A replica that is added after a tie is a copy of one side, and proves nothing.
    vote->found.majority = winner < vote->voters && !compare->what.tied;
    cg_comparison_done(&compare->what, &vote->found);
    if (compare->what.of_pass || winner == 0 || !vote->found.majority) {
        release(compare);
        return;
    }
    compare->source = vote->member[winner];
    compare->repair.done = replaced;
    cg_outvoted_replace(compare);
}

// True if `step` is repeated later, or the comparison has ended.
static bool waits(struct cg_compare *compare, bool ready,
                  void (*step)(struct cg_compare *compare)) {
    if (ready && !compare->forgotten) {
        return false;
    }
    if (compare->forgotten || now_of(compare) > compare->until_ns ||
        !step_in(compare, POLL_NS, step)) {
        give_up(compare);
    }
    return true;
}

// ---- Judging

static void judge(struct cg_compare *compare) {
    const struct cg_copyset *copyset = compare->what.copyset;
    if (waits(compare, cg_copyset_delivered(copyset) >= compare->last, judge)) {
        return;
    }
    uint64_t id = compare->what.chunk_id;
    uint32_t kept[CG_BLOCKMAP_BLOCKS];
    bool known = cg_changes_since(&copyset->changes, id, compare->since, kept) &&
                 copyset->changes.last == cg_copyset_delivered(copyset);
    if ((known || cg_copyset_delivered(copyset) == compare->since) &&
        cg_changes_prune_of(&copyset->changes, id, compare->since) == NULL) {
        compare->limit = cg_vote_count(&compare->vote, compare->limit, kept);
    }
    if (compare->limit == 0) {
        decided(compare);
    } else if (++compare->rounds < ROUNDS_MAX) {
        begin_round(compare);
    } else {
        give_up(compare);
    }
}

// ---- Asking

static void all_answered(struct cg_compare *compare) {
    if (compare->equal) {
        decided(compare);
    } else if (!compare->confirming) {
        compare->confirming = true;
        compare->at = 1;
        ask(compare);
    } else {
        struct cg_copyset_log_status status;
        cg_copyset_log_status(compare->what.copyset->log, &status);
        compare->last = status.last_index > compare->last ? status.last_index : compare->last;
        compare->until_ns = now_of(compare) + WAIT_NS;
        judge(compare);
    }
}

static void answered(struct cg_replica_call *call) {
    struct cg_compare *compare = CG_CONTAINER_OF(call, struct cg_compare, call);
    struct cg_vote *vote = &compare->vote;
    if (call->status == 0 && call->reply.status == CG_REPLY(DAMAGED)) {
        skip(compare);
        return;
    }
    if (compare->forgotten || cg_replica_status(call) != 0 ||
        (call->received != 0 && call->received != CG_DIGESTS_LENGTH)) {
        give_up(compare); // also if the member runs a release that cannot compare
        return;
    }
    if (compare->confirming) {
        compare->last = call->reply.index > compare->last ? call->reply.index : compare->last;
    } else if (call->received == 0) {
        memcpy(vote->digests[compare->at], vote->digests[0], CG_DIGESTS_LENGTH);
    } else {
        compare->equal = false;
    }
    if (++compare->at < vote->voters) {
        ask(compare);
    } else {
        all_answered(compare);
    }
}

static void ask(struct cg_compare *compare) {
    const struct cg_snapshot_list *snapshots = &compare->what.snapshots;
    struct cg_replica_call *call = &compare->call;
    call->request = (copygate_CopyRequest){
        .has_index = true,
        .index = compare->since,
        .has_chunk_id = !compare->confirming,
        .chunk_id = compare->what.chunk_id,
        .has_snapshot = true,
        .snapshot = compare->limit,
        .has_digest = true,
        .digest = compare->digest,
        .has_differs = true,
        .differs = compare->what.differed,
        .has_file_id = true,
        .file_id = compare->what.file_id,
        .has_only_listed = true,
        .only_listed = snapshots->known,
        .listed_count = (pb_size_t)snapshots->count,
    };
    memcpy(call->request.listed, snapshots->number, sizeof(snapshots->number));
    call->iov[0] = (struct iovec){compare->vote.digests[compare->at], CG_DIGESTS_LENGTH};
    call->iovcnt = !compare->confirming;
    call->done = answered;
    cg_replica_ask(compare->recovery, compare->what.copyset, compare->vote.member[compare->at],
                   CG_REPLICA_DIGESTS, call);
}

static void loaded(void *user, const struct cg_read_result *result) {
    struct cg_compare *compare = user;
    struct cg_copyset *copyset = compare->what.copyset;
    if (result->status == CG_STATUS(CRC_FAIL)) {
        skip(compare);
        return;
    }
    if (compare->forgotten ||
        (result->status != CG_STATUS(SUCCESS) && result->status != CG_STATUS(CHUNK_NOTEXIST))) {
        give_up(compare);
        return;
    }
    struct cg_chunk *chunk = cg_chunk_find(copyset, compare->what.chunk_id);
    compare->digest =
        cg_chunk_digests(chunk, &compare->what.snapshots, compare->limit, compare->vote.digests[0]);
    compare->vote.found.file_id = compare->what.of_pass ? chunk->file_id : compare->what.file_id;
    if (chunk->exists && cg_chunk_table_find(&copyset->table, chunk->id) == NULL) {
        cg_chunk_mark_dirty(chunk); // a crash has come between its copy and the checkpoint
    }
    if (!compare->cached) {
        cg_chunk_glanced(chunk);
    }
    compare->at = 1;
    compare->equal = true;
    compare->confirming = false;
    ask(compare);
}

static void load(struct cg_compare *compare) {
    struct cg_copyset *copyset = compare->what.copyset;
    if (!waits(compare, cg_copyset_applied(copyset) >= compare->since, load)) {
        compare->cached = cg_chunk_find(copyset, compare->what.chunk_id) != NULL;
        cg_digests_load(copyset, compare->what.chunk_id, loaded, compare);
    }
}

static void begin_round(struct cg_compare *compare) {
    compare->since = compare->last = cg_copyset_delivered(compare->what.copyset);
    compare->until_ns = now_of(compare) + WAIT_NS;
    load(compare);
}

// ---- The beginning

// False unless this replica and at least one other are voters, and all voters can be reached.
static bool find_voters(struct cg_compare *compare) {
    const struct cg_peers *peers = compare->recovery->options.peers;
    struct cg_vote *vote = &compare->vote;
    struct cg_copyset_log_status status;
    cg_copyset_log_status(compare->what.copyset->log, &status);
    bool votes = false;
    vote->member[0] = cg_copyset_member(compare->what.copyset);
    vote->voters = 1;
    for (uint32_t i = 0; i < status.config.count; i++) {
        const struct cg_raft_member *member = &status.config.member[i];
        if (member->id == vote->member[0]) {
            votes = !member->learner;
        } else if (!member->learner && vote->voters < CG_RAFT_MEMBERS_MAX) {
            if (peers == NULL || cg_peers_down(peers, (uint32_t)member->id)) {
                return false;
            }
            vote->member[vote->voters++] = member->id;
        }
    }
    return votes && vote->voters > 1;
}

static void start(struct cg_compare *compare) {
    struct cg_store *store = compare->recovery->store;
    struct cg_comparison what;
    uint64_t wait_ns = store->disk_error == 0 ? cg_comparison_next(store, &what) : UINT64_MAX;
    if (wait_ns != 0) {
        (void)(wait_ns != UINT64_MAX && step_in(compare, wait_ns, start));
        return;
    }
    compare->what = what;
    compare->forgotten = cg_recovery_leaving(compare->recovery, what.copyset);
    compare->rounds = 0;
    compare->limit = CG_SHOWS_PRESENT;
    struct cg_vote *vote = &compare->vote;
    memset(vote->open, 0xff, sizeof(vote->open));
    memset(vote->wrong, 0, sizeof(vote->wrong));
    vote->odd = 0;
    vote->found = (struct cg_difference){.group = what.copyset->group, .chunk_id = what.chunk_id};
    if (find_voters(compare)) {
        begin_round(compare);
    } else {
        give_up(compare);
    }
}

void cg_compare_tick(struct cg_recovery *recovery) {
    struct cg_compare *compare = &recovery->compare;
    compare->recovery = recovery;
    if (compare->what.copyset == NULL && !cg_timer_armed(&compare->timer)) {
        start(compare);
    }
}

void cg_compare_stop(struct cg_recovery *recovery, const struct cg_copyset *copyset) {
    struct cg_compare *compare = &recovery->compare;
    if (compare->what.copyset == NULL) {
        cg_timer_disarm(&compare->timer);
    } else if (copyset == NULL || copyset == compare->what.copyset) {
        compare->forgotten = true;
        cg_replica_cancel(&compare->call);
    }
}
