// SPDX-License-Identifier: BSD-3-Clause
//
// Which requests of which clients a copyset has carried out, so that a retry is not a second write.
// Per client: a floor (the client has said that everything below is settled) and the sequences from
// the floor on that took effect. Part of the replicated state: changed only in log order, saved by
// checkpoints. Pure bookkeeping without IO.
//
// Bounded: clients beyond CG_DEDUP_CLIENTS_MAX evict the one that was idle longest; a client with
// CG_DEDUP_SEQUENCES_MAX unsettled sequences is told to wait (forgetting one would let its late
// copy in). Evicted clients are still known to leaders (evicted_clients.h): what they log is new.
// See docs/internals/decisions/0026-evicted-clients.md.
#ifndef CG_CHUNKSERVER_COPYSET_DEDUP_H
#define CG_CHUNKSERVER_COPYSET_DEDUP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/list.h"
#include "chunkserver/copyset/evicted_clients.h"

#define CG_DEDUP_CLIENTS_MAX   256U
#define CG_DEDUP_SEQUENCES_MAX 16384U

struct cg_dedup {
    struct cg_list lru; // clients, the one used last in front
    struct cg_list bucket[64];
    unsigned clients;
    unsigned clients_max; // the same on all replicas
    void *spare;          // memory for one more client
    struct cg_evicted_clients evicted;
};

enum cg_dedup_answer {
    CG_DEDUP_NEW,
    CG_DEDUP_DONE,    // took effect before
    CG_DEDUP_SETTLED, // below the floor: a late copy
    CG_DEDUP_FULL,    // new, but there is no room to remember it
};

void cg_dedup_init(struct cg_dedup *dedup);
void cg_dedup_clear(struct cg_dedup *dedup);

// What a leader does with a request, before it logs anything; changes nothing. No other copy of the
// request may be on its way through the log.
enum cg_dedup_answer cg_dedup_check(const struct cg_dedup *dedup, uint64_t client_id,
                                    uint64_t sequence);

// Makes sure that the next cg_dedup_record, if it is of this client, finds its memory. Returns 0 or
// -ENOMEM.
int cg_dedup_reserve(struct cg_dedup *dedup, uint64_t client_id);

// Applies an entry: raises the client's floor to `settled_below` and remembers `sequence`. Returns
// what the window, without evicted clients, says of the request (only CG_DEDUP_NEW has effects on
// data): the same on every replica. Or -ENOMEM: then nothing has changed.
int cg_dedup_record(struct cg_dedup *dedup, uint64_t client_id, uint64_t sequence,
                    uint64_t settled_below);

// The client recorded last writes to this volume, with this epoch.
void cg_dedup_note_volume(struct cg_dedup *dedup, uint64_t file_id, uint64_t epoch);

// What `from` knows goes to `to`, which must be empty.
void cg_dedup_move(struct cg_dedup *to, struct cg_dedup *from);

// Saving and loading. cg_dedup_size is the length that cg_dedup_encode writes. cg_dedup_decode
// returns the bytes read, -EBADMSG or -ENOMEM; `dedup` must be empty. Evicted clients are saved
// apart.
size_t cg_dedup_size(const struct cg_dedup *dedup);
size_t cg_dedup_encode(const struct cg_dedup *dedup, uint8_t *out);
int64_t cg_dedup_decode(struct cg_dedup *dedup, const uint8_t *in, size_t length);

#endif
