// SPDX-License-Identifier: BSD-3-Clause
//
// The simulated connection manager and device. An ID's socket carries the request, which passes
// the socket of the queue pairs, and the answer. Its end of file is a rejection or a disconnection.
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/list.h"
#include "internal.h"

#define PRIVATE_DATA_SIZE 56U // a request always has the largest size

struct simulated_verbs verbs;

struct device {
    struct ibv_context context;
    struct ibv_pd pd;
    int witness;         // the other end of the context's descriptors
    struct device *next; // the removed ones stay allocated, as in librdmacm
};

struct events {
    struct rdma_event_channel base;
    int bell;
    struct cg_list queue;
    struct cg_list ids;
    struct cg_list node;
};

struct id {
    struct rdma_cm_id base;
    struct cg_list node;
    int fd;
    int pair_fd; // of a request, until it is accepted
    bool listens, established;
    unsigned unacknowledged;
};

struct event {
    struct rdma_cm_event base;
    struct cg_list node;
    uint8_t private_data[PRIVATE_DATA_SIZE];
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct device *device;
static bool device_removed = true;
static struct cg_list channels = {&channels, &channels};

// ---- Faults and tools

static bool has_flag(const char *name) {
    const char *directory = getenv("SIMULATED_VERBS");
    char path[PATH_MAX];
    return directory != NULL && snprintf(path, sizeof(path), "%s/%s", directory, name) > 0 &&
           access(path, F_OK) == 0;
}

bool is_cut(void) {
    return verbs.cut || has_flag("cut");
}

bool step_fails(void) {
    unsigned step = ++verbs.steps;
    if (step == verbs.silent_at) {
        verbs.silent = true;
    }
    errno = EIO;
    return step == verbs.fail_at;
}

bool chance(unsigned one_in) {
    static _Thread_local uint64_t state;
    state = state * 6364136223846793005U + 1442695040888963407U + 2 * verbs.seed;
    return (state >> 33) % one_in == 0;
}

void *object_create(size_t size) {
    verbs.objects++;
    return calloc(1, size);
}

void object_free(void *object) {
    verbs.objects--;
    free(object);
}

void poller_add(int poller, int fd, uint32_t events, void *tag) {
    struct epoll_event event = {.events = events, .data.ptr = tag};
    REQUIRE(epoll_ctl(poller, EPOLL_CTL_ADD, fd, &event) == 0);
}

int poller_create(int *bell) {
    int poller = epoll_create1(EPOLL_CLOEXEC);
    *bell = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    poller_add(poller, *bell, EPOLLIN, NULL);
    return poller;
}

void bell_ring(int bell) {
    REQUIRE(eventfd_write(bell, 1) == 0);
}

void bell_clear(int bell) {
    (void)eventfd_read(bell, &(eventfd_t){0});
}

// ---- Events

static struct event *post_event(struct id *id, enum rdma_cm_event_type type) {
    struct events *events = (struct events *)id->base.channel;
    struct event *event = object_create(sizeof(*event));
    event->base = (struct rdma_cm_event){.id = &id->base, .event = type};
    cg_list_push_back(&events->queue, &event->node);
    bell_ring(events->bell);
    return event;
}

static struct id *create_id(struct rdma_event_channel *channel, void *context) {
    struct id *id = object_create(sizeof(*id));
    *id = (struct id){.base = {.channel = channel, .context = context}, .fd = -1, .pair_fd = -1};
    cg_list_push_back(&((struct events *)channel)->ids, &id->node);
    return id;
}

static void close_socket(struct id *id) {
    if (id->fd >= 0) {
        epoll_ctl(id->base.channel->fd, EPOLL_CTL_DEL, id->fd, NULL);
        close(id->fd);
        id->fd = -1;
    }
}

union passed_fd {
    struct cmsghdr header;
    char bytes[CMSG_SPACE(sizeof(int))];
};

static void take_request(struct id *listener) {
    struct id *id = create_id(listener->base.channel, listener->base.context);
    id->base.verbs = listener->base.verbs;
    id->base.pd = listener->base.pd;
    id->fd = accept4(listener->fd, NULL, NULL, SOCK_CLOEXEC);
    struct event *event = post_event(id, RDMA_CM_EVENT_CONNECT_REQUEST);
    event->base.listen_id = &listener->base;
    event->base.param.conn.private_data = event->private_data;
    event->base.param.conn.private_data_len = PRIVATE_DATA_SIZE;
    union passed_fd passed;
    struct msghdr message = {.msg_iov = &(struct iovec){event->private_data, PRIVATE_DATA_SIZE},
                             .msg_iovlen = 1,
                             .msg_control = &passed,
                             .msg_controllen = sizeof(passed)};
    if (recvmsg(id->fd, &message, MSG_CMSG_CLOEXEC) > 0) {
        memcpy(&id->pair_fd, CMSG_DATA(&passed.header), sizeof(int));
    }
}

static void take_answer(struct id *id) {
    char byte;
    bool accepted = recv(id->fd, &byte, 1, MSG_DONTWAIT) == 1;
    if (!accepted) {
        close_socket(id);
    }
    if (is_cut() || verbs.silent) {
        return;
    }
    if (accepted) {
        id->established = true;
        post_event(id, step_fails() ? RDMA_CM_EVENT_CONNECT_ERROR : RDMA_CM_EVENT_ESTABLISHED);
    } else {
        queue_pair_catch_up(id->base.qp);
        post_event(id, id->established ? RDMA_CM_EVENT_DISCONNECTED : RDMA_CM_EVENT_REJECTED);
    }
}

int rdma_get_cm_event(struct rdma_event_channel *channel, struct rdma_cm_event **out) {
    struct events *events = (struct events *)channel;
    struct epoll_event ready;
    bell_clear(events->bell);
    if (cg_list_empty(&events->queue) && epoll_pwait(channel->fd, &ready, 1, 0, NULL) == 1) {
        struct id *id = ready.data.ptr;
        (id->listens ? take_request : take_answer)(id);
        bell_ring(events->bell); // other sockets may be ready too
    }
    if (cg_list_empty(&events->queue) || chance(3)) {
        if (!cg_list_empty(&events->queue) || epoll_pwait(channel->fd, &ready, 1, 0, NULL) == 1) {
            bell_ring(events->bell);
        }
        errno = EAGAIN;
        return -1;
    }
    *out = &CG_CONTAINER_OF(cg_list_pop_front(&events->queue), struct event, node)->base;
    ((struct id *)(*out)->id)->unacknowledged++;
    return 0;
}

int rdma_ack_cm_event(struct rdma_cm_event *event) {
    ((struct id *)event->id)->unacknowledged--;
    object_free(event);
    return 0;
}

struct rdma_event_channel *rdma_create_event_channel(void) {
    if (step_fails()) {
        return NULL;
    }
    struct events *events = object_create(sizeof(*events));
    events->base.fd = poller_create(&events->bell);
    cg_list_init(&events->queue);
    cg_list_init(&events->ids);
    pthread_mutex_lock(&lock);
    cg_list_push_back(&channels, &events->node);
    pthread_mutex_unlock(&lock);
    return &events->base;
}

void rdma_destroy_event_channel(struct rdma_event_channel *channel) {
    struct events *events = (struct events *)channel;
    REQUIRE(cg_list_empty(&events->ids));
    pthread_mutex_lock(&lock);
    cg_list_remove(&events->node);
    pthread_mutex_unlock(&lock);
    close(events->bell);
    close(channel->fd);
    object_free(events);
}

// ---- The device

static int attach_device(struct rdma_cm_id *id, const struct sockaddr *address) {
    if (verbs.no_device || has_flag("no_device")) {
        errno = ENODEV;
        return -1;
    }
    pthread_mutex_lock(&lock);
    if (device_removed) {
        struct device *added = calloc(1, sizeof(*added));
        int ends[2];
        REQUIRE(pipe2(ends, O_CLOEXEC | O_NONBLOCK) == 0);
        *added = (struct device){.context.ops = queue_ops, .witness = ends[0], .next = device};
        added->context.cmd_fd = ends[1];
        added->context.async_fd = fcntl(ends[1], F_DUPFD_CLOEXEC, 0);
        device = added;
        device_removed = false;
    }
    id->verbs = &device->context;
    id->pd = &device->pd;
    pthread_mutex_unlock(&lock);
    memcpy(&id->route.addr.src_storage, address,
           address->sa_family == AF_INET ? sizeof(struct sockaddr_in)
                                         : sizeof(struct sockaddr_in6));
    return 0;
}

int verbs_remove_device(void) {
    CG_LIST_FOREACH (channel, &channels) {
        CG_LIST_FOREACH (node, &CG_CONTAINER_OF(channel, struct events, node)->ids) {
            struct id *id = CG_CONTAINER_OF(node, struct id, node);
            if (id->base.verbs == &device->context) {
                post_event(id, RDMA_CM_EVENT_DEVICE_REMOVAL);
            }
        }
    }
    device_removed = true;
    return device->witness;
}

// ---- IDs

int rdma_create_id(struct rdma_event_channel *channel, struct rdma_cm_id **out, void *context,
                   enum rdma_port_space space) {
    REQUIRE(space == RDMA_PS_TCP);
    if (step_fails()) {
        return -1;
    }
    *out = &create_id(channel, context)->base;
    return 0;
}

// As the kernel does, this also discards the requests that a listener has not reported yet.
int rdma_destroy_id(struct rdma_cm_id *base) {
    struct id *id = (struct id *)base;
    struct cg_list *queue = &((struct events *)base->channel)->queue;
    REQUIRE(base->qp == NULL && id->unacknowledged == 0);
    for (struct cg_list *node = queue->next; node != queue;) {
        struct event *event = CG_CONTAINER_OF(node, struct event, node);
        node = node->next;
        if (event->base.id == base || event->base.listen_id == base) {
            cg_list_remove(&event->node);
            if (event->base.id != base) {
                rdma_destroy_id(event->base.id);
            }
            object_free(event);
            node = queue->next;
        }
    }
    close_socket(id);
    if (id->pair_fd >= 0) {
        close(id->pair_fd);
    }
    cg_list_remove(&id->node);
    object_free(id);
    return 0;
}

int rdma_set_option(struct rdma_cm_id *id, int level, int name, void *value, size_t size) {
    (void)id, (void)level, (void)name, (void)value, (void)size;
    return step_fails() ? -1 : 0;
}

static struct sockaddr_un socket_name(in_port_t port) {
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    snprintf(name.sun_path + 1, sizeof(name.sun_path) - 1, "copygate-simulated-verbs/%u", port);
    return name;
}

int rdma_bind_addr(struct rdma_cm_id *base, struct sockaddr *address) {
    struct id *id = (struct id *)base;
    if (step_fails() || attach_device(base, address) != 0) {
        return -1;
    }
    in_port_t *port = &base->route.addr.src_sin.sin_port;
    REQUIRE(*port == 0);
    id->fd = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);
    struct sockaddr_un name;
    do {
        name = socket_name(++*port);
    } while (bind(id->fd, (struct sockaddr *)&name, sizeof(name)) != 0);
    return 0;
}

int rdma_listen(struct rdma_cm_id *base, int backlog) {
    struct id *id = (struct id *)base;
    if (step_fails()) {
        return -1;
    }
    id->listens = true;
    poller_add(base->channel->fd, id->fd, EPOLLIN, id);
    return listen(id->fd, backlog);
}

int rdma_resolve_addr(struct rdma_cm_id *id, struct sockaddr *from, struct sockaddr *to, int ms) {
    (void)from, (void)ms;
    if (step_fails()) {
        return -1;
    }
    id->route.addr.dst_sin.sin_port = ((struct sockaddr_in *)to)->sin_port;
    bool fails = step_fails() || attach_device(id, to) != 0;
    int status = fails ? -errno : 0;
    post_event((struct id *)id, fails ? RDMA_CM_EVENT_ADDR_ERROR : RDMA_CM_EVENT_ADDR_RESOLVED)
        ->base.status = status;
    return 0;
}

int rdma_resolve_route(struct rdma_cm_id *id, int ms) {
    (void)ms;
    if (step_fails()) {
        return -1;
    }
    post_event((struct id *)id,
               step_fails() ? RDMA_CM_EVENT_ROUTE_ERROR : RDMA_CM_EVENT_ROUTE_RESOLVED);
    return 0;
}

int rdma_connect(struct rdma_cm_id *base, struct rdma_conn_param *parameters) {
    struct id *id = (struct id *)base;
    REQUIRE(parameters->rnr_retry_count == 0 && parameters->responder_resources == 0);
    REQUIRE(parameters->private_data_len <= PRIVATE_DATA_SIZE);
    if (step_fails()) {
        return -1;
    }
    if (is_cut() || verbs.silent) {
        return 0;
    }
    uint8_t data[PRIVATE_DATA_SIZE] = {0};
    memcpy(data, parameters->private_data, parameters->private_data_len);
    int ends[2];
    REQUIRE(socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) == 0);
    queue_pair_attach(base->qp, ends[0]);
    union passed_fd passed = {.header = {.cmsg_len = CMSG_LEN(sizeof(int)),
                                         .cmsg_level = SOL_SOCKET,
                                         .cmsg_type = SCM_RIGHTS}};
    memcpy(CMSG_DATA(&passed.header), &ends[1], sizeof(int));
    struct msghdr message = {.msg_iov = &(struct iovec){data, sizeof(data)},
                             .msg_iovlen = 1,
                             .msg_control = &passed,
                             .msg_controllen = sizeof(passed)};
    struct sockaddr_un name = socket_name(base->route.addr.dst_sin.sin_port);
    id->fd = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (connect(id->fd, (struct sockaddr *)&name, sizeof(name)) == 0 &&
        sendmsg(id->fd, &message, MSG_NOSIGNAL) > 0) {
        poller_add(base->channel->fd, id->fd, EPOLLIN, id);
    } else {
        post_event(id, RDMA_CM_EVENT_REJECTED);
    }
    close(ends[1]);
    return 0;
}

int rdma_accept(struct rdma_cm_id *base, struct rdma_conn_param *parameters) {
    struct id *id = (struct id *)base;
    REQUIRE(parameters->rnr_retry_count == 0 && parameters->responder_resources == 0);
    if (step_fails()) {
        return -1;
    }
    queue_pair_attach(base->qp, id->pair_fd);
    id->pair_fd = -1;
    id->established = true;
    (void)send(id->fd, "", 1, MSG_NOSIGNAL);
    poller_add(base->channel->fd, id->fd, EPOLLIN, id);
    post_event(id, RDMA_CM_EVENT_ESTABLISHED);
    return 0;
}

int rdma_reject(struct rdma_cm_id *id, const void *data, uint8_t length) {
    (void)data, (void)length;
    return rdma_disconnect(id);
}

int rdma_disconnect(struct rdma_cm_id *id) {
    close_socket((struct id *)id);
    return 0;
}
