// SPDX-License-Identifier: BSD-3-Clause
//
// TLS for NBD connections, at either end. The server itself reads only plain sockets: a relay
// process (gateway/nbd/relay.py) or `copygate attach` connects a session to one with
// nbd_tls_forward.
//
// It differs from csrc/rpc/tls.h in what other NBD programs need: pre-shared keys, foreign
// authorities, and TLS 1.2, which the NBD protocol requires.
//
// Threads may share credentials. One thread at a time may use a session.
#ifndef CG_FRONTENDS_NBD_TLS_H
#define CG_FRONTENDS_NBD_TLS_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

struct nbd_tls_credentials;
struct nbd_tls;

struct nbd_tls_bytes {
    const char *data;
    size_t length;
};

// PEM texts.
struct nbd_tls_x509 {
    struct nbd_tls_bytes authorities;
    struct nbd_tls_bytes revoked; // revocation lists; may be empty
    struct nbd_tls_bytes certificate;
    struct nbd_tls_bytes key;
};

struct nbd_tls_key {
    const char *user;
    struct nbd_tls_bytes key;
};

// These two copy their input. They return NULL, or a static text that explains the failure.
const char *nbd_tls_load_x509(const struct nbd_tls_x509 *files, struct nbd_tls_credentials **out);
// A server accepts all `count` keys. A client presents the first.
const char *nbd_tls_load_keys(const struct nbd_tls_key *keys, size_t count,
                              struct nbd_tls_credentials **out);
// No session may use them any more.
void nbd_tls_credentials_free(struct nbd_tls_credentials *credentials);

// Starts a session on a non-blocking socket, which remains the caller's. `server_name` is the name
// or IP address that a client expects in the server's certificate, or NULL for a server. A server
// requires a certificate or key from its client. Returns NULL if memory is short.
struct nbd_tls *nbd_tls_create(const struct nbd_tls_credentials *credentials, int fd,
                               const char *server_name);
void nbd_tls_free(struct nbd_tls *tls);

enum nbd_tls_status {
    NBD_TLS_FAILED = -1, // see nbd_tls_error
    NBD_TLS_WANTS_READ = -2,
    NBD_TLS_WANTS_WRITE = -3,
};

// Each returns an nbd_tls_status, or its result. After a WANTS status, wait for the socket and
// repeat the call with the same arguments.
int nbd_tls_handshake(struct nbd_tls *tls);                                // 0: peer verified
ssize_t nbd_tls_receive(struct nbd_tls *tls, void *buffer, size_t length); // 0: end of stream
ssize_t nbd_tls_send(struct nbd_tls *tls, const void *buffer, size_t length);

// Whether nbd_tls_receive has data that polling the socket would not report.
bool nbd_tls_pending(struct nbd_tls *tls);
// Notifies the peer that no more data follows, if the socket has room for that.
void nbd_tls_finish(struct nbd_tls *tls);

// Why the session failed, or "".
const char *nbd_tls_error(const struct nbd_tls *tls);
// What the peer presented: its certificate (DER) or the name of its key, else empty. It is verified
// only if the handshake has succeeded.
struct nbd_tls_bytes nbd_tls_peer_certificate(const struct nbd_tls *tls);
const char *nbd_tls_peer_user(const struct nbd_tls *tls);

// Copies data in both directions between the session on `tls_fd` and the stream socket `plain_fd`,
// and returns when the connection has ended. Another thread can end it by shutting down both
// sockets. If the session failed, nbd_tls_error has the reason.
void nbd_tls_forward(struct nbd_tls *tls, int tls_fd, int plain_fd);

#endif
