// SPDX-License-Identifier: BSD-3-Clause
//
// The metadata of a chunk file: two slots, written in turn at checkpoints, so that a torn write
// leaves the other one. Pure functions. docs/internals/formats.md describes the bytes.
#ifndef CG_CHUNKSERVER_CHUNKS_FORMAT_H
#define CG_CHUNKSERVER_CHUNKS_FORMAT_H

#include <stdbool.h>
#include <stdint.h>

#include "base/blockmap.h"
#include "base/local_map.h"
#include "chunkserver/chunks/versions.h"
#include "chunkserver/copyset/chunk_table.h"
#include "chunkserver/copyset/folder.h"

#define CG_CHUNK_SLOT_SIZE   20480U // header and bitmap 4 KiB, CRCs 16 KiB
#define CG_CHUNK_SLOT_STORED 24576U // with the parity block that follows it
#define CG_CHUNK_SLOT_ROOM   28672U // with the region map that may follow the parity
#define CG_CHUNK_SLOT_STRIDE 32768U
#define CG_CHUNK_SLOTS_SIZE (CG_CHUNK_SLOT_STRIDE + CG_CHUNK_SLOT_ROOM) // from A's begin to B's end
#define CG_CHUNK_DATA_OFFSET 65536U

// A chunk's place in its volume: the byte offset at which the chunk begins there, plus 1. 0: not
// known, because no request has told (CurveBS's clients do not), or the chunk is of a version that
// did not ask.
static inline uint64_t cg_place_of_offset(uint64_t volume_offset) {
    return volume_offset + 1;
}

// A chunk file has every entry up to this position in its copyset's log, so a replay skips them.
// If the log has lost entries, a later term may use their indexes again.
struct cg_chunk_complete {
    uint64_t index, term;
};

struct cg_chunk_header {
    uint64_t sequence; // of the slot: the higher one is the newer
    uint64_t group;    // pool << 32 | copyset
    uint64_t chunk_id;
    uint64_t file_id; // the volume's; 0 if no request has told
    uint64_t place;   // in that volume, see above
    uint64_t sn;      // the volume's sequence number at the last write
    uint64_t applied_index;
    struct cg_chunk_complete complete;
    uint32_t chunk_size;
    uint32_t table_length; // bytes; 0: there were never snapshots
    uint32_t table_crc;
    unsigned table_place; // 0 or 1, or CG_TABLE_IN_SLOT
};

// A table that only says where the blocks are (cg_versions_are_places) is in the slot itself.
#define CG_TABLE_IN_SLOT 2U

// Behind the data there is room of the same size for each of two tables of versions, which are used
// in turn, and then come the other regions (versions.h). A table never needs more than that.
static inline uint64_t cg_table_offset(uint32_t chunk_size, unsigned place) {
    return CG_CHUNK_DATA_OFFSET + (uint64_t)(1 + place) * chunk_size;
}
_Static_assert(CG_REGIONS_MAX *CG_VERSION_RECORD_SIZE <= CG_BLOCK_SIZE, "the tables fit");

// Where a block of a region begins in the file. `chunk_size`: bytes.
static inline uint64_t cg_region_offset(uint32_t chunk_size, uint8_t region, uint32_t block) {
    return CG_CHUNK_DATA_OFFSET + cg_local_region_shift(chunk_size, region) +
           (uint64_t)block * CG_BLOCK_SIZE;
}

// Writes a slot: CG_CHUNK_SLOT_SIZE bytes. `allocated` has CG_BLOCKMAP_BYTES bytes, `crcs` has
// CG_BLOCKMAP_BLOCKS values; those of blocks that are not allocated are ignored.
void cg_chunk_slot_encode(const struct cg_chunk_header *header, const uint8_t *allocated,
                          const uint32_t *crcs, uint8_t *out);

// Completes an encoded slot in a buffer of CG_CHUNK_SLOT_ROOM bytes. Adds the parity, and either
// the table or, if that is stored elsewhere, the region map.
void cg_chunk_slot_finish(uint8_t *slot, const struct cg_versions *versions);
uint32_t cg_chunk_slot_length(const uint8_t *slot); // of a completed slot
// The region of each block's present version, for a valid slot. NULL: missing or damaged.
const uint8_t *cg_chunk_slot_regions(const uint8_t *slot);
bool cg_chunk_slot_has_parity(const uint8_t *slot);  // earlier versions wrote none
bool cg_chunk_slot_had_regions(const uint8_t *slot); // a valid slot was written with a region map
// Whether a valid slot has intact parity and, if it needs one, an intact region map.
bool cg_chunk_slot_is_protected(const uint8_t *slot);
// Restores one damaged block of a bad slot from its parity. False: the slot is unchanged.
bool cg_chunk_slot_restore(uint8_t *slot);
// Where the table is in a slot.
const uint8_t *cg_chunk_slot_table(const uint8_t *slot);

enum cg_chunk_slot_state {
    CG_CHUNK_SLOT_EMPTY, // never written: zeros
    CG_CHUNK_SLOT_VALID,
    CG_CHUNK_SLOT_BAD, // torn or rotten
};

// Reads the header of a slot, even a bad one, and checks the slot's CRC.
enum cg_chunk_slot_state cg_chunk_slot_decode(const uint8_t *in, struct cg_chunk_header *header);

// What belongs to the slot is not what it says: it counts as torn.
void cg_chunk_slot_spoil(uint8_t *slot);

// The bitmap and the CRCs of a valid slot.
void cg_chunk_slot_blocks(const uint8_t *in, uint8_t *allocated, uint32_t *crcs);

// Chooses between the slots in the first CG_CHUNK_SLOTS_SIZE bytes of a file. Sets *newest to 0 or
// 1 and fills *header; returns 0, -ENODATA if nothing was ever saved, or -EBADMSG.
//
// A bad slot beside a valid one is what a power loss during a checkpoint leaves, or a slot that was
// sound and has gone bad. `known` tells them apart: what is older than the last checkpoint had is
// refused, and what is not has everything that the log lacks. Without it (NULL: the chunk is not in
// the table; or its sequence is 0) a bad slot is refused unless `replaying`: the log is being
// applied again.
int cg_chunk_slots_choose(const uint8_t *in, const struct cg_chunk_entry *known, bool replaying,
                          unsigned *newest, struct cg_chunk_header *header);

#endif
