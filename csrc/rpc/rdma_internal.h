// SPDX-License-Identifier: BSD-3-Clause
//
// The parts of RDMA, from the top: the move of a channel (channel_rdma.c) and the server's offer
// (server_rdma.c); slots, credits and keepalives (rdma_stream.c); queue pairs (rdma_verbs.c); the
// libraries and devices (rdma_devices.c). docs/internals/wire.md specifies the protocol.
//
// A function that returns an enum cg_rdma_reason returns 0 for success.
#ifndef CG_RPC_RDMA_INTERNAL_H
#define CG_RPC_RDMA_INTERNAL_H

#include "rpc/endpoint.h"
#include "rpc/rdma.h"
#include "rpc/stream.h"

#define CG_RDMA_SERVICE    "copygate.RdmaService"
#define CG_RDMA_VERSION    1U
#define CG_RDMA_TOKEN_SIZE 16U

#define CG_RDMA_SLOT_BYTES    (16U << 10)
#define CG_RDMA_DATA_SLOTS    32U // in each direction
#define CG_RDMA_CONTROL_SLOTS 4U  // for two credit messages, a ping and a pong
#define CG_RDMA_DEPTH         (CG_RDMA_DATA_SLOTS + CG_RDMA_CONTROL_SLOTS)
// The slots for receiving, and then those for sending. Control messages are sent without one.
#define CG_RDMA_PINNED_BYTES ((CG_RDMA_DEPTH + CG_RDMA_DATA_SLOTS) * CG_RDMA_SLOT_BYTES)

// The request of the method Offer: all that the two ends must agree on.
#define CG_RDMA_FORMAT_SIZE 12U
void cg_rdma_format(uint8_t out[CG_RDMA_FORMAT_SIZE]);

// Its reply: a reason (4 bytes), and if that is 0, a port (4 bytes) and a token.
#define CG_RDMA_OFFER_SIZE (8U + CG_RDMA_TOKEN_SIZE)

struct rdma_event_channel;

struct cg_rdma {
    struct cg_reactor *reactor;
    struct cg_rdma_counts *counts;
    struct cg_list streams;
    unsigned stream_count;
    unsigned logged_refusal;

    struct rdma_event_channel *events; // of the connection manager; NULL before the first use
    struct cg_watch watch;
    struct cg_list devices;
    struct cg_timer release_timer;
};

// `reason` may include CG_RDMA_PEER.
void cg_rdma_describe(unsigned reason, char *out, size_t size);

// ---- rdma_stream.c

// The stream is writable once a full slot has passed in both directions. If that fails or takes
// 5 s, it reports EPOLLHUP.
enum cg_rdma_reason cg_rdma_connect(struct cg_rdma *rdma, const struct cg_endpoint *server,
                                    const uint8_t token[CG_RDMA_TOKEN_SIZE], struct cg_stream *out);

// The other end: accepts one connection with `token` at `local`, whose port it chooses.
enum cg_rdma_reason cg_rdma_accept(struct cg_rdma *rdma, struct cg_endpoint *local,
                                   const uint8_t token[CG_RDMA_TOKEN_SIZE], struct cg_stream *out);

// Why an RDMA stream has failed, or 0.
enum cg_rdma_reason cg_rdma_failure(const struct cg_stream *stream);

// Ends the closed streams that are still sending.
void cg_rdma_streams_stop(struct cg_rdma *rdma);

// ---- rdma_devices.c

void cg_rdma_devices_init(struct cg_rdma *rdma);
// All queue pairs must be closed.
void cg_rdma_devices_stop(struct cg_rdma *rdma);

#endif
