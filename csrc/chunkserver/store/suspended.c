// SPDX-License-Identifier: BSD-3-Clause
//
// A sync that finds no space may drop dirty pages, so the chunk files no longer hold what the store
// has applied. The log holds all of it, because only a successful checkpoint recycles the log. The
// disk is in a state that a power failure could have left, and a new store recovers from it.
#include <assert.h>
#include <string.h>

#include "base/log.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/store/state.h"

bool cg_store_quiesce(struct cg_store *store) {
    assert(store->disk_error != 0);
    if (!store->quiescing) {
        store->quiescing = true;
        cg_timer_disarm(&store->tick);
        cg_store_scrub_stop(store);
        cg_store_stop(store);
        cg_wal_give_up(store->wal);
    }
    cg_space_look(store); // for the status
    return cg_store_idle(store) && !cg_ops_stalled(store) && cg_store_logs_idle(store) &&
           cg_wal_idle(store->wal);
}

// The kernel keeps one write-back error for each file. Any that was left would suspend the
// successor, although its replay writes these blocks again.
static int collect_errors(struct cg_store *store, const struct cg_copyset *copyset) {
    struct cg_chunk *chunk = NULL;
    while ((chunk = cg_chunk_next(copyset, chunk)) != NULL) {
        if (!cg_list_linked(&chunk->dirty) || cg_chunk_open(chunk, false) != 0) {
            cg_chunk_close(chunk); // the successor needs the descriptors
            continue;
        }
        int result = store->disk->ops->sync(store->disk, chunk->file->handle);
        cg_chunk_close(chunk);
        if (result != 0 && !cg_disk_no_space(result)) {
            return result;
        }
    }
    return 0;
}

int cg_store_reopen(struct cg_store *store, struct cg_store **out) {
    assert(cg_store_suspended(store) && store->quiescing);
    char why[512] = "cannot sync a chunk";
    int result = 0;
    for (uint32_t i = 0; i < store->copyset_count && result == 0; i++) {
        result = collect_errors(store, store->copysets[i]);
    }
    struct cg_store_options options = store->options;
    options.silent = true;
    if (result == 0) {
        result = cg_store_open(store->disk, store->reactor, store->pool, &options, out, why,
                               sizeof(why));
    }
    if (result == 0) {
        cg_store_inherit_peers(*out, store);
    } else if (cg_disk_no_space(result) || cg_disk_error_passes(-result)) {
        cg_log(CG_LOG_WARNING, "cannot replay the log yet: %s", why);
    } else {
        store->disk_error = -result;
        cg_log(CG_LOG_ERROR, "the disk is retired: %s: %s", why, strerror(-result));
    }
    return result;
}
