// SPDX-License-Identifier: BSD-3-Clause
//
// Tells the chunkservers a new epoch until every copyset has it. They then refuse earlier writers.
#include <errno.h>
#include <pb_decode.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "gateway/proto/chunk.pb.h"
#include "rpc/chunk_status.h"
#include "volume/chunks/chunks.h"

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

static void stop_updates(struct vol_takeover *takeover) {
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

static void finish_updates(struct vol_takeover *takeover) {
    vol_segments_forget(takeover->volume); // the previous writer may have changed them
    vol_takeover_finish(takeover, 0);
}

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
        vol_takeover_fail(
            takeover, -ETIMEDOUT,
            "%s: the chunkserver at %s did not confirm the new epoch (%s), so another client may "
            "still be writing; start the chunkserver, or remove it from the cluster",
            volume->path, update->server->address, problem);
    } else if (cg_timer_arm(volume->reactor, &update->timer, at) != 0) {
        vol_takeover_fail(takeover, -ENOMEM, "%s: out of memory", volume->path);
    }
}

static void on_refused(struct epoch_update *update) {
    struct vol_takeover *takeover = update->takeover;
    struct cg_volume *volume = takeover->volume;
    const char *reason = update->call.error_text;
    if (vol_access_refused(volume, update->server, &update->refusal, reason) ||
        cg_reactor_now(volume->reactor) + EPOCH_RETRY_NS >= takeover->deadline_ns) {
        vol_takeover_fail(takeover, -EACCES, "%s: access denied at the chunkserver %s: %s",
                          volume->path, update->server->address, reason);
    } else {
        retry_update(update, reason);
    }
}

static void count_update(struct vol_takeover *takeover) {
    if (--takeover->updates_left == 0) {
        finish_updates(takeover);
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
        vol_takeover_fail(takeover, -ESTALE,
                          "%s: another client took the volume over in the meantime",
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

void vol_chunks_fence(struct vol_takeover *takeover) {
    struct cg_volume *volume = takeover->volume;
    const struct cg_mds_call *call = &takeover->call;
    if (call->server_count == 0) {
        finish_updates(takeover);
        return;
    }
    takeover->stop_fencing = stop_updates;
    takeover->updates = calloc(call->server_count, sizeof(*takeover->updates));
    if (takeover->updates == NULL) {
        vol_takeover_fail(takeover, -ENOMEM, "%s: out of memory", volume->path);
        return;
    }
    for (uint32_t i = 0; i < call->server_count; i++) {
        struct epoch_update *update = &takeover->updates[i];
        update->takeover = takeover;
        update->server = vol_server_get(volume->client, call->servers[i].external, false);
        if (update->server == NULL) {
            vol_takeover_fail(
                takeover, -EIO,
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
