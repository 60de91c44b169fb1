// SPDX-License-Identifier: BSD-3-Clause
//
// What the parts of the server share: its life (server.c), listeners (server_listen.c), connections
// (server_connection.c), their admission (server_admit.c), requests and replies (server_request.c),
// GET /health (server_http.c), offers of RDMA (server_rdma.c), checksums (server_checksum.c).
#ifndef CG_RPC_SERVER_INTERNAL_H
#define CG_RPC_SERVER_INTERNAL_H

#include "rpc/checksum.h"
#include "rpc/receiver.h"
#include "rpc/sender.h"
#include "rpc/server.h"

#define CG_SERVER_MESSAGE_MAX  (1U << 20)
#define CG_REQUEST_HEAD_INLINE 272U
#define CG_REQUEST_CRCS_INLINE 16U
#define CG_REQUEST_IOV_INLINE  4

// A request, which becomes its own reply.
struct cg_server_exchange {
    struct cg_server_request request;
    struct iovec buffer_iov; // where the request's attachment is received
    int32_t refusal;         // RPC error to answer with when the frame is through; 0: none
    const char *refusal_text;
    uint32_t *crcs_allocated; // for request.block_crcs
    uint32_t crcs_inline[CG_REQUEST_CRCS_INLINE];

    struct cg_send_item item;
    void (*release)(void *argument);
    void *release_argument;
    struct iovec iov_inline[CG_REQUEST_IOV_INLINE];
    struct iovec *iov_allocated;
    uint8_t *head_allocated;
    uint8_t head_inline[CG_REQUEST_HEAD_INLINE];
};

// In all stages but the first, a connection is in server->pending.
enum cg_connection_stage {
    CG_STAGE_ADMITTED = 0,
    CG_STAGE_NEW, // no byte has come
    CG_STAGE_HANDSHAKE,
    CG_STAGE_REFUSED, // it may use HTTP, and its first request is answered with `refusal`
};

struct cg_connection {
    struct cg_server *server;
    bool open;
    struct cg_stream stream;
    struct cg_channel *channel; // in place of the stream, see direct.c; may be NULL
    struct cg_list node; // of server->strangers, or once it has asked for something, ->connections
    bool asked;
    uint64_t heard_ns; // when it came, or the last bytes of one that has asked
    struct cg_receiver receiver;
    struct cg_sender sender;
    struct cg_deferred work;            // send, go on reading, close
    struct cg_server_exchange *current; // the request that is being received
    unsigned inflight;                  // requests with the handlers
    unsigned busy;                      // callers on the stack that still need the memory
    int error;                          // close at the next opportunity
    bool hung_up;
    bool read_more; // there may be unread bytes that no event will report
    bool close_when_sent;
    bool reading_stopped;

    enum cg_connection_stage stage; // the TLS session is in sender.tls
    const char *refusal;
    struct cg_list handshake_node; // of server->handshakes
    struct sockaddr_storage address;
    struct cg_caller caller;
};

struct cg_listener {
    struct cg_server *server;
    int fd;
    struct cg_watch watch;
    struct cg_timer retry; // after running out of descriptors
    struct cg_list node;
    struct cg_endpoint endpoint;
    uint64_t device; // of a unix socket's file, to remove only our own
    uint64_t inode;
};

struct cg_method_name {
    uint32_t service_length;
    uint32_t name_length;
    const char *short_service;
    uint32_t short_service_length;
};

struct cg_server {
    struct cg_reactor *reactor;
    struct cg_server_options options;
    struct cg_method_name *names; // of options.methods
    struct cg_list listeners;
    struct cg_list strangers;   // by when they came
    struct cg_list connections; // by when they were heard last
    struct cg_list directs;     // without a socket: never idle, never too many
    struct cg_list pending;     // not admitted, by when they came
    struct cg_list handshakes;  // those of `pending` whose handshake can continue
    uint64_t handshakes_resume_ns;
    struct cg_timer sweep;
    struct cg_timer pending_timer;
    struct cg_timer handshake_timer;
    struct cg_timer review_timer; // of plain connections against allow-plain
    bool full_told;               // in the log, once until there is room again
    bool refused_told;            // likewise, of what accept said
    uint64_t checksum_log_ns;     // no checksum error is logged before
    unsigned exchanges;           // requests that exist
    bool destroyed;
    struct cg_server_exchange *spare; // freed ones, linked by request.connection
    unsigned spare_count;
    struct cg_server_stats stats;
};

// ---- server.c
struct cg_server_exchange *cg_server_take_exchange(struct cg_server *server);
void cg_server_give_exchange(struct cg_server *server, struct cg_server_exchange *exchange);
void cg_server_free_if_done(struct cg_server *server);
// Whether connections_max connections are admitted.
bool cg_server_is_full(const struct cg_server *server);

// ---- server_admit.c
void cg_admit_init(struct cg_server *server);
void cg_admit_stop(struct cg_server *server);
// Whether the connection `fd`, which `listener` has accepted, begins as a pending one.
bool cg_admit_required(const struct cg_listener *listener, int fd);
// Adds a pending connection. 0, or -ENOMEM: close it.
int cg_admit_begin(struct cg_connection *connection);
// The socket of a connection in CG_STAGE_NEW or CG_STAGE_HANDSHAKE has an event.
void cg_admit_ready(struct cg_connection *connection);
void cg_admit_report(struct cg_connection *connection, const char *reason);
// Closes the oldest pending connection; false: there is none.
bool cg_admit_shed(struct cg_server *server);
// The same, only if one more connection would exceed a limit.
void cg_admit_make_room(struct cg_server *server);

// ---- server_listen.c
void cg_listener_close(struct cg_listener *listener);

// ---- server_connection.c
// Takes over `stream`, which is not watched yet, also when it fails.
int cg_connection_create(struct cg_server *server, struct cg_stream *stream,
                         const struct cg_endpoint *from, bool pending);
// A connection to `channel`, which is on the same reactor. 0 or -errno.
int cg_connection_create_direct(struct cg_server *server, struct cg_channel *channel,
                                struct cg_connection **out);
void cg_connection_close(struct cg_connection *connection);
// No further request begins.
void cg_connection_stop_reading(struct cg_connection *connection);
// Frees it when it is closed and nobody needs it any more.
void cg_connection_put(struct cg_connection *connection);
void cg_connection_queue(struct cg_connection *connection, struct cg_server_exchange *exchange);

// There is something to read in the channel of a direct connection: reads it.
void cg_connection_read(struct cg_connection *connection);

// ---- direct.c
// Handles the channel's next request: 1, 0 if it has none, or -errno.
int cg_direct_take_request(struct cg_connection *connection);
// Gives all queued replies to the channel.
void cg_direct_give_replies(struct cg_connection *connection);
// The server has closed the connection.
void cg_direct_closed(struct cg_connection *connection);

// ---- server_idle.c
void cg_idle_init(struct cg_server *server);
void cg_idle_add(struct cg_connection *connection);
void cg_idle_heard(struct cg_connection *connection);
// Closes the connection that is missed least; false: all are in use.
bool cg_idle_make_room(struct cg_server *server);
// One has ended.
void cg_idle_room(struct cg_server *server);

// ---- server_request.c
extern const struct cg_receiver_ops cg_server_receiver_ops;
// The reply is sent, or will never be.
void cg_server_end_exchange(struct cg_server_exchange *exchange);

// ---- server_checksum.c
// Whether the request's attachment, which is in its buffer, has the CRC-32C `expected`.
bool cg_server_attachment_intact(struct cg_server_exchange *exchange, uint32_t expected);
void cg_server_add_checksums(struct cg_server_exchange *exchange);
void cg_server_count_damage(struct cg_connection *connection);

// ---- server_rdma.c
// The method that `meta` names, or NULL. It needs no authorization, and takes no attachment.
const struct cg_server_method *cg_server_rdma_method(const struct cg_server *server,
                                                     const struct cg_frame_view *meta);

// ---- server_http.c
int cg_server_other_protocol(struct cg_receiver *receiver, const uint8_t *bytes, uint32_t length);

#endif
