// SPDX-License-Identifier: BSD-3-Clause
//
// Reads single blocks of payloads back from a log in use, side by side. Nothing is verified: who
// knows where a block is knows its checksum, too. One reactor thread.
#ifndef CG_CHUNKSERVER_WAL_GATHER_H
#define CG_CHUNKSERVER_WAL_GATHER_H

#include "chunkserver/wal/wal.h"

struct cg_wal_gather;

// For up to `blocks` blocks. NULL: out of memory.
struct cg_wal_gather *cg_wal_gather_create(struct cg_wal *wal, uint32_t blocks);
// Not while it reads. NULL is allowed.
void cg_wal_gather_destroy(struct cg_wal_gather *gather);

// The block at `lsn`, which is durable and not recycled, is to go to `data`, aligned to
// CG_WAL_BLOCK. Its segment is not used again until the gather is destroyed.
void cg_wal_gather_add(struct cg_wal_gather *gather, uint64_t lsn, uint8_t *data);

// The same for a block at `offset` of another file. *users is raised until the gather is destroyed.
void cg_wal_gather_add_file(struct cg_wal_gather *gather, int handle, uint64_t offset,
                            uint32_t *users, uint8_t *data);

// One that reads so many blocks from all over what the log needs, for whoever wants to know how
// long that takes. NULL: out of memory, or the log has too few.
struct cg_wal_gather *cg_wal_gather_sample(struct cg_wal *wal, uint32_t blocks);

// Once, with a block at least; `done` is never called inside. `result`: how many blocks the medium
// did not give back, which are a pattern (base/disk_fault.h); or -errno of a shortage that passes.
void cg_wal_gather_start(struct cg_wal_gather *gather, void (*done)(void *user, int result),
                         void *user);

#endif
