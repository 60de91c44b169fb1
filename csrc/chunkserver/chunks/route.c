// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/route.h"

enum cg_route cg_route_choose(const struct cg_route_facts *facts) {
    if (facts->size == CG_WRITE_LARGE) {
        return facts->can_direct ? CG_ROUTE_DIRECT : CG_ROUTE_CACHED;
    }
    // New blocks are laid out better when the file system allocates them late and together.
    if (!facts->overwrite || facts->backlog == CG_BACKLOG_NEVER) {
        return CG_ROUTE_CACHED;
    }
    if (facts->backlog == CG_BACKLOG_ALWAYS) {
        return CG_ROUTE_BACKLOG;
    }
    // A start need not read what stays in the log. A disk that seeks had better read it in order.
    if (facts->replayed) {
        return facts->no_seeks && !facts->has_readers ? CG_ROUTE_BACKLOG : CG_ROUTE_CACHED;
    }
    // The page cache costs little under a light load, and sorts the writes of a slow disk.
    if (!facts->busy || !facts->quick_disk) {
        return CG_ROUTE_CACHED;
    }
    // Deferring saves a disk request only if the block is written again, or with its neighbours.
    if (!facts->repeated && !facts->sequential && facts->can_direct && !facts->evicts_file) {
        return CG_ROUTE_DIRECT;
    }
    // The backlog costs a read of the log for each block, and one for each of its readers.
    return facts->size == CG_WRITE_SMALL && !facts->has_readers ? CG_ROUTE_BACKLOG
                                                                : CG_ROUTE_CACHED;
}
