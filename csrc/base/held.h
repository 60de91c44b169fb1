// SPDX-License-Identifier: BSD-3-Clause
//
// Identifies the content of some blocks in one replica. A client that has read them there sends
// this to the leader, which answers without data if its own blocks are the same (decision 118).
#ifndef CG_BASE_HELD_H
#define CG_BASE_HELD_H

#include <stdint.h>

struct cg_held {
    uint64_t index;  // the blocks have the changes of all log entries up to this one
    uint64_t leader; // the term and the leader that the replica follows; 0: nothing is held
    uint64_t digest; // of the blocks' checksums
};

#endif
