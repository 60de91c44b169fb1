// SPDX-License-Identifier: BSD-3-Clause
//
// Reads ahead of a stream of direct reads, for which the kernel does not (decision 117).
//
// A buffer stands in for one read of the chunk's file, and for nothing else: the request that takes
// it has passed every check, and verifies the data. The buffer is valid while the chunk's shared
// slot has the same even version and the same file stamp (base/local_map.h). Whatever changes a
// chunk's content, moves its blocks or evicts it already changes these for local readers. A buffer
// therefore holds no reference to its chunk, and delays nothing that waits for the chunk.
#ifndef CG_CHUNKSERVER_CHUNKS_READ_AHEAD_H
#define CG_CHUNKSERVER_CHUNKS_READ_AHEAD_H

#include "base/clock.h"
#include "chunkserver/chunks/file_read.h"

#define CG_AHEAD_REQUESTS     2U  // of a stream
#define CG_AHEAD_BUFFERS      32U // of a store
#define CG_AHEAD_PART_OF_POOL 8U  // together they take at most an eighth of the requests' memory
#define CG_AHEAD_KEPT_NS      (250 * CG_NS_PER_MS)
// In the long run, one buffer may stay unused for so many sequential reads.
#define CG_AHEAD_READS_PER_WASTE 8U

struct cg_ahead_buffer {
    struct cg_buffer *buffer;     // NULL: this entry is free
    struct cg_file_read *pending; // NULL: the data has arrived
    struct cg_store *store;
    struct cg_block_range range; // its chunk may have been evicted, and be another one by now
    uint64_t version;
    uint64_t file_stamp;
    uint64_t expires_ns; // once it has arrived
};

struct cg_read_ahead {
    struct cg_ahead_buffer buffers[CG_AHEAD_BUFFERS];
    size_t bytes;
    uint32_t debt; // in sequential reads, for the buffers that have not been taken
};

// Reads the requests that would follow `range` in its chunk, as far as the limits allow. `handle`
// is the direct one of `file`. `sequential`: the range continues a stream, and not only may begin
// one.
void cg_read_ahead(const struct cg_block_range *range, bool sequential, struct cg_chunk_file *file,
                   int handle);

// Returns the buffer that was read ahead for exactly this range, with its reference, or NULL. If
// the disk is still filling it, the caller must redirect `*pending`, which is otherwise NULL.
struct cg_buffer *cg_read_ahead_take(const struct cg_block_range *range,
                                     struct cg_file_read **pending);

// Frees the buffers that have expired at `now_ns`. Call it periodically, and with UINT64_MAX when
// the store is closed.
void cg_read_ahead_expire(struct cg_store *store, uint64_t now_ns);

#endif
