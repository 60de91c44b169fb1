// SPDX-License-Identifier: BSD-3-Clause
//
// The client's half of local reads (docs/internals/decisions/0005-local-reads.md): reads a chunk's
// file without a request where that is provably the same. Whatever it refuses with -EAGAIN goes the
// ordinary way.
//
// One cg_local_reader per volume, one cg_local_door per chunkserver that the volume has met.
// cg_local_try may be called from any thread, also several at once; everything else belongs to the
// reactor's thread.
#ifndef CG_VOLUME_LOCAL_READ_H
#define CG_VOLUME_LOCAL_READ_H

#include <stdbool.h>
#include <stdint.h>

#include "base/local_map.h"
#include "base/local_wire.h"
#include "base/reactor.h"

struct cg_local_reader;
struct cg_local_door;
struct local_chunk;

#define CG_LOCAL_NO_GENERATION UINT64_MAX

// `chunk_blocks`: blocks of 4 KiB in a chunk. `chunks_max`: chunk files in use at once; 0: 4096.
// All readers of the process together keep to a quarter of RLIMIT_NOFILE. Returns 0, -EINVAL or
// -ENOMEM.
int cg_local_reader_create(struct cg_reactor *reactor, uint32_t chunk_blocks, unsigned chunks_max,
                           struct cg_local_reader **out);

// Whether blocks that a chunk does not have are zeros, as in most volumes; or refused, as where
// they are a clone's. Zeros at first.
void cg_local_reader_fill_holes(struct cg_local_reader *reader, bool zeros);

// Frees the doors too. Waits for threads inside cg_local_try; none may enter it any more.
void cg_local_reader_destroy(struct cg_local_reader *reader);

// The door of the chunkserver that serves requests at `address` ("ip:port"), knocked at once. That
// nobody opens is no error: then reads go by request. NULL when memory is short.
struct cg_local_door *cg_local_door_get(struct cg_local_reader *reader, const char *address);

// A request to the chunkserver failed or timed out: another process may be in its place. Refuses
// until the door was opened anew. Must be called before another request is sent there.
void cg_local_door_reset(struct cg_local_door *door);

// The map's epoch generation at this moment, or CG_LOCAL_NO_GENERATION: take it before sending a
// request that carries the volume's epoch, and hand it to cg_local_door_accepted when that request
// has succeeded.
uint64_t cg_local_door_generation(const struct cg_local_door *door);
void cg_local_door_accepted(struct cg_local_door *door, uint64_t generation);

// A request has read from this chunk, which the volume knows as its chunk number `key`: asks for
// its file, unless it is there or on its way, or too many are open.
void cg_local_want(struct cg_local_door *door, uint64_t key, uint32_t pool, uint32_t copyset,
                   uint64_t chunk_id);

// The volume's chunk number `key` is about to become another chunk.
void cg_local_forget(struct cg_local_reader *reader, uint64_t key);

// Reads `length` bytes at `offset` of the volume's chunk number `key`; both multiples of 4096.
// Returns 0, or -EAGAIN: send a request. `data` may have been scribbled on then. What is not in the
// page cache is waited for so long; 0: not at all.
int cg_local_try(struct cg_local_reader *reader, uint64_t key, void *data, uint32_t offset,
                 uint32_t length, uint64_t wait_ns);

// The same in two parts, for whoever reads the file himself.
struct cg_local_pending {
    int fd; // `length` bytes are to be read from `position` on
    uint64_t position;
    struct local_chunk *chunk; // NULL: of a cg_local_wish
    const struct cg_local_header *header;
    const struct cg_local_slot *slot;
    uint64_t file_stamp;
    uint64_t version;
    unsigned phase;
    uint32_t offset;
    uint32_t length;
};

// Returns 0, and then cg_local_end has to follow soon; or -EAGAIN: send a request.
int cg_local_begin(struct cg_local_reader *reader, uint64_t key, uint32_t offset, uint32_t length,
                   struct cg_local_pending *out);

// A question to a replica, leader or not, for blocks that the leader will be asked to confirm.
struct cg_local_wish {
    // Called at most once; not if the door is reset. `pending` is NULL after a refusal. Otherwise
    // its descriptor is the callee's, and cg_local_end has to follow soon.
    void (*done)(struct cg_local_wish *wish, struct cg_local_pending *pending);
    struct cg_held held; // valid if cg_local_end returns 0
};

// Whether the chunkserver is on this machine, and admits this process.
bool cg_local_door_is_open(const struct cg_local_door *door);
// Returns false if the question cannot be sent now.
bool cg_local_wish(struct cg_local_door *door, struct cg_local_ask what,
                   struct cg_local_wish *wish);
void cg_local_unwish(struct cg_local_door *door, const struct cg_local_wish *wish);
// Has the chunkserver read blocks that seem damaged, so that it reports and repairs them.
void cg_local_suspect(struct cg_local_door *door, struct cg_local_ask what);

// A part of a read that is contiguous in the file.
struct cg_local_piece {
    uint64_t position;
    uint32_t length;
};

// Stores the read's pieces in order, and returns their number. 0: there are more than `room`, or a
// block is not in the file.
unsigned cg_local_pieces(const struct cg_local_reader *reader,
                         const struct cg_local_pending *pending, struct cg_local_piece *out,
                         unsigned room);

// From this length on, uncached data is read with O_DIRECT (disk_read.c), also from a follower.
// Shorter sequential reads gain more from the kernel's read-ahead.
#define CG_LOCAL_LONG (256U << 10)

// Whether the page cache seems to have the data. A miss makes the kernel read one page only.
bool cg_local_seems_cached(const struct cg_local_pending *pending);

// Whether another volume is a busy writer on the chunk's disk. An uncached read then goes by
// request, because the chunkserver can protect only the reads that it sees.
bool cg_local_contended(const struct cg_local_pending *pending);

// `data` has been read; NULL: it has not. Returns 0 or -EAGAIN, as cg_local_try.
int cg_local_end(struct cg_local_reader *reader, struct cg_local_pending *pending, void *data);

#endif
