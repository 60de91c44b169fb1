// SPDX-License-Identifier: BSD-3-Clause
#include "volume/takeover.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <pb_decode.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "gateway/proto/chunk.pb.h"
#include "gateway/proto/nameserver2.pb.h"
#include "rpc/chunk_status.h"
#include "volume/client.h"
#include "volume/volume.h"

#define EPOCH_TIMEOUT_NS (1 * CG_NS_PER_S)
#define EPOCH_RETRY_NS   (100 * CG_NS_PER_MS)
#define UNREACHABLE_NS   (1 * CG_NS_PER_S) // longer than for a lost packet

static const struct cg_rpc_method update_epoch = {"curve.chunkserver.ChunkService", "UpdateEpoch"};

struct epoch_update {
    struct cg_rpc_call call;
    struct cg_timer timer;
    struct vol_takeover *takeover;
    struct vol_server *server;
    uint64_t unreachable_ns; // since when; 0: it is not
    struct vol_refusal refusal;
    bool in_flight;
};

// ---- Ends

void vol_takeover_cancel(struct vol_takeover *takeover) {
    cg_mds_call_cancel(&takeover->call);
    cg_mds_call_free(&takeover->call);
    for (uint32_t i = 0; i < takeover->update_count; i++) {
        struct epoch_update *update = &takeover->updates[i];
        cg_timer_disarm(&update->timer);
        if (update->in_flight) {
            cg_channel_cancel(update->server->channel, &update->call);
        }
    }
    free(takeover->updates);
    takeover->updates = NULL;
    takeover->update_count = 0;
}

bool vol_takeover_active(const struct vol_takeover *takeover) {
    return takeover->call.active || takeover->updates != NULL;
}

static void finish(struct vol_takeover *takeover, int result) {
    vol_takeover_cancel(takeover);
    takeover->ended(takeover, result);
}

static void __attribute__((format(printf, 3, 4)))
fail(struct vol_takeover *takeover, int result, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(takeover->error, takeover->error_size, format, arguments);
    va_end(arguments);
    finish(takeover, result);
}

// ---- The chunkservers

static void send_update(struct epoch_update *update);

static void on_update_timer(struct cg_timer *timer) {
    send_update(CG_CONTAINER_OF(timer, struct epoch_update, timer));
}

static const char *update_problem(const struct cg_rpc_call *call) {
    if (call->status == -EREMOTEIO || cg_is_tls_failure(call)) {
        return call->error_text;
    }
    return call->status == -ETIMEDOUT ? "timed out" : strerror(-call->status);
}

static void retry_update(struct epoch_update *update, const char *problem) {
    struct vol_takeover *takeover = update->takeover;
    struct cg_volume *volume = takeover->volume;
    uint64_t at = cg_reactor_now(volume->reactor) + EPOCH_RETRY_NS;
    if (at >= takeover->deadline_ns) {
        fail(takeover, -ETIMEDOUT,
             "%s: the chunkserver at %s did not confirm the new epoch (%s), so another client may "
             "still be writing; start the chunkserver, or remove it from the cluster",
             volume->path, update->server->address, problem);
    } else if (cg_timer_arm(volume->reactor, &update->timer, at) != 0) {
        fail(takeover, -ENOMEM, "%s: out of memory", volume->path);
    }
}

static void on_refused(struct epoch_update *update) {
    struct vol_takeover *takeover = update->takeover;
    struct cg_volume *volume = takeover->volume;
    const char *reason = update->call.error_text;
    if (vol_access_refused(volume, update->server, &update->refusal, reason) ||
        cg_reactor_now(volume->reactor) + EPOCH_RETRY_NS >= takeover->deadline_ns) {
        fail(takeover, -EACCES, "%s: access denied at the chunkserver %s: %s", volume->path,
             update->server->address, reason);
    } else {
        retry_update(update, reason);
    }
}

static void count_update(struct vol_takeover *takeover) {
    if (--takeover->updates_left == 0) {
        finish(takeover, 0);
    }
}

// A chunkserver of CurveBS that is dead: started again, it gets all epochs from the metadata server
// before it serves. Nothing else tells the dead from those that only we cannot reach, see
// docs/curvebs.md. Ours keep epochs in the copysets' logs: there answers_needed leaves out as
// many as cannot do harm, and no more.
static bool is_dead(struct epoch_update *update, int status) {
    const struct cg_volume *volume = update->takeover->volume;
    if (volume->native) {
        return false;
    }
    if (status == -ECONNREFUSED) {
        return true;
    }
    bool unreachable = status == -ECONNRESET || status == -EHOSTUNREACH || status == -EHOSTDOWN ||
                       status == -ENETUNREACH;
    uint64_t now = cg_reactor_now(volume->reactor);
    if (!unreachable || update->unreachable_ns == 0) {
        update->unreachable_ns = unreachable ? now : 0;
        return false;
    }
    return now - update->unreachable_ns >= UNREACHABLE_NS;
}

static void on_update(struct cg_rpc_call *call) {
    struct epoch_update *update = CG_CONTAINER_OF(call, struct epoch_update, call);
    struct vol_takeover *takeover = update->takeover;
    update->in_flight = false;
    if (call->status == -ECANCELED) {
        return;
    }
    if (cg_is_refusal(call) || cg_is_tls_failure(call)) {
        on_refused(update);
        return;
    }
    if (call->status != 0 && is_dead(update, call->status)) {
        cg_log(CG_LOG_WARNING, "%s: the chunkserver at %s is down: opened without it (%s)",
               takeover->volume->path, update->server->address, update_problem(call));
        count_update(takeover);
        return;
    }
    if (call->status != 0) {
        retry_update(update, update_problem(call));
        return;
    }
    curve_chunkserver_UpdateEpochResponse m = curve_chunkserver_UpdateEpochResponse_init_zero;
    pb_istream_t stream = pb_istream_from_buffer(call->reply, call->reply_length);
    if (!pb_decode(&stream, curve_chunkserver_UpdateEpochResponse_fields, &m)) {
        retry_update(update, "invalid response");
    } else if (m.status == CG_STATUS(EPOCH_TOO_OLD)) {
        fail(takeover, -ESTALE, "%s: another client took the volume over in the meantime",
             takeover->volume->path);
    } else if (m.status != CG_STATUS(SUCCESS)) {
        char problem[32];
        snprintf(problem, sizeof(problem), "status %d", (int)m.status);
        retry_update(update, problem);
    } else {
        count_update(takeover);
    }
}

static void send_update(struct epoch_update *update) {
    struct vol_takeover *takeover = update->takeover;
    struct cg_volume *volume = takeover->volume;
    uint64_t now = cg_reactor_now(volume->reactor);
    uint64_t left = takeover->deadline_ns > now ? takeover->deadline_ns - now : 1;
    curve_chunkserver_UpdateEpochRequest m = {.fileId = volume->file_id, .epoch = volume->epoch};
    update->timer.fire = on_update_timer;
    update->call.method = &update_epoch;
    update->call.request_fields = curve_chunkserver_UpdateEpochRequest_fields;
    update->call.request = &m;
    update->call.timeout_ns = left < EPOCH_TIMEOUT_NS ? left : EPOCH_TIMEOUT_NS;
    update->call.done = on_update;
    update->in_flight = true;
    vol_access_present(volume, update->server);
    cg_channel_call(update->server->channel, &update->call);
}

// How many chunkservers have to say that their copysets have the epoch. It is in each copyset's
// log, so that one replica of each is enough: when fewer are silent than a copyset has replicas,
// none is left out. A server that does not replicate epochs does not tell: then all have to.
static uint32_t answers_needed(const struct cg_mds_call *call) {
    uint32_t may_miss = call->replicas > 0 ? call->replicas - 1 : 0;
    return call->server_count > may_miss ? call->server_count - may_miss : 1;
}

static void tell_epoch(struct vol_takeover *takeover) {
    struct cg_volume *volume = takeover->volume;
    const struct cg_mds_call *call = &takeover->call;
    if (call->server_count == 0) {
        finish(takeover, 0);
        return;
    }
    takeover->updates = calloc(call->server_count, sizeof(*takeover->updates));
    if (takeover->updates == NULL) {
        fail(takeover, -ENOMEM, "%s: out of memory", volume->path);
        return;
    }
    for (uint32_t i = 0; i < call->server_count; i++) {
        struct epoch_update *update = &takeover->updates[i];
        update->takeover = takeover;
        update->server = vol_server_get(volume->client, call->servers[i].external, false);
        if (update->server == NULL) {
            fail(takeover, -EIO,
                 "%s: cannot use the chunkserver address \"%s\" from the metadata server",
                 volume->path, call->servers[i].external);
            return;
        }
    }
    takeover->update_count = call->server_count;
    takeover->updates_left = answers_needed(call);
    for (uint32_t i = 0; i < takeover->update_count; i++) {
        send_update(&takeover->updates[i]);
    }
}

// ---- The metadata server

int vol_mds_failure(const struct cg_volume *volume, const struct cg_mds_call *call, int result,
                    char *error, size_t error_size) {
    const char *text = call->last_text;
    if (result == -EACCES) {
        snprintf(error, error_size, "%s: access denied: %s%s", volume->path, text,
                 call->last_error == -EPROTONOSUPPORT
                     ? "; for CurveBS or a cluster that is not secured, use the identity \"none\""
                     : "");
        return result;
    }
    if (result != 0) {
        snprintf(error, error_size,
                 "%s: no metadata server responds: %s; check that one is running and that mds= is "
                 "correct",
                 volume->path, text[0] != '\0' ? text : strerror(-call->last_error));
        return result;
    }
    int number = cg_mds_status_errno(call->status);
    const char *colon = text[0] != '\0' ? ": " : "";
    switch (number) {
    case -ENOENT:
        snprintf(error, error_size, "there is no volume %s", volume->path);
        break;
    case -EACCES:
        snprintf(error, error_size, "%s: owner \"%s\" is not allowed to open it%s%s", volume->path,
                 volume->client->mds.owner, colon, text);
        break;
    case -EBUSY:
        snprintf(error, error_size, "%s: the volume is in use", volume->path);
        break;
    case -ESTALE:
        snprintf(error, error_size, "%s: another client has taken it over", volume->path);
        break;
    default:
        snprintf(error, error_size,
                 "%s: the metadata server refused the request with status %d%s%s", volume->path,
                 call->status, colon, text);
        break;
    }
    return number;
}

static void on_raised(struct cg_mds_call *call, int result) {
    struct vol_takeover *takeover = CG_CONTAINER_OF(call, struct vol_takeover, call);
    struct cg_volume *volume = takeover->volume;
    if (result == 0 && call->status == curve_mds_StatusCode_kSessionNotExist) {
        fail(takeover, -EAGAIN, "%s: the session has expired", volume->path);
    } else if (result != 0 || call->status != curve_mds_StatusCode_kOK) {
        finish(takeover,
               vol_mds_failure(volume, call, result, takeover->error, takeover->error_size));
    } else if (!call->file.present || call->file.epoch == 0 || call->file.id != volume->file_id) {
        fail(takeover, -EIO, "%s: the metadata server did not return the new epoch", volume->path);
    } else {
        volume->epoch = call->file.epoch;
        vol_writers_learn(volume, &call->file);
        vol_snapshots_learn(volume, &call->file);
        tell_epoch(takeover);
    }
}

static void start_call(struct vol_takeover *takeover, enum cg_mds_op op,
                       void (*done)(struct cg_mds_call *call, int result)) {
    struct cg_volume *volume = takeover->volume;
    struct cg_mds_call *call = &takeover->call;
    cg_mds_call_free(call);
    call->mds = &volume->client->mds;
    call->op = op;
    call->path = volume->path;
    call->session_id = volume->lease.session;
    call->numbered = takeover->numbered;
    call->opening = volume->writers.own;
    call->has_since = volume->first_write.goes_on;
    call->since = volume->first_write.since;
    call->deadline_ns = takeover->deadline_ns;
    call->done = done;
    cg_mds_call_start(call);
}

// The session now has the highest number, so the metadata server would accept any takeover. The
// reply has the epoch at that moment, which shows whether the writer opened after our position.
static void on_renumbered(struct cg_mds_call *call, int result) {
    struct vol_takeover *takeover = CG_CONTAINER_OF(call, struct vol_takeover, call);
    struct cg_volume *volume = takeover->volume;
    if (result == 0 && call->status == curve_mds_StatusCode_kSessionNotExist) {
        fail(takeover, -EAGAIN, "%s: the session has expired", volume->path);
    } else if (result != 0 || call->status != curve_mds_StatusCode_kOK) {
        finish(takeover,
               vol_mds_failure(volume, call, result, takeover->error, takeover->error_size));
    } else if (!call->file.present) {
        fail(takeover, -EIO, "%s: the metadata server did not report the epoch", volume->path);
    } else if (call->file.epoch > takeover->position) {
        fail(takeover, -ESTALE, "%s: a client that connected later has taken the volume over",
             volume->path);
    } else {
        volume->first_write.number = call->file.last_opening;
        volume->first_write.renumbered = false;
        start_call(takeover, CG_MDS_RAISE_EPOCH, on_raised);
    }
}

void vol_takeover_begin(struct vol_takeover *takeover) {
    assert(!takeover->call.active && takeover->updates == NULL);
    assert(takeover->numbered || takeover->position == 0);
    if (takeover->position != 0) {
        start_call(takeover, CG_MDS_REFRESH, on_renumbered);
    } else {
        start_call(takeover, CG_MDS_RAISE_EPOCH, on_raised);
    }
}
