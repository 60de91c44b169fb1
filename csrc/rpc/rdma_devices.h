// SPDX-License-Identifier: BSD-3-Clause
//
// The functions of librdmacm and libibverbs, and the devices that a cg_rdma has used.
#ifndef CG_RPC_RDMA_DEVICES_H
#define CG_RPC_RDMA_DEVICES_H

#include <rdma/rdma_cma.h>

#include "rpc/rdma_internal.h"

// The functions for posting and polling are inline, and need no symbol.
// clang-format off
#define CG_VERBS_FUNCTIONS(X) \
    X(rdma_create_event_channel) X(rdma_destroy_event_channel) X(rdma_get_cm_event) \
    X(rdma_ack_cm_event) X(rdma_create_id) X(rdma_destroy_id) X(rdma_set_option) \
    X(rdma_bind_addr) X(rdma_listen) X(rdma_resolve_addr) X(rdma_resolve_route) X(rdma_connect) \
    X(rdma_accept) X(rdma_reject) X(rdma_disconnect) X(rdma_create_qp) X(rdma_destroy_qp) \
    X(ibv_reg_mr) X(ibv_dereg_mr) X(ibv_create_comp_channel) X(ibv_destroy_comp_channel) \
    X(ibv_create_cq) X(ibv_destroy_cq) X(ibv_get_cq_event) X(ibv_ack_cq_events)
// clang-format on

#undef ibv_reg_mr // a macro that chooses between two symbols

extern struct cg_verbs {
#define CG_VERBS_MEMBER(name) __typeof__(name) *name;
    CG_VERBS_FUNCTIONS(CG_VERBS_MEMBER)
} cg_verbs;

// Fills cg_verbs. Any thread.
enum cg_rdma_reason cg_verbs_load(void);

// Call it before anything is created on the device of `id`, which must be bound to one.
enum cg_rdma_reason cg_rdma_device_use(struct cg_rdma *rdma, struct rdma_cm_id *id);

// The kernel is removing the device of `id`.
void cg_rdma_device_removed(struct cg_rdma *rdma, const struct rdma_cm_id *id);

#endif
