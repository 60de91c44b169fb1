// SPDX-License-Identifier: BSD-3-Clause
//
// What the parts of the peers share: addresses, connections and signs of life (peers.c), frames on
// their way out (send.c), the server's methods (receive.c).
#ifndef CG_CHUNKSERVER_PEERS_STATE_H
#define CG_CHUNKSERVER_PEERS_STATE_H

#include "base/clock.h"
#include "chunkserver/peers/peers.h"
#include "chunkserver/peers/raft_wire.h"

#define PEERS_SERVICE "copygate.RaftService"

// Frames that the socket has not taken yet; meanwhile messages gather in the open one.
#define PEERS_FRAMES_IN_FLIGHT 8U
// A frame that holds this much is closed; only a single message may be longer. A follower begins to
// write only when it has a whole frame.
#define PEERS_FRAME_GOAL (256U << 10)
// Full frames may exceed PEERS_FRAMES_IN_FLIGHT, until all together have this many bytes.
#define PEERS_BYTES_IN_FLIGHT (16U << 20)

struct peers_frame {
    struct cg_rpc_call call;
    struct peer *peer;
    struct peers_frame *next_free;
    uint8_t *bytes;
    uint32_t length;
    uint32_t capacity;
    uint32_t payload_length;
    uint32_t message_count;
    struct cg_log_entry **entries;
    struct iovec *iov; // as many as entries at most
    uint32_t entry_count;
    uint32_t entry_capacity;
    uint32_t iov_count;
};

enum peer_state {
    PEER_UNKNOWN, // nothing was heard of it yet
    PEER_UP,
    PEER_DOWN,
};

struct peer {
    struct cg_peers *peers;
    uint32_t id;
    char address[CG_ENDPOINT_TEXT_MAX];
    struct cg_endpoint endpoint;
    struct cg_channel *channel; // NULL: nothing was sent yet
    enum peer_state state;
    bool introduced;      // it has answered a ping: whether it knows speakers is known
    bool knows_speakers;  // frames to it may say who we are
    bool names_receivers; // its frames say for which start they are, and ours may
    bool told_misled;     // that it sends to another start of this one
    uint32_t incarnation; // the highest that is known; 0: none
    uint64_t heard_ns;    // when anything came from it
    uint64_t retry_ns;    // nothing is sent before
    uint64_t backoff_ns;
    unsigned silent_pings; // in a row, while something was heard
    uint64_t received;     // bytes that had come by the channel when the last ping was sent
    bool pinging;
    bool full;   // as it said last
    bool yields; // likewise
    struct cg_rpc_call ping;
    struct peers_frame *open; // of this iteration; NULL: none
    unsigned frames_in_flight;
    uint64_t bytes_in_flight;
    struct cg_list node; // of peers->sending, while a frame is open
};

struct cg_peers {
    struct cg_reactor *reactor;
    struct cg_buffer_pool *pool;
    struct cg_peers_events events;
    struct cg_identity *identity; // NULL: connections are plain
    struct cg_rdma *rdma;         // NULL: off
    uint32_t chunkserver;         // this one's id; 0: cg_peers_identify was not called
    struct cg_raft_speaker self;
    bool superseded; // told
    bool yields;
    struct peer **peer;
    uint32_t count;
    uint32_t capacity;
    struct cg_timer tick;
    bool destroyed;
    struct cg_list sending;
    struct cg_deferred flush;
    struct peers_frame *free_frames;
    unsigned free_count;
    struct cg_peers_stats stats;
    _Atomic uint64_t checksum_errors;                   // also counted by the channels
    uint64_t log_ns;                                    // when something bad was last told
    uint64_t log_suppressed;                            // not told since
    uint32_t outdated_sender;                           // of the last frame that was not heeded
    struct cg_log_entry *received[CG_RAFT_ENTRIES_MAX]; // of the message being delivered
    uint32_t crcs[CG_WAL_PAYLOAD_BLOCKS_MAX];
};

// ---- peers.c
struct peer *peers_find(const struct cg_peers *peers, uint32_t chunkserver);
// Makes sure that there is a channel. False: out of memory.
bool peers_open_channel(struct peer *peer);
// The connection is lost, or there is none: `error` is a positive errno.
void peers_lost(struct peer *peer, int error);
// Asks for a sign of life, unless that is under way or useless.
void peers_ping(struct peer *peer);
// Something has come from the chunkserver.
void peers_heard(struct cg_peers *peers, uint32_t chunkserver);

// ---- identity.c
// What a ping and its answer say: who speaks, whether its disk is full, and to whom it answers
// whether that one is outdated.
#define PEERS_HELLO_SIZE 16U
// Returns the length: 0 if there is nothing to say.
uint32_t peers_hello(const struct cg_peers *peers, bool outdated, uint8_t out[PEERS_HELLO_SIZE]);
// The ping of somebody: true if it is outdated.
bool peers_greeted(struct cg_peers *peers, const uint8_t *hello, uint32_t length);
// The answer of `peer`. False: another cluster's chunkserver is at its address.
bool peers_introduced(struct peer *peer, const uint8_t *hello, uint32_t length);
// Whether a frame may leave for it: it is known how to say who we are.
bool peers_may_send(const struct peer *peer);
// A start of `peer` is known: what was to be sent to the one before is dropped.
void peers_succeeded(struct peer *peer, uint32_t incarnation);
// Whether a frame of the chunkserver that is for the start `receiver` is for this one.
bool peers_is_meant(struct cg_peers *peers, uint32_t chunkserver, uint32_t receiver);

// ---- send.c
void peers_flush(struct cg_deferred *deferred);
void peers_drop_open(struct peer *peer);
void peers_free_frames(struct cg_peers *peers);

#endif
