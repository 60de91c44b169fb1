// SPDX-License-Identifier: BSD-3-Clause
// The write-ahead log that all copysets of a disk share. Appends that arrive during a write are
// written together as the next batch (group commit). A batch is one O_DIRECT, O_DSYNC write of 4
// KiB-aligned blocks. It begins with a header region, which has all record headers and the CRC-32C
// of every payload block. The payloads follow, written from the buffers in which they arrived.
// Several batches may be in flight, but completions are reported strictly in log order. A position
// in the log is an LSN, counted in bytes.
//
// Segments are preallocated files that are recycled. docs/internals/formats.md describes the
// layout, and how recovery distinguishes a torn tail (which it cuts off) from corruption in the
// middle (which it refuses).
//
// Everything runs on one reactor thread.
#ifndef CG_CHUNKSERVER_WAL_WAL_H
#define CG_CHUNKSERVER_WAL_WAL_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/buffer.h"
#include "base/disk.h"
#include "base/list.h"
#include "base/metrics.h"
#include "base/reactor.h"

#define CG_WAL_BLOCK     4096U
#define CG_WAL_META_MAX  1024U // bytes of an entry's own header
#define CG_WAL_UUID_SIZE 16U
// In bytes; a multiple of CG_WAL_BLOCK. It is one block more than 1 MiB, because an unaligned MiB
// touches 257 blocks.
#define CG_WAL_PAYLOAD_MAX        ((1U << 20) + CG_WAL_BLOCK)
#define CG_WAL_PAYLOAD_BLOCKS_MAX (CG_WAL_PAYLOAD_MAX / CG_WAL_BLOCK)
// The meta of a record without payload is larger, to hold a CRC and a digest for each block.
#define CG_WAL_BARE_META_MAX (CG_WAL_META_MAX + 8 * CG_WAL_PAYLOAD_BLOCKS_MAX)

struct cg_wal;

// Record types below this value are raft entries. An entry with index i invalidates all earlier
// entries of its group with an index >= i (raft's truncation). The types from this value on are
// defined in log/record.h, for example a group's term and vote, or the activation of a copied
// state. The WAL never interprets types, so the code that replays it must apply this rule.
#define CG_WAL_TYPE_STATE 0x100U

// A record's header. `group` is the copyset: (uint64_t)pool << 32 | copyset.
struct cg_wal_record {
    uint64_t group;
    uint64_t term;
    uint64_t index;
    uint32_t type;        // defined by the copyset; see CG_WAL_TYPE_STATE
    uint32_t meta_length; // bytes, at most CG_WAL_META_MAX or CG_WAL_BARE_META_MAX
    const void *meta;
    uint32_t payload_length;    // bytes, a multiple of CG_WAL_BLOCK
    const uint32_t *block_crcs; // payload_length / CG_WAL_BLOCK values: CRC-32C of each block
    // Set when the record is read back: the position of its payload (gather.h). 0: there is no
    // payload, or it may be damaged.
    uint64_t payload_lsn;
    uint32_t digest; // set when read back: of the payload; 0: written by an earlier release
};

// Extends a digest, which starts at 0, by whole blocks. The digest distinguishes versions of a
// block where the CRC cannot: all blocks that end in their own CRC have the same CRC.
uint32_t cg_wal_digest(uint32_t digest, const uint8_t *blocks, size_t length);

// As cg_wal_digest, given the digest of the next block alone. The result is never 0.
static inline uint32_t cg_wal_digest_join(uint32_t digest, uint32_t block_digest) {
    digest = (digest ^ digest >> 15) * 0x9e3779b1U + block_digest;
    return digest != 0 ? digest : 1;
}

struct cg_wal_append {
    // Set by the caller, and valid until `done`.
    struct cg_wal_record record;
    const struct iovec *payload; // each piece aligned to and a multiple of CG_WAL_BLOCK
    int payload_count;
    void (*done)(struct cg_wal_append *append);
    // The result, set before `done`: 0 or -errno. -EINVAL rejects only this append, as malformed.
    // After a failed write every append fails, and the disk is retired. A lack of space is not a
    // failure: the append waits (cg_wal_blocked).
    int status;
    uint64_t lsn;         // set before `done`: where the record's batch begins
    uint64_t payload_lsn; // set before `done`: where its payload is (gather.h); 0: none
    struct cg_list node;  // private
};

struct cg_wal_options {
    uint64_t segment_bytes;   // 0: 64 MiB; reduced to a quarter of the capacity
    uint64_t capacity_bytes;  // 0: 1 GiB; but see cg_wal_make_spare and cg_wal_exceed
    uint64_t keep_free_bytes; // the log does not grow if less than this would stay free
    // Called with the error (-errno) of an operation that the log cannot do without. Returns true
    // if it has freed space, and the operation is then retried. May be NULL.
    bool (*make_room)(void *context, int64_t error);
    // As make_room, for a write into an existing segment.
    bool (*make_room_to_overwrite)(void *context, int64_t error);
    void *room_context; // for both callbacks
    // Called from the reactor when cg_wal_full becomes true. The owner must then call
    // cg_wal_recycle or cg_wal_exceed. It is not called while the disk has no space for a segment,
    // so the owner must also poll cg_wal_full. May be NULL if the owner relies on polling.
    void (*full)(void *context);
    // Returns how long after their append the payloads at `lsn` must wait before they are written.
    // It is above 0 while log space is used faster than it is freed. A batch delays the queue by at
    // most 100 ms. May be NULL.
    uint64_t (*delay_ns)(void *context, uint64_t lsn);
    void *full_context;         // for `full` and `delay_ns`
    unsigned batches_in_flight; // 0: 2
    uint32_t batch_bytes_max;   // 0: 4 MiB
};

struct cg_wal_replay {
    // Called for each durable record in log order. `payload` is contiguous, verified against
    // block_crcs, and valid only inside the call. It is NULL if the batch's payload is damaged. A
    // negative result stops cg_wal_open, which returns it.
    int (*record)(void *context, uint64_t lsn, const struct cg_wal_record *record,
                  const void *payload);
    void *context;
    // Batches that begin below this LSN are covered by a checkpoint, and are not reported. It is a
    // value of cg_wal_tail or an append's `lsn`, or 0 before the first checkpoint.
    uint64_t from_lsn;
    // The expected identity of the log (CG_WAL_UUID_SIZE bytes), or NULL for any log. With
    // `needed`, an empty directory means that the log was lost, not that it is new. If either check
    // fails, cg_wal_open returns -EBADMSG and creates no log.
    const uint8_t *uuid;
    bool needed;
};

// Opens the log in the directory "wal" of `disk`, which is created if missing. Replays the log, and
// prepares to append in a fresh segment. Blocking. On failure `error` (may be NULL) receives a
// message. Returns 0 or -errno, in particular:
// - -EBADMSG: corruption in the middle of the log, so that it is unknown what was logged. Damage to
//   payloads alone loses only those payloads.
// - -ENOSPC: no segment is free, and none can be preallocated.
// - -EINVAL: invalid options.
// - The error that `record` returned.
int cg_wal_open(struct cg_disk *disk, struct cg_reactor *reactor,
                const struct cg_wal_options *options, const struct cg_wal_replay *replay,
                struct cg_wal **out, char *error, size_t error_size);

// Waits for any segment that is being prepared, writes a seal, and frees the log. All appends and
// fetches must have completed. Blocking. It runs the reactor (cg_reactor_wait), so do not call it
// from a reactor callback.
void cg_wal_close(struct cg_wal *wal);

// Queues a record. It is written at the end of this iteration, or when a batch in flight completes.
// `done` is never called inside this call.
void cg_wal_append(struct cg_wal *wal, struct cg_wal_append *append);

// Returns the LSN of the next batch, a lower bound for all records that are appended from now on.
// It may serve as `from_lsn` once all earlier appends have completed with status 0.
uint64_t cg_wal_tail(const struct cg_wal *wal);

// Returns an LSN from which the log occupies at most `bytes` of the disk. Use it to limit how much
// is kept that is not strictly needed. It is not simply a distance from the tail, because every
// start begins a fresh segment.
uint64_t cg_wal_keep_from(const struct cg_wal *wal, uint64_t bytes);

// Returns the log's identity: CG_WAL_UUID_SIZE random bytes, chosen when the log was created. They
// never leave the disk, so no client can write data that passes for a batch of this log.
const uint8_t *cg_wal_uuid(const struct cg_wal *wal);

// Returns the LSN below which everything is durable. It never decreases, even across a crash.
uint64_t cg_wal_durable(const struct cg_wal *wal);

// A request to read back records that were appended or replayed. The caller owns the memory, and
// must leave it alone from cg_wal_fetch until `done`.
struct cg_wal_fetch {
    uint64_t lsn;   // of the batch, from an append or a replayed record
    uint64_t group; // only this group's records are reported
    // Called for each record of `group` in the batch, in log order. `payload` lies in `buffer`, and
    // both are NULL for a record without payload. Keep the payload with cg_buffer_ref. `record`,
    // with its meta and block_crcs, is valid only inside the call. If `damaged` is set during the
    // call, some payload blocks do not match block_crcs.
    void (*record)(struct cg_wal_fetch *fetch, const struct cg_wal_record *record,
                   struct cg_buffer *buffer, const uint8_t *payload);
    // Called last. Records that were reported before an error remain valid. `status` is 0 or:
    // - -ENOENT: the batch has been recycled.
    // - -EBADMSG: the batch was durable, but is now corrupt or unreadable.
    // - -ENOMEM: memory or the pool is exhausted, or the read failed for a transient reason.
    // - -EINVAL: `lsn` is unaligned, or not below cg_wal_durable.
    void (*done)(struct cg_wal_fetch *fetch, int status);
    bool damaged;
    struct cg_buffer_pool *pool; // private
    struct cg_list node;         // private
};

// cg_wal_fetch reads back the batch at `fetch->lsn`, with only the payloads of the group. At most
// CG_WAL_FETCHES run concurrently, and the others are queued. Neither callback is called inside
// cg_wal_fetch, and both may call it. A segment is not recycled while it is being read.
#define CG_WAL_FETCHES 8U
void cg_wal_fetch(struct cg_wal *wal, struct cg_buffer_pool *pool, struct cg_wal_fetch *fetch);

// Reports that nothing below `lsn` is needed any more, so that its segments may be reused. New
// fetches below `lsn` fail with -ENOENT. Fetches that are already reading are not affected.
void cg_wal_recycle(struct cg_wal *wal, uint64_t lsn);

// Updates cg_wal_options.keep_free_bytes and reacts to the disk's free space. With `give_back`,
// unneeded segments are deleted while less than keep_free_bytes is free. A log that could not grow
// tries again if there is space now, and writes that found no space are retried.
void cg_wal_tend(struct cg_wal *wal, uint64_t keep_free_bytes, bool give_back);

// Returns true if a segment is ready to follow the current one, or is being prepared.
bool cg_wal_has_spare(const struct cg_wal *wal);

// Creates a spare segment, regardless of the capacity and of keep_free_bytes. No segment may be in
// preparation. Blocking. Returns 0 or -errno.
int cg_wal_make_spare(struct cg_wal *wal);

// Returns true if appends wait for a segment, and none is being prepared.
bool cg_wal_full(const struct cg_wal *wal);

// For a full log in which nothing can be recycled: prepares a small segment in the background,
// regardless of keep_free_bytes. Does nothing once the log holds twice its capacity.
void cg_wal_exceed(struct cg_wal *wal);

// Returns true if a write has found no space and waits for cg_wal_tend. All later appends wait
// behind it.
bool cg_wal_blocked(const struct cg_wal *wal);

// From now on, a write that finds no space fails the log with that error instead of waiting.
void cg_wal_stop_waiting(struct cg_wal *wal);

// Returns true if no append, fetch or segment preparation is queued or in flight.
bool cg_wal_idle(const struct cg_wal *wal);

// Call it before closing a log whose appends may wait for a segment that will never become
// available. All queued and later appends fail with -ECANCELED, and no more segments are created.
void cg_wal_give_up(struct cg_wal *wal);

// cg_wal_used returns the disk bytes from the oldest needed record to the tail, including queued
// appends. cg_wal_capacity returns the limit for that. The owner starts a checkpoint in time, and
// replies OVERLOAD if an append would exceed the limit. Appends beyond the limit wait for
// cg_wal_recycle or cg_wal_exceed.
//
// Both values can change without an append. The limit falls when the disk is too full for another
// segment, and the used bytes can exceed it after a restart.
uint64_t cg_wal_used(const struct cg_wal *wal);
uint64_t cg_wal_capacity(const struct cg_wal *wal);

// Returns the reactor time since which the oldest pending append has waited for the disk: for its
// write, or for a segment to be created or recycled. Returns 0 if no append waits.
uint64_t cg_wal_writing_since(const struct cg_wal *wal);

struct cg_wal_stats {
    uint64_t batches;
    uint64_t records;
    uint64_t bytes;            // written, headers included
    struct cg_latency latency; // of batches, at the disk
    uint64_t throttled_ns;     // see cg_wal_options.delay_ns
};
void cg_wal_stats(const struct cg_wal *wal, struct cg_wal_stats *out);

#endif
