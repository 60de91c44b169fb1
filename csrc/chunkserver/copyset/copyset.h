// SPDX-License-Identifier: BSD-3-Clause
//
// A copyset as the rooms of the store see it: who this replica is, its log, and the state that is
// replicated beside the chunks. One reactor thread.
#ifndef CG_CHUNKSERVER_COPYSET_COPYSET_H
#define CG_CHUNKSERVER_COPYSET_COPYSET_H

#include <stdbool.h>
#include <stdint.h>

#include "base/list.h"
#include "base/reactor.h"
#include "chunkserver/copyset/changes.h"
#include "chunkserver/copyset/chunk_table.h"
#include "chunkserver/copyset/dedup.h"
#include "chunkserver/copyset/epoch_table.h"
#include "chunkserver/copyset/member.h"
#include "chunkserver/copyset/snapshot.h"
#include "chunkserver/log/copyset_log.h"

struct cg_store;

#define CG_FOLDER_PATH_MAX 64U // of a copyset's folder, or a file in it

// The replicated state as of an entry.
struct cg_copyset_mark {
    uint8_t *state; // NULL: there is none
    size_t length;
    uint64_t index;
    uint64_t delivered_bytes; // the copyset's, then
};

struct cg_copyset_comparison {
    bool due;
    uint64_t chunk_id; // the next one
    uint32_t failures; // in a row
    uint64_t retry_ns;
};

struct cg_copyset {
    struct cg_list bucket;
    struct cg_store *store;
    uint32_t pool;
    uint32_t id;
    uint64_t group;
    struct cg_member member;
    struct cg_copyset_log *log;       // NULL only while the store is being opened
    struct cg_copyset_log_saved base; // what the log begins from
    uint64_t applied_index;           // everything up to it is in the chunk files
    uint64_t delivered_index;         // decided upon: windows and epochs are as of it
    // Entries up to this one may have been applied before the start, in part, and unsynced; 0: all
    // of them have been applied since.
    uint64_t recovery_end;
    struct cg_dedup dedup;
    struct cg_epoch_table epochs;
    struct cg_chunk_table table; // the chunks whose files are durable
    // Those of them that a deletion in the log may have taken before the start; until all that may
    // have been applied then has been applied since.
    struct cg_chunk_table deletions;
    // For as long, the chunks that were swapped since the checkpoint (chunks/shadow.h). In place of
    // a sequence, each has the index of its last swapped payload.
    struct cg_chunk_table swaps;
    struct cg_chunk_table unborn; // files that may be no chunks: chunks/unborn.c
    struct cg_changes changes;    // as of delivered_index
    // Entries up to this one may have had their payload in a file that was replaced since.
    uint64_t homeless_end;
    bool folder_dirty; // files came or went since the folder was last synced
    bool gone;         // removed, durably: nothing is applied any more
    uint64_t term_led; // in which this replica leads and is ready; 0: it is not
    // A state that is being copied here.
    bool paused;
    bool incomplete;
    struct cg_snapshot found; // at the start, not yet the copyset's
    uint64_t copied_index;    // of a state whose file a checkpoint may remove; 0: none

    // ---- ops/: what waits
    struct cg_list unapplied; // committed operations, in log order
    uint32_t unapplied_count;
    uint64_t unwritten_bytes; // of it, as far as it was not proposed here
    struct cg_list blocked;   // on store->blocked: an entry could not be taken
    uint64_t unknown_entry;   // that this program does not understand; 0: none was met
    struct cg_list held;      // requests that wait for a leader, in order of arrival
    struct cg_timer hold_timer;

    // ---- store/: the state that is being copied is put in place
    struct {
        struct cg_timer timer;
        uint64_t until_ns;
        void (*done)(void *user, int status);
        void *user;
    } pause;
    struct {
        struct cg_file_op op;
        const struct cg_snapshot *state; // NULL: the mark alone
        uint64_t lsn; // from where the log on disk may have its INSTALL record; 0: it has none
        void (*done)(void *user, int status);
        void *user;
        struct cg_dedup dedup; // the state's, so that taking it over needs no memory
        struct cg_epoch_table epochs;
        struct cg_chunk_table table;
    } install;

    // ---- recovery/: how long `changes` are kept, and the last member that needed a state copy
    struct {
        uint64_t mark, mark_ns; // the changes up to this index are the next to expire
        uint64_t held_until_ns;
        uint64_t pinned, pinned_until_ns; // a state copy needs the changes after this index
    } retention;
    uint64_t behind_member, behind_index; // it has applied so much

    // ---- scrub/: comparing its chunks with the other replicas
    struct cg_copyset_comparison comparison;

    // ---- checkpoint/: states of it, for the next checkpoint should an entry be stuck then
    struct cg_copyset_mark saved; // what is applied, or in the last checkpoint
    struct cg_copyset_mark ahead; // newer; takes its place when all of it is applied
    uint64_t delivered_bytes;     // payloads, since the start
    uint64_t changes_saved;       // the file "changes" has the record up to this index
    bool behind;                  // that happened
    // The running checkpoint's.
    uint8_t *captured;
    size_t captured_length;
    uint64_t captured_delivered_bytes;
    struct cg_copyset_log_saved captured_log;
};

// ---- Finding them

// NULL if there is none.
struct cg_copyset *cg_store_copyset(struct cg_store *store, uint32_t pool, uint32_t copyset);
// The same by pool << 32 | copyset.
struct cg_copyset *cg_copyset_of_group(struct cg_store *store, uint64_t group);
uint32_t cg_store_copyset_count(const struct cg_store *store);
// The copysets by position, 0 to cg_store_copyset_count - 1.
struct cg_copyset *cg_store_copyset_at(struct cg_store *store, uint32_t position);
// There was a replica of this group, which was removed.
bool cg_copyset_gone(const struct cg_store *store, uint64_t group);

// ---- What they are

uint32_t cg_copyset_pool(const struct cg_copyset *copyset);
uint32_t cg_copyset_id(const struct cg_copyset *copyset);
// This replica's member id.
uint64_t cg_copyset_member(const struct cg_copyset *copyset);
// Its log, for looking at it and for changes of leader and members.
struct cg_copyset_log *cg_copyset_raft(struct cg_copyset *copyset);
void cg_copyset_folder(const struct cg_copyset *copyset, char out[CG_FOLDER_PATH_MAX]);

// Everything up to this index is in the chunk files.
uint64_t cg_copyset_applied(const struct cg_copyset *copyset);
// As far as has been applied, or is about to be: windows and epochs are as of it.
uint64_t cg_copyset_delivered(const struct cg_copyset *copyset);
uint64_t cg_copyset_epoch(const struct cg_copyset *copyset, uint64_t file_id);

// Whether a request with this epoch is refused. An epoch from the MDS counts before it is in the
// log, because a copyset without a leader commits it only after the requests that wait there.
bool cg_copyset_fences(const struct cg_copyset *copyset, uint64_t file_id, uint64_t epoch);
// This replica leads and is ready for mutations.
bool cg_copyset_leads(const struct cg_copyset *copyset);
// The leader's member id, be it this replica's; 0 if it is not known.
uint64_t cg_copyset_leader(const struct cg_copyset *copyset);
// Others have replicas of it.
bool cg_copyset_has_others(const struct cg_copyset *copyset);
// Nobody has what this replica lacks: the others, if there are any, are learners.
bool cg_copyset_votes_alone(const struct cg_copyset *copyset);
// All that may have been applied before the start has been applied since.
bool cg_copyset_recovered(struct cg_copyset *copyset);
// It is half-copied, and there is no state yet that could be installed. Found at a start: the
// copyset is paused, its log has begun an installation.
bool cg_copyset_incomplete(const struct cg_copyset *copyset);

// ---- Coming and going

// One without log, member and state. 0, -ENOSPC or -ENOMEM.
int cg_copyset_create(struct cg_store *store, uint32_t pool, uint32_t id, struct cg_copyset **out);
// Takes it off the store's list, and frees it with its log. Nothing of it is under way.
void cg_copyset_destroy(struct cg_copyset *copyset);

#endif
