// SPDX-License-Identifier: BSD-3-Clause
#include "volume/session/takeover.h"

#include <assert.h>
#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "gateway/proto/nameserver2.pb.h"
#include "volume/loop/client.h"
#include "volume/session/session.h"

// A takeover that has raised the epoch has fenced the writer, so it must not run out of time then.
#define AFTER_PROBE_NS (3 * CG_NS_PER_S)

// ---- Ends

void vol_takeover_cancel(struct vol_takeover *takeover) {
    cg_mds_call_cancel(&takeover->call);
    cg_mds_call_free(&takeover->call);
    if (takeover->stop_fencing != NULL) {
        takeover->stop_fencing(takeover);
        takeover->stop_fencing = NULL;
    }
}

bool vol_takeover_active(const struct vol_takeover *takeover) {
    return takeover->call.active || takeover->stop_fencing != NULL;
}

void vol_takeover_finish(struct vol_takeover *takeover, int result) {
    vol_takeover_cancel(takeover);
    takeover->ended(takeover, result);
}

void vol_takeover_fail(struct vol_takeover *takeover, int result, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(takeover->error, takeover->error_size, format, arguments);
    va_end(arguments);
    vol_takeover_finish(takeover, result);
}

// ---- The metadata server

static const char *unreachable_hint(const struct cg_mds *mds) {
    char address[CG_ENDPOINT_TEXT_MAX];
    cg_endpoint_format(&mds->addresses[0], address, sizeof(address));
    if (mds->count == 1 && strcmp(address, "127.0.0.1:6700") == 0) {
        return "for the cluster on this machine, remove the address from mds=, COPYGATE_MDS and "
               "the configuration file, or make its MDS listen at 127.0.0.1:6700";
    }
    return "check that one is running and that mds= is correct";
}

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
        snprintf(error, error_size, "%s: no metadata server responds: %s; %s", volume->path,
                 text[0] != '\0' ? text : strerror(-call->last_error),
                 unreachable_hint(&volume->client->mds));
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
        if (call->status == curve_mds_StatusCode_kUsedByHost) {
            snprintf(error, error_size,
                     "%s: the volume is in use over iSCSI; disconnect its hosts, or remove its "
                     "export. `copygate iscsi sessions %s` lists the hosts",
                     volume->path, volume->path);
            break;
        }
        snprintf(error, error_size, "%s: the volume is in use%s%s", volume->path, colon, text);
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

// Nothing was raised. Another client may write during the probe, so a renewed number no longer
// stands for this handle's position in the open order.
static void begin_probe(struct vol_takeover *takeover) {
    struct cg_volume *volume = takeover->volume;
    if (takeover->position != 0) {
        volume->first_write.number = takeover->former_number;
        volume->first_write.renumbered = true;
    }
    volume->engine->fence(takeover);
}

static void on_raised(struct cg_mds_call *call, int result) {
    struct vol_takeover *takeover = CG_CONTAINER_OF(call, struct vol_takeover, call);
    struct cg_volume *volume = takeover->volume;
    if (result == 0 && call->status == curve_mds_StatusCode_kSessionNotExist) {
        vol_takeover_fail(takeover, -EAGAIN, "%s: the session has expired", volume->path);
    } else if (result != 0 || call->status != curve_mds_StatusCode_kOK) {
        bool has_host = result == 0 && call->status == curve_mds_StatusCode_kUsedByHost;
        result = vol_mds_failure(volume, call, result, takeover->error, takeover->error_size);
        // For a request, -EBUSY would mean a full queue.
        vol_takeover_finish(takeover, has_host && takeover->numbered ? -EPERM : result);
    } else if (call->must_probe && call->can_probe) {
        begin_probe(takeover);
    } else if (!call->file.present || call->file.epoch == 0 || call->file.id != volume->file_id) {
        vol_takeover_fail(takeover, -EIO, "%s: the metadata server did not return the new epoch",
                          volume->path);
    } else {
        volume->epoch = call->file.epoch;
        vol_writers_learn(volume, &call->file);
        vol_snapshots_learn(volume, &call->file);
        volume->engine->fence(takeover);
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
    call->opened_id = volume->opened_id;
    call->session_id = volume->lease.session;
    call->numbered = takeover->numbered;
    call->can_probe = volume->native && !takeover->probed;
    call->allows_mixed = volume->allows_mixed;
    call->forces = volume->forces;
    call->opening = volume->writers.own;
    // No volume has the epoch UINT64_MAX, so a server that does not know `or_closed` refuses.
    call->or_closed = volume->first_write.yields_until_ns != 0 && !volume->first_write.goes_on;
    call->or_expired = call->or_closed && volume->first_write.or_expired;
    call->has_since = volume->first_write.goes_on || call->or_closed;
    call->since = call->or_closed ? UINT64_MAX : volume->first_write.since;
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
        vol_takeover_fail(takeover, -EAGAIN, "%s: the session has expired", volume->path);
    } else if (result != 0 || call->status != curve_mds_StatusCode_kOK) {
        vol_takeover_finish(
            takeover, vol_mds_failure(volume, call, result, takeover->error, takeover->error_size));
    } else if (!call->file.present) {
        vol_takeover_fail(takeover, -EIO, "%s: the metadata server did not report the epoch",
                          volume->path);
    } else if (call->file.epoch > takeover->position) {
        vol_takeover_fail(takeover, -ESTALE,
                          "%s: a client that connected later has taken the volume over",
                          volume->path);
    } else {
        takeover->former_number = volume->first_write.number;
        volume->first_write.number = call->file.last_opening;
        volume->first_write.renumbered = false;
        start_call(takeover, CG_MDS_RAISE_EPOCH, on_raised);
    }
}

void vol_takeover_begin(struct vol_takeover *takeover) {
    assert(!takeover->call.active && takeover->stop_fencing == NULL);
    assert(takeover->numbered || takeover->position == 0);
    if (takeover->position != 0) {
        start_call(takeover, CG_MDS_REFRESH, on_renumbered);
    } else {
        start_call(takeover, CG_MDS_RAISE_EPOCH, on_raised);
    }
}

void vol_takeover_probed(struct vol_takeover *takeover) {
    assert(!takeover->probed);
    vol_takeover_cancel(takeover);
    takeover->probed = true;
    uint64_t earliest = cg_reactor_now(takeover->volume->reactor) + AFTER_PROBE_NS;
    if (takeover->deadline_ns < earliest) {
        takeover->deadline_ns = earliest;
    }
    if (takeover->numbered) { // the session may have been replaced during the probe
        takeover->position = vol_takeover_position(takeover->volume);
    }
    vol_takeover_begin(takeover);
}
