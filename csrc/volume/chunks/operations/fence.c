// SPDX-License-Identifier: BSD-3-Clause
//
// Tells the chunkservers a new epoch until every copyset has it. They then refuse earlier writers.
// A probe takes the same steps without an epoch, to find out whether that would succeed.
// See docs/internals/decisions/0022-first-write.md.
#include <errno.h>
#include <pb_decode.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/log.h"
#include "gateway/proto/chunk.pb.h"
#include "rpc/chunk_status.h"
#include "volume/chunks/operations/operations.h"
#include "volume/chunks/operations/tally.h"
#include "volume/chunks/requests/requests.h"

#define EPOCH_TIMEOUT_NS (1 * CG_NS_PER_S)
#define EPOCH_RETRY_NS   (100 * CG_NS_PER_MS)
#define UNREACHABLE_NS   (1 * CG_NS_PER_S) // longer than for a lost packet

static const struct cg_rpc_method update_epoch = {"curve.chunkserver.ChunkService", "UpdateEpoch"};

struct epoch_update {
    struct cg_rpc_call call;
    struct cg_timer timer;
    struct vol_takeover *takeover;
    struct vol_server *server;
    uint64_t sent_ns;
    uint64_t unreachable_ns; // since when; 0: it is not
    struct vol_refusal refusal;
    bool in_flight;
    bool counted;      // in servers_left
    char problem[128]; // with the last request; "": it was answered
};

// Chunkservers confirm each copyset by its ID. Those of CurveBS and of earlier releases answer only
// for all of their copysets together, and an earlier MDS names no copysets. Then servers count.
struct vol_fencing {
    bool is_probe;
    struct vol_tally *copysets; // NULL: the MDS names none
    bool counts_servers;
    uint32_t servers_left;
    uint32_t update_count;
    struct epoch_update updates[];
};

static void stop_updates(struct vol_takeover *takeover) {
    struct vol_fencing *fencing = takeover->fencing;
    for (uint32_t i = 0; i < fencing->update_count; i++) {
        struct epoch_update *update = &fencing->updates[i];
        cg_timer_disarm(&update->timer);
        if (update->in_flight) {
            cg_channel_cancel(update->server->channel, &update->call);
        }
    }
    vol_tally_free(fencing->copysets);
    free(fencing);
    takeover->fencing = NULL;
}

static void finish_updates(struct vol_takeover *takeover) {
    if (takeover->fencing->is_probe) {
        vol_takeover_probed(takeover);
        return;
    }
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

static void describe_obstacle(const struct vol_takeover *takeover, char *out, size_t size) {
    const struct vol_fencing *fencing = takeover->fencing;
    size_t at = 0;
    out[0] = '\0';
    if (!fencing->counts_servers) {
        at = (size_t)snprintf(out, size, "copyset %u-%u", takeover->call.segment_pool,
                              vol_tally_first_missing(fencing->copysets));
    }
    for (uint32_t i = 0; i < fencing->update_count; i++) {
        const struct epoch_update *update = &fencing->updates[i];
        if (update->problem[0] != '\0') {
            snprintf(out + at, size - at, "%sthe chunkserver at %s: %s", at > 0 ? "; " : "",
                     update->server->address, update->problem);
            return;
        }
    }
}

static void fail_late(struct vol_takeover *takeover) {
    char obstacle[300];
    describe_obstacle(takeover, obstacle, sizeof(obstacle));
    if (takeover->fencing->is_probe) {
        vol_takeover_fail(takeover, -ETIMEDOUT,
                          "%s: not taken from its writer, because too few replicas respond (%s); "
                          "see `copygate status`",
                          takeover->volume->path, obstacle);
    } else {
        vol_takeover_fail(takeover, -ETIMEDOUT,
                          "%s: the chunkservers did not confirm the new epoch (%s), so another "
                          "client may still be writing; see `copygate status`",
                          takeover->volume->path, obstacle);
    }
}

static void retry_update(struct epoch_update *update, const char *problem) {
    struct vol_takeover *takeover = update->takeover;
    struct cg_volume *volume = takeover->volume;
    snprintf(update->problem, sizeof(update->problem), "%s", problem);
    uint64_t at = cg_reactor_now(volume->reactor) + EPOCH_RETRY_NS;
    if (at >= takeover->deadline_ns) {
        fail_late(takeover);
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

static void count_server(struct epoch_update *update) {
    struct vol_fencing *fencing = update->takeover->fencing;
    if (!update->counted && fencing->servers_left > 0) {
        fencing->servers_left--;
    }
    update->counted = true;
    update->problem[0] = '\0';
}

// Returns true if the fencing has ended, and is freed.
static bool finish_if_enough(struct vol_takeover *takeover) {
    const struct vol_fencing *fencing = takeover->fencing;
    bool enough = (fencing->copysets != NULL && vol_tally_complete(fencing->copysets)) ||
                  (fencing->counts_servers && fencing->servers_left == 0);
    if (enough) {
        finish_updates(takeover);
    }
    return enough;
}

// A chunkserver of CurveBS that is dead: started again, it gets all epochs from the metadata server
// before it serves. Nothing else tells the dead from those that only we cannot reach, see
// docs/curvebs.md. Ours keep epochs in the copysets' logs, so the others answer in their place.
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

static bool decode_answer(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    const struct epoch_update *update = *arg;
    struct vol_fencing *fencing = update->takeover->fencing;
    curve_chunkserver_CopysetAnswer m = curve_chunkserver_CopysetAnswer_init_zero;
    if (!pb_decode(stream, curve_chunkserver_CopysetAnswer_fields, &m)) {
        return false;
    }
    if (fencing->copysets != NULL) {
        vol_tally_add(fencing->copysets, m.copysetId, (uint16_t)(update - fencing->updates),
                      m.needed);
    }
    return true;
}

static void on_answer(struct epoch_update *update) {
    struct vol_takeover *takeover = update->takeover;
    struct vol_fencing *fencing = takeover->fencing;
    curve_chunkserver_UpdateEpochResponse m = curve_chunkserver_UpdateEpochResponse_init_zero;
    m.copysets = (pb_callback_t){.funcs.decode = decode_answer, .arg = update};
    pb_istream_t stream = pb_istream_from_buffer(update->call.reply, update->call.reply_length);
    if (!pb_decode(&stream, curve_chunkserver_UpdateEpochResponse_fields, &m)) {
        retry_update(update, "invalid response");
        return;
    }
    // An earlier release takes a probe for the epoch 0.
    bool too_old = m.status == CG_STATUS(EPOCH_TOO_OLD);
    if (too_old && !fencing->is_probe) {
        vol_takeover_fail(takeover, -ESTALE,
                          "%s: another client took the volume over in the meantime",
                          takeover->volume->path);
        return;
    }
    fencing->counts_servers |= !m.listed;
    if (too_old || m.status == CG_STATUS(SUCCESS)) {
        count_server(update);
    }
    if (finish_if_enough(takeover)) {
        return;
    }
    if (fencing->copysets != NULL && m.listed) {
        retry_update(update, ""); // it may get or create a replica of a copyset that is missing
    } else if (!update->counted) {
        char problem[32];
        snprintf(problem, sizeof(problem), "status %d", (int)m.status);
        retry_update(update, problem);
    }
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
        count_server(update);
        finish_if_enough(takeover);
    } else if (call->status != 0) {
        retry_update(update, update_problem(call));
    } else {
        on_answer(update);
    }
}

static uint64_t on_update_overdue(struct cg_rpc_call *call) {
    struct epoch_update *update = CG_CONTAINER_OF(call, struct epoch_update, call);
    uint64_t limit_ns =
        MIN(update->takeover->deadline_ns, update->sent_ns + CG_CHANNEL_SILENCE_MAX_NS);
    // On CurveBS a closed connection would count as a dead chunkserver, which is not fenced.
    if (!update->takeover->volume->native) {
        uint64_t now = cg_reactor_now(update->takeover->volume->reactor);
        return now < limit_ns ? limit_ns - now : 0;
    }
    return vol_server_patience(update->server, update->sent_ns, limit_ns);
}

static void send_update(struct epoch_update *update) {
    struct vol_takeover *takeover = update->takeover;
    struct cg_volume *volume = takeover->volume;
    uint64_t now = cg_reactor_now(volume->reactor);
    uint64_t left = takeover->deadline_ns > now ? takeover->deadline_ns - now : 1;
    const struct vol_fencing *fencing = takeover->fencing;
    curve_chunkserver_UpdateEpochRequest m = {
        .fileId = volume->file_id,
        .epoch = fencing->is_probe ? 0 : volume->epoch,
        .has_logicPoolId = fencing->copysets != NULL,
        .logicPoolId = takeover->call.segment_pool,
        .has_probe = fencing->is_probe,
        .probe = fencing->is_probe,
    };
    update->timer.fire = on_update_timer;
    update->call.method = &update_epoch;
    update->call.request_fields = curve_chunkserver_UpdateEpochRequest_fields;
    update->call.request = &m;
    update->call.timeout_ns = left < EPOCH_TIMEOUT_NS ? left : EPOCH_TIMEOUT_NS;
    update->call.overdue = on_update_overdue;
    update->call.done = on_update;
    update->sent_ns = now;
    update->in_flight = true;
    vol_access_present(volume, update->server);
    cg_channel_call(update->server->channel, &update->call);
}

// How many chunkservers have to say that their copysets have the epoch. It is in each copyset's
// log, so that one replica of each is enough: when fewer are silent than a copyset has replicas,
// none is left out. A server that does not replicate epochs does not tell: then all have to.
static uint32_t servers_needed(const struct cg_mds_call *call) {
    uint32_t may_miss = call->replicas > 0 ? call->replicas - 1 : 0;
    return call->server_count > may_miss ? call->server_count - may_miss : 1;
}

static struct vol_fencing *fencing_create(const struct cg_mds_call *call) {
    _Static_assert(CG_MDS_SERVERS_TOLD <= UINT16_MAX, "the tally can name each server");
    struct vol_fencing *fencing =
        calloc(1, sizeof(*fencing) + call->server_count * sizeof(*fencing->updates));
    if (fencing == NULL) {
        return NULL;
    }
    fencing->is_probe = call->must_probe && call->can_probe;
    fencing->counts_servers = call->range_count == 0;
    fencing->servers_left = servers_needed(call);
    if (call->range_count > 0) {
        fencing->copysets = vol_tally_create(call->ranges, call->range_count);
        if (fencing->copysets == NULL) {
            free(fencing);
            return NULL;
        }
    }
    return fencing;
}

void vol_chunks_fence(struct vol_takeover *takeover) {
    struct cg_volume *volume = takeover->volume;
    const struct cg_mds_call *call = &takeover->call;
    struct vol_fencing *fencing = takeover->fencing = fencing_create(call);
    if (fencing == NULL) {
        vol_takeover_fail(takeover, -ENOMEM, "%s: out of memory", volume->path);
        return;
    }
    takeover->stop_fencing = stop_updates;
    if (call->server_count == 0) {
        finish_updates(takeover);
        return;
    }
    for (uint32_t i = 0; i < call->server_count; i++) {
        struct epoch_update *update = &fencing->updates[i];
        update->takeover = takeover;
        strcpy(update->problem, "timed out");
        update->server = vol_server_get(volume->client, call->servers[i].external, false);
        if (update->server == NULL) {
            vol_takeover_fail(
                takeover, -EIO,
                "%s: cannot use the chunkserver address \"%s\" from the metadata server",
                volume->path, call->servers[i].external);
            return;
        }
    }
    fencing->update_count = call->server_count;
    for (uint32_t i = 0; i < fencing->update_count; i++) {
        send_update(&fencing->updates[i]);
    }
}
