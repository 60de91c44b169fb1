// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/scrub/plan.h"

#include <errno.h>
#include <string.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/sealed_file.h"

#define LOOK_NS       (10 * CG_NS_PER_S) // how often the time is counted
#define YIELD_NS      (2 * CG_NS_PER_MS)
#define COUNT_SAVED_S 600U
#define OVERDUE_S     (UINT64_C(1) << 62)

#define MAGIC       UINT64_C(0x3142555243534743) // "CGSCRUB1"
#define VERSION     3U
#define HEAD        128U
#define RECORD_SIZE 32U

void cg_scrub_ask(struct cg_scrub_record *record, uint64_t request) {
    if (request <= record->request || request <= record->queued || request <= record->completed) {
        return;
    }
    record->queued = request;
    if (record->running && record->request == 0) {
        record->running = false;
    }
}

bool cg_scrub_count(struct cg_scrub_record *record, uint64_t now_ns) {
    if (record->counted_ns == 0) {
        record->counted_ns = now_ns;
    }
    uint64_t before = record->age_s;
    uint64_t seconds = (now_ns - record->counted_ns) / CG_NS_PER_S;
    record->age_s += seconds;
    record->counted_ns += seconds * CG_NS_PER_S;
    return record->age_s / COUNT_SAVED_S != before / COUNT_SAVED_S;
}

void cg_scrub_begin(struct cg_scrub_record *record, uint64_t wall_s) {
    record->running = true;
    record->request = record->queued;
    record->queued = 0;
    record->position = (struct cg_scrub_position){0};
    record->started_s = wall_s;
    record->age_s = 0;
    record->checked = 0;
    record->skipped = 0;
    record->omitting = 0;
}

void cg_scrub_complete(struct cg_scrub_record *record, uint64_t wall_s) {
    record->running = false;
    record->completed_s = wall_s;
    record->omitted = record->omitting;
    if (record->request > record->completed) {
        record->completed = record->request;
    }
}

void cg_scrub_charge(struct cg_scrub_pace *pace, uint64_t bytes, uint64_t began_ns,
                     uint64_t ended_ns) {
    // A piece is at most 16 MiB: no overflow.
    uint64_t interval = pace->rate != 0 ? bytes * CG_NS_PER_S / pace->rate : 0;
    uint64_t took = ended_ns > began_ns ? ended_ns - began_ns : 0;
    uint64_t by_rate = began_ns + interval;
    uint64_t by_disk = ended_ns + took;
    pace->due_ns = by_rate > by_disk ? by_rate : by_disk;
    uint64_t spent = pace->due_ns - began_ns;
    pace->yield_ns = pace->due_ns + (CG_SCRUB_BUSY_SLOWDOWN - 1) * spent;
}

static struct cg_scrub_decision rest(uint64_t wait_ns) {
    return (struct cg_scrub_decision){CG_SCRUB_REST, wait_ns};
}

static struct cg_scrub_decision decide_begin(const struct cg_scrub_record *record,
                                             const struct cg_scrub_pace *pace) {
    bool due = record->started_s == 0 || record->age_s >= pace->period_s;
    if (record->queued != 0 || due) {
        return (struct cg_scrub_decision){CG_SCRUB_BEGIN, 0};
    }
    return rest(LOOK_NS);
}

uint64_t cg_scrub_pause(const struct cg_scrub_pace *pace, const struct cg_scrub_view *view) {
    if (view->now_ns < pace->due_ns) {
        return pace->due_ns - view->now_ns;
    }
    if (view->busy && view->now_ns < pace->yield_ns) {
        uint64_t left = pace->yield_ns - view->now_ns;
        return left < YIELD_NS ? left : YIELD_NS;
    }
    return 0;
}

struct cg_scrub_decision cg_scrub_decide(const struct cg_scrub_record *record,
                                         const struct cg_scrub_pace *pace,
                                         const struct cg_scrub_view *view) {
    if (pace->rate == 0) {
        return rest(UINT64_MAX);
    }
    if (!record->running) {
        return decide_begin(record, pace);
    }
    uint64_t wait_ns = cg_scrub_pause(pace, view);
    return wait_ns > 0 ? rest(wait_ns) : (struct cg_scrub_decision){CG_SCRUB_CHECK, 0};
}

// ---- The file

static void encode_differences(const struct cg_differences *table, uint8_t *at) {
    cg_put_u32(at, table->incomplete);
    cg_put_u32(at + 4, table->full);
    at += RECORD_SIZE;
    for (uint32_t i = 0; i < table->count; i++, at += RECORD_SIZE) {
        const struct cg_difference *item = &table->item[i];
        cg_put_u64(at, item->group);
        cg_put_u64(at + 8, item->chunk_id);
        cg_put_u64(at + 16, item->file_id);
        cg_put_u32(at + 24, item->first | item->count << 16);
        cg_put_u32(at + 28, (item->present ? 1U : 0) | (item->majority ? 2U : 0));
    }
}

static void decode_differences(const uint8_t *at, const uint8_t *end,
                               struct cg_differences *table) {
    table->count = 0;
    table->incomplete = at == end || cg_get_u32(at) != 0;
    table->full = at != end && cg_get_u32(at + 4) != 0;
    while (end - at > RECORD_SIZE) {
        at += RECORD_SIZE;
        table->item[table->count++] = (struct cg_difference){
            .group = cg_get_u64(at),
            .chunk_id = cg_get_u64(at + 8),
            .file_id = cg_get_u64(at + 16),
            .first = cg_get_u32(at + 24) & 0xffff,
            .count = cg_get_u32(at + 24) >> 16,
            .present = (cg_get_u32(at + 28) & 1) != 0,
            .majority = (cg_get_u32(at + 28) & 2) != 0,
        };
    }
}

size_t cg_scrub_encode(const struct cg_scrub_record *record, const struct cg_bad_blocks *bad,
                       const struct cg_differences *differences, uint8_t *out) {
    size_t length = HEAD + ((size_t)bad->count + 1 + differences->count) * RECORD_SIZE;
    memset(out, 0, length);
    cg_put_u32(out + 16, record->running ? 1 : 0);
    cg_put_u32(out + 20, bad->count);
    cg_put_u64(out + 24, record->request);
    cg_put_u64(out + 32, record->queued);
    cg_put_u64(out + 40, record->completed);
    cg_put_u64(out + 48, record->position.group);
    cg_put_u64(out + 56, record->position.chunk_id);
    cg_put_u32(out + 64, record->position.block);
    cg_put_u32(out + 68, bad->full ? 1 : 0);
    cg_put_u64(out + 72, record->started_s);
    cg_put_u64(out + 80, record->completed_s);
    cg_put_u64(out + 88, record->checked);
    cg_put_u64(out + 96, record->skipped);
    cg_put_u64(out + 104, bad->found);
    cg_put_u64(out + 112, record->age_s);
    cg_put_u32(out + 120, record->omitting);
    cg_put_u32(out + 124, record->omitted);
    uint8_t *at = out + HEAD;
    for (uint32_t i = 0; i < bad->count; i++, at += RECORD_SIZE) {
        cg_put_u64(at, bad->item[i].group);
        cg_put_u64(at + 8, bad->item[i].chunk_id);
        cg_put_u64(at + 16, bad->item[i].file_id);
        cg_put_u32(at + 24, bad->item[i].block);
    }
    encode_differences(differences, at);
    cg_seal(out, length, MAGIC, VERSION);
    return length;
}

int cg_scrub_decode(const uint8_t *in, size_t length, struct cg_scrub_record *record,
                    struct cg_bad_blocks *bad, struct cg_differences *differences) {
    if (length < HEAD || length % RECORD_SIZE != 0) {
        return -EBADMSG;
    }
    int64_t version = cg_seal_check(in, length, MAGIC);
    int64_t rest = (int64_t)((length - HEAD) / RECORD_SIZE) - cg_get_u32(in + 20);
    if (version < 1 || version > VERSION || cg_get_u32(in + 20) > CG_BAD_BLOCKS_MAX ||
        (version < 3 ? rest != 0 : rest < 1 || rest > 1 + CG_DIFFERENCES_MAX)) {
        return -EBADMSG;
    }
    *record = (struct cg_scrub_record){
        .running = cg_get_u32(in + 16) != 0,
        .request = cg_get_u64(in + 24),
        .queued = cg_get_u64(in + 32),
        .completed = cg_get_u64(in + 40),
        .position = {cg_get_u64(in + 48), cg_get_u64(in + 56), cg_get_u32(in + 64)},
        .started_s = cg_get_u64(in + 72),
        .completed_s = cg_get_u64(in + 80),
        .checked = cg_get_u64(in + 88),
        .skipped = cg_get_u64(in + 96),
        .age_s = version == 1 ? OVERDUE_S : cg_get_u64(in + 112),
        .omitting = cg_get_u32(in + 120),
        .omitted = cg_get_u32(in + 124),
    };
    if (version == 1 && record->running) {
        record->queued = record->queued != 0 ? record->queued : record->request;
        record->running = false;
    }
    bad->count = cg_get_u32(in + 20);
    bad->found = cg_get_u64(in + 104);
    bad->full = cg_get_u32(in + 68) != 0;
    const uint8_t *at = in + HEAD;
    for (uint32_t i = 0; i < bad->count; i++, at += RECORD_SIZE) {
        bad->item[i] = (struct cg_bad_block){.group = cg_get_u64(at),
                                             .chunk_id = cg_get_u64(at + 8),
                                             .file_id = cg_get_u64(at + 16),
                                             .block = cg_get_u32(at + 24)};
    }
    decode_differences(at, in + length, differences);
    return 0;
}
