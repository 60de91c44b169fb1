// SPDX-License-Identifier: BSD-3-Clause
//
// Committed entries, as the copyset's log gives them out: each is decided upon in the order of the
// log, which changes the windows and the epochs and answers whoever waits here, and then goes to
// the chunk files in the order that its range allows. The same on leaders, followers and at a
// start.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>

#include "base/log.h"
#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/ops/state.h"

// Entries of others that one copyset may have waiting to be applied: a chunk that cannot be written
// holds up its copyset, not all of them.
#define UNAPPLIED_MAX(store) ((store)->options.operations_max / 8 + 1)
// Bytes of them; and no more of the log than a checkpoint can do without.
#define UNWRITTEN_MAX         (UINT64_C(32) << 20)
#define UNWRITTEN_PART_OF_LOG 8U

// ---- Deciding

static cg_status raise_epoch(struct cg_op *op) {
    struct cg_copyset *copyset = op->request.copyset;
    struct cg_store *store = copyset->store;
    const struct cg_chunk_op *change = &op->change;
    int result = cg_epoch_raise(&copyset->epochs, change->file_id, change->epoch);
    assert(result != -ENOMEM); // see can_remember
    if (store->share != NULL && !op->raising) {
        cg_local_share_epoch_raised(store->share);
    }
    cg_op_raise_end(op);
    if (store->options.events.epoch_raised != NULL) {
        store->options.events.epoch_raised(store->options.events.context, copyset, change->file_id);
    }
    return result == 0 ? CG_STATUS(SUCCESS) : CG_STATUS(FAILURE_UNKNOWN);
}

// Memory for what deciding about the entry changes: without it the entry has to wait.
static bool can_remember(struct cg_copyset *copyset, const struct cg_chunk_op *change) {
    int result = 0;
    if (change->type == CG_ENTRY_EPOCH) {
        result = cg_epoch_reserve(&copyset->epochs);
    } else if (change->flags & CG_ENTRY_HAS_CLIENT) {
        result = cg_dedup_reserve(&copyset->dedup, change->client_id);
    }
    if (result != 0) {
        cg_stall_arm(copyset->store);
    }
    return result == 0;
}

// A snapshot to which the change belongs has been shown without it.
static bool is_late(const struct cg_copyset *copyset, const struct cg_chunk_op *change) {
    return (change->type == CG_ENTRY_WRITE || change->type == CG_ENTRY_ZERO) &&
           change->file_id != 0 &&
           change->sn < cg_epoch_get(&copyset->epochs, change->file_id | CG_NUMBER_BIT);
}

// A write changes no version that its newest snapshot shows (chunks/versions.h).
static void note_change(struct cg_copyset *copyset, const struct cg_chunk_op *change) {
    if (change->type == CG_ENTRY_PRUNE) {
        cg_changes_note_prune(&copyset->changes, change->chunk_id, change->sn, change->snapshots,
                              change->snapshot_count);
        return;
    }
    uint32_t first, count;
    cg_chunk_op_blocks(change, copyset->store->format.chunk_size, &first, &count);
    cg_changes_note(&copyset->changes, change->chunk_id, first, count,
                    change->type == CG_ENTRY_DELETE ? 0 : change->snapshot);
}

// The same on every replica: depends on the entry and the replicated state only.
static cg_status decide(struct cg_op *op) {
    struct cg_copyset *copyset = op->request.copyset;
    const struct cg_chunk_op *change = &op->change;
    op->effect = false;
    if (change->type == CG_ENTRY_EPOCH) {
        return raise_epoch(op);
    }
    if ((change->flags & CG_ENTRY_HAS_EPOCH) &&
        change->epoch < cg_epoch_get(&copyset->epochs, change->file_id)) {
        return CG_STATUS(EPOCH_TOO_OLD);
    }
    if (is_late(copyset, change)) {
        return CG_STATUS(BACKWARD); // no window has it: it comes again with a higher number
    }
    if (change->flags & CG_ENTRY_HAS_CLIENT) {
        int answer = cg_dedup_record(&copyset->dedup, change->client_id, change->sequence,
                                     change->settled_below);
        assert(answer >= 0); // see can_remember
        if (change->flags & CG_ENTRY_HAS_EPOCH) {
            cg_dedup_note_volume(&copyset->dedup, change->file_id, change->epoch);
            cg_evicted_clients_trim(&copyset->dedup.evicted, &copyset->epochs);
        }
        if (answer != CG_DEDUP_NEW) {
            return answer == CG_DEDUP_SETTLED ? CG_STATUS(SETTLED) : CG_STATUS(SUCCESS);
        }
    }
    op->effect = true;
    note_change(copyset, change);
    return CG_STATUS(SUCCESS);
}

static void enlist(struct cg_op *op, uint64_t term) {
    struct cg_copyset *copyset = op->request.copyset;
    copyset->delivered_index = op->index;
    cg_changes_advance(&copyset->changes, op->index);
    cg_changes_note_term(&copyset->changes, (struct cg_term_end){op->index, term});
    copyset->delivered_bytes += op->payload_length;
    copyset->store->delivered++;
    cg_list_push_back(&copyset->unapplied, &op->unapplied);
    copyset->unapplied_count++;
}

// ---- Proposed here: the range is locked

static void own(struct cg_op *op, uint64_t term) {
    struct cg_store *store = op->store;
    assert(op->stage == CG_OP_LOGGING && (op->locked || op->chunk == NULL));
    store->ops->logging_bytes -= op->logged;
    op->logged = 0;
    if (store->disk_error != 0) {
        cg_op_end(op, CG_STATUS(DISK_FAIL), 0);
        return;
    }
    enlist(op, term);
    cg_status status = decide(op);
    op->stage = CG_OP_APPLYING;
    if (op->effect) {
        cg_chunk_announce(op->chunk, op->first, op->count);
        cg_chain_wake(op);
    }
    cg_op_answer(op, status, 0);
    if (op->effect) {
        cg_op_apply(op);
    } else {
        cg_op_applied(op);
    }
}

// ---- Proposed elsewhere, or before the start

static void queue(struct cg_op *op) {
    assert(op->effect && op->answered && !op->locked);
    if (cg_op_must_wait(op)) {
        op->stage = CG_OP_DECIDED;
        op->store->ops->ops_decided++;
        op->chunk->decided++;
        cg_list_push_back(&op->chunk->waiting, &op->node);
        if (op->chunk->state == CG_CHUNK_BROKEN) {
            cg_commit_unloadable(op->chunk);
        }
        return;
    }
    cg_op_lock(op);
    cg_op_apply(op);
}

// An outline is applied at once, or not taken: whatever it would wait for might outlast its place
// in the log.
static bool fits_backlog(struct cg_op *op) {
    return op->change.type == CG_ENTRY_WRITE && !cg_op_must_wait(op) &&
           op->chunk->versions.born < CG_SN_UNKNOWN &&
           !cg_chunk_has_entry(op->chunk, op->logged_entry) &&
           !cg_backlog_moving(op->chunk, op->first, op->count) && cg_step_may_stay_in_log(op);
}

// Takes an entry that has been decoded; `chunk` is NULL if it is about none.
static bool take(struct cg_copyset *copyset, struct cg_log_entry *entry,
                 const struct cg_chunk_op *decoded, struct cg_chunk *chunk) {
    struct cg_op *op = cg_op_alloc(copyset->store);
    if (op == NULL) {
        return false;
    }
    op->change = *decoded;
    op->request = (struct cg_mutation){.copyset = copyset,
                                       .chunk_id = decoded->chunk_id,
                                       .file_id = decoded->file_id,
                                       .place = decoded->place};
    op->index = entry->index;
    op->logged_entry = cg_log_entry_ref(entry);
    op->payload_length = entry->payload_length;
    op->chunk = chunk;
    op->answered = true; // nobody waits for it here
    if (chunk != NULL) {
        cg_chunk_op_blocks(decoded, op->store->format.chunk_size, &op->first, &op->count);
    }
    bool outline = entry->payload_length > 0 && entry->payload == NULL;
    if (outline && !fits_backlog(op)) {
        cg_op_free(op);
        return false;
    }
    op->work = cg_op_work(op);
    op->work_count = &copyset->unwritten_bytes;
    copyset->unwritten_bytes += op->work;
    enlist(op, entry->term);
    (void)decide(op);
    if (!op->effect) {
        cg_op_applied(op);
        return true;
    }
    cg_chunk_announce(op->chunk, op->first, op->count);
    if (outline) {
        cg_step_leave_in_log(op);
        cg_op_applied(op);
    } else {
        queue(op);
    }
    return true;
}

// What the log says to itself counts as an entry and changes nothing.
static bool take_own(struct cg_copyset *copyset, const struct cg_log_entry *entry) {
    struct cg_store *store = copyset->store;
    struct cg_op *op = cg_op_alloc(store);
    if (op == NULL) {
        return false;
    }
    op->request = (struct cg_mutation){.copyset = copyset};
    op->index = entry->index;
    op->answered = true;
    enlist(op, entry->term);
    cg_op_applied(op);
    if (entry->type == CG_ENTRY_CONFIG && store->options.events.role_changed != NULL) {
        store->options.events.role_changed(store->options.events.context, copyset);
    }
    return true;
}

// An entry that is in the log and that this program does not know, as after a downgrade: the
// copyset stands still here. The others do not need this replica for what they have.
static void stand_still(struct cg_copyset *copyset, const struct cg_log_entry *entry) {
    if (copyset->unknown_entry != entry->index) {
        copyset->unknown_entry = entry->index;
        cg_log(CG_LOG_ERROR,
               "entry %" PRIu64 " of copyset %" PRIu32 "-%" PRIu32
               " is invalid or unsupported: this replica will not apply later entries",
               entry->index, copyset->pool, copyset->id);
    }
}

static bool has_much_unapplied(const struct cg_copyset *copyset) {
    const struct cg_store *store = copyset->store;
    return copyset->unapplied_count >= UNAPPLIED_MAX(store) ||
           copyset->unwritten_bytes >= UNWRITTEN_MAX ||
           copyset->unwritten_bytes >= cg_wal_capacity(store->wal) / UNWRITTEN_PART_OF_LOG;
}

static bool foreign(struct cg_copyset *copyset, struct cg_log_entry *entry) {
    struct cg_store *store = copyset->store;
    if (has_much_unapplied(copyset) || !cg_op_available(store)) {
        return false;
    }
    if (entry->type == CG_ENTRY_NOOP || entry->type == CG_ENTRY_CONFIG) {
        return take_own(copyset, entry);
    }
    struct cg_chunk_op decoded;
    if (cg_chunk_op_decode(entry->type, entry->meta, entry->meta_length, entry->payload_length,
                           store->format.chunk_size, &decoded) != 0) {
        stand_still(copyset, entry);
        return false;
    }
    if (!can_remember(copyset, &decoded)) {
        return false;
    }
    struct cg_chunk *chunk = NULL;
    if (decoded.type != CG_ENTRY_EPOCH) {
        bool recovering = entry->index <= copyset->recovery_end;
        // A predecessor that was killed may have made files here and not synced the folder.
        copyset->folder_dirty = copyset->folder_dirty || recovering;
        chunk = cg_chunk_get(copyset, decoded.chunk_id, recovering);
        if (chunk == NULL) {
            return false;
        }
    }
    if (!take(copyset, entry, &decoded, chunk)) {
        if (chunk != NULL) {
            cg_chunk_put(chunk);
        }
        return false;
    }
    return true;
}

// The entry is offered again by cg_commit_resume.
static bool block(struct cg_copyset *copyset) {
    if (!cg_list_linked(&copyset->blocked)) {
        cg_list_push_back(&copyset->store->blocked, &copyset->blocked);
    }
    return false;
}

static bool take_foreign(struct cg_copyset *copyset, struct cg_log_entry *entry) {
    copyset->store->delivering = true;
    bool taken = foreign(copyset, entry);
    copyset->store->delivering = false;
    return taken;
}

static bool delivered(struct cg_copyset *copyset) {
    cg_copyset_note(copyset);
    cg_checkpoint_delivered(copyset->store);
    return true;
}

bool cg_commit(void *context, struct cg_log_entry *entry, struct cg_log_proposal *proposal) {
    struct cg_copyset *copyset = context;
    struct cg_store *store = copyset->store;
    if (proposal != NULL) {
        struct cg_op *op = CG_CONTAINER_OF(proposal, struct cg_op, proposal);
        if (store->disk_error == 0 && !can_remember(copyset, &op->change)) {
            return block(copyset);
        }
        own(op, entry->term);
    } else if (copyset->paused) {
        return false; // until cg_copyset_resume
    } else if (store->disk_error == 0 && !take_foreign(copyset, entry)) {
        return block(copyset);
    }
    return delivered(copyset);
}

bool cg_commit_outline(void *context, struct cg_log_entry *entry) {
    struct cg_copyset *copyset = context;
    return !copyset->paused && copyset->store->disk_error == 0 && take_foreign(copyset, entry) &&
           delivered(copyset);
}

// ---- Waiting

void cg_commit_resume(struct cg_deferred *deferred) {
    struct cg_store *store = CG_CONTAINER_OF(deferred, struct cg_store, blocked_work);
    struct cg_list again;
    cg_list_init(&again);
    cg_list_splice_back(&again, &store->blocked);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&again)) != NULL) {
        cg_copyset_log_resume(CG_CONTAINER_OF(node, struct cg_copyset, blocked)->log);
    }
}

static void wait_for_loading(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    if (!cg_list_linked(&chunk->unloadable)) {
        cg_list_push_back(&store->ops->unloadable, &chunk->unloadable);
        cg_stall_arm(store);
    }
}

// The first that waits to be applied; NULL: there is none.
static struct cg_op *first_decided(const struct cg_chunk *chunk) {
    CG_LIST_FOREACH (node, &chunk->waiting) {
        struct cg_op *op = CG_CONTAINER_OF(node, struct cg_op, node);
        if (op->stage == CG_OP_DECIDED) {
            return op;
        }
    }
    return NULL;
}

static void give_up(struct cg_op *op) {
    cg_list_remove(&op->node);
    op->store->ops->ops_decided--;
    op->chunk->decided--;
    op->stage = CG_OP_APPLYING;
    cg_op_applied(op);
}

// Entries for a chunk that a deletion behind them may have taken. If it did not, the chunk is lost:
// the other replicas have it with what these entries write, and where there are none, a file is
// made in which nothing else can be read.
static void apply_to_doubtful(struct cg_chunk *chunk) {
    struct cg_op *op;
    while ((op = first_decided(chunk)) != NULL && op->change.type != CG_ENTRY_DELETE) {
        if (cg_copyset_votes_alone(chunk->copyset)) {
            chunk->state = CG_CHUNK_LOADING;
            if (cg_salvage_start(chunk) != CG_STATUS(SUCCESS)) {
                chunk->state = CG_CHUNK_BROKEN;
                wait_for_loading(chunk);
            }
            return;
        }
        give_up(op);
    }
    if (op != NULL) {
        cg_chunk_loaded(chunk, CG_STATUS(SUCCESS)); // there is none: now it is known
    }
}

// Damaged metadata stays as it is until somebody replaces the file; other reasons pass.
void cg_commit_unloadable(struct cg_chunk *chunk) {
    if (chunk->copyset->store->disk_error != 0) {
        cg_commit_give_up(chunk);
    } else if (chunk->doubtful) {
        chunk->refs++;
        apply_to_doubtful(chunk);
        cg_chunk_put(chunk);
    } else if (chunk->load_status != CG_STATUS(CRC_FAIL)) {
        wait_for_loading(chunk);
    }
}

void cg_commit_give_up(struct cg_chunk *chunk) {
    chunk->refs++;
    struct cg_op *op;
    while ((op = first_decided(chunk)) != NULL) {
        give_up(op);
    }
    cg_chunk_put(chunk);
}
