// SPDX-License-Identifier: BSD-3-Clause
//
// Decides which chunks get a shadow, and when it is swapped or detached.
#include "base/clock.h"
#include "chunkserver/chunks/state.h"
#include "chunkserver/log/defect.h"

#define POLL_NS     (5 * CG_NS_PER_MS)
#define IDLE_NS     (300 * CG_NS_PER_MS) // without a write: the stream has left the chunk
#define ATTACHED_NS (10 * CG_NS_PER_S)   // at most, because checkpoints wait

// Parts of a chunk. A stream is recognized when it is longer than the first, if it is still within
// the second. Concurrent writes may be out of order by the third.
#define STREAM_PART  16U
#define START_PART   4U
#define REORDER_PART 4U

static uint32_t blocks_of(const struct cg_chunk *chunk) {
    return chunk->copyset->store->format.chunk_size / CG_BLOCK_SIZE;
}

// ---- Ending

// `now`: the shadow cannot wait for more payloads.
static void settle(struct cg_shadow *shadow, bool now) {
    struct cg_chunk *chunk = shadow->chunk;
    uint32_t enough = now ? blocks_of(chunk) / 2 + 1 : blocks_of(chunk);
    if (shadow->state == CG_SHADOW_SWAPPING) {
        return;
    }
    if (shadow->applied >= enough && cg_shadow_swap(shadow)) {
        chunk->copyset->store->shadows->streaming = true;
    } else if (now) {
        chunk->copyset->store->shadows->streaming = false;
        cg_shadow_detach(chunk);
    }
}

static void poll(struct cg_timer *timer) {
    struct cg_shadows *pool = CG_CONTAINER_OF(timer, struct cg_shadows, poll);
    uint64_t now = cg_reactor_now(pool->store->reactor);
    bool armed = cg_timer_arm(pool->store->reactor, timer, now + POLL_NS) == 0;
    bool attached = false;
    CG_LIST_FOREACH (node, &pool->all) {
        struct cg_shadow *shadow = CG_CONTAINER_OF(node, struct cg_shadow, node);
        if (shadow->chunk != NULL) {
            bool idle = now - shadow->active_ns >= IDLE_NS && !shadow->chunk->flushing;
            settle(shadow, idle || now - shadow->attached_ns >= ATTACHED_NS || !armed);
            attached = true;
        }
    }
    if (!attached) {
        cg_timer_disarm(timer);
    }
}

bool cg_shadow_delays_flush(struct cg_chunk *chunk, bool hurried) {
    if (chunk->shadow != NULL) {
        settle(chunk->shadow, hurried);
    }
    return chunk->shadow != NULL;
}

// ---- Writing

// Random writes would only add a copy. While streams succeed, the first write of a chunk suffices.
static bool begins_stream(const struct cg_chunk *chunk, uint32_t first) {
    uint32_t blocks = blocks_of(chunk);
    if (chunk->copyset->store->shadows->streaming && first <= blocks / STREAM_PART) {
        return true;
    }
    return chunk->stream_blocks > blocks / STREAM_PART && first <= blocks / START_PART;
}

static void attach(struct cg_chunk *chunk) {
    struct cg_store *store = chunk->copyset->store;
    struct cg_shadows *pool = store->shadows;
    uint64_t now = cg_reactor_now(store->reactor);
    pool->poll.fire = poll;
    if (!cg_timer_armed(&pool->poll) &&
        cg_timer_arm(store->reactor, &pool->poll, now + POLL_NS) != 0) {
        return;
    }
    struct cg_shadow *shadow = cg_shadow_take(pool);
    if (shadow != NULL) {
        chunk->shadow = shadow;
        shadow->chunk = chunk;
        shadow->group = chunk->copyset->group;
        shadow->member = chunk->copyset->member.self;
        shadow->attached_ns = now;
    }
}

struct cg_shadow *cg_shadow_for_write(struct cg_chunk *chunk, uint64_t index, uint32_t first,
                                      uint32_t count) {
    uint32_t end = chunk->stream_end;
    uint32_t distance = first > end ? first - end : end - first;
    if (chunk->shadow != NULL && distance > blocks_of(chunk) / REORDER_PART) {
        return NULL;
    }
    chunk->stream_blocks = (distance == 0 ? chunk->stream_blocks : 0) + count;
    chunk->stream_end = first + count;
    if (first + 1 == end) {
        return NULL; // a misaligned stream: the next write would make the log recall this one
    }
    if (chunk->shadow == NULL && begins_stream(chunk, first) && cg_shadow_fits(chunk)) {
        attach(chunk);
    }
    struct cg_shadow *shadow = chunk->shadow;
    if (shadow == NULL || shadow->state != CG_SHADOW_USED ||
        (cg_blockmap_any(shadow->taken, first, count) && !CG_DEFECT(SHADOW_OVERWRITTEN))) {
        return NULL;
    }
    cg_blockmap_set(shadow->taken, first, count);
    shadow->last_index = index > shadow->last_index ? index : shadow->last_index;
    shadow->written += count;
    shadow->active_ns = cg_reactor_now(chunk->copyset->store->reactor);
    return shadow;
}

bool cg_shadow_apply(struct cg_chunk *chunk, uint32_t cell, uint32_t count, uint64_t location) {
    struct cg_shadow *shadow = chunk->shadow;
    if (shadow == NULL || shadow->number != cg_location_shadow(location) ||
        !cg_shadow_is_plain(chunk) || cg_block_index_reserve(&chunk->backlog, cell, count) != 0) {
        return false;
    }
    cg_backlog_add(chunk, cell, count, CG_BACKLOG_SHADOW | location);
    shadow->applied += count;
    shadow->active_ns = cg_reactor_now(chunk->copyset->store->reactor);
    return true;
}
