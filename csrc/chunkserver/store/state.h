// SPDX-License-Identifier: BSD-3-Clause
//
// What only the files of this folder see: store.c (opening and closing) - copyset_add.c (replicas
// that are there, or come) - copyset_remove.c - copyset_install.c (a copied state is put in place)
// - replay.c (the log at the start).
#ifndef CG_CHUNKSERVER_STORE_STATE_H
#define CG_CHUNKSERVER_STORE_STATE_H

#include "chunkserver/store/copyset_install.h"
#include "chunkserver/store/store.h"

// ---- copyset_add.c
int cg_copysets_scan(struct cg_store *store, char *error, size_t error_size);
// Which chunks the folder has, into an empty table. 0 or -errno. Blocking.
int cg_copyset_list(const struct cg_copyset *copyset, struct cg_chunk_table *out);
// Makes the log of a copyset whose member is known, from `base`.
int cg_copyset_make_log(struct cg_copyset *copyset);

// ---- copyset_remove.c
// A folder that says that its replica was removed: what is left of its files goes.
int cg_remove_files(struct cg_disk *disk, const char *folder);
// Whether a removed replica of the group still has files, or records that wait for the log.
bool cg_store_removing(struct cg_store *store, uint64_t group);

// ---- copyset_install.c
// At the start, in this order: the folder was found; the checkpoint restored; an INSTALL record
// seen in the log; the log started. All but the second return 0 or -errno.
int cg_snapshot_found(struct cg_copyset *copyset);
void cg_snapshot_restored(struct cg_copyset *copyset);
int cg_snapshot_seen(struct cg_copyset *copyset, uint64_t index);
int cg_snapshot_started(struct cg_copyset *copyset);

// ---- replay.c
// Opens the log and gives each copyset's its records. Adds nothing to it.
int cg_store_replay(struct cg_store *store, uint64_t from_lsn, char *error, size_t error_size);
// The copysets begin to take part. Drives the reactor until those with one replica have applied
// what they hold.
int cg_store_start_logs(struct cg_store *store, char *error, size_t error_size);
// A log without a spare segment could not log the trims and deletions that free some space, nor
// begin at the next start. What was replayed is saved, so that its segments can be used again.
// Drives the reactor. 0 or -errno; a full disk is no failure.
int cg_store_find_spare(struct cg_store *store);

// ---- store.c
bool cg_store_logs_idle(const struct cg_store *store);

#endif
