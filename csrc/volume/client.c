// SPDX-License-Identifier: BSD-3-Clause
#include "volume/loop/client.h"

#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "volume/abi.h"
#include "volume/chunks/local/local.h"
#include "volume/chunks/routing/routing.h"
#include "volume/home.h"
#include "volume/lifecycle.h"
#include "volume/session/session.h"
#include "volume/settings.h"

#define OWNER_DEFAULT    "copygate"
#define OWNER_LENGTH_MAX 256U
#define TRIM_DELAY_NS    (60 * CG_NS_PER_S) // as CurveBS's client

// The program's sink has no type of ours in it.
struct log_target {
    void (*log)(void *context, int level, const char *line);
    void *context;
};
static struct log_target log_target;

static void log_line(void *context, enum cg_log_level level, const char *line) {
    const struct log_target *target = context;
    target->log(target->context, (int)level, line);
}

// Returns what is wrong, or NULL.
static const char *check_options(const struct cg_client_options *options) {
    if (options->mode != CG_CLIENT_OWN_THREAD && options->mode != CG_CLIENT_FOREIGN_LOOP) {
        return "the client's mode is invalid";
    }
    if (options->mds == NULL || options->mds[0] == '\0') {
        return "the list of metadata servers is empty: set mds to HOST:PORT, or omit it";
    }
    if (options->owner != NULL && options->owner[0] == '\0') {
        return "the owner is empty: set owner to the volume's owner, or omit it to use "
               "`" OWNER_DEFAULT "`";
    }
    if (options->owner != NULL && strlen(options->owner) > OWNER_LENGTH_MAX) {
        return "the owner's name is too long";
    }
    return NULL;
}

static int take_reactor(struct cg_client *client, const struct cg_home *home) {
    if (home == NULL) {
        // Sockets only, and threads take turns at it: see base/reactor.h.
        struct cg_reactor_options options = {.backend = CG_REACTOR_EPOLL};
        return cg_reactor_create(&options, &client->reactor);
    }
    client->at_home = true;
    client->reactor = home->reactor;
    client->server = home->server;
    return home->server == NULL ? 0 : cg_endpoint_parse(home->address, &client->server_at);
}

static void give_reactor(struct cg_client *client) {
    cg_rdma_destroy(client->rdma);
    if (!client->at_home) {
        cg_reactor_destroy(client->reactor);
    }
}

static int start(struct cg_client *client, const struct cg_client_options *options,
                 const struct cg_home *home) {
    int error = take_reactor(client, home);
    if (error != 0) {
        return error;
    }
    error = cg_rdma_create(client->reactor, &vol_rdma_counts, &client->rdma, NULL, 0);
    if (error == 0) {
        error = cg_mds_create(&client->mds, client->reactor, options->mds,
                              options->owner != NULL ? options->owner : OWNER_DEFAULT,
                              options->root_password, client->identity);
    }
    if (error != 0) {
        give_reactor(client);
        return error;
    }
    if (options->mode == CG_CLIENT_FOREIGN_LOOP) {
        client->async_may_complete = true;
        return 0;
    }
    error = cg_client_start_thread(client);
    if (error != 0) {
        cg_mds_destroy(&client->mds);
        give_reactor(client);
    }
    return error;
}

// `identity` belongs to the client on success.
static int assemble(const struct cg_client_options *options, const struct cg_home *home,
                    struct cg_identity *identity, struct cg_client **out) {
    struct cg_client *client = aligned_alloc(64, (sizeof(*client) + 63) / 64 * 64);
    if (client == NULL) {
        return -ENOMEM;
    }
    memset(client, 0, sizeof(*client));
    client->mode = options->mode;
    client->identity = identity;
    client->trim_delay_ns = TRIM_DELAY_NS;
    cg_list_init(&client->volumes);
    cg_list_init(&client->openings);
    cg_list_init(&client->servers);
    cg_list_init(&client->follower_list);
    vol_submit_init(client);
    if (options->log != NULL) {
        log_target = (struct log_target){options->log, options->log_context};
        cg_log_set_sink(log_line, &log_target, CG_LOG_INFO);
    }
    int error = start(client, options, home);
    if (error != 0) {
        free(client);
        return error;
    }
    vol_metrics_serve();
    *out = client;
    return 0;
}

static int fail(const struct cg_client_options *options, int error, const char *reason) {
    if (options->error != NULL && options->error_size > 0) {
        snprintf(options->error, options->error_size, "%s", reason);
    }
    return error;
}

static int copy_options(const struct cg_client_options *given, struct cg_client_options *out) {
    if (given->struct_size < CG_ABI_CLIENT_OPTIONS_MIN || given->struct_size > sizeof(*out)) {
        return -EINVAL;
    }
    cg_abi_copy(out, sizeof(*out), given, given->struct_size);
    out->struct_size = sizeof(*out);
    return 0;
}

// For an error of cg_mds_create(). NULL: the list of servers is not its cause.
static const char *advice_on_servers(int error) {
    _Static_assert(CG_MDS_SERVERS_MAX == 8, "the advice states the limit");
    switch (error) {
    case -EINVAL:
        return "use HOST:PORT[,HOST:PORT...], for example mds=127.0.0.1:6700 or mds=[::1]:6700";
    case -EHOSTUNREACH:
        return "no host name resolves";
    case -ENAMETOOLONG:
        return "a host name or socket path is too long";
    case -E2BIG:
        return "list at most 8 servers";
    default:
        return NULL;
    }
}

static int create(const struct cg_client_options *given, const struct cg_home *home,
                  struct cg_client **out) {
    struct cg_client_options options;
    if (copy_options(given, &options) != 0) {
        return -EINVAL;
    }
    const char *problem = check_options(&options);
    if (problem != NULL) {
        return fail(&options, -EINVAL, problem);
    }
    struct cg_identity *identity;
    char reason[CG_IDENTITY_ERROR_SIZE];
    if (cg_rdma_setting(reason, sizeof(reason)) < 0) {
        return fail(&options, -ENOPROTOOPT, reason);
    }
    if (cg_identity_open(options.identity, &identity, reason) != 0) {
        return fail(&options, -ENOKEY, reason);
    }
    int error = assemble(&options, home, identity, out);
    if (error == 0) {
        return 0;
    }
    cg_identity_close(identity);
    const char *advice = advice_on_servers(error);
    if (advice == NULL) {
        snprintf(reason, sizeof(reason), "cannot create the client: %s", strerror(-error));
        return fail(&options, error, reason);
    }
    snprintf(reason, sizeof(reason), "invalid metadata servers %.200s: %s", options.mds, advice);
    return fail(&options, -EINVAL, reason);
}

static bool copy_text(const char *text, char **out) {
    return text == NULL || (*out = strdup(text)) != NULL;
}

CG_API int cg_client_create(const struct cg_client_options *options, struct cg_client **out) {
    struct cg_client_options completed;
    if (copy_options(options, &completed) != 0) {
        return -EINVAL;
    }
    struct cg_settings settings = {0};
    char reason[CG_SETTINGS_ERROR_SIZE] = "out of memory";
    bool has_identity = completed.identity != NULL && completed.identity[0] != '\0';
    int error = -ENOMEM;
    if (copy_text(completed.mds, &settings.mds) && copy_text(completed.owner, &settings.owner) &&
        copy_text(completed.root_password, &settings.root_password) &&
        copy_text(has_identity ? completed.identity : NULL, &settings.identity)) {
        error = cg_settings_complete(&settings, completed.log, completed.log_context, reason);
    }
    completed.mds = settings.mds;
    completed.owner = settings.owner;
    completed.root_password = settings.root_password;
    completed.identity = settings.identity;
    error = error == 0 ? create(&completed, NULL, out) : fail(&completed, error, reason);
    cg_settings_free(&settings);
    return error;
}

int cg_client_create_as_given(const struct cg_client_options *options, struct cg_client **out) {
    return create(options, NULL, out);
}

int cg_client_create_at(const struct cg_client_options *options, const struct cg_home *home,
                        struct cg_client **out) {
    assert(options->mode == CG_CLIENT_FOREIGN_LOOP && home->reactor != NULL);
    return create(options, home, out);
}

CG_API void cg_client_destroy(struct cg_client *client) {
    if (client == NULL) {
        return;
    }
    if (client->mode == CG_CLIENT_FOREIGN_LOOP) {
        atomic_store(&client->stop, true); // what ends now must not begin anew
        vol_openings_cancel(client);
    }
    assert(!client->at_home || cg_list_empty(&client->volumes));
    while (!cg_list_empty(&client->volumes)) {
        vol_close_and_wait(CG_CONTAINER_OF(client->volumes.next, struct cg_volume, node));
    }
    if (client->mode == CG_CLIENT_OWN_THREAD) {
        cg_client_stop_thread(client);
    }
    vol_metrics_unserve();
    vol_disk_destroy(client);
    vol_servers_free(client);
    cg_mds_destroy(&client->mds);
    give_reactor(client);
    cg_identity_close(client->identity);
    free(client);
}

CG_API int cg_client_fd(struct cg_client *client) {
    return cg_reactor_fd(client->reactor);
}

CG_API int cg_client_progress(struct cg_client *client) {
    return cg_reactor_progress(client->reactor);
}

CG_API void cg_client_will_progress(struct cg_client *client) {
    cg_reactor_awake(client->reactor);
}

CG_API void cg_volume_info_sized(const struct cg_volume *volume, struct cg_volume_info *out,
                                 size_t out_size) {
    struct cg_volume_info info = {
        .size = atomic_load_explicit(&volume->size, memory_order_relaxed),
        .volume_id = volume->file_id,
        .epoch = atomic_load_explicit(&volume->epoch, memory_order_relaxed),
        .block_size = volume->block_size,
        .chunk_size = (uint32_t)volume->layout.chunk_size,
        .segment_size = volume->segment_size,
        .stripe_unit = (uint32_t)volume->layout.stripe_unit,
        .stripe_count = (uint32_t)volume->layout.stripe_count,
        .max_io = volume->max_request,
        .read_only = (volume->flags & CG_OPEN_READ_ONLY) != 0,
        .native = volume->can.zero,
        .suspect = volume->snapshots.suspect,
        .snapshot = volume->snapshots.shown,
    };
    memcpy(info.uuid, volume->uuid, sizeof(info.uuid));
    cg_abi_copy(out, out_size, &info, sizeof(info));
}

uint64_t cg_volume_grace_ns(const struct cg_volume *volume) {
    return volume->engine->grace_ns;
}

static uint64_t value(const _Atomic uint64_t *counter) {
    return atomic_load_explicit(counter, memory_order_relaxed);
}

CG_API void cg_volume_stats_sized(const struct cg_volume *volume, struct cg_volume_stats *out,
                                  size_t out_size) {
    const struct vol_metrics *counters = &volume->metrics;
    const struct cg_volume_stats stats = {
        .reads = cg_latency_count(&counters->reads) + cg_latency_count(&counters->direct_reads),
        .writes = cg_latency_count(&counters->writes),
        .others = cg_latency_count(&counters->others),
        .read_bytes = value(&counters->read_bytes) + value(&counters->direct_bytes),
        .local_reads = value(&counters->local_reads),
        .written_bytes = value(&counters->written_bytes),
        .errors = value(&counters->errors),
        .requests = value(&counters->requests),
        .retries = value(&counters->retries),
        .redirects = value(&counters->redirects),
        .timeouts = value(&counters->timeouts),
        .overloads = value(&counters->overloads),
        .inflight = value(&counters->inflight),
        .served_requests = value(&counters->served_requests),
    };
    cg_abi_copy(out, out_size, &stats, sizeof(stats));
}

CG_API const char *cg_version(void) {
    return "copygate " COPYGATE_VERSION;
}

struct volume_call {
    struct cg_task task;
    struct cg_waiter waiter;
    struct cg_client *client;
    void (*function)(void *context);
    void *context;
};

static void volume_call_run(struct cg_task *task) {
    struct volume_call *call = CG_CONTAINER_OF(task, struct volume_call, task);
    call->function(call->context);
    cg_waiter_done(call->client, &call->waiter);
}

void cg_volume_call(struct cg_volume *volume, void (*function)(void *context), void *context) {
    struct volume_call call = {
        .task.run = volume_call_run,
        .client = volume->client,
        .function = function,
        .context = context,
    };
    cg_waiter_init(&call.waiter);
    cg_client_post(call.client, &call.task);
    cg_client_wait(call.client, &call.waiter);
}
