// SPDX-License-Identifier: BSD-3-Clause
//
// The thread around the service. Everything, opening and replay included, happens on the reactor's
// thread.
#include "chunkserver/chunkserver.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/state.h"

#define MEMORY_DEFAULT (UINT64_C(64) << 20)
// Of entries in the logs' memory, in the buffers in which they came from clients and peers.
#define LOG_CACHE_MAX (UINT64_C(32) << 20)
// For what comes from peers and what is read back from the log, until it is logged and applied.
// Cached entries give way to it.
#define PEERS_MEMORY    (UINT64_C(160) << 20)
#define RESERVE_DEFAULT (UINT64_C(64) << 20)
#define WAL_DEFAULT     (UINT64_C(1) << 30)
// At most: a checkpoint's, one for writes, one for the scrub, two for copying.
#define POOL_THREADS (CG_FLUSHES + 4)

// ---- What the store tells

void cg_wake_host(struct cg_chunkserver *server) {
    uint64_t one = 1;
    // It can only fail when the counter is full: then the descriptor has been readable for long.
    ssize_t n = write(server->event_fd, &one, sizeof(one));
    (void)n;
}

static void role_changed(void *context, struct cg_copyset *copyset) {
    (void)copyset;
    cg_wake_host(context);
}

static void access_outdated(void *context) {
    cg_wake_host(context);
}

static void send_message(void *context, uint64_t group, const struct cg_raft_message *message,
                         struct cg_log_entry *const *entries) {
    struct cg_chunkserver *server = context;
    cg_peers_send(server->peers, group, message, entries);
}

static void send_snapshot(void *context, struct cg_copyset *copyset, uint64_t member) {
    const struct cg_chunkserver *server = context;
    cg_recovery_send_snapshot(server->recovery, copyset, member);
}

static void damaged(void *context, struct cg_copyset *copyset, uint64_t chunk_id, uint32_t block) {
    const struct cg_chunkserver *server = context;
    cg_recovery_damaged(server->recovery, copyset, chunk_id, block);
}

static void repair(void *context, struct cg_repair_wait *wanted) {
    const struct cg_chunkserver *server = context;
    cg_recovery_repair(server->recovery, wanted);
}

// ---- The thread

// What requests in flight may take.
static uint64_t memory_of(const struct cg_chunkserver_options *options) {
    return options->memory_bytes != 0 ? options->memory_bytes : MEMORY_DEFAULT;
}

static uint64_t log_cache_of(const struct cg_chunkserver_options *options) {
    uint64_t half = memory_of(options) / 2;
    return half < LOG_CACHE_MAX ? half : LOG_CACHE_MAX;
}

// Shares out the files that the process may have open, and keeps the disk's.
static int share_files(struct cg_chunkserver *server) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) < 0) {
        return -errno;
    }
    uint64_t log_bytes = server->options.wal_bytes != 0 ? server->options.wal_bytes : WAL_DEFAULT;
    uint64_t needed = cg_limits_share(limit.rlim_cur, log_bytes, &server->limits);
    if (needed != 0) {
        snprintf(server->error, server->error_size,
                 "the open file limit is %" PRIu64 ", but at least %" PRIu64
                 " is required: raise the limit (LimitNOFILE= in systemd, or ulimit -n)",
                 (uint64_t)limit.rlim_cur, needed);
        return -EMFILE;
    }
    cg_log(CG_LOG_INFO,
           "open file limit %" PRIu64 ": %" PRIu32 " connections, %" PRIu32 " chunk files, %" PRIu32
           " for the log and temporary use",
           (uint64_t)limit.rlim_cur, server->limits.connections, server->limits.chunk_files,
           server->limits.disk_files - server->limits.chunk_files);
    int result = cg_disk_reserve(server->disk, server->limits.disk_files);
    if (result != 0) {
        snprintf(server->error, server->error_size,
                 "cannot reserve %" PRIu32 " file descriptors for the disk: %s",
                 server->limits.disk_files, strerror(-result));
    }
    return result;
}

static void reclaim_entries(void *context, size_t bytes) {
    const struct cg_chunkserver *server = context;
    if (server->store != NULL) {
        cg_log_set_reclaim(server->store->log_set, bytes);
    }
}

static int open_pools(struct cg_chunkserver *server) {
    const struct cg_chunkserver_options *options = &server->options;
    int result = cg_buffer_pool_create(memory_of(options) + log_cache_of(options), &server->pool);
    if (result == 0) {
        result = cg_buffer_pool_create(PEERS_MEMORY, &server->peers_pool);
    }
    if (result != 0) {
        snprintf(server->error, server->error_size, "cannot create the buffer pools: %s",
                 strerror(-result));
        return result;
    }
    cg_buffer_pool_use_huge_pages(server->pool);
    cg_buffer_pool_use_huge_pages(server->peers_pool);
    cg_buffer_pool_set_reclaim(server->peers_pool, reclaim_entries, server);
    return 0;
}

static int open_store(struct cg_chunkserver *server) {
    const struct cg_chunkserver_options *options = &server->options;
    struct cg_reactor_options reactor_options = {
        .backend = (enum cg_reactor_backend)options->reactor_backend, .pool_threads = POOL_THREADS};
    int result = cg_reactor_create(&reactor_options, &server->reactor);
    if (result != 0) {
        snprintf(server->error, server->error_size, "cannot start the event loop: %s",
                 strerror(-result));
        return result;
    }
    result = cg_disk_open(options->folder, server->reactor, &server->disk);
    if (result != 0) {
        snprintf(server->error, server->error_size, "cannot use the directory %s: %s",
                 options->folder,
                 result == -EBUSY ? "it is in use by another process" : strerror(-result));
        return result;
    }
    result = share_files(server);
    if (result == 0) {
        result = open_pools(server);
    }
    if (result == 0) {
        result = cg_open_peers(server);
    }
    if (result == 0) {
        struct cg_recovery_options recovery_options = {.peers = server->peers,
                                                       .rate = options->copy_rate};
        result = cg_recovery_create(&recovery_options, &server->recovery);
    }
    if (result != 0) {
        return result;
    }
    struct cg_store_options store_options = {
        .reserve_bytes = options->reserve_bytes != 0 ? options->reserve_bytes : RESERVE_DEFAULT,
        .chunks_max = cg_store_chunks_in(options->chunk_cache_bytes),
        .descriptors_max = server->limits.chunk_files,
        .wal_bytes = options->wal_bytes,
        .backlog = (enum cg_backlog_use)options->backlog,
        .scrub_rate = options->scrub_rate,
        .scrub_period_s = options->scrub_period_s,
        .no_fair_admission = options->no_fair_admission,
        .silent = true,
        .share_folder = options->folder,
        .send = send_message,
        .send_context = server,
        .log_pool = server->peers_pool,
        .log_cache_bytes = log_cache_of(options),
        .events = {.role_changed = role_changed,
                   .send_snapshot = send_snapshot,
                   .damaged = damaged,
                   .repair = repair,
                   .context = server},
    };
    char why[512] = "";
    result = cg_store_open(server->disk, server->reactor, server->pool, &store_options,
                           &server->store, why, sizeof(why));
    if (result != 0) {
        snprintf(server->error, server->error_size, "%s: %s", options->folder, why);
    }
    return result;
}

// The replicas take part, and clients are let in. `error` gets a sentence.
static int begin(struct cg_chunkserver *server, char *error, size_t error_size) {
    char why[512] = "";
    int result = cg_store_begin(server->store, why, sizeof(why));
    if (result != 0) {
        snprintf(error, error_size, "%s: %s", server->options.folder, why);
        return result;
    }
    result = cg_recovery_start(server->recovery, server->store);
    if (result != 0) {
        snprintf(error, error_size, "cannot resume copying replicas: %s", strerror(-result));
        return result;
    }
    result = cg_watch_disk(server);
    if (result != 0) {
        snprintf(error, error_size, "out of memory");
        return result;
    }
    result = cg_server_open(server->server);
    if (result != 0) {
        snprintf(error, error_size, "cannot listen on %s: %s", server->options.listen,
                 strerror(-result));
        return result;
    }
    cg_open_door(server);
    server->admitted = true;
    return 0;
}

static void format_uuid(const uint8_t *in, char out[37]) {
    static const char digits[] = "0123456789abcdef";
    unsigned at = 0;
    for (unsigned i = 0; i < 16; i++) {
        if (i == 4 || i == 6 || i == 8 || i == 10) {
            out[at++] = '-';
        }
        out[at++] = digits[in[i] >> 4];
        out[at++] = digits[in[i] & 15];
    }
    out[at] = '\0';
}

static void close_all(struct cg_chunkserver *server) {
    cg_timer_disarm(&server->disk_check);
    cg_timer_disarm(&server->yield_timer);
    if (server->server != NULL) {
        cg_server_destroy(server->server);
        server->server = NULL;
    }
    if (server->recovery != NULL) {
        cg_recovery_stop(server->recovery);
        while (!cg_recovery_idle(server->recovery)) {
            if (cg_reactor_wait(server->reactor, CG_NS_PER_S) < 0) {
                break;
            }
        }
    }
    if (server->store != NULL) {
        // Requests without a connection still have to end.
        while (!cg_store_idle(server->store)) {
            if (cg_reactor_wait(server->reactor, CG_NS_PER_S) < 0) {
                break;
            }
        }
        cg_buffer_pool_set_reclaim(server->peers_pool, NULL, NULL);
        cg_store_close(server->store);
    }
    if (server->recovery != NULL && cg_recovery_idle(server->recovery)) {
        cg_recovery_destroy(server->recovery);
    }
    cg_peers_destroy(server->peers);
    cg_rdma_destroy(server->rdma);
    cg_buffer_pool_destroy(server->peers_pool);
    cg_buffer_pool_destroy(server->pool);
    if (server->disk != NULL) {
        cg_disk_close(server->disk);
    }
}

static void report_start(struct cg_chunkserver *server, int result) {
    pthread_mutex_lock(&server->mutex);
    server->start_result = result;
    server->started = true;
    pthread_cond_broadcast(&server->changed);
    pthread_mutex_unlock(&server->mutex);
}

// The MDS lets this server take part.
struct admission {
    uint32_t chunkserver; // its id
    struct cg_raft_speaker self;
    char *error;
    size_t error_size;
};

static void *thread_main(void *argument) {
    struct cg_chunkserver *server = argument;
    int result = open_store(server);
    if (result == 0) {
        format_uuid(cg_store_uuid(server->store), server->uuid);
        result = cg_open_service(server);
    }
    if (result == 0 && !server->options.silent) {
        result = begin(server, server->error, server->error_size);
    }
    if (result != 0) {
        close_all(server);
        report_start(server, result);
        return NULL;
    }
    report_start(server, 0);
    result = cg_reactor_run(server->reactor);
    // What begins drives the reactor: it cannot do so from inside a call.
    while (result == 0 && (server->admission != NULL || server->reopen.due)) {
        struct cg_host_call *call = server->admission;
        server->admission = NULL;
        if (call != NULL) {
            struct admission *admission = call->with;
            call->result = begin(server, admission->error, admission->error_size);
            cg_host_finish(call);
        } else {
            cg_reopen(server);
        }
        result = cg_reactor_run(server->reactor);
    }
    if (result != 0) {
        cg_log(CG_LOG_ERROR, "the chunkserver's event loop failed: %s", strerror(-result));
    }
    close_all(server);
    return NULL;
}

// ---- Starting and stopping

static void free_server(struct cg_chunkserver *server) {
    if (server->event_fd >= 0) {
        close(server->event_fd);
    }
    if (server->reactor != NULL) {
        cg_reactor_destroy(server->reactor);
    }
    pthread_cond_destroy(&server->changed);
    pthread_mutex_destroy(&server->mutex);
    cg_access_destroy(server->access);
    cg_identity_close(server->identity);
    free((void *)(uintptr_t)server->options.folder);
    free((void *)(uintptr_t)server->options.listen);
    free((void *)(uintptr_t)server->options.advertise);
    free(server);
}

static struct cg_chunkserver *make_server(const struct cg_chunkserver_options *options) {
    struct cg_chunkserver *server = calloc(1, sizeof(*server));
    if (server == NULL) {
        return NULL;
    }
    pthread_mutex_init(&server->mutex, NULL);
    pthread_cond_init(&server->changed, NULL);
    server->options = *options;
    server->options.identity = NULL; // the caller's
    server->options.folder = strdup(options->folder);
    server->options.listen = strdup(options->listen);
    server->options.advertise = options->advertise != NULL ? strdup(options->advertise) : NULL;
    server->event_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (server->options.folder == NULL || server->options.listen == NULL || server->event_fd < 0 ||
        (options->advertise != NULL && server->options.advertise == NULL)) {
        free_server(server);
        return NULL;
    }
    return server;
}

static int open_identity(struct cg_chunkserver *server, const char *directory) {
    char why[CG_IDENTITY_ERROR_SIZE] = "out of memory";
    int result = directory != NULL ? cg_identity_open(directory, &server->identity, why) : 0;
    if (result == 0 && server->identity != NULL) {
        result = cg_access_create(access_outdated, server, &server->access);
    }
    if (result != 0) {
        snprintf(server->error, server->error_size, "%s", why);
    }
    return result;
}

int cg_chunkserver_start(const struct cg_chunkserver_options *options, struct cg_chunkserver **out,
                         char *error, size_t error_size) {
    if (options->folder == NULL || options->listen == NULL) {
        snprintf(error, error_size, "a data directory and a listen address are required");
        return -EINVAL;
    }
    struct cg_chunkserver *server = make_server(options);
    if (server == NULL) {
        snprintf(error, error_size, "out of memory");
        return -ENOMEM;
    }
    server->error = error;
    server->error_size = error_size;
    int result = open_identity(server, options->identity);
    if (result != 0) {
        free_server(server);
        return result;
    }
    result = -pthread_create(&server->thread, NULL, thread_main, server);
    if (result != 0) {
        snprintf(error, error_size, "cannot start a thread: %s", strerror(-result));
        free_server(server);
        return result;
    }
    pthread_mutex_lock(&server->mutex);
    while (!server->started) {
        pthread_cond_wait(&server->changed, &server->mutex);
    }
    result = server->start_result;
    pthread_mutex_unlock(&server->mutex);
    if (result != 0) {
        pthread_join(server->thread, NULL);
        free_server(server);
        return result;
    }
    *out = server;
    return 0;
}

static void admit(struct cg_host_call *call) {
    struct cg_chunkserver *server = call->server;
    const struct admission *admission = call->with;
    cg_peers_identify(server->peers, admission->chunkserver, admission->self);
    if (server->admitted) {
        cg_host_finish(call);
        return;
    }
    assert(server->admission == NULL);
    server->admission = call;
    cg_reactor_stop(server->reactor);
}

int cg_chunkserver_admit(struct cg_chunkserver *server, uint32_t chunkserver,
                         struct cg_raft_speaker self, char *error, size_t error_size) {
    struct admission admission = {chunkserver, self, error, error_size};
    return cg_host_call(server, admit, &admission);
}

void cg_chunkserver_stop(struct cg_chunkserver *server) {
    cg_host_call(server, cg_begin_stop, NULL);
    pthread_join(server->thread, NULL);
    free_server(server);
}
