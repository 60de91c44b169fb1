// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/log/index.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "chunkserver/log/state.h"

#define SIZE_FIRST 64U
#define SIZE_KEPT  1024U // memory that an empty index keeps

// What an entry takes besides its own bytes, roughly.
#define ENTRY_OVERHEAD 512U

void log_index_init(struct log_index *index, uint64_t base) {
    *index = (struct log_index){.base = base, .last = base};
}

void log_index_destroy(struct log_index *index) {
    log_index_cut(index, index->base + 1);
    free(index->slot);
}

static int resize(struct log_index *index, uint64_t size) {
    struct log_slot *slot = malloc(size * sizeof(*slot));
    if (slot == NULL) {
        return -ENOMEM;
    }
    for (uint64_t at = index->base + 1; at <= index->last; at++) {
        slot[at & (size - 1)] = index->slot[at & (index->size - 1)];
    }
    free(index->slot);
    index->slot = slot;
    index->size = size;
    return 0;
}

int log_index_reserve(struct log_index *index, uint64_t count) {
    uint64_t need = index->last - index->base + count;
    if (need <= index->size) {
        return 0;
    }
    uint64_t size = index->size == 0 ? SIZE_FIRST : index->size;
    while (size < need) {
        size *= 2;
    }
    return resize(index, size);
}

struct log_slot *log_index_push(struct log_index *index) {
    assert(index->last - index->base < index->size);
    struct log_slot *slot = &index->slot[++index->last & (index->size - 1)];
    *slot = (struct log_slot){0};
    return slot;
}

// ---- Entries in memory

uint64_t log_cache_size(uint64_t bytes) {
    return bytes + ENTRY_OVERHEAD;
}

// An entry pins its whole buffer, which the entries of one frame share. The buffer counts once.
static void enter_cache(struct cg_log_set *set, struct cg_log_entry *entry) {
    cg_list_push_back(&set->cached, &entry->cached);
    set->cached_entries++;
    set->cached_bytes += log_cache_size(entry->meta_length);
    if (entry->buffer != NULL && entry->buffer->cached++ == 0) {
        set->cached_bytes += entry->buffer->capacity;
    }
}

static void leave_cache(struct cg_log_entry *entry) {
    if (cg_list_linked(&entry->cached)) {
        struct cg_log_set *set = entry->log->set;
        cg_list_remove(&entry->cached);
        set->cached_entries--;
        set->cached_bytes -= log_cache_size(entry->meta_length);
        if (entry->buffer != NULL && --entry->buffer->cached == 0) {
            set->cached_bytes -= entry->buffer->capacity;
        }
    }
}

void log_index_drop(struct log_slot *slot) {
    free(slot->outline);
    slot->outline = NULL;
    if (slot->entry != NULL) {
        leave_cache(slot->entry);
        cg_log_entry_unref(slot->entry);
        slot->entry = NULL;
    }
}

static void evict(struct cg_log_set *set, const struct cg_log_entry *entry) {
    set->evictions++;
    log_index_drop(log_index_at(&entry->log->index, entry->index));
}

// Durable entries stay in memory for members that lag a little, up to a number of bytes over all
// groups; the oldest go first. Entries that are not durable yet are no part of it: they cannot be
// read back.
void log_cache_add(struct cg_log_set *set, struct cg_log_entry *entry) {
    enter_cache(set, entry);
    while (set->cached_bytes > set->options.cache_bytes) {
        struct cg_log_entry *oldest =
            CG_CONTAINER_OF(set->cached.next, struct cg_log_entry, cached);
        if (oldest == entry || (oldest->buffer != NULL && oldest->buffer == entry->buffer)) {
            return;
        }
        evict(set, oldest);
    }
}

// The entry for which a batch is being read must stay, or the rest of the batch would displace it.
static bool is_reclaimable(const struct cg_log_set *set, const struct cg_log_entry *entry) {
    return entry->buffer != NULL && entry->buffer->pool == set->options.pool && entry->refs == 1 &&
           !(entry->log->fetching && entry->log->fetch_for == entry->index);
}

void cg_log_set_reclaim(struct cg_log_set *set, size_t bytes) {
    size_t before = cg_buffer_pool_in_use(set->options.pool);
    CG_LIST_FOREACH_SAFE (node, next, &set->cached) {
        if (before - cg_buffer_pool_in_use(set->options.pool) >= bytes) {
            return;
        }
        struct cg_log_entry *entry = CG_CONTAINER_OF(node, struct cg_log_entry, cached);
        if (is_reclaimable(set, entry)) {
            evict(set, entry);
        }
    }
}

// ---- The ends of the log

void log_index_cut(struct log_index *index, uint64_t first) {
    assert(first > index->base);
    while (index->last >= first) {
        log_index_drop(log_index_at(index, index->last));
        index->last--;
    }
}

void log_index_compact(struct log_index *index, uint64_t base) {
    assert(base <= index->last);
    while (index->base < base) {
        log_index_drop(log_index_at(index, index->base + 1));
        index->base++;
    }
    if (index->base == index->last && index->size > SIZE_KEPT) {
        free(index->slot);
        index->slot = NULL;
        index->size = 0;
    }
}

void log_index_reset(struct log_index *index, uint64_t base) {
    log_index_cut(index, index->base + 1);
    index->base = base;
    index->last = base;
}
