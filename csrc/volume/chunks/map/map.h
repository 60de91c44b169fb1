// SPDX-License-Identifier: BSD-3-Clause
// The segment map: which chunks a volume has, and in which copysets. It sends no chunk request.
//
//   preload.c    loads the whole map in the background
//   holes.c      lets a reader's concurrent reads of holes share one MDS query
//   ancestry.c   the records of a clone's parents
//   segment.c    maps a segment to its chunks; allocates it on the first write
//   trim.c       tracks trimmed blocks, and deallocates whole segments
#ifndef CG_VOLUME_CHUNKS_MAP_MAP_H
#define CG_VOLUME_CHUNKS_MAP_MAP_H

#include "volume/chunks/routing/routing.h"

// ---- Segments

enum vol_segment_state {
    VOL_SEGMENT_UNKNOWN,
    VOL_SEGMENT_HOLE, // cached by the writer, and by others while the MDS promises it
    VOL_SEGMENT_READY,
    VOL_SEGMENT_RETURNING, // being deallocated: IO waits
};

struct vol_chunk {
    uint64_t id;
    struct vol_copyset *copyset;
};

struct vol_segment {
    struct cg_volume *volume;
    uint64_t index;
    enum vol_segment_state state;
    bool emptied;                // it was trimmed completely, and its deallocation has begun
    uint32_t requests;           // in flight
    struct cg_list waiters;      // transfers that wait for the segment
    struct cg_mds_call *call;    // in flight, or NULL; part of a vol_segment_call
    uint32_t *copyset_ids;       // of `call`
    struct vol_trim *trim;       // NULL: nothing trimmed
    uint64_t hole_until_boot_ns; // when a cached hole expires, except for the writer
    uint64_t hole_asked_ns;      // it was a hole at some time after this; 0: not known
    struct vol_parents *parents; // of a clone; NULL: no parent has the segment
    struct vol_chunk chunks[];
};

struct vol_segment_call {
    struct cg_mds_call mds;
    struct vol_segment *segment;
    bool had_source; // when the call was sent, a clone's source or parents could have data
};

enum vol_found {
    VOL_FOUND_CHUNK,
    VOL_FOUND_HOLE,
    VOL_FOUND_WAIT,  // the transfer waits for the segment
    VOL_FOUND_ERROR, // memory is short
};

// Looks up the chunk's segment. If that needs the MDS, starts the query or allocation and makes the
// transfer wait. *segment is set on VOL_FOUND_CHUNK, and may be set on VOL_FOUND_HOLE.
enum vol_found vol_segment_find(struct vol_transfer *transfer, uint64_t chunk_index,
                                struct vol_segment **segment);

// As vol_segment_find, for the segment `index`, but never calls the MDS or makes the transfer wait.
// If the MDS is needed, returns VOL_FOUND_WAIT and sets *segment.
enum vol_found vol_segment_look_up(const struct vol_transfer *transfer, uint64_t index,
                                   struct vol_segment **segment);

// vol_engine.needs_mds.
bool vol_segments_need_mds(struct cg_volume *volume, const struct cg_io *io);

// Segment `index` must be a hole without parents. Returns the index of the first later segment that
// the transfer cannot assume to be such a hole.
uint64_t vol_segment_holes_end(struct vol_transfer *transfer, uint64_t index);

// Resumes the transfers that wait for the segment.
void vol_segment_wake(struct vol_segment *segment);
void vol_segments_wake(struct cg_volume *volume);
// Invalidates the cached segment map, so that it is fetched again.
void vol_segments_forget(struct cg_volume *volume);
void vol_segments_stop(struct cg_volume *volume);
void vol_segments_free(struct cg_volume *volume);

// Stops local reads of the segment's chunks, which are about to be replaced or deallocated.
void vol_local_forget(const struct vol_segment *segment);

// Whether data of this segment may have to come from the source.
static inline bool vol_clone_has(const struct cg_volume *volume, uint64_t segment_index) {
    const struct vol_clone *clone = volume->clone;
    return clone != NULL && !clone->copied && segment_index < clone->segment_count &&
           (clone->segments[segment_index / 64] >> (segment_index % 64) & 1) != 0;
}

// Returns true if a witness confirms the volume's holes (operations/witness.h), and not its lease.
static inline bool vol_witness_confirms(const struct cg_volume *volume) {
    return volume->exclusive && volume->witness.copyset != NULL;
}

// ---- Trim

// vol_trim_mark records that bytes of the segment were trimmed. vol_trim_clear records that they
// are about to be written, and needs segment->trim. Offsets are in the order of the segment's
// chunks.
void vol_trim_mark(struct vol_segment *segment, uint64_t offset, uint64_t length);
void vol_trim_clear(struct vol_segment *segment, uint64_t offset, uint64_t length);
void vol_trim_free(struct vol_segment *segment);
// Forgets what was trimmed in all segments, and stops their timers.
void vol_trims_stop(struct cg_volume *volume);
// For a transfer that `trims`: if it has reached a segment that it covers completely, tries to
// deallocate the segment instead of writing zeros. Returns true if the transfer waits for that.
bool vol_trim_whole(struct vol_transfer *transfer, struct vol_segment *segment);

#endif
