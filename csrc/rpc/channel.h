// SPDX-License-Identifier: BSD-3-Clause
//
// The client's side of a connection: requests are pipelined, replies matched by correlation id in
// any order, user data sent from and received into the caller's own memory. Connects on the first
// call and again after a loss; a call is never sent twice (the caller decides what a retry means).
//
// On TCP and RDMA without TLS, requests have checksums, and replies too if the server knows them.
//
// All functions belong to the reactor's thread.
#ifndef CG_RPC_CHANNEL_H
#define CG_RPC_CHANNEL_H

#include <pb.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/list.h"
#include "base/reactor.h"
#include "rpc/endpoint.h"
#include "rpc/rdma.h"
#include "rpc/sender.h"
#include "rpc/tls.h"

struct cg_channel;

struct cg_rpc_method {
    const char *service; // "curve.chunkserver.ChunkService"
    const char *name;    // "ReadChunk"
};

#define CG_RPC_HEAD_INLINE 464U

struct cg_rpc_call {
    // The caller's, set before cg_channel_call, unchanged until `done`.
    const struct cg_rpc_method *method;
    const pb_msgdesc_t *request_fields; // nanopb description and struct of the request; NULL:
    const void *request;                // `request` is `request_length` encoded bytes. Read only
    uint32_t request_length;            // inside cg_channel_call.
    const struct iovec *send_iov;       // the request's attachment
    int send_iovcnt;
    uint32_t send_length;
    // The buffer in which the attachment is from its start on, or NULL. A server on the same
    // reactor keeps a reference to it rather than a copy, if it is of its pool.
    struct cg_buffer *send_buffer;
    const struct iovec *receive_iov; // where the reply's attachment goes
    int receive_iovcnt;
    uint32_t receive_capacity; // a longer attachment fails the call with -EMSGSIZE
    uint64_t timeout_ns;       // from cg_channel_call to `overdue` or `done`; never 0
    bool one_way;              // no reply is awaited: status 0 once the socket has the request
    bool skips_attachment_crc; // of the request, for a method with checks_attachment (server.h)
    // Both attachments pass through a private copy. For a retry after -EBADMSG, whose cause may be
    // that somebody else writes to the caller's memory during the call.
    bool copies;
    // Called when the time is up; may be NULL. Returns how many nanoseconds longer to wait for the
    // reply, or 0 for -ETIMEDOUT. It may make calls and disconnect, but not cancel or destroy.
    uint64_t (*overdue)(struct cg_rpc_call *call);
    void (*done)(struct cg_rpc_call *call);

    // The result, valid from `done` on.
    // 0: a reply came. -EREMOTEIO: the server answered with error_code. -ETIMEDOUT: no reply in
    // time; it may still take effect. -ECONNREFUSED, -EHOSTUNREACH and the like: not connected,
    // nothing was sent. -ECONNRESET: the connection broke after sending began; it may have taken
    // effect. -EPROTO: the reply made no sense (the connection is closed). -ECANCELED: cancelled or
    // channel destroyed. -ENOBUFS: CG_CHANNEL_INFLIGHT_MAX calls are under way. -EINVAL: the
    // request could not be encoded. -EBADMSG: an attachment did not match its checksum. If it was
    // the request's, nothing took effect.
    // With an identity, three more mean that nothing took effect, and error_text has the reason.
    // -EACCES: our certificate was refused or has expired. -EKEYREJECTED: the server's is from
    // another cluster, has expired or lacks the role. -EPROTONOSUPPORT: the server has no TLS.
    int status;
    int32_t error_code;
    char error_text[160]; // also beside a reply; "": none
    uint64_t cluster;     // of the metadata server that replied; 0: not told
    const uint8_t *reply; // the response message's bytes, valid only inside `done`
    uint32_t reply_length;
    uint32_t received_length; // bytes of attachment stored

    // The channel's.
    struct cg_send_item item;
    struct cg_list node;
    struct cg_timer timer;
    struct cg_channel *channel;
    uint64_t correlation_id;
    uint32_t state;
    struct cg_rpc_copy *copy; // with `copies`
    uint8_t *head_allocated;  // when head_inline is too small
    uint8_t head_inline[CG_RPC_HEAD_INLINE];
};

#define CG_CHANNEL_INFLIGHT_MAX   65536U
#define CG_CHANNEL_SILENCE_MAX_NS UINT64_C(8000000000)

struct cg_server;

struct cg_channel_options {
    uint64_t connect_timeout_ns; // 0: 1 s
    // The same server's socket for clients on its own machine (cg_endpoint_beside), tried first;
    // NULL: none. Used only if a process of root's or our own user listens there, else `peer` is.
    const struct cg_endpoint *beside;
    // The server itself, if it is on the same reactor: requests are given to it by a call, with no
    // socket between. It must not be destroyed before the channel. NULL: `peer` is connected to.
    struct cg_server *server;
    // "name:port" if the server is known by a host name; NULL: it is not. `peer` is then the first
    // address to try, or has length 0. After a failed connection the name is looked up in the
    // background, and the next connection goes to its next address.
    const char *host_name;
    // Encrypts TCP connections; NULL: they are plain. It must outlive the channel. The handshake
    // has 9 s in addition to connect_timeout_ns.
    struct cg_identity *identity;
    uint32_t server_roles; // enum cg_role; the server's certificate must have one of them
    // Called for each new connection before anything is sent on it; may be NULL. It may only use
    // cg_channel_call, and those calls are sent ahead of the calls that are already queued.
    void (*connected)(void *context);
    void *connected_context;
    // Moves TCP connections to RDMA where it can; NULL: never. It must outlive the channel. The
    // moved connection counts as a new one, for `connected` and cg_channel_generation.
    struct cg_rdma *rdma;
    // Counts replies that fail their checksums, or report that the request did; may be NULL.
    _Atomic uint64_t *checksum_errors;
};

// 0, -ENOMEM, or -EINVAL for an identity without server_roles.
int cg_channel_create(struct cg_reactor *reactor, const struct cg_endpoint *peer,
                      const struct cg_channel_options *options, struct cg_channel **out);

// Ends every call with -ECANCELED (their `done` run inside this call) and frees the channel.
// Allowed from inside a `done`.
void cg_channel_destroy(struct cg_channel *channel);

// Encodes and queues `call`; it is sent at the end of this iteration together with the others that
// were queued. `done` is always called exactly once, later (never inside this call), and only when
// the channel no longer touches the caller's buffers: a half-sent request whose time is up closes
// the connection; a half-received reply's rest is thrown away. Zero the struct before the first
// use.
void cg_channel_call(struct cg_channel *channel, struct cg_rpc_call *call);

// Ends `call` with -ECANCELED; `done` runs inside this call.
void cg_channel_cancel(struct cg_channel *channel, struct cg_rpc_call *call);

// Closes the connection if there is one and ends every call with `status` (their `done` run later):
// what was sent may have taken effect. The next call connects again.
void cg_channel_disconnect(struct cg_channel *channel, int status);

// The server is not the one that the caller needs, or it hangs. If its host name has another
// address, disconnects with -ECONNRESET, and the next call connects to that address. Returns
// whether it did.
bool cg_channel_try_next_address(struct cg_channel *channel);

// The reactor's time of the last reply, even if no call awaited it any more; 0: none yet.
uint64_t cg_channel_heard_ns(const struct cg_channel *channel);

// Records that a reply has been due since `due_ns`. Returns for how long the connection has been
// silent while a reply was due, to this call or to an earlier one that has ended.
uint64_t cg_channel_silence_ns(struct cg_channel *channel, uint64_t due_ns);

// Whether a silent connection should be replaced: the peer's machine does not acknowledge what was
// sent, or the silence has lasted CG_CHANNEL_SILENCE_MAX_NS. Otherwise the server is only slow or
// stopped, and a new connection would add to its work. RDMA does not tell, and always should.
bool cg_channel_is_stuck(const struct cg_channel *channel, uint64_t silence_ns);

// Bytes that have ever come by this channel: whether they grow tells a busy connection from a dead
// one.
uint64_t cg_channel_received(const struct cg_channel *channel);

// The number of the current connection, or of the next one. It starts at 1 and rises when a
// connection closes or an attempt fails. Calls of which nothing was sent move to the next one.
uint64_t cg_channel_generation(const struct cg_channel *channel);

// The credential ID in the server's certificate, or 0 without a TLS connection.
uint64_t cg_channel_server_credential(const struct cg_channel *channel);

// Calls that are queued or wait for a reply.
unsigned cg_channel_inflight(const struct cg_channel *channel);

#endif
