// SPDX-License-Identifier: BSD-3-Clause
//
// Opens and closes a linked volume, and follows its image's name, size and lock.
#include <assert.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>

#include "base/bytes.h"
#include "base/crc32c.h"
#include "base/log.h"
#include "volume/rbd/rbd.h"
#include "volume/session/opening.h"

// Ceph marks a silent OSD down after 20 s plus a heartbeat interval, and peering follows.
#define GRACE_NS  (35 * CG_NS_PER_S)
#define VERIFY_NS (3 * CG_NS_PER_S)
// A writer that was frozen or cut off for longer verifies its lock before it submits anything.
#define TRUST_NS   (15 * CG_NS_PER_S)
#define CLOSE_NS   (5 * CG_NS_PER_S)
#define HURRIED_NS (100 * CG_NS_PER_MS)
#define REPORT_NS  (2 * CG_NS_PER_S)

static int engine_arm(struct vol_rbd *rbd, uint64_t at_ns, void (*fire)(struct cg_timer *timer)) {
    rbd->timer.fire = fire;
    return cg_timer_arm(rbd->volume->reactor, &rbd->timer, at_ns);
}

static uint64_t engine_now(const struct vol_rbd *rbd) {
    return cg_reactor_now(rbd->volume->reactor);
}

// ---- Following the image

static void engine_verify(struct cg_timer *timer);

static uint32_t engine_name_crc(const struct vol_rbd *rbd) {
    return cg_crc32c(0, rbd->name, strlen(rbd->name));
}

static void engine_on_reported(struct cg_mds_call *call, int result) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(call, struct vol_rbd, report);
    if (result == 0) {
        rbd->recorded_size = call->update.length;
        rbd->recorded_name_crc = engine_name_crc(rbd);
    }
    if (rbd->attaching) {
        struct vol_opening *opening = rbd->volume->opening;
        rbd->attaching = false;
        if (result != 0 || call->status != curve_mds_StatusCode_kOK) {
            result =
                vol_mds_failure(rbd->volume, call, result, opening->error, opening->error_size);
        }
        opening->attached(opening, result);
    }
}

static void engine_report(struct vol_rbd *rbd) {
    struct cg_volume *volume = rbd->volume;
    if (rbd->report.active) {
        return;
    }
    memcpy(rbd->name, rbd->image.name, sizeof(rbd->name));
    if (rbd->recorded_size != volume->size || rbd->recorded_name_crc != engine_name_crc(rbd)) {
        uint64_t deadline_ns =
            volume->opening != NULL ? volume->opening->deadline_ns : engine_now(rbd) + REPORT_NS;
        rbd->report.update = (struct cg_mds_link_update){
            .length = volume->size,
            .name = rbd->name,
            .generation = rbd->image.link.generation,
        };
        vol_rbd_update(rbd, &rbd->report, deadline_ns, engine_on_reported);
    }
}

static void engine_learn(struct cg_volume *volume, const struct cg_mds_file *file) {
    struct vol_rbd *rbd = volume->rbd;
    if (file->link_generation != rbd->image.link.generation) {
        vol_fence(volume, -ESTALE, "the volume was linked to another image");
    }
    rbd->recorded_size = file->length;
    rbd->recorded_name_crc = file->link_name_crc;
}

static int engine_run_verify(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    vol_rbd_space_probe(rbd);
    // Other errors leave the name as it was, which is no reason to hold IO back.
    int result = vol_rbd_recheck(&rbd->image);
    return result == -ENOENT || result == -ESTALE ? result
                                                  : vol_rbd_verify(&rbd->image, &rbd->size);
}

static void engine_on_verified(struct vol_rbd *rbd, struct rbd_job *job) {
    struct cg_volume *volume = rbd->volume;
    if (job->result == -ESTALE || job->result == -ENOENT) {
        vol_fence(volume, job->result, job->error);
        return;
    }
    if (job->result == 0) {
        rbd->outdated = false;
        rbd->trusted_until_boot_ns = rbd->asked_boot_ns + TRUST_NS;
        vol_resize(volume, rbd->size);
    } else {
        cg_log(CG_LOG_WARNING, "%s: %s", volume->path, job->error);
    }
    engine_report(rbd);
    vol_rbd_space_follow(rbd, true);
    bool slow = cg_boottime_ns() - rbd->asked_boot_ns >= VERIFY_NS;
    if (slow || engine_arm(rbd, engine_now(rbd) + VERIFY_NS, engine_verify) != 0) {
        engine_verify(&rbd->timer);
    }
    vol_transfers_resume(&volume->sending.unsure);
}

static void engine_verify(struct cg_timer *timer) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(timer, struct vol_rbd, timer);
    if (!rbd->verifying.busy && rbd->volume->fenced == 0) {
        rbd->outdated |= atomic_exchange(&rbd->image.changed, false);
        rbd->asked_boot_ns = cg_boottime_ns();
        vol_rbd_run(rbd, &rbd->verifying, engine_run_verify, engine_on_verified);
    }
}

// The eventfd is not read: every write to it is an edge.
static void engine_on_event(struct cg_watch *watch, uint32_t events) {
    (void)events;
    struct vol_rbd *rbd = CG_CONTAINER_OF(watch, struct vol_rbd, watch);
    rbd->references++; // a failed opening frees the volume
    vol_rbd_reap_jobs(rbd);
    if (rbd->connected) {
        vol_rbd_reap_requests(rbd);
    }
    if (rbd->connected && !rbd->closing) {
        vol_rbd_space_follow(rbd, false);
        vol_rbd_flatten(rbd);
    }
    if (rbd->connected && !rbd->closing && rbd->image.changed) {
        engine_verify(&rbd->timer);
    }
    vol_rbd_unref(rbd);
}

static int engine_watch(struct vol_rbd *rbd) {
    rbd->watch =
        (struct cg_watch){.fd = rbd->image.event_fd, .events = EPOLLIN, .ready = engine_on_event};
    return cg_reactor_watch(rbd->volume->reactor, &rbd->watch);
}

void vol_rbd_follow(struct vol_rbd *rbd) {
    cg_reactor_unwatch(&rbd->watch);
    if (engine_watch(rbd) != 0) {
        vol_fence(rbd->volume, -ESTALE, "out of memory");
    }
    rbd->outdated = true;
    engine_verify(&rbd->timer);
}

// On a thread of librados.
static bool engine_on_note(struct rbd_image *image, const struct rbd_note *note) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(image, struct vol_rbd, image);
    // librbd keeps the old parent for the requests in flight, and the verification stops the
    // volume.
    if (note->type == RBD_NOTE_HEADER_UPDATE && vol_rbd_new_parent_is_denied(image)) {
        image->changes++;
        image->changed = true;
        eventfd_write(image->event_fd, 1);
        vol_rbd_answer(image, note->id, 0);
        return false;
    }
    // Any failed operation may have left a copy from the parent incomplete.
    if (note->type == RBD_NOTE_COMPLETE && cg_get_u32(note->bytes + note->size - 4) != 0) {
        rbd->space.sweeps_asked++;
    }
    return vol_rbd_handover_receive(image, note) &&
           (note->type != RBD_NOTE_FLATTEN || vol_rbd_flatten_admit(rbd, note)) &&
           vol_rbd_overlap_admit(rbd, note) &&
           (note->type != RBD_NOTE_RESIZE || vol_rbd_resize_admit(rbd, note));
}

// ---- Opening

static void engine_refuse(struct vol_opening *opening, const char *image, int result,
                          const char *reason) {
    snprintf(opening->error, opening->error_size, "%s: rbd:%s: %s", opening->volume->path, image,
             reason);
    opening->attached(opening, result);
}

static int engine_run_connect(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    if (!rbd->image.link.has_snapshotId) {
        rbd->image.filter.receive = engine_on_note;
        rbd->image.filter.send = vol_rbd_handover_send;
    }
    int result = vol_rbd_connect(&rbd->image);
    if (result == RBD_REMOVED || result == RBD_TRASHED) {
        return -EIO; // the volume still exists
    }
    result = result != 0 ? result : vol_rbd_space_open(rbd);
    return result != 0 ? result : vol_rbd_verify(&rbd->image, &rbd->size);
}

int vol_rbd_start(struct vol_rbd *rbd, void (*done)(struct vol_rbd *, struct rbd_job *)) {
    int result = engine_watch(rbd);
    if (result == 0) {
        rbd->asked_boot_ns = cg_boottime_ns();
        vol_rbd_run(rbd, &rbd->verifying, engine_run_connect, done);
    }
    return result;
}

static void engine_on_connected(struct vol_rbd *rbd, struct rbd_job *job) {
    struct vol_opening *opening = rbd->volume->opening;
    cg_timer_disarm(&rbd->timer);
    if (job->result != 0) {
        engine_refuse(opening, rbd->image.link.name, job->result, job->error);
        return;
    }
    rbd->connected = true;
    rbd->volume->size = rbd->size;
    vol_rbd_rekey_start(rbd);
    engine_on_verified(rbd, job);
    // No request is served while the listings show another name.
    rbd->attaching = rbd->report.active;
    if (!rbd->attaching) {
        opening->attached(opening, 0);
    }
}

static void engine_on_open_deadline(struct cg_timer *timer) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(timer, struct vol_rbd, timer);
    engine_refuse(rbd->volume->opening, rbd->image.link.name, -ETIMEDOUT,
                  "Ceph does not respond; check `ceph status` on this machine");
}

static void engine_open(struct vol_opening *opening, const struct cg_mds_call *reply) {
    struct cg_volume *volume = opening->volume;
    if (reply->link == NULL || (volume->flags & CG_OPEN_SHARED) != 0) {
        snprintf(opening->error, opening->error_size,
                 "%s is linked to a Ceph image, so writers cannot share it or hand it over",
                 volume->path);
        opening->attached(opening, -ENOTSUP);
        return;
    }
    volume->can =
        (struct vol_capabilities){.read_unaligned = true, .write_unaligned = true, .zero = true};
    struct vol_rbd *rbd;
    int result = vol_rbd_create(volume, reply->link, &rbd);
    if (result == 0) {
        vol_rbd_adopt(rbd);
        engine_learn(volume, &reply->file);
        result = engine_arm(rbd, opening->deadline_ns, engine_on_open_deadline);
    }
    result = result != 0 ? result : vol_rbd_start(rbd, engine_on_connected);
    if (result != 0) {
        engine_refuse(opening, reply->link->name, result, strerror(-result));
    }
}

// ---- Closing

void vol_rbd_suspend(struct vol_rbd *rbd) {
    cg_timer_disarm(&rbd->timer);
    cg_reactor_unwatch(&rbd->watch);
    cg_mds_call_cancel(&rbd->report);
    cg_mds_call_cancel(&rbd->space.report);
}

// If Ceph was too slow, the address stays recorded, and the next writer blocklists it.
static void engine_finish_close(struct cg_timer *timer) {
    struct vol_rbd *rbd = CG_CONTAINER_OF(timer, struct vol_rbd, timer);
    vol_rbd_suspend(rbd);
    rbd->closed(rbd->volume);
}

static void engine_on_released(struct cg_mds_call *call, int result) {
    (void)result;
    engine_finish_close(&CG_CONTAINER_OF(call, struct vol_rbd, report)->timer);
}

static int engine_run_disconnect(struct vol_rbd *rbd, struct rbd_job *job) {
    (void)job;
    vol_rbd_stop_helpers(rbd);
    vol_rbd_drain(rbd);
    int swept = vol_rbd_space_close(rbd); // if not, the next writer evicts us, and sweeps
    int result = vol_rbd_disconnect(&rbd->image);
    return result != 0 ? result : swept;
}

static void engine_on_disconnected(struct vol_rbd *rbd, struct rbd_job *job) {
    rbd->volume->passed_on = false;
    if (rbd->claimed && job->result == 0) {
        rbd->report.update = (struct cg_mds_link_update){.released = rbd->image.address};
        vol_rbd_update(rbd, &rbd->report, engine_now(rbd) + REPORT_NS, engine_on_released);
    } else {
        engine_finish_close(&rbd->timer);
    }
}

void vol_rbd_retire(struct vol_rbd *rbd) {
    assert(rbd != rbd->volume->rbd && rbd->takeover == NULL);
    vol_rbd_suspend(rbd);
    rbd->closing = true;
    vol_rbd_run(rbd, &rbd->disconnecting, engine_run_disconnect, engine_on_disconnected);
    vol_rbd_unref(rbd);
}

static void engine_close(struct cg_volume *volume, void (*done)(struct cg_volume *volume)) {
    struct vol_rbd *rbd = volume->rbd;
    if (rbd == NULL) {
        if (done != NULL) {
            done(volume);
        }
        return;
    }
    vol_rbd_rekey_stop(rbd);
    vol_rbd_suspend(rbd);
    rbd->closed = done;
    if (!rbd->closing) {
        rbd->closing = true;
        // Our writes can land until Ceph has answered. If it does not, the session stays like that
        // of a crashed writer, so that a change of the shared state needs a takeover.
        volume->passed_on = rbd->locked && volume->shared.follows;
        vol_rbd_run(rbd, &rbd->disconnecting, engine_run_disconnect, engine_on_disconnected);
    }
    uint64_t deadline_ns = engine_now(rbd) + (volume->end.hurried ? HURRIED_NS : CLOSE_NS);
    if (done != NULL &&
        (engine_watch(rbd) != 0 || engine_arm(rbd, deadline_ns, engine_finish_close) != 0)) {
        engine_finish_close(&rbd->timer);
    }
}

static void engine_free(struct cg_volume *volume) {
    if (volume->rbd != NULL) {
        vol_rbd_unref(volume->rbd);
    }
}

const struct vol_engine vol_rbd_engine = {
    .grace_ns = GRACE_NS,
    .open = engine_open,
    .close = engine_close,
    .free = engine_free,
    .submit = vol_rbd_submit,
    .cancel = vol_rbd_cancel,
    .fence = vol_rbd_fence,
    .learn = engine_learn,
};
