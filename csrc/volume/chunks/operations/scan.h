// SPDX-License-Identifier: BSD-3-Clause
//
// Block status and changes of a range on Copygate's chunkservers
// (docs/internals/decisions/0095-bulk-scans.md).
//
// A scan passes over the range in windows of whole rows of chunks. Without stripes, a row is one
// chunk. scan_plan.c lists the chunks of a window, scan_ask.c asks their copysets concurrently, and
// scan.c turns the answers into extents, in order. The first window is one row. Windows then grow,
// as far as the caller's array is expected to have room for their extents.
#ifndef CG_VOLUME_CHUNKS_SCAN_H
#define CG_VOLUME_CHUNKS_SCAN_H

#include "base/blockmap.h"
#include "volume/chunks/requests/requests.h"

// vol_engine.submit for VOL_BLOCK_STATUS.
bool vol_scan_submit(struct vol_transfer *transfer);

// ---- For the files of the scan

// A chunk of the window. A chunk that is not listed lies in a hole, or outside of the range.
struct vol_scan_chunk {
    uint64_t index;
    // The blocks that the volume has or has changed, and those that its parents have. Each is NULL
    // for none, vol_scan.all, or allocated.
    uint8_t *own;
    uint8_t *inherited;
    uint32_t unanswered; // queries
    int error;
    bool unallocated; // only parents have its segment
};

// A question about the volume's own chunk, or about a parent's.
struct vol_scan_query {
    struct vol_copyset *copyset;
    uint64_t chunk_id;
    uint64_t file_id;  // of the parent
    uint64_t snapshot; // of the parent; 0: the chunk is the volume's own
    uint32_t chunk;    // position in vol_scan.chunks
};

struct vol_scan {
    struct vol_transfer *transfer;
    void (*done)(struct vol_transfer *transfer); // the transfer's own
    vol_request_done *request_done;              // of each request
    uint64_t row;                                // chunks
    uint64_t end;                                // the chunk after the range's last row
    uint64_t queries_done;                       // in earlier windows
    bool inherits;                               // parents are asked too
    bool running;                                // inside vol_scan_submit

    // The window.
    uint64_t first;   // chunk
    uint64_t planned; // the chunks below this one are listed
    uint32_t limit;   // it ends with the row that reaches this number of queries
    bool closed;      // it is planned completely
    struct vol_scan_chunk *chunks;
    uint32_t chunk_count;
    uint32_t chunk_capacity;
    uint32_t reported; // of `chunks`
    struct vol_scan_query *queries;
    uint32_t query_count;
    uint32_t query_capacity;

    // scan_plan.c: a page of the segment map that was requested after the scan began.
    struct cg_mds_call map;
    struct vol_segment *awaited; // the transfer waits there for the page
    uint32_t map_end;            // the page has the segments below this index
    uint32_t map_at;             // its first entry that is still needed
    bool map_refused;

    // scan_ask.c
    struct vol_scan_group *groups;
    struct cg_list ready; // groups that have a request to send
    struct cg_list asks;  // in progress
    uint32_t ask_count;
    struct vol_segment *segment; // of all requests; its index is 0

    uint8_t all[CG_BLOCKMAP_BYTES];
};

// Lists the rest of the window. False: the transfer waits, or has failed.
bool vol_scan_plan(struct vol_scan *scan);
void vol_scan_forget_map(struct vol_scan *scan);

// Groups the queries of a window that is planned. 0 or -ENOMEM.
int vol_scan_group(struct vol_scan *scan);
// Sends the next request. False: none can be sent now, or the transfer has failed.
bool vol_scan_send(struct vol_scan *scan);
// Stores the result of a request in the window's chunks.
void vol_scan_take(struct vol_scan *scan, const struct vol_request *request, int result);
// The answers that are outstanding are not needed: their requests make no further attempt.
void vol_scan_abandon(struct vol_scan *scan);

#endif
