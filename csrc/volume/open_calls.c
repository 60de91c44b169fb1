// SPDX-License-Identifier: BSD-3-Clause
//
// The public calls that open a volume: one waits, the other tells when it is done. open.c has the
// steps.
#include <errno.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "gateway/proto/nameserver2.pb.h"
#include "volume/abi.h"
#include "volume/claim.h"
#include "volume/interrupt.h"
#include "volume/io/io.h"
#include "volume/lifecycle.h"
#include "volume/loop/client.h"
#include "volume/session/session.h"

#define ERROR_LENGTH 512U

// Takes options of this version or an earlier one; what that did not have is zero.
static int take_options(const struct cg_volume_options *given, struct cg_volume_options *options,
                        char *error, size_t size) {
    if (given->struct_size < CG_ABI_VOLUME_OPTIONS_MIN || given->struct_size > sizeof(*options)) {
        snprintf(error, size, "struct_size of the volume's options is not set");
        return -EINVAL;
    }
    cg_abi_copy(options, sizeof(*options), given, given->struct_size);
    if (vol_open_mode(options) == (CG_OPEN_READ_ONLY | CG_OPEN_SHARED)) {
        options->flags &= ~(uint32_t)CG_OPEN_SHARED; // a reader fences no client in either case
    }
    return 0;
}

static int check_options(const struct cg_client *client, const struct cg_volume_options *options,
                         char *error, size_t size) {
    const char *path = options->path;
    size_t length = path != NULL ? strlen(path) : 0;
    uint32_t mode = vol_open_mode(options);
    if (options->on_event != NULL && client->mode != CG_CLIENT_FOREIGN_LOOP) {
        snprintf(error, size, "on_event requires a client in CG_CLIENT_FOREIGN_LOOP mode");
    } else if (length == 0 || length > CG_MDS_PATH_MAX || path[length - 1] == '/') {
        snprintf(error, size, "a volume name must have 1 to %u bytes and must not end in /",
                 CG_MDS_PATH_MAX);
    } else if (options->inflight_max > VOL_INFLIGHT_MAX) {
        snprintf(error, size, "inflight_max is %u, but the maximum is %u", options->inflight_max,
                 VOL_INFLIGHT_MAX);
    } else if ((mode & (mode - 1)) != 0 || mode > CG_OPEN_NO_TAKEOVER ||
               options->io_timeout_ms > CG_TIMEOUT_FOREVER_MS ||
               options->open_timeout_ms > UINT32_MAX) {
        snprintf(error, size, "flags or timeouts are out of range");
    } else {
        return 0;
    }
    return -EINVAL;
}

// ---- Waiting for it

struct blocking_open {
    struct cg_task task;
    struct cg_waiter waiter;
    struct vol_opening opening;
};

static void begin_blocking(struct cg_task *task) {
    vol_opening_begin(&CG_CONTAINER_OF(task, struct blocking_open, task)->opening);
}

static void blocking_ended(struct vol_opening *opening) {
    struct blocking_open *open = CG_CONTAINER_OF(opening, struct blocking_open, opening);
    cg_waiter_done(opening->volume->client, &open->waiter);
}

static void cancel_blocking(struct cg_volume *volume) {
    vol_opening_cancel(volume->opening);
}

// The session of a failed opening would count as a user of the volume until its lease expires. One
// that was to be inherited stays with the program that has it.
static bool has_own_session(const struct vol_opening *opening) {
    struct cg_volume *volume = opening->volume;
    if (volume->lease.session[0] == '\0' && opening->result == -ECANCELED) {
        // The request may have arrived.
        memcpy(volume->lease.session, opening->proposed_id, sizeof(opening->proposed_id));
    }
    return volume->lease.session[0] != '\0' && (opening->session == NULL || opening->session_lost);
}

static void discard(const struct vol_opening *opening) {
    struct cg_volume *volume = opening->volume;
    if (!has_own_session(opening)) {
        vol_free(volume);
        return;
    }
    volume->end.hurried = opening->result == -ECANCELED || opening->result == -ETIMEDOUT;
    vol_close_and_wait(volume);
}

CG_API int cg_volume_open(struct cg_client *client, const struct cg_volume_options *given,
                          struct cg_volume **out, char *error, size_t error_size) {
    struct cg_volume_options options;
    char nothing[1];
    if (error == NULL || error_size == 0) {
        error = nothing;
        error_size = sizeof(nothing);
    }
    error[0] = '\0';
    int result = take_options(given, &options, error, error_size);
    if (result == 0) {
        result = check_options(client, &options, error, error_size);
    }
    if (result != 0) {
        return result;
    }
    struct cg_volume *volume;
    result = vol_create(client, &options, &volume);
    if (result != 0) {
        snprintf(error, error_size, "%s: out of memory", options.path);
        return result;
    }
    struct blocking_open open = {
        .task.run = begin_blocking,
        .opening =
            {
                .volume = volume,
                .timeout_ns = options.open_timeout_ms * CG_NS_PER_MS,
                .error = error,
                .error_size = error_size,
                .ended = blocking_ended,
            },
    };
    cg_waiter_init(&open.waiter);
    cg_client_post(client, &open.task);
    vol_wait(client, &open.waiter, cancel_blocking, volume);
    if (open.opening.result != 0) {
        discard(&open.opening);
        return open.opening.result;
    }
    *out = volume;
    return 0;
}

// ---- Opening it again

struct reopen {
    struct cg_task task;
    struct cg_volume *volume;
    struct cg_mds_call call;
    uint64_t *position; // of cg_volume_join; NULL: the session gets a new number
    void (*done)(void *user, int result);
    void *user;
};

static void end_reopen(struct reopen *reopen, int result) {
    void (*done)(void *user, int result) = reopen->done;
    void *user = reopen->user;
    cg_mds_call_free(&reopen->call);
    free(reopen);
    done(user, result);
}

static void on_reopened(struct cg_mds_call *call, int result) {
    struct reopen *reopen = CG_CONTAINER_OF(call, struct reopen, call);
    if (result == 0 && call->status == curve_mds_StatusCode_kSessionNotExist) {
        vol_session_refresh_now(reopen->volume); // the new session has a new number
        end_reopen(reopen, 0);
        return;
    }
    result = result != 0 ? result : cg_mds_status_errno(call->status);
    if (result == 0 && !vol_session_take_file(reopen->volume, &call->file)) {
        result = reopen->volume->fenced;
    }
    if (result == 0 && reopen->position != NULL && call->file.present) {
        *reopen->position = vol_first_write_position(reopen->volume, &call->file);
    } else if (result == 0 && call->file.present) {
        reopen->volume->first_write.number = call->file.last_opening;
        reopen->volume->first_write.renumbered = false;
    }
    end_reopen(reopen, result);
}

static void begin_reopen(struct cg_task *task) {
    struct reopen *reopen = CG_CONTAINER_OF(task, struct reopen, task);
    struct cg_volume *volume = reopen->volume;
    if (!volume->reads_only || volume->fenced != 0) {
        end_reopen(reopen, volume->fenced);
        return;
    }
    reopen->call = (struct cg_mds_call){
        .mds = &volume->client->mds,
        .op = CG_MDS_REFRESH,
        .path = volume->path,
        .opened_id = volume->opened_id,
        .session_id = volume->lease.session,
        .numbered = reopen->position == NULL,
        .deadline_ns = cg_reactor_now(volume->reactor) + VOL_OPEN_TIMEOUT_MS * CG_NS_PER_MS,
        .done = on_reopened,
    };
    cg_mds_call_start(&reopen->call);
}

static int start_reopen(struct cg_volume *volume, uint64_t *position,
                        void (*done)(void *user, int result), void *user) {
    struct reopen *reopen = calloc(1, sizeof(*reopen));
    if (reopen == NULL) {
        return -ENOMEM;
    }
    *reopen = (struct reopen){
        .task.run = begin_reopen,
        .volume = volume,
        .position = position,
        .done = done,
        .user = user,
    };
    cg_client_post(volume->client, &reopen->task);
    return 0;
}

CG_API int cg_volume_reopen_start(struct cg_volume *volume, void (*done)(void *user, int result),
                                  void *user) {
    bool foreign = volume->client->mode == CG_CLIENT_FOREIGN_LOOP;
    return foreign ? start_reopen(volume, NULL, done, user) : -ENOTSUP;
}

int cg_volume_join_start(struct cg_volume *volume, uint64_t *position,
                         void (*done)(void *user, int result), void *user) {
    bool foreign = volume->client->mode == CG_CLIENT_FOREIGN_LOOP;
    *position = 0;
    return foreign ? start_reopen(volume, position, done, user) : -ENOTSUP;
}

struct blocking_reopen {
    struct cg_client *client;
    struct cg_waiter waiter;
    int result;
};

static void blocking_reopened(void *user, int result) {
    struct blocking_reopen *blocking = user;
    blocking->result = result;
    cg_waiter_done(blocking->client, &blocking->waiter);
}

static int reopen_and_wait(struct cg_volume *volume, uint64_t *position) {
    struct blocking_reopen blocking = {.client = volume->client};
    cg_waiter_init(&blocking.waiter);
    int result = start_reopen(volume, position, blocking_reopened, &blocking);
    if (result != 0) {
        return result;
    }
    cg_client_wait(volume->client, &blocking.waiter);
    return blocking.result;
}

CG_API int cg_volume_reopen(struct cg_volume *volume) {
    return reopen_and_wait(volume, NULL);
}

int cg_volume_join(struct cg_volume *volume, uint64_t *position) {
    *position = 0;
    return reopen_and_wait(volume, position);
}

// ---- Not waiting

struct started_open {
    struct cg_list node; // the client's openings
    struct vol_opening opening;
    struct cg_volume_session session; // to go on with
    struct cg_volume_seen seen;
    struct cg_mds_call closing; // the session, after a failure
    cg_open_done *done;         // NULL: it has failed, and `closing` is active
    void *user;
    char error[ERROR_LENGTH];
};

static void started_discarded(struct cg_mds_call *call, int result) {
    (void)result;
    struct started_open *open = CG_CONTAINER_OF(call, struct started_open, closing);
    cg_list_remove(&open->node);
    cg_mds_call_free(call);
    vol_free(open->opening.volume);
    free(open);
}

// The caller does not wait for the session to be closed.
static void started_ended(struct vol_opening *opening) {
    struct started_open *open = CG_CONTAINER_OF(opening, struct started_open, opening);
    struct cg_volume *volume = opening->volume;
    cg_open_done *done = open->done;
    void *user = open->user;
    int result = opening->result;
    char error[ERROR_LENGTH];
    memcpy(error, open->error, sizeof(error));
    if (result == 0) {
        cg_list_remove(&open->node);
        free(open);
    } else if (has_own_session(opening)) {
        open->done = NULL;
        open->closing.done = started_discarded;
        vol_close_session(volume, &open->closing);
    } else {
        started_discarded(&open->closing, 0);
    }
    done(user, result, result == 0 ? volume : NULL, error);
}

static int start_open(struct cg_client *client, const struct cg_volume_options *given,
                      const struct cg_volume_session *session, const struct cg_volume_seen *seen,
                      cg_open_done *done, void *user) {
    struct cg_volume_options options;
    if (client->mode != CG_CLIENT_FOREIGN_LOOP) {
        return -ENOTSUP;
    }
    if (atomic_load_explicit(&client->stop, memory_order_relaxed)) {
        return -ESHUTDOWN;
    }
    struct started_open *open = calloc(1, sizeof(*open));
    if (open == NULL) {
        return -ENOMEM;
    }
    int result = take_options(given, &options, open->error, sizeof(open->error));
    if (result == 0) {
        result = check_options(client, &options, open->error, sizeof(open->error));
    }
    if (result == 0) {
        result = vol_create(client, &options, &open->opening.volume);
    }
    if (result != 0) {
        cg_log(CG_LOG_ERROR, "%s", open->error[0] != '\0' ? open->error : strerror(-result));
        free(open);
        return result;
    }
    open->opening.timeout_ns = options.open_timeout_ms * CG_NS_PER_MS;
    open->opening.error = open->error;
    open->opening.error_size = sizeof(open->error);
    open->opening.ended = started_ended;
    if (session != NULL) {
        open->session = *session;
        open->opening.session = &open->session;
    }
    if (seen != NULL) {
        open->seen = *seen;
        open->opening.seen = &open->seen;
    }
    open->done = done;
    open->user = user;
    cg_list_push_back(&client->openings, &open->node);
    vol_opening_begin(&open->opening);
    return 0;
}

CG_API int cg_volume_open_start(struct cg_client *client, const struct cg_volume_options *given,
                                cg_open_done *done, void *user) {
    return start_open(client, given, NULL, NULL, done, user);
}

int cg_volume_resume_start(struct cg_client *client, const struct cg_volume_options *options,
                           const struct cg_volume_session *session, cg_open_done *done,
                           void *user) {
    return start_open(client, options, session, NULL, done, user);
}

int cg_volume_open_again_start(struct cg_client *client, const struct cg_volume_options *options,
                               const struct cg_volume_seen *seen, cg_open_done *done, void *user) {
    return start_open(client, options, NULL, seen, done, user);
}

// The one that was started with `user`, or NULL.
static struct started_open *find_started(struct cg_client *client, const void *user) {
    CG_LIST_FOREACH (node, &client->openings) {
        struct started_open *open = CG_CONTAINER_OF(node, struct started_open, node);
        if (open->done != NULL && open->user == user) {
            return open;
        }
    }
    return NULL;
}

CG_API void cg_volume_open_cancel(struct cg_client *client, const void *user) {
    struct started_open *open = find_started(client, user);
    if (open != NULL) {
        vol_opening_cancel(&open->opening);
    }
}

void vol_openings_cancel(struct cg_client *client) {
    while (!cg_list_empty(&client->openings)) {
        struct started_open *open =
            CG_CONTAINER_OF(client->openings.next, struct started_open, node);
        if (open->done != NULL) {
            vol_opening_cancel(&open->opening);
        } else {
            cg_mds_call_cancel(&open->closing);
            started_discarded(&open->closing, -ECANCELED);
        }
    }
}
