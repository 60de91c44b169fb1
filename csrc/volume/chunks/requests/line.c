// SPDX-License-Identifier: BSD-3-Clause
//
// The line of a copyset: changes that our chunkserver had no room for, and those that came after
// them. First come, first served: what was refused tries again one at a time, the oldest first, and
// as soon as something is done two more go, so that the server is soon given all it can take. If
// each waited for itself, those who came later would take the room that becomes free, and the
// unlucky one would run out of time.
#include "volume/chunks/requests/requests.h"

#define PAUSE_FIRST_NS  (25 * CG_NS_PER_MS) // from one try to the next, doubling
#define PAUSE_DOUBLINGS 3U                  // 200 ms

static struct vol_request *request_at(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct vol_request, node);
}

static void call(struct vol_copyset *copyset, unsigned count) {
    while (count-- > 0 && !cg_list_empty(&copyset->line)) {
        struct vol_request *request = request_at(copyset->line.next);
        vol_request_end_wait(request);
        request->called = true;
        vol_request_send(request);
    }
}

static void on_timer(struct cg_timer *timer);

static void try_later(struct vol_copyset *copyset) {
    struct cg_volume *volume = copyset->volume;
    uint64_t pause = vol_scatter(volume, PAUSE_FIRST_NS << copyset->line_pauses);
    uint64_t at = cg_reactor_now(volume->reactor) + pause;
    copyset->line_timer.fire = on_timer;
    if (cg_timer_arm(volume->reactor, &copyset->line_timer, at) != 0) {
        call(copyset, 1); // there is no memory to wait: its answer lets the others go on
    }
}

static void on_timer(struct cg_timer *timer) {
    struct vol_copyset *copyset = CG_CONTAINER_OF(timer, struct vol_copyset, line_timer);
    if (cg_list_empty(&copyset->line)) {
        copyset->line_pauses = 0;
        return;
    }
    copyset->line_pauses += copyset->line_pauses < PAUSE_DOUBLINGS;
    call(copyset, 1);
    if (!cg_list_empty(&copyset->line) && !cg_timer_armed(timer)) {
        try_later(copyset);
    }
}

bool vol_line_refused(struct vol_request *request) {
    struct vol_copyset *copyset = request->copyset;
    if (!vol_line_applies(request)) {
        return false;
    }
    vol_line_stand(request);
    if (!cg_list_empty(&copyset->line) && !cg_timer_armed(&copyset->line_timer)) {
        try_later(copyset);
    }
    return true;
}

void vol_line_advance(struct vol_copyset *copyset) {
    copyset->line_pauses = 0;
    call(copyset, 2);
}
