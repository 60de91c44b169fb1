// SPDX-License-Identifier: BSD-3-Clause
//
// One store on a simulated disk, with two copysets of which it has the only replica, and a client
// that does one thing after the other. What it writes is one byte, repeated.
#ifndef CG_TESTS_SIMSTORE_H
#define CG_TESTS_SIMSTORE_H

#include "chunkserver/store/state.h"
#include "simreactor.h"

#define SIMSTORE_CHUNK  (512U << 10)
#define SIMSTORE_VOLUME 7U

struct simstore {
    struct simdisk *sim;
    struct cg_reactor *reactor;
    struct cg_buffer_pool *pool;
    struct cg_store *store; // NULL: closed
    struct cg_store_options options;
    uint64_t sequence;  // of the client's next request
    uint64_t sn;        // the volume's, less 1: so many snapshots were taken, and all are there
    uint64_t deleted;   // except so many of the first
    uint64_t shown;     // the snapshot that is read; 0: the volume as it is
    bool own_checksums; // blocks that are written end in their CRC-32C, so that all have the same
    int pending;
    cg_status status; // of the last answer
    int byte;         // what was read last; -1: nothing
    char error[256];
};

void simstore_create(struct simstore *s, uint64_t seed);
void simstore_destroy(struct simstore *s);

// 0, or -errno with s->error; a store that cannot be opened leaves everything closed.
int simstore_open(struct simstore *s);
void simstore_close(struct simstore *s);
// kill -9, and a start: the page cache is as it was.
int simstore_restart(struct simstore *s);

struct cg_copyset *simstore_copyset(struct simstore *s, uint64_t chunk);
void simstore_path(uint64_t chunk, char out[CG_CHUNK_PATH_MAX]);

// One thing happens, or a millisecond passes.
void simstore_turn(struct simstore *s);
void simstore_run(struct simstore *s, unsigned turns);

// CG_MUTATE_ZERO keeps the blocks allocated, CG_MUTATE_TRIM does not.
// These return how it ended; with SUCCESS a write is acknowledged, not necessarily applied.
cg_status simstore_mutate(struct simstore *s, enum cg_op_kind kind, uint64_t chunk, uint32_t block,
                          uint32_t count, uint8_t fill);
cg_status simstore_write(struct simstore *s, uint64_t chunk, uint32_t block, uint32_t count,
                         uint8_t fill);
cg_status simstore_read(struct simstore *s, uint64_t chunk, uint32_t block, uint32_t count);
// Makes the chunk drop the versions of all snapshots.
cg_status simstore_delete_snapshots(struct simstore *s, uint64_t chunk);

// As a client does that is told OVERLOAD or REDIRECTED: for ten seconds.
cg_status simstore_mutate_patiently(struct simstore *s, enum cg_op_kind kind, uint64_t chunk,
                                    uint32_t block, uint32_t count, uint8_t fill);
cg_status simstore_read_patiently(struct simstore *s, uint64_t chunk, uint32_t block,
                                  uint32_t count);

// Asserts that the block reads, patiently, as that byte.
void simstore_expect(struct simstore *s, uint64_t chunk, uint32_t block, int byte);

// Saves everything; false: it was put off.
bool simstore_checkpoint(struct simstore *s);

// A store for each test of cmocka's, as its state.
int simstore_setup(void **state);
int simstore_teardown(void **state);

// Rewrites a slot as data format 3 has it, without parity and region map.
void simstore_downgrade_slot(struct simstore *s, uint64_t chunk, unsigned slot);

#endif
