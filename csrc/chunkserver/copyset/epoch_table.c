// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/copyset/epoch_table.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"

#define CAPACITY_MIN 64U
#define PURGED_MIN   16U

void cg_epoch_table_init(struct cg_epoch_table *table) {
    *table = (struct cg_epoch_table){0};
}

void cg_epoch_table_clear(struct cg_epoch_table *table) {
    free(table->place);
    free(table->purged);
    cg_epoch_table_init(table);
}

static uint32_t home_of(uint64_t file_id) {
    return (uint32_t)((file_id * UINT64_C(0x9e3779b97f4a7c15)) >> 32);
}

// The volume's place, or the free one where it would go. There is always a free one.
static struct cg_epoch *place_of(struct cg_epoch *place, uint32_t capacity, uint64_t file_id) {
    for (uint32_t at = home_of(file_id);; at++) {
        struct cg_epoch *candidate = &place[at & (capacity - 1)];
        if (candidate->epoch == 0 || candidate->file_id == file_id) {
            return candidate;
        }
    }
}

// ---- Purged volumes

// The first range that does not end before the volume.
static uint32_t range_of(const struct cg_epoch_table *table, uint64_t file_id) {
    uint32_t low = 0;
    uint32_t high = table->purged_count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (table->purged[middle].last < file_id) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

static bool is_purged(const struct cg_epoch_table *table, uint64_t file_id) {
    uint32_t at = range_of(table, file_id);
    return at < table->purged_count && table->purged[at].first <= file_id;
}

static int reserve_range(struct cg_epoch_table *table) {
    if (table->purged_count < table->purged_capacity) {
        return 0;
    }
    uint32_t capacity = table->purged_capacity == 0 ? PURGED_MIN : 2 * table->purged_capacity;
    struct cg_purged *purged = realloc(table->purged, capacity * sizeof(*purged));
    if (purged == NULL) {
        return -ENOMEM;
    }
    table->purged = purged;
    table->purged_capacity = capacity;
    return 0;
}

// Takes the volume out of the table; those behind it may be there because it was in their way.
static void remove_place(struct cg_epoch_table *table, uint64_t file_id) {
    uint32_t mask = table->capacity - 1;
    struct cg_epoch *found = place_of(table->place, table->capacity, file_id);
    if (found->epoch == 0) {
        return;
    }
    uint32_t free_at = (uint32_t)(found - table->place);
    for (uint32_t at = (free_at + 1) & mask; table->place[at].epoch != 0; at = (at + 1) & mask) {
        uint32_t from_home = (at - home_of(table->place[at].file_id)) & mask;
        if (from_home >= ((at - free_at) & mask)) {
            table->place[free_at] = table->place[at];
            free_at = at;
        }
    }
    table->place[free_at] = (struct cg_epoch){0};
    table->count--;
}

// There is memory for it.
static int purge(struct cg_epoch_table *table, uint64_t file_id) {
    remove_place(table, file_id);
    remove_place(table, file_id | CG_NUMBER_BIT);
    remove_place(table, file_id | CG_PARENT_BIT);
    uint32_t at = range_of(table, file_id);
    struct cg_purged *next = &table->purged[at];
    bool joins_next = at < table->purged_count && next->first <= file_id + 1;
    bool joins_last = at > 0 && next[-1].last + 1 == file_id;
    if (joins_next && next->first <= file_id) {
        return 0; // it is known
    }
    if (joins_next && joins_last) {
        next[-1].last = next->last;
        memmove(next, next + 1, (--table->purged_count - at) * sizeof(*next));
    } else if (joins_next) {
        next->first = file_id;
    } else if (joins_last) {
        next[-1].last = file_id;
    } else {
        if (table->count + table->purged_count >= CG_EPOCHS_MAX) {
            return -ENOSPC;
        }
        memmove(next + 1, next, (table->purged_count++ - at) * sizeof(*next));
        *next = (struct cg_purged){file_id, file_id};
    }
    return 0;
}

// ---- All

uint64_t cg_epoch_get(const struct cg_epoch_table *table, uint64_t file_id) {
    uint64_t epoch = table->count > 0 ? place_of(table->place, table->capacity, file_id)->epoch : 0;
    return epoch == 0 && is_purged(table, file_id) ? CG_EPOCH_PURGED : epoch;
}

bool cg_epoch_has_clones(const struct cg_epoch_table *table) {
    for (uint32_t i = 0; i < table->capacity; i++) {
        if (table->place[i].epoch != 0 && (table->place[i].file_id & CG_PARENT_BIT) != 0) {
            return true;
        }
    }
    return false;
}

static int grow(struct cg_epoch_table *table) {
    uint32_t capacity = table->capacity == 0 ? CAPACITY_MIN : 2 * table->capacity;
    struct cg_epoch *place = calloc(capacity, sizeof(*place));
    if (place == NULL) {
        return -ENOMEM;
    }
    for (uint32_t i = 0; i < table->capacity; i++) {
        if (table->place[i].epoch != 0) {
            *place_of(place, capacity, table->place[i].file_id) = table->place[i];
        }
    }
    free(table->place);
    table->place = place;
    table->capacity = capacity;
    return 0;
}

int cg_epoch_reserve(struct cg_epoch_table *table) {
    int result = 2 * (table->count + 1) > table->capacity ? grow(table) : 0;
    return result == 0 ? reserve_range(table) : result;
}

int cg_epoch_raise(struct cg_epoch_table *table, uint64_t file_id, uint64_t epoch) {
    if (epoch == 0) {
        return 0;
    }
    int result = cg_epoch_reserve(table);
    if (result != 0) {
        return result;
    }
    if (epoch == CG_EPOCH_PURGED) {
        return purge(table, file_id);
    }
    struct cg_epoch *place = place_of(table->place, table->capacity, file_id);
    if (place->epoch == 0) {
        if (is_purged(table, file_id & ~(CG_NUMBER_BIT | CG_PARENT_BIT))) {
            return 0;
        }
        if (table->count + table->purged_count >= CG_EPOCHS_MAX) {
            return -ENOSPC;
        }
        table->count++;
        place->file_id = file_id;
    }
    if (epoch > place->epoch) {
        place->epoch = epoch;
    }
    return 0;
}

// Saved as u32 count, then count times u64 file id, u64 epoch.

size_t cg_epoch_table_size(const struct cg_epoch_table *table, bool flat) {
    size_t volumes = table->count;
    for (uint32_t i = 0; flat && i < table->purged_count; i++) {
        volumes += table->purged[i].last - table->purged[i].first + 1;
    }
    return 4 + 16 * volumes;
}

static uint8_t *put_epoch(uint8_t *at, uint64_t file_id, uint64_t epoch) {
    cg_put_u64(at, file_id);
    cg_put_u64(at + 8, epoch);
    return at + 16;
}

size_t cg_epoch_table_encode(const struct cg_epoch_table *table, bool flat, uint8_t *out) {
    uint8_t *at = out + 4;
    for (uint32_t i = 0; i < table->capacity; i++) {
        if (table->place[i].epoch != 0) {
            at = put_epoch(at, table->place[i].file_id, table->place[i].epoch);
        }
    }
    for (uint32_t i = 0; flat && i < table->purged_count; i++) {
        for (uint64_t id = table->purged[i].first; id <= table->purged[i].last; id++) {
            at = put_epoch(at, id, CG_EPOCH_PURGED);
        }
    }
    cg_put_u32(out, (uint32_t)((at - out) / 16));
    return (size_t)(at - out);
}

int64_t cg_epoch_table_decode(struct cg_epoch_table *table, const uint8_t *in, size_t length) {
    if (length < 4) {
        return -EBADMSG;
    }
    uint32_t count = cg_get_u32(in);
    if (count > CG_EPOCHS_MAX || (length - 4) / 16 < count) {
        return -EBADMSG;
    }
    for (uint32_t i = 0; i < count; i++) {
        const uint8_t *at = in + 4 + 16 * (size_t)i;
        if (cg_get_u64(at + 8) == 0) {
            return -EBADMSG;
        }
        int result = cg_epoch_raise(table, cg_get_u64(at), cg_get_u64(at + 8));
        if (result != 0) {
            return result;
        }
    }
    return 4 + 16 * (int64_t)count;
}

// Saved as u32 count, then count times u64 first and u64 last file id.

size_t cg_purged_size(const struct cg_epoch_table *table) {
    return 4 + 16 * (size_t)table->purged_count;
}

size_t cg_purged_encode(const struct cg_epoch_table *table, uint8_t *out) {
    cg_put_u32(out, table->purged_count);
    for (uint32_t i = 0; i < table->purged_count; i++) {
        cg_put_u64(out + 4 + 16 * (size_t)i, table->purged[i].first);
        cg_put_u64(out + 12 + 16 * (size_t)i, table->purged[i].last);
    }
    return cg_purged_size(table);
}

int64_t cg_purged_decode(struct cg_epoch_table *table, const uint8_t *in, size_t length) {
    assert(table->purged_count == 0);
    if (length < 4) {
        return -EBADMSG;
    }
    uint32_t count = cg_get_u32(in);
    if (count > CG_EPOCHS_MAX || (length - 4) / 16 < count) {
        return -EBADMSG;
    }
    for (uint32_t i = 0; i < count; i++) {
        if (reserve_range(table) != 0) {
            return -ENOMEM;
        }
        struct cg_purged *range = &table->purged[i];
        *range = (struct cg_purged){cg_get_u64(in + 4 + 16 * (size_t)i),
                                    cg_get_u64(in + 12 + 16 * (size_t)i)};
        if (range->last < range->first || (i > 0 && range->first <= range[-1].last)) {
            return -EBADMSG;
        }
        table->purged_count++;
    }
    return (int64_t)cg_purged_size(table);
}
