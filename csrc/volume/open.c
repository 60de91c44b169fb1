// SPDX-License-Identifier: BSD-3-Clause
//
// Opening a volume: OpenFile, and the exclusive writer takes it over (takeover.h).
#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "gateway/proto/nameserver2.pb.h"
#include "volume/chunks/chunks.h"
#include "volume/lifecycle.h"
#include "volume/loop/client.h"
#include "volume/rbd/rbd.h"
#include "volume/session/session.h"

static void finish(struct vol_opening *opening, int result) {
    struct cg_volume *volume = opening->volume;
    vol_takeover_cancel(&opening->takeover);
    cg_mds_call_free(&volume->lease.call);
    volume->opening = NULL;
    opening->result = result;
    if (result == 0) {
        cg_list_push_back(&volume->client->volumes, &volume->node);
        vol_metrics_show(&volume->metrics, volume->path);
        vol_session_begin(volume);
    } else if (volume->engine != NULL) {
        volume->engine->close(volume, NULL);
    }
    opening->ended(opening); // it may free the volume
}

static void __attribute__((format(printf, 3, 4))) fail(struct vol_opening *opening, int result,
                                                       const char *format, ...) {
    if (opening->error_size > 0) {
        va_list arguments;
        va_start(arguments, format);
        vsnprintf(opening->error, opening->error_size, format, arguments);
        va_end(arguments);
    }
    finish(opening, result);
}

static void fail_mds(struct vol_opening *opening, const struct cg_mds_call *call, int result) {
    finish(opening,
           vol_mds_failure(opening->volume, call, result, opening->error, opening->error_size));
}

static void start_call(struct vol_opening *opening, struct cg_volume *volume, enum cg_mds_op op,
                       void (*done)(struct cg_mds_call *call, int result)) {
    struct cg_mds_call *call = &volume->lease.call;
    cg_mds_call_free(call);
    call->mds = &volume->client->mds;
    call->op = op;
    call->path = volume->path;
    call->numbered = op == CG_MDS_OPEN && volume->reads_only;
    call->never_writes = (volume->flags & CG_OPEN_READ_ONLY) != 0;
    call->allows_mixed = volume->allows_mixed;
    call->proposed_id = opening->proposed_id;
    call->only_writer = (volume->flags & CG_OPEN_NO_TAKEOVER) != 0;
    call->shares = (volume->flags & CG_OPEN_SHARED) != 0;
    call->forces = volume->forces;
    call->inherits = op == CG_MDS_REFRESH;
    call->wants_ticket = call->inherits;
    call->deadline_ns = opening->deadline_ns;
    call->done = done;
    cg_mds_call_start(call);
}

// It is as it was, for everybody: nothing is written, and nobody is disturbed.
static void show_snapshot(struct cg_volume *volume) {
    volume->flags = CG_OPEN_READ_ONLY;
    volume->exclusive = false;
    volume->reads_only = false;
    volume->send_epoch = false;
}

static void on_taken_over(struct vol_takeover *takeover, int result) {
    finish(CG_CONTAINER_OF(takeover, struct vol_opening, takeover), result);
}

// The shape is known: the exclusive writer makes itself the only one.
static void take_over(struct vol_opening *opening) {
    if (!opening->volume->exclusive) {
        finish(opening, 0);
        return;
    }
    if (opening->seen != NULL && !vol_writers_continue(opening->volume, opening->seen)) {
        fail(opening, -ESTALE, "%s: another client has written to it", opening->volume->path);
        return;
    }
    opening->takeover = (struct vol_takeover){
        .volume = opening->volume,
        .deadline_ns = opening->deadline_ns,
        .error = opening->error,
        .error_size = opening->error_size,
        .ended = on_taken_over,
    };
    vol_takeover_begin(&opening->takeover);
}

// The session was another program's. A number of an opening goes with its session (first_write.c):
// without it nobody can tell whether who has written since had opened the volume after us.
static void go_on_with(struct vol_opening *opening) {
    struct cg_volume *volume = opening->volume;
    const struct cg_volume_session *session = opening->session;
    bool others = volume->epoch > session->epoch;
    bool counts =
        volume->exclusive || (volume->reads_only && (opening->session_lost || session->goes_on));
    if (!volume->can.hand_over) {
        fail(opening, -ENOTSUP, "%s: the session of this volume cannot be handed over",
             volume->path);
    } else if (others && counts) {
        fail(opening, -ESTALE, "%s: another client has taken it over", volume->path);
    } else {
        volume->first_write.epoch_seen = volume->first_write.since = volume->epoch;
        volume->first_write.goes_on = session->goes_on;
        finish(opening, 0);
    }
}

static void on_attached(struct vol_opening *opening, int result) {
    if (result != 0) {
        finish(opening, result);
    } else if (opening->session != NULL) {
        go_on_with(opening);
    } else {
        take_over(opening);
    }
}

static void on_opened(struct cg_mds_call *call, int result) {
    struct cg_volume *volume = CG_CONTAINER_OF(call, struct cg_volume, lease.call);
    struct vol_opening *opening = volume->opening;
    if (result == 0 && call->op == CG_MDS_REFRESH &&
        call->status == curve_mds_StatusCode_kSessionNotExist) {
        opening->session_lost = true;
        start_call(opening, volume, CG_MDS_OPEN, on_opened);
        return;
    }
    if (result != 0 || call->status != curve_mds_StatusCode_kOK) {
        fail_mds(opening, call, result);
        return;
    }
    bool snapshot = call->file.type == curve_mds_FileType_INODE_SNAPSHOT_PAGEFILE;
    if (!call->file.present ||
        (call->file.type != curve_mds_FileType_INODE_PAGEFILE && !snapshot)) {
        fail(opening, -EINVAL, "%s is not a volume", volume->path);
        return;
    }
    if (!vol_take_file(volume, &call->file)) {
        fail(opening, -EINVAL,
             "%s has an unsupported layout: %" PRIu64
             " bytes, segment size %u, chunk size %u, stripe unit %" PRIu64
             ", stripe count %" PRIu64 ", block size %u",
             volume->path, call->file.length, call->file.segment_size, call->file.chunk_size,
             call->file.stripe_unit, call->file.stripe_count, call->file.block_size);
        return;
    }
    volume->snapshots.shown = snapshot ? volume->seq : 0;
    if (snapshot || (call->link != NULL && call->link->has_snapshotId)) {
        show_snapshot(volume);
    }
    if (call->op == CG_MDS_OPEN) {
        memcpy(volume->lease.session, call->session, sizeof(volume->lease.session));
    }
    vol_session_take(volume, call);
    vol_access_granted(volume, call);
    vol_writers_name(volume);
    vol_throttle_learn(volume, &call->file);
    if (opening->session != NULL) {
        volume->first_write.number = opening->session->number;
        volume->first_write.renumbered = opening->session->renumbered || opening->session_lost;
    } else {
        volume->first_write.number = call->file.last_opening;
    }
    opening->attached = on_attached;
    volume->engine = call->file.linked ? &vol_rbd_engine : &vol_chunks_engine;
    if (volume->io_timeout_ns == 0) {
        volume->io_timeout_ns = VOL_IO_TIMEOUT_MS * CG_NS_PER_MS + volume->engine->grace_ns;
    }
    if (opening->timeout_ns == 0) {
        opening->deadline_ns += volume->engine->grace_ns;
    }
    volume->engine->open(opening, call);
}

static void propose_id(struct vol_opening *opening) {
    uint64_t words[2];
    if (getrandom(words, sizeof(words), 0) == (ssize_t)sizeof(words)) {
        snprintf(opening->proposed_id, sizeof(opening->proposed_id), "%016" PRIx64 "%016" PRIx64,
                 words[0], words[1]);
    }
}

void vol_opening_begin(struct vol_opening *opening) {
    struct cg_volume *volume = opening->volume;
    const struct cg_volume_session *session = opening->session;
    volume->opening = opening;
    uint64_t timeout_ns =
        opening->timeout_ns != 0 ? opening->timeout_ns : VOL_OPEN_TIMEOUT_MS * CG_NS_PER_MS;
    opening->deadline_ns = cg_reactor_now(volume->reactor) + timeout_ns;
    if (session == NULL) {
        propose_id(opening);
        start_call(opening, volume, CG_MDS_OPEN, on_opened);
        return;
    }
    if (session->writes) {
        volume->reads_only = false;
        volume->exclusive = true;
        volume->send_epoch = true;
    }
    memcpy(volume->lease.session, session->id, sizeof(volume->lease.session));
    volume->lease.call.session_id = volume->lease.session;
    start_call(opening, volume, CG_MDS_REFRESH, on_opened);
}

void vol_opening_cancel(struct vol_opening *opening) {
    struct cg_volume *volume = opening->volume;
    cg_mds_call_cancel(&volume->lease.call);
    fail(opening, -ECANCELED, "%s: the open request was cancelled", volume->path);
}
