// SPDX-License-Identifier: BSD-3-Clause
//
// The log, shared by wal.c (life cycle), writer.c (the path of an append) and fetch.c
// (reading back).
#ifndef CG_CHUNKSERVER_WAL_STATE_H
#define CG_CHUNKSERVER_WAL_STATE_H

#include "base/clock.h"
#include "chunkserver/wal/segments.h"

// Pieces of one batch's write, the header region included: the kernel's UIO_MAXIOV.
#define WAL_BATCH_PIECES 1024

// Batches that a burst left behind and that are kept for the next one.
#define WAL_SPARE_MAX 64U

// How long the log is idle before a seal states that the last batch was durable.
#define WAL_SEAL_DELAY_NS CG_NS_PER_S

// Records that are, or will be, one write.
struct wal_batch {
    struct cg_list node; // of queue, in_flight or spare
    struct cg_list appends;
    struct cg_wal *wal;
    struct cg_file_op op;
    uint8_t *front;  // a block for a seal in front of it, and behind it:
    uint8_t *region; // a block
    uint32_t used;   // bytes of the region
    // CG_WAL_BLOCK if there is a seal in front: the region has no room for the copy of the one
    // before. 0: there is none.
    uint32_t front_bytes;
    uint32_t payload;
    uint32_t record_count;
    int iovcnt; // the region's included
    bool complete;
    uint64_t lsn;         // from submission on
    uint64_t appended_ns; // its first payload
    uint64_t submitted_ns;
    struct iovec iov[WAL_BATCH_PIECES];
};

static inline uint32_t wal_batch_bytes(const struct wal_batch *batch) {
    return batch->front_bytes + wal_region_size(batch->used) + batch->payload;
}

struct cg_wal {
    struct cg_disk *disk;
    struct cg_reactor *reactor;
    struct wal_segments segments;
    uint64_t incarnation;
    unsigned batches_in_flight;
    uint32_t batch_bytes_max;

    // The region of the last batch that was submitted. The next one has a copy of it, so that the
    // loss of one sector does not leave unknown what was logged.
    uint8_t previous[WAL_USED_MAX];
    uint32_t previous_used; // 0: there is none

    uint64_t next_lsn;    // of the next submission
    uint64_t durable_lsn; // all below is durable and acknowledged

    // Batches in log order: the last of `queue` still takes records; `in_flight` are in the kernel.
    struct cg_list queue;
    uint64_t queued_bytes; // of all in the queue
    uint64_t open_bytes;   // of the last batch in the queue
    struct cg_list in_flight;
    unsigned in_flight_count;
    struct cg_list spare;
    unsigned spare_count;
    struct cg_list refused; // appends that fail without being written
    struct cg_list waiting; // appends for which there was no memory for another batch

    struct cg_deferred flush;
    struct cg_timer seal_timer;
    uint64_t last_done_ns;
    bool sealed; // the last batch was a seal, or nothing was written

    void (*full)(void *context); // see cg_wal_options
    uint64_t (*delay_ns)(void *context, uint64_t lsn);
    void *full_context;
    struct cg_timer throttle_timer;
    uint64_t throttled_since_ns; // the first batch in the queue; 0: it is not
    bool starved;                // there was no segment for the next batch
    uint64_t starved_ns;         // since when

    struct wal_segment *opening; // its header is being written; batches wait for it
    uint64_t opening_ns;         // since when
    struct cg_file_op header_op;
    struct iovec header_iov;
    uint8_t *header_block;

    // Writes that found no space (no_space.c).
    bool (*make_room)(void *context, int64_t error);
    struct cg_list parked; // struct cg_file_op; they still count as in flight
    bool blocked;
    bool impatient;

    // Reading back: who waits, who is read for, and the memory that this takes.
    struct cg_list fetches;
    struct cg_list fetching;
    struct cg_list readings; // idle struct wal_reading
    unsigned reading_count;  // in all
    struct cg_deferred fetch;

    int error;    // sticky: nothing is submitted any more
    bool retired; // the failed batch's turn has come: everything fails
    struct cg_wal_stats stats;
};

// ---- batch.c

struct wal_batch *wal_batch_create(struct cg_wal *wal); // NULL: out of memory
void wal_batch_free(struct wal_batch *batch);
// An empty one, on no list; NULL: out of memory. And back.
struct wal_batch *wal_batch_take(struct cg_wal *wal);
void wal_batch_release(struct cg_wal *wal, struct wal_batch *batch);
// The batch that still takes records, the last in the queue; NULL: none.
struct wal_batch *wal_batch_open(struct cg_wal *wal);
// A new one behind it; NULL: out of memory.
struct wal_batch *wal_batch_push(struct cg_wal *wal);
// How long a batch in the queue is depends on the one before. Positions behind it are handed out
// when it takes no more records, or is submitted: this comes first.
void wal_batch_decide_front(struct cg_wal *wal, struct wal_batch *batch);
// `encoded`: wal_record_encoded_size of the record.
bool wal_batch_takes(const struct cg_wal *wal, const struct wal_batch *batch,
                     const struct cg_wal_append *append, uint32_t encoded);
void wal_batch_add(struct cg_wal *wal, struct wal_batch *batch, struct cg_wal_append *append,
                   uint32_t encoded);
// Gives it the next LSN, which moves on, and fills in its region: it can be written to `current`.
void wal_batch_complete(struct cg_wal *wal, struct wal_batch *batch,
                        const struct wal_segment *current);

// ---- no_space.c

// A write of `bytes` in all has ended with another result; `iov` is op->iov. True: its `done` will
// be called again. False: op->result is `bytes` or an error.
bool wal_write_continues(struct cg_wal *wal, struct cg_file_op *op, struct iovec *iov,
                         uint32_t bytes);
void wal_repeat_parked(struct cg_wal *wal);

// ---- writer.c

void wal_batch_done(struct cg_file_op *op);

// Sets up the lists, callbacks and the first batches. Returns 0 or -ENOMEM.
int wal_writer_init(struct cg_wal *wal);
void wal_writer_destroy(struct cg_wal *wal);

// One of the segment's readers is through.
void wal_unpin(struct cg_wal *wal, struct wal_segment *segment);

void wal_fetch_init(struct cg_wal *wal);
void wal_fetch_destroy(struct cg_wal *wal);

// The header of a segment that begins at the next LSN.
void wal_fill_header(const struct cg_wal *wal, uint64_t sequence,
                     struct wal_segment_header *header);

// Goes on where the writer waited for a segment.
void wal_resume(struct cg_wal *wal);

// Writes a seal now, blocking, if the last batch was none. Best effort: it only sharpens recovery.
void wal_seal_blocking(struct cg_wal *wal);

#endif
