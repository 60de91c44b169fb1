// SPDX-License-Identifier: BSD-3-Clause
//
// What the parts of the server share: its life and its bounds (server.c), connections
// (connection.c), what comes by them (receive.c), requests and their replies (request.c). The
// reactor's thread.
#ifndef CG_FRONTENDS_NBD_SERVER_INTERNAL_H
#define CG_FRONTENDS_NBD_SERVER_INTERNAL_H

#include "base/buffer.h"
#include "base/reactor.h"
#include "frontends/access.h"
#include "frontends/nbd/clients.h"
#include "frontends/nbd/coalesce.h"
#include "frontends/nbd/handshake.h"
#include "frontends/nbd/server.h"
#include "frontends/nbd/volumes.h"
#include "rpc/sender.h"

#define NBD_STAGE_SIZE (128U << 10)
#define NBD_MEMORY_MAX ((size_t)128 << 20) // bytes of all requests' data
#define NBD_PARKED_MAX ((size_t)64 << 20)  // in addition, for requests that wait for a limit

struct nbd_request {
    struct nbd_io io;
    struct nbd_connection *connection;
    struct nbd_request_head head;
    uint32_t error;            // enum nbd_error that it is answered with, known before it begins
    struct cg_buffer *buffer;  // of the data that comes or goes
    struct cg_buffered memory; // io.io.iov
    struct cg_list node;       // the connection's `delayed` or `admitted`
    uint32_t parked_bytes;     // its part of NBD_PARKED_MAX; 0: it is not parked
    bool delayed;              // `io` is in the limiter's queue
    // BLOCK_STATUS: `reply` is the head of the first chunk, and `buffer` begins with the rest.
    unsigned contexts_done;
    uint32_t head_length;   // of `reply`
    uint32_t status_length; // of the rest so far
    struct iovec reply_iov;
    struct cg_send_item item;
    uint8_t reply[NBD_REPLY_HEAD_MAX];
};

// A selected dirty bitmap.
struct nbd_bitmap {
    struct nbd_connection *connection;
    struct nbd_visit visit; // of the snapshot that the export is compared with
};

struct nbd_bitmaps {
    struct nbd_bitmap *all; // the granted ones come first, in the order of their context ids
    unsigned count;
    unsigned opening; // visits that the handshake waits for
};

struct nbd_connection {
    struct nbd_server *server;
    struct cg_list node;     // the server's strangers or clients
    struct cg_list starving; // the server's, while it waits for memory
    int fd;                  // that of `stream`; -1: closed
    struct cg_stream stream;
    struct nbd_coalescer coalescer;
    struct cg_deferred work; // send, go on reading, close
    uint64_t progress_ns;    // when bytes last came or went

    struct nbd_handshake *handshake; // NULL: it is over
    uint64_t first_option_due_ns;    // 0: the client has sent one, or a predecessor accepted it
    struct nbd_terms terms;
    struct nbd_visit visit;
    struct nbd_bitmaps bitmaps;

    struct nbd_client *client; // NULL: it is not recorded
    bool awaits_record;        // `asked` lasts until the record is saved
    bool inherits_client;      // for nbd_client_inherit: a predecessor may have recorded it,
    bool inherits_unverified;  // and had yet to check it

    uint8_t *rest; // received and not understood yet
    size_t rest_length;
    size_t rest_capacity;
    struct nbd_request *incoming; // its payload is being received
    uint32_t received;            // bytes of that
    struct nbd_request *next;     // of the head that `rest` begins with; it has no memory yet
    struct cg_list delayed;       // parked requests that wait for the limiter
    struct cg_list admitted;      // parked requests that may start
    unsigned waiting;             // the requests in these two lists; `inflight` includes them

    struct cg_sender sender;
    struct cg_send_item words; // of the handshake, or a predecessor's
    uint8_t *debt;             // those of a predecessor
    unsigned inflight;         // requests that were begun and not answered
    size_t held;               // bytes of buffers, except those of parked requests
    unsigned busy;             // callers on the stack that still need the memory
    int error;                 // close at the next opportunity
    bool read_more;            // there may be unread bytes that no event will report
    bool paused;               // what has come waits for memory, a limit or requests in flight
    bool hung_up;              // the peer has closed its side: read to the end
    bool gone;                 // and it cannot receive replies any more
    bool finished;             // nothing more is read: close when all is answered
    bool asked;                // for an export, and not answered yet
};

struct nbd_listener {
    struct nbd_server *server;
    int fd;
    struct cg_watch watch;
    struct cg_timer retry; // after running out of descriptors
};

struct nbd_server {
    struct nbd_server_options options;
    struct cg_reactor *reactor;
    struct cg_client *client;
    struct nbd_volumes volumes;
    struct nbd_clients record;
    struct nbd_access access;
    struct cg_buffer_pool *pool;
    struct cg_buffer_pool *home_pool; // of the chunkserver on this reactor, or NULL
    size_t home_held;                 // bytes of its buffers
    struct cg_buffer_pool *parked_pool;
    size_t parked_bytes;
    unsigned parked_requests;
    struct nbd_listener listeners[NBD_LISTENERS_MAX];
    unsigned listener_count;
    struct cg_list strangers; // connections in their handshake, by when they came
    struct cg_list clients;
    struct cg_list starving;
    unsigned connections;
    unsigned inflight_max;     // requests of a connection
    unsigned requests;         // that exist
    struct nbd_request *spare; // freed ones, linked by `connection`
    unsigned spare_count;
    struct cg_timer sweep;
    struct cg_timer stop_timer;
    bool passing; // everything is being passed on: nothing more is read
    bool passed;  // what is not sent yet is the successor's to send
    struct cg_timer pass_timer;
    uint64_t pass_began_ns;
    uint64_t drain_limit_ns; // an upgrade is declined if requests are in flight for longer
    void (*pass_done)(void *user, int result, struct nbd_legacy *legacy);
    void *pass_user;
    bool stopping;
    void (*stopped)(void *user);
    void *stopped_user;
    struct cg_task stop_task;
    uint64_t logged_ns; // the last complaint about a client
    uint8_t stage[NBD_STAGE_SIZE];
};

// ---- server.c

// The connection is gone.
void nbd_server_left(struct nbd_server *server);
// A save of the record of clients has ended.
void nbd_server_recorded(struct nbd_server *server);
// The connection waits for memory.
void nbd_server_starve(struct nbd_connection *connection);
// Memory was given back.
void nbd_server_feed(struct nbd_server *server);
// A line about a client that does not do as it should, at most one a second.
void nbd_server_complain(struct nbd_server *server, const char *what);
// Closes the stranger that came first, or nobody: false.
bool nbd_server_make_room(struct nbd_server *server);

// ---- connection.c

// A predecessor's, by a descriptor of its own; in transmission. 0 or -errno.
int nbd_connection_inherit(struct nbd_server *server, int fd, struct nbd_connection **out);
// Replies that the client has not taken yet. False: memory is short.
bool nbd_connection_owe(struct nbd_connection *connection, const uint8_t *words, uint32_t length);

// Takes over `fd`, also when it fails.
int nbd_connection_create(struct nbd_server *server, int fd);
// Its requests under way end later, unanswered. Those that wait for a limit are dropped.
void nbd_connection_close(struct nbd_connection *connection);
// Nothing more is read; it is closed when what was asked is answered.
void nbd_connection_finish(struct nbd_connection *connection);
void nbd_connection_work_later(struct nbd_connection *connection);
// Frees it when it is closed and nobody needs it any more.
void nbd_connection_put(struct nbd_connection *connection);

// ---- receive.c

// Reads what the socket has, and begins what was asked, as far as the bounds allow.
void nbd_connection_receive(struct nbd_connection *connection);
// What was received and not understood yet. False: memory is short.
bool nbd_connection_keep(struct nbd_connection *connection, const uint8_t *in, size_t length);
// The handshake is over: what comes now are requests.
void nbd_connection_begin(struct nbd_connection *connection);
// Continues a handshake that has `awaits_record`.
void nbd_connection_recorded(struct nbd_connection *connection);
// Sends what the handshake has to say.
void nbd_connection_speak(struct nbd_connection *connection);
// The volume that the handshake's export name refers to, or NULL.
const char *nbd_connection_export(const struct nbd_connection *connection);

// ---- bitmaps.c

// Answers the handshake's NBD_ASKS_BITMAPS, or sets `asked` and answers it later.
void nbd_bitmaps_negotiate(struct nbd_connection *connection);
// Allocates `count` bitmaps whose visits have not begun. False: out of memory.
bool nbd_bitmaps_create(struct nbd_connection *connection, unsigned count);
// Ends the visits and frees the bitmaps.
void nbd_bitmaps_release(struct nbd_connection *connection);

// ---- request.c

// Whether one more request of the connection may be begun.
bool nbd_request_allowed(const struct nbd_connection *connection);
// A request that can take its payload. NULL: the connection has to wait for memory or for a limit.
// It is then woken, and must call again with the same head.
struct nbd_request *nbd_request_create(struct nbd_connection *connection,
                                       const struct nbd_request_head *head);
// Gives the request the shared memory that it needs. False: its connection waits for memory.
bool nbd_request_allocate(struct nbd_request *request);
// Its payload is complete.
void nbd_request_begin(struct nbd_request *request);
// Submits a request that has its memory and does not wait for a limit.
void nbd_request_start(struct nbd_request *request);
void nbd_request_free(struct nbd_request *request);

// ---- waiting.c

// Queues a new request in the limiter. `delayed` is false afterwards if it was admitted at once.
void nbd_waiting_arrive(struct nbd_request *request);
// Parks a delayed request, with a buffer for its payload. False: the budget has no space for it.
bool nbd_waiting_park(struct nbd_request *request);
// Takes the request out of the limiter and the budget, if it is in them. Frees a parked payload.
void nbd_waiting_release(struct nbd_request *request);
// Keeps a parked request whose payload is complete, until nbd_waiting_start starts it.
void nbd_waiting_add(struct nbd_request *request);
// Starts the admitted requests in order, as far as memory allows.
void nbd_waiting_start(struct nbd_connection *connection);
// Whether a request of the connection waits because of a limit.
bool nbd_waiting_any(const struct nbd_connection *connection);
// Frees the requests that nbd_waiting_add has kept. They are neither executed nor answered.
void nbd_waiting_drop(struct nbd_connection *connection);

// ---- recording.c

// Records a connection whose visit is admitted, unless it cannot write. Harmless when repeated.
// False: it must wait for nbd_connection_recorded before it gets the export.
bool nbd_client_enter(struct nbd_connection *connection);

// The same for a connection of a live upgrade, which has not been interrupted.
void nbd_client_inherit(struct nbd_connection *connection);

// nbd_client_check, for a request of the connection.
bool nbd_client_admit(struct nbd_connection *connection, bool changes);

// The connection sends no more requests. Harmless when repeated.
void nbd_client_leave(struct nbd_connection *connection, enum nbd_departure how);

// Writes the record in the background, if it has changed or the last save has failed.
void nbd_clients_save(struct nbd_server *server);

#endif
