// SPDX-License-Identifier: BSD-3-Clause
#include "volume/loop/throttle.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "volume/home.h"
#include "volume/loop/volume.h"

// At high rates, one wake-up starts several requests.
#define WAIT_MIN_NS   CG_NS_PER_MS
#define HELD_CHECK_NS (100 * CG_NS_PER_MS)

static struct vol_io *io_at(struct cg_list *node) {
    return CG_CONTAINER_OF(CG_CONTAINER_OF(node, struct vol_transfer, node), struct vol_io,
                           transfer);
}

static struct vol_io *first_of(struct vol_throttle *throttle, enum cg_direction direction) {
    struct cg_list *queue = &throttle->queues[direction];
    return cg_list_empty(queue) ? NULL : io_at(queue->next);
}

// Trims and zeroes carry no data, so that discarding a whole volume does not take hours.
static uint64_t bytes_of(const struct cg_io *io) {
    return io->op == CG_OP_TRIM || io->op == CG_OP_WRITE_ZEROES ? 0 : io->length;
}

static void dequeue(struct cg_volume *volume, struct vol_io *io) {
    assert(io->transfer.delayed);
    cg_list_remove(&io->transfer.node);
    cg_list_init(&io->transfer.node);
    io->transfer.delayed = false;
    io->transfer.cursor = 0;
    uint64_t waited_ns = cg_reactor_now(volume->reactor) - io->began_ns;
    cg_count(&volume->metrics.delayed, waited_ns != 0);
    cg_count(&volume->metrics.delay_ns, waited_ns);
}

// Starts a waiting IO, or ends it with `error`.
static void release(struct cg_volume *volume, struct vol_io *io, int error) {
    dequeue(volume, io);
    if (io->transfer.admission) {
        cg_count(&volume->metrics.inflight, (uint64_t)-1);
        vol_io_public(io)->done(vol_io_public(io)); // the IO itself will meet the error
    } else if (error != 0) {
        vol_io_end(io, error);
    } else {
        io->transfer.resume(io);
    }
}

static void drop_withdrawn(struct cg_volume *volume) {
    struct vol_throttle *throttle = &volume->throttle;
    struct cg_list dropped; // completions may change the queues
    cg_list_init(&dropped);
    throttle->withdrawals = false;
    for (enum cg_direction direction = 0; direction < CG_DIRECTIONS; direction++) {
        CG_LIST_FOREACH_SAFE (node, following, &throttle->queues[direction]) {
            if ((vol_io_public(io_at(node))->flags & CG_IO_WITHDRAWN) != 0) {
                cg_list_remove(node);
                cg_list_push_back(&dropped, node);
            }
        }
    }
    while (!cg_list_empty(&dropped)) {
        release(volume, io_at(dropped.next), -ECANCELED);
    }
}

// Starts what the limits allow, and sets the timer for the rest.
static void run(struct cg_volume *volume) {
    static const struct cg_limiter unlimited;
    struct vol_throttle *throttle = &volume->throttle;
    const struct cg_limiter *limiter = throttle->lifted ? &unlimited : &throttle->limiter;
    uint64_t now_ns = cg_reactor_now(volume->reactor);
    uint64_t wake_ns;
    for (;;) {
        while (throttle->withdrawals) {
            drop_withdrawn(volume);
        }
        uint64_t first[CG_DIRECTIONS];
        for (enum cg_direction direction = 0; direction < CG_DIRECTIONS; direction++) {
            const struct vol_io *io = first_of(throttle, direction);
            first[direction] = io != NULL ? io->transfer.cursor : CG_LIMITER_EMPTY;
        }
        enum cg_direction chosen = cg_limiter_choose(limiter, first, now_ns, &wake_ns);
        if (chosen == CG_DIRECTIONS) {
            break;
        }
        struct vol_io *io = first_of(throttle, chosen);
        cg_limiter_charge(&throttle->limiter, chosen, bytes_of(vol_io_public(io)), now_ns);
        release(volume, io, vol_io_error(volume));
    }
    if (wake_ns == UINT64_MAX) {
        cg_timer_disarm(&throttle->timer);
        return;
    }
    wake_ns = wake_ns > now_ns + WAIT_MIN_NS ? wake_ns : now_ns + WAIT_MIN_NS;
    if (cg_timer_arm(volume->reactor, &throttle->timer, wake_ns) != 0) {
        vol_throttle_fail(volume, -ENOMEM);
    }
}

static void on_time(struct cg_timer *timer) {
    run(CG_CONTAINER_OF(timer, struct cg_volume, throttle.timer));
}

// Off by default, like libcurve's throttle.enable.
static bool curvebs_throttle_enabled(void) {
    const char *value = getenv("COPYGATE_CURVEBS_THROTTLE");
    if (value == NULL || value[0] == '\0' || strcmp(value, "off") == 0) {
        return false;
    }
    if (strcmp(value, "on") != 0) {
        cg_log(CG_LOG_ERROR, "ignoring COPYGATE_CURVEBS_THROTTLE \"%s\": use on or off", value);
        return false;
    }
    return true;
}

void vol_throttle_init(struct cg_volume *volume, void (*expect_change)(struct cg_volume *volume),
                       void (*call_mds)(struct cg_volume *volume)) {
    volume->throttle.call_mds = call_mds;
    cg_list_init(&volume->throttle.held);
    volume->throttle.expect_change = expect_change;
    volume->throttle.on_curvebs = curvebs_throttle_enabled();
    cg_list_init(&volume->throttle.queues[CG_DIRECTION_READ]);
    cg_list_init(&volume->throttle.queues[CG_DIRECTION_WRITE]);
    volume->throttle.timer.fire = on_time;
}

void vol_throttle_learn(struct cg_volume *volume, const struct cg_mds_file *file) {
    struct vol_throttle *throttle = &volume->throttle;
    if (volume->native && !file->limits_resolved) {
        return; // this reply lacks the pool's defaults
    }
    if (!file->limits_resolved && !throttle->on_curvebs) {
        return; // only a Copygate MDS resolves limits
    }
    bool changed = false;
    for (enum cg_limit_kind kind = 0; kind < CG_LIMIT_KINDS; kind++) {
        struct cg_rate_limit limit = file->limits[kind];
        changed |= cg_limiter_set(&throttle->limiter, kind, limit);
        atomic_store_explicit(&volume->metrics.limits[kind], limit.rate, memory_order_relaxed);
    }
    if (!changed) {
        return;
    }
    bool reads = cg_limiter_applies(&throttle->limiter, CG_DIRECTION_READ);
    throttle->active = reads || cg_limiter_applies(&throttle->limiter, CG_DIRECTION_WRITE);
    atomic_store_explicit(&throttle->reads_limited, reads, memory_order_relaxed);
    cg_log(CG_LOG_INFO, "%s: %s", volume->path,
           throttle->active ? "new IO limits apply" : "the IO limits were removed");
    run(volume);
}

// Gateways probe the cluster with status queries.
static bool is_free(const struct cg_io *io) {
    return io->op == CG_OP_BLOCK_STATUS || io->op == CG_OP_CHANGES || io->op == CG_OP_FLUSH ||
           io->length == 0;
}

static enum cg_direction direction_of(const struct cg_io *io) {
    return io->op == CG_OP_READ ? CG_DIRECTION_READ : CG_DIRECTION_WRITE;
}

static void enqueue(struct cg_volume *volume, struct vol_io *io) {
    struct vol_throttle *throttle = &volume->throttle;
    const struct cg_io *public = vol_io_public(io);
    struct cg_list *queue = &throttle->queues[direction_of(public)];
    bool takes_over = public->op != CG_OP_READ && (public->flags & CG_IO_ONLY_MISSING) == 0;
    bool is_first = cg_list_empty(queue);
    io->transfer.delayed = true;
    io->transfer.cursor = throttle->arrivals++;
    cg_list_push_back(queue, &io->transfer.node);
    if (is_first) {
        run(volume); // `io` may be gone afterwards
    }
    if (takes_over && volume->reads_only && !cg_list_empty(queue)) {
        throttle->expect_change(volume);
    }
}

void vol_throttle_submit(struct vol_io *io) {
    struct cg_volume *volume = io->transfer.volume;
    const struct cg_io *public = vol_io_public(io);
    if (is_free(public)) {
        io->transfer.resume(io);
    } else if ((public->flags & CG_IO_CONTINUED) != 0) {
        cg_limiter_charge_bytes(&volume->throttle.limiter, direction_of(public), bytes_of(public),
                                cg_reactor_now(volume->reactor));
        io->transfer.resume(io);
    } else {
        enqueue(volume, io);
    }
}

// ---- Admission

static bool must_hold(struct cg_volume *volume, const struct cg_io *io) {
    return cg_client_mds_is_down(volume->client) && !volume->throttle.lifted &&
           cg_io_needs_mds(volume, io);
}

static void check_held(struct cg_volume *volume);

static void on_held_time(struct cg_timer *timer) {
    check_held(CG_CONTAINER_OF(timer, struct cg_volume, throttle.held_timer));
}

static bool watch_held(struct cg_volume *volume) {
    struct cg_timer *timer = &volume->throttle.held_timer;
    if (cg_timer_armed(timer)) {
        return true;
    }
    volume->throttle.call_mds(volume);
    timer->fire = on_held_time;
    uint64_t at = cg_reactor_now(volume->reactor) + HELD_CHECK_NS;
    return cg_timer_arm(volume->reactor, timer, at) == 0;
}

// Passes a held admission on to the limiter. The IO keeps what is left of its timeout.
static void end_hold(struct cg_volume *volume, struct vol_io *state) {
    struct cg_io *io = vol_io_public(state);
    uint64_t now = cg_reactor_now(volume->reactor);
    uint64_t deadline = state->transfer.deadline_ns;
    io->timeout_ms = now + CG_NS_PER_MS < deadline ? (deadline - now) / CG_NS_PER_MS : 1;
    state->began_ns = now; // it has not waited for a limit yet
    if (is_free(io) || vol_io_error(volume) != 0) {
        release(volume, state, 0);
    } else {
        cg_list_remove(&state->transfer.node);
        enqueue(volume, state);
    }
}

static void check_held(struct cg_volume *volume) {
    struct cg_list *held = &volume->throttle.held;
    uint64_t now = cg_reactor_now(volume->reactor);
    cg_timer_disarm(&volume->throttle.held_timer);
    CG_LIST_FOREACH_SAFE (node, following, held) {
        struct vol_io *state = io_at(node);
        if (now >= state->transfer.deadline_ns || !must_hold(volume, vol_io_public(state))) {
            end_hold(volume, state);
        }
    }
    while (!cg_list_empty(held) && !watch_held(volume)) {
        end_hold(volume, io_at(held->next));
    }
}

void cg_volume_admit(struct cg_volume *volume, struct cg_io *io) {
    bool held = must_hold(volume, io) && watch_held(volume);
    if (!held && (is_free(io) || vol_io_error(volume) != 0)) {
        io->done(io);
        return;
    }
    struct vol_io *state = vol_io_of(io);
    memset(state, 0, sizeof(*state));
    state->transfer.volume = volume;
    state->transfer.admission = true;
    io->since = state->began_ns = cg_reactor_now(volume->reactor);
    cg_count(&volume->metrics.inflight, 1);
    if (held) {
        state->transfer.delayed = true;
        state->transfer.deadline_ns = state->began_ns + volume->io_timeout_ns;
        cg_list_push_back(&volume->throttle.held, &state->transfer.node);
    } else {
        enqueue(volume, state);
    }
}

void cg_volume_admit_cancel(struct cg_volume *volume, struct cg_io *io) {
    struct vol_io *state = vol_io_of(io);
    assert(state->transfer.admission && state->transfer.volume == volume);
    dequeue(volume, state);
    cg_count(&volume->metrics.inflight, (uint64_t)-1);
}

void vol_throttle_withdraw(struct cg_volume *volume) {
    struct vol_throttle *throttle = &volume->throttle;
    throttle->withdrawals = true;
    // If this fails, the timer was not armed, which means that run() is further up the stack.
    (void)cg_timer_arm(volume->reactor, &throttle->timer, cg_reactor_now(volume->reactor));
}

void vol_throttle_fail_queue(struct cg_volume *volume, enum cg_direction direction, int error) {
    assert(error < 0);
    struct vol_io *io;
    while ((io = first_of(&volume->throttle, direction)) != NULL) {
        release(volume, io, error);
    }
}

void vol_throttle_fail(struct cg_volume *volume, int error) {
    cg_timer_disarm(&volume->throttle.timer);
    vol_throttle_fail_queue(volume, CG_DIRECTION_READ, error);
    vol_throttle_fail_queue(volume, CG_DIRECTION_WRITE, error);
}

void cg_volume_lift_limits(struct cg_volume *volume) {
    volume->throttle.lifted = true;
    check_held(volume);
    run(volume);
}

bool cg_volume_is_limited(const struct cg_volume *volume) {
    return volume->throttle.active;
}

CG_API bool cg_io_is_delayed(const struct cg_io *io) {
    return ((const struct vol_io *)(const void *)io->internal)->transfer.delayed;
}
