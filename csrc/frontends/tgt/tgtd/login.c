// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/tgtd/login.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "base/list.h"
#include "copygate.h"
#include "frontends/tgt/iscsi/discovery.h"
#include "frontends/tgt/iscsi/flow.h"
#include "frontends/tgt/iscsi/negotiation.h"
#include "frontends/tgt/iscsi/target_list.h"
#include "frontends/tgt/lun/host.h"
#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/tgtd/handover.h"
#include "frontends/tgt/tgtd/sockets.h"
#include "frontends/tgt/tgtd/tgt_abi.h"

#define HEADER      FLOW_HEADER
#define TEXT_MAX    NEGOTIATION_TEXT_MAX
#define SEND_MS     1000
#define WAITING_MAX 256U
#define TID         1 // gateway/iscsi/target.py

enum {
    LOGIN = 0x03,
    TEXT = 0x04,
    LOGIN_ANSWER = 0x23,
    TEXT_ANSWER = 0x24,
    REJECT = 0x3f,
    OPCODE = 0x3f,
    FINAL = 0x80,
    CONTINUES = 0x40,
    NO_TAG = 0xffffffff,
    AUTHENTICATION_FAILED = 0x0201,
    TARGET_NOT_FOUND = 0x0203,
};

struct login {
    struct cg_list node; // in `waiting`, until it is shut down
    int fd;
    // Of a discovery session that the gateway has authenticated; otherwise empty and 0.
    char initiator[NEGOTIATION_NAME_MAX];
    char chap_user[NEGOTIATION_NAME_MAX];
    uint32_t first_status;
    uint8_t request[HEADER + TEXT_MAX];
    size_t received; // bytes of the request that is arriving
    size_t length;   // of the complete, edited request
    size_t passed;   // bytes of it that tgtd has read
    struct negotiation negotiation;
    bool logged_in;
    char *answer; // to SendTargets; NULL: tgtd's own
    size_t answer_length;
    size_t answered;
    uint8_t reply[HEADER]; // tgtd's last header
    size_t data;           // bytes that tgtd has still to write behind it
    bool swallow;          // they were replaced
};

static struct login *logins[BS_DESCRIPTORS_MAX];
static struct cg_list waiting = {&waiting, &waiting}; // oldest first
static unsigned waiting_count;
static bool ended;

static struct login *login_of(int fd) {
    return fd >= 0 && fd < BS_DESCRIPTORS_MAX ? logins[fd] : NULL;
}

static void stop_waiting(struct login *login) {
    if (cg_list_linked(&login->node)) {
        cg_list_remove(&login->node);
        waiting_count--;
    }
}

void bs_login_forget(int fd) {
    struct login *login = login_of(fd);
    if (login != NULL) {
        logins[fd] = NULL;
        stop_waiting(login);
        free(login->answer);
        free(login);
    }
}

void bs_login_watch(int fd) {
    bs_login_forget(fd);
    bool admitted = !ended && fd >= 0 && fd < BS_DESCRIPTORS_MAX;
    struct login *login = admitted ? calloc(1, sizeof(*login)) : NULL;
    if (login == NULL) {
        shutdown(fd, SHUT_RDWR); // tgtd alone would list its target without authentication
        return;
    }
    if (waiting_count == WAITING_MAX) {
        struct login *oldest = CG_CONTAINER_OF(waiting.next, struct login, node);
        stop_waiting(oldest);
        shutdown(oldest->fd, SHUT_RDWR);
    }
    logins[fd] = login;
    login->fd = fd;
    cg_list_push_back(&waiting, &login->node);
    waiting_count++;
    const char *user = bs_handover_value(fd, "CHAP_N");
    const char *initiator = bs_handover_value(fd, "InitiatorName");
    const char *status = bs_handover_value(fd, "StatSN");
    if (user != NULL && initiator != NULL && status != NULL) {
        snprintf(login->chap_user, sizeof(login->chap_user), "%s", user);
        snprintf(login->initiator, sizeof(login->initiator), "%s", initiator);
        login->first_status = (uint32_t)strtoul(status, NULL, 10);
    }
}

void bs_logins_end(void) {
    ended = true;
    CG_LIST_FOREACH (node, &waiting) {
        shutdown(CG_CONTAINER_OF(node, struct login, node)->fd, SHUT_RDWR);
    }
}

bool bs_login_watches(int fd) {
    return login_of(fd) != NULL;
}

// ---- Requests

static void prepare_answer(int fd, struct login *login, const char *wanted) {
    char address[INET6_ADDRSTRLEN + 2];
    free(login->answer);
    login->answer = NULL;
    login->answered = 0;
    login->answer_length = 0;
    char *list = bs_target_list_read();
    if (list == NULL) {
        return;
    }
    struct discovery_asker asker = {
        .initiator = login->negotiation.initiator,
        .chap_user = login->chap_user[0] != '\0' ? login->chap_user : NULL,
        .target = strcmp(wanted, "All") != 0 ? wanted : NULL,
        .address = address,
        .local = bs_peer_is_local(fd, address, sizeof(address)),
    };
    login->answer = malloc(BS_TARGET_LIST_MAX);
    if (login->answer != NULL) {
        login->answer_length = discovery_answer(list, &asker, login->answer, BS_TARGET_LIST_MAX);
    }
    free(list);
}

static size_t text_length(const uint8_t *header) {
    return cdb_get32(header + 4) & 0xffffff;
}

// Sets the length of a PDU's text and pads it. Returns the length of the PDU.
static size_t finish_pdu(uint8_t *pdu, size_t text) {
    assert(text <= TEXT_MAX);
    cdb_put32(pdu + 4, (uint32_t)text);
    memset(pdu + HEADER + text, 0, flow_data_length(pdu) - text);
    return HEADER + flow_data_length(pdu);
}

// Edits a complete request. Returns false if the connection must be closed.
static bool take_request(int fd, struct login *login) {
    uint8_t *request = login->request;
    const char *text = (const char *)request + HEADER + request[4] * 4U;
    uint8_t opcode = request[0] & OPCODE;
    if (opcode == LOGIN) {
        if (login->logged_in) {
            return false;
        }
        char edited[TEXT_MAX];
        login->negotiation.resumed = login->chap_user[0] != '\0' ? login->initiator : NULL;
        int length = negotiation_request(&login->negotiation, request[1], text,
                                         text_length(request), edited);
        if (length < 0) {
            return false;
        }
        memcpy(request + HEADER, edited, (size_t)length);
        login->length = finish_pdu(request, (size_t)length);
    } else if (opcode == TEXT) {
        if (!login->logged_in) {
            return false; // tgtd would list its target without authentication
        }
        const char *wanted = negotiation_value(text, text_length(request), "SendTargets");
        if (wanted != NULL && cdb_get32(request + 20) == NO_TAG) {
            prepare_answer(fd, login, wanted);
        }
    }
    return true;
}

// Receives the rest of a request. Returns as read().
static ssize_t receive_request(int fd, struct login *login) {
    for (;;) {
        size_t whole = HEADER;
        if (login->received >= HEADER) {
            whole += login->request[4] * 4U + flow_data_length(login->request);
        }
        if (whole > sizeof(login->request)) {
            return 0; // too long for tgtd as well
        }
        if (login->received == whole) {
            login->length = whole;
            login->received = login->passed = 0;
            return take_request(fd, login) ? 1 : 0;
        }
        ssize_t got = bs_socket_read(fd, login->request + login->received, whole - login->received);
        if (got <= 0) {
            return got;
        }
        login->received += (size_t)got;
    }
}

// tgtd reads the rest of a PDU directly after its header, so it never waits for buffered bytes.
ssize_t bs_login_read(int fd, void *data, size_t length) {
    struct login *login = login_of(fd);
    assert(login != NULL);
    if (login->passed == login->length) {
        ssize_t result = receive_request(fd, login);
        if (result <= 0) {
            login->passed = login->length;
            return result;
        }
    }
    size_t left = login->length - login->passed;
    size_t run = left < length ? left : length;
    memcpy(data, login->request + login->passed, run);
    login->passed += run;
    return (ssize_t)run;
}

// ---- Responses

static const char *reason_of(const struct negotiation *login, uint16_t status) {
    if (status == TARGET_NOT_FOUND) {
        return "there is no such target, or its ACL does not list the initiator";
    }
    if (status != AUTHENTICATION_FAILED) {
        return "tgtd does not accept the request";
    }
    if (login->lacks_md5) {
        return "it does not offer the CHAP algorithm MD5, the only one that is supported";
    }
    if (login->uses_chap) {
        return "its CHAP name or secret is wrong or missing";
    }
    return account_available(TID, TGT_ACCOUNT_INCOMING) && !login->discovery
               ? "it does not offer CHAP, which the export requires"
               : "it requires authentication, but the export has no CHAP secret";
}

// At most one line a second: whoever is refused may try as often as it likes.
static void log_refused(int fd, const struct negotiation *login, uint16_t status) {
    static uint64_t logged_ns;
    static unsigned more;
    uint64_t now = cg_now_ns();
    if (logged_ns != 0 && now - logged_ns < CG_NS_PER_S) {
        more++;
        return;
    }
    char peer[INET6_ADDRSTRLEN + 2];
    (void)bs_address_of(fd, true, peer, sizeof(peer));
    log_warning(
        "copygate: login refused: %s at %s: %s (status %04x, target %s, %u more suppressed)\n",
        login->initiator[0] != '\0' ? login->initiator : "?", peer, reason_of(login, status),
        status, login->target[0] != '\0' ? login->target : "-", more);
    logged_ns = now;
    more = 0;
}

static bool send_all(int fd, const uint8_t *data, size_t length) {
    while (length > 0) {
        ssize_t sent = bs_socket_write(fd, data, length);
        if (sent > 0) {
            data += sent;
            length -= (size_t)sent;
        } else if (sent < 0 && errno == EAGAIN) {
            struct pollfd room = {.fd = fd, .events = POLLOUT};
            if (poll(&room, 1, SEND_MS) <= 0) {
                return false;
            }
        } else if (sent == 0 || errno != EINTR) {
            return false;
        }
    }
    return true;
}

// Sends the next part of our answer under tgtd's header, whose numbers are the session's.
static bool send_targets(int fd, struct login *login, const uint8_t *header) {
    size_t left = login->answer_length - login->answered;
    size_t segment = negotiation_segment(&login->negotiation);
    size_t length = left < segment ? left : segment;
    bool last = length == left;
    uint8_t *pdu = calloc(1, HEADER + length + 3);
    if (pdu == NULL) {
        return false;
    }
    pdu[0] = TEXT_ANSWER;
    pdu[1] = last ? FINAL : CONTINUES;
    cdb_put32(pdu + 4, (uint32_t)length);
    memcpy(pdu + 16, login->request + 16, 4); // the request's tag
    cdb_put32(pdu + 20, last ? NO_TAG : 1);
    memcpy(pdu + 24, header + 24, 12);
    memcpy(pdu + HEADER, login->answer + login->answered, length);
    bool sent = send_all(fd, pdu, HEADER + (length + 3) / 4 * 4);
    free(pdu);
    login->answered += length;
    if (last) {
        free(login->answer);
        login->answer = NULL;
    }
    return sent;
}

// Initiators compare the tag of a login with the tag that discovery has reported.
static unsigned portal_group(const char *target) {
    char *list = bs_target_list_read();
    unsigned group = list != NULL ? discovery_group(list, target) : 1;
    free(list);
    return group;
}

// Sends tgtd's response to a login request, whose header is in login->reply. Can free `login`.
static bool answer_login(int fd, struct login *login, const char *text, size_t length) {
    struct negotiation *negotiation = &login->negotiation;
    uint8_t pdu[HEADER + TEXT_MAX];
    memcpy(pdu, login->reply, HEADER);
    login->data = 0;
    int edited = negotiation_response(negotiation, pdu[1], text, length,
                                      portal_group(negotiation->target), (char *)pdu + HEADER);
    uint16_t status = cdb_get16(pdu + 36);
    if (status >> 8 > 1) { // 1: a redirection
        status = negotiation->lacks_md5 ? AUTHENTICATION_FAILED : status;
        cdb_put16(pdu + 36, status);
        log_refused(fd, negotiation, status);
    }
    if (edited < 0 || !send_all(fd, pdu, finish_pdu(pdu, (size_t)edited))) {
        return false;
    }
    login->logged_in = status == 0 && (pdu[1] & FINAL) != 0 && (pdu[1] & 3) == 3;
    if (!login->logged_in) {
        return true;
    }
    if (!bs_socket_use_digests(fd, negotiation->header_digest, negotiation->data_digest)) {
        return false;
    }
    if (!negotiation->discovery) {
        char peer[INET6_ADDRSTRLEN + 2];
        (void)bs_address_of(fd, true, peer, sizeof(peer));
        // gateway/iscsi/presence.py reads this line.
        host_log_warning("copygate: login of %s at %s", negotiation->initiator, peer);
        if (negotiation->chap_user[0] != '\0') { // for gateway/iscsi/session_accounts.py
            uint16_t tsih; // tgtd's number of the session, which it sends in host byte order
            memcpy(&tsih, pdu + 14, sizeof(tsih));
            host_log_warning("copygate: session %u uses %s CHAP as %s", tsih,
                             negotiation->mutual ? "mutual" : "one-way", negotiation->chap_user);
        }
        bs_session_begin(fd, pdu, negotiation);
        bs_login_forget(fd);
    }
    return true;
}

static bool take_header(int fd, struct login *login, const uint8_t *header) {
    uint8_t opcode = header[0] & OPCODE;
    login->data = flow_data_length(header);
    memcpy(login->reply, header, HEADER);
    cdb_put32(login->reply + 24, cdb_get32(header + 24) + login->first_status);
    header = login->reply;
    if (opcode == LOGIN_ANSWER) {
        return login->data > 0 || answer_login(fd, login, "", 0);
    }
    // tgtd rejects a request for the rest of what it did not send.
    login->swallow = login->answer != NULL && (opcode == TEXT_ANSWER || opcode == REJECT);
    return login->swallow ? send_targets(fd, login, header) : send_all(fd, header, HEADER);
}

void bs_login_write(int fd, const void *data, size_t length) {
    struct login *login = login_of(fd);
    assert(login != NULL);
    bool sent = true;
    if (login->data == 0) {
        sent = length == HEADER && take_header(fd, login, data);
    } else if ((login->reply[0] & OPCODE) == LOGIN_ANSWER) {
        sent = answer_login(fd, login, data, length);
    } else {
        sent = login->swallow || send_all(fd, data, length);
        login->data -= length < login->data ? length : login->data;
    }
    if (!sent) {
        shutdown(fd, SHUT_RDWR);
    }
}
