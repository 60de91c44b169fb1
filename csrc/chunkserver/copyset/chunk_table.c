// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/copyset/chunk_table.h"

#include <assert.h>
#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/varint.h"

// u32 number of chunks; of each, as varints: how much its id is above the one before, and its
// sequence. Patches follow: u32 position of the chunk, u32 count, u64 applied index, the records.
#define HEAD       4U
#define PATCH_HEAD 16U

struct cg_chunk_patch *cg_chunk_patch_create(uint64_t applied_index, uint32_t count,
                                             const uint8_t *records) {
    struct cg_chunk_patch *patch = malloc(sizeof(*patch) + (size_t)count * CG_PATCH_RECORD_SIZE);
    if (patch != NULL) {
        *patch = (struct cg_chunk_patch){.applied_index = applied_index, .count = count};
        if (records != NULL) {
            memcpy(patch->records, records, (size_t)count * CG_PATCH_RECORD_SIZE);
        }
    }
    return patch;
}

size_t cg_chunk_patch_size(uint32_t count) {
    return PATCH_HEAD + (size_t)count * CG_PATCH_RECORD_SIZE;
}

static void replace_patch(struct cg_chunk_table *table, uint32_t at, struct cg_chunk_patch *patch) {
    struct cg_chunk_entry *entry = &table->entry[at];
    table->patch_bytes -= entry->patch != NULL ? cg_chunk_patch_size(entry->patch->count) : 0;
    table->patch_bytes += patch != NULL ? cg_chunk_patch_size(patch->count) : 0;
    free(entry->patch);
    entry->patch = patch;
}

void cg_chunk_table_patch(struct cg_chunk_table *table, uint64_t id, struct cg_chunk_patch *patch) {
    assert(cg_chunk_table_find(table, id) != NULL);
    replace_patch(table, cg_chunk_table_from(table, id), patch);
}

void cg_chunk_table_clear(struct cg_chunk_table *table) {
    for (uint32_t i = 0; i < table->count; i++) {
        free(table->entry[i].patch);
    }
    free(table->entry);
    *table = (struct cg_chunk_table){0};
}

uint32_t cg_chunk_table_from(const struct cg_chunk_table *table, uint64_t id) {
    uint32_t low = 0;
    uint32_t high = table->count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (table->entry[middle].id < id) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

const struct cg_chunk_entry *cg_chunk_table_find(const struct cg_chunk_table *table, uint64_t id) {
    uint32_t at = cg_chunk_table_from(table, id);
    return at < table->count && table->entry[at].id == id ? &table->entry[at] : NULL;
}

static int grow(struct cg_chunk_table *table, uint32_t capacity) {
    struct cg_chunk_entry *larger = realloc(table->entry, capacity * sizeof(*larger));
    if (larger == NULL) {
        return -ENOMEM;
    }
    table->entry = larger;
    table->capacity = capacity;
    return 0;
}

static int make_room(struct cg_chunk_table *table) {
    return table->count < table->capacity
               ? 0
               : grow(table, table->capacity == 0 ? 64 : 2 * table->capacity);
}

int cg_chunk_table_set(struct cg_chunk_table *table, uint64_t id, uint64_t sequence) {
    uint32_t at = cg_chunk_table_from(table, id);
    if (at == table->count || table->entry[at].id != id) {
        if (make_room(table) != 0) {
            return -ENOMEM;
        }
        // New chunks have high ids: little is moved.
        memmove(table->entry + at + 1, table->entry + at,
                (table->count - at) * sizeof(*table->entry));
        table->count++;
    } else {
        replace_patch(table, at, NULL);
    }
    table->entry[at] = (struct cg_chunk_entry){.id = id, .sequence = sequence};
    return 0;
}

int cg_chunk_table_append(struct cg_chunk_table *table, uint64_t id) {
    int result = make_room(table);
    if (result == 0) {
        table->entry[table->count++] = (struct cg_chunk_entry){.id = id};
    }
    return result;
}

static int compare(const void *a, const void *b) {
    const struct cg_chunk_entry *left = a;
    const struct cg_chunk_entry *right = b;
    return left->id < right->id ? -1 : left->id > right->id;
}

void cg_chunk_table_sort(struct cg_chunk_table *table) {
    if (table->count > 0) {
        qsort(table->entry, table->count, sizeof(*table->entry), compare);
    }
}

void cg_chunk_table_remove(struct cg_chunk_table *table, uint64_t id) {
    uint32_t at = cg_chunk_table_from(table, id);
    if (at < table->count && table->entry[at].id == id) {
        replace_patch(table, at, NULL);
        table->count--;
        memmove(table->entry + at, table->entry + at + 1,
                (table->count - at) * sizeof(*table->entry));
    }
}

// ---- On the disk

size_t cg_chunk_table_size(const struct cg_chunk_table *table) {
    return HEAD + 2 * (size_t)CG_VARINT_MAX * table->count + table->patch_bytes;
}

size_t cg_chunk_table_encode(const struct cg_chunk_table *table, uint8_t *out) {
    cg_put_u32(out, table->count);
    uint8_t *at = out + HEAD;
    uint64_t before = 0;
    for (uint32_t i = 0; i < table->count; i++) {
        at = cg_varint_put(at, table->entry[i].id - before);
        at = cg_varint_put(at, table->entry[i].sequence);
        before = table->entry[i].id;
    }
    for (uint32_t i = 0; i < table->count; i++) {
        const struct cg_chunk_patch *patch = table->entry[i].patch;
        if (patch != NULL) {
            cg_put_u32(at, i);
            cg_put_u32(at + 4, patch->count);
            cg_put_u64(at + 8, patch->applied_index);
            memcpy(at + PATCH_HEAD, patch->records, (size_t)patch->count * CG_PATCH_RECORD_SIZE);
            at += cg_chunk_patch_size(patch->count);
        }
    }
    return (size_t)(at - out);
}

static int decode_patches(struct cg_chunk_table *table, const uint8_t *at, const uint8_t *end) {
    while (at < end) {
        size_t rest = (size_t)(end - at);
        if (rest < PATCH_HEAD || cg_get_u32(at) >= table->count ||
            cg_get_u32(at + 4) > (rest - PATCH_HEAD) / CG_PATCH_RECORD_SIZE) {
            return -EBADMSG;
        }
        struct cg_chunk_patch *patch =
            cg_chunk_patch_create(cg_get_u64(at + 8), cg_get_u32(at + 4), at + PATCH_HEAD);
        if (patch == NULL) {
            return -ENOMEM;
        }
        replace_patch(table, cg_get_u32(at), patch);
        at += cg_chunk_patch_size(patch->count);
    }
    return 0;
}

static int decode(struct cg_chunk_table *table, const uint8_t *in, size_t length) {
    if (length < HEAD || cg_get_u32(in) > (length - HEAD) / 2) {
        return -EBADMSG;
    }
    uint32_t count = cg_get_u32(in);
    if (count > 0 && grow(table, count) != 0) {
        return -ENOMEM;
    }
    const uint8_t *at = in + HEAD;
    const uint8_t *end = in + length;
    uint64_t before = 0;
    for (; table->count < count; table->count++) {
        struct cg_chunk_entry *entry = &table->entry[table->count];
        entry->patch = NULL;
        at = cg_varint_get(at, end, &entry->id);
        at = at != NULL ? cg_varint_get(at, end, &entry->sequence) : NULL;
        if (at == NULL) {
            return -EBADMSG;
        }
        entry->id += before;
        if (table->count > 0 && entry->id <= before) {
            return -EBADMSG;
        }
        before = entry->id;
    }
    return decode_patches(table, at, end);
}

int cg_chunk_table_decode(struct cg_chunk_table *table, const uint8_t *in, size_t length) {
    int result = decode(table, in, length);
    if (result != 0) {
        cg_chunk_table_clear(table);
    }
    return result;
}

int cg_chunk_table_copy_entry(const struct cg_chunk_table *table, uint64_t id,
                              struct cg_chunk_entry *out) {
    const struct cg_chunk_entry *known = cg_chunk_table_find(table, id);
    *out = (struct cg_chunk_entry){id, known != NULL ? known->sequence : 0, NULL};
    if (known == NULL || known->patch == NULL) {
        return 0;
    }
    const struct cg_chunk_patch *patch = known->patch;
    out->patch = cg_chunk_patch_create(patch->applied_index, patch->count, patch->records);
    return out->patch != NULL ? 0 : -ENOMEM;
}
