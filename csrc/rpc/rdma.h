// SPDX-License-Identifier: BSD-3-Clause
//
// RDMA for the channels and servers of one reactor (decision 85). A channel connects by TCP, asks
// the server for an RDMA connection, sets it up in the background and then moves to it. So a
// failed attempt delays and fails no call. librdmacm is loaded by the first attempt.
//
// Unless it says "any thread", a function belongs to the reactor's thread.
#ifndef CG_RPC_RDMA_H
#define CG_RPC_RDMA_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

#include "base/reactor.h"

#define CG_RDMA_VARIABLE        "COPYGATE_RDMA"
#define CG_RDMA_CONNECTIONS_MAX 512U // of one cg_rdma, in both directions together

// Why a connection uses TCP. The values are part of the wire protocol.
enum cg_rdma_reason {
    CG_RDMA_CONNECTING = 0,
    CG_RDMA_OFF,
    CG_RDMA_NO_LIBRARY,
    CG_RDMA_NO_DEVICE,
    CG_RDMA_MEMLOCK,
    CG_RDMA_LIMIT,
    CG_RDMA_FORKED,
    CG_RDMA_FAILED,
    CG_RDMA_PLAIN,
    CG_RDMA_UNREACHABLE,
    CG_RDMA_MTU,
    CG_RDMA_LOST,
    CG_RDMA_BUSY,
    CG_RDMA_REASONS,
    CG_RDMA_PEER = CG_RDMA_REASONS, // added to a reason that the server gave
};

// Several cg_rdma may count in the same one. Any thread may read it.
struct cg_rdma_counts {
    _Atomic uint32_t users;                          // cg_rdma that count here
    _Atomic uint32_t connections;                    // on RDMA, in both directions
    _Atomic uint32_t fallbacks[2 * CG_RDMA_REASONS]; // channels on TCP, by reason
    _Atomic uint64_t sent_bytes, received_bytes, pinned_bytes;
};

struct cg_rdma;

// Reads COPYGATE_RDMA. Returns 1 for on, 0 for off (the default), or -ENOPROTOOPT with a sentence
// in `error`. Any thread.
int cg_rdma_setting(char *error, size_t error_size);

// *out is NULL if RDMA is off. `counts` must outlive it. Returns 0, or -ENOPROTOOPT or -ENOMEM with
// a sentence in `error`.
int cg_rdma_create(struct cg_reactor *reactor, struct cg_rdma_counts *counts, struct cg_rdma **out,
                   char *error, size_t error_size);

// Call it after the channels and servers that use `rdma` are destroyed. Accepts NULL.
void cg_rdma_destroy(struct cg_rdma *rdma);

struct cg_rdma_report {
    uint32_t rdma; // connections
    uint32_t tcp;
    char reason[24]; // the most common one, such as "peer_no_device"; "" if `tcp` is 0
    char detail[128];
};

// Returns false, with an empty report, if RDMA is off. Any thread.
bool cg_rdma_report(const struct cg_rdma_counts *counts, struct cg_rdma_report *out);

// Writes the metrics, whose names begin with `prefix`. Writes nothing if RDMA is off. Any thread.
void cg_rdma_write_metrics(FILE *out, const char *prefix, const struct cg_rdma_counts *counts);

#endif
