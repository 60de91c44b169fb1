// SPDX-License-Identifier: GPL-2.0-only
//
// The adapter between tgtd and the LUNs (decision 70). It defines the functions of lun/host.h.
//
//   tgt_abi.h  tgtd's structures and functions
//   canary.c   refuses a tgtd whose structures differ
//   module.c   registers the backing store, and passes tgtd's calls on
//   config.c   tgtadm --op update
//   task.c     a command's fields, and task management
//   target.c   the logical units, sessions, event loop and log
//   nexus.c    the names of initiator ports
//   sockets.c  replaces tgtd's socket calls (sockets.h)
#ifndef CG_FRONTENDS_TGT_ADAPTER_H
#define CG_FRONTENDS_TGT_ADAPTER_H

#include "frontends/tgt/lun/lun.h"
#include "frontends/tgt/tgtd/tgt_abi.h"

// tgtd allocates the module's part of a logical unit behind its own.
static inline struct bs_lun *bs_lun_of(struct scsi_lu *lu) {
    return (struct bs_lun *)(void *)(lu + 1);
}

static inline struct scsi_lu *tgt_lu_of(const struct bs_lun *lun) {
    return (struct scsi_lu *)(uintptr_t)lun - 1;
}

// The target's session with this ID, or NULL.
struct tgt_nexus *tgt_find_nexus(const struct bs_lun *lun, uint64_t id);

// Keeps the commands of `lu`, and of its target's controller, out of tgtd's queue.
void tgt_bypass_queue(struct scsi_lu *lu);

#endif
