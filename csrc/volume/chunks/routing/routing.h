// SPDX-License-Identifier: BSD-3-Clause
// Routing: the connections to chunkservers, and the leader of each copyset.
//
//   ticket.c    presents the volume's ticket to chunkservers
//   server.c    tracks which servers respond
//   copyset.c   the servers of a copyset
//   leader.c    finds a copyset's leader
#ifndef CG_VOLUME_CHUNKS_ROUTING_ROUTING_H
#define CG_VOLUME_CHUNKS_ROUTING_ROUTING_H

#include "rpc/channel.h"
#include "rpc/endpoint.h"
#include "volume/io/io.h"

#define VOL_SERVERS_MAX 4096U
#define VOL_SOURCE_POOL UINT32_MAX // of lazy restores (gateway/mds/volumes/sources.py)

struct vol_server;

// ---- Tickets

// The access refusals that one request has received. Initially zero.
struct vol_refusal {
    uint64_t since_ns; // time of the first refusal; 0: none
    uint32_t issue;    // access.issue at the first refusal
};

// Call it before each request to `server`. Queues the ticket unless the connection has it.
void vol_access_present(struct cg_volume *volume, struct vol_server *server);

// The `connected` callback of a vol_server's channel.
void vol_access_connected(void *context);

// `server` has refused a request. Returns true, and logs the reason, if the request must fail with
// -EACCES. Otherwise asks for a new ticket, and the caller retries after a pause.
bool vol_access_refused(struct cg_volume *volume, const struct vol_server *server,
                        struct vol_refusal *refusal, const char *reason);

// Logs a final refusal, at most once a second.
void vol_access_log(struct cg_volume *volume, const struct vol_server *server, const char *reason);

// Cancels the ticket presentations in flight, and frees all of them.
void vol_access_stop(struct cg_volume *volume);

// ---- Chunkservers and copysets

struct vol_server {
    struct cg_list node;
    struct cg_client *client;
    struct cg_channel *channel;
    struct cg_list outstanding; // requests, in the order in which they were sent
    struct cg_timer watch;      // checks them for overdue replies
    uint64_t ask_at_ns;         // while away: earliest time of the next leader query
    uint64_t pause_ns;          // while away: pause between leader queries
    uint64_t slow_until_ns;     // until then, its replicas are not read directly
    bool away;                  // unreachable: its connection was lost, or it is silent
    char address[CG_MDS_ADDRESS_MAX];

    uint32_t index;               // among the client's servers
    bool source;                  // it serves a backup during a lazy restore
    struct cg_list presentations; // of tickets (ticket.c)
    uint64_t refusing_ns;         // since when it has refused the identity; 0: it does not
    char refusal[160];            // the reason
};

// After this time without a reply, the client checks whether a Copygate chunkserver still leads.
// The other replicas would have missed its heartbeats by then, and may have elected a new leader.
#define VOL_DOUBT_NS (400 * CG_NS_PER_MS)

// CurveBS may apply a write twice if it is moved to another leader, so it gets libcurve's timeout.
static inline uint64_t vol_doubt_ns(const struct cg_volume *volume) {
    return volume->native ? VOL_DOUBT_NS : CG_NS_PER_S;
}

// Returns the client's connection to a chunkserver, and creates it if necessary. `source` is true
// for the process that runs a lazy restore. Returns NULL if the address is invalid, the client has
// VOL_SERVERS_MAX servers, or memory is short.
struct vol_server *vol_server_get(struct cg_client *client, const char *address, bool source);
void vol_servers_free(struct cg_client *client);

// Records a reply from the server, which is then no longer away.
void vol_server_heard(struct vol_server *server);

// Marks the server as away, because it is silent or its connection has failed. The copysets that it
// led look for a new leader, and the server itself is queried with growing pauses until it replies.
// No request is sent or completed inside this call. Does nothing if the server is already away.
void vol_server_lost(struct vol_server *server);

// Records from a completed call whether the server refuses this identity. `any_volume` is true if
// the call needs no ticket, so that an error reply also counts as a refusal.
void vol_server_track_refusal(struct vol_server *server, const struct cg_rpc_call *call,
                              bool any_volume);

// Returns true if a call that completed with `status` warrants vol_server_lost.
bool vol_server_is_loss(int status);

// For cg_rpc_call.overdue: returns how much longer to wait for a call that was sent at `sent_ns`,
// at most until `limit_ns`. Closes the connection if it is stuck. Its calls then fail with
// -ECONNRESET, but not inside this call.
uint64_t vol_server_patience(struct vol_server *server, uint64_t sent_ns, uint64_t limit_ns);

// Returns true if a leader query may be sent to the server now. If the server is away, the caller
// must report the query's outcome with vol_server_heard or vol_server_unanswered.
bool vol_server_may_ask(struct vol_server *server);
void vol_server_unanswered(struct vol_server *server);

// Reports that another server names this one as a leader. If it is away, it is queried soon.
void vol_server_named(struct vol_server *server);

struct vol_peer {
    char internal[CG_MDS_ADDRESS_MAX]; // the address by which replicas name it
    struct vol_server *server;
};

struct vol_leader_query;

struct vol_copyset {
    struct cg_list node;    // hash chain
    struct cg_list waiting; // requests that wait for the leader
    struct cg_list line;    // the retry queue: refused changes, and later ones behind them
    struct cg_timer line_timer;
    unsigned line_pauses; // backoff exponent: consecutive retries without success
    struct cg_volume *volume;
    uint32_t pool;
    uint32_t id;
    struct vol_peer peers[CG_MDS_PEERS_MAX];
    unsigned peer_count;
    int leader;                      // index in `peers`, or -1
    const struct vol_server *denied; // the last presumed leader that failed, or NULL
    unsigned outstanding;            // requests in flight
    unsigned rounds;                 // leader queries without success, in rounds
    unsigned suspects;               // consecutive failures at the presumed leader
    bool given_up;                   // its data is lost for good, so all requests fail
    bool looking;
    bool doubting;                  // `looking`, while requests still go to the leader
    uint64_t doubted_ns;            // when `doubting` last began
    uint64_t peers_asked_ns;        // when the metadata server was last queried
    uint64_t behind_until_ns;       // until then, a replica on this machine is not read directly
    uint64_t preloaded_ns;          // when preload.c last got the peers; 0: never
    struct cg_timer timer;          // the next step of the leader search
    struct vol_leader_query *query; // while looking
    struct cg_mds_call peers_call;
    void (*peers_changed)(struct vol_copyset *copyset); // set by the first search
};

// Returns the copyset, and creates it without peers if necessary. NULL if memory is short.
struct vol_copyset *vol_copyset_get(struct cg_volume *volume, uint32_t pool, uint32_t id);
void vol_copysets_stop(struct cg_volume *volume);
void vol_copysets_free(struct cg_volume *volume);

// Sets the peers of copysets of `pool` from an MDS reply. Returns 0 or -ENOMEM.
int vol_copyset_take_peers(struct cg_volume *volume, uint32_t pool,
                           const struct cg_mds_server *servers, uint32_t count);

// Adds the chunkserver that a replica has named. It stays until the metadata server next lists the
// peers. Returns its index, or -1 if the name is no usable address or the list is full.
int vol_copyset_add_peer(struct vol_copyset *copyset, const char *name, size_t length);

// Requests the copyset's peers from the metadata server, unless a request is in flight or was sent
// within the last 100 ms.
void vol_copyset_fetch_peers(struct vol_copyset *copyset);

static inline struct vol_server *vol_copyset_leader(const struct vol_copyset *copyset) {
    return copyset->leader < 0 ? NULL : copyset->peers[copyset->leader].server;
}

// ---- Leaders

// Forgets the leader, and starts a search unless one is in progress. Once the leader is known,
// sending.search_ended is called, never inside this call.
// `suspect` is the presumed leader at which an attempt has failed, or NULL.
void vol_copyset_find_leader(struct vol_copyset *copyset, const struct vol_server *suspect);

// Reports an overdue reply. Queries the other peers for the leader, while requests still go to the
// current one.
void vol_copyset_doubt(struct vol_copyset *copyset);

// Forgets `server`, which is away, as the leader of the volume's copysets that have other peers.
void vol_leaders_forget(struct cg_volume *volume, const struct vol_server *server);

// Handles a redirect from `from`. `text` is the leader's address as clients or replicas name it:
// "ip:port", with or without ":index". If that is another peer and is not away, it becomes the
// leader and the result is true.
bool vol_copyset_take_hint(struct vol_copyset *copyset, const struct vol_server *from,
                           const uint8_t *text, uint32_t length);

// Stops the leader search. Requests on copyset->waiting stay there.
void vol_copyset_stop_looking(struct vol_copyset *copyset);

// Reports that `server` has sent a reply that only a leader sends. If the search has no leader yet,
// `server` becomes the leader.
void vol_copyset_confirm(struct vol_copyset *copyset, const struct vol_server *server);

#endif
