// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/tgtd/handover.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

#include "copygate.h"
#include "frontends/tgt/iscsi/negotiation.h"

#define PATH_VARIABLE "COPYGATE_CONNECTIONS"

static int portal = -1; // set before other threads start

static struct {
    int fd;
    size_t length;
    char text[2048];
} newest = {.fd = -1};

const char *bs_handover_value(int fd, const char *key) {
    return fd == newest.fd ? negotiation_value(newest.text, newest.length, key) : NULL;
}

static int replace_portal(int fd, const char *path) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (portal >= 0 || strlen(path) >= sizeof(address.sun_path)) {
        errno = portal >= 0 ? EPERM : ENAMETOOLONG;
        return -1;
    }
    strcpy(address.sun_path, path);
    int own = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (own < 0) {
        return -1;
    }
    if (bind(own, (struct sockaddr *)&address, sizeof(address)) == 0) {
        portal = dup3(own, fd, O_CLOEXEC);
    }
    close(own);
    return portal >= 0 ? 0 : -1;
}

static int receive_connection(void) {
    union {
        struct cmsghdr header;
        char room[CMSG_SPACE(sizeof(int))];
    } control = {0};
    struct iovec text = {.iov_base = newest.text, .iov_len = sizeof(newest.text)};
    struct msghdr message = {.msg_iov = &text,
                             .msg_iovlen = 1,
                             .msg_control = &control,
                             .msg_controllen = sizeof(control)};
    newest.fd = -1;
    ssize_t length = recvmsg(portal, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    if (length < 0) {
        return -1;
    }
    if (message.msg_controllen < CMSG_LEN(sizeof(int))) {
        errno = EMFILE; // the kernel has closed the connection
        return -1;
    }
    memcpy(&newest.fd, CMSG_DATA(&control.header), sizeof(int));
    newest.length = (size_t)length;
    return newest.fd;
}

// ---- Before libc's

CG_API int listen(int fd, int backlog) {
    const char *path = getenv(PATH_VARIABLE);
    int family = AF_UNSPEC;
    socklen_t size = sizeof(family);
    if (path != NULL && getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &family, &size) == 0 &&
        (family == AF_INET || family == AF_INET6)) {
        return replace_portal(fd, path);
    }
    return (int)syscall(SYS_listen, fd, backlog);
}

// tgtd does not use the address of a portal's connection.
CG_API int accept(int fd, __SOCKADDR_ARG address, socklen_t *restrict size) {
    return fd >= 0 && fd == portal ? receive_connection() : accept4(fd, address, size, 0);
}
