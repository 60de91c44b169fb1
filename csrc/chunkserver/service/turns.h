// SPDX-License-Identifier: BSD-3-Clause
//
// Whose turn it is when there is not room for all: changes that were refused come before new ones,
// which would otherwise take whatever room there is when a client with few requests is not looking.
// A place is kept for as long as its client comes back in time.
//
// Who was refused only for another's sake gets a place, too, but holds nobody back: if he did, each
// would make the next one wait for a client's pause, long after there is room again. Pure.
#ifndef CG_CHUNKSERVER_SERVICE_TURNS_H
#define CG_CHUNKSERVER_SERVICE_TURNS_H

#include <stdbool.h>
#include <stdint.h>

#define CG_TURNS_MAX       64U
#define CG_TURNS_OF_CLIENT 4U // places that one client may have
#define CG_TURNS_AT_ONCE   16U
#define CG_TURNS_KEPT_NS   UINT64_C(500000000) // clients come back within 220 ms
#define CG_TURNS_IN_VAIN   50U                 // tries: then others go first

struct cg_turns {
    struct {
        uint64_t client_id;
        uint64_t sequence;
        uint64_t until_ns;
        uint32_t tries;
        bool lacked_room;  // it was tried
    } place[CG_TURNS_MAX]; // the one that was refused first in front
    uint32_t count;
};

// Whether the request may be tried: nobody who found no room is coming back, or it is among the
// first. If not it has to be refused, and has a place.
bool cg_turns_may_try(struct cg_turns *turns, uint64_t client_id, uint64_t sequence,
                      uint64_t now_ns);

// There was no room for it.
void cg_turns_refused(struct cg_turns *turns, uint64_t client_id, uint64_t sequence,
                      uint64_t now_ns);

// It was done, or ended otherwise.
void cg_turns_over(struct cg_turns *turns, uint64_t client_id, uint64_t sequence);

#endif
