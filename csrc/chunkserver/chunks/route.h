// SPDX-License-Identifier: BSD-3-Clause
//
// How a committed write reaches its chunk file (decision 91). Every route is correct for every
// write that it can take, so each replica decides for itself. A payload that bypassed the log
// (log/bypass.h) is in place already. Pure.
#ifndef CG_CHUNKSERVER_CHUNKS_ROUTE_H
#define CG_CHUNKSERVER_CHUNKS_ROUTE_H

#include <stdbool.h>

#include "chunkserver/copyset/options.h"

enum cg_route {
    CG_ROUTE_CACHED,  // through the page cache; also taken if another route fails to start
    CG_ROUTE_DIRECT,  // with O_DIRECT, from the buffer in which it came
    CG_ROUTE_BACKLOG, // it stays in the log until a checkpoint (backlog.h)
};

enum cg_write_size {
    CG_WRITE_SMALL, // up to options.backlog_blocks
    CG_WRITE_MEDIUM,
    CG_WRITE_LARGE, // from options.direct_bytes on
};

struct cg_route_facts {
    // The write.
    enum cg_write_size size;
    bool overwrite;  // it replaces present versions that have their space in the file
    bool repeated;   // some of its blocks were written since the chunk's last sync
    bool sequential; // it continues other writes since then
    bool replayed;   // it was logged before the start
    // Its chunk.
    bool can_direct;  // a direct write of this payload could begin now
    bool evicts_file; // opening the chunk's file would close another
    bool has_readers; // see cg_backlog_has_readers
    // The store.
    enum cg_backlog_use backlog;
    bool busy;       // many blocks are written in short writes
    bool quick_disk; // it serves scattered requests as flash does
    bool no_seeks;   // it is at least no rotating disk
};

enum cg_route cg_route_choose(const struct cg_route_facts *facts);

#endif
