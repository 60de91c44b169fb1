// SPDX-License-Identifier: BSD-3-Clause
//
// What a copyset's log entries say. An entry is decided before it is logged (whole blocks,
// comparison done, sn checked), so that applying it depends on nothing but the entry, the epochs
// and the clients' windows, and applying it again to a chunk that is already further does no harm.
#ifndef CG_CHUNKSERVER_OPS_CHUNK_OP_H
#define CG_CHUNKSERVER_OPS_CHUNK_OP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define CG_CHUNK_OP_SIZE     72U
#define CG_CHUNK_OP_SIZE_MAX 1024U
#define CG_SNAPSHOTS_MAX     200U // of a volume

enum cg_entry_type {
    CG_ENTRY_WRITE = 1,  // the payload goes to [offset, offset + length)
    CG_ENTRY_ZERO = 2,   // [offset, offset + length) reads as zeros; the payload holds edge blocks
    CG_ENTRY_DELETE = 3, // the chunk is gone
    CG_ENTRY_EPOCH = 4,  // file_id's epoch is at least `epoch`
    CG_ENTRY_PRUNE = 5,  // the chunk forgets what none of `snapshots` needs
};

enum {
    CG_ENTRY_KEEP = 1U << 0,       // ZERO: the blocks stay allocated
    CG_ENTRY_HEAD = 1U << 1,       // ZERO: the payload begins with the block before `offset`
    CG_ENTRY_TAIL = 1U << 2,       // ZERO: the payload ends with the block after the range
    CG_ENTRY_HAS_EPOCH = 1U << 3,  // `epoch` is to be checked against the replicated record
    CG_ENTRY_HAS_CLIENT = 1U << 4, // client_id, sequence and settled_below mean something
    CG_ENTRY_SNAPSHOTS = 1U << 5,  // `snapshots` are not empty
    CG_ENTRY_SPARSE = 1U << 6,     // ZERO with KEEP: they are zeros of which the disk has nothing
};

struct cg_chunk_op {
    enum cg_entry_type type;
    uint32_t flags;
    uint64_t chunk_id;
    uint64_t file_id;
    uint64_t place; // the chunk's in its volume (chunks/format.h)
    uint64_t epoch;
    uint64_t sn;
    uint64_t client_id;
    uint64_t sequence;
    uint64_t settled_below;
    uint32_t offset; // bytes, multiples of the block size
    uint32_t length;
    // The volume's newest one that is not deleted, below `sn`; 0: there is none.
    uint64_t snapshot;
    // PRUNE: all of them, ascending, as u32 of how much each is below `sn`, little-endian. Decoded:
    // they stand in the record.
    const uint8_t *snapshots;
    uint32_t snapshot_count;
};

// Writes all but the type, and returns how many bytes, at most CG_CHUNK_OP_SIZE_MAX. `chunk_size`:
// bytes, divides the place's offset.
size_t cg_chunk_op_encode(const struct cg_chunk_op *op, uint32_t chunk_size, uint8_t *out);

// Reads and checks an entry of a log record: known type, range inside a chunk of `chunk_size`
// bytes, and payload_length as the type and the flags demand. Returns 0 or -EBADMSG.
int cg_chunk_op_decode(uint32_t type, const uint8_t *meta, size_t meta_length,
                       uint32_t payload_length, uint32_t chunk_size, struct cg_chunk_op *out);

// The numbers of `count` snapshots, from the form in which a PRUNE has them.
void cg_chunk_op_snapshots(uint64_t sn, const uint8_t *snapshots, uint32_t count, uint64_t *out);

// The blocks that an entry about a chunk may change; all of them for DELETE and PRUNE.
void cg_chunk_op_blocks(const struct cg_chunk_op *op, uint32_t chunk_size, uint32_t *first,
                        uint32_t *count);

// The bytes of payload that an entry carries.
uint32_t cg_chunk_op_payload_length(const struct cg_chunk_op *op);

#endif
