// SPDX-License-Identifier: BSD-3-Clause
// The term of each log entry, stored as runs of equal terms. A million entries from one term take
// one run.
#ifndef CG_RAFT_LOG_TERMS_H
#define CG_RAFT_LOG_TERMS_H

#include <stdbool.h>
#include <stdint.h>

struct log_run {
    uint64_t first; // index
    uint64_t term;
};

struct log_terms {
    uint64_t base_index; // the entry before the first; its term is base_term
    uint64_t base_term;
    uint64_t last_index; // equals base_index if the log is empty
    uint32_t count;      // of runs
    uint32_t max;
    struct log_run *run; // `max` runs, owned by the caller
};

void log_terms_init(struct log_terms *log, struct log_run *memory, uint32_t max,
                    uint64_t base_index, uint64_t base_term);

// Returns the term of `index`, or 0 if it is below base_index or above last_index.
uint64_t log_terms_at(const struct log_terms *log, uint64_t index);
uint64_t log_terms_last(const struct log_terms *log);

// Appends `count` entries of `term`, which must not be below the last entry's term. Returns false,
// and changes nothing, if they need a new run and none is free.
bool log_terms_append(struct log_terms *log, uint64_t term, uint64_t count);
bool log_terms_room(const struct log_terms *log, uint64_t term);

// Removes the entries from `first` (> base_index) on.
void log_terms_truncate(struct log_terms *log, uint64_t first);

// Discards the entries up to `index`, which becomes the base.
void log_terms_compact(struct log_terms *log, uint64_t index);

// Returns the greatest index at or below `index` whose term is at most `term`, or base_index if
// there is none.
uint64_t log_terms_not_above(const struct log_terms *log, uint64_t index, uint64_t term);

#endif
