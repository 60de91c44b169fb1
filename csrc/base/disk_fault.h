// SPDX-License-Identifier: BSD-3-Clause
//
// What it means when the disk refuses a call: the one list of what may retire it, which
// docs/troubleshooting.md has for operators. Writing or syncing that fails does; so do
// CG_BAD_READS_MAX blocks that cannot be read. Everything else costs a request, and is tried again
// or mended.
//
// A lack of space never retires a disk. A refused call is repeated once there is space. A sync
// cannot be repeated, so it stops the store like a failure; but that store is only suspended, and
// is opened again from its log (decision 75).
#ifndef CG_CHUNKSERVER_DISK_FAULT_H
#define CG_CHUNKSERVER_DISK_FAULT_H

#include <stdint.h>

#include "base/disk.h"

// Of copysets with other replicas, since the start. Where there is no other, a disk that can be
// read in part is better than none.
#define CG_BAD_READS_MAX 64U

enum cg_disk_call {
    CG_CALL_OPEN, // for writing, too
    CG_CALL_READ,
    CG_CALL_WRITE, // and what else changes files: creating, renaming, deleting, or all of it
    CG_CALL_SYNC,
};

enum cg_disk_fault {
    CG_FAULT_PASSING,    // descriptors or memory are short: nothing has happened, try again
    CG_FAULT_FULL,       // likewise, once there is space
    CG_FAULT_UNREADABLE, // the medium does not give back what it has: like a wrong checksum
    CG_FAULT_FATAL,      // the store stops: for good, unless cg_disk_suspends
};

// `error`: -errno. Pure.
enum cg_disk_fault cg_disk_fault(enum cg_disk_call call, int64_t error);

// Whether a store that `error` (-errno) has stopped is to be opened again. Pure.
bool cg_disk_suspends(int64_t error);

// A sync of the descriptor has failed with `error` (-errno), which is returned. After a lack of
// space, this evicts the pages that the kernel has marked clean without writing them: the next
// store must read what is on the medium.
int cg_sync_failed(int fd, int error);

// Reads around what the medium does not give back: such a block comes out as a pattern, for which
// no checksum vouches, and is counted in `*unreadable`. After some of them the rest of a long read
// is given up, too: each may take the disk seconds. Blocking; `offset` and `length` in whole
// blocks. Returns as cg_disk_ops.read; an error that passes is returned.
int64_t cg_read_around(struct cg_disk *disk, int handle, void *data, uint64_t length,
                       uint64_t offset, uint32_t *unreadable);

// The same pattern, for what is missing otherwise.
void cg_fill_unreadable(void *data, uint64_t length);

#endif
