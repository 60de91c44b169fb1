// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/scrub/differences.h"

uint32_t cg_differences_find(const struct cg_differences *table, uint64_t group,
                             uint64_t chunk_id) {
    uint32_t at = 0;
    while (at < table->count &&
           (table->item[at].group != group || table->item[at].chunk_id != chunk_id)) {
        at++;
    }
    return at;
}

bool cg_differences_suspect(struct cg_differences *table, uint64_t group, uint64_t chunk_id,
                            uint64_t file_id) {
    uint32_t at = cg_differences_find(table, group, chunk_id);
    if (at == table->count && at < CG_DIFFERENCES_MAX) {
        table->item[at] =
            (struct cg_difference){.group = group, .chunk_id = chunk_id, .file_id = file_id};
        table->check[at] = (struct cg_difference_check){0};
        table->count++;
        table->change++;
    }
    return at < CG_DIFFERENCES_MAX;
}

void cg_differences_remove(struct cg_differences *table, uint32_t at) {
    table->count--;
    table->item[at] = table->item[table->count];
    table->check[at] = table->check[table->count];
    table->change++;
}

uint32_t cg_differences_suspects(const struct cg_differences *table) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < table->count; i++) {
        count += table->item[i].count == 0;
    }
    return count;
}

void cg_differences_tell(struct cg_differences *table, uint64_t file_id,
                         const struct cg_snapshot_list *snapshots) {
    for (uint32_t i = 0; i < table->count; i++) {
        if (table->item[i].file_id == file_id) {
            table->check[i].told = true;
            table->check[i].snapshots = *snapshots;
        }
    }
}
