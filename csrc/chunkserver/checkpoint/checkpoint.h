// SPDX-License-Identifier: BSD-3-Clause
//
// Checkpoints make what was applied durable in the chunk files, so that the log before it is not
// needed any more. One reactor thread.
#ifndef CG_CHUNKSERVER_CHECKPOINT_CHECKPOINT_H
#define CG_CHUNKSERVER_CHECKPOINT_CHECKPOINT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "chunkserver/copyset/state.h"

#define CG_FLUSHES 16U // chunks that a checkpoint syncs at once, at most

int cg_checkpoint_create(struct cg_store *store); // 0 or -ENOMEM
void cg_checkpoint_destroy(struct cg_store *store);

// Somebody waits for a checkpoint: one is started, unless nothing is to be saved, or one is
// running, which takes its time no longer. cg_checkpoint_count counts.
void cg_store_checkpoint(struct cg_store *store);
bool cg_store_checkpointing(const struct cg_store *store);
// Those that were completed.
uint64_t cg_checkpoint_count(const struct cg_store *store);

// The store takes part: the time to the first one counts from now on.
void cg_checkpoint_start(struct cg_store *store);
// Now and then: is it time for one? Has the running one waited long enough?
void cg_checkpoint_tick(struct cg_store *store);
// An entry was delivered: is it time for one?
void cg_checkpoint_delivered(struct cg_store *store);
// Entries of the copyset were applied, of which some may have been waited for.
void cg_checkpoint_applied(struct cg_copyset *copyset);
// Ends one that has written nothing yet.
void cg_checkpoint_cancel(struct cg_store *store);
// One is writing; one that waits for entries to be applied is not.
bool cg_checkpoint_writing(const struct cg_store *store);

// ---- behind.c

// The copyset begins from `base`: nothing after that is applied.
void cg_copyset_saved_begin(struct cg_copyset *copyset);
// An entry was decided upon: now and then the copyset's state as of then is noted.
void cg_copyset_note(struct cg_copyset *copyset);
// Of a copyset with an entry that cannot be applied: what it logs would stay for long in the log,
// which others need, too.
bool cg_copyset_fills_log(const struct cg_copyset *copyset, uint64_t more_bytes);

// ---- due.c

// True if a checkpoint would have something to save.
bool cg_store_unsaved(const struct cg_store *store);
// The delay of log writes at `lsn` that keeps them in step with the running checkpoint. Otherwise
// they would fill the log and wait for its end.
uint64_t cg_checkpoint_delay_ns(const struct cg_store *store, uint64_t lsn);

// ---- saved_changes.c

// At a start, before any entry is delivered: gives the copysets their records of changes.
void cg_saved_changes_restore(struct cg_store *store);

// ---- file.c

// At a start: gives the copysets what the last checkpoint says of them, and *lsn, from which the
// log has to be read. 0; or -errno, with a sentence in `error`.
int cg_checkpoint_restore(struct cg_store *store, uint64_t *lsn, char *error, size_t error_size);

#endif
