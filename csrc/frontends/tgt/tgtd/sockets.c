// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/tgtd/sockets.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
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
#include "frontends/tgt/tgtd/events.h"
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
        return buffers_read(fd, data, length);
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
                                  : buffers_write(fd, data, length);
}

// A connection that has logged in.
struct session {
    struct flow *flow;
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
        bs_events_end(fd);
        buffers_end(fd);
        flow_destroy(session->flow);
        free(session->text);
        free(session);
        bs_clients_session_changed(BS_NO_NEXUS);
    }
}

void bs_session_begin(int fd, const uint8_t *login, const struct negotiation *negotiation) {
    const char *target = negotiation->target;
    end(fd);
    // Without memory it is not looked at.
    struct session *session = calloc(1, sizeof(*session) + strlen(target) + 1);
    struct flow *flow = session != NULL ? flow_create(login, negotiation_burst(negotiation)) : NULL;
    if (flow == NULL) {
        free(session);
        return;
    }
    session->flow = flow;
    session->segment = negotiation_segment(negotiation);
    strcpy(session->target, target);
    sessions[fd] = session;
    highest_session = fd > highest_session ? fd : highest_session;
    if (!buffers_begin(fd) || !bs_events_begin(fd)) {
        end(fd);
        shutdown(fd, SHUT_RDWR);
    }
    bs_clients_session_changed(BS_NO_NEXUS);
    // tgtd has corked the socket for its last login response.
    (void)syscall(SYS_setsockopt, fd, IPPROTO_TCP, TCP_CORK, &(int){0}, sizeof(int));
}

bool bs_session_cork(int fd, bool on) {
    struct session *session = session_of(fd);
    if (session != NULL && !on) {
        buffers_end_pdu(fd);
    }
    return session != NULL;
}

void host_session_address(uint64_t session, char address[HOST_ADDRESS_SIZE]) {
    int fd = highest_session;
    while (fd >= 0 && (sessions[fd] == NULL || flow_session(sessions[fd]->flow) != session)) {
        fd--;
    }
    (void)bs_address_of(fd, true, address, HOST_ADDRESS_SIZE);
}

void bs_sessions_close(const char *target) {
    for (int fd = 0; fd <= highest_session; fd++) {
        if (sessions[fd] != NULL && strcmp(sessions[fd]->target, target) == 0) {
            buffers_disconnect(fd);
        }
    }
}

// The buffers take everything, but digests_write takes one segment at a time.
static bool session_send(int fd, const uint8_t *pdus, size_t length) {
    for (size_t done = 0; done < length;) {
        ssize_t sent = bs_socket_write(fd, pdus + done, length - done);
        if (sent < 0) {
            return false;
        }
        done += (size_t)sent;
    }
    return true;
}

// Sends the response to a text request. tgtd passes the whole text of its NOP-In in one call.
static bool session_send_text(int fd, struct session *session, const char *text, size_t length) {
    char address[INET6_ADDRSTRLEN + 2];
    struct discovery_asker asker = {
        .target = session->target,
        .address = address,
        .local = bs_peer_is_local(fd, address, sizeof(address)),
        .admitted = true,
    };
    char *list = bs_target_list_read();
    size_t response = text_respond(session->text, text, length, list != NULL ? list : "", &asker,
                                   session->segment);
    free(list);
    session->echoes = false;
    session->data = 0;
    return session_send(fd, session->text->response, response);
}

// Sends what takes the place of one of tgtd's headers.
static bool session_send_header(int fd, struct session *session, const uint8_t *header) {
    uint8_t out[FLOW_SEND_MAX];
    uint8_t request[FLOW_HEADER];
    size_t length = flow_send(session->flow, header, out);
    session->data = flow_data_length(header);
    if (!flow_take_text(session->flow, header, request)) {
        return session_send(fd, out, length);
    }
    assert(length == FLOW_HEADER);
    if (session->text == NULL && (session->text = calloc(1, sizeof(*session->text))) == NULL) {
        return false;
    }
    memcpy(session->text->request, request, FLOW_HEADER);
    memcpy(session->text->echo, out, FLOW_HEADER);
    session->echoes = true;
    return session->data > 0 || session_send_text(fd, session, "", 0);
}

// As read(), but counts a data segment's padding without storing it. tgtd has no room for the
// padding of a command's last Data-Out if that begins at an offset that is not a multiple of 4.
static ssize_t session_read(int fd, const struct session *session, void *data, size_t length) {
    uint8_t dropped[3];
    size_t padding = flow_padding(session->flow, length);
    assert(padding <= sizeof(dropped) && padding <= length);
    size_t payload = length - padding;
    ssize_t got = payload > 0 ? bs_socket_read(fd, data, payload) : 0;
    if (padding == 0 || got < (ssize_t)payload) {
        return got;
    }
    ssize_t more = bs_socket_read(fd, dropped, padding);
    return more > 0 ? got + more : got > 0 ? got : more;
}

// ---- Before libc's

CG_API ssize_t read(int fd, void *data, size_t length) {
    if (bs_login_watches(fd)) {
        return bs_login_read(fd, data, length);
    }
    struct session *session = session_of(fd);
    if (session == NULL) {
        return bs_socket_read(fd, data, length);
    }
    ssize_t got = session_read(fd, session, data, length);
    if (got <= 0) {
        return got;
    }
    if (!flow_hear(session->flow, data, (size_t)got)) {
        char peer[INET6_ADDRSTRLEN + 2];
        (void)bs_address_of(fd, true, peer, sizeof(peer));
        log_warning("copygate: the initiator at %s sent commands beyond MaxCmdSN or an invalid "
                    "text request: closing its session\n",
                    peer);
        return 0; // as if it had closed the connection
    }
    bs_events_keep_writing(fd, flow_take_silent_nops(session->flow));
    if (flow_take_logout(session->flow)) {
        bs_clients_session_changed(flow_session(session->flow));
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
        return session_send_header(fd, session, data) ? (ssize_t)length : -1;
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
