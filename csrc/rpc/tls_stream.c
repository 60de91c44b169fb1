// SPDX-License-Identifier: BSD-3-Clause
#include "rpc/tls_stream.h"

#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define ALERT_FIRST_BYTE 0x15
#define HEADER_SIZE      5U
#define PLAINTEXT_MAX    (16U << 10)                         // of one record
#define RECORD_MAX       (HEADER_SIZE + PLAINTEXT_MAX + 256) // RFC 8446, section 5.2

// Bytes per system call.
#define SEND_BYTES    (256U << 10)
#define RECEIVE_BYTES (256U << 10)

// What a peer may send before it is authenticated. A handshake needs about 2 KiB in 5 records.
#define HANDSHAKE_BYTES_MAX   (16U << 10)
#define HANDSHAKE_RECORDS_MAX 32U

static const char *peer_word(const struct cg_tls *tls) {
    return tls->server_roles != 0 ? "server" : "caller";
}

// Keeps the first error. `reason` follows "the server" or "the caller".
static int fail(struct cg_tls *tls, int error, const char *reason, const char *detail) {
    if (tls->error == 0) {
        tls->error = error;
        snprintf(tls->reason, sizeof(tls->reason), "the %s %s%s", peer_word(tls), reason, detail);
    }
    return tls->error;
}

static int fail_by_alert(struct cg_tls *tls) {
    gnutls_alert_description_t alert = gnutls_alert_get(tls->session);
    switch (alert) {
    case GNUTLS_A_CERTIFICATE_EXPIRED:
        return fail(tls, -EACCES, "refused this identity's certificate: ",
                    "it has expired or is not valid yet; check the clocks");
    case GNUTLS_A_UNKNOWN_CA:
        return fail(tls, -EACCES,
                    "refused this identity's certificate: ", "it is from another cluster");
    case GNUTLS_A_BAD_CERTIFICATE:
    case GNUTLS_A_UNSUPPORTED_CERTIFICATE:
    case GNUTLS_A_CERTIFICATE_UNKNOWN:
    case GNUTLS_A_CERTIFICATE_REQUIRED:
        return fail(tls, -EACCES, "refused this identity's certificate", "");
    default: {
        const char *name = gnutls_alert_get_name(alert);
        return fail(tls, -EBADMSG, "sent a TLS alert: ", name != NULL ? name : "unknown");
    }
    }
}

static int fail_by_gnutls(struct cg_tls *tls, int error) {
    switch (error) {
    case GNUTLS_E_FATAL_ALERT_RECEIVED:
        return fail_by_alert(tls);
    case GNUTLS_E_NO_CERTIFICATE_FOUND:
    case GNUTLS_E_CERTIFICATE_REQUIRED:
        tls->alert = GNUTLS_A_CERTIFICATE_REQUIRED;
        return fail(tls, -EKEYREJECTED, "sent no certificate", "");
    default:
        return fail(tls, error == GNUTLS_E_MEMORY_ERROR ? -ENOMEM : -EBADMSG,
                    "failed in the TLS 1.3 protocol: ", gnutls_strerror(error));
    }
}

// A server without TLS closes the connection, because it cannot parse the first record. So does the
// kernel for a server that was killed.
static int fail_by_socket(struct cg_tls *tls, int error) {
    if (!tls->speaks_tls && (error == -ENODATA || error == -ECONNRESET)) {
        return fail(tls, -EPROTONOSUPPORT, "has just stopped, or does not speak TLS", "");
    }
    return error == -ENODATA ? fail(tls, error, "closed the connection", "")
                             : fail(tls, error, "was disconnected: ", strerror(-error));
}

// ---- Buffers

static bool reserve(struct cg_tls_buffer *buffer, size_t capacity) {
    if (capacity > buffer->capacity) {
        uint8_t *data = realloc(buffer->data, capacity);
        if (data == NULL) {
            return false;
        }
        buffer->data = data;
        buffer->capacity = capacity;
    }
    return true;
}

static ssize_t push(gnutls_transport_ptr_t stream, const void *data, size_t length) {
    struct cg_tls *tls = stream;
    if (!reserve(&tls->out, tls->out.end + length)) {
        gnutls_transport_set_errno(tls->session, ENOMEM);
        return -1;
    }
    memcpy(tls->out.data + tls->out.end, data, length);
    tls->out.end += length;
    return (ssize_t)length;
}

// Whether `in` begins with a whole record, or the rest of one. Sets tls->error for a bad header.
static bool record_is_ready(struct cg_tls *tls) {
    size_t have = tls->in.end - tls->in.begin;
    if (tls->record_left > 0 || have < HEADER_SIZE) {
        return tls->record_left > 0;
    }
    const uint8_t *header = tls->in.data + tls->in.begin;
    size_t length = HEADER_SIZE + ((size_t)header[3] << 8 | header[4]);
    if (length > RECORD_MAX) {
        fail(tls, -EBADMSG, "sent a TLS record that is too long", "");
        return false;
    }
    if (have < length) {
        return false;
    }
    if (!tls->established && ((tls->handshake_bytes += length) > HANDSHAKE_BYTES_MAX ||
                              ++tls->handshake_records > HANDSHAKE_RECORDS_MAX)) {
        fail(tls, -EBADMSG, "sent a TLS handshake that is too long", "");
        return false;
    }
    tls->record_left = length;
    return true;
}

static ssize_t pull(gnutls_transport_ptr_t stream, void *data, size_t length) {
    struct cg_tls *tls = stream;
    if (!record_is_ready(tls)) {
        gnutls_transport_set_errno(tls->session, EAGAIN);
        return -1;
    }
    length = length < tls->record_left ? length : tls->record_left;
    memcpy(data, tls->in.data + tls->in.begin, length);
    tls->in.begin += length;
    tls->record_left -= length;
    return (ssize_t)length;
}

// One recv, while `in` has less than a record. Returns 1 if the socket may have more, 0 if it is
// empty, or -errno.
static int fill(struct cg_tls *tls) {
    struct cg_tls_buffer *in = &tls->in;
    if (!reserve(in, tls->established ? RECEIVE_BYTES : RECORD_MAX)) {
        return fail_by_socket(tls, -ENOMEM);
    }
    memmove(in->data, in->data + in->begin, in->end - in->begin);
    in->end -= in->begin;
    in->begin = 0;
    size_t room = in->capacity - in->end;
    assert(room > 0);
    ssize_t got = tls->stream->ops->read(tls->stream, &(struct iovec){in->data + in->end, room}, 1);
    if (got <= 0) {
        return got == 0 ? 0 : fail_by_socket(tls, (int)got);
    }
    in->end += (size_t)got;
    if (!tls->speaks_tls && in->data[0] != CG_TLS_FIRST_BYTE && in->data[0] != ALERT_FIRST_BYTE) {
        return fail(tls, -EPROTONOSUPPORT, "does not speak TLS", "");
    }
    tls->speaks_tls = true;
    // The handshake reads until EAGAIN, so that it also sees the end of the stream.
    return (size_t)got == room || !tls->established;
}

int cg_tls_flush(struct cg_tls *tls) {
    struct cg_tls_buffer *out = &tls->out;
    if (out->begin < out->end) {
        struct iovec records = {out->data + out->begin, out->end - out->begin};
        ssize_t sent = tls->stream->ops->write(tls->stream, &records, 1);
        if (sent < 0) {
            return (int)sent;
        }
        out->begin += (size_t)sent;
        if (out->begin < out->end) {
            return 0;
        }
    }
    out->begin = 0;
    out->end = 0;
    return 1;
}

// ---- The session

static int verify_peer(gnutls_session_t session) {
    struct cg_tls *tls = gnutls_session_get_ptr(session);
    if (cg_certificate_verify(session, tls->server_roles, &tls->peer, &tls->alert, tls->reason)) {
        return 0;
    }
    tls->error = -EKEYREJECTED;
    return GNUTLS_E_CERTIFICATE_ERROR;
}

int cg_tls_create(struct cg_identity *identity, struct cg_stream *stream, uint32_t server_roles,
                  struct cg_tls **out) {
    struct cg_tls *tls = calloc(1, sizeof(*tls));
    if (tls == NULL) {
        return -ENOMEM;
    }
    // Without tickets there is no resumption, so every connection proves a current certificate.
    unsigned flags =
        GNUTLS_NONBLOCK | GNUTLS_NO_TICKETS |
        (server_roles == 0 ? GNUTLS_SERVER
                           : GNUTLS_CLIENT | GNUTLS_FORCE_CLIENT_CERT | GNUTLS_KEY_SHARE_TOP);
    if (gnutls_init(&tls->session, flags) < 0) {
        free(tls);
        return -ENOMEM;
    }
    tls->stream = stream;
    tls->server_roles = server_roles;
    tls->credentials = cg_identity_credentials(identity);
    if (gnutls_priority_set(tls->session, tls->credentials->priority) < 0 ||
        gnutls_credentials_set(tls->session, GNUTLS_CRD_CERTIFICATE,
                               tls->credentials->certificates) < 0) {
        cg_tls_destroy(tls);
        return -ENOMEM;
    }
    if (server_roles == 0) {
        gnutls_certificate_server_set_request(tls->session, GNUTLS_CERT_REQUIRE);
    }
    gnutls_session_set_ptr(tls->session, tls);
    gnutls_session_set_verify_function(tls->session, verify_peer);
    gnutls_handshake_set_timeout(tls->session, 0);
    gnutls_transport_set_ptr(tls->session, tls);
    gnutls_transport_set_push_function(tls->session, push);
    gnutls_transport_set_pull_function(tls->session, pull);
    *out = tls;
    return 0;
}

void cg_tls_destroy(struct cg_tls *tls) {
    if (tls == NULL) {
        return;
    }
    gnutls_deinit(tls->session);
    cg_credentials_unref(tls->credentials);
    free(tls->in.data);
    free(tls->out.data);
    free(tls);
}

static int abort_handshake(struct cg_tls *tls, int error) {
    if (fail_by_gnutls(tls, error) == -EKEYREJECTED) {
        (void)gnutls_alert_send(tls->session, GNUTLS_AL_FATAL, tls->alert);
    } else if (error != GNUTLS_E_FATAL_ALERT_RECEIVED) {
        (void)gnutls_alert_send_appropriate(tls->session, error);
    }
    (void)cg_tls_flush(tls);
    return tls->error;
}

static int complete_handshake(struct cg_tls *tls) {
    if (tls->peer.credential_id == 0) {
        return abort_handshake(tls, GNUTLS_E_NO_CERTIFICATE_FOUND);
    }
    // Not every server sends an alert before it closes, so a caller checks its own dates. It still
    // sends its certificate, which lets the server record whom it refused.
    if (tls->server_roles != 0 && !cg_credentials_current(tls->credentials, tls->reason)) {
        (void)cg_tls_flush(tls);
        return tls->error = -EACCES;
    }
    tls->established = true;
    return 1;
}

int cg_tls_handshake(struct cg_tls *tls) {
    assert(!tls->established);
    while (tls->error == 0) {
        int rc = gnutls_handshake(tls->session);
        if (rc == 0) {
            return complete_handshake(tls);
        }
        if (rc != GNUTLS_E_AGAIN) {
            return abort_handshake(tls, rc);
        }
        rc = cg_tls_flush(tls);
        if (rc < 0) {
            return fail_by_socket(tls, rc);
        }
        while (!record_is_ready(tls) && tls->error == 0) {
            if (fill(tls) == 0) {
                return 0;
            }
        }
    }
    return tls->error;
}

// ---- Sending

static int send_record(struct cg_tls *tls, const uint8_t *data, size_t length) {
    // A peer may have negotiated smaller records.
    while (length > 0) {
        ssize_t taken = gnutls_record_send(tls->session, data, length);
        if (taken < 0) {
            return fail_by_gnutls(tls, (int)taken);
        }
        data += taken;
        length -= (size_t)taken;
    }
    return 0;
}

ssize_t cg_tls_encrypt(struct cg_tls *tls, const struct iovec *iov, int count) {
    assert(tls->established && tls->out.end == 0);
    uint8_t batch[PLAINTEXT_MAX]; // collects pieces that are shorter than a record
    size_t batched = 0;
    size_t total = 0;
    int rc = 0;
    for (int i = 0; i < count && total < SEND_BYTES && rc == 0; i++) {
        const uint8_t *data = iov[i].iov_base;
        // A piece that ends a little after the limit is not worth another system call.
        size_t left = iov[i].iov_len;
        if (total + left > SEND_BYTES + PLAINTEXT_MAX) {
            left = SEND_BYTES - total;
        }
        total += left;
        while (left > 0 && rc == 0) {
            size_t length = left < PLAINTEXT_MAX - batched ? left : PLAINTEXT_MAX - batched;
            if (length == PLAINTEXT_MAX) {
                rc = send_record(tls, data, length);
            } else {
                memcpy(batch + batched, data, length);
                batched += length;
            }
            if (batched == PLAINTEXT_MAX) {
                rc = send_record(tls, batch, batched);
                batched = 0;
            }
            data += length;
            left -= length;
        }
    }
    if (rc == 0) {
        rc = send_record(tls, batch, batched);
    }
    return rc < 0 ? rc : (ssize_t)total;
}

// ---- Receiving

// Returns the number of bytes, or 0 if there are none now or tls->error is set.
static size_t decrypt(struct cg_tls *tls, uint8_t *data, size_t length, bool *socket_has_more) {
    while (tls->error == 0) {
        if (gnutls_record_check_pending(tls->session) > 0 || record_is_ready(tls)) {
            ssize_t got = gnutls_record_recv(tls->session, data, length);
            if (got > 0) {
                tls->any_plaintext = true;
                return (size_t)got;
            }
            // GNUTLS_E_AGAIN follows a record without data, such as a key update. More records may
            // be buffered behind it.
            if (got == 0) {
                fail_by_socket(tls, -ENODATA);
            } else if (got != GNUTLS_E_AGAIN) {
                fail_by_gnutls(tls, (int)got);
            }
        } else if (*socket_has_more && tls->error == 0) {
            *socket_has_more = fill(tls) == 1;
        } else {
            break;
        }
    }
    return 0;
}

ssize_t cg_tls_read(void *stream, const struct iovec *iov, int count, bool *more) {
    struct cg_tls *tls = stream;
    assert(tls->established);
    bool socket_has_more = true;
    size_t total = 0;
    for (int i = 0; i < count; i++) {
        for (size_t done = 0; done < iov[i].iov_len;) {
            size_t got = decrypt(tls, (uint8_t *)iov[i].iov_base + done, iov[i].iov_len - done,
                                 &socket_has_more);
            if (got == 0) {
                *more = tls->error != 0; // the next call returns the error
                return total > 0 ? (ssize_t)total : tls->error;
            }
            done += got;
            total += got;
        }
    }
    *more = true;
    return (ssize_t)total;
}

bool cg_tls_was_refused(struct cg_tls *tls) {
    if (tls->established && !tls->any_plaintext) {
        uint8_t byte;
        bool socket_has_more = true;
        (void)decrypt(tls, &byte, 1, &socket_has_more);
    }
    return !tls->any_plaintext && tls->error == -EACCES;
}
