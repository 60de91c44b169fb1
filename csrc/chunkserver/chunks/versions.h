// SPDX-License-Identifier: BSD-3-Clause
//
// What a chunk's blocks were when snapshots were taken. A write after a snapshot goes to another
// place than the content that the snapshot needs, so nothing is copied, and what a start has to
// apply again finds everything as it was. Pure: what is written and made a hole is up to the
// caller.
//
// Numbers: each write carries the volume's sequence number (`sn`), which a snapshot raises, and the
// number of the volume's newest snapshot (`snapshot`, 0: there is none). Snapshot n shows what was
// written with numbers up to n. A version is named by the number of its first write; it is the
// content for snapshots from that number on, up to the next version's.
//
// Places: the chunk's data region is there several times in its sparse file. Region 0 is where
// blocks are while there are no snapshots; a version of a block is at the block's offset in the
// region that it says.
//
// When the last snapshot is gone, a block's one version needs no number any more: it is the content
// since `born`, whatever number its last write had. What is left to be said is in which region each
// block is, and that has room in the metadata of the chunk.
//
// An entry may be applied again after a start to metadata that are further: then it goes to the
// version that it went to, or nowhere if that is gone. That the answer is the same on all replicas
// follows from the entry and the versions alone.
#ifndef CG_CHUNKSERVER_CHUNKS_VERSIONS_H
#define CG_CHUNKSERVER_CHUNKS_VERSIONS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/blockmap.h"

#define CG_REGIONS_MAX         250U // versions of a block at once
#define CG_VERSION_RECORD_SIZE 16U
#define CG_VERSIONS_HEAD_SIZE  32U
#define CG_PLACES_BITS         5U // of a region, where versions have no numbers
#define CG_PLACES_SIZE         (CG_VERSIONS_HEAD_SIZE + CG_BLOCKMAP_BLOCKS * CG_PLACES_BITS / 8)

// A cell is a block's room in a region. Its number: those of region 0 come first, and so on.
static inline uint32_t cg_cell(uint8_t region, uint32_t block) {
    return region * CG_BLOCKMAP_BLOCKS + block;
}
static inline uint32_t cg_cell_block(uint32_t cell) {
    return cell % CG_BLOCKMAP_BLOCKS;
}
static inline uint8_t cg_cell_region(uint32_t cell) {
    return (uint8_t)(cell / CG_BLOCKMAP_BLOCKS);
}

struct cg_version {
    uint64_t sn;
    uint32_t crc;   // of the present version: the chunk's own metadata has it, and whether it is
    bool hole;      // a hole
    uint8_t region; // also of a hole: what is written into this version goes there
    uint32_t older; // index + 1; 0: none
};

// All zeros: blocks of a volume without snapshots.
struct cg_versions {
    uint64_t born;    // of blocks without a record, and of records with it: no number was higher
    uint32_t *newest; // of each block, index + 1; 0: no record. NULL: no block has one
    struct cg_version *record;
    uint32_t made, capacity, used;
    uint32_t reserved; // records
    uint32_t free;     // index + 1, linked by `older`
    uint32_t old;      // records that are not a block's present version
    uint32_t change;   // counts changes: what is on the disk may be what is here
};

void cg_versions_free(struct cg_versions *versions);
// Keeps room for writes of `blocks` blocks, which need it; until cg_versions_release. 0 or -ENOMEM.
int cg_versions_reserve(struct cg_versions *versions, uint32_t blocks);
void cg_versions_release(struct cg_versions *versions, uint32_t blocks);

enum cg_version_place {
    CG_VERSION_PRESENT, // the block's present version, in its place
    CG_VERSION_NEXT,    // a new one: a snapshot needs the present one
    CG_VERSION_OLD,     // an older one: the entry is applied again
    CG_VERSION_GONE,    // one that nobody needs any more: nothing is written
    CG_VERSION_FULL,    // a new one, for which there is no region
};

struct cg_version_target {
    enum cg_version_place place;
    uint8_t region;
};

// Where an entry with these numbers writes the block.
struct cg_version_target cg_versions_target(const struct cg_versions *versions, uint32_t block,
                                            uint64_t sn, uint64_t snapshot);
// The number of blocks from `first` on, at most `count`, that have the same target, which it sets.
uint32_t cg_versions_run(const struct cg_versions *versions, uint32_t first, uint32_t count,
                         uint64_t sn, uint64_t snapshot, struct cg_version_target *out);

// The block was written, or made a hole, where cg_versions_target says. `present_*` is what the
// chunk's metadata say of it; true: they are to say the new content.
bool cg_versions_write(struct cg_versions *versions, uint32_t block, uint64_t sn, uint64_t snapshot,
                       bool present_hole, uint32_t present_crc, bool hole, uint32_t crc);

// The chunk's file is new, made by a write with these numbers.
void cg_versions_born(struct cg_versions *versions, uint64_t sn, uint64_t snapshot);

// What a snapshot shows of a block.
enum cg_version_view {
    CG_VIEW_PRESENT, // what the chunk's metadata say, at region `region`
    CG_VIEW_OLD,     // `crc` and `region`
    CG_VIEW_HOLE,
};
struct cg_version_found {
    enum cg_version_view view;
    uint8_t region;
    uint32_t crc;
};
struct cg_version_found cg_versions_find(const struct cg_versions *versions, uint32_t block,
                                         uint64_t snapshot);
uint8_t cg_versions_region(const struct cg_versions *versions,
                           uint32_t block); // of the present one

// The numbers of older versions, each once, the highest ones first. Returns how many, at most
// `max`.
uint32_t cg_versions_numbers(const struct cg_versions *versions, uint64_t *out, uint32_t max);

// Whether two snapshots may show the block differently. CG_SHOWS_PRESENT: the volume as it is.
// `present_hole`: what the chunk's metadata say of it.
#define CG_SHOWS_PRESENT UINT64_MAX
bool cg_versions_differ(const struct cg_versions *versions, uint32_t block, uint64_t snapshot,
                        uint64_t other, bool present_hole);

// Whether cg_versions_prune would change anything.
bool cg_versions_prunes(const struct cg_versions *versions, uint64_t sn, const uint64_t *snapshots,
                        uint32_t count);
// Forgets versions that none of these snapshots needs, ascending; `sn` is the volume's number when
// they were all that there were. Calls `freed` for each place that is free now.
void cg_versions_prune(struct cg_versions *versions, uint64_t sn, const uint64_t *snapshots,
                       uint32_t count, void (*freed)(void *user, uint32_t block, uint8_t region),
                       void *user);
// As a prune that leaves no snapshot, but `born` becomes `sn` in any case. It must be lower.
void cg_versions_restart(struct cg_versions *versions, uint64_t sn,
                         void (*freed)(void *user, uint32_t block, uint8_t region), void *user);

// Nothing to be saved: as if there had never been a snapshot.
bool cg_versions_empty(const struct cg_versions *versions);
size_t cg_versions_size(const struct cg_versions *versions); // bytes that encode writes; empty: 0
// Whether encode writes CG_PLACES_SIZE bytes or none, which have room in the metadata.
bool cg_versions_are_places(const struct cg_versions *versions);
// `sequence`: of the metadata slot that is to name them.
void cg_versions_encode(const struct cg_versions *versions, uint64_t sequence, uint8_t *out);
// How long the table is of which these CG_VERSIONS_HEAD_SIZE bytes are the first. 0: it is none.
size_t cg_versions_peek(const uint8_t *in, uint64_t *sequence);
// Replaces what there was. As cg_versions_add.
int cg_versions_decode(struct cg_versions *versions, const uint8_t *in, size_t length);
// Replaces `to` by what saving and loading `from` would give. They may be the same. 0 or -ENOMEM.
int cg_versions_copy(struct cg_versions *to, const struct cg_versions *from);
// As cg_versions_size and cg_versions_encode, for `count` blocks from `first` on.
size_t cg_versions_part_size(const struct cg_versions *versions, uint32_t first, uint32_t count);
void cg_versions_encode_part(const struct cg_versions *versions, uint32_t first, uint32_t count,
                             uint8_t *out);
// Takes the records of `count` blocks from `first` on, which have none yet. 0, -ENOMEM, or
// -EBADMSG: then nothing of `versions` is good any more.
int cg_versions_add(struct cg_versions *versions, uint32_t first, uint32_t count, const uint8_t *in,
                    size_t length);

// For a new file: the present versions of these blocks go to region 0, and older ones behind.
void cg_versions_compact(struct cg_versions *versions, uint32_t first, uint32_t count);

// For a file that is updated in place: these blocks get the versions that `theirs` has. A version
// that is here already keeps its region, and a new one gets a region that none here uses. Calls
// `freed` for each version that is only here. Returns 0, -ENOMEM, or -E2BIG if there are too few
// regions; `versions` is then of no further use.
int cg_versions_adopt(struct cg_versions *versions, const struct cg_versions *theirs,
                      uint32_t first, uint32_t count,
                      void (*freed)(void *user, uint32_t block, uint8_t region), void *user);
// Whether each older version of their block that has data, and a number up to `limit`, is here with
// the same checksum. That alone does not prove equal data. `present_*` as for cg_versions_write.
bool cg_versions_match(const struct cg_versions *versions, const struct cg_versions *theirs,
                       uint32_t block, uint64_t limit, bool present_hole, uint32_t present_crc);

// The first snapshot that can show a version. They are numbered from 1 on; what was written before
// there were any may have the number 0.
static inline uint64_t cg_version_first_shown(const struct cg_version *version) {
    return version->sn != 0 ? version->sn : 1;
}
// The lowest one of the blocks' older versions that hold data, above `snapshot` and above the
// block's element of `skipped`; 0: there is none. Bit i of `blocks` says that block `first` + i has
// such a version. `count` is at most 64.
uint64_t cg_versions_next_old(const struct cg_versions *versions, uint32_t first, uint32_t count,
                              uint64_t snapshot, const uint32_t *skipped, uint64_t *blocks);
// The block's older version that exactly this snapshot is the first to show, or NULL. It may be
// changed.
struct cg_version *cg_versions_old(const struct cg_versions *versions, uint32_t block,
                                   uint64_t snapshot);
// The block's older version in this region, or NULL.
const struct cg_version *cg_versions_old_in(const struct cg_versions *versions, uint32_t block,
                                            uint8_t region);
// The snapshots that show the block's version in this region: those from `first` on and below
// `end`, which is CG_SHOWS_PRESENT for the present version. False: there is no such version.
bool cg_versions_shown(const struct cg_versions *versions, uint32_t block, uint8_t region,
                       uint64_t *first, uint64_t *end);
// How many regions there are: one more than the highest one that a version has.
uint32_t cg_versions_regions(const struct cg_versions *versions);

#define CG_LOST_CRC (~CG_ZERO_BLOCK_CRC) // of a block whose content and age are unknown
// Plus a log index: the number of versions whose age is unknown. It is above every snapshot, until
// the first write after that index replaces it with its own.
#define CG_SN_UNKNOWN (UINT64_C(1) << 62)

// The file's table is lost. Reading what snapshots below `sn` show is an error from now on.
// `regions` has where each of `blocks` blocks is. 0 or -ENOMEM.
int cg_versions_lose(struct cg_versions *versions, uint64_t sn, const uint8_t *regions,
                     uint32_t blocks);
// The entry `index` writes with the number `sn`; see CG_SN_UNKNOWN.
void cg_versions_set_age(struct cg_versions *versions, uint64_t index, uint64_t sn);

#endif
