// SPDX-License-Identifier: BSD-3-Clause
#include "volume/chunks/map/preload.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "gateway/proto/nameserver2.pb.h"
#include "volume/loop/client.h"

#define FIRST_PAGE 16U // segments; a small page names the witness sooner
#define PAGE       512U
#define PEERS_PAGE 256U               // copysets
#define BYTES_MAX  ((size_t)64 << 20) // a TiB takes 64 KiB, or 320 KiB if its copysets are listed

#define START_NS   (100 * CG_NS_PER_MS) // the first IO's requests to the MDS go first
#define PAUSE_NS   (20 * CG_NS_PER_MS)  // between pages, so that the MDS serves other requests
#define RETRY_NS   CG_NS_PER_S
#define REFUSED_NS (30 * CG_NS_PER_S) // the MDS may be upgraded or repaired
// Replicas move, and only IO to a copyset would otherwise update its addresses.
#define PEERS_AGE_NS (900 * CG_NS_PER_S)

_Static_assert(PEERS_PAGE *CG_MDS_PEERS_MAX <= CG_MDS_SERVERS_TOLD, "a reply has room for them");

static void preload_step(struct cg_timer *timer);

static void preload_after(struct cg_volume *volume, uint64_t delay_ns) {
    struct cg_timer *timer = &volume->preload.timer;
    timer->fire = preload_step;
    if (cg_timer_arm(volume->reactor, timer, cg_reactor_now(volume->reactor) + delay_ns) != 0) {
        cg_log(CG_LOG_ERROR, "%s: out of memory: cannot load the segment map", volume->path);
    }
}

void vol_preload_stop(struct cg_volume *volume) {
    struct vol_preload *preload = &volume->preload;
    cg_timer_disarm(&preload->timer);
    cg_mds_call_cancel(&preload->call);
    cg_mds_call_free(&preload->call);
    cg_mds_listed_free(preload->segments, preload->count);
    free(preload->copyset_ids);
    memset(preload, 0, sizeof(*preload));
}

void vol_preload_restart(struct cg_volume *volume) {
    if (!volume->native) {
        return;
    }
    vol_preload_stop(volume);
    volume->preload.sessions = volume->shared.sessions;
    atomic_store_explicit(&volume->metrics.map_incomplete, 1, memory_order_relaxed);
    preload_after(volume, START_NS);
}

void vol_preload_begin_now(struct cg_volume *volume) {
    if (volume->preload.end == 0 && !volume->preload.warned) {
        vol_timer_expire(volume, &volume->preload.timer);
    }
}

// The MDS keeps segments for a reader only while it has a record of the reader's session.
void vol_preload_check_session(struct cg_volume *volume) {
    if (!volume->exclusive && !volume->closing &&
        volume->preload.sessions != volume->shared.sessions) {
        vol_preload_restart(volume);
    }
}

// ---- Lookup

struct cg_mds_chunk vol_listed_chunk(const struct cg_mds_listed *listed, uint32_t i) {
    return (struct cg_mds_chunk){
        .chunk_id = listed->chunks != NULL ? listed->chunks[i] : listed->first_chunk + i,
        .copyset_id = listed->copysets != NULL
                          ? listed->copysets[i]
                          : (listed->first_copyset - 1 + i) % listed->spread + 1,
    };
}

// The position of the first entry whose index is not below `index`.
static uint32_t preload_find(const struct vol_preload *preload, uint64_t index) {
    uint32_t low = 0;
    uint32_t high = preload->count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (preload->segments[middle].index < index) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

uint64_t vol_preload_holes_end(const struct cg_volume *volume, uint64_t index) {
    const struct vol_preload *preload = &volume->preload;
    if (!volume->exclusive || index >= preload->end) {
        return index;
    }
    uint32_t at = preload_find(preload, index);
    return at < preload->count ? preload->segments[at].index : preload->end;
}

static struct cg_mds_chunk *listed_expand(const struct cg_mds_listed *listed, uint32_t count) {
    struct cg_mds_chunk *chunks = malloc(count * sizeof(*chunks));
    for (uint32_t i = 0; chunks != NULL && i < count; i++) {
        chunks[i] = vol_listed_chunk(listed, i);
    }
    return chunks;
}

bool vol_preload_answer(const struct cg_volume *volume, uint64_t index,
                        struct cg_mds_call *answer) {
    const struct vol_preload *preload = &volume->preload;
    uint32_t first = preload_find(preload, index);
    uint32_t end = preload_find(preload, index + 1);
    bool allocated = first < end && preload->segments[first].snapshot == 0;
    if (index >= preload->end || (!allocated && !volume->exclusive)) {
        return false;
    }
    answer->segment_offset = index * volume->segment_size;
    answer->segment_chunk_size = (uint32_t)volume->layout.chunk_size;
    answer->parents = calloc(end - first + 1, sizeof(*answer->parents));
    if (answer->parents == NULL) {
        return false;
    }
    for (uint32_t at = first; at < end; at++) {
        const struct cg_mds_listed *listed = &preload->segments[at];
        struct cg_mds_chunk *chunks = listed_expand(listed, volume->chunks_per_segment);
        if (chunks == NULL) {
            return false;
        }
        if (at == first && allocated) {
            answer->segment_pool = listed->pool;
            answer->chunks = chunks;
            answer->chunk_count = volume->chunks_per_segment;
        } else {
            answer->parents[answer->parent_count++] = (struct cg_mds_parent){
                .file_id = listed->file_id,
                .snapshot = listed->snapshot,
                .pool = listed->pool,
                .chunks = chunks,
                .chunk_count = volume->chunks_per_segment,
            };
        }
    }
    return true;
}

// ---- Pages

bool vol_page_is_valid(const struct cg_volume *volume, const struct cg_mds_page *page) {
    uint32_t chunks = volume->chunks_per_segment;
    uint32_t previous = page->first;
    for (uint32_t i = 0; i < page->count; i++) {
        const struct cg_mds_listed *listed = &page->segments[i];
        bool placed = listed->copysets != NULL ? listed->copyset_count == chunks
                                               : listed->spread > 0 && listed->first_copyset > 0;
        if (!placed || (listed->chunks != NULL && listed->chunk_count != chunks) ||
            listed->index < previous || listed->index >= page->end) {
            return false;
        }
        previous = listed->index;
    }
    return page->end <= VOL_SEGMENTS_MAX && (page->end > page->first || page->last);
}

static size_t page_bytes(const struct cg_mds_page *page) {
    size_t bytes = page->count * sizeof(page->segments[0]);
    for (uint32_t i = 0; i < page->count; i++) {
        bytes += page->segments[i].copyset_count * sizeof(uint32_t) +
                 page->segments[i].chunk_count * sizeof(uint64_t);
    }
    return bytes;
}

// Creates the page's copysets, so that their addresses are asked for next.
static int page_add_copysets(struct cg_volume *volume, const struct cg_mds_page *page) {
    for (uint32_t i = 0; i < page->count; i++) {
        const struct cg_mds_listed *listed = &page->segments[i];
        for (uint32_t k = 0; k < volume->chunks_per_segment; k++) {
            if (vol_copyset_get(volume, listed->pool, vol_listed_chunk(listed, k).copyset_id) ==
                NULL) {
                return -ENOMEM;
            }
        }
    }
    if (page->witness_copyset != 0 && volume->witness.copyset == NULL) {
        volume->witness.copyset =
            vol_copyset_get(volume, page->witness_pool, page->witness_copyset);
    }
    return 0;
}

// Moves the page's segments into the map. 0, -EPROTO, -EFBIG or -ENOMEM.
static int page_take(struct cg_volume *volume, struct cg_mds_page *page) {
    struct vol_preload *preload = &volume->preload;
    assert(page->first == preload->end);
    if (!vol_page_is_valid(volume, page)) {
        return -EPROTO;
    }
    size_t bytes = page_bytes(page);
    if (bytes > BYTES_MAX - preload->bytes) {
        return -EFBIG;
    }
    if (page_add_copysets(volume, page) != 0) {
        return -ENOMEM;
    }
    if (page->count > 0) {
        struct cg_mds_listed *grown =
            realloc(preload->segments, (preload->count + page->count) * sizeof(*grown));
        if (grown == NULL) {
            return -ENOMEM;
        }
        memcpy(grown + preload->count, page->segments, page->count * sizeof(*grown));
        preload->segments = grown;
        preload->count += page->count;
        preload->bytes += bytes;
        page->count = 0; // their arrays belong to the map now
    }
    // If the volume grows, only its writer allocates the new part.
    preload->end = page->last ? VOL_SEGMENTS_MAX : page->end;
    return 0;
}

static void preload_failed(struct cg_volume *volume, int result, const char *reason) {
    if (result != -ETIMEDOUT && !volume->preload.warned) {
        volume->preload.warned = true;
        cg_log(result == -ENOTSUP ? CG_LOG_INFO : CG_LOG_WARNING,
               "%s: cannot load the segment map, so more IO depends on the metadata server: %s",
               volume->path, reason[0] != '\0' ? reason : strerror(-result));
    }
    preload_after(volume, result == -ETIMEDOUT ? RETRY_NS : REFUSED_NS);
}

static void preload_on_page(struct cg_mds_call *call, int result) {
    struct cg_volume *volume = CG_CONTAINER_OF(call, struct cg_volume, preload.call);
    if (result == 0 && call->status == curve_mds_StatusCode_kEpochTooOld) {
        vol_session_refresh_now(volume); // fences the volume
        preload_after(volume, RETRY_NS);
        return;
    }
    result = result != 0 ? result : cg_mds_status_errno(call->status);
    result = result != 0 ? result : page_take(volume, &call->page);
    cg_mds_call_free(call);
    if (result == -EFBIG) {
        volume->preload.full = true;
        cg_log(CG_LOG_WARNING,
               "%s: the segment map exceeds %zu MiB: the first IO to a segment from number %u on "
               "needs the metadata server",
               volume->path, BYTES_MAX >> 20, volume->preload.end);
    } else if (result != 0) {
        preload_failed(volume, result, call->last_text);
        return;
    }
    preload_after(volume, 0);
}

static void preload_call(struct cg_volume *volume, enum cg_mds_op op,
                         void (*done)(struct cg_mds_call *call, int result)) {
    struct cg_mds_call *call = &volume->preload.call;
    call->mds = &volume->client->mds;
    call->op = op;
    call->path = volume->path;
    call->opened_id = volume->opened_id;
    call->epoch = volume->exclusive ? volume->epoch : 0;
    call->deadline_ns = cg_reactor_now(volume->reactor) + CG_MDS_PATIENCE_NS;
    call->done = done;
    cg_mds_call_start(call);
}

// ---- The addresses of copysets

static void preload_on_peers(struct cg_mds_call *call, int result) {
    struct cg_volume *volume = CG_CONTAINER_OF(call, struct cg_volume, preload.call);
    if (result == 0) {
        result = call->status != 0 ? -EIO
                                   : vol_copyset_take_peers(volume, call->pool, call->servers,
                                                            call->server_count);
    }
    cg_mds_call_free(call);
    if (result != 0) {
        preload_failed(volume, result, call->last_text);
        return;
    }
    for (uint32_t i = 0; i < call->copyset_count; i++) {
        vol_copyset_get(volume, call->pool, call->copysets[i])->preloaded_ns = call->sent_ns;
    }
    preload_after(volume, 0);
}

// Lists copysets of one pool whose addresses are due in the call. False if there are none.
static bool preload_choose_copysets(struct cg_volume *volume) {
    struct cg_mds_call *call = &volume->preload.call;
    uint64_t now = cg_reactor_now(volume->reactor);
    call->copysets = volume->preload.copyset_ids;
    call->copyset_count = 0;
    for (unsigned i = 0; i < VOL_COPYSET_BUCKETS; i++) {
        CG_LIST_FOREACH (node, &volume->copysets[i]) {
            const struct vol_copyset *copyset = CG_CONTAINER_OF(node, struct vol_copyset, node);
            bool due = copyset->preloaded_ns == 0 || now - copyset->preloaded_ns >= PEERS_AGE_NS;
            if (due && call->copyset_count < PEERS_PAGE &&
                (call->copyset_count == 0 || copyset->pool == call->pool)) {
                call->pool = copyset->pool;
                volume->preload.copyset_ids[call->copyset_count++] = copyset->id;
            }
        }
    }
    return call->copyset_count > 0;
}

static void preload_step(struct cg_timer *timer) {
    struct cg_volume *volume = CG_CONTAINER_OF(timer, struct cg_volume, preload.timer);
    struct vol_preload *preload = &volume->preload;
    if (volume->fenced != 0 || volume->closing) {
        return;
    }
    if (preload->copyset_ids == NULL) {
        preload->copyset_ids = malloc(PEERS_PAGE * sizeof(*preload->copyset_ids));
    }
    if (preload->copyset_ids == NULL) {
        preload_failed(volume, -ENOMEM, "");
    } else if (preload_choose_copysets(volume)) {
        preload_call(volume, CG_MDS_PEERS, preload_on_peers);
    } else if (preload->end == VOL_SEGMENTS_MAX || preload->full) {
        atomic_store_explicit(&volume->metrics.map_incomplete, preload->full, memory_order_relaxed);
        preload_after(volume, vol_scatter(volume, PEERS_AGE_NS));
    } else if (preload->end > 0 && !preload->rested) {
        preload->rested = true;
        preload_after(volume, PAUSE_NS);
    } else {
        preload->rested = false;
        preload->call.page.first = preload->end;
        preload->call.page.limit = preload->end == 0 ? FIRST_PAGE : PAGE;
        preload_call(volume, CG_MDS_MAP, preload_on_page);
    }
}
