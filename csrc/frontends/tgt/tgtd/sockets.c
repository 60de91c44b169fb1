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
#include "frontends/tgt/iscsi/target_list.h"
#include "frontends/tgt/iscsi/text.h"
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

bool bs_peer_is_local(int fd, char *address, size_t size) {
    char peer[INET6_ADDRSTRLEN + 2];
    (void)bs_address_of(fd, false, address, size);
    return bs_address_of(fd, true, peer, sizeof(peer)) || strcmp(peer, address) == 0;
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
    size_t data;                // bytes that tgtd has still to write behind its header
    struct text_exchange *text; // NULL until the first text request
    bool echoes;                // tgtd is writing the NOP-In that stands for a text response
    size_t segment;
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
        free(session->text);
        free(session);
    }
}

void bs_session_begin(int fd, const uint8_t *login, const struct negotiation *negotiation) {
    const char *target = negotiation->target;
    end(fd);
    // Without memory it is not looked at.
    struct session *session = calloc(1, sizeof(*session) + strlen(target) + 1);
    struct flow *flow = session != NULL ? flow_create(login) : NULL;
    if (flow == NULL) {
        free(session);
        return;
    }
    session->flow = flow;
    session->segment = negotiation_segment(negotiation);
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

// Sends the rest of `pdus`, which have session->length bytes. False: tgtd must try again.
static bool session_flush(int fd, struct session *session, const uint8_t *pdus) {
    while (session->sent < session->length) {
        ssize_t sent = bs_socket_write(fd, pdus + session->sent, session->length - session->sent);
        if (sent < 0 && errno != EINTR) {
            return false;
        }
        session->sent += sent > 0 ? (size_t)sent : 0;
    }
    return true;
}

// Sends the response to a text request. tgtd passes the whole text of its NOP-In in one call.
static bool session_send_text(int fd, struct session *session, const char *text, size_t length) {
    if (session->sent == session->length) {
        char address[INET6_ADDRSTRLEN + 2];
        struct discovery_asker asker = {
            .target = session->target,
            .address = address,
            .local = bs_peer_is_local(fd, address, sizeof(address)),
            .admitted = true,
        };
        char *list = bs_target_list_read();
        session->length = text_respond(session->text, text, length, list != NULL ? list : "",
                                       &asker, session->segment);
        session->sent = 0;
        free(list);
    }
    if (!session_flush(fd, session, session->text->response)) {
        return false;
    }
    session->echoes = false;
    session->data = 0;
    return true;
}

// As write, of a whole header. What tgtd sees of it is all or nothing.
static ssize_t write_header(int fd, struct session *session, const uint8_t *header) {
    if (session->sent == session->length) {
        session->length = flow_send(session->flow, header, session->out);
        session->sent = 0;
        uint8_t request[FLOW_HEADER];
        if (flow_take_text(session->flow, header, request)) {
            assert(session->length == FLOW_HEADER);
            session->length = 0;
            if (session->text == NULL &&
                (session->text = calloc(1, sizeof(*session->text))) == NULL) {
                return -1;
            }
            memcpy(session->text->request, request, FLOW_HEADER);
            memcpy(session->text->echo, session->out, FLOW_HEADER);
            session->echoes = true;
        }
    }
    size_t data = flow_data_length(header);
    bool is_empty_text = session->echoes && data == 0;
    if (!(is_empty_text ? session_send_text(fd, session, "", 0)
                        : session_flush(fd, session, session->out))) {
        return -1;
    }
    session->data = data;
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
        log_warning("copygate: the initiator at %s sent commands beyond MaxCmdSN or an invalid "
                    "text request: closing its session\n",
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
    if (session->echoes) {
        return session_send_text(fd, session, data, length) ? (ssize_t)length : -1;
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
