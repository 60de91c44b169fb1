// SPDX-License-Identifier: BSD-3-Clause
//
// What is noted here, and posted to those above: see state.h.
#include "chunkserver/copyset/state.h"

#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/log.h"

void cg_store_retire(struct cg_store *store, int error, const char *what) {
    assert(error > 0);
    if (store->disk_error != 0) {
        return;
    }
    if (cg_disk_suspends(-error)) {
        store->disk_error = ENOSPC;
        cg_log(CG_LOG_WARNING, "the disk is full: %s found no space; the log must be replayed",
               what);
    } else {
        store->disk_error = error;
        cg_log(CG_LOG_ERROR, "the disk is retired: %s: %s", what, strerror(error));
    }
    cg_reactor_defer(store->reactor, &store->fault_work);
}

enum cg_disk_fault cg_store_fault(struct cg_store *store, enum cg_disk_call call, int64_t error,
                                  const char *what) {
    enum cg_disk_fault fault = cg_disk_fault(call, error);
    if (fault == CG_FAULT_FATAL) {
        cg_store_retire(store, (int)-error, what);
    }
    return fault;
}

void cg_store_unreadable(struct cg_store *store) {
    if (++store->unreadable == CG_BAD_READS_MAX) {
        cg_store_retire(store, EIO, "too many blocks cannot be read");
    }
}

void cg_store_want_checkpoint(struct cg_store *store) {
    cg_reactor_defer(store->reactor, &store->checkpoint_work);
}

void cg_store_unblock(struct cg_store *store) {
    if (!store->delivering && !cg_list_empty(&store->blocked)) {
        cg_reactor_defer(store->reactor, &store->blocked_work);
    }
}
