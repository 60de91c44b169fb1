// SPDX-License-Identifier: BSD-3-Clause
//
// A chunk's versions against a model: writes, holes, snapshots taken and deleted, by seed; power
// losses that keep any of what was not synced, after which the log is applied again. Every snapshot
// shows what it showed when it was taken, and a deleted one leaves nothing behind.
//
// Usage: test_versions [SEEDS] [FIRST]
#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/chunks/versions.h"

#define BLOCKS    3U
#define SNAPSHOTS 12U
#define STEPS     400U
#define HOLE      0U // content

enum kind { WRITE, TRIM, PRUNE };

struct entry {
    enum kind kind;
    uint32_t block;
    uint32_t value;
    uint64_t sn;
    uint64_t snapshot;
    uint64_t live[SNAPSHOTS];
    uint32_t live_count;
};

// What the chunk's metadata and its file hold.
struct chunk {
    struct cg_versions versions;
    bool allocated[BLOCKS];
    uint32_t crc[BLOCKS]; // the content itself
    uint32_t file[BLOCKS][CG_REGIONS_MAX];
};

struct metadata {
    uint8_t *table;
    size_t length;
    bool allocated[BLOCKS];
    uint32_t crc[BLOCKS];
    uint32_t applied;                      // entries
    uint32_t file[BLOCKS][CG_REGIONS_MAX]; // as it was then
};

struct model {
    uint64_t random;
    uint64_t seed;
    struct chunk chunk;
    struct entry log[STEPS];
    uint32_t logged;
    uint64_t sn;
    uint32_t present[BLOCKS];
    struct {
        uint64_t sn;
        uint32_t content[BLOCKS];
    } snapshot[SNAPSHOTS]; // ascending
    uint32_t snapshots;
    struct metadata saved;   // durable
    struct metadata unsaved; // of a checkpoint that was cut short
    uint32_t crashes;
};

static uint64_t pick(struct model *model, uint64_t below) {
    model->random ^= model->random << 13;
    model->random ^= model->random >> 7;
    model->random ^= model->random << 17;
    return (model->random * UINT64_C(0x2545f4914f6cdd1d) >> 32) % below;
}

static void fail(const struct model *model, const char *what) {
    printf("seed %" PRIu64 ", entry %" PRIu32 ": %s\n", model->seed, model->logged, what);
    exit(1);
}

// ---- As a chunkserver applies it

static void freed(void *user, uint32_t block, uint8_t region) {
    struct chunk *chunk = user;
    chunk->file[block][region] = HOLE;
}

static void change(struct model *model, const struct entry *entry) {
    struct chunk *chunk = &model->chunk;
    uint32_t block = entry->block;
    bool hole = entry->kind == TRIM;
    if (cg_versions_reserve(&chunk->versions, 1) != 0) {
        abort();
    }
    struct cg_version_target target =
        cg_versions_target(&chunk->versions, block, entry->sn, entry->snapshot);
    if (target.place == CG_VERSION_FULL) {
        fail(model, "no region is free");
    }
    if (target.place != CG_VERSION_GONE && !(hole && target.place == CG_VERSION_NEXT)) {
        chunk->file[block][target.region] = entry->value;
    }
    if (cg_versions_write(&chunk->versions, block, entry->sn, entry->snapshot,
                          !chunk->allocated[block], chunk->crc[block], hole, entry->value)) {
        chunk->allocated[block] = !hole;
        chunk->crc[block] = entry->value;
    }
    cg_versions_release(&chunk->versions, 1);
}

static void apply(struct model *model, const struct entry *entry) {
    if (entry->kind == PRUNE) {
        struct cg_versions *versions = &model->chunk.versions;
        bool prunes = cg_versions_prunes(versions, entry->sn, entry->live, entry->live_count);
        uint32_t before = versions->change;
        cg_versions_prune(versions, entry->sn, entry->live, entry->live_count, freed,
                          &model->chunk);
        if (prunes != (versions->change != before)) {
            fail(model, "cg_versions_prunes does not say what the prune does");
        }
    } else {
        change(model, entry);
    }
}

static void check_block(const struct model *model, uint32_t block) {
    const struct chunk *chunk = &model->chunk;
    uint8_t region = cg_versions_region(&chunk->versions, block);
    uint32_t present = chunk->allocated[block] ? chunk->file[block][region] : HOLE;
    if (present != model->present[block] ||
        (chunk->allocated[block] && chunk->crc[block] != present)) {
        fail(model, "the present content is another one");
    }
    for (uint32_t i = 0; i < model->snapshots; i++) {
        struct cg_version_found found =
            cg_versions_find(&chunk->versions, block, model->snapshot[i].sn);
        uint32_t content = HOLE;
        if (found.view == CG_VIEW_PRESENT) {
            content = present;
        } else if (found.view == CG_VIEW_OLD) {
            content = chunk->file[block][found.region];
            if (found.crc != content) {
                fail(model, "a snapshot's checksum does not match");
            }
        }
        if (content != model->snapshot[i].content[block]) {
            fail(model, "a snapshot shows something else");
        }
    }
}

static void check(const struct model *model) {
    for (uint32_t block = 0; block < BLOCKS; block++) {
        check_block(model, block);
    }
}

// ---- Checkpoints and crashes

static void save(const struct model *model, struct metadata *out) {
    const struct chunk *chunk = &model->chunk;
    free(out->table);
    out->length = cg_versions_size(&chunk->versions);
    out->table = malloc(out->length + 1);
    cg_versions_encode(&chunk->versions, 1, out->table);
    memcpy(out->allocated, chunk->allocated, sizeof(out->allocated));
    memcpy(out->crc, chunk->crc, sizeof(out->crc));
    memcpy(out->file, chunk->file, sizeof(out->file));
    out->applied = model->logged;
}

// Power goes: the metadata are those of the last checkpoint, or of one that was under way; of the
// file anything may be there that was written since the last checkpoint, or not.
static void crash(struct model *model) {
    struct chunk *chunk = &model->chunk;
    bool ahead = model->unsaved.applied > model->saved.applied && pick(model, 2) == 0;
    const struct metadata *from = ahead ? &model->unsaved : &model->saved;
    for (uint32_t block = 0; block < BLOCKS; block++) {
        for (uint32_t region = 0; region < CG_REGIONS_MAX; region++) {
            if (pick(model, 2) == 0) {
                chunk->file[block][region] = model->saved.file[block][region];
            }
        }
    }
    if (cg_versions_decode(&chunk->versions, from->table, from->length) != 0) {
        fail(model, "the table cannot be read");
    }
    memcpy(chunk->allocated, from->allocated, sizeof(chunk->allocated));
    memcpy(chunk->crc, from->crc, sizeof(chunk->crc));
    uint32_t end = model->logged;
    for (uint32_t i = model->saved.applied; i < end; i++) {
        apply(model, &model->log[i]);
    }
    model->crashes++;
    model->unsaved.applied = 0;
}

// ---- Steps

static void log_and_apply(struct model *model, const struct entry *entry) {
    model->log[model->logged++] = *entry;
    apply(model, entry);
}

static void mutate(struct model *model, bool hole) {
    struct entry entry = {
        .kind = hole ? TRIM : WRITE,
        .block = (uint32_t)pick(model, BLOCKS),
        .value = hole ? HOLE : 1 + model->logged,
        .sn = model->sn,
        .snapshot = model->snapshots > 0 ? model->snapshot[model->snapshots - 1].sn : 0,
    };
    model->present[entry.block] = entry.value;
    log_and_apply(model, &entry);
}

static void take_snapshot(struct model *model) {
    if (model->snapshots == SNAPSHOTS) {
        return;
    }
    model->snapshot[model->snapshots].sn = model->sn++;
    memcpy(model->snapshot[model->snapshots++].content, model->present, sizeof(model->present));
}

static void prune(struct model *model) {
    struct entry entry = {.kind = PRUNE, .sn = model->sn, .live_count = model->snapshots};
    for (uint32_t i = 0; i < model->snapshots; i++) {
        entry.live[i] = model->snapshot[i].sn;
    }
    log_and_apply(model, &entry);
}

static void delete_snapshot(struct model *model) {
    if (model->snapshots == 0) {
        return;
    }
    uint32_t victim = (uint32_t)pick(model, model->snapshots);
    model->snapshots--;
    memmove(&model->snapshot[victim], &model->snapshot[victim + 1],
            (model->snapshots - victim) * sizeof(model->snapshot[0]));
    if (pick(model, 2) == 0) {
        prune(model); // else later, with the next
    }
}

static void step(struct model *model) {
    uint64_t dice = pick(model, 100);
    if (dice < 55) {
        mutate(model, false);
    } else if (dice < 65) {
        mutate(model, true);
    } else if (dice < 75) {
        take_snapshot(model);
    } else if (dice < 84) {
        delete_snapshot(model);
    } else if (dice < 90) {
        save(model, &model->saved);
    } else if (dice < 95) {
        save(model, &model->unsaved);
    } else {
        crash(model);
    }
}

// Without snapshots, everything is where it was before the first, or can be.
static void check_end(struct model *model) {
    model->snapshots = 0;
    prune(model);
    check(model);
    if (model->chunk.versions.old != 0) {
        fail(model, "versions are left that nobody needs");
    }
    if (!cg_versions_are_places(&model->chunk.versions)) {
        fail(model, "numbers are left that nobody needs");
    }
    for (uint32_t block = 0; block < BLOCKS; block++) {
        uint8_t present = cg_versions_region(&model->chunk.versions, block);
        for (uint32_t region = 0; region < CG_REGIONS_MAX; region++) {
            // What power loss left in places that nothing refers to goes with the chunk, or is
            // written over.
            if (region != present && model->chunk.file[block][region] != HOLE &&
                model->crashes == 0) {
                fail(model, "the file holds something that nobody needs");
            }
        }
    }
}

static uint32_t run(uint64_t seed) {
    struct model *model = calloc(1, sizeof(*model));
    model->seed = seed;
    model->random = (seed + 1) * UINT64_C(0x9e3779b97f4a7c15);
    model->sn = 1;
    save(model, &model->saved);
    while (model->logged < STEPS - 2) {
        step(model);
        check(model);
    }
    check_end(model);
    uint32_t crashes = model->crashes;
    cg_versions_free(&model->chunk.versions);
    free(model->saved.table);
    free(model->unsaved.table);
    free(model);
    return crashes;
}

int main(int argc, char **argv) {
    uint64_t seeds = argc > 1 ? strtoull(argv[1], NULL, 10) : 2000;
    uint64_t first = argc > 2 ? strtoull(argv[2], NULL, 10) : 0;
    uint64_t crashes = 0;
    for (uint64_t seed = first; seed < first + seeds; seed++) {
        crashes += run(seed);
    }
    printf("%" PRIu64 " seeds, %" PRIu64 " power losses\n", seeds, crashes);
    return crashes > 0 ? 0 : 1;
}
