// SPDX-License-Identifier: BSD-3-Clause
//
// Reads through the followers' files, as a client on its machine does (decision 118). It changes
// nothing, so it can run beside any scenario.
#include "base/crc32c.h"
#include "replicamodel.h"

#define BLOCKS_EACH_TIME 4U

// NULL if a client would not accept the block.
static const uint8_t *block_in_file(const struct member *member, const struct cg_chunk *chunk,
                                    uint32_t block) {
    static const uint8_t zeros[CG_BLOCK_SIZE];
    uint8_t region = (uint8_t)cg_local_region(chunk->slot, block);
    if (region == CG_LOCAL_REGION_FAR) {
        return NULL;
    }
    if (!cg_blockmap_test(chunk->slot->allocated, block)) {
        return zeros;
    }
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(chunk->copyset, chunk->id, path);
    uint64_t length = 0, offset = cg_region_offset(CHUNK_SIZE, region, block);
    const uint8_t *file = simdisk_bytes(member->sim, path, &length);
    bool is_valid = file != NULL && offset + CG_BLOCK_SIZE <= length &&
                    cg_crc32c(0, file + offset, CG_BLOCK_SIZE) == chunk->slot->crc[block];
    return is_valid ? file + offset : NULL;
}

static void check_block(struct member *member, const struct cg_chunk *leaders, unsigned block) {
    struct replicamodel *model = member->model;
    unsigned id = (unsigned)leaders->id;
    struct cg_copyset *copyset = member->store != NULL ? model_copyset(member) : NULL;
    struct cg_chunk *chunk = copyset != NULL ? cg_chunk_find(copyset, id) : NULL;
    struct cg_query query = {0};
    // The tests of the scrub give even a leader wrong data.
    if (chunk == NULL || chunk == leaders || model->locked[id][block] ||
        !cg_held_describe(chunk, block, 1, &query.held)) {
        return;
    }
    uint64_t stamp = model->expected[id][block];
    unsigned shown = (unsigned)(model->turns % 31);
    if (shown < model->snapshot_count) {
        query.snapshot = model->snapshot[shown].sn;
        stamp = model->snapshot[shown].expected[id][block];
    }
    const uint8_t *data =
        cg_held_is_current(leaders, &query, block, 1) ? block_in_file(member, chunk, block) : NULL;
    if (data != NULL && !model_holds(data, stamp, id, block)) {
        model_fail(model, "the leader confirms wrong data from a replica's file");
    }
}

void model_read_replicas(struct replicamodel *model) {
    unsigned leader = model_leader(model);
    struct cg_copyset *copyset = leader < MEMBERS ? model_copyset(&model->member[leader]) : NULL;
    if (copyset == NULL || !cg_copyset_log_can_read(copyset->log)) {
        return;
    }
    uint64_t place = model->turns * UINT64_C(0x9e3779b97f4a7c15) >> 32;
    const struct cg_chunk *chunk = cg_chunk_find(copyset, place % CHUNKS);
    if (chunk == NULL || chunk->state != CG_CHUNK_READY || !chunk->exists ||
        chunk->applying_count > 0) {
        return;
    }
    for (unsigned i = 0; i < BLOCKS_EACH_TIME * MEMBERS; i++) {
        check_block(&model->member[i % MEMBERS], chunk,
                    (unsigned)(place / CHUNKS + i / MEMBERS) % CHUNK_BLOCKS);
    }
}
