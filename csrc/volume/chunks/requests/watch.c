// SPDX-License-Identifier: BSD-3-Clause
//
// Detects a chunkserver that leaves its requests unanswered.
#include "volume/chunks/requests/requests.h"
#include "volume/loop/client.h"

#define WATCH_NS (100 * CG_NS_PER_MS) // how often outstanding requests are looked at

static void on_watch(struct cg_timer *timer);

void vol_server_sent(struct vol_server *server, struct vol_request *request) {
    request->sent_ns = cg_reactor_now(server->client->reactor);
    cg_list_push_back(&server->outstanding, &request->node);
    if (!cg_timer_armed(&server->watch)) {
        server->watch.fire = on_watch;
        // Without memory for it the time-outs of the calls remain.
        (void)cg_timer_arm(server->client->reactor, &server->watch, request->sent_ns + WATCH_NS);
    }
}

static void on_watch(struct cg_timer *timer) {
    struct vol_server *server = CG_CONTAINER_OF(timer, struct vol_server, watch);
    if (cg_list_empty(&server->outstanding)) {
        return;
    }
    uint64_t now = cg_reactor_now(server->client->reactor);
    (void)cg_timer_arm(server->client->reactor, timer, now + WATCH_NS);
    CG_LIST_FOREACH (node, &server->outstanding) {
        const struct vol_request *request = CG_CONTAINER_OF(node, struct vol_request, node);
        if (now - request->sent_ns < VOL_DOUBT_NS) {
            return;
        }
        uint64_t doubt_ns = vol_doubt_ns(request->volume);
        if (now - request->sent_ns < doubt_ns) {
            continue;
        }
        // Also the reply to a call that has ended is a sign of life.
        if (!server->away && now - cg_channel_heard_ns(server->channel) >= doubt_ns) {
            vol_server_lost(server);
            server->ask_at_ns = now; // it may only be slow: it is asked at once, with the others
        }
        vol_copyset_doubt(request->copyset);
    }
}
