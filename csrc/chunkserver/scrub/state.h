// SPDX-License-Identifier: BSD-3-Clause
//
// What only the files of this folder see: scrub.c (what comes next, and when) - list.c (the chunks
// of a copyset) - chunk.c (one chunk) - read.c (one reading) - save.c (what outlives the process) -
// comparison.c (the other replicas).
// The decisions are in plan.h.
#ifndef CG_CHUNKSERVER_SCRUB_STATE_H
#define CG_CHUNKSERVER_SCRUB_STATE_H

#include "chunkserver/chunks/chunk.h"
#include "chunkserver/scrub/plan.h"
#include "chunkserver/scrub/scrub.h"

#define CG_SCRUB_PIECE_BLOCKS 64U // read at once: 256 KiB
#define CG_SCRUB_LIST         1024U

enum cg_scrub_stage {
    CG_SCRUB_PROBE,    // the metadata on the medium is to be read
    CG_SCRUB_LOAD,     // the metadata is to be in memory
    CG_SCRUB_PIECES,   // blocks are to be read
    CG_SCRUB_SUSPECTS, // blocks that did not match are to be read again, under their lock
};

// One reading of the medium, on a pool thread.
struct cg_scrub_read {
    struct cg_file_op op;
    struct cg_disk *disk;
    char path[CG_CHUNK_PATH_MAX];
    uint8_t *data;                        // CG_SCRUB_PIECE_BLOCKS
    uint64_t offset;                      // in the file, of the first
    uint32_t first;                       // cell
    uint32_t count;                       // 0: the metadata
    uint32_t crcs[CG_SCRUB_PIECE_BLOCKS]; // expected
    bool cached;                          // the file system refuses O_DIRECT
    uint64_t began_ns;
    // What came out; op.result is 0 or -errno.
    uint64_t bad;        // bit i: cell first + i does not match
    uint32_t unreadable; // blocks that the disk did not give back
    enum cg_chunk_slot_state slot_state[2];
    uint64_t slot_sequence[2];
};

// The chunk that is being looked at.
struct cg_scrub_target {
    bool set;
    bool of_pass; // otherwise a block that is known to be bad is looked at again
    enum cg_scrub_stage stage;
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint32_t first;      // cells, to be read yet
    uint32_t end;        // or where the chunk has no more
    bool brought;        // into memory, by us
    bool omitted;        // it could not be checked or protected
    unsigned probes;     // of its metadata, not judged yet
    bool quiet;          // it was in memory when the last one began, and nothing was writing it
    uint64_t sequence;   // of its metadata then
    uint32_t generation; // then
    unsigned patience;
    uint64_t suspects; // bit i: cell suspects_first + i
    uint32_t suspects_first;
};

// The chunks whose new slots await a checkpoint.
struct cg_scrub_renewal {
    uint32_t chunks;
    uint64_t checkpoint;           // the cg_checkpoint_count at which all are saved
    uint64_t until_ns;             // the end of the wait for it; 0: the pass is not waiting
    struct cg_scrub_record resume; // the pass at the first of them
};

struct cg_scrub {
    struct cg_store *store;
    struct cg_scrub_record record;
    struct cg_scrub_pace pace;
    struct cg_timer timer;
    bool stopped;
    bool active;          // an operation is under way
    unsigned checkpoints; // that have to end before a pass begins
    uint64_t checkpoint_until_ns;
    uint64_t recovery_until_ns; // the end of the wait for copysets to replay their logs
    struct cg_scrub_renewal renewal;
    bool all_read; // the pass has only its comparison left
    struct cg_differences differences;
    struct cg_scrub_target target;
    struct cg_chunk *chunk; // the target, referenced, while it is being read
    struct cg_scrub_read read;
    bool direct_told;
    uint64_t ids[CG_SCRUB_LIST]; // chunks of a copyset, from one id on
    uint32_t id_count;
    uint32_t id_at;
    bool listed; // ids are those of position.group
    bool list_cut;
    struct cg_file_op op; // listing, saving
    bool moved;           // the record changed since it was saved
    uint64_t saved_change;
    uint64_t saved_ns;
    uint8_t *file;
    size_t file_length;
};

#define SHORT_POLL_NS CG_NS_PER_S // while something is short

// Memory or descriptors are short: nothing is broken.
bool cg_scrub_is_short(int64_t result);

// ---- scrub.c
// Looks at what is to be done after `wait_ns`, and at what is left to be saved after the stop.
void cg_scrub_look_in(struct cg_store *store, uint64_t wait_ns);
// The next block of the pass to be checked, for after a restart.
void cg_scrub_set_position(struct cg_scrub *scrub, uint64_t group, uint64_t chunk_id,
                           uint32_t block);
// The target is through, or given up.
void cg_scrub_target_done(struct cg_store *store);
struct cg_scrub_view cg_scrub_view(const struct cg_store *store);

// ---- comparison.c
// Makes all copysets due that have other replicas.
void cg_comparison_begin(struct cg_store *store);
// The pass is not over yet.
bool cg_comparison_awaited(const struct cg_store *store);
// How many copysets are not completely compared.
uint32_t cg_comparison_left(const struct cg_store *store);

// ---- list.c
// Fills in scrub->ids: chunks of `copyset` from position.chunk_id on.
void cg_scrub_list(struct cg_scrub *scrub, const struct cg_copyset *copyset);

// ---- chunk.c
// Takes the next step with the target.
void cg_scrub_go_on(struct cg_store *store);

// ---- renew.c
// Schedules a new slot if the probe of `chunk` shows that it needs one. False: not possible now.
bool cg_scrub_renew(struct cg_scrub *scrub, struct cg_chunk *chunk);
// True if the pass waits for a checkpoint of those slots. The next step is then scheduled.
bool cg_scrub_awaits_renewal(struct cg_scrub *scrub, bool at_end);
// After a restart, the pass resumes at the first chunk whose new slot may be missing.
struct cg_scrub_record cg_scrub_record_to_save(const struct cg_scrub *scrub);

// ---- read.c
// Reads and compares what `read` says and calls `done` later.
void cg_scrub_read_start(struct cg_scrub_read *read, void (*done)(struct cg_file_op *op));

// ---- save.c
void cg_scrub_load_saved(struct cg_store *store);
void cg_scrub_save(struct cg_store *store);
bool cg_scrub_unsaved(const struct cg_store *store);
// It is time to save.
bool cg_scrub_save_due(const struct cg_store *store);

#endif
