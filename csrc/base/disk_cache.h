// SPDX-License-Identifier: BSD-3-Clause
//
// Whether a long read goes past the page cache: the one rule of the chunkserver and of local reads
// (docs/internals/decisions/0117-direct-reads.md). Any thread.
#ifndef CG_BASE_DISK_CACHE_H
#define CG_BASE_DISK_CACHE_H

#include "base/disk.h"

// Returns true if the read that ends at `end`, a multiple of 4 KiB in the file, should use
// O_DIRECT. That is so unless its last page is cached. After true, the kernel caches that page,
// so that a repeated read fills the cache. Call it once for a read, with a handle without O_DIRECT.
bool cg_read_goes_direct(struct cg_disk *disk, int handle, uint64_t end);

// The disk of descriptors that another process has opened. It has only the operations that
// cg_read_goes_direct needs.
struct cg_disk *cg_disk_of_others(void);

// The real disk's `is_cached` and `prefetch`.
bool cg_disk_is_cached(struct cg_disk *disk, int handle, uint64_t offset);
void cg_disk_prefetch(struct cg_disk *disk, int handle, uint64_t offset);

#endif
