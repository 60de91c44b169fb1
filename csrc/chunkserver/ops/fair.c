// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/ops/fair.h"

#include <assert.h>
#include <stdlib.h>

#include "base/clock.h"

#define REQUEST_COST (12U << 10) // the bytes that take a disk as long as a request does

// A queue is deep if it exceeds both QUIET_DEMAND and the mean demand of the other busy volumes,
// divided by QUIET_DIVISOR.
#define QUIET_DEMAND  (128U << 10)
#define QUIET_DIVISOR 4U

// Each answer to a quiet volume keeps the window in force for a further third of the time that the
// busy volumes' queue takes. A writer that pauses for longer keeps a quarter of its rate anyway.
#define LINGER_MIN_NS  (3 * CG_NS_PER_MS)
#define LINGER_MAX_NS  (10 * CG_NS_PER_MS)
#define LINGER_ANSWERS 4U // whose time can accumulate

// With replicas, a reader's next reads go to other leaders, whose disks get the same writes. It is
// expected back after so many reads that take as long as its last one here.
#define AWAY_READS  3U
#define AWAY_MAX_NS (200 * CG_NS_PER_MS)

#define ROUND_NS (10 * CG_NS_PER_MS) // at least
// The rate without the window is valid for so many times as long as its measurement took.
#define VALID_ROUNDS 32U
#define VALID_MAX_NS (5 * CG_NS_PER_S)

// The part of that rate which the busy volumes keep.
#define SHARE_MIN          0.5
#define SHARE_BESIDE_READS 0.625 // a read needs less of the disk than a write
#define SHARE_MAX          0.85

struct cg_fair_volume {
    struct cg_list bucket;
    struct cg_list node;    // on fair->idle or fair->blocked
    struct cg_list waiting; // tickets
    uint64_t id;
    uint64_t demand;   // of its unanswered writes
    uint64_t admitted; // of its admitted tickets that are busy and of this generation
    uint64_t generation;
    uint64_t progress_ns; // when a busy ticket was last admitted or answered
    uint64_t busy_until_ns;
    uint64_t reading; // the cost of its reads that wait for the disk
    uint64_t deep_reads_until_ns;
    bool busy; // as of its last write
};

static uint64_t min_u64(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

static uint64_t max_u64(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static double clamp(double value, double low, double high) {
    return value < low ? low : value > high ? high : value;
}

void cg_fair_init(struct cg_fair *fair) {
    *fair = (struct cg_fair){.linger_ns = LINGER_MIN_NS};
    for (unsigned i = 0; i < CG_FAIR_BUCKETS; i++) {
        cg_list_init(&fair->bucket[i]);
    }
    cg_list_init(&fair->idle);
    cg_list_init(&fair->blocked);
}

void cg_fair_destroy(struct cg_fair *fair) {
    for (unsigned i = 0; i < CG_FAIR_BUCKETS; i++) {
        CG_LIST_FOREACH_SAFE (node, following, &fair->bucket[i]) {
            free(CG_CONTAINER_OF(node, struct cg_fair_volume, bucket));
        }
    }
}

// ---- Volumes

static bool volume_is_idle(const struct cg_fair_volume *volume) {
    return volume->demand == 0 && volume->reading == 0;
}

// Reuses an idle volume that is no longer busy, so the table is bounded by the requests in flight.
static struct cg_fair_volume *volume_alloc(struct cg_fair *fair, uint64_t now_ns) {
    if (!cg_list_empty(&fair->idle)) {
        struct cg_fair_volume *old = CG_CONTAINER_OF(fair->idle.next, struct cg_fair_volume, node);
        if (old->busy_until_ns <= now_ns) {
            cg_list_remove(&old->node);
            cg_list_remove(&old->bucket);
            return old;
        }
    }
    return malloc(sizeof(struct cg_fair_volume));
}

static struct cg_fair_volume *volume_get(struct cg_fair *fair, uint64_t id, uint64_t now_ns) {
    struct cg_list *bucket = &fair->bucket[id % CG_FAIR_BUCKETS];
    CG_LIST_FOREACH (node, bucket) {
        struct cg_fair_volume *volume = CG_CONTAINER_OF(node, struct cg_fair_volume, bucket);
        if (volume->id == id) {
            if (volume_is_idle(volume)) {
                cg_list_remove(&volume->node);
            }
            return volume;
        }
    }
    struct cg_fair_volume *volume = volume_alloc(fair, now_ns);
    if (volume != NULL) {
        *volume = (struct cg_fair_volume){.id = id};
        cg_list_init(&volume->node);
        cg_list_init(&volume->waiting);
        cg_list_push_front(bucket, &volume->bucket);
    }
    return volume;
}

// Takes the volume out of the busy volumes' totals, while its demand or class changes.
static void volume_uncount(struct cg_fair *fair, const struct cg_fair_volume *volume) {
    if (volume->busy && volume->demand > 0) {
        assert(fair->busy_volumes > 0 && fair->busy_demand >= volume->demand);
        fair->busy_volumes--;
        fair->busy_demand -= volume->demand;
    }
}

static void volume_count(struct cg_fair *fair, const struct cg_fair_volume *volume) {
    if (volume->busy && volume->demand > 0) {
        fair->busy_volumes++;
        fair->busy_demand += volume->demand;
    }
}

static bool is_deep(const struct cg_fair *fair, uint64_t queue) {
    return queue > QUIET_DEMAND && queue * QUIET_DIVISOR * fair->busy_volumes >= fair->busy_demand;
}

static void volume_put(struct cg_fair *fair, struct cg_fair_volume *volume) {
    if (volume_is_idle(volume) && volume->busy) {
        cg_list_push_back(&fair->idle, &volume->node);
    } else if (volume_is_idle(volume)) {
        cg_list_push_front(&fair->idle, &volume->node);
    }
}

static void volume_add_demand(struct cg_fair *fair, struct cg_fair_volume *volume, uint32_t cost,
                              uint64_t now_ns) {
    volume_uncount(fair, volume);
    volume->demand += cost;
    if (is_deep(fair, volume->demand)) {
        volume->busy_until_ns = now_ns + CG_FAIR_BUSY_NS;
    }
    volume->busy = now_ns < volume->busy_until_ns || !cg_list_empty(&volume->waiting);
    volume_count(fair, volume);
}

static void volume_drop_demand(struct cg_fair *fair, struct cg_fair_volume *volume, uint32_t cost) {
    assert(volume->demand >= cost);
    volume_uncount(fair, volume);
    volume->demand -= cost;
    volume_count(fair, volume);
    if (cg_list_empty(&volume->waiting)) {
        cg_list_remove(&volume->node);
    }
    volume_put(fair, volume);
}

// ---- The window

static bool quiet_expected(const struct cg_fair *fair, uint64_t now_ns) {
    return fair->quiet_requests > 0 || now_ns < fair->quiet_until_ns;
}

static void quiet_begin(struct cg_fair *fair, uint64_t volume_id, bool reads, uint64_t now_ns) {
    fair->quiet_reads = reads;
    fair->quiet_active = quiet_expected(fair, now_ns);
    fair->quiet_requests++;
    fair->quiet_volume_id = volume_id;
}

static void quiet_end(struct cg_fair *fair, uint64_t now_ns) {
    assert(fair->quiet_requests > 0);
    fair->quiet_requests--;
    uint64_t until_ns = min_u64(max_u64(fair->quiet_until_ns, now_ns) + fair->linger_ns,
                                now_ns + LINGER_ANSWERS * fair->linger_ns);
    fair->quiet_until_ns = max_u64(fair->quiet_until_ns, until_ns);
}

// The window is lifted whenever the rate without it has to be measured again.
static bool window_applies(const struct cg_fair *fair, uint64_t now_ns) {
    return fair->quiet_active && quiet_expected(fair, now_ns) && now_ns < fair->open_rate_until_ns;
}

// Adds the time since the last event to the current round, and returns that round.
static struct cg_fair_round *round_advance(struct cg_fair *fair, uint64_t now_ns) {
    if (!window_applies(fair, now_ns)) {
        fair->draining = fair->busy_admitted;
    }
    struct cg_fair_round *round = fair->draining > 0 ? &fair->open : &fair->limited;
    if (fair->busy_admitted > 0 && now_ns > fair->accounted_ns) {
        round->active_ns += now_ns - fair->accounted_ns;
    }
    fair->accounted_ns = now_ns;
    round->peak_admitted = max_u64(round->peak_admitted, fair->busy_admitted);
    round->peak_demand = max_u64(round->peak_demand, fair->busy_demand);
    return round;
}

static void open_round_end(struct cg_fair *fair, double rate, uint64_t now_ns) {
    if (fair->open_rate == 0) {
        fair->open_rate = rate;
        fair->window = (double)fair->open.peak_admitted / 8;
    }
    fair->open_rate += (rate - fair->open_rate) / 4;
    double queue_ns = (double)fair->open.peak_admitted / fair->open_rate;
    fair->linger_ns = (uint64_t)clamp(queue_ns / 3, LINGER_MIN_NS, LINGER_MAX_NS);
    fair->open_rate_until_ns = now_ns + min_u64(fair->open.active_ns * VALID_ROUNDS, VALID_MAX_NS);
}

// Moves the window towards the size that gives the busy volumes their share. If they need most of
// their queue for that, latency limits them and the disk has no queue to shorten. So the share
// grows with the window.
static void limited_round_end(struct cg_fair *fair, double rate) {
    double demand = (double)max_u64(fair->limited.peak_demand, REQUEST_COST);
    double part = fair->window / demand;
    double least = fair->quiet_reads ? SHARE_BESIDE_READS : SHARE_MIN;
    double share = clamp(least + part * part * part, least, SHARE_MAX);
    double step = clamp((1 + share * fair->open_rate / rate) / 2, 0.75, 1.25);
    fair->window = clamp(fair->window * step, REQUEST_COST, demand);
}

// A round spans two queues, so that a single batch of answers does not decide it.
static void round_add_answer(struct cg_fair *fair, struct cg_fair_round *round, uint32_t cost,
                             uint64_t now_ns) {
    round->answered += cost;
    fair->draining -= min_u64(fair->draining, cost);
    if (round->active_ns < ROUND_NS || round->answered < 2 * round->peak_admitted) {
        return;
    }
    double rate = (double)round->answered / (double)round->active_ns;
    if (round == &fair->open) {
        open_round_end(fair, rate, now_ns);
    } else {
        limited_round_end(fair, rate);
    }
    *round = (struct cg_fair_round){0};
}

// ---- Admission

static bool volume_has_room(const struct cg_fair *fair, const struct cg_fair_volume *volume,
                            uint64_t now_ns) {
    return volume->admitted == 0 || !window_applies(fair, now_ns) ||
           (double)(volume->admitted * fair->busy_volumes) < fair->window;
}

static void admit_busy(struct cg_fair *fair, struct cg_fair_ticket *ticket, uint64_t now_ns) {
    struct cg_fair_volume *volume = ticket->volume;
    ticket->generation = volume->generation;
    volume->admitted += ticket->cost;
    volume->progress_ns = now_ns;
    fair->busy_admitted += ticket->cost;
    if (!window_applies(fair, now_ns)) {
        fair->draining = fair->busy_admitted;
    }
}

static void release_admitted(struct cg_fair *fair, struct cg_fair_volume *volume, uint64_t cost) {
    assert(volume->admitted >= cost && fair->busy_admitted >= cost);
    volume->admitted -= cost;
    fair->busy_admitted -= cost;
}

bool cg_fair_enter(struct cg_fair *fair, struct cg_fair_ticket *ticket, uint64_t volume_id,
                   uint32_t bytes, uint64_t now_ns) {
    assert(ticket->volume == NULL);
    struct cg_fair_volume *volume = volume_get(fair, volume_id, now_ns);
    if (volume == NULL) {
        return true;
    }
    round_advance(fair, now_ns);
    volume_add_demand(fair, volume, bytes + REQUEST_COST, now_ns);
    *ticket = (struct cg_fair_ticket){.volume = volume,
                                      .generation = UINT64_MAX, // until it is admitted
                                      .cost = bytes + REQUEST_COST,
                                      .busy = volume->busy};
    cg_list_init(&ticket->node);
    if (!ticket->busy) {
        quiet_begin(fair, volume_id, false, now_ns);
        return true;
    }
    if (volume_id == fair->quiet_volume_id) {
        fair->quiet_active = false; // a volume does not yield to its own first requests
    }
    if (cg_list_empty(&volume->waiting) && volume_has_room(fair, volume, now_ns)) {
        admit_busy(fair, ticket, now_ns);
        return true;
    }
    if (!cg_list_linked(&volume->node)) {
        cg_list_push_back(&fair->blocked, &volume->node);
    }
    cg_list_push_back(&volume->waiting, &ticket->node);
    fair->delayed++;
    return false;
}

void cg_fair_leave(struct cg_fair *fair, struct cg_fair_ticket *ticket, uint64_t now_ns) {
    struct cg_fair_volume *volume = ticket->volume;
    if (volume == NULL) {
        return;
    }
    struct cg_fair_round *round = round_advance(fair, now_ns);
    if (!ticket->busy) {
        quiet_end(fair, now_ns);
    } else if (ticket->generation == volume->generation) {
        release_admitted(fair, volume, ticket->cost);
        volume->progress_ns = now_ns;
        round_add_answer(fair, round, ticket->cost, now_ns);
    }
    cg_list_remove(&ticket->node);
    ticket->volume = NULL;
    volume_drop_demand(fair, volume, ticket->cost);
}

void cg_fair_read_begin(struct cg_fair *fair, struct cg_fair_read *read, uint64_t volume_id,
                        uint32_t bytes, uint64_t now_ns) {
    assert(read->volume == NULL);
    struct cg_fair_volume *volume = volume_get(fair, volume_id, now_ns);
    if (volume == NULL) {
        return;
    }
    *read =
        (struct cg_fair_read){.volume = volume, .began_ns = now_ns, .cost = bytes + REQUEST_COST};
    volume->reading += read->cost;
    if (is_deep(fair, volume->reading)) {
        volume->deep_reads_until_ns = now_ns + CG_FAIR_BUSY_NS;
    }
    read->quiet = now_ns >= max_u64(volume->busy_until_ns, volume->deep_reads_until_ns) &&
                  cg_list_empty(&volume->waiting);
    if (read->quiet) {
        round_advance(fair, now_ns);
        quiet_begin(fair, volume_id, true, now_ns);
    }
}

void cg_fair_read_end(struct cg_fair *fair, struct cg_fair_read *read, uint64_t now_ns) {
    struct cg_fair_volume *volume = read->volume;
    if (volume == NULL) {
        return;
    }
    if (read->quiet) {
        round_advance(fair, now_ns);
        quiet_end(fair, now_ns);
        uint64_t away_ns = min_u64((now_ns - read->began_ns) * AWAY_READS, AWAY_MAX_NS);
        fair->quiet_until_ns = max_u64(fair->quiet_until_ns, now_ns + away_ns);
    }
    assert(volume->reading >= read->cost);
    volume->reading -= read->cost;
    read->volume = NULL;
    volume_put(fair, volume);
}

struct cg_fair_ticket *cg_fair_next(struct cg_fair *fair, uint64_t now_ns) {
    round_advance(fair, now_ns);
    CG_LIST_FOREACH (node, &fair->blocked) {
        struct cg_fair_volume *volume = CG_CONTAINER_OF(node, struct cg_fair_volume, node);
        assert(!cg_list_empty(&volume->waiting));
        if (!volume_has_room(fair, volume, now_ns)) {
            if (now_ns < volume->progress_ns + CG_FAIR_STUCK_NS) {
                continue;
            }
            release_admitted(fair, volume, volume->admitted);
            fair->draining = min_u64(fair->draining, fair->busy_admitted);
            volume->generation++;
        }
        struct cg_fair_ticket *ticket =
            CG_CONTAINER_OF(cg_list_pop_front(&volume->waiting), struct cg_fair_ticket, node);
        if (cg_list_empty(&volume->waiting)) {
            cg_list_remove(&volume->node);
        }
        admit_busy(fair, ticket, now_ns);
        return ticket;
    }
    return NULL;
}

void cg_fair_withdraw(struct cg_fair *fair,
                      bool (*matches)(struct cg_fair_ticket *ticket, const void *context),
                      const void *context, struct cg_list *out) {
    CG_LIST_FOREACH_SAFE (node, next_volume, &fair->blocked) {
        struct cg_fair_volume *volume = CG_CONTAINER_OF(node, struct cg_fair_volume, node);
        CG_LIST_FOREACH_SAFE (waiting, next_ticket, &volume->waiting) {
            if (matches(CG_CONTAINER_OF(waiting, struct cg_fair_ticket, node), context)) {
                cg_list_remove(waiting);
                cg_list_push_back(out, waiting);
            }
        }
        if (cg_list_empty(&volume->waiting)) {
            cg_list_remove(&volume->node);
        }
    }
}
