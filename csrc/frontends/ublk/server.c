// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/ublk/server.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <liburing.h>
#include <linux/capability.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/log.h"
#include "frontends/failure.h"
#include "frontends/ublk/request.h"
#include "volume/home.h"

#ifndef PR_SET_IO_FLUSHER
#define PR_SET_IO_FLUSHER 57
#endif

struct request {
    struct cg_io io;
    struct iovec iov;
    struct ublk_server *server;
    uint16_t tag;
};

struct ublk_server {
    struct cg_home home;
    struct cg_client *client;
    struct cg_volume *volume;
    char *name;
    bool lost;
    bool leaving; // what ends now is for the next server
    struct cg_failures failures;

    int fd;
    struct io_uring ring;
    struct cg_watch watch;
    struct cg_deferred submit;
    const struct ublk_descriptor *descriptors; // the kernel's, by tag
    uint8_t *buffers;
    unsigned tags; // that bring requests
    struct request requests[UBLK_DEPTH];
};

// ---- The volume

struct opening {
    struct ublk_server *server;
    bool done;
    int result;
    char *error;
    size_t error_size;
};

static void on_event(void *user, struct cg_volume *volume, enum cg_event event) {
    const struct ublk_server *server = user;
    if (event == CG_EVENT_RESIZED) {
        struct cg_volume_info info;
        cg_volume_info(volume, &info);
        cg_log(
            CG_LOG_WARNING,
            "volume %s was resized to %" PRIu64
            " bytes; its device keeps the old size until the volume is detached and attached again",
            server->name, info.size);
    }
}

static void on_opened(void *user, int result, struct cg_volume *volume, const char *error) {
    struct opening *opening = user;
    opening->done = true;
    opening->result = result;
    opening->server->volume = volume;
    if (result != 0) {
        snprintf(opening->error, opening->error_size, "%s",
                 error[0] != '\0' ? error : strerror(-result));
    }
}

static int open_volume(struct ublk_server *server, const struct ublk_server_options *options,
                       char *error, size_t error_size) {
    struct opening opening = {.server = server, .error = error, .error_size = error_size};
    struct cg_volume_options volume = {
        .struct_size = sizeof(volume),
        .path = options->volume,
        .flags = options->read_only || options->lost ? CG_OPEN_READ_ONLY : 0U,
        .inflight_max = UBLK_DEPTH,
        .io_timeout_ms = options->timeout_ms,
        .on_event = on_event,
        .event_user = server,
    };
    int result =
        cg_volume_open_again_start(server->client, &volume, options->seen, on_opened, &opening);
    while (result >= 0 && !opening.done) {
        result = cg_reactor_wait(server->home.reactor, UINT64_MAX);
    }
    return result < 0 ? result : opening.result;
}

static int start(struct ublk_server *server, const struct ublk_server_options *options, char *error,
                 size_t error_size) {
    struct cg_client_options client = {
        .struct_size = sizeof(client),
        .mode = CG_CLIENT_FOREIGN_LOOP,
        .mds = options->mds,
        .owner = options->owner,
        .root_password = options->root_password,
        .identity = options->identity,
        .error = error,
        .error_size = error_size,
    };
    // Sockets only; the requests have a ring of their own.
    struct cg_reactor_options reactor = {.backend = CG_REACTOR_EPOLL, .pool_threads = 1};
    int result = cg_reactor_create(&reactor, &server->home.reactor);
    if (result == 0) {
        result = cg_client_create_at(&client, &server->home, &server->client);
    }
    return result != 0 ? result : open_volume(server, options, error, error_size);
}

int ublk_server_create(const struct ublk_server_options *options, struct ublk_server **out,
                       char *error, size_t error_size) {
    // When memory is short the kernel must not make us wait for what is written to our own device.
    if (prctl(PR_SET_IO_FLUSHER, 1, 0, 0, 0) != 0) {
        cg_log(CG_LOG_WARNING, "PR_SET_IO_FLUSHER: %s; the device may hang under memory pressure",
               strerror(errno));
    }
    struct ublk_server *server = calloc(1, sizeof(*server));
    char *name = strdup(options->volume);
    int result = -ENOMEM;
    snprintf(error, error_size, "out of memory");
    if (server != NULL && name != NULL) {
        server->name = name;
        server->lost = options->lost;
        result = start(server, options, error, error_size);
    }
    if (result == 0) {
        *out = server;
        return 0;
    }
    if (server != NULL) {
        cg_client_destroy(server->client);
        cg_reactor_destroy(server->home.reactor);
    }
    free(name);
    free(server);
    return result;
}

void ublk_server_info(const struct ublk_server *server, struct cg_volume_info *out) {
    cg_volume_info(server->volume, out);
}

struct cg_volume_seen ublk_server_seen(const struct ublk_server *server) {
    return cg_volume_seen(server->volume);
}

// ---- Requests

static void tell(struct request *request, uint32_t command, int32_t result) {
    struct ublk_server *server = request->server;
    struct io_uring_sqe *entry = io_uring_get_sqe(&server->ring);
    assert(entry != NULL); // there is one for each tag
    io_uring_prep_rw(IORING_OP_URING_CMD, entry, server->fd, NULL, 0, 0);
    entry->cmd_op = command;
    *(struct ublk_io_command *)(void *)entry->cmd = (struct ublk_io_command){
        .tag = request->tag,
        .result = result,
        .address = (uintptr_t)request->iov.iov_base,
    };
    io_uring_sqe_set_data(entry, request);
}

// At the end of an iteration, all that was answered in it.
static void submit(struct cg_deferred *work) {
    struct ublk_server *server = CG_CONTAINER_OF(work, struct ublk_server, submit);
    (void)io_uring_submit(&server->ring);
    if (io_uring_sq_ready(&server->ring) > 0) { // a signal came in between, or memory is short
        cg_reactor_defer(server->home.reactor, &server->submit);
    }
}

static void on_done(struct cg_io *io) {
    struct request *request = CG_CONTAINER_OF(io, struct request, io);
    struct ublk_server *server = request->server;
    if (server->leaving) {
        return;
    }
    if (io->result != 0) {
        cg_failures_log(&server->failures, cg_reactor_now(server->home.reactor), server->name, io);
    }
    tell(request, UBLK_COMMIT_AND_FETCH, ublk_request_result(io));
    cg_reactor_defer(server->home.reactor, &server->submit);
}

static void begin(struct request *request) {
    struct ublk_server *server = request->server;
    if (server->leaving) {
        return;
    }
    struct cg_io *io = &request->io;
    bool known = ublk_request_decode(&server->descriptors[request->tag], io);
    if (server->lost || !known) {
        io->result = server->lost ? -ESTALE : -ENOTSUP;
        on_done(io);
        return;
    }
    assert(io->op > CG_OP_WRITE || io->length <= UBLK_IO_MAX);
    request->iov.iov_len = io->length;
    cg_submit(server->volume, io);
}

static void on_ready(struct cg_watch *watch, uint32_t events) {
    (void)events;
    struct ublk_server *server = CG_CONTAINER_OF(watch, struct ublk_server, watch);
    struct io_uring_cqe *end;
    while (io_uring_peek_cqe(&server->ring, &end) == 0) {
        struct request *request = io_uring_cqe_get_data(end);
        int result = end->res;
        io_uring_cqe_seen(&server->ring, end);
        if (result == 0) {
            begin(request);
            continue;
        }
        if (result != UBLK_ABORTED) {
            cg_log(CG_LOG_ERROR, "volume %s: the kernel rejected an IO completion: %s",
                   server->name, strerror(-result));
        }
        if (--server->tags == 0) {
            cg_reactor_stop(server->home.reactor);
        }
    }
}

// ---- The device

static int make_requests(struct ublk_server *server) {
    size_t size = (size_t)UBLK_DEPTH * UBLK_IO_MAX; // it takes what is used
    void *buffers = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (buffers == MAP_FAILED) {
        return -errno;
    }
    server->buffers = buffers;
    for (uint16_t tag = 0; tag < UBLK_DEPTH; tag++) {
        struct request *request = &server->requests[tag];
        request->server = server;
        request->tag = tag;
        request->iov.iov_base = server->buffers + (size_t)tag * UBLK_IO_MAX;
        request->io.iov = &request->iov;
        request->io.iovcnt = 1;
        request->io.done = on_done;
    }
    return 0;
}

// Linux 6.12 reads a new disk's partitions while it holds a lock of the device. If a server dies
// then that has no answer from its store, nobody can ever end that, nor the machine be shut down in
// order. It leaves it out for servers that may not administer; then the udev rule sees to
// partitions.
static int renounce_administration(void) {
    struct __user_cap_header_struct head = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct sets[_LINUX_CAPABILITY_U32S_3];
    if (syscall(SYS_capget, &head, sets) != 0) {
        return -errno;
    }
    sets[CAP_TO_INDEX(CAP_SYS_ADMIN)].effective &= ~CAP_TO_MASK(CAP_SYS_ADMIN);
    return syscall(SYS_capset, &head, sets) == 0 ? 0 : -errno; // of this thread
}

// All at once, and before the descriptors are mapped: who is killed between its first and its last
// FETCH, or with the map and without FETCH, leaves a device that Linux 6.12 gives to nobody else.
static int fetch_all(struct ublk_server *server) {
    for (unsigned tag = 0; tag < UBLK_DEPTH; tag++) {
        tell(&server->requests[tag], UBLK_FETCH, 0);
    }
    int result = io_uring_submit(&server->ring);
    struct io_uring_cqe *end;
    if (result == UBLK_DEPTH && io_uring_peek_cqe(&server->ring, &end) == 0) {
        result = end->res; // no request can be there yet
    }
    if (result != UBLK_DEPTH) {
        return result < 0 ? result : -EIO;
    }
    server->tags = UBLK_DEPTH;
    size_t page = (size_t)getpagesize();
    size_t size = (UBLK_DEPTH * sizeof(struct ublk_descriptor) + page - 1) / page * page;
    void *shared = mmap(NULL, size, PROT_READ, MAP_SHARED | MAP_POPULATE, server->fd, 0);
    if (shared == MAP_FAILED) {
        return -errno;
    }
    server->descriptors = shared;
    return 0;
}

int ublk_server_take(struct ublk_server *server, uint32_t device) {
    char path[32];
    snprintf(path, sizeof(path), "/dev/ublkc%u", device);
    server->submit.run = submit;
    cg_list_init(&server->submit.node);
    int result = make_requests(server);
    if (result == 0) {
        unsigned flags = IORING_SETUP_COOP_TASKRUN | IORING_SETUP_TASKRUN_FLAG;
        result = io_uring_queue_init(UBLK_DEPTH, &server->ring, flags);
    }
    if (result != 0) {
        return result;
    }
    server->fd = open(path, O_RDWR | O_CLOEXEC);
    if (server->fd < 0) {
        return -errno;
    }
    result = renounce_administration();
    if (result == 0) {
        result = fetch_all(server);
    }
    if (result != 0) {
        return result;
    }
    server->watch =
        (struct cg_watch){.fd = server->ring.ring_fd, .events = EPOLLIN, .ready = on_ready};
    return cg_reactor_watch(server->home.reactor, &server->watch);
}

static void on_closed(void *user) {
    bool *closed = user;
    *closed = true;
}

int ublk_server_run(struct ublk_server *server) {
    int result = cg_reactor_run(server->home.reactor);
    // Answers from here on would be those of an IO that was given up.
    server->leaving = true;
    bool closed = false;
    if (cg_volume_abandon(server->volume, on_closed, &closed) == 0) {
        while (!closed && cg_reactor_wait(server->home.reactor, UINT64_MAX) >= 0) {
        }
    }
    return result;
}

void ublk_server_stop(struct ublk_server *server) {
    cg_reactor_stop(server->home.reactor);
}
