// SPDX-License-Identifier: BSD-3-Clause
//
// Measures what the routes of short writes depend on (route.h): their rate, how quickly the disk
// reads scattered blocks, and which chunks are read from the log.
#include <inttypes.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/chunks/state.h"
#include "chunkserver/wal/gather.h"

// Blocks that are written over in a second.
#define BUSY_FROM  1000U
#define QUIET_FROM 250U

// The probe: reads of the log, side by side. Flash takes a millisecond for all; a disk that is held
// to some thousand requests a second, twenty; one that seeks, a hundred and more. Only on those a
// start is better off reading the log back in its order.
#define PROBE_BLOCKS   64U
#define PROBE_QUICK_NS (8 * CG_NS_PER_MS)
#define PROBE_SEEKS_NS (40 * CG_NS_PER_MS)
#define PROBE_AGAIN_NS (5 * CG_NS_PER_S)
#define PROBES_IN_VAIN 3U // in a row, until the disk counts as slow: others use it, too

#define READERS_FOR_NS (60 * CG_NS_PER_S)
#define READS_FREE     256U // blocks, which are not worth a checkpoint

static bool is_auto(const struct cg_store *store) {
    return store->options.backlog == CG_BACKLOG_AUTO;
}

// ---- The disk

static void probed(void *user, int result) {
    struct cg_store *store = user;
    struct cg_backlog *backlog = &store->cache->backlog;
    cg_wal_gather_destroy(backlog->probe);
    backlog->probe = NULL;
    store->file_ops--;
    uint64_t took_ns = cg_reactor_now(store->reactor) - backlog->probed_ns;
    cg_log(CG_LOG_DEBUG, "%u scattered blocks of the log were read in %" PRIu64 " us", PROBE_BLOCKS,
           took_ns / 1000);
    backlog->no_seeks = result == 0 && took_ns < PROBE_SEEKS_NS;
    if (result == 0 && took_ns <= PROBE_QUICK_NS) {
        backlog->quick = PROBES_IN_VAIN;
    } else if (backlog->quick > 0) {
        backlog->quick--;
    }
}

static void probe(struct cg_store *store) {
    struct cg_backlog *backlog = &store->cache->backlog;
    backlog->probed_ns = cg_reactor_now(store->reactor);
    backlog->probe = cg_wal_gather_sample(store->wal, PROBE_BLOCKS);
    if (backlog->probe != NULL) {
        store->file_ops++;
        cg_wal_gather_start(backlog->probe, probed, store);
    }
}

void cg_backlog_begin(struct cg_store *store, uint64_t bytes) {
    const struct cg_backlog *backlog = &store->cache->backlog;
    bool much = is_auto(store) && bytes >= (uint64_t)BUSY_FROM * CG_BLOCK_SIZE;
    for (unsigned i = 0; much && i < PROBES_IN_VAIN && !backlog->no_seeks; i++) {
        probe(store);
        while (backlog->probe != NULL) {
            if (cg_reactor_wait(store->reactor, UINT64_MAX) < 0) {
                return; // the start meets that again
            }
        }
    }
}

// ---- The writers

void cg_backlog_note_write(struct cg_chunk *chunk, uint32_t blocks) {
    if (is_auto(chunk->copyset->store)) {
        cg_backlog_of(chunk)->offered += blocks;
    }
}

void cg_backlog_describe(const struct cg_chunk *chunk, struct cg_route_facts *facts) {
    const struct cg_store_options *options = &chunk->copyset->store->options;
    const struct cg_backlog *backlog = cg_backlog_of(chunk);
    facts->backlog = options->backlog;
    facts->busy = backlog->busy || options->busy_on_flash;
    facts->quick_disk = backlog->quick > 0 || options->busy_on_flash;
    facts->no_seeks = backlog->no_seeks;
    facts->has_readers = cg_backlog_has_readers(chunk);
}

void cg_backlog_tick(struct cg_store *store) {
    struct cg_backlog *backlog = &store->cache->backlog;
    backlog->busy = backlog->offered >= (backlog->busy ? QUIET_FROM : BUSY_FROM);
    backlog->offered = 0;
    bool due = backlog->probed_ns == 0 ||
               cg_reactor_now(store->reactor) - backlog->probed_ns >= PROBE_AGAIN_NS;
    if (backlog->busy && due && backlog->probe == NULL && store->disk_error == 0) {
        probe(store);
    }
}

// ---- The readers

void cg_backlog_note_read(struct cg_chunk *chunk, uint32_t blocks) {
    chunk->readers_until_ns = cg_reactor_now(chunk->copyset->store->reactor) + READERS_FOR_NS;
    cg_backlog_of(chunk)->stats.read_blocks += blocks;
}

bool cg_backlog_has_readers(const struct cg_chunk *chunk) {
    const struct cg_store *store = chunk->copyset->store;
    return is_auto(store) && cg_reactor_now(store->reactor) < chunk->readers_until_ns;
}

// The disk has time, or reads have cost as much since the last checkpoint as the next one will.
bool cg_backlog_wants_checkpoint(const struct cg_store *store) {
    const struct cg_backlog *backlog = &store->cache->backlog;
    uint64_t read = backlog->stats.read_blocks - backlog->read_before;
    return is_auto(store) && backlog->stats.blocks > 0 &&
           (!backlog->busy || read > backlog->stats.blocks + READS_FREE);
}
