// SPDX-License-Identifier: BSD-3-Clause
//
// What a chunkserver counts, as text that Prometheus reads. Only the metrics named copyset_* have
// a series for each copyset, so that a large cluster can drop them by that prefix.
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/metrics.h"
#include "chunkserver/state.h"

#define PREFIX "copygate_chunkserver_"

struct metric {
    const char *name; // a counter if it ends with _total
    const char *help;
    uint64_t value;
};

static bool is_counter(const char *name) {
    size_t length = strlen(name);
    return length > 6 && strcmp(name + length - 6, "_total") == 0;
}

static void write_metrics(FILE *out, const struct metric *metrics, size_t count) {
    for (size_t i = 0; i < count; i++) {
        const struct metric *metric = &metrics[i];
        cg_metrics_head(out, metric->name, is_counter(metric->name) ? "counter" : "gauge",
                        metric->help);
        fprintf(out, "%s %" PRIu64 "\n", metric->name, metric->value);
    }
}

// ---- The server and its disk

static void write_server(FILE *out, const struct cg_chunkserver *server,
                         const struct cg_chunkserver_stats *s) {
    const struct metric metrics[] = {
        {PREFIX "overloads_total", "Requests rejected with OVERLOAD.", s->overloads},
        {PREFIX "errors_total", "Requests that failed.", s->errors},
        {PREFIX "delayed_writes_total", "Writes of busy volumes that waited for fair admission.",
         cg_ops_delayed(server->store)},
        {PREFIX "network_checksum_errors_total", "Requests and replies that arrived damaged.",
         s->damaged_requests + s->peers.checksum_errors},
        {PREFIX "read_bytes_total", "Bytes read by requests.", s->read_bytes},
        {PREFIX "written_bytes_total", "Bytes written by requests.", s->written_bytes},
        {PREFIX "admitted", "1 if the metadata server has admitted this chunkserver.",
         server->admitted},
        {PREFIX "connections", "Connections.", s->connections},
        {PREFIX "copysets", "Replicas on this chunkserver.", s->copysets},
        {PREFIX "leaders", "Copysets that this chunkserver leads and serves.", s->leaders},
        {PREFIX "disk_error", "The errno that retired the disk, or 0 if the disk works.",
         (uint64_t)s->disk_error},
        {PREFIX "capacity_bytes", "Size of the disk's file system.", s->capacity_bytes},
        {PREFIX "free_bytes", "Free space.", s->free_bytes},
        {PREFIX "room_bytes", "Free space available for new data.", s->room_bytes},
        {PREFIX "wal_batches_total", "Batches written to the log.", s->wal_batches},
        {PREFIX "wal_records_total", "Records written to the log.", s->wal_records},
        {PREFIX "wal_bytes_total", "Bytes written to the log.", s->wal_bytes},
        {PREFIX "wal_used_bytes", "Bytes of the log in use.", s->wal_used},
        {PREFIX "wal_capacity_bytes", "Maximum size of the log.", s->wal_capacity},
        {PREFIX "checkpoints_total", "Checkpoints.", s->checkpoints},
        {PREFIX "dirty_chunks", "Chunks that the next checkpoint has to save.", s->dirty_chunks},
        {PREFIX "chunk_cache_bytes", "Memory used by cached chunk metadata.", s->chunk_cache_bytes},
        {PREFIX "chunk_cache_evictions_total",
         "Active chunks evicted from the cache because --chunk-cache is too small.",
         s->chunk_evictions},
        {PREFIX "backlog_blocks",
         "4 KiB blocks whose newest data is only in the log or a shadow file (the backlog).",
         s->backlog.blocks},
        {PREFIX "backlog_added_blocks_total", "Blocks added to the backlog.",
         s->backlog.added_blocks},
        {PREFIX "backlog_home_blocks_total", "Backlog blocks written back to their chunk files.",
         s->backlog.home_blocks},
        {PREFIX "backlog_read_blocks_total", "Blocks that were read from the log for requests.",
         s->backlog.read_blocks},
        {PREFIX "shadow_bytes", "Disk space of shadow files, which take sequential overwrites.",
         s->shadows.bytes},
        {PREFIX "shadow_swaps_total", "Chunk files replaced by their shadow files.",
         s->shadows.swaps},
        {PREFIX "repacked_bytes_total", "Bytes copied to undo the redirection by snapshots.",
         s->repacked_bytes},
        {PREFIX "shadow_swapped_bytes_total", "Bytes of overwrites that these swaps put in place.",
         s->shadows.swapped_bytes},
        {PREFIX "bad_blocks", "Blocks that are known to be bad.", s->scrub.bad_blocks},
        {PREFIX "differing_chunks", "Chunks that are known to differ from another replica.",
         s->scrub.differing},
        {PREFIX "log_entries", "Durable log entries cached in memory.", s->log.cached_entries},
        {PREFIX "log_entry_bytes", "Payload bytes of the log entries cached in memory.",
         s->log.cached_bytes},
        {PREFIX "log_bypassed_bytes_total", "Bytes of large writes that bypassed the log.",
         s->log.bypassed_bytes},
        {PREFIX "log_recalled_bytes_total",
         "Bytes that bypassed the log and were logged later, before an overwrite.",
         s->log.recalled_bytes},
        {PREFIX "log_fetches_total",
         "Batches read back from the log for entries that were not in memory.", s->log.fetches},
        {PREFIX "raft_frames_sent_total", "Frames sent to other chunkservers.",
         s->peers.frames_sent},
        {PREFIX "raft_messages_sent_total", "Raft messages sent to other chunkservers.",
         s->peers.messages_sent},
        {PREFIX "raft_bytes_sent_total", "Bytes of Raft frames sent to other chunkservers.",
         s->peers.bytes_sent},
        {PREFIX "raft_frames_received_total", "Frames received from other chunkservers.",
         s->peers.frames_received},
        {PREFIX "raft_messages_received_total", "Raft messages received from other chunkservers.",
         s->peers.messages_received},
        {PREFIX "raft_bytes_received_total",
         "Bytes of Raft frames received from other chunkservers.", s->peers.bytes_received},
        {PREFIX "raft_messages_dropped_total", "Messages dropped instead of sent.",
         s->peers.messages_dropped},
        {PREFIX "raft_frames_refused_total", "Frames rejected as invalid or damaged.",
         s->peers.frames_refused},
        {PREFIX "raft_frames_outdated_total",
         "Frames from another cluster or from a superseded chunkserver instance.",
         s->peers.frames_outdated},
        {PREFIX "raft_frames_misled_total",
         "Frames addressed to another instance of this chunkserver.", s->peers.frames_misled},
        {PREFIX "raft_messages_strayed_total",
         "Messages for copysets that are not on this chunkserver.", s->peers.messages_strayed},
        {PREFIX "peers_down", "Other chunkservers that are unreachable.", s->peers.peers_down},
        {PREFIX "snapshots_receiving", "Copysets whose state is being copied to this chunkserver.",
         s->copy.receiving},
        {PREFIX "snapshots_sending", "Replicas that are copying state from this chunkserver.",
         s->copy.sending},
        {PREFIX "copied_bytes_total", "Bytes of chunks copied to this chunkserver.",
         s->copy.received_bytes},
        {PREFIX "repaired_blocks_total", "Bad blocks repaired from other replicas.",
         s->copy.repaired_blocks},
    };
    write_metrics(out, metrics, sizeof(metrics) / sizeof(metrics[0]));
}

// ---- How long things take

static void write_latencies(FILE *out, const struct cg_chunkserver *server,
                            const struct cg_chunkserver_stats *stats) {
    const struct cg_service_stats *service = &server->service.stats;
    const char *name = PREFIX "request_duration_seconds";
    cg_metrics_head(out, name, "histogram",
                    "Time from receiving a client request to completing it.");
    cg_metrics_latency(out, name, "operation=\"read\"", &service->read_latency);
    cg_metrics_latency(out, name, "operation=\"write\"", &service->write_latency);
    cg_metrics_latency(out, name, "operation=\"other\"", &service->other_latency);
    name = PREFIX "wal_write_duration_seconds";
    cg_metrics_head(out, name, "histogram", "Time that the disk takes for one log write.");
    cg_metrics_latency(out, name, "", &stats->wal_latency);
    name = PREFIX "wal_throttled_seconds_total";
    cg_metrics_head(out, name, "counter",
                    "Time that log writes waited for a checkpoint to advance.");
    uint64_t throttled_ms = stats->wal_throttled_ns / 1000000;
    fprintf(out, "%s %" PRIu64 ".%03" PRIu64 "\n", name, throttled_ms / 1000, throttled_ms % 1000);
}

// ---- Copysets

static uint64_t larger(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static void write_copysets(FILE *out, struct cg_store *store) {
    uint64_t leaderless = 0;
    uint64_t member_lag = 0;
    uint64_t apply_lag = 0;
    for (uint32_t i = 0; i < cg_store_copyset_count(store); i++) {
        struct cg_copyset_log_status log;
        cg_copyset_log_status(cg_copyset_raft(cg_store_copyset_at(store, i)), &log);
        leaderless += log.leader == 0;
        if (log.commit_index > log.applied_index) {
            apply_lag = larger(apply_lag, log.commit_index - log.applied_index);
        }
        for (uint32_t j = 0; j < log.peer_count; j++) {
            uint64_t match = log.peer[j].progress.match;
            member_lag = larger(member_lag, match < log.last_index ? log.last_index - match : 0);
        }
    }
    const struct metric metrics[] = {
        {PREFIX "copysets_leaderless", "Replicas on this chunkserver with no known leader.",
         leaderless},
        {PREFIX "member_lag_entries",
         "Largest follower lag, in entries, among the copysets that this chunkserver leads.",
         member_lag},
        {PREFIX "apply_lag_entries",
         "Largest number of committed but unapplied entries in any copyset.", apply_lag},
    };
    write_metrics(out, metrics, sizeof(metrics) / sizeof(metrics[0]));
}

#define COPYSET_GAUGES 7

struct copyset_gauges {
    struct metric gauge[COPYSET_GAUGES];
};

static struct copyset_gauges copyset_gauges(const struct cg_copyset_log_status *log) {
    return (struct copyset_gauges){{
        {PREFIX "copyset_role", "0 follower, 1 pre-candidate, 2 candidate, 3 leader, 4 retired.",
         log->role},
        {PREFIX "copyset_serves", "1 if this replica is the leader and is ready.", log->ready},
        {PREFIX "copyset_term", "The Raft term.", log->term},
        {PREFIX "copyset_last_index", "Index of the last log entry.", log->last_index},
        {PREFIX "copyset_durable_index", "Index of the last entry that is durable on this replica.",
         log->durable_index},
        {PREFIX "copyset_commit_index", "Index of the last entry known to be committed.",
         log->commit_index},
        {PREFIX "copyset_applied_index", "Index of the last applied entry.", log->applied_index},
    }};
}

// Starts a sample. The caller adds its own labels, the closing brace and the value.
static void begin_copyset_sample(FILE *out, const char *name, struct cg_copyset *copyset) {
    fprintf(out, "%s{pool=\"%" PRIu32 "\",copyset=\"%" PRIu32 "\"", name, cg_copyset_pool(copyset),
            cg_copyset_id(copyset));
}

static void write_copyset_gauges(FILE *out, struct cg_store *store) {
    struct cg_copyset_log_status log = {0};
    const struct copyset_gauges heads = copyset_gauges(&log);
    for (unsigned g = 0; g < COPYSET_GAUGES; g++) {
        cg_metrics_head(out, heads.gauge[g].name, "gauge", heads.gauge[g].help);
        for (uint32_t i = 0; i < cg_store_copyset_count(store); i++) {
            struct cg_copyset *copyset = cg_store_copyset_at(store, i);
            cg_copyset_log_status(cg_copyset_raft(copyset), &log);
            begin_copyset_sample(out, heads.gauge[g].name, copyset);
            fprintf(out, "} %" PRIu64 "\n", copyset_gauges(&log).gauge[g].value);
        }
    }
}

static void write_member_lags(FILE *out, struct cg_store *store) {
    const char *name = PREFIX "copyset_member_lag";
    cg_metrics_head(out, name, "gauge",
                    "Entries by which a member lags, as reported by its leader.");
    for (uint32_t i = 0; i < cg_store_copyset_count(store); i++) {
        struct cg_copyset *copyset = cg_store_copyset_at(store, i);
        struct cg_copyset_log_status log;
        cg_copyset_log_status(cg_copyset_raft(copyset), &log);
        for (uint32_t j = 0; j < log.peer_count; j++) {
            uint64_t match = log.peer[j].progress.match;
            begin_copyset_sample(out, name, copyset);
            fprintf(out, ",member=\"%" PRIu64 "\"} %" PRIu64 "\n", log.peer[j].id,
                    match < log.last_index ? log.last_index - match : 0);
        }
    }
}

char *cg_metrics_answer(void *context) {
    struct cg_chunkserver *server = context;
    struct cg_chunkserver_stats stats;
    char *text = NULL;
    size_t size = 0;
    FILE *out = open_memstream(&text, &size);
    if (out == NULL) {
        return NULL;
    }
    cg_collect_stats(server, &stats);
    write_server(out, server, &stats);
    cg_rdma_write_metrics(out, PREFIX, &server->rdma_counts);
    write_latencies(out, server, &stats);
    write_copysets(out, server->store);
    write_copyset_gauges(out, server->store);
    write_member_lags(out, server->store);
    bool failed = ferror(out) != 0;
    if (fclose(out) != 0 || failed) {
        free(text);
        return NULL;
    }
    return text;
}
