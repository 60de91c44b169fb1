// SPDX-License-Identifier: BSD-3-Clause
//
// A quiet second volume, beside which the client's mutations wait for fair admission. It trims a
// chunk that does not exist, which passes through the log and leaves nothing to compare.
#include "chunkserver/ops/state.h"
#include "triomodel.h"

static void answered(void *user, const struct cg_mutation_result *result) {
    (void)result;
    struct trio_node *node = user;
    node->neighbour_life = 0;
}

// The client's few mutations would seldom wait. So its volume appears busy, through a large write
// that ends immediately, and the window stays at its smallest.
static void tighten(struct trio_node *node) {
    struct cg_fair *fair = &node->store->ops->fair;
    uint64_t now_ns = cg_reactor_now(node->reactor);
    uint64_t delayed = fair->delayed;
    struct cg_fair_ticket ticket = {0};
    cg_fair_enter(fair, &ticket, TRIO_VOLUME, TRIO_CHUNK_SIZE, now_ns);
    cg_fair_leave(fair, &ticket, now_ns);
    fair->delayed = delayed;
    fair->open_rate = 1;
    fair->open_rate_until_ns = UINT64_MAX;
    fair->window = 1;
}

void trio_neighbour_step(struct trio_node *node) {
    if (!node->trio->neighbour) {
        return;
    }
    for (uint32_t i = 0; i < TRIO_COPYSETS && node->neighbour_life != node->life; i++) {
        struct cg_copyset *copyset = trio_copyset(node, i);
        if (cg_copyset_leads(copyset)) {
            node->neighbour_life = node->life;
            tighten(node);
            cg_store_mutate(node->store, &(struct cg_mutation){.kind = CG_MUTATE_TRIM,
                                                               .copyset = copyset,
                                                               .chunk_id = TRIO_CHUNKS + 1,
                                                               .file_id = TRIO_VOLUME + 1,
                                                               .sn = 1,
                                                               .size = CG_BLOCK_SIZE,
                                                               .done = answered,
                                                               .user = node});
        }
    }
}
