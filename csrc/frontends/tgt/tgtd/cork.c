// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/tgtd/cork.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "frontends/tgt/tgtd/tgt_abi.h"

// The initiator works on these while tgtd prepares the next ones.
#define REPLIES_MAX 8U
// A reply waits for at most this many rounds, also while the data of a long write arrives.
#define ROUNDS_MAX 32U

// One event serves all sockets. tgtd would crash if a session's own event were freed by the handler
// before it, and a completed command can close a connection.
static struct tgt_scheduled next_round;
static struct cg_list waiting = {&waiting, &waiting};

static void apply(struct bs_cork *cork, bool on) {
    const int value = on;
    (void)syscall(SYS_setsockopt, cork->fd, IPPROTO_TCP, TCP_CORK, &value, sizeof(value));
    cg_list_remove(&cork->node);
    cork->corked = on;
    cork->replies = 0;
    cork->rounds = 0;
}

static void on_round(struct tgt_scheduled *scheduled) {
    CG_LIST_FOREACH_SAFE (node, following, &waiting) {
        struct bs_cork *cork = CG_CONTAINER_OF(node, struct bs_cork, node);
        if (!cork->active || ++cork->rounds > ROUNDS_MAX) {
            apply(cork, false);
        } else {
            cork->active = false;
            tgt_add_sched_event(scheduled);
        }
    }
}

void bs_cork_init(struct bs_cork *cork, int fd) {
    *cork = (struct bs_cork){.fd = fd};
    cg_list_init(&cork->node);
    if (next_round.run == NULL) {
        tgt_init_sched_event(&next_round, on_round, NULL);
    }
}

void bs_cork_destroy(struct bs_cork *cork) {
    cg_list_remove(&cork->node);
}

void bs_cork_heard(struct bs_cork *cork) {
    cork->active = true;
}

void bs_cork_set(struct bs_cork *cork, bool on) {
    cork->active = true;
    if (on) {
        if (!cork->corked) {
            apply(cork, true);
        }
    } else if (++cork->replies >= REPLIES_MAX) {
        apply(cork, false);
    } else if (!cg_list_linked(&cork->node)) {
        cg_list_push_back(&waiting, &cork->node);
        tgt_add_sched_event(&next_round);
    }
}
