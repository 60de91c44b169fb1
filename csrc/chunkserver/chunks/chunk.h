// SPDX-License-Identifier: BSD-3-Clause
// A chunk in memory: its metadata, its block locks and its open file. A bounded cache holds the
// chunks, and evicts the least recently used ones (cache.c).
//
// Functions run on the store's reactor thread unless stated otherwise.
#ifndef CG_CHUNKSERVER_CHUNKS_CHUNK_H
#define CG_CHUNKSERVER_CHUNKS_CHUNK_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/blockmap.h"
#include "base/local_map.h"
#include "chunkserver/chunks/bad_blocks.h"
#include "chunkserver/chunks/block_index.h"
#include "chunkserver/chunks/format.h"
#include "chunkserver/chunks/local_share.h"
#include "chunkserver/copyset/state.h"
#include "rpc/chunk_status.h"

#define CG_PUNCH_HOLE 3 // FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE

#define CG_CHUNK_PATH_MAX CG_FOLDER_PATH_MAX

// An open chunk file. The chunk and each asynchronous operation hold a reference, so that the
// descriptor is never closed during an operation.
struct cg_chunk_file {
    int handle;
    int direct; // the same file with O_DIRECT; negative: not opened yet
    uint32_t refs;
    uint32_t lingering; // its number of descriptors, once it is detached from the chunk
};

enum cg_chunk_state {
    CG_CHUNK_FREE,
    CG_CHUNK_LOADING,
    CG_CHUNK_READY,
    CG_CHUNK_BROKEN, // its metadata cannot be read: requests fail with `load_status`
};

struct cg_chunk {
    struct cg_list bucket;
    struct cg_list lru;    // on the cache's list, at least while it can be evicted
    struct cg_list dirty;  // on the cache's list or the checkpoint's
    struct cg_list opened; // on the cache's list while `file` is set
    struct cg_copyset *copyset;
    uint64_t id;
    enum cg_chunk_state state;
    cg_status load_status;
    bool exists;            // the chunk exists; slot->allocated and slot->crc are valid
    bool recovering;        // loaded for an entry that may have been applied before the restart
    bool doubtful;          // BROKEN, but a deletion in the log may explain that (load.c)
    bool flushing;          // a checkpoint is writing its metadata
    bool repacking;         // a step of repack.h has locked it, and counts as `flushing`
    bool packed;            // there is nothing to repack, or a repack step has failed
    bool named;             // its file's name is known to be durable
    bool inherited;         // its file existed at load: see cg_chunk_await_predecessor
    uint32_t refs;          // a chunk with references is not evicted
    uint64_t kept_until_ns; // until then the cache prefers growing to evicting it
    uint32_t generation;    // counts deletions and re-creations of the file
    uint32_t slot_pending;  // see cg_local_slot_begin
    uint32_t changes; // counts applied changes, so that a read with a bad CRC can detect a race
    uint64_t sn;      // the snapshot number, as applied
    uint64_t file_id; // the owning volume, as applied; so is `place` (format.h)
    uint64_t place;
    uint64_t applied_index;
    struct cg_chunk_complete complete;
    uint64_t sequence; // of the newest metadata slot
    unsigned newest;
    bool unsure;                 // the newest slot may not be durable: see flush_sure
    struct cg_versions versions; // the block versions that snapshots need
    // The versions' table on disk, as the newest slot describes it. table_change is the value of
    // versions.change when the table was written.
    uint32_t table_length;
    uint32_t table_crc;
    unsigned table_place;
    uint32_t table_change;
    uint64_t unsynced; // bytes written since writeback was last requested
    struct cg_chunk_file *file;
    struct cg_local_slot *slot;
    uint32_t slot_index;
    // Writes to the file that are in flight, only one kind at a time, and those that wait
    // (direct.c).
    uint32_t direct_writes;
    uint32_t cached_writes;
    struct cg_list waiting_writes;
    uint8_t busy[CG_BLOCKMAP_BYTES];     // locked by operations in flight
    uint8_t applying[CG_BLOCKMAP_BYTES]; // committed, not yet in the file
    uint32_t applying_count;
    // Blocks that are in the file but not known to be durable. They are `unsynced` until the next
    // sync begins, and `syncing` while it runs.
    uint8_t unsynced_blocks[CG_BLOCKMAP_BYTES];
    uint8_t syncing_blocks[CG_BLOCKMAP_BYTES];
    uint8_t cached_blocks[CG_BLOCKMAP_BYTES]; // unsynced, and written via the page cache
    // Blocks whose metadata may differ from the newest slot. All are set if other metadata differs.
    uint8_t changed_blocks[CG_BLOCKMAP_BYTES];

    // ---- Blocks whose newest data is only in the log (backlog.h)
    struct cg_block_index backlog;
    uint32_t moving_first; // some blocks in [moving_first, moving_end) are being written back
    uint32_t moving_end;   // 0: none
    uint64_t readers_until_ns;

    // ---- Sequential overwrites (shadow.h)
    struct cg_shadow *shadow; // attached, or NULL
    uint32_t stream_end;      // the block after the last large overwrite
    uint32_t stream_blocks;   // of the contiguous overwrites that end there

    // ---- Sequential reads (read_route.h)
    uint32_t long_read_end; // the block after the last long read; 0: there was none
    bool long_read_direct;  // that read was to go past the page cache

    // ---- Loading the metadata (load.c)
    struct cg_file_op load;
    struct iovec load_iov;
    struct cg_buffer *load_buffer;
    struct cg_chunk_file *load_file;
    uint8_t *load_table; // the table of versions
    uint32_t load_table_length;
    uint32_t load_unreadable; // metadata blocks that the disk could not read

    // ---- ops/: range locks and waiting requests
    struct cg_list woken;            // on store->woken
    bool stalled;                    // a committed entry cannot be applied to it now
    uint32_t decided;                // committed operations that wait for their range
    uint64_t proposed_sn;            // the highest `sn` proposed in proposed_term
    uint64_t proposed_term;          // a term in which this replica led
    struct cg_list inflight;         // operations that hold ranges
    struct cg_list waiting;          // operations that wait for ranges, in arrival order
    struct cg_list waiting_reads;    // reads that wait for the metadata or for committed writes
    struct cg_list waiting_home;     // operations that wait for a write-back (moving_first)
    struct cg_list unloadable;       // on the list of chunks whose load must be retried
    struct cg_list naming;           // payloads that bypass the log, and wait for `named`
    struct cg_list waiting_payloads; // payloads that may bypass the log once it is loaded
};

static inline bool cg_chunk_has_entry(const struct cg_chunk *chunk,
                                      const struct cg_log_entry *entry) {
    return entry->index <= chunk->complete.index && entry->term <= chunk->complete.term;
}

// ---- cache.c
// The memory of a cached chunk, without its table of versions and its backlog.
#define CG_CACHED_CHUNK_BYTES (sizeof(struct cg_chunk) + sizeof(struct cg_local_slot))

int cg_chunk_cache_create(struct cg_store *store);
void cg_chunk_cache_destroy(struct cg_store *store);
// The size to which the cache has grown, in chunks, and the number of chunks that it had to evict
// although they were recently used.
uint32_t cg_chunks_cached(const struct cg_store *store);
uint64_t cg_chunks_evicted(const struct cg_store *store);
void cg_chunk_put(struct cg_chunk *chunk);
// Drops all of a copyset's chunks from memory, without saving dirty ones. Returns false, and drops
// none, if any is referenced or being flushed.
bool cg_chunks_forget(struct cg_copyset *copyset);
// Marks the chunk as unlikely to be needed soon: it is evicted first, and its file is closed now.
void cg_chunk_cool(struct cg_chunk *chunk);
// As cg_chunk_cool, for a chunk that a read has loaded only to look at its metadata. Call it inside
// that read's callback. Does nothing if others use the chunk.
void cg_chunk_glanced(struct cg_chunk *chunk);
// Resets the chunk's state after its file has been deleted.
void cg_chunk_deleted(struct cg_chunk *chunk);
// Marks the chunk as clean, so that it can be evicted.
void cg_chunk_mark_clean(struct cg_chunk *chunk);

// ---- chunk.c
// Returns the chunk if it is in memory, or NULL. Takes no reference.
struct cg_chunk *cg_chunk_find(const struct cg_copyset *copyset, uint64_t id);
// Iterates over a copyset's chunks in memory. Returns the chunk after `chunk`, the first if `chunk`
// is NULL, and NULL at the end. Chunks may be added and evicted between calls.
struct cg_chunk *cg_chunk_next(const struct cg_copyset *copyset, struct cg_chunk *chunk);
// Record and report whether any chunk of this store has ever had versions. If so, releases that do
// not know versions must not open the data directory.
void cg_chunks_note_snapshots(struct cg_store *store);
bool cg_chunks_had_snapshots(const struct cg_store *store); // any thread
// The bits of a chunk ID that hold its number. The higher bits describe how its segment is spread
// (gateway/mds/volumes/layout.py).
#define CG_CHUNK_NUMBER_MASK ((UINT64_C(1) << 40) - 1)
// Returns the highest number of any chunk that the store has had since it started. The metadata
// server assigns these numbers in increasing order. cg_chunk_met records a chunk's ID, also for the
// chunks that are found at startup.
uint64_t cg_chunk_highest(const struct cg_store *store);
void cg_chunk_met(struct cg_store *store, uint64_t id);

// Sets the chunk's metadata from `header` and `slot`. `slot` is in the disk format, and only its
// block map and CRCs are used. NULL: the chunk has no blocks.
void cg_chunk_adopt(struct cg_chunk *chunk, const struct cg_chunk_header *header,
                    const uint8_t *slot);
// Returns the header for the chunk's next metadata slot, without the fields for the table of
// versions.
struct cg_chunk_header cg_chunk_next_header(const struct cg_chunk *chunk);
// Returns the `complete` position for a file that has the chunk's entries up to `index`, and those
// of its last swap.
struct cg_chunk_complete cg_chunk_complete_at(const struct cg_chunk *chunk, uint64_t index);
// Returns true if the file has space allocated for the current versions of these blocks. A block of
// zeros does not count, because it may be a hole in the file.
bool cg_chunk_has_space(const struct cg_chunk *chunk, uint32_t first, uint32_t count);
// Initializes empty metadata after the chunk's file has been created.
void cg_chunk_created(struct cg_chunk *chunk);
// Reports that the chunk's file may have been replaced by one that lacks the payloads that bypassed
// the log.
void cg_chunk_replaced(struct cg_chunk *chunk);

// Marks the chunk as dirty: the next checkpoint must save its metadata.
void cg_chunk_mark_dirty(struct cg_chunk *chunk);
// As cg_chunk_mark_dirty, if only these blocks and the applied index have changed. A patch may then
// be enough.
void cg_chunk_mark_changed(struct cg_chunk *chunk, uint32_t first, uint32_t count);
// Records that these blocks have new data in the file, which its next sync makes durable. `cached`:
// the data went through the page cache.
void cg_chunk_mark_unsynced(struct cg_chunk *chunk, uint32_t first, uint32_t count, bool cached);
// Returns true if this replica is the only voter, and `slot`, the chunk's newest, needs new parity
// or a new region map.
bool cg_chunk_needs_protection(const struct cg_chunk *chunk, const uint8_t *slot);
// At most 1/16 of the cache may be made dirty for that reason.
#define CG_PROTECTED_PART_OF_CACHE 16U
uint32_t cg_chunks_dirty(const struct cg_store *store);
// Move all dirty chunks to the caller's list, linked by `dirty`, and back again. They count as
// dirty throughout, until cg_chunk_mark_clean.
void cg_chunks_take_dirty(struct cg_store *store, struct cg_list *out);
void cg_chunks_return_dirty(struct cg_store *store, struct cg_list *chunks);

// Ends loading: the chunk becomes READY with SUCCESS, and otherwise BROKEN with `status`. Waiting
// requests resume later, not inside this call.
void cg_chunk_loaded(struct cg_chunk *chunk, cg_status status);
// Reports a change that the chunk's operations or reads may be waiting for. ops/ checks them at the
// end of this iteration.
void cg_chunk_wake(struct cg_chunk *chunk);

// ---- descriptors.c
void cg_chunk_path(const struct cg_copyset *copyset, uint64_t id, char out[CG_CHUNK_PATH_MAX]);
// Opens the chunk's file unless it is open. Returns 0 or -errno.
int cg_chunk_open(struct cg_chunk *chunk, bool create);
// As cg_chunk_open, before data is written. For a chunk that does not exist, this creates a file of
// full length, but does not set `exists`.
int cg_chunk_open_to_write(struct cg_chunk *chunk);
// Extends a shorter file to the length of a new chunk file. Returns 0 or -errno.
int cg_chunk_file_extend(struct cg_store *store, int handle);
// Waits for direct writes to the open file that a killed predecessor may have left in flight. They
// must not land after ours. Blocking.
void cg_chunk_await_predecessor(struct cg_chunk *chunk);
void cg_chunk_close(struct cg_chunk *chunk);
// Returns true if the file is closed, and opening it for direct writes would close another file.
bool cg_chunk_open_evicts(const struct cg_chunk *chunk);
// Closes the least recently used files until the number of descriptors is within the limit.
void cg_chunks_close_surplus(struct cg_store *store);
// Detaches the open file from the chunk, and returns it with the chunk's reference. Returns NULL if
// the file is not open.
struct cg_chunk_file *cg_chunk_detach(struct cg_chunk *chunk);
struct cg_chunk_file *cg_chunk_file_ref(struct cg_chunk_file *file);
void cg_chunk_file_unref(struct cg_store *store, struct cg_chunk_file *file);

// Closes a file's descriptors. The caller must hold the last reference, and be the file's only
// user. Any thread.
void cg_chunk_file_close(struct cg_disk *disk, const struct cg_chunk_file *file);
// Frees a file that cg_chunk_file_close has closed.
void cg_chunk_file_free(struct cg_store *store, struct cg_chunk_file *file);

// ---- direct.c: cached and direct writes, which never run on the same file at the same time
// The caller must hold references to the chunk and to the file.

struct cg_cached_write {
    // Set by the caller. Called when the write may begin, and must call cg_cached_write_begin
    // again.
    void (*go_on)(struct cg_cached_write *write);
    // Private. Initially false.
    bool admitted;
    struct cg_list node;
};
// Returns true if the caller may write through the page cache, until cg_cached_write_end. Otherwise
// `go_on` is called later.
bool cg_cached_write_begin(struct cg_chunk *chunk, struct cg_cached_write *write);
void cg_cached_write_end(struct cg_chunk *chunk);
// Returns true if cg_direct_write_begin would succeed now, as far as is known without opening the
// file.
bool cg_direct_write_possible(const struct cg_chunk *chunk, uint32_t length);
// Returns the handle for a direct write of `length` bytes, valid until cg_direct_write_end. A
// negative result means that the write must go through the page cache.
int cg_direct_write_begin(struct cg_chunk *chunk, struct cg_chunk_file *file, uint32_t length);
void cg_direct_write_end(struct cg_chunk *chunk, uint32_t length);
// Returns the handle for direct reads. A negative result means that they must use the page cache.
int cg_direct_read_handle(struct cg_chunk *chunk, struct cg_chunk_file *file);

// ---- load.c
// Returns the chunk with a reference, which cg_chunk_put drops, or NULL if the cache is full. The
// chunk may be LOADING or BROKEN. Set `recovering` for an entry that may have been applied, at
// least in part, before the restart. Its data may then be in the file already, and a metadata slot
// may be torn.
struct cg_chunk *cg_chunk_get(struct cg_copyset *copyset, uint64_t id, bool recovering);
// Loads the metadata of a referenced BROKEN chunk again.
void cg_chunk_reload(struct cg_chunk *chunk);
// Prepares to replace the file of a BROKEN chunk, to which the caller holds a reference. Its
// operations and reads wait from now on. The new file must have all entries up to the current value
// of cg_copyset_delivered().
void cg_chunk_hold(struct cg_chunk *chunk);
// As cg_chunk_get and cg_chunk_hold, for any chunk of a copyset that has none in memory.
struct cg_chunk *cg_chunk_get_held(struct cg_copyset *copyset, uint64_t id);
// Ends cg_chunk_hold: loads the chunk again, and drops the caller's reference.
void cg_chunk_release(struct cg_chunk *chunk);

// ---- unborn.c
// Removes the files that were created for entries that were never committed. Call it periodically.
void cg_chunks_remove_unborn(struct cg_copyset *copyset);

// ---- salvage.c
// Rebuilds the metadata of a LOADING chunk from what is left of its file. Logs no message for a
// doubtful chunk. Returns:
// - SUCCESS: the rebuild has begun, and calls cg_chunk_loaded later.
// - CRC_FAIL: the copyset has other voters, from which the chunk must be repaired.
// - Another status: the rebuild is not possible now.
cg_status cg_salvage_start(struct cg_chunk *chunk);

// ---- block_read.c

// The expected content of a cell of the chunk's file (versions.h).
struct cg_cell_content {
    uint32_t crc;
    uint64_t snapshot; // a snapshot that shows this older version; 0: the current version
};
// Describes the cell in *out. Returns false if the cell holds no data.
bool cg_chunk_cell(const struct cg_chunk *chunk, uint32_t cell, struct cg_cell_content *out);

// A read of whole blocks, verified against their CRCs.
struct cg_block_read {
    // Set by the caller, which holds a reference to the chunk. The chunk must be READY.
    struct cg_chunk *chunk;
    uint32_t first; // blocks
    uint32_t count;
    uint64_t snapshot; // 0: the current data
    uint8_t *data;     // count blocks, aligned
    // Called once, possibly inside cg_block_read_start.
    void (*done)(struct cg_block_read *read, cg_status status);
    // A result, with status OVERLOAD: the read raced with an entry that is being applied. Read
    // again once that entry is applied.
    bool raced;
    // Private.
    bool direct;               // the data came past the page cache
    struct cg_buffer **buffer; // see cg_block_read_stream; NULL: `data` stays
    struct cg_chunk_file *file;
    struct cg_file_op op;
    struct iovec iov;
    struct cg_wal_gather *gather; // reads the blocks in the backlog; NULL: there are none
    uint32_t filled;              // bytes
    uint32_t changes;
    unsigned attempts;
    uint64_t file_stamp;
    uint32_t unreadable; // blocks that the disk could not read
};

// Starts the read. Returns true if it waits for the chunk's file, so that `done` has not been
// called yet. After false, `done` may have been called, or may follow a read of the backlog.
bool cg_block_read_start(struct cg_block_read *read);
// The same for a client's read, which may be part of a stream. `data` must be the beginning of
// `*buffer`. Both are replaced if the blocks were read ahead (read_ahead.h).
bool cg_block_read_stream(struct cg_block_read *read, struct cg_buffer **buffer);

// Returns the CRC-32C of all the data read, combined from the blocks' stored CRCs. Call it only
// inside `done`, with SUCCESS.
uint32_t cg_block_read_crc(const struct cg_block_read *read);

#endif
