// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/tgtd/sockets.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "copygate.h"
#include "frontends/tgt/iscsi/digest.h"
#include "frontends/tgt/iscsi/flow.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/tgtd/cork.h"
#include "frontends/tgt/tgtd/login.h"
#include "frontends/tgt/tgtd/tgt_abi.h"

bool bs_address_of(int fd, bool peer, char *out, size_t size) {
    struct sockaddr_storage address = {0};
    socklen_t length = sizeof(address);
    char text[INET6_ADDRSTRLEN] = "?";
    int result = peer ? getpeername(fd, (struct sockaddr *)&address, &length)
                      : getsockname(fd, (struct sockaddr *)&address, &length);
    snprintf(out, size, "?");
    if (result != 0) {
        return false;
    }
    if (address.ss_family == AF_INET6) {
        const struct in6_addr *six = &((struct sockaddr_in6 *)&address)->sin6_addr;
        inet_ntop(AF_INET6, six, text, sizeof(text));
        snprintf(out, size, "[%s]", text);
        return IN6_IS_ADDR_LOOPBACK(six);
    }
    const struct in_addr *four = &((struct sockaddr_in *)&address)->sin_addr;
    inet_ntop(AF_INET, four, text, sizeof(text));
    snprintf(out, size, "%s", text);
    return ntohl(four->s_addr) >> 24 == 127;
}

static struct digests *digests[BS_DESCRIPTORS_MAX];

static struct digests *digests_of(int fd) {
    return fd >= 0 && fd < BS_DESCRIPTORS_MAX ? digests[fd] : NULL;
}

bool bs_socket_use_digests(int fd, bool header, bool data) {
    assert(fd >= 0 && fd < BS_DESCRIPTORS_MAX && digests[fd] == NULL);
    if (!header && !data) {
        return true;
    }
    digests[fd] = digests_create(header, data);
    return digests[fd] != NULL;
}

ssize_t bs_socket_read(int fd, void *data, size_t length) {
    if (digests_of(fd) == NULL) {
        return syscall(SYS_read, fd, data, length);
    }
    ssize_t got = digests_read(digests[fd], fd, data, length);
    if (got < 0 && errno == EBADMSG) {
        char peer[INET6_ADDRSTRLEN + 2];
        (void)bs_address_of(fd, true, peer, sizeof(peer));
        log_warning("copygate: wrong digest from the initiator at %s: closing its session\n", peer);
        return 0; // at error recovery level 0, the initiator logs in again and repeats its commands
    }
    return got;
}

ssize_t bs_socket_write(int fd, const void *data, size_t length) {
    return digests_of(fd) != NULL ? digests_write(digests[fd], fd, data, length)
                                  : syscall(SYS_write, fd, data, length);
}

// A connection that has logged in.
struct session {
    struct flow *flow;
    struct bs_cork cork;
    uint8_t out[FLOW_SEND_MAX]; // what is sent in place of tgtd's header
    size_t length;
    size_t sent;
    size_t data; // bytes that tgtd has still to write behind its header
    char target[];
};

static struct session *sessions[BS_DESCRIPTORS_MAX];
static int highest_session;

static struct session *session_of(int fd) {
    return fd >= 0 && fd < BS_DESCRIPTORS_MAX ? sessions[fd] : NULL;
}

static void end(int fd) {
    struct session *session = session_of(fd);
    if (session != NULL) {
        sessions[fd] = NULL;
        bs_cork_destroy(&session->cork);
        flow_destroy(session->flow);
        free(session);
    }
}

void bs_session_begin(int fd, const uint8_t *login, const char *target) {
    end(fd);
    // Without memory it is not looked at.
    struct session *session = calloc(1, sizeof(*session) + strlen(target) + 1);
    struct flow *flow = session != NULL ? flow_create(login) : NULL;
    if (flow == NULL) {
        free(session);
        return;
    }
    session->flow = flow;
    bs_cork_init(&session->cork, fd);
    strcpy(session->target, target);
    sessions[fd] = session;
    highest_session = fd > highest_session ? fd : highest_session;
}

bool bs_session_cork(int fd, bool on) {
    struct session *session = session_of(fd);
    if (session != NULL) {
        bs_cork_set(&session->cork, on);
    }
    return session != NULL;
}

void bs_sessions_close(const char *target) {
    for (int fd = 0; fd <= highest_session; fd++) {
        if (sessions[fd] != NULL && strcmp(sessions[fd]->target, target) == 0) {
            shutdown(fd, SHUT_RDWR);
        }
    }
}

// As write, of a whole header. What tgtd sees of it is all or nothing.
static ssize_t write_header(int fd, struct session *session, const uint8_t *header) {
    if (session->sent == session->length) {
        session->length = flow_send(session->flow, header, session->out);
        session->sent = 0;
    }
    while (session->sent < session->length) {
        ssize_t sent =
            bs_socket_write(fd, session->out + session->sent, session->length - session->sent);
        if (sent < 0 && errno != EINTR) {
            return -1; // tgtd tries again
        }
        session->sent += sent > 0 ? (size_t)sent : 0;
    }
    session->data = flow_data_length(header);
    return FLOW_HEADER;
}

// ---- Before libc's

CG_API ssize_t read(int fd, void *data, size_t length) {
    if (bs_login_watches(fd)) {
        return bs_login_read(fd, data, length);
    }
    ssize_t got = bs_socket_read(fd, data, length);
    struct session *session = session_of(fd);
    if (got <= 0 || session == NULL) {
        return got;
    }
    bs_cork_heard(&session->cork);
    if (!flow_hear(session->flow, data, (size_t)got)) {
        char peer[INET6_ADDRSTRLEN + 2];
        (void)bs_address_of(fd, true, peer, sizeof(peer));
        log_warning(
            "copygate: the initiator at %s sent commands beyond MaxCmdSN: closing its session\n",
            peer);
        return 0; // as if it had closed the connection
    }
    struct flow_management request;
    if (flow_take_management(session->flow, &request)) {
        bs_clients_expect_management(&request);
    }
    return got;
}

CG_API ssize_t write(int fd, const void *data, size_t length) {
    if (bs_login_watches(fd)) {
        bs_login_write(fd, data, length);
        return (ssize_t)length;
    }
    struct session *session = session_of(fd);
    if (session == NULL) {
        return bs_socket_write(fd, data, length);
    }
    if (session->data == 0 && length == FLOW_HEADER) {
        return write_header(fd, session, data);
    }
    ssize_t written = bs_socket_write(fd, data, length);
    if (written > 0) {
        session->data -= (size_t)written < session->data ? (size_t)written : session->data;
    }
    return written;
}

CG_API int close(int fd) {
    bs_login_forget(fd);
    end(fd);
    if (digests_of(fd) != NULL) {
        free(digests[fd]);
        digests[fd] = NULL;
    }
    return (int)syscall(SYS_close, fd);
}
