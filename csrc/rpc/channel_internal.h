// SPDX-License-Identifier: BSD-3-Clause
//
// What the parts of the channel share: calls and their life (channel.c), the encoding of requests
// (channel_encode.c), the connection (channel_connection.c) and its handshake (channel_tls.c),
// its move to RDMA (channel_rdma.c), replies (channel_reply.c), checksums (channel_checksum.c).
#ifndef CG_RPC_CHANNEL_INTERNAL_H
#define CG_RPC_CHANNEL_INTERNAL_H

#include "rpc/channel.h"
#include "rpc/checksum.h"
#include "rpc/host_name.h"
#include "rpc/receiver.h"
#include "rpc/sender.h"

// cg_rpc_call.state
enum {
    CALL_IDLE = 0,
    CALL_QUEUED,  // in sender.queue or `held`; item.sent bytes are with the socket
    CALL_WAITING, // sent; in `waiting` in the order of sending
    CALL_ENDING,  // in `ending` with its status; `done` is due
};

enum channel_state {
    CHANNEL_IDLE = 0,
    CHANNEL_CONNECTING,
    CHANNEL_HANDSHAKE,
    CHANNEL_CONNECTED,
};

// A correlation id is a slot's generation << SLOT_BITS | slot.
#define SLOT_BITS 16U

struct call_slot {
    struct cg_rpc_call *call; // NULL: free
    uint64_t generation;
    uint32_t next_free; // index + 1
};

// The length of the last reply message of a method, to guess the next one's head.
#define SHAPES 16U
struct reply_shape {
    const struct cg_rpc_method *method;
    uint32_t message_length;
};

// The attachments of a call with `copies`.
struct cg_rpc_copy {
    struct iovec send;
    struct iovec receive;
    uint8_t bytes[];
};

struct cg_channel {
    struct cg_reactor *reactor;
    struct cg_endpoint peer;
    struct cg_endpoint beside;      // length 0: none
    struct cg_host_name *host_name; // NULL: `peer` never changes
    bool peer_failed;               // the last attempt to connect to `peer` has not succeeded
    uint64_t connect_timeout_ns;
    uint64_t connect_deadline_ns;

    struct cg_server *server;     // without a socket; NULL: there is one
    struct cg_connection *direct; // the server's half; NULL: not connected

    struct cg_identity *identity; // NULL: plain. The session is in sender.tls.
    uint32_t server_roles;
    bool wants_tls;    // for the connection that is being made
    int logged_status; // of the last refusal, which is logged once
    void (*connected)(void *context);
    void *connected_context;
    uint64_t generation;
    uint64_t heard_ns;  // the last reply
    uint64_t silent_ns; // since when this connection owes a reply and has sent none; 0: unknown

    struct cg_upgrade *upgrade; // NULL: no RDMA
    struct cg_list *held;       // takes the items of new calls while it moves; else NULL

    bool checksums;                    // the connection is established, and needs them
    _Atomic uint64_t *checksum_errors; // may be NULL
    uint64_t checksum_log_ns;          // no error is logged before

    enum channel_state state;
    bool hung_up; // the peer has closed its side: read to the end
    bool destroyed;
    unsigned busy; // callers on the stack that still need the memory
    struct cg_stream stream;
    struct cg_timer connect_timer;
    struct cg_deferred flush;
    struct cg_deferred read_more; // TLS may have buffered what no event reports

    struct cg_sender sender;
    struct cg_receiver receiver;
    struct cg_list waiting;
    struct cg_list ending;
    unsigned inflight;
    unsigned receiving; // calls under way that expect an attachment

    struct call_slot *slots;
    uint32_t slot_count;
    uint32_t slot_free;

    struct reply_shape shapes[SHAPES];
};

extern const struct cg_receiver_ops cg_channel_receiver_ops;

// Encodes the head and sets up the item. 0, -EINVAL, -EMSGSIZE or -ENOMEM.
int cg_channel_encode(struct cg_rpc_call *call);

// The call with this id, or NULL.
struct cg_rpc_call *cg_channel_find(struct cg_channel *channel, int64_t correlation_id);

// Takes the call out of the channel and calls `done`.
void cg_channel_finish(struct cg_channel *channel, struct cg_rpc_call *call, int status);

// Moves the call to `ending`; cg_channel_run_ending calls `done`.
void cg_channel_end_later(struct cg_channel *channel, struct cg_rpc_call *call, int status);
void cg_channel_run_ending(struct cg_channel *channel);

// Begins to connect. Failure ends the queued calls.
void cg_channel_connect(struct cg_channel *channel);

// Closes the connection and moves the calls of which something was sent to `ending`, with `status`;
// a flush is deferred that ends them. The others stay queued for the next connection.
void cg_channel_break(struct cg_channel *channel, int status);

// The connection is ready for requests.
void cg_channel_established(struct cg_channel *channel);

// Closes the connection, on which no call may wait, and goes on with `stream` and `tls`.
void cg_channel_replace_stream(struct cg_channel *channel, const struct cg_stream *stream,
                               struct cg_tls *tls);

// Abandons the handshake, and connects to the same address without TLS.
void cg_channel_connect_plain(struct cg_channel *channel);

// The function of channel->read_more.
void cg_channel_read_more(struct cg_deferred *deferred);

// ---- channel_checksum.c
// The connection is new: gives each queued request checksums if it `needs` them, else none.
void cg_channel_set_checksums(struct cg_channel *channel, bool needs);
void cg_channel_add_checksums(struct cg_rpc_call *call);
void cg_channel_count_damage(struct cg_channel *channel, const char *what);
// Makes call->copy, and sends the encoded request's attachment from there. 0 or -ENOMEM.
int cg_channel_make_copy(struct cg_rpc_call *call);
// The reply's attachment has arrived. Checks it, and returns 0 or -EBADMSG.
int cg_channel_take_attachment(struct cg_rpc_call *call, const struct cg_receiver_frame *frame);

// ---- channel_tls.c
void cg_channel_continue_handshake(struct cg_channel *channel);
void cg_channel_handshake_expired(struct cg_channel *channel);
// As cg_channel_break after an error, but reports a refused certificate as such.
void cg_channel_lost(struct cg_channel *channel, int status);

// ---- channel_rdma.c
// NULL without memory. Free it with free(), after the channel's last call has ended.
struct cg_upgrade *cg_upgrade_create(struct cg_channel *channel, struct cg_rdma *rdma);
// The channel has a new TCP or RDMA connection.
void cg_upgrade_connected(struct cg_upgrade *upgrade);
// It has closed its connection, or given up an attempt. Returns held calls to the queue.
void cg_upgrade_disconnected(struct cg_upgrade *upgrade);

// ---- direct.c: the connection to channel->server. 0 or -ENOMEM.
int cg_direct_connect(struct cg_channel *channel);
void cg_direct_disconnect(struct cg_channel *channel);

// Sends what is queued.
void cg_channel_flush(struct cg_channel *channel);

// Brackets around code that runs callbacks: keep frees the channel if it was destroyed meanwhile,
// and tells so by returning false.
static inline void cg_channel_enter(struct cg_channel *channel) {
    channel->busy++;
}
bool cg_channel_leave(struct cg_channel *channel);

#endif
