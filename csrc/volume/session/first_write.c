// SPDX-License-Identifier: BSD-3-Clause
//
// An opening with CG_OPEN_ON_WRITE: it reads, without an epoch, until its first change. That takes
// the volume over; changes wait meanwhile. See docs/internals/decisions/0022-first-write.md.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "volume/claim.h"
#include "volume/home.h"
#include "volume/loop/client.h"
#include "volume/session/session.h"

#define TAKEOVER_TIMEOUT_NS (10 * CG_NS_PER_S)
#define SESSION_PAUSE_NS    (100 * CG_NS_PER_MS) // for a new session
#define YIELD_NS            (5 * CG_NS_PER_S)    // for the source of a live migration to exit

static void begin(struct cg_volume *volume);
static bool has_written(const struct vol_writers *writers, uint64_t opening);

static struct vol_io *next_waiting(struct cg_volume *volume) {
    struct cg_list *node = cg_list_pop_front(&volume->first_write.waiting);
    if (node == NULL) {
        return NULL;
    }
    struct vol_io *io =
        CG_CONTAINER_OF(CG_CONTAINER_OF(node, struct vol_transfer, node), struct vol_io, transfer);
    cg_timer_disarm(&io->transfer.timer);
    return io;
}

static void fail_waiting(struct cg_volume *volume, int error) {
    struct vol_io *io;
    while ((io = next_waiting(volume)) != NULL) {
        vol_io_end(io, error);
    }
}

// A write that waits for a limit must not start another takeover much later.
static void give_up(struct cg_volume *volume, int error) {
    fail_waiting(volume, error);
    vol_throttle_fail_queue(volume, CG_DIRECTION_WRITE, error);
}

static bool has_waiting_changes(const struct cg_volume *volume) {
    return !cg_list_empty(&volume->first_write.waiting) ||
           !cg_list_empty(&volume->throttle.queues[CG_DIRECTION_WRITE]);
}

static void become_owner(struct cg_volume *volume) {
    volume->reads_only = false;
    volume->exclusive = true;
    volume->send_epoch = true;
    vol_snapshots_owner(volume);
    cg_log(CG_LOG_INFO, "%s: this client is now the writer, epoch %lu", volume->path,
           (unsigned long)volume->epoch);
    struct vol_io *io;
    while ((io = next_waiting(volume)) != NULL) {
        io->transfer.resume(io);
    }
}

static void on_session_time(struct cg_timer *timer) {
    struct cg_volume *volume = CG_CONTAINER_OF(timer, struct cg_volume, first_write.timer);
    if (has_waiting_changes(volume)) {
        begin(volume);
    }
}

static void on_taken_over(struct vol_takeover *takeover, int result) {
    struct cg_volume *volume = takeover->volume;
    if (result == 0) {
        become_owner(volume);
        return;
    }
    // A linked image can be busy too, but only after the epoch was raised.
    bool yields = result == -EBUSY && volume->first_write.yields_until_ns != 0 &&
                  !has_written(&volume->writers, volume->writers.own);
    if (!yields) {
        cg_log(CG_LOG_ERROR, "%s", takeover->error);
    }
    if (result == -ESTALE || result == -ENOENT) {
        vol_fence(volume, result, "another client has taken it over, or deleted it");
    } else if (yields && cg_reactor_now(volume->reactor) >= volume->first_write.yields_until_ns) {
        vol_fence(volume, -ESTALE,
                  "a client may have reconnected after another one took the volume over, and that "
                  "writer has not closed it");
    } else if (result == -EAGAIN || yields) {
        vol_session_refresh_now(volume);
        volume->first_write.timer.fire = on_session_time;
        uint64_t at = cg_reactor_now(volume->reactor) + SESSION_PAUSE_NS;
        if (cg_timer_arm(volume->reactor, &volume->first_write.timer, at) != 0) {
            give_up(volume, -ENOMEM);
        }
    } else if (result != -ETIMEDOUT) {
        give_up(volume, result);
    } else if (has_waiting_changes(volume)) {
        begin(volume); // as long as somebody waits
    }
}

uint64_t vol_first_write_position(const struct cg_volume *volume, const struct cg_mds_file *file) {
    if (file->last_opening <= volume->first_write.number) {
        return 0; // the session's number is still the highest one
    }
    // A connection that joins the newest handle after this moment can write with `last_opening`.
    // That number therefore counts as earlier only if it already is the epoch.
    return file->epoch >= file->last_opening ? file->epoch : file->last_opening - 1;
}

void cg_volume_claim(struct cg_volume *volume, uint64_t position) {
    uint64_t claim = atomic_load(&volume->first_write.claim);
    while (claim < position &&
           !atomic_compare_exchange_weak(&volume->first_write.claim, &claim, position)) {
    }
}

// A replacement session must not move the handle up in the open order.
uint64_t vol_takeover_position(struct cg_volume *volume) {
    struct vol_first_write *first = &volume->first_write;
    uint64_t claim = atomic_load(&first->claim);
    if (claim >= first->number) {
        return claim;
    }
    return first->renumbered ? first->number : 0;
}

static void begin(struct cg_volume *volume) {
    volume->first_write.takeover = (struct vol_takeover){
        .volume = volume,
        .numbered = true,
        .position = vol_takeover_position(volume),
        .deadline_ns = cg_reactor_now(volume->reactor) + TAKEOVER_TIMEOUT_NS,
        .error = volume->first_write.error,
        .error_size = sizeof(volume->first_write.error),
        .ended = on_taken_over,
    };
    vol_takeover_begin(&volume->first_write.takeover);
}

static void on_deadline(struct cg_timer *timer) {
    struct vol_transfer *transfer = CG_CONTAINER_OF(timer, struct vol_transfer, timer);
    cg_list_remove(&transfer->node);
    vol_io_end(CG_CONTAINER_OF(transfer, struct vol_io, transfer), -ETIMEDOUT);
}

void vol_first_write_wait(struct vol_io *io) {
    struct vol_transfer *transfer = &io->transfer;
    struct cg_volume *volume = transfer->volume;
    transfer->timer.fire = on_deadline;
    if (cg_timer_arm(volume->reactor, &transfer->timer, transfer->deadline_ns) != 0) {
        vol_io_end(io, -ENOMEM);
        return;
    }
    bool first = cg_list_empty(&volume->first_write.waiting);
    cg_list_push_back(&volume->first_write.waiting, &transfer->node);
    if (first) {
        vol_first_write_expect(volume);
    }
}

bool vol_first_write_busy(const struct cg_volume *volume) {
    return vol_takeover_active(&volume->first_write.takeover) ||
           cg_timer_armed(&volume->first_write.timer);
}

void vol_first_write_expect(struct cg_volume *volume) {
    assert(volume->reads_only && has_waiting_changes(volume));
    if (!vol_first_write_busy(volume)) {
        begin(volume);
    }
}

void vol_first_write_stop(struct cg_volume *volume, int error) {
    vol_takeover_cancel(&volume->first_write.takeover);
    cg_timer_disarm(&volume->first_write.timer);
    fail_waiting(volume, error);
}

// ---- Who has written

void vol_writers_name(struct cg_volume *volume) {
    char digits[17] = ""; // of 32 random ones
    memcpy(digits, volume->lease.session, sizeof(digits) - 1);
    volume->writers.own = volume->native ? strtoull(digits, NULL, 16) : 0;
}

void vol_writers_learn(struct cg_volume *volume, const struct cg_mds_file *file) {
    struct vol_writers *writers = &volume->writers;
    if (file->epoch >= writers->epoch) {
        writers->epoch = file->epoch;
        writers->rewriter = file->rewriter;
        writers->count = file->writer_count;
        memcpy(writers->openings, file->writers, sizeof(writers->openings));
    }
}

bool vol_writers_changed(const struct cg_volume *volume, const struct cg_mds_file *file) {
    const struct vol_first_write *first = &volume->first_write;
    // We may be taking it over, and not know yet that we have the epoch.
    bool own =
        file->writer_count > 0 && file->writers[file->writer_count - 1] == volume->writers.own;
    return first->goes_on && file->epoch > first->since && !own;
}

static bool has_written(const struct vol_writers *writers, uint64_t opening) {
    for (uint32_t i = 0; i < writers->count; i++) {
        if (writers->openings[i] == opening && opening != 0) {
            return true;
        }
    }
    return false;
}

bool cg_volume_is_unchanged(const struct cg_volume *volume, const struct cg_volume_seen *seen) {
    const struct vol_writers *writers = &volume->writers;
    return seen->file_id == volume->file_id &&
           (seen->epoch == writers->epoch || has_written(writers, seen->opening));
}

bool cg_volume_is_writer(const struct cg_volume *volume) {
    return volume->exclusive;
}

void cg_volume_yield(struct cg_volume *volume, bool or_expired) {
    if (volume->reads_only && volume->first_write.yields_until_ns == 0) {
        volume->first_write.or_expired = or_expired;
        volume->first_write.yields_until_ns = cg_reactor_now(volume->reactor) + YIELD_NS;
    }
}

bool vol_writers_continue(struct cg_volume *volume, const struct cg_volume_seen *seen) {
    const struct vol_writers *writers = &volume->writers;
    if (!cg_volume_is_unchanged(volume, seen)) {
        return false;
    }
    volume->first_write.goes_on = volume->native;
    volume->first_write.since = writers->epoch;
    return true;
}

struct cg_volume_seen cg_volume_seen(const struct cg_volume *volume) {
    return (struct cg_volume_seen){
        .file_id = volume->file_id,
        .epoch = volume->writers.epoch,
        .opening = volume->writers.own,
    };
}

int cg_volume_reconnect(struct cg_volume *volume, const struct cg_volume_seen *seen) {
    const struct vol_first_write *first = &volume->first_write;
    if (volume->writers.own == 0 || volume->fenced != 0) {
        return volume->fenced;
    }
    if (vol_takeover_active(&first->takeover) || !cg_list_empty(&first->waiting)) {
        return -EAGAIN;
    }
    return vol_writers_continue(volume, seen) ? 0 : -ESTALE;
}
