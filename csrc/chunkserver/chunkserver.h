// SPDX-License-Identifier: BSD-3-Clause
//
// A chunkserver as its host process sees it: one disk folder, one reactor thread that serves
// ChunkService, CliService2 and RaftService over baidu_std. The calls below may come from any
// thread; they hand the work to the reactor and wait for it, so they may block for as long as a
// durable write takes.
#ifndef CG_CHUNKSERVER_CHUNKSERVER_H
#define CG_CHUNKSERVER_CHUNKSERVER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "chunkserver/copyset/epoch_table.h"
#include "chunkserver/log/copyset_log.h"
#include "chunkserver/peers/peers.h"
#include "chunkserver/recovery/recovery.h"
#include "chunkserver/service/access.h"
#include "chunkserver/store/store.h"
#include "rpc/home.h"

struct cg_chunkserver;

struct cg_chunkserver_options {
    const char *folder;    // exists; empty or formatted before
    const char *listen;    // comma-separated endpoints, see rpc/endpoint.h; a port of 0 picks one
    const char *advertise; // "ip:port" that GetLeader answers; NULL: the first TCP endpoint bound
    const char *identity;  // directory (rpc/tls.h), with the role chunkserver; NULL: none
    uint64_t wal_bytes;    // 0: 1 GiB
    // Buffers of requests in flight; 0: 64 MiB. Beyond it: OVERLOAD. Besides, entries of the logs
    // stay in memory for members that lag, up to half as much or 32 MiB.
    uint64_t memory_bytes;
    // What the metadata of chunks may take, 1.4 GiB for each TiB in use; 0: 90 MiB.
    uint64_t chunk_cache_bytes;
    uint32_t inflight_max; // requests in flight; 0: 5000. Beyond it: OVERLOAD
    // Free space kept back: new blocks are refused (NOSPACE) below; 0: 64 MiB.
    uint64_t reserve_bytes;
    uint64_t scrub_rate;     // bytes per second that the scrub reads at most; 0: no scrub
    uint64_t scrub_period_s; // from the begin of one pass to the next; 0: a week
    uint64_t copy_rate;      // bytes per second that replicas are copied with; 0: 100 MiB
    int backlog;             // enum cg_backlog_use
    int reactor_backend;     // enum cg_reactor_backend
    bool no_fair_admission;  // see ops/fair.h
    bool silent;             // nothing is served, nor said to others, before cg_chunkserver_admit
};

// Opens the folder, replays the log and, unless `silent`, starts serving. Returns 0 or -errno with
// a sentence in `error`.
int cg_chunkserver_start(const struct cg_chunkserver_options *options, struct cg_chunkserver **out,
                         char *error, size_t error_size);

// The cluster knows that this folder is the one that it is to be: the replicas of a `silent`
// chunkserver take part from now on, and clients are let in. Blocks until those without others have
// applied their log. Returns 0 (also if it was admitted before), or -errno with a sentence in
// `error`; then it can only be stopped.
// Others are told that this is the start `self` of `chunkserver`.
int cg_chunkserver_admit(struct cg_chunkserver *server, uint32_t chunkserver,
                         struct cg_raft_speaker self, char *error, size_t error_size);

// Stops accepting, finishes what is in flight, writes a checkpoint, frees everything.
void cg_chunkserver_stop(struct cg_chunkserver *server);

// The disk's uuid (36 characters and NUL), made when the folder was first used.
void cg_chunkserver_uuid(const struct cg_chunkserver *server, char out[37]);

// The endpoint that was bound, "ip:port" (the first TCP one; else the unix path).
void cg_chunkserver_address(const struct cg_chunkserver *server, char *out, size_t size);

// The reactor's thread for clients of this process that want to live there, and the chunkserver as
// they reach it. They have to leave before cg_chunkserver_stop. After cg_chunkserver_admit, and
// with one replica only: the thread waits for nobody but the disk.
void cg_chunkserver_home(struct cg_chunkserver *server, struct cg_home *out);

// An eventfd that becomes readable when who leads, the term or the members of any copyset have
// changed, or when the access list may be outdated. Open until cg_chunkserver_stop.
int cg_chunkserver_event_fd(const struct cg_chunkserver *server);

// Where a chunkserver of the cluster is, this one included: "ip:port", and which start of it is the
// last one (0: that is not known). May block to resolve a name.
// 0, -EINVAL, -EHOSTUNREACH, or as cg_peers_set.
int cg_chunkserver_set_peer(struct cg_chunkserver *server, uint32_t chunkserver,
                            uint32_t incarnation, const char *address);

// ---- Access control: see service/access.h. Without an identity these return -ENOTSUP.

// 0 or -ENOMEM. No certificate is admitted before the first call.
int cg_chunkserver_set_access(struct cg_chunkserver *server, struct cg_access_list list);
int cg_chunkserver_set_next_chunk(struct cg_chunkserver *server, uint64_t next_chunk);
int cg_chunkserver_access_report(struct cg_chunkserver *server, struct cg_access_report *out);

// ---- Copysets

// As cg_store_add_copyset: makes the replica durably if it is not there.
int cg_chunkserver_add_copyset(struct cg_chunkserver *server, const struct cg_copyset_spec *spec);

// Deletes the replica, which the copyset has removed as a member. 0 (also if it is not there),
// -EEXIST if it is there as another member than `member`, or the disk's error.
int cg_chunkserver_remove_copyset(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                                  uint64_t member);

// Begins a change of the members, or hands leadership over: as cg_copyset_log_change_as_planned and
// cg_copyset_log_transfer; -ENOENT if the copyset is not here.
int cg_chunkserver_change(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                          enum cg_raft_change kind, uint64_t member, struct cg_raft_plan plan);
int cg_chunkserver_transfer(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                            uint64_t member);

// As cg_copyset_log_probe; cg_chunkserver_copysets shows the answers. -ENOENT as above.
int cg_chunkserver_probe(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset);

// Silences a replica until the next start, and leaves its files. -ENOENT if `member` is not here.
int cg_chunkserver_silence(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                           uint64_t member);

// What another member lacks, as its leader estimates it.
struct cg_chunkserver_lag {
    bool needs_copy;     // of the state, also while it waits for its turn
    uint64_t left_bytes; // of the log, or of the state if it needs a copy
    uint64_t sent_bytes; // of the state; grows while the member copies
};

struct cg_chunkserver_copyset {
    uint32_t pool;
    uint32_t copyset;
    uint64_t member;
    bool incomplete; // its state is being copied: what its log had does not count
    bool idle;       // nothing waits for its leader; see cg_store_want_leaders
    struct cg_copyset_log_status log;
    struct cg_chunkserver_lag lag[CG_RAFT_MEMBERS_MAX]; // in the order of log.peer
};

// The replicas here, at most `max`; returns how many there are.
uint32_t cg_chunkserver_copysets(struct cg_chunkserver *server, struct cg_chunkserver_copyset *out,
                                 uint32_t max);

// Raises volumes' epochs in every copyset through the log; a lower one than known changes nothing.
// 0: they are in all copysets here. -EAGAIN: they are in those that this server leads, and some of
// the others' leaders are behind. -EBUSY: not even that; the server has too much to do. Or another
// errno, negative.
int cg_chunkserver_raise_epochs(struct cg_chunkserver *server, const struct cg_epoch *epochs,
                                uint32_t count);

// Deletes a chunk that the MDS has given up (its id is never used again). `file_id` and `place`
// (chunks/format.h) say whose it was, 0: not known. 0 also if it is not there, and if it is another
// volume's: then it stays, with a line in the log. -EPERM: this server does not lead the copyset.
int cg_chunkserver_reclaim(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                           uint64_t chunk, uint64_t file_id, uint64_t place);

// Has a chunk forget what none of the volume's snapshots needs: `snapshots` are their numbers,
// ascending, and `sn` the volume's when there were these. As for cg_chunkserver_reclaim; -EINVAL:
// the numbers are not in order, or there are too many.
//
// The call returns when the entry is committed. The chunk then stays locked until its holes, up to
// thousands, are punched. -EBUSY: the disk is doing that for another chunk; call again soon.
int cg_chunkserver_prune(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                         uint64_t chunk, uint64_t file_id, uint64_t place, uint64_t sn,
                         const uint64_t *snapshots, uint32_t count);

// Sets `lacks[i]` to 1 if the copyset has no chunk `ids[i]`, and to 0 if it has or may have it.
// Reads no disk. The result is as recent as the last of the two calls above that has succeeded in
// the copyset. -EPERM: this server has no replica of it.
int cg_chunkserver_lacks(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                         const uint64_t *ids, uint32_t count, uint8_t *lacks);

#define CG_INVENTORY_PAGE 512U

struct cg_chunkserver_chunk {
    uint64_t id;
    uint64_t file_id; // the volume's; 0: not known, or the chunk's metadata is damaged
    uint64_t place;   // in that volume (chunks/format.h); 0: not known
};

// The chunks of a copyset that this server leads, from the id `from` on, in ascending order.
// Returns how many, at most CG_INVENTORY_PAGE; *next is where the next page begins, 0 after the
// last one. -ENOENT: no such copyset. -EPERM: it does not lead. -EAGAIN: short of memory or the
// like.
int cg_chunkserver_inventory(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                             uint64_t from, struct cg_chunkserver_chunk out[CG_INVENTORY_PAGE],
                             uint64_t *next);

// The volumes' epochs that a copyset which this server leads knows, at most `max`; then, with
// CG_EPOCH_PURGED, the first and the last volume of each range of purged ones. Returns how many
// there are, or -EPERM: it does not lead.
int cg_chunkserver_epochs(struct cg_chunkserver *server, uint32_t pool, uint32_t copyset,
                          struct cg_epoch *out, uint32_t max);

// Begins a pass of the scrub for `request`, see cg_store_scrub. 0, or -ENOTSUP if it is off.
int cg_chunkserver_scrub(struct cg_chunkserver *server, uint64_t request);

// Copies replicas, in both directions, with at most `rate` bytes per second from now on; 0: as the
// options say, which is never exceeded.
void cg_chunkserver_limit_copies(struct cg_chunkserver *server, uint64_t rate);

// Keeps so many free bytes from new data, besides the reserve.
void cg_chunkserver_hold_back(struct cg_chunkserver *server, uint64_t bytes);

// The known bad blocks, at most `max`; returns how many were copied.
uint32_t cg_chunkserver_bad_blocks(struct cg_chunkserver *server, struct cg_bad_block *out,
                                   uint32_t max);
// The chunks that differ from another replica, or are suspected to; returns how many.
uint32_t cg_chunkserver_differences(struct cg_chunkserver *server,
                                    struct cg_difference out[CG_DIFFERENCES_MAX]);
// Each of them waits for the snapshots of its volume.
void cg_chunkserver_tell_snapshots(struct cg_chunkserver *server, uint64_t file_id,
                                   const struct cg_snapshot_list *snapshots);

struct cg_chunkserver_stats {
    uint64_t reads, writes, others, overloads, errors;
    uint64_t read_bytes, written_bytes;
    uint64_t damaged_requests; // that failed the checksums of their frames
    uint64_t wal_batches, wal_records, wal_bytes, wal_used, wal_capacity, wal_throttled_ns;
    uint64_t log_position; // of what is durable: it never becomes less, not by a crash either
    uint64_t checkpoints;
    uint64_t capacity_bytes, free_bytes;
    uint64_t room_bytes;                // for new data
    uint64_t free_inodes, total_inodes; // 0 in all: no limit
    int shortage;                       // enum cg_shortage
    uint32_t copysets, leaders, connections;
    int disk_error;         // 0, or the errno that retired the disk
    uint64_t highest_chunk; // number of the chunks that are here, or were since the start
    struct cg_scrub_stats scrub;
    struct cg_peers_stats peers;
    struct cg_log_set_stats log;
    struct cg_backlog_stats backlog;
    struct cg_shadow_stats shadows;
    uint64_t repacked_bytes;
    uint64_t chunk_cache_bytes, chunk_evictions;
    uint32_t dirty_chunks;
    struct cg_recovery_stats copy;
    struct cg_latency wal_latency;
    bool uses_rdma;
    struct cg_rdma_report transport;
};
void cg_chunkserver_stats(struct cg_chunkserver *server, struct cg_chunkserver_stats *out);

// The same and more, in the text form that Prometheus reads: what GET /metrics answers at the
// chunkserver's endpoints, but also before it is admitted. The caller frees it; NULL when memory is
// short.
char *cg_chunkserver_metrics(struct cg_chunkserver *server);

// Before a stop: calls that wait for space in the log fail instead. Any thread.
void cg_chunkserver_stop_waiting(struct cg_chunkserver *server);

#endif
