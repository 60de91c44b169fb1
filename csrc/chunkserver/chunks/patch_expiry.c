// SPDX-License-Identifier: BSD-3-Clause
//
// Marks chunks with an old patch dirty, so that a checkpoint writes their metadata slot.
#include "chunkserver/chunks/patch.h"

#define EXPIRED_AT_ONCE 64U

// Returns how many of `most` are left. Loading a patched chunk marks it dirty too.
static uint32_t expire(struct cg_copyset *copyset, uint32_t most) {
    const struct cg_chunk_table *table = &copyset->table;
    uint64_t now = cg_reactor_now(copyset->store->reactor);
    for (uint32_t i = 0; table->patch_bytes > 0 && i < table->count && most > 0; i++) {
        struct cg_chunk_patch *patch = table->entry[i].patch;
        if (patch == NULL || patch->expires_ns > now) {
            continue;
        }
        patch->expires_ns = now + 2 * copyset->store->options.checkpoint_interval_ns;
        struct cg_chunk *chunk = cg_chunk_get(copyset, table->entry[i].id, false);
        if (chunk == NULL) {
            return 0;
        }
        // An entry that is being applied may be deleting the file.
        if (chunk->state == CG_CHUNK_READY && chunk->exists && chunk->applying_count == 0 &&
            !chunk->flushing && !cg_list_linked(&chunk->dirty)) {
            cg_chunk_mark_dirty(chunk);
        }
        cg_chunk_put(chunk);
        most--;
    }
    return most;
}

void cg_patches_tick(struct cg_store *store) {
    uint32_t most = store->disk_error == 0 && !store->stopped ? EXPIRED_AT_ONCE : 0;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        if (!copyset->paused && !copyset->gone && cg_copyset_recovered(copyset)) {
            most = expire(copyset, most);
        }
    }
}
