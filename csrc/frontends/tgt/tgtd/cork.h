// SPDX-License-Identifier: GPL-2.0-only
//
// tgtd corks a socket before each write and uncorks it after each PDU, so every reply is a packet
// of its own. Here the socket stays corked as long as tgtd uses it in each round of its loop.
#ifndef CG_FRONTENDS_TGT_CORK_H
#define CG_FRONTENDS_TGT_CORK_H

#include <stdbool.h>

#include "base/list.h"

struct bs_cork {
    struct cg_list node; // linked while complete PDUs wait
    int fd;
    bool corked;
    unsigned replies; // PDUs since it was corked
    unsigned rounds;  // for which they have waited
    bool active;      // tgtd has used the socket in this round
};

void bs_cork_init(struct bs_cork *cork, int fd);
// Before the socket is closed.
void bs_cork_destroy(struct bs_cork *cork);

// tgtd has read from the socket, so more replies are likely to follow.
void bs_cork_heard(struct bs_cork *cork);

// In place of tgtd's setsockopt(TCP_CORK).
void bs_cork_set(struct bs_cork *cork, bool on);

#endif
