// SPDX-License-Identifier: BSD-3-Clause
//
// The scrub compares replicas, beside writes, snapshots, copies and crashes.
#include "catchup_scrub.h"

#include <fcntl.h>
#include <string.h>

#include "base/bytes.h"
#include "base/crc32c.h"
#include "catchup.h"
#include "chunkserver/scrub/comparison.h"

#define WRONG       (CHUNKS - 1) // a chunk that the random load leaves alone
#define BLOCK       37U
#define WRONG_STAMP UINT64_C(0x0badc0de0badc0de)

static uint64_t request;

static struct replicamodel *create_with_scrub(uint64_t seed) {
    struct replicamodel *model = create(seed);
    model->options.scrub_rate = 1U << 30;
    model->with_snapshots = false;
    model->focus = CHUNKS / 2;
    request = 0;
    return model;
}

static struct cg_scrub_stats scrub_of(struct replicamodel *model, unsigned at) {
    struct cg_scrub_stats stats = {0};
    if (model->member[at].store != NULL) {
        cg_scrub_stats(model->member[at].store, &stats);
    }
    return stats;
}

static unsigned differing(struct replicamodel *model) {
    unsigned count = 0;
    for (unsigned at = 0; at < MEMBERS; at++) {
        count += scrub_of(model, at).differing;
    }
    return count;
}

static bool nothing_differs(struct replicamodel *model) {
    return differing(model) == 0;
}

// Repeats the request, as heartbeats do.
static bool has_compared(struct replicamodel *model, unsigned at) {
    if (model->member[at].store == NULL) {
        return true;
    }
    cg_store_scrub(model->member[at].store, request);
    return scrub_of(model, at).completed == request && scrub_of(model, at).uncompared == 0;
}

static bool all_have_compared(struct replicamodel *model) {
    bool all = true;
    for (unsigned at = 0; at < MEMBERS; at++) {
        all = has_compared(model, at) && all;
    }
    return all;
}

static void scrub_all(struct replicamodel *model) {
    request++;
    model_until(model, all_have_compared, "the scrub does not end");
}

// ---- Equal replicas

static void load_and_scrub(struct replicamodel *model, unsigned operations) {
    for (unsigned i = 0; i < operations; i++) {
        request += all_have_compared(model);
        load(model, 1);
        require(model, nothing_differs(model), "equal replicas are reported as different");
    }
}

static void equal_replicas_are_never_reported(uint64_t seed) {
    struct replicamodel *model = create_with_scrub(seed);
    model->clone = model_pick(model, 4) == 0;
    fill_chunks(model);
    if (model_pick(model, 3) != 0) {
        begin_schedule(model, (unsigned)model_pick(model, 3));
    }
    load_and_scrub(model, 600);
    restart(model, (unsigned)model_pick(model, 3));
    load_and_scrub(model, 300);
    away = follower(model);
    model_crash(model, away, (enum simdisk_crash)model_pick(model, SIMDISK_CRASH_MODES));
    recycle_logs(model);
    model_start(model, away);
    load_and_scrub(model, 900);
    model_drain(model);
    scrub_all(model);
    require(model, nothing_differs(model), "equal replicas are reported as different");
    model_check_equal(model);
    model_destroy(model);
}

// ---- A wrong copy

enum error {
    IN_SNAPSHOT, // other data, with its checksum
    IN_VOLUME,
    HOLE,    // a block is missing
    MISSING, // the whole chunk
    ERRORS,
};

static void write_wrong_data(struct cg_chunk *chunk, uint8_t region, uint32_t *crc) {
    static uint8_t data[CG_BLOCK_SIZE];
    cg_put_u64(data, WRONG_STAMP);
    *crc = cg_crc32c(0, data, sizeof(data));
    struct cg_disk *disk = chunk->copyset->store->disk;
    require(&shared, cg_chunk_open(chunk, false) == 0, "the chunk has no file");
    disk->ops->write(disk, chunk->file->handle, data, sizeof(data),
                     cg_region_offset(CHUNK_SIZE, region, BLOCK));
    disk->ops->sync(disk, chunk->file->handle);
}

static bool is_at_rest(struct replicamodel *model) {
    return nothing_dirty(model) &&
           !cg_chunk_find(model_copyset(&model->member[away]), WRONG)->repacking;
}

static void remove_chunk(struct replicamodel *model) {
    struct cg_copyset *copyset = model_copyset(&model->member[away]);
    char path[CG_CHUNK_PATH_MAX];
    model_until(model, is_at_rest, "checkpoints do not end");
    cg_chunk_path(copyset, WRONG, path);
    copyset->store->disk->ops->unlink(copyset->store->disk, path);
    cg_chunk_table_remove(&copyset->table, WRONG);
    copyset->folder_dirty = true;
    copyset->store->delivered++;
    model_stop(model, away);
    model_start(model, away);
}

// Gives the member at `away` a chunk that passes all checks of its own.
static void copy_wrongly(struct replicamodel *model, enum error error) {
    struct cg_copyset *copyset = model_copyset(&model->member[away]);
    if (error == MISSING) {
        remove_chunk(model);
        return;
    }
    model_until(model, is_at_rest, "checkpoints do not end");
    struct cg_chunk *chunk = cg_chunk_find(copyset, WRONG);
    if (error == IN_SNAPSHOT) {
        uint8_t region = cg_versions_find(&chunk->versions, BLOCK, model->snapshot[0].sn).region;
        const struct cg_version *old = cg_versions_old_in(&chunk->versions, BLOCK, region);
        write_wrong_data(
            chunk, region,
            &cg_versions_old(&chunk->versions, BLOCK, cg_version_first_shown(old))->crc);
        chunk->versions.change++;
    } else if (error == IN_VOLUME) {
        write_wrong_data(chunk, cg_versions_region(&chunk->versions, BLOCK),
                         &chunk->slot->crc[BLOCK]);
    } else if (error == HOLE) {
        cg_blockmap_clear(chunk->slot->allocated, BLOCK, 1);
    }
    cg_chunk_mark_dirty(chunk);
    model_until(model, nothing_dirty, "checkpoints do not end");
    model_stop(model, away);
    model_start(model, away);
}

static void fill_wrong_chunk(struct replicamodel *model, bool with_snapshot) {
    model_overwrite(model, WRONG, CHUNK_BLOCKS / 2);
    model_drain(model);
    if (with_snapshot) {
        model_snapshot(model);
        model_write(model, WRONG, BLOCK);
        model_drain(model);
    }
    scrub_all(model);
    model_check_equal(model);
}

static bool away_leads(struct replicamodel *model) {
    unsigned leader = model_leader(model);
    if (leader < MEMBERS && leader != away) {
        (void)cg_copyset_log_transfer(model_copyset(&model->member[leader])->log,
                                      model->member[away].id);
    }
    return leader == away;
}

static void the_majority_repairs_a_wrong_copy(uint64_t seed) {
    struct replicamodel *model = create_with_scrub(seed);
    enum error error = (enum error)(seed % ERRORS);
    model_found(model);
    fill_wrong_chunk(model, error == IN_SNAPSHOT || model_pick(model, 2) == 0);
    away = (unsigned)model_pick(model, 3);
    copy_wrongly(model, error);
    if (model_pick(model, 3) == 0) {
        model_until(model, away_leads, "it does not lead");
    }
    request++;
    unsigned scrubbing = error == MISSING ? (away + 1) % 3 : (unsigned)model_pick(model, 3);
    unsigned crash_at = (unsigned)model_pick(model, 2) * (unsigned)model_pick(model, 150);
    for (unsigned i = 0; !has_compared(model, scrubbing) || !nothing_differs(model); i++) {
        require(model, i < 100000, "the replicas stay different");
        if (i < 1500) { // the block is rewritten all the time, but for a snapshot that is no cure
            model_write(model, WRONG, error == IN_SNAPSHOT ? BLOCK : BLOCK + 1);
            model_mutate(model);
        }
        model_run(model, 20);
        if (scrub_of(model, away).differing > 0 && crash_at > 0 && --crash_at == 0) {
            restart(model, (unsigned)model_pick(model, 3));
            request++;
        }
    }
    model_drain(model);
    model_until(model, nothing_dirty, "checkpoints do not end");
    restart(model, away);
    model_check_equal(model);
    require(model, error >= HOLE || is_kept(model, away, WRONG_STAMP),
            "the outvoted block is lost");
    model_destroy(model);
}

static uint64_t pair_digest(struct replicamodel *model) {
    return model_digest(model, 0, WRONG) * 3 + model_digest(model, 1, WRONG);
}

static void a_pair_reports_and_destroys_nothing(uint64_t seed) {
    struct replicamodel *model = create_with_scrub(seed);
    bool in_snapshot = model_pick(model, 2) == 0;
    model_found_pair(model);
    fill_wrong_chunk(model, in_snapshot);
    away = (unsigned)model_pick(model, 2);
    copy_wrongly(model, in_snapshot ? IN_SNAPSHOT : IN_VOLUME);
    model_await_leader(model);
    uint64_t before = pair_digest(model);
    scrub_all(model);
    model_stop(model, away);
    model_start(model, away);
    for (unsigned at = 0; at < 2; at++) {
        struct cg_difference found = cg_scrub_differences(model->member[at].store)->item[0];
        require(model,
                differing(model) == 2 && found.chunk_id == WRONG && found.first == BLOCK &&
                    found.count == 1 && found.present != in_snapshot && !found.majority,
                "the difference is not reported");
    }
    model_await_leader(model);
    require(model, pair_digest(model) == before, "a replica was changed");
    if (in_snapshot) {
        model_delete_snapshot(model, 0); // it need not be pruned
    } else {
        model_write(model, WRONG, BLOCK);
    }
    model_drain(model);
    scrub_all(model);
    require(model, nothing_differs(model), "the report stays");
    model_check_equal(model);
    model_destroy(model);
}

// ---- A member that is down

static bool others_have_ended(struct replicamodel *model) {
    unsigned at = (away + 1) % 3;
    return !has_compared(model, at) && scrub_of(model, at).completed == request;
}

static bool is_replaced(struct replicamodel *model) {
    return scrub_of(model, away).replaced == 1 && nothing_differs(model);
}

static void a_comparison_is_made_up_for(uint64_t seed) {
    struct replicamodel *model = create_with_scrub(seed);
    model_found(model);
    fill_wrong_chunk(model, true);
    away = follower(model);
    copy_wrongly(model, IN_SNAPSHOT);
    model_stop(model, away);
    for (uint64_t id = CHUNKS; id < CHUNKS + 40; id++) { // these cannot be compared either
        cg_comparison_suspect(model_copyset(&model->member[(away + 1) % 3]), id, VOLUME);
    }
    request++;
    model_until(model, others_have_ended, "the pass waits for a member that is down");
    model_stop(model, (away + 1) % 3);
    model_start(model, (away + 1) % 3);
    model_start(model, away);
    model_until(model, is_replaced, "the comparison is forgotten");
    model_check_equal(model);
    model_destroy(model);
}

// ---- A chunk that the others have deleted

static void the_majority_deletes_a_surplus_chunk(uint64_t seed) {
    struct replicamodel *model = create_with_scrub(seed);
    model_found(model);
    fill_wrong_chunk(model, false);
    uint64_t stamp = model->expected[WRONG][BLOCK];
    unsigned keeper = (unsigned)model_pick(model, 3);
    for (away = 0; away < 3; away++) {
        if (away != keeper) {
            remove_chunk(model);
        }
    }
    memset(model->expected[WRONG], 0, sizeof(model->expected[WRONG]));
    scrub_all(model);
    model_until(model, nothing_differs, "the replicas stay different");
    restart(model, keeper);
    model->spoiled = true; // the checkpoint may still list the chunk
    model_check_equal(model);
    require(model, is_kept(model, keeper, stamp), "the outvoted block is lost");
    model_destroy(model);
}

void scrub_run_seed(uint64_t seed) {
    if (seed % 10 == 1) {
        a_comparison_is_made_up_for(seed);
        the_majority_deletes_a_surplus_chunk(seed);
    }
    a_pair_reports_and_destroys_nothing(seed);
    the_majority_repairs_a_wrong_copy(seed);
    equal_replicas_are_never_reported(seed);
}
