// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/tgtd/events.h"

#include <assert.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/list.h"
#include "copygate.h"
#include "frontends/tgt/iscsi/buffers.h"

// Rounds in a row without the kernel, which alone knows of new input and of completed IO.
#define ROUNDS_MAX 32U

struct watch {
    struct cg_list node; // in `watched` while tgtd polls the socket
    int fd;
    struct epoll_event wanted; // by tgtd
    uint32_t registered;       // the events that the kernel watches
    unsigned ignored_stops;    // see bs_events_keep_writing
};

static struct watch *watches[BS_DESCRIPTORS_MAX];
static struct cg_list watched = {&watched, &watched};
static atomic_int loop_fd = -1; // tgtd's epoll; the IO core and other threads have their own
static unsigned rounds;

static struct watch *watch_of(int fd) {
    return fd >= 0 && fd < BS_DESCRIPTORS_MAX ? watches[fd] : NULL;
}

bool bs_events_begin(int fd) {
    assert(fd >= 0 && fd < BS_DESCRIPTORS_MAX && watches[fd] == NULL);
    struct watch *watch = calloc(1, sizeof(*watch));
    if (watch != NULL) {
        cg_list_init(&watch->node);
        watch->fd = fd;
    }
    watches[fd] = watch;
    return watch != NULL;
}

void bs_events_keep_writing(int fd, unsigned count) {
    struct watch *watch = watch_of(fd);
    if (watch != NULL) {
        watch->ignored_stops += count;
    }
}

void bs_events_end(int fd) {
    struct watch *watch = watch_of(fd);
    if (watch != NULL) {
        watches[fd] = NULL;
        cg_list_remove(&watch->node);
        free(watch);
    }
}

static void watch_register(struct watch *watch) {
    // The kernel always reports EPOLLERR. With it, the set differs from that of a new watch.
    uint32_t events =
        EPOLLERR | (watch->wanted.events & EPOLLIN) | (buffers_blocked(watch->fd) ? EPOLLOUT : 0U);
    struct epoll_event event = {events, watch->wanted.data};
    if (events != watch->registered &&
        syscall(SYS_epoll_ctl, loop_fd, EPOLL_CTL_MOD, watch->fd, &event) != 0) {
        buffers_disconnect(watch->fd);
    }
    watch->registered = events;
}

// tgtd asks for EPOLLERR when it has ended a connection, and closes it at the next event.
static uint32_t watch_ready(const struct watch *watch) {
    return watch->wanted.events & (EPOLLERR | (buffers_have_input(watch->fd) ? EPOLLIN : 0U) |
                                   (buffers_blocked(watch->fd) ? 0U : EPOLLOUT));
}

// Sends the output of the sockets that tgtd has finished with, and returns the buffers' events.
static int collect_events(struct epoll_event *events, int most) {
    int count = 0;
    CG_LIST_FOREACH (node, &watched) {
        struct watch *watch = CG_CONTAINER_OF(node, struct watch, node);
        if ((watch->wanted.events & EPOLLOUT) == 0 && !buffers_blocked(watch->fd)) {
            buffers_flush(watch->fd);
        }
        watch_register(watch);
        uint32_t ready = watch_ready(watch);
        if (ready != 0 && count < most) {
            events[count++] = (struct epoll_event){ready, watch->wanted.data};
        }
    }
    return count;
}

// A blocked socket has room again. tgtd hears of that once the buffer is empty.
static void take_writable(struct epoll_event *event) {
    CG_LIST_FOREACH (node, &watched) {
        struct watch *watch = CG_CONTAINER_OF(node, struct watch, node);
        if (watch->wanted.data.ptr == event->data.ptr) {
            event->events &= ~(uint32_t)EPOLLOUT;
            buffers_flush(watch->fd);
            return;
        }
    }
}

// ---- Before libc's

CG_API int epoll_ctl(int epoll, int operation, int fd, struct epoll_event *event) {
    struct watch *watch = watch_of(fd);
    if (watch != NULL && operation == EPOLL_CTL_MOD) {
        if (!cg_list_linked(&watch->node)) {
            cg_list_push_back(&watched, &watch->node);
            loop_fd = epoll;
        }
        uint32_t kept = watch->wanted.events & EPOLLERR;
        if ((event->events & EPOLLOUT) == 0 && watch->ignored_stops > 0) {
            watch->ignored_stops--;
            kept |= EPOLLOUT;
        }
        watch->wanted = (struct epoll_event){event->events | kept, event->data};
        return 0;
    }
    if (watch != NULL && operation == EPOLL_CTL_DEL) {
        // Such as the response to a logout. tgtd closes the socket only when its commands are done.
        buffers_flush(fd);
        bs_events_end(fd);
    }
    return (int)syscall(SYS_epoll_ctl, epoll, operation, fd, event);
}

CG_API int epoll_wait(int epoll, struct epoll_event *events, int most, int timeout) {
    if (epoll != loop_fd) {
        return epoll_pwait(epoll, events, most, timeout, NULL);
    }
    int count = collect_events(events, most);
    if (count > 0 && ++rounds < ROUNDS_MAX) {
        return count;
    }
    // This round has only the kernel's events, so that no socket appears twice.
    rounds = 0;
    count = epoll_pwait(epoll, events, most, count > 0 ? 0 : timeout, NULL);
    for (int i = 0; i < count; i++) {
        if ((events[i].events & EPOLLOUT) != 0) {
            take_writable(&events[i]);
        }
    }
    return count;
}
