// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/scrub/differences.h"

#include <stddef.h>

struct cg_difference *cg_differences_find(struct cg_differences *table, uint64_t group,
                                          uint64_t chunk_id) {
    for (uint32_t i = 0; i < table->count; i++) {
        if (table->item[i].group == group && table->item[i].chunk_id == chunk_id) {
            return &table->item[i];
        }
    }
    return NULL;
}

struct cg_difference *cg_differences_put(struct cg_differences *table,
                                         const struct cg_difference *found) {
    struct cg_difference *item = cg_differences_find(table, found->group, found->chunk_id);
    if (item == NULL && table->count == CG_DIFFERENCES_MAX) {
        table->change += !table->full;
        table->full = true;
        return NULL;
    }
    if (item == NULL) {
        item = &table->item[table->count++];
        *item = (struct cg_difference){0};
    }
    table->change += item->count != found->count || item->first != found->first ||
                     item->present != found->present || item->majority != found->majority;
    uint32_t looks = item->looks;
    *item = *found;
    item->looks = looks;
    return item;
}

void cg_differences_remove(struct cg_differences *table, struct cg_difference *item) {
    *item = table->item[--table->count];
    table->change++;
}

uint32_t cg_differences_list(const struct cg_differences *table, struct cg_difference *out,
                             uint32_t max) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < table->count; i++) {
        if (table->item[i].count > 0 && count++ < max) {
            out[count - 1] = table->item[i];
        }
    }
    return count;
}
