// SPDX-License-Identifier: BSD-3-Clause
//
// A long payload bypasses the log on disk if there is a place for it that holds no data: in its
// chunk file (decision 46) or in the chunk's shadow (decision 67). The log gets a record that says
// where it is. Each member decides that for itself; the entry is the same for all. Three rules keep
// it as good as one that is logged whole, committed or not, until a checkpoint contains it:
//
// 1. A start applies no earlier entry over it. In a chunk file, no entry since the last checkpoint
//    may touch its blocks. In a shadow, none may delete the chunk; a swap makes the others
//    obsolete.
// 2. The payload is durable before the record is written. The group's later records wait.
// 3. Before an entry is logged that touches its blocks the payload is recalled: read back and
//    logged after all.
//
// This is what the log needs for it of who keeps the chunks. One reactor thread.
#ifndef CG_CHUNKSERVER_LOG_BYPASS_H
#define CG_CHUNKSERVER_LOG_BYPASS_H

#include "chunkserver/log/entry.h"

struct cg_log_range {
    uint64_t chunk_id;
    uint32_t first; // blocks
    uint32_t count;
    bool deletes; // the chunk
};

struct cg_home_read {
    uint64_t chunk_id;
    uint64_t offset;                             // as given to cg_bypass_written
    uint32_t length;                             // bytes
    uint8_t *data;                               // aligned to CG_WAL_BLOCK
    void *context;                               // as in struct cg_copyset_log_events
    uint32_t digests[CG_WAL_PAYLOAD_BLOCKS_MAX]; // as in struct cg_record_bypass
    // `op.done` is the log's. `op.result`: 0, with a pattern in each block that is unreadable or
    // has another digest; or -errno of a shortage that passes.
    struct cg_file_op op;
};

// `context` as in struct cg_copyset_log_events.
struct cg_log_home {
    // The blocks that the entry in this record may change. False: none. Pure.
    bool (*touches)(void *context, const struct cg_wal_record *entry, struct cg_log_range *out);
    // Makes the payload durable where nothing is lost if the entry comes to nothing. True:
    // cg_bypass_written follows, never inside. False: there is no such place.
    bool (*write)(void *context, struct cg_log_entry *entry);
    // Never ends inside.
    void (*read)(struct cg_home_read *read);
};

// `offset`: the payload's location (chunks/shadow.h). 0: it could not be written, and is logged.
void cg_bypass_written(struct cg_log_entry *entry, uint64_t offset);

// The places of payloads up to this entry are about to be reused for other versions of their
// blocks. Older records have no digests to show that, so a member that lacks one copies the state.
void cg_bypass_moved(struct cg_copyset_log *log, uint64_t index);
// False while a member copies the state: it needs the entries that follow.
bool cg_bypass_may_move(const struct cg_copyset_log *log);

// The chunk's last entry since the last checkpoint whose payload is not in the log; 0: none.
uint64_t cg_bypass_last(const struct cg_copyset_log *log, uint64_t chunk_id);
// Whether an entry since the last checkpoint may be about the chunk, be it void by now.
bool cg_bypass_knows_chunk(const struct cg_copyset_log *log, uint64_t chunk_id);

#endif
