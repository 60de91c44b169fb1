// SPDX-License-Identifier: BSD-3-Clause
//
// Lists the chunks of a scan's window. Where the volume's own map does not know a segment, a long
// scan loads a page of the map for itself. The page is newer than the scan, so even a reader can
// rely on its holes.
#include <errno.h>
#include <stdlib.h>

#include "volume/chunks/map/preload.h"
#include "volume/chunks/operations/parents.h"
#include "volume/chunks/operations/scan.h"
#include "volume/loop/client.h"

#define PAGED_MIN  4U  // segments that are left of the range; fewer are asked for one by one
#define PAGE_FIRST 32U // segments; the scan may end early
#define PAGE       512U

// Makes room for one more element. NULL: out of memory, and `array` is unchanged.
static void *with_room(void *array, uint32_t count, uint32_t *capacity, size_t size) {
    if (count < *capacity) {
        return array;
    }
    void *grown = realloc(array, (2 * (size_t)count + 1) * size);
    if (grown != NULL) {
        *capacity = 2 * count + 1;
    }
    return grown;
}

// Adds a query about the chunk `scan->planned`. 0 or -ENOMEM.
static int add_query(struct vol_scan *scan, struct vol_scan_query query) {
    if (scan->chunk_count == 0 || scan->chunks[scan->chunk_count - 1].index != scan->planned) {
        struct vol_scan_chunk *chunks =
            with_room(scan->chunks, scan->chunk_count, &scan->chunk_capacity, sizeof(*chunks));
        if (chunks == NULL) {
            return -ENOMEM;
        }
        scan->chunks = chunks;
        chunks[scan->chunk_count++] =
            (struct vol_scan_chunk){.index = scan->planned, .unallocated = true};
    }
    struct vol_scan_query *queries =
        with_room(scan->queries, scan->query_count, &scan->query_capacity, sizeof(*queries));
    if (queries == NULL) {
        return -ENOMEM;
    }
    scan->queries = queries;
    query.chunk = scan->chunk_count - 1;
    queries[scan->query_count++] = query;
    scan->chunks[query.chunk].unanswered++;
    scan->chunks[query.chunk].unallocated &= query.snapshot != 0;
    return 0;
}

static void skip_to_segment(struct vol_scan *scan, uint64_t index) {
    uint64_t chunk = index * scan->transfer->volume->chunks_per_segment;
    scan->planned = chunk < scan->end ? chunk : scan->end;
}

// ---- From the volume's map

// `segment` may be NULL unless it is allocated.
static int plan_known(struct vol_scan *scan, const struct vol_segment *segment, bool allocated) {
    uint32_t per_segment = scan->transfer->volume->chunks_per_segment;
    uint32_t at = (uint32_t)(scan->planned % per_segment);
    bool inherits = scan->inherits && segment != NULL && vol_inherits(segment);
    if (!allocated && !inherits) {
        skip_to_segment(scan, vol_segment_holes_end(scan->transfer, scan->planned / per_segment));
        return 0;
    }
    int error = 0;
    if (allocated) {
        error = add_query(scan, (struct vol_scan_query){.copyset = segment->chunks[at].copyset,
                                                        .chunk_id = segment->chunks[at].id});
    }
    for (uint32_t i = 0; inherits && error == 0 && i < segment->parents->count; i++) {
        const struct vol_parent *parent = &segment->parents->parent[i];
        error = add_query(scan, (struct vol_scan_query){.copyset = parent->chunks[at].copyset,
                                                        .chunk_id = parent->chunks[at].id,
                                                        .file_id = parent->file_id,
                                                        .snapshot = parent->snapshot});
    }
    scan->planned++;
    return error;
}

// ---- From a page

static int plan_listed(struct vol_scan *scan, uint64_t index) {
    struct cg_volume *volume = scan->transfer->volume;
    const struct cg_mds_page *page = &scan->map.page;
    while (scan->map_at < page->count &&
           (page->segments[scan->map_at].index < index ||
            (page->segments[scan->map_at].snapshot != 0 && !scan->inherits))) {
        scan->map_at++;
    }
    uint64_t next = scan->map_at < page->count ? page->segments[scan->map_at].index : scan->map_end;
    if (next > index) {
        skip_to_segment(scan, next);
        return 0;
    }
    int error = 0;
    for (uint32_t i = scan->map_at; i < page->count && error == 0; i++) {
        const struct cg_mds_listed *listed = &page->segments[i];
        if (listed->index != index) {
            break;
        }
        if (listed->snapshot != 0 && !scan->inherits) {
            continue;
        }
        struct cg_mds_chunk chunk =
            vol_listed_chunk(listed, (uint32_t)(scan->planned % volume->chunks_per_segment));
        struct vol_scan_query query = {
            .copyset = vol_copyset_get(volume, listed->pool, chunk.copyset_id),
            .chunk_id = chunk.chunk_id,
            .file_id = listed->file_id,
            .snapshot = listed->snapshot,
        };
        error = query.copyset != NULL ? add_query(scan, query) : -ENOMEM;
    }
    scan->planned++;
    return error;
}

void vol_scan_forget_map(struct vol_scan *scan) {
    cg_mds_call_cancel(&scan->map);
    cg_mds_call_free(&scan->map);
    scan->map_end = 0;
    scan->map_at = 0;
}

static void map_on_page(struct cg_mds_call *call, int result) {
    struct vol_scan *scan = CG_CONTAINER_OF(call, struct vol_scan, map);
    struct vol_transfer *transfer = scan->transfer;
    if (result == 0 && call->status == 0 && vol_page_is_valid(transfer->volume, &call->page)) {
        scan->map_end = call->page.last ? VOL_SEGMENTS_MAX : call->page.end;
    } else {
        // An earlier MDS lacks the call. Any other error recurs when a segment is asked for.
        scan->map_refused = true;
    }
    if (transfer->waiting) {
        vol_transfer_advance(transfer);
    }
}

static void map_ask(struct vol_scan *scan, uint64_t index, uint64_t wanted) {
    struct cg_volume *volume = scan->transfer->volume;
    uint64_t most = scan->map_end == 0 ? PAGE_FIRST : PAGE;
    vol_scan_forget_map(scan);
    struct cg_mds_call *call = &scan->map;
    call->mds = &volume->client->mds;
    call->op = CG_MDS_MAP;
    call->path = volume->path;
    call->opened_id = volume->opened_id;
    call->page.first = (uint32_t)index;
    call->page.limit = (uint32_t)(wanted < most ? wanted : most);
    call->deadline_ns = scan->transfer->deadline_ns;
    call->done = map_on_page;
    cg_mds_call_start(call);
}

// ---- The window

// A short range may leave out some columns of a row of stripes.
static bool is_in_range(const struct vol_scan *scan, uint64_t chunk) {
    const struct vol_transfer *transfer = scan->transfer;
    const struct cg_layout *layout = &transfer->volume->layout;
    if (scan->row == 1) {
        return true;
    }
    uint64_t start = chunk / scan->row * scan->row * layout->chunk_size;
    uint64_t end = start + scan->row * layout->chunk_size;
    uint64_t range_end = transfer->offset + transfer->length;
    uint64_t first = (start > transfer->offset ? start : transfer->offset) / layout->stripe_unit;
    uint64_t last = ((end < range_end ? end : range_end) - 1) / layout->stripe_unit;
    return (chunk + scan->row - first % scan->row) % scan->row <= last - first;
}

static bool window_may_end(const struct vol_scan *scan) {
    return scan->planned > scan->first && scan->planned % scan->row == 0;
}

static void await_segment(struct vol_scan *scan, struct vol_segment *segment) {
    struct vol_transfer *transfer = scan->transfer;
    uint64_t left = (scan->end - 1) / transfer->volume->chunks_per_segment + 1 - segment->index;
    if (left >= PAGED_MIN && !scan->map_refused && segment->call == NULL) {
        map_ask(scan, segment->index, left);
        scan->awaited = segment;
        vol_transfer_wait(transfer, &segment->waiters, false);
    } else if (vol_segment_find(transfer, scan->planned, &segment) == VOL_FOUND_ERROR) {
        transfer->error = -ENOMEM;
    }
}

bool vol_scan_plan(struct vol_scan *scan) {
    struct vol_transfer *transfer = scan->transfer;
    if (scan->map.active) {
        vol_transfer_wait(transfer, &scan->awaited->waiters, false);
        return false;
    }
    while (transfer->error == 0 && scan->planned < scan->end &&
           !(scan->query_count >= scan->limit && window_may_end(scan))) {
        uint64_t index = scan->planned / transfer->volume->chunks_per_segment;
        if (!is_in_range(scan, scan->planned)) {
            scan->planned++;
            continue;
        }
        if (index < scan->map_end) {
            transfer->error = plan_listed(scan, index);
            continue;
        }
        struct vol_segment *segment = NULL;
        enum vol_found found = vol_segment_look_up(transfer, index, &segment);
        if (found == VOL_FOUND_ERROR) {
            transfer->error = -ENOMEM;
        } else if (found != VOL_FOUND_WAIT) {
            transfer->error = plan_known(scan, segment, found == VOL_FOUND_CHUNK);
        } else if (window_may_end(scan)) {
            break; // it may fill the caller's array, and then the MDS is not needed
        } else {
            await_segment(scan, segment);
            return false;
        }
    }
    return transfer->error == 0;
}
