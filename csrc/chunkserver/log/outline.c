// SPDX-License-Identifier: BSD-3-Clause
//
// An entry's outline is all of it but its payload. A start reads the whole log anyway, and keeps
// the outlines of short entries: who can apply one where it is (chunks/backlog.h) saves reading it
// back, which would be two requests to the disk for every few blocks. They are a shortcut: an entry
// without one, or whose outline is refused, is read back.
#include <stdlib.h>
#include <string.h>

#include "chunkserver/log/state.h"

#define PAYLOAD_MAX (64U << 10)
#define MEMORY_MAX  (UINT64_C(48) << 20) // bytes, of all logs: more than the default log can need

struct log_outline {
    uint64_t payload_lsn;
    uint32_t type;
    uint32_t meta_length;
    uint32_t block_crcs[]; // and behind them the meta
};

void log_outline_keep(struct cg_copyset_log *log, const struct cg_wal_record *record) {
    struct log_slot *slot = log_index_at(&log->index, record->index);
    size_t blocks = record->payload_length / CG_WAL_BLOCK;
    size_t size = sizeof(struct log_outline) + blocks * sizeof(uint32_t) + record->meta_length;
    if (slot == NULL || log->options.events.outlined == NULL || record->payload_lsn == 0 ||
        record->meta_length == 0 || record->payload_length >= PAYLOAD_MAX ||
        log->set->outline_bytes + size > MEMORY_MAX) {
        return;
    }
    struct log_outline *outline = malloc(size);
    if (outline == NULL) {
        return;
    }
    outline->payload_lsn = record->payload_lsn;
    outline->type = record->type;
    outline->meta_length = record->meta_length;
    memcpy(outline->block_crcs, record->block_crcs, blocks * sizeof(uint32_t));
    memcpy(outline->block_crcs + blocks, record->meta, record->meta_length);
    slot->outline = outline;
    log->set->outline_bytes += size;
}

struct cg_log_entry *log_outline_take(struct cg_copyset_log *log, uint64_t index) {
    struct log_slot *slot = log_index_at(&log->index, index);
    struct log_outline *outline = slot->outline;
    if (outline == NULL) {
        return NULL;
    }
    uint32_t payload_length = slot->bytes - outline->meta_length;
    struct cg_log_entry *entry =
        cg_log_entry_make(outline->type, cg_raft_term_at(log->raft, index), index,
                          outline->block_crcs + payload_length / CG_WAL_BLOCK, outline->meta_length,
                          NULL, NULL, payload_length, outline->block_crcs);
    if (entry != NULL) {
        entry->payload_lsn = outline->payload_lsn;
    }
    slot->outline = NULL;
    free(outline);
    return entry;
}
