// SPDX-License-Identifier: BSD-3-Clause
//
// Answers the clients on this machine that read chunk files themselves (decisions 5 and 118).
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>

#include "chunkserver/chunks/local_share.h"
#include "chunkserver/store/state.h"

// Returns a descriptor of its own for a local reader, which it cannot write through, or -ENOENT.
static int open_for_reader(struct cg_chunk *chunk) {
    if (cg_chunk_open(chunk, false) != 0) {
        return -ENOENT;
    }
    char path[32];
    snprintf(path, sizeof(path), "/proc/self/fd/%d", chunk->file->handle);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    return fd < 0 ? -ENOENT : fd;
}

static struct cg_chunk *chunk_of(struct cg_store *store, const struct cg_local_ask *ask) {
    struct cg_copyset *copyset = cg_store_copyset(store, ask->pool, ask->copyset);
    return copyset != NULL ? cg_chunk_find(copyset, ask->chunk_id) : NULL;
}

static void answer_chunk(struct cg_store *store, struct cg_local_query *query) {
    struct cg_chunk *chunk = chunk_of(store, &query->ask);
    if (chunk == NULL || chunk->state != CG_CHUNK_READY || !chunk->exists ||
        store->disk_error != 0 || !cg_copyset_leads(chunk->copyset)) {
        cg_local_share_refuse(query);
    } else {
        cg_local_share_answer(query, open_for_reader(chunk), chunk->slot_index, NULL);
    }
}

static void loaded(void *user, const struct cg_read_result *result) {
    struct cg_local_query *query = user;
    const struct cg_local_ask *ask = &query->ask;
    struct cg_store *store = query->context;
    bool offers = result->status == CG_STATUS(SUCCESS) && ask->question == CG_LOCAL_ASK_BLOCKS;
    struct cg_chunk *chunk = offers ? chunk_of(store, ask) : NULL;
    struct cg_held held;
    if (chunk == NULL || !cg_held_describe(chunk, ask->first, ask->count, &held)) {
        cg_local_share_refuse(query);
        return;
    }
    cg_ops_note_reader(store);
    cg_local_share_answer(query, open_for_reader(chunk), chunk->slot_index, &held);
}

// A local read of no bytes loads the chunk's metadata. One of the blocks has damage repaired.
static void answer_blocks(struct cg_store *store, struct cg_local_query *query) {
    const struct cg_local_ask *ask = &query->ask;
    struct cg_copyset *copyset = cg_store_copyset(store, ask->pool, ask->copyset);
    if (copyset == NULL || store->stopped ||
        (uint32_t)ask->first + ask->count > cg_store_chunk_size(store) / CG_BLOCK_SIZE) {
        cg_local_share_refuse(query);
        return;
    }
    uint32_t count = ask->question == CG_LOCAL_ASK_VERIFY ? ask->count : 0;
    cg_store_read(store, &(struct cg_query){.kind = CG_READ_DATA,
                                            .offset = count > 0 ? ask->first * CG_BLOCK_SIZE : 0,
                                            .size = count * CG_BLOCK_SIZE,
                                            .copyset = copyset,
                                            .chunk_id = ask->chunk_id,
                                            .local = true,
                                            .done = loaded,
                                            .user = query});
}

static void find(struct cg_local_query *query) {
    if (query->ask.question == CG_LOCAL_ASK_CHUNK) {
        answer_chunk(query->context, query);
    } else {
        answer_blocks(query->context, query);
    }
}

int cg_store_share(struct cg_store *store, const char *address) {
    if (store->share == NULL) {
        return -ENOTSUP;
    }
    return cg_local_share_listen(store->share, store->reactor, address, find, store);
}
