// SPDX-License-Identifier: BSD-3-Clause
//
// One reliable queue pair on librdmacm and libibverbs. It only sends and receives, and its memory
// is registered without remote access.
#ifndef CG_RPC_RDMA_VERBS_H
#define CG_RPC_RDMA_VERBS_H

#include "rpc/rdma_internal.h"

#define CG_RDMA_COMPLETIONS_MAX (2 * CG_RDMA_DEPTH)

struct cg_queue_pair;

// These come from the reactor. Each may close and free the pair.
struct cg_queue_pair_events {
    void (*established)(struct cg_queue_pair *pair); // only at the end that connects
    void (*completed)(struct cg_queue_pair *pair);   // call cg_queue_pair_poll
    void (*failed)(struct cg_queue_pair *pair, enum cg_rdma_reason reason);
};

struct cg_queue_pair {
    // The owner sets these, and zeroes the rest.
    struct cg_rdma *rdma;
    const struct cg_queue_pair_events *events;
    uint8_t *memory; // CG_RDMA_PINNED_BYTES
    uint8_t token[CG_RDMA_TOKEN_SIZE];

    struct rdma_cm_id *id; // the listener, until a connection request replaces it
    struct ibv_mr *region;
    struct ibv_comp_channel *notices;
    struct ibv_cq *completions;
    struct cg_watch watch;
};

struct cg_rdma_completion {
    bool failed;
    bool received; // else sent
    uint32_t slot;
    uint32_t length;    // of a received message
    uint32_t immediate; // likewise
};

// Each begins the connection, and posts a receive for each of the first CG_RDMA_DEPTH slots before
// the peer can send. Close the pair also if they fail.
enum cg_rdma_reason cg_queue_pair_connect(struct cg_queue_pair *pair,
                                          const struct cg_endpoint *server);
enum cg_rdma_reason cg_queue_pair_listen(struct cg_queue_pair *pair, struct cg_endpoint *local);

// Afterwards the device no longer uses the memory. Harmless if repeated.
void cg_queue_pair_close(struct cg_queue_pair *pair);

enum cg_rdma_reason cg_queue_pair_receive(struct cg_queue_pair *pair, uint32_t slot);
// With `length` 0, `slot` only identifies the completion.
enum cg_rdma_reason cg_queue_pair_send(struct cg_queue_pair *pair, uint32_t slot, uint32_t length,
                                       uint32_t immediate);

// Takes all completions, and returns their number. `completed` reports later ones.
unsigned cg_queue_pair_poll(struct cg_queue_pair *pair,
                            struct cg_rdma_completion out[CG_RDMA_COMPLETIONS_MAX]);

#endif
