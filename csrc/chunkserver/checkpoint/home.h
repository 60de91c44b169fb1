// SPDX-License-Identifier: BSD-3-Clause
//
// One step of a chunk's backlog (chunks/backlog.h) to its file: some blocks, in order of place, are
// read from the log and written home, neighbours together. Nothing is synced. One reactor thread.
#ifndef CG_CHUNKSERVER_CHECKPOINT_HOME_H
#define CG_CHUNKSERVER_CHECKPOINT_HOME_H

#include "chunkserver/chunks/backlog.h"
#include "chunkserver/wal/gather.h"

#define CG_HOME_BLOCKS 64U

struct cg_home_run {
    struct cg_file_op op;
    struct iovec iov;
    struct cg_home_step *step;
};

struct cg_home_step {
    // The caller's. It holds references to both.
    struct cg_chunk *chunk;
    struct cg_chunk_file *file;
    uint8_t *data;       // CG_HOME_BLOCKS blocks, aligned
    uint32_t block;      // from which on; a step that succeeds moves it behind its last one
    uint32_t blocks_max; // CG_HOME_BLOCKS at most
    bool patient; // what the log does not give back as it was ends the step; else it is a bad block
    // 0; or -errno of a write or a shortage, or with `doubts` of a patient step: the backlog is as
    // it was then. Never inside the start.
    void (*done)(struct cg_home_step *step, int result);
    bool doubts;

    // home.c's
    uint32_t generation; // of the chunk then
    uint32_t count;
    uint32_t cell[CG_HOME_BLOCKS];
    struct cg_wal_gather *gather;
    uint64_t lost;   // a bit for each of them that is not what its checksum says
    bool unreadable; // the log did not give back all
    struct cg_cached_write write;
    bool direct;
    struct cg_home_run run[CG_HOME_BLOCKS];
    uint32_t writing; // runs
    int result;
};

// Some of the backlog is due from step->block on. 0, and `done` follows; or -ENOMEM.
int cg_home_step_start(struct cg_home_step *step);

#endif
