// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/local_share.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/peer.h"

#define MAP_NAME        "local.map"
#define CONNECTIONS_MAX 64U
#define ACCEPT_RETRY_NS (100 * CG_NS_PER_MS)

struct door_connection {
    struct cg_watch watch;
    struct cg_list node;
    struct cg_local_share *share;
    struct cg_list queries; // without an answer
};

struct cg_local_share {
    int writable_fd; // of the header
    uint64_t epoch_generation;
    bool revoked; // the header could not be written: there are no leases any more
    struct cg_local_slot *slots;
    struct cg_local_lease *leases;
    struct cg_local_load *load;
    size_t length;           // of all three
    uint32_t lease_count;    // places taken
    uint32_t epochs_pending; // being raised
    int header_fd;           // these two are read-only: what clients get
    int slots_fd;
    struct cg_reactor *reactor;
    struct cg_watch listener;
    struct cg_timer retry; // of accepting
    struct cg_list connections;
    unsigned connection_count;
    cg_local_find find;
    void *context;
};

// The header is a file, which is never written through a map: where that needs space, as after a
// snapshot of the file system, a full disk would raise SIGBUS.
static int write_field(int fd, size_t offset, uint64_t value) {
    ssize_t written = pwrite(fd, &value, sizeof(value), (off_t)offset);
    int result = written < 0 ? -errno : written == sizeof(value) ? 0 : -EIO;
    atomic_thread_fence(memory_order_seq_cst);
    return result;
}

// A predecessor that was killed could not close its map, and clients may still have it.
static int close_predecessor(int folder) {
    int fd = openat(folder, MAP_NAME, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0) {
        return errno == ENOENT ? 0 : -errno;
    }
    size_t at = offsetof(struct cg_local_header, closed);
    uint64_t closed = 0;
    ssize_t got = pread(fd, &closed, sizeof(closed), (off_t)at);
    int result = got != 0 && closed == 0 ? write_field(fd, at, 1) : 0;
    close(fd);
    if (result == 0 && unlinkat(folder, MAP_NAME, 0) != 0) {
        result = -errno;
    }
    return result;
}

int cg_local_share_close_predecessor(const char *folder) {
    int fd = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    int result = close_predecessor(fd);
    close(fd);
    return result;
}

static int open_read_only(int fd, int *out) {
    char path[32];
    snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
    *out = open(path, O_RDONLY | O_CLOEXEC);
    return *out < 0 ? -errno : 0;
}

// Maps `length` bytes of `fd` for writing and reopens it for clients, read-only.
static int map_and_reopen(int fd, size_t length, void **map, int *read_only) {
    *map = mmap(NULL, length, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (*map == MAP_FAILED) {
        *map = NULL;
        return -errno;
    }
    return open_read_only(fd, read_only);
}

static int make_header(struct cg_local_share *share, int folder, uint32_t slots,
                       uint32_t data_offset) {
    share->writable_fd = openat(folder, MAP_NAME, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (share->writable_fd < 0) {
        return -errno;
    }
    // Unlike any of a predecessor's: what a client learned from that one must not fit here.
    share->epoch_generation = cg_boottime_ns() & ~UINT64_C(1);
    const struct cg_local_header header = {
        .magic = CG_LOCAL_MAGIC,
        .version = CG_LOCAL_VERSION,
        .slot_count = slots,
        .slot_size = sizeof(struct cg_local_slot),
        .data_offset = data_offset,
        .epoch_generation = share->epoch_generation,
        .lease_count = CG_LOCAL_LEASES,
        .has_load = 1,
    };
    ssize_t written = pwrite(share->writable_fd, &header, sizeof(header), 0);
    if (written != sizeof(header)) {
        return written < 0 ? -errno : -ENOSPC;
    }
    return open_read_only(share->writable_fd, &share->header_fd);
}

static int make_slots(struct cg_local_share *share, uint32_t slots) {
    int fd = memfd_create("copygate-local-slots", MFD_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    void *map = NULL;
    int result = ftruncate(fd, (off_t)share->length) == 0 ? 0 : -errno;
    if (result == 0) {
        result = map_and_reopen(fd, share->length, &map, &share->slots_fd);
    }
    share->slots = map;
    close(fd);
    if (result == 0) {
        share->leases = (struct cg_local_lease *)(share->slots + slots);
        share->load = (struct cg_local_load *)(share->leases + CG_LOCAL_LEASES);
    }
    return result;
}

int cg_local_share_create(const char *folder, uint32_t slots, uint32_t data_offset,
                          struct cg_local_share **out) {
    if (slots == 0 || slots > CG_LOCAL_SLOTS_MAX) {
        return -EINVAL;
    }
    struct cg_local_share *share = calloc(1, sizeof(*share));
    if (share == NULL) {
        return -ENOMEM;
    }
    share->writable_fd = -1;
    share->header_fd = -1;
    share->slots_fd = -1;
    share->length = (size_t)slots * sizeof(struct cg_local_slot) +
                    CG_LOCAL_LEASES * sizeof(struct cg_local_lease) + sizeof(struct cg_local_load);
    share->listener.fd = -1;
    cg_list_init(&share->connections);
    int folder_fd = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int result = folder_fd < 0 ? -errno : close_predecessor(folder_fd);
    if (result == 0) {
        result = make_header(share, folder_fd, slots, data_offset);
    }
    if (result == 0) {
        result = make_slots(share, slots);
    }
    if (folder_fd >= 0) {
        close(folder_fd);
    }
    if (result != 0) {
        cg_local_share_destroy(share);
        return result;
    }
    *out = share;
    return 0;
}

struct cg_local_slot *cg_local_share_slot(struct cg_local_share *share, uint32_t index) {
    return &share->slots[index];
}

// The leases are in memory, so taking them away stops the readers on any disk.
static void revoke_leases(struct cg_local_share *share) {
    share->revoked = true;
    for (uint32_t place = 0; share->lease_count > 0 && place < CG_LOCAL_LEASES; place++) {
        atomic_store(&share->leases[place].until_ns, 0);
    }
}

// A reader can see a write in part, and must not see an earlier even generation. So the upper bytes
// change only while the lowest byte is odd, which stops the readers.
static int write_generation(int fd, uint64_t generation) {
    size_t at = offsetof(struct cg_local_header, epoch_generation);
    int result = (generation & 0xff) == 0 ? write_field(fd, at, generation | 1) : 0;
    return result == 0 ? write_field(fd, at, generation) : result;
}

static void next_generation(struct cg_local_share *share) {
    int result =
        share->revoked ? 0 : write_generation(share->writable_fd, ++share->epoch_generation);
    if (result != 0) {
        cg_log(CG_LOG_WARNING, "local reads are disabled until the next start: cannot write %s: %s",
               MAP_NAME, strerror(-result));
        revoke_leases(share);
    }
}

void cg_local_share_epoch_begin(struct cg_local_share *share) {
    if (share->epochs_pending++ == 0) {
        next_generation(share);
    }
}

void cg_local_share_epoch_end(struct cg_local_share *share) {
    assert(share->epochs_pending > 0);
    if (--share->epochs_pending == 0) {
        next_generation(share);
    }
}

void cg_local_share_lease(struct cg_local_share *share, uint64_t group, uint64_t until_ns) {
    uint32_t place = cg_local_lease_place(group);
    uint64_t key;
    while ((key = atomic_load(&share->leases[place].key)) != group + 1) {
        if (key == 0) {
            if (until_ns == 0 || share->lease_count == CG_LOCAL_LEASES / 2) {
                return; // it has none; or its chunks are read by request
            }
            share->lease_count++;
            atomic_store(&share->leases[place].key, group + 1);
            break;
        }
        place = (place + 1) & (CG_LOCAL_LEASES - 1);
    }
    atomic_store(&share->leases[place].until_ns, share->revoked ? 0 : until_ns);
}

void cg_local_share_busy(struct cg_local_share *share, uint64_t file_id, uint64_t duration_ns) {
    atomic_store_explicit(&share->load->file_id, file_id, memory_order_relaxed);
    atomic_store_explicit(&share->load->until_ns, cg_boottime_ns() + duration_ns,
                          memory_order_relaxed);
}

// ---- The door

static void drop(struct door_connection *connection) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(&connection->queries)) != NULL) {
        CG_CONTAINER_OF(node, struct cg_local_query, node)->connection = NULL;
    }
    cg_reactor_unwatch(&connection->watch);
    close(connection->watch.fd);
    cg_list_remove(&connection->node);
    connection->share->connection_count--;
    free(connection);
}

// Sends the answer with `count` descriptors. A client that does not read its answers is dropped.
static bool answer(struct door_connection *connection, const struct cg_local_answer *reply,
                   const int *fds, size_t count) {
    struct cg_local_answer copy = *reply;
    struct iovec iov = {.iov_base = &copy, .iov_len = sizeof(copy)};
    union {
        struct cmsghdr align;
        char space[CMSG_SPACE(CG_LOCAL_FDS_MAX * sizeof(int))];
    } control = {0};
    struct msghdr message = {.msg_iov = &iov, .msg_iovlen = 1};
    if (count > 0) {
        message.msg_control = control.space;
        message.msg_controllen = CMSG_SPACE(count * sizeof(int));
        struct cmsghdr *header = CMSG_FIRSTHDR(&message);
        header->cmsg_level = SOL_SOCKET;
        header->cmsg_type = SCM_RIGHTS;
        header->cmsg_len = CMSG_LEN(count * sizeof(int));
        memcpy(CMSG_DATA(header), fds, count * sizeof(int));
    }
    return sendmsg(connection->watch.fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT) ==
           (ssize_t)sizeof(copy);
}

void cg_local_share_answer(struct cg_local_query *query, int fd, uint32_t slot,
                           const struct cg_held *held) {
    struct door_connection *connection = query->connection;
    if (connection != NULL) {
        const struct cg_local_slot *shared = &connection->share->slots[slot];
        struct cg_local_answer reply = {
            .status = fd < 0 ? fd : 0,
            .slot = slot,
            .tag = query->ask.tag,
            .file_stamp = shared->file_stamp,
            .version = shared->version,
            .held = held != NULL ? *held : (struct cg_held){0},
        };
        cg_list_remove(&query->node);
        if (!answer(connection, &reply, &fd, fd < 0 ? 0 : 1)) {
            shutdown(connection->watch.fd, SHUT_RDWR); // connection_ready drops it
        }
    }
    if (fd >= 0) {
        close(fd);
    }
    free(query);
}

void cg_local_share_refuse(struct cg_local_query *query) {
    cg_local_share_answer(query, -ENOENT, 0, NULL);
}

static bool handle(struct door_connection *connection, const struct cg_local_ask *ask) {
    struct cg_local_share *share = connection->share;
    if (ask->question == CG_LOCAL_ASK_MAP) {
        int fds[] = {share->header_fd, share->slots_fd};
        return answer(connection, &(struct cg_local_answer){.tag = ask->tag}, fds, 2);
    }
    bool known = ask->question >= CG_LOCAL_ASK_CHUNK && ask->question <= CG_LOCAL_ASK_VERIFY;
    struct cg_local_query *query = known ? malloc(sizeof(*query)) : NULL;
    if (query == NULL) {
        return false;
    }
    *query =
        (struct cg_local_query){.ask = *ask, .context = share->context, .connection = connection};
    cg_list_init(&query->node);
    cg_list_push_back(&connection->queries, &query->node);
    share->find(query);
    return true;
}

static void connection_ready(struct cg_watch *watch, uint32_t events) {
    struct door_connection *connection = CG_CONTAINER_OF(watch, struct door_connection, watch);
    (void)events;
    for (;;) {
        struct cg_local_ask ask;
        ssize_t length = recv(watch->fd, &ask, sizeof(ask), MSG_DONTWAIT | MSG_TRUNC);
        if (length < 0 && (errno == EAGAIN || errno == EINTR)) {
            return;
        }
        if (length != (ssize_t)sizeof(ask) || !handle(connection, &ask)) {
            drop(connection);
            return;
        }
    }
}

// False: none waits, or none can be taken now.
static bool accept_one(struct cg_local_share *share, int *fd) {
    do {
        *fd = accept4(share->listener.fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
    } while (*fd < 0 && (errno == EINTR || errno == ECONNABORTED));
    // Out of descriptors or memory: no event will tell when that is over.
    if (*fd < 0 && errno != EAGAIN &&
        cg_timer_arm(share->reactor, &share->retry,
                     cg_reactor_now(share->reactor) + ACCEPT_RETRY_NS) < 0) {
        cg_log(CG_LOG_ERROR, "out of memory for a timer: local reads are disabled for new clients");
    }
    return *fd >= 0;
}

static void accept_all(struct cg_local_share *share) {
    int fd;
    while (accept_one(share, &fd)) {
        struct door_connection *connection = NULL;
        if (cg_peer_trusted(fd) && share->connection_count < CONNECTIONS_MAX) {
            connection = calloc(1, sizeof(*connection));
        }
        if (connection == NULL) {
            close(fd);
            continue;
        }
        connection->share = share;
        cg_list_init(&connection->queries);
        connection->watch =
            (struct cg_watch){.fd = fd, .events = EPOLLIN, .ready = connection_ready};
        cg_list_push_back(&share->connections, &connection->node);
        share->connection_count++;
        if (cg_reactor_watch(share->reactor, &connection->watch) != 0) {
            drop(connection);
        }
    }
}

static void listener_ready(struct cg_watch *watch, uint32_t events) {
    (void)events;
    accept_all(CG_CONTAINER_OF(watch, struct cg_local_share, listener));
}

static void retry_accepting(struct cg_timer *timer) {
    accept_all(CG_CONTAINER_OF(timer, struct cg_local_share, retry));
}

int cg_local_share_listen(struct cg_local_share *share, struct cg_reactor *reactor,
                          const char *address, cg_local_find find, void *context) {
    share->reactor = reactor;
    share->find = find;
    share->context = context;
    struct sockaddr_un door;
    socklen_t length = cg_local_door_address(address, &door);
    int fd = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) {
        return -errno;
    }
    if (bind(fd, (struct sockaddr *)&door, length) != 0 || listen(fd, 16) != 0) {
        int saved = errno;
        close(fd);
        return -saved;
    }
    share->retry.fire = retry_accepting;
    share->listener = (struct cg_watch){.fd = fd, .events = EPOLLIN, .ready = listener_ready};
    int result = cg_reactor_watch(reactor, &share->listener);
    if (result != 0) {
        close(fd);
        share->listener.fd = -1;
    }
    return result;
}

void cg_local_share_destroy(struct cg_local_share *share) {
    if (share->listener.fd >= 0) {
        cg_timer_disarm(&share->retry);
        cg_reactor_unwatch(&share->listener);
        close(share->listener.fd);
    }
    CG_LIST_FOREACH_SAFE (node, following, &share->connections) {
        drop(CG_CONTAINER_OF(node, struct door_connection, node));
    }
    if (share->writable_fd >= 0) {
        if (write_field(share->writable_fd, offsetof(struct cg_local_header, closed), 1) != 0) {
            revoke_leases(share);
        }
        close(share->writable_fd);
    }
    if (share->slots != NULL) {
        munmap(share->slots, share->length);
    }
    if (share->header_fd >= 0) {
        close(share->header_fd);
    }
    if (share->slots_fd >= 0) {
        close(share->slots_fd);
    }
    free(share);
}
