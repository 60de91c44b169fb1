// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbd/coalesce.h"

#include <assert.h>
#include <linux/sockios.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

// With the kernel's timer slack of 50 us, a pause is as long as fio takes for six replies of 4 KiB.
#define PAUSE_NS       (25 * UINT64_C(1000))
#define BEHIND_REPLIES 12U
#define REPLY_MIN      4096U // bytes: shorter ones count as less than one

static void watch_for(struct nbd_coalescer *coalescer, uint32_t events) {
    int result = cg_reactor_rewatch(coalescer->watch, events);
    if (result < 0) {
        coalescer->failed(coalescer, result);
    }
}

static void pause_over(struct cg_timer *timer) {
    struct nbd_coalescer *coalescer = CG_CONTAINER_OF(timer, struct nbd_coalescer, pause);
    watch_for(coalescer, coalescer->watch->events | EPOLLIN);
}

void nbd_coalescer_init(struct nbd_coalescer *coalescer, struct cg_watch *watch,
                        void (*failed)(struct nbd_coalescer *coalescer, int error)) {
    assert(failed != NULL);
    int family;
    socklen_t length = sizeof(family);
    bool is_unix =
        getsockopt(watch->fd, SOL_SOCKET, SO_DOMAIN, &family, &length) == 0 && family == AF_UNIX;
    *coalescer = (struct nbd_coalescer){
        .watch = is_unix ? watch : NULL,
        .pause = {.fire = pause_over},
        .failed = failed,
    };
}

// A unix socket counts the memory of what was sent until its peer has read it.
static uint64_t unread_bytes(int fd) {
    int bytes;
    return ioctl(fd, SIOCOUTQ, &bytes) == 0 ? (uint64_t)bytes : 0;
}

static bool is_behind(struct nbd_coalescer *coalescer, uint32_t reply_bytes) {
    if (coalescer->skip > 0) {
        coalescer->skip--;
        return false;
    }
    uint64_t unread = unread_bytes(coalescer->watch->fd);
    bool behind = unread / BEHIND_REPLIES >= (reply_bytes > REPLY_MIN ? reply_bytes : REPLY_MIN);
    if (!behind) {
        bool drained = coalescer->was_behind && unread == 0;
        coalescer->skip = drained ? NBD_COALESCE_SKIP_DRAINED : NBD_COALESCE_SKIP;
    }
    coalescer->was_behind = behind;
    return behind;
}

void nbd_coalescer_sending(struct nbd_coalescer *coalescer, uint32_t reply_bytes) {
    struct cg_watch *watch = coalescer->watch;
    if (watch == NULL || cg_timer_armed(&coalescer->pause) || !is_behind(coalescer, reply_bytes)) {
        return;
    }
    // Without memory for a timer there is no pause.
    uint64_t until_ns = cg_reactor_clock(watch->reactor) + PAUSE_NS;
    if (cg_timer_arm(watch->reactor, &coalescer->pause, until_ns) == 0) {
        watch_for(coalescer, watch->events & ~(uint32_t)EPOLLIN);
    }
}

void nbd_coalescer_stop(struct nbd_coalescer *coalescer) {
    cg_timer_disarm(&coalescer->pause);
}
