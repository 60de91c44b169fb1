// SPDX-License-Identifier: BSD-3-Clause
//
// Reads of clients: answered here if this replica leads beyond doubt, else after the others were
// asked.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "chunkserver/ops/state.h"

// Long enough for local readers, which send only the reads that they cannot do themselves.
#define READING_NS CG_NS_PER_S

static struct cg_read *read_alloc(struct cg_store *store) {
    struct cg_list *node = cg_list_pop_front(&store->ops->free_reads);
    struct cg_read *read;
    if (node != NULL) {
        read = CG_CONTAINER_OF(node, struct cg_read, node);
    } else {
        if (store->ops->reads_made >= store->options.operations_max) {
            return NULL;
        }
        read = malloc(sizeof(*read));
        if (read == NULL) {
            return NULL;
        }
        store->ops->reads_made++;
        cg_list_init(&read->node);
        cg_list_init(&read->wait.node);
    }
    read->store = store;
    read->chunk = NULL;
    read->buffer = NULL;
    read->wait.repaired = false;
    read->fair.volume = NULL;
    store->ops->reads_active++;
    return read;
}

static void finish(struct cg_read *read, struct cg_read_result *result) {
    assert(read->store->ops->reads_active > 0);
    struct cg_store *store = read->store;
    result->index = cg_copyset_applied(read->query.copyset);
    result->sn = read->chunk != NULL ? read->chunk->sn : 0;
    if (!read->query.local) {
        result->status = cg_leader_status(read->query.copyset, result->status);
    }
    if (result->status == CG_STATUS(REDIRECTED)) {
        result->leader = cg_copyset_leader(read->query.copyset);
    }
    read->query.done(read->query.user, result);
    cg_buffer_unref(read->buffer);
    if (read->chunk != NULL) {
        cg_chunk_put(read->chunk);
    }
    store->ops->reads_active--;
    cg_list_push_front(&store->ops->free_reads, &read->node);
}

static void end(struct cg_read *read, cg_status status) {
    struct cg_read_result result = {.status = status};
    finish(read, &result);
}

// Whether a snapshot's block is no hole, or differs from what the snapshot `since` shows.
static bool is_set(const struct cg_read *read, uint32_t block) {
    const struct cg_chunk *chunk = read->chunk;
    uint64_t shown = read->query.snapshot != 0 ? read->query.snapshot : CG_SHOWS_PRESENT;
    bool hole = !cg_blockmap_test(chunk->slot->allocated, block);
    if (read->query.since != 0) {
        return cg_versions_differ(&chunk->versions, block, read->query.since, shown, hole) ||
               (!hole && chunk->slot->crc[block] == CG_LOST_CRC);
    }
    struct cg_version_found found = cg_versions_find(&chunk->versions, block, shown);
    return found.view == CG_VIEW_PRESENT ? !hole : found.view == CG_VIEW_OLD;
}

// The chunk's own map, or one made in `room`.
static const uint8_t *set_blocks(const struct cg_read *read, uint32_t first, uint32_t count,
                                 uint8_t room[CG_BLOCKMAP_BYTES]) {
    if (read->query.snapshot == 0 && read->query.since == 0) {
        return read->chunk->slot->allocated;
    }
    memset(room, 0, CG_BLOCKMAP_BYTES);
    for (uint32_t block = first; block < first + count; block++) {
        if (is_set(read, block)) {
            cg_blockmap_set(room, block, 1);
        }
    }
    return room;
}

static bool try_read(struct cg_read *read);

static void blocks_done(struct cg_block_read *blocks, cg_status status) {
    struct cg_read *read = CG_CONTAINER_OF(blocks, struct cg_read, blocks);
    cg_fair_read_end(&read->store->ops->fair, &read->fair, cg_reactor_now(read->store->reactor));
    if (blocks->raced) {
        cg_buffer_unref(read->buffer);
        read->buffer = NULL;
        if (!try_read(read)) {
            cg_list_push_back(&read->chunk->waiting_reads, &read->node);
        }
        return;
    }
    if (cg_read_await_repair(read, status, false)) {
        return;
    }
    struct cg_read_result result = {.status = status};
    uint8_t room[CG_BLOCKMAP_BYTES];
    if (status == CG_STATUS(SUCCESS)) {
        result.data = read->buffer->data + read->query.offset % CG_BLOCK_SIZE;
        result.buffer = read->buffer;
        if (read->query.tells_crc) {
            result.crc = cg_block_read_crc(blocks);
        }
        if (read->query.tells_holes) {
            result.blocks = set_blocks(read, blocks->first, blocks->count, room);
        }
    }
    finish(read, &result);
}

void cg_ops_note_reader(struct cg_store *store) {
    store->read_until_ns = cg_reactor_now(store->reactor) + READING_NS;
}

static void read_data(struct cg_read *read, uint32_t first, uint32_t count) {
    read->buffer = cg_buffer_alloc(read->store->pool, (size_t)count * CG_BLOCK_SIZE);
    if (read->buffer == NULL) {
        end(read, CG_STATUS(OVERLOAD));
        return;
    }
    if (!read->query.local) {
        cg_ops_note_reader(read->store);
    }
    read->blocks.chunk = read->chunk;
    read->blocks.first = first;
    read->blocks.count = count;
    read->blocks.snapshot = read->query.snapshot;
    read->blocks.data = read->buffer->data;
    read->blocks.done = blocks_done;
    // Copies and repairs keep to a rate, which reading ahead would exceed.
    bool waits = read->query.local ? cg_block_read_start(&read->blocks)
                                   : cg_block_read_stream(&read->blocks, &read->buffer);
    if (waits) {
        cg_fair_gate_read_begin(read);
    }
}

static void answer_status(struct cg_read *read, uint32_t first, uint32_t count, bool unchanged) {
    uint8_t room[CG_BLOCKMAP_BYTES];
    struct cg_read_result result = {.status = CG_STATUS(SUCCESS),
                                    .unchanged = unchanged,
                                    .blocks = set_blocks(read, first, count, room)};
    if (read->query.kind == CG_READ_INFO) {
        result.older_count =
            cg_versions_numbers(&read->chunk->versions, result.older, CG_READ_OLDER_MAX);
    }
    finish(read, &result);
}

// False if the read has to wait; otherwise it is on its way or done.
static bool try_read(struct cg_read *read) {
    struct cg_chunk *chunk = read->chunk;
    if (chunk->state == CG_CHUNK_LOADING) {
        return false;
    }
    if (chunk->state == CG_CHUNK_BROKEN) {
        if (!cg_read_await_repair(read, chunk->load_status, true)) {
            end(read, chunk->load_status);
        }
        return true;
    }
    if (read->store->disk_error != 0) {
        end(read, CG_STATUS(DISK_FAIL));
        return true;
    }
    uint32_t first = read->query.offset / CG_BLOCK_SIZE;
    uint32_t count = 0;
    if (read->query.size > 0) {
        count = (read->query.offset + read->query.size - 1) / CG_BLOCK_SIZE - first + 1;
    }
    // Without data it is asked whether the chunk exists; locally, what is known of it by now.
    bool needs_all = read->query.kind != CG_READ_DATA || (count == 0 && !read->query.local);
    if (chunk->applying_count > 0 &&
        (needs_all || cg_blockmap_any(chunk->applying, first, count))) {
        if (read->store->ops->stalled_count == 0) {
            return false;
        }
        end(read,
            CG_STATUS(OVERLOAD)); // the disk is full: what was committed cannot be applied now
        return true;
    }
    if (!chunk->exists) {
        end(read, CG_STATUS(CHUNK_NOTEXIST));
        return true;
    }
    if ((read->query.own_only && !cg_chunk_is_own(chunk, read->query.file_id)) ||
        !cg_chunk_belongs_to(chunk, read->query.file_id, read->query.place)) {
        end(read, CG_STATUS(OTHER_VOLUME));
        return true;
    }
    bool wants_data = read->query.kind == CG_READ_DATA && count > 0;
    if (wants_data &&
        (read->query.held.leader == 0 || !cg_held_is_current(chunk, &read->query, first, count))) {
        read_data(read, first, count);
    } else {
        answer_status(read, first, count, wants_data);
    }
    return true;
}

static void start(struct cg_read *read) {
    assert(read->chunk == NULL && read->buffer == NULL);
    bool recovering = read->query.torn && !cg_copyset_recovered(read->query.copyset);
    read->chunk = cg_chunk_get(read->query.copyset, read->query.chunk_id, recovering);
    if (read->chunk == NULL) {
        end(read, CG_STATUS(OVERLOAD));
        return;
    }
    if (!try_read(read)) {
        cg_list_push_back(&read->chunk->waiting_reads, &read->node);
    }
}

static void others_asked(struct cg_log_read *asked, int status) {
    struct cg_read *read = CG_CONTAINER_OF(asked, struct cg_read, asked);
    switch (status) {
    case 0:
        start(read);
        break;
    case -EPERM:
        end(read, CG_STATUS(REDIRECTED));
        break;
    case -EIO:
        end(read, CG_STATUS(DISK_FAIL));
        break;
    default:
        end(read, CG_STATUS(OVERLOAD));
        break;
    }
}

static void go_on(struct cg_wait *wait, cg_status status) {
    struct cg_read *read = CG_CONTAINER_OF(wait, struct cg_read, wait);
    struct cg_copyset_log *log = read->query.copyset->log;
    if (status != CG_STATUS(SUCCESS)) {
        end(read, status);
    } else if (cg_copyset_log_can_read(log)) {
        start(read);
    } else {
        read->asked.done = others_asked;
        cg_copyset_log_read(log, &read->asked);
    }
}

void cg_store_read(struct cg_store *store, const struct cg_query *query) {
    assert(query->copyset->store == store && query->done != NULL);
    struct cg_read *read = read_alloc(store);
    if (read == NULL) {
        struct cg_read_result result = {.status = CG_STATUS(OVERLOAD)};
        query->done(query->user, &result);
        return;
    }
    read->query = *query;
    read->wait.go_on = go_on;
    if (!query->local) {
        cg_leader_gate_enter(query->copyset, &read->wait);
    } else if (!query->copyset->paused && (query->torn || cg_copyset_recovered(query->copyset))) {
        start(read);
    } else {
        end(read, CG_STATUS(OVERLOAD));
    }
}

// ---- Those who wait for their chunk

void cg_reads_pump(struct cg_chunk *chunk) {
    struct cg_list again;
    cg_list_init(&again);
    cg_list_splice_back(&again, &chunk->waiting_reads);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&again)) != NULL) {
        if (!try_read(CG_CONTAINER_OF(node, struct cg_read, node))) {
            cg_list_push_back(&chunk->waiting_reads, node);
        }
    }
}

void cg_reads_fail(struct cg_chunk *chunk, cg_status status) {
    struct cg_list failed;
    cg_list_init(&failed);
    cg_list_splice_back(&failed, &chunk->waiting_reads);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&failed)) != NULL) {
        struct cg_read *read = CG_CONTAINER_OF(node, struct cg_read, node);
        if (!cg_read_await_repair(read, status, true)) {
            end(read, status);
        }
    }
}
