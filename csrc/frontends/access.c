// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/access.h"

#include <errno.h>
#include <grp.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netdb.h>
#include <netinet/in.h>
#include <poll.h>
#include <pwd.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#define NO_GROUP   ((gid_t) - 1)
#define GROUPS_MAX 1024

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
    struct sockaddr_storage storage;
};

static void access_learn(struct nbd_access *access) {
    struct stat socket;
    if (access->mds != NULL && strncmp(access->mds, "unix:", strlen("unix:")) == 0 &&
        stat(access->mds + strlen("unix:"), &socket) == 0) {
        access->owner = socket.st_uid;
        access->group = (socket.st_mode & S_IWGRP) != 0 ? socket.st_gid : NO_GROUP;
    }
}

void nbd_access_init(struct nbd_access *access, const char *mds) {
    access->mds = mds;
    access->group = NO_GROUP;
    access_learn(access);
}

static bool address_is_loopback(const union address *address) {
    const struct in6_addr *v6 = &address->v6.sin6_addr;
    if (address->any.sa_family == AF_INET) {
        return ntohl(address->v4.sin_addr.s_addr) >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET;
    }
    return address->any.sa_family == AF_INET6 &&
           (IN6_IS_ADDR_LOOPBACK(v6) ||
            (IN6_IS_ADDR_V4MAPPED(v6) && v6->s6_addr[12] == IN_LOOPBACKNET));
}

static void address_split(const union address *address, __be32 host[4], __be16 *port) {
    if (address->any.sa_family == AF_INET) {
        host[0] = address->v4.sin_addr.s_addr;
        *port = address->v4.sin_port;
    } else {
        memcpy(host, &address->v6.sin6_addr, sizeof(address->v6.sin6_addr));
        *port = address->v6.sin6_port;
    }
}

// Asks the kernel who owns the other end of a loopback connection. Returns 0 or a negative errno;
// -ENOENT if that end is closed.
static int peer_find_user(int fd, const union address *peer, uid_t *user) {
    union address own = {0};
    socklen_t size = sizeof(own);
    if (getsockname(fd, &own.any, &size) != 0) {
        return -errno;
    }
    struct {
        struct nlmsghdr head;
        struct inet_diag_req_v2 body;
    } request = {
        .head = {sizeof(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0},
        .body = {.sdiag_family = (uint8_t)peer->any.sa_family,
                 .sdiag_protocol = IPPROTO_TCP,
                 .id.idiag_cookie = {INET_DIAG_NOCOOKIE, INET_DIAG_NOCOOKIE}},
    };
    address_split(peer, request.body.id.idiag_src, &request.body.id.idiag_sport);
    address_split(&own, request.body.id.idiag_dst, &request.body.id.idiag_dport);
    struct {
        struct nlmsghdr head;
        union {
            struct inet_diag_msg socket;
            struct nlmsgerr failure;
        };
    } reply = {0};
    int kernel = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, NETLINK_SOCK_DIAG);
    if (kernel < 0) {
        return -errno;
    }
    bool answered = send(kernel, &request, sizeof(request), 0) > 0 &&
                    recv(kernel, &reply, sizeof(reply), 0) > 0;
    int error = errno;
    close(kernel);
    if (!answered || reply.head.nlmsg_type != SOCK_DIAG_BY_FAMILY) {
        return !answered ? -error : reply.failure.error < 0 ? reply.failure.error : -EPROTO;
    }
    // A closed socket counts as root's, and without any the kernel returns a listener at its port.
    *user = reply.socket.idiag_uid;
    return reply.socket.idiag_inode != 0 && reply.socket.id.idiag_dport != 0 ? 0 : -ENOENT;
}

static bool user_is_member(uid_t user, gid_t group) {
    struct passwd entry, *found = NULL;
    char strings[4096];
    gid_t groups[GROUPS_MAX];
    int count = GROUPS_MAX;
    if (group == NO_GROUP || getpwuid_r(user, &entry, strings, sizeof(strings), &found) != 0 ||
        found == NULL) {
        return false;
    }
    (void)getgrouplist(entry.pw_name, entry.pw_gid, groups, &count);
    for (int i = 0; i < count && i < GROUPS_MAX; i++) {
        if (groups[i] == group) {
            return true;
        }
    }
    return false;
}

bool nbd_access_admits(struct nbd_access *access, int fd, char refusal[NBD_REFUSAL_SIZE]) {
    union address peer = {0};
    socklen_t size = sizeof(peer);
    uid_t user = 0;
    int result = getpeername(fd, &peer.any, &size) == 0 ? 0 : -errno;
    if (result == 0 && peer.any.sa_family == AF_UNIX) {
        return true;
    }
    if (result == 0 && !address_is_loopback(&peer)) {
        char host[INET6_ADDRSTRLEN] = "an address";
        (void)getnameinfo(&peer.any, size, host, sizeof(host), NULL, 0, NI_NUMERICHOST);
        snprintf(refusal, NBD_REFUSAL_SIZE, "refused a client at %s, which is not loopback", host);
        return false;
    }
    result = result != 0 ? result : peer_find_user(fd, &peer, &user);
    if (result != 0) {
        snprintf(refusal, NBD_REFUSAL_SIZE,
                 "refused a client: finding its user needs AF_NETLINK and tcp_diag (%s)",
                 strerrorname_np(-result));
        struct pollfd end = {.fd = fd, .events = POLLRDHUP};
        if (poll(&end, 1, 0) > 0) {
            refusal[0] = '\0';
        }
        return false;
    }
    if (user == 0 || user == geteuid()) {
        return true;
    }
    access_learn(access);
    snprintf(refusal, NBD_REFUSAL_SIZE, "refused the local user %u, who may not use the cluster",
             (unsigned)user);
    return user == access->owner || user_is_member(user, access->group);
}
