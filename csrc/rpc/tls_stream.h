// SPDX-License-Identifier: BSD-3-Clause
//
// One TLS 1.3 session on a stream, beneath a sender and a receiver.
//
// GnuTLS never touches the socket. It writes records to one buffer and reads whole records from
// another, so a system call moves many records and GnuTLS is never interrupted inside one. It
// changes keys by itself before 2^24 records.
//
// Errors are final, and `reason` describes them:
//   -EKEYREJECTED     we refused the peer's certificate
//   -EACCES           the peer refused our certificate, or it has expired
//   -EPROTONOSUPPORT  the peer closed the connection without a byte, or sent something else than
//   TLS -ENODATA          the end of the stream -EBADMSG          the peer violated the protocol,
//   or a record was altered
// and the errors of the socket.
#ifndef CG_RPC_TLS_STREAM_H
#define CG_RPC_TLS_STREAM_H

#include <sys/types.h>
#include <sys/uio.h>

#include "base/clock.h"
#include "rpc/stream.h"
#include "rpc/tls_internal.h"

#define CG_TLS_FIRST_BYTE 0x16 // of a handshake record
// The limit is 10 s. The remaining second is for a reactor that is late.
#define CG_TLS_HANDSHAKE_NS (9 * CG_NS_PER_S)

// Ciphertext in data[begin, end).
struct cg_tls_buffer {
    uint8_t *data;
    size_t capacity;
    size_t begin;
    size_t end;
};

struct cg_tls {
    gnutls_session_t session;
    struct cg_credentials *credentials;
    struct cg_stream *stream;
    uint32_t server_roles; // 0: this end is the server
    bool established;
    bool speaks_tls;    // the peer's first byte was that of a TLS record
    bool any_plaintext; // has been received
    int error;
    gnutls_alert_description_t alert; // for a certificate that we refused
    char reason[CG_TLS_REASON_SIZE];
    struct cg_principal peer; // empty unless our authority signed the peer's certificate

    struct cg_tls_buffer in;
    struct cg_tls_buffer out;
    size_t record_left; // bytes of the first record in `in` that GnuTLS has not read
    size_t handshake_bytes;
    unsigned handshake_records;
};

// Begins a session as a caller that expects one of `server_roles`, or as a server if that is 0.
// `stream` remains the caller's. Returns 0 or -ENOMEM.
int cg_tls_create(struct cg_identity *identity, struct cg_stream *stream, uint32_t server_roles,
                  struct cg_tls **out);
void cg_tls_destroy(struct cg_tls *tls);

// Continues the handshake. Returns 1 when it is complete, 0 to wait for the socket, or -errno.
// After 1, call cg_tls_flush and cg_tls_read: no event reports what is in the buffers.
int cg_tls_handshake(struct cg_tls *tls);

// Encrypts the first bytes of `iov` into full records, as many as one system call should send.
// Returns their number, or -errno. The previous cg_tls_flush must have returned 1.
ssize_t cg_tls_encrypt(struct cg_tls *tls, const struct iovec *iov, int count);

// Sends the buffered records. Returns 1 if the socket took all, 0 if it is full, or -errno.
int cg_tls_flush(struct cg_tls *tls);

// A cg_receiver_source; `stream` is a struct cg_tls. While *more is true, call it again without
// waiting for an event.
ssize_t cg_tls_read(void *stream, const struct iovec *iov, int count, bool *more);

// For a caller whose connection broke: did the server refuse its certificate? In TLS 1.3 the
// caller's handshake completes before the server has verified that certificate.
bool cg_tls_was_refused(struct cg_tls *tls);

#endif
