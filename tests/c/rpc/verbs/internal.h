// SPDX-License-Identifier: BSD-3-Clause
//
// What the simulated connection manager (connections.c) and queues (queues.c) share.
#ifndef TESTS_RPC_VERBS_INTERNAL_H
#define TESTS_RPC_VERBS_INTERNAL_H

#include <rdma/rdma_cma.h>
#include <stdio.h>
#include <stdlib.h>

#include "verbs.h"

#define REQUIRE(condition)                                                                         \
    ((condition)                                                                                   \
         ? (void)0                                                                                 \
         : (fprintf(stderr, "simulated verbs: %s: not %s\n", __func__, #condition), abort()))

// Counts a step. If it is to fail, sets errno and returns true.
bool step_fails(void);
bool chance(unsigned one_in);
bool is_cut(void);

void *object_create(size_t size);
void object_free(void *object);

// A descriptor to poll, which `bell` and other descriptors make readable.
int poller_create(int *bell);
void poller_add(int poller, int fd, uint32_t events, void *tag);
void bell_ring(int bell);
void bell_clear(int bell);

extern const struct ibv_context_ops queue_ops;
// The queue pair owns `fd`, a socket to its peer.
void queue_pair_attach(struct ibv_qp *pair, int fd);
// Completes all that has arrived.
void queue_pair_catch_up(struct ibv_qp *pair);

#endif
