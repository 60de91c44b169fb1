// SPDX-License-Identifier: BSD-3-Clause
//
// An update frees the versions of deleted snapshots in its own file, as the log's entries would.
// Their cells become holes before the metadata is saved. That is safe because the prunes are
// committed: after a crash, the next copy or the log frees the same versions.
#include <stdlib.h>

#include "chunkserver/log/defect.h"
#include "chunkserver/recovery/state.h"

void cg_pull_note_freed(void *user, uint32_t block, uint8_t region) {
    struct cg_chunk_pull *pull = user;
    if (pull->freed_count == pull->freed_capacity) {
        uint32_t capacity = 2 * pull->freed_capacity + 64;
        uint32_t *grown = realloc(pull->freed, capacity * sizeof(*grown));
        if (grown == NULL) {
            return; // the space is given back with the chunk
        }
        pull->freed = grown;
        pull->freed_capacity = capacity;
    }
    pull->freed[pull->freed_count++] = cg_cell(region, block);
}

void cg_pull_prune(struct cg_chunk_pull *pull) {
    // The record has only the last prune. An earlier one may have followed the last snapshot.
    if (pull->info.born > pull->versions.born) {
        cg_versions_restart(&pull->versions, pull->info.born, cg_pull_note_freed, pull);
    }
    if (pull->prune.sn != 0 && !CG_DEFECT(PRUNE_SKIPPED)) {
        cg_versions_prune(&pull->versions, pull->prune.sn, pull->prune.snapshots, pull->prune.count,
                          cg_pull_note_freed, pull);
    }
}

static int descending(const void *a, const void *b) {
    const uint32_t *left = a;
    const uint32_t *right = b;
    return *left > *right ? -1 : *left < *right;
}

static void punch_next(struct cg_chunk_pull *pull);

static void punched(struct cg_file_op *op) {
    struct cg_chunk_pull *pull = CG_CONTAINER_OF(op, struct cg_chunk_pull, op);
    if (op->result < 0) {
        pull->freed_count = 0; // as when a prune is applied: the space stays in use
    }
    punch_next(pull);
}

static void punch_next(struct cg_chunk_pull *pull) {
    struct cg_store *store = pull->recovery->store;
    if (pull->freed_count == 0 || pull->stopping) {
        pull->after_punch(pull);
        return;
    }
    uint32_t first = pull->freed[--pull->freed_count];
    uint32_t end = first + 1;
    while (pull->freed_count > 0 && pull->freed[pull->freed_count - 1] == end &&
           cg_cell_block(end) != 0) {
        pull->freed_count--;
        end++;
    }
    pull->op = (struct cg_file_op){
        .opcode = CG_FILE_FALLOCATE,
        .fd = pull->old->handle,
        .mode = CG_PUNCH_HOLE,
        .offset =
            cg_region_offset(store->format.chunk_size, cg_cell_region(first), cg_cell_block(first)),
        .length = (uint64_t)(end - first) * CG_BLOCK_SIZE,
        .done = punched,
    };
    store->disk->ops->submit(store->disk, &pull->op);
}

void cg_pull_punch(struct cg_chunk_pull *pull, void (*then)(struct cg_chunk_pull *pull)) {
    if (pull->freed_count > 0) {
        qsort(pull->freed, pull->freed_count, sizeof(*pull->freed), descending);
    }
    pull->after_punch = then;
    punch_next(pull);
}
