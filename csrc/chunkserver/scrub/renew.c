// SPDX-License-Identifier: BSD-3-Clause
//
// Renewal of a sole replica's missing or damaged parity and region map. The scrub marks such a
// chunk dirty, and a checkpoint writes its slot. Dirty chunks cannot leave the cache, so the pass
// waits for that checkpoint after each batch, and before it completes.
#include "base/clock.h"
#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/scrub/state.h"

#define WAIT_LIMIT_NS (300 * CG_NS_PER_S)
#define POLL_NS       (200 * CG_NS_PER_MS)

bool cg_scrub_renew(struct cg_scrub *scrub, struct cg_chunk *chunk) {
    struct cg_store *store = scrub->store;
    const uint8_t *slot = scrub->read.data + (size_t)chunk->newest * CG_CHUNK_SLOT_STRIDE;
    if (chunk->sequence == 0 || !cg_chunk_needs_protection(chunk, slot)) {
        return true;
    }
    // An entry that is being applied to a clean chunk may be deleting the file.
    bool is_dirty = cg_list_linked(&chunk->dirty);
    if ((!is_dirty && chunk->applying_count > 0) || !cg_space_allows_protection(store)) {
        return false;
    }
    cg_chunk_mark_dirty(chunk);
    if (scrub->renewal.chunks++ == 0) {
        scrub->renewal.resume = scrub->record;
    }
    // A running checkpoint may already have taken its list of chunks.
    scrub->renewal.checkpoint = cg_checkpoint_count(store) + 1 + cg_store_checkpointing(store);
    return true;
}

bool cg_scrub_awaits_renewal(struct cg_scrub *scrub, bool at_end) {
    struct cg_store *store = scrub->store;
    struct cg_scrub_renewal *renewal = &scrub->renewal;
    uint64_t now = cg_reactor_now(store->reactor);
    if (renewal->chunks == 0) {
        return false;
    }
    bool saved = cg_checkpoint_count(store) >= renewal->checkpoint ||
                 (cg_chunks_dirty(store) == 0 && !cg_store_checkpointing(store));
    if (saved || (renewal->until_ns != 0 && now >= renewal->until_ns)) {
        scrub->record.omitting += saved ? 0 : renewal->chunks;
        scrub->moved = true;
        *renewal = (struct cg_scrub_renewal){0};
        return false;
    }
    if (!at_end && renewal->chunks < store->options.chunks_max / CG_PROTECTED_PART_OF_CACHE) {
        return false;
    }
    if (renewal->until_ns == 0) {
        renewal->until_ns = now + WAIT_LIMIT_NS;
    }
    cg_store_checkpoint(store);
    cg_scrub_look_in(store, POLL_NS);
    return true;
}

struct cg_scrub_record cg_scrub_record_to_save(const struct cg_scrub *scrub) {
    struct cg_scrub_record record = scrub->record;
    const struct cg_scrub_record *resume = &scrub->renewal.resume;
    if (scrub->renewal.chunks > 0) {
        record.position = resume->position;
        record.checked = resume->checked;
        record.skipped = resume->skipped;
        record.omitting = resume->omitting;
    }
    return record;
}
