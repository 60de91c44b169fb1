// SPDX-License-Identifier: BSD-3-Clause
//
// What local_read.c (reading, any thread) and local_door.c (chunk files and maps, the reactor's
// thread) share.
#ifndef CG_VOLUME_LOCAL_INTERNAL_H
#define CG_VOLUME_LOCAL_INTERNAL_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/un.h>

#include "base/list.h"
#include "base/local_map.h"
#include "base/local_wire.h"
#include "base/reactor.h"
#include "volume/chunks/local/local_read.h"

#define ASKS_MAX 32U // questions without an answer, per door
#define WAYS     4U  // chunks of a set of the table

struct local_map {
    const struct cg_local_header *header;
    const struct cg_local_slot *slots;
    const struct cg_local_lease *leases; // behind the slots
    const struct cg_local_load *load;    // behind the leases; NULL: the chunkserver has none
    size_t length;                       // of all three
    struct local_map *next_retired;
    unsigned retired_phase;
};

// One open chunk file. Lives in a set-associative table: its key says in which WAYS places it may
// be. Where they are all taken it replaces another one, which costs requests, not correctness.
struct local_chunk {
    uint64_t key;
    uint64_t chunk_id;
    uint64_t group;
    struct cg_local_door *door;
    const struct local_map *map;
    const struct cg_local_slot *slot;
    const struct cg_local_lease *lease;
    int fd;
    uint64_t file_stamp; // the slot's, when `fd` was opened
    atomic_bool stale;   // a reader found that the slot has another chunk now
    struct local_chunk *next_retired;
    unsigned retired_phase;
};

struct local_question {
    struct cg_local_ask ask;
    uint64_t key;
    struct cg_local_wish *wish; // BLOCKS
    bool voided;                // forgotten meanwhile: the answer is thrown away
};

struct cg_local_door {
    struct cg_list node;
    struct cg_local_reader *reader;
    char name[64];
    struct sockaddr_un address;
    socklen_t address_length;
    struct local_map *_Atomic map; // NULL: refuse
    _Atomic uint64_t accepted;     // epoch generation
    struct cg_watch watch;
    uint64_t next_tag;
    unsigned asks;
    struct local_question asked[ASKS_MAX];
};

struct cg_local_reader {
    struct cg_reactor *reactor;
    uint32_t chunk_blocks;
    unsigned set_bits;
    uint64_t files_max;                 // of the process
    unsigned victim;                    // counts replacements
    struct local_chunk *_Atomic *table; // (1 << set_bits) sets of WAYS
    struct cg_list doors;
    // Readers announce themselves in the counter of the current phase; what was taken out of the
    // table is freed when both counters have been seen empty since.
    _Atomic uint32_t readers[2];
    _Atomic unsigned phase;
    struct local_chunk *retired_chunks;
    unsigned retired_count; // of those
    struct local_map *retired_maps;
    atomic_bool closing;
    atomic_bool refuses_holes;
    struct cg_timer timer; // knocks again; frees what was retired
};

static inline unsigned cg_local_table_size(const struct cg_local_reader *reader) {
    return WAYS << reader->set_bits;
}

// The first place of the key's set. The product's highest bits spread neighbours evenly (Knuth, The
// Art of Computer Programming, volume 3, section 6.4).
static inline unsigned cg_local_set(const struct cg_local_reader *reader, uint64_t key) {
    return WAYS * (unsigned)((key * UINT64_C(0x9e3779b97f4a7c15)) >> (64 - reader->set_bits));
}

// Keeps chunks and maps from being freed until cg_local_end. Returns the phase for that.
unsigned cg_local_enter(struct cg_local_reader *reader);

// Where the byte at `offset` of the chunk is in its file, if its block is in `region`.
static inline uint64_t cg_local_position(const struct cg_local_reader *reader,
                                         const struct cg_local_header *header, uint32_t region,
                                         uint32_t offset) {
    return header->data_offset + offset +
           cg_local_region_shift((uint64_t)reader->chunk_blocks * CG_LOCAL_BLOCK, region);
}

// The chunk with `key`, and where it is; NULL if it is not there. Any thread.
struct local_chunk *cg_local_find(const struct cg_local_reader *reader, uint64_t key,
                                  unsigned *place);

#endif
