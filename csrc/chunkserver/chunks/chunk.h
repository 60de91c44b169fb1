// SPDX-License-Identifier: BSD-3-Clause
//
// A chunk in memory: its metadata, the locks on its blocks, its descriptor. A bounded number of
// them; the ones used longest ago leave when others are needed (cache.c).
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

// An open chunk file. The chunk holds one reference, every asynchronous operation another, so that
// the descriptor is never closed under an operation.
struct cg_chunk_file {
    int handle;
    int direct; // the same file with O_DIRECT; negative: it was not needed yet
    uint32_t refs;
    uint32_t lingering; // its descriptors, once only operations keep it open
};

enum cg_chunk_state {
    CG_CHUNK_FREE,
    CG_CHUNK_LOADING,
    CG_CHUNK_READY,
    CG_CHUNK_BROKEN, // its metadata cannot be read: `load_status` says how requests end
};

struct cg_chunk {
    struct cg_list bucket;
    struct cg_list lru;    // on the cache's list, at least while it may leave
    struct cg_list dirty;  // on the cache's list or the checkpoint's
    struct cg_list opened; // on the cache's list while `file` is there
    struct cg_copyset *copyset;
    uint64_t id;
    enum cg_chunk_state state;
    cg_status load_status;
    bool exists;     // the file is there, slot->allocated and slot->crc are valid
    bool recovering; // loaded for an entry that may have been applied before the start
    bool doubtful;   // BROKEN: a deletion in the log may have taken it, see load.c
    bool flushing;   // a checkpoint is writing its metadata
    bool repacking;  // a step of repack.h has locked it, and counts as `flushing`
    bool packed;     // there is nothing to repack, or a step has failed
    bool named;      // its file's name is known to be durable
    bool inherited;  // its file was found, and has not been written since: cg_chunk_open_to_write
    uint32_t refs;   // users: while there are any, the chunk stays
    uint64_t kept_until_ns; // the cache rather grows than that it leaves
    uint32_t generation;    // counts deletions
    uint32_t slot_pending;  // see cg_local_slot_begin
    uint32_t changes; // counts applied entries: a read that fails its CRC looks whether it raced
    uint64_t sn;      // applied
    uint64_t file_id; // applied, like `place`
    uint64_t place;
    uint64_t applied_index;
    struct cg_chunk_complete complete;
    uint64_t sequence; // of the newest metadata slot
    unsigned newest;
    bool unsure;                 // the newest slot was read, not synced by us: see flush_sure
    struct cg_versions versions; // what snapshots need
    // Their table on the disk, as the newest slot says, and versions.change when it was written.
    uint32_t table_length;
    uint32_t table_crc;
    unsigned table_place;
    uint32_t table_change;
    uint64_t unsynced; // bytes since writeback was last asked for
    struct cg_chunk_file *file;
    struct cg_local_slot *slot;
    uint32_t slot_index;
    // Writes of its file that are under way, of one kind at a time, and those that wait: direct.c.
    uint32_t direct_writes;
    uint32_t cached_writes;
    struct cg_list waiting_writes;
    uint8_t busy[CG_BLOCKMAP_BYTES];     // locked by operations in flight
    uint8_t applying[CG_BLOCKMAP_BYTES]; // committed, not yet in the file
    uint32_t applying_count;
    // In the file, and not known to be on the medium: until the next sync begins, and while it
    // runs.
    uint8_t unsynced_blocks[CG_BLOCKMAP_BYTES];
    uint8_t syncing_blocks[CG_BLOCKMAP_BYTES];
    uint8_t cached_blocks[CG_BLOCKMAP_BYTES]; // the unsynced ones that went through the page cache
    // Their metadata may differ from the newest slot. All of them, if anything else does.
    uint8_t changed_blocks[CG_BLOCKMAP_BYTES];

    // ---- What of it is in the log alone (backlog.h)
    struct cg_block_index backlog;
    uint32_t moving_first; // blocks: some of these are on their way home
    uint32_t moving_end;   // 0: none
    uint64_t readers_until_ns;

    // ---- Sequential overwrites (shadow.h)
    struct cg_shadow *shadow; // attached, or NULL
    uint32_t stream_end;      // the block after the last large overwrite
    uint32_t stream_blocks;   // of the contiguous overwrites that end there

    // ---- Its metadata on its way into memory (load.c)
    struct cg_file_op load;
    struct iovec load_iov;
    struct cg_buffer *load_buffer;
    struct cg_chunk_file *load_file;
    uint8_t *load_table; // of versions
    uint32_t load_table_length;
    uint32_t load_unreadable; // blocks of the metadata that the disk did not give back

    // ---- ops/: who holds ranges, and who waits
    struct cg_list woken;            // on store->woken
    bool stalled;                    // something committed cannot be applied to it now
    uint32_t decided;                // of those being applied, wait for their range
    uint64_t proposed_sn;            // in the term proposed_term
    uint64_t proposed_term;          // of leadership here
    struct cg_list inflight;         // operations that hold ranges
    struct cg_list waiting;          // operations that wait for ranges, first come first served
    struct cg_list waiting_reads;    // for the metadata, or for committed writes to be applied
    struct cg_list waiting_home;     // operations whose blocks are `moving`
    struct cg_list unloadable;       // its metadata has to be read again
    struct cg_list naming;           // payloads that bypass the log, and wait until it is `named`
    struct cg_list waiting_payloads; // that may bypass the log once the metadata is loaded
};

static inline bool cg_chunk_has_entry(const struct cg_chunk *chunk,
                                      const struct cg_log_entry *entry) {
    return entry->index <= chunk->complete.index && entry->term <= chunk->complete.term;
}

// ---- cache.c
// The memory of a chunk in the cache, without its snapshots' table and its backlog.
#define CG_CACHED_CHUNK_BYTES (sizeof(struct cg_chunk) + sizeof(struct cg_local_slot))

int cg_chunk_cache_create(struct cg_store *store);
void cg_chunk_cache_destroy(struct cg_store *store);
// How many the cache has grown to, and how many had to leave it though they were in use.
uint32_t cg_chunks_cached(const struct cg_store *store);
uint64_t cg_chunks_evicted(const struct cg_store *store);
void cg_chunk_put(struct cg_chunk *chunk);
// Drops all chunks of a copyset from memory, as they are. False if some are in use.
bool cg_chunks_forget(struct cg_copyset *copyset);
// Nobody is expected to need the chunk soon: it leaves before all others, its descriptor now.
void cg_chunk_cool(struct cg_chunk *chunk);
// The file is gone.
void cg_chunk_deleted(struct cg_chunk *chunk);
// It is no longer dirty, and may leave.
void cg_chunk_mark_clean(struct cg_chunk *chunk);

// ---- chunk.c
// The chunk if it is in memory, without a reference.
struct cg_chunk *cg_chunk_find(const struct cg_copyset *copyset, uint64_t id);
// All of a copyset that are in memory, one after the other: the one behind `chunk`, NULL: the
// first. NULL at the end. Chunks may come and go between the calls.
struct cg_chunk *cg_chunk_next(const struct cg_copyset *copyset, struct cg_chunk *chunk);
// Whether a chunk here has had versions, ever: programs that know none must not open the folder.
void cg_chunks_note_snapshots(struct cg_store *store);
bool cg_chunks_had_snapshots(const struct cg_store *store); // any thread
// Above that an id says how its segment is spread (gateway/mds/volumes/layout.py).
#define CG_CHUNK_NUMBER_MASK ((UINT64_C(1) << 40) - 1)
// The highest number of a chunk that is here, or was since the start: the part of its id that the
// metadata server counts up. A start tells what it finds.
uint64_t cg_chunk_highest(const struct cg_store *store);
void cg_chunk_met(struct cg_store *store, uint64_t id);

// Its metadata is what these say; `slot` as on the disk, of which only the blocks count, NULL:
// there are none.
void cg_chunk_adopt(struct cg_chunk *chunk, const struct cg_chunk_header *header,
                    const uint8_t *slot);
// What the next metadata slot says of it, but for the table of versions.
struct cg_chunk_header cg_chunk_next_header(const struct cg_chunk *chunk);
// For a file that has the chunk's entries up to `index`, and those of its last swap.
struct cg_chunk_complete cg_chunk_complete_at(const struct cg_chunk *chunk, uint64_t index);
// Whether the file has space for the present versions of these blocks. Zeros may be a hole in it.
bool cg_chunk_has_space(const struct cg_chunk *chunk, uint32_t first, uint32_t count);
// The file is new: empty metadata.
void cg_chunk_created(struct cg_chunk *chunk);
// Another file may have been put in its place, without the payloads that bypassed the log.
void cg_chunk_replaced(struct cg_chunk *chunk);

// A dirty chunk has metadata that a checkpoint has to save.
void cg_chunk_mark_dirty(struct cg_chunk *chunk);
// The same if only these blocks and the applied index have changed, for which a patch may suffice.
void cg_chunk_mark_changed(struct cg_chunk *chunk, uint32_t first, uint32_t count);
// The file has new data in these blocks, which its next sync makes durable.
void cg_chunk_mark_unsynced(struct cg_chunk *chunk, uint32_t first, uint32_t count, bool cached);
// The chunk is a sole replica, and `slot`, its newest, needs new parity or a new region map.
bool cg_chunk_needs_protection(const struct cg_chunk *chunk, const uint8_t *slot);
// The part of the cache, as a divisor, that may be dirty for that reason.
#define CG_PROTECTED_PART_OF_CACHE 16U
uint32_t cg_chunks_dirty(const struct cg_store *store);
// All dirty ones, by `dirty`, into the caller's list; and back. They count as dirty all the while,
// until cg_chunk_mark_clean.
void cg_chunks_take_dirty(struct cg_store *store, struct cg_list *out);
void cg_chunks_return_dirty(struct cg_store *store, struct cg_list *chunks);

// A chunk that was LOADING is READY, or BROKEN with this status: who waited for that goes on,
// later.
void cg_chunk_loaded(struct cg_chunk *chunk, cg_status status);
// Something changed for which operations or reads of the chunk may wait: ops/ looks at the end of
// this turn of the loop.
void cg_chunk_wake(struct cg_chunk *chunk);

// ---- descriptors.c
void cg_chunk_path(const struct cg_copyset *copyset, uint64_t id, char out[CG_CHUNK_PATH_MAX]);
// Opens the file if need be; 0 or -errno.
int cg_chunk_open(struct cg_chunk *chunk, bool create);
// The same for data to be written. A chunk that does not exist gets a file of its length, and is
// none still.
int cg_chunk_open_to_write(struct cg_chunk *chunk);
// Makes the file as long as a new one, unless it is; 0 or -errno.
int cg_chunk_file_extend(struct cg_store *store, int handle);
// A predecessor that was killed may have left direct writes of the open file under way, which must
// not come after ours. Blocking.
void cg_chunk_await_predecessor(struct cg_chunk *chunk);
void cg_chunk_close(struct cg_chunk *chunk);
// Whether the file is closed, and opening it for direct writes would close another.
bool cg_chunk_open_evicts(const struct cg_chunk *chunk);
// Closes those used longest ago until there are no more than allowed.
void cg_chunks_close_surplus(struct cg_store *store);
// Takes the open file away from the chunk, with its reference; NULL if there is none.
struct cg_chunk_file *cg_chunk_detach(struct cg_chunk *chunk);
struct cg_chunk_file *cg_chunk_file_ref(struct cg_chunk_file *file);
void cg_chunk_file_unref(struct cg_store *store, struct cg_chunk_file *file);
// Opens the door for local readers (local_map.h) beside the server at `address`. Returns 0, -errno,
// or -ENOTSUP without a share_folder.
int cg_store_share(struct cg_store *store, const char *address);

// Closes a file of which the caller has the last reference; any thread, but nobody else uses it.
void cg_chunk_file_close(struct cg_disk *disk, const struct cg_chunk_file *file);
// Frees a file that cg_chunk_file_close has closed.
void cg_chunk_file_free(struct cg_store *store, struct cg_chunk_file *file);

// ---- direct.c: writes of chunk files, through the page cache and past it
// The caller has a reference to the chunk, and to the file.

struct cg_cached_write {
    // The caller's: called when it may begin, which it does by cg_cached_write_begin once more.
    void (*go_on)(struct cg_cached_write *write);
    // direct.c's; false at first.
    bool admitted;
    struct cg_list node;
};
// True: the file may be written through the page cache, until cg_cached_write_end. False: `go_on`
// follows.
bool cg_cached_write_begin(struct cg_chunk *chunk, struct cg_cached_write *write);
void cg_cached_write_end(struct cg_chunk *chunk);
// Whether the next function would succeed now, as far as is known without opening the file.
bool cg_direct_write_possible(const struct cg_chunk *chunk, uint32_t length);
// The handle for a write of so many bytes past the page cache, until cg_direct_write_end. Negative:
// it has to go through it.
int cg_direct_write_begin(struct cg_chunk *chunk, struct cg_chunk_file *file, uint32_t length);
void cg_direct_write_end(struct cg_chunk *chunk, uint32_t length);
// The handle for reads past the page cache; negative: they have to go through it.
int cg_direct_read_handle(struct cg_chunk *chunk, struct cg_chunk_file *file);

// ---- load.c
// The chunk, with a reference; NULL if there is no room. It may be LOADING. `recovering`: for an
// entry that may have been applied before the start, in part. So it may be in the file already, and
// a metadata slot may have been torn.
struct cg_chunk *cg_chunk_get(struct cg_copyset *copyset, uint64_t id, bool recovering);
// Reads the metadata of a BROKEN chunk that is in use once more.
void cg_chunk_reload(struct cg_chunk *chunk);
// A BROKEN chunk, of which the caller has a reference, so that its file is to be replaced:
// operations and reads of it wait from now on. The file put in its place has to be as of an index
// not below cg_copyset_delivered() now.
void cg_chunk_hold(struct cg_chunk *chunk);
// It is loaded anew, and the caller's reference dropped.
void cg_chunk_release(struct cg_chunk *chunk);

// ---- unborn.c
// Now and then: removes files that were made for entries which came to nothing.
void cg_chunks_remove_unborn(struct cg_copyset *copyset);

// ---- salvage.c
// Makes the metadata of a LOADING chunk anew, from what is left of its file. SUCCESS: it is begun,
// and cg_chunk_loaded follows, later. CRC_FAIL: there are other replicas, which have the chunk.
// Otherwise it cannot be done now. Of a doubtful chunk nothing is said in the log.
cg_status cg_salvage_start(struct cg_chunk *chunk);

// ---- block_read.c

// What a cell of the chunk's file (versions.h) has to hold.
struct cg_cell_content {
    uint32_t crc;
    uint64_t snapshot; // that shows the older version which is there; 0: it is the present one
};
// False: nothing.
bool cg_chunk_cell(const struct cg_chunk *chunk, uint32_t cell, struct cg_cell_content *out);

// A verified read of whole blocks.
struct cg_block_read {
    // The caller's. It holds a reference to the chunk.
    struct cg_chunk *chunk;
    uint32_t first; // blocks
    uint32_t count;
    uint64_t snapshot;                                          // as it shows them; 0: as they are
    uint8_t *data;                                              // count blocks, aligned
    void (*done)(struct cg_block_read *read, cg_status status); // maybe inside cg_block_read_start
    // The result, with status OVERLOAD: an entry that is being applied was in the way; read again
    // when it is through.
    bool raced;
    // block_read.c's.
    struct cg_chunk_file *file;
    struct cg_file_op op;
    struct iovec iov;
    struct cg_wal_gather *gather; // of those in the backlog; NULL: there are none
    uint32_t filled;              // bytes
    uint32_t changes;
    unsigned attempts;
    uint64_t file_stamp;
    uint32_t unreadable; // blocks that the disk did not give back
};

// True if the read waits for the chunk's file: `done` has not been called yet.
bool cg_block_read_start(struct cg_block_read *read);

// The CRC-32C of all that was read, combined from the blocks' stored ones. Only inside `done`, with
// SUCCESS.
uint32_t cg_block_read_crc(const struct cg_block_read *read);

#endif
