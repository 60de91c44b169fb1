// SPDX-License-Identifier: BSD-3-Clause
//
// The record of changes as bytes; see "changes" in docs/internals/formats.md.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "chunkserver/copyset/changes_internal.h"

#define HEAD       28U // u64 floor, u64 last, u32 prunes, u32 chunks, u32 terms
#define TERM_SIZE  16U // u64 index, u64 term
#define PRUNE_HEAD 20U // u64 index, u64 sn, u32 snapshots
#define CHUNK_HEAD 24U // u64 id, u64 index of its prune, u32 number of that prune, u32 runs
#define RUN_SIZE   12U // u32 index, u32 kept, u16 first, u16 count

// How many of the chunk's runs, the last ones, are after `since`.
static uint32_t runs_after(const struct cg_changes *changes, const struct cg_chunk_changes *chunk,
                           uint64_t since) {
    uint32_t first = since > changes->floor ? chunk->count : 0;
    while (first > 0 && index_of(changes, &chunk->run[first - 1]) > since) {
        first--;
    }
    return chunk->count - first;
}

size_t cg_changes_size(const struct cg_changes *changes, uint64_t since) {
    size_t size = HEAD;
    for (uint32_t i = 0; i < changes->term_count; i++) {
        size += changes->terms[i].index > since ? TERM_SIZE : 0;
    }
    for (struct cg_changes_prune *prune = changes->prunes; prune != NULL; prune = prune->next) {
        size += prune->index > since ? PRUNE_HEAD + (size_t)prune->count * 4 : 0;
    }
    for (uint32_t i = 0; i < changes->bucket_count; i++) {
        for (const struct cg_chunk_changes *chunk = changes->bucket[i]; chunk != NULL;
             chunk = chunk->next) {
            size_t runs = runs_after(changes, chunk, since);
            size += runs > 0 || is_pruned(chunk, since) ? CHUNK_HEAD + runs * RUN_SIZE : 0;
        }
    }
    return size;
}

static uint8_t *encode_chunk(const struct cg_chunk_changes *chunk, uint32_t runs, bool pruned,
                             uint8_t *out) {
    cg_put_u64(out, chunk->id);
    cg_put_u64(out + 8, chunk->pruned);
    cg_put_u32(out + 16, pruned ? chunk->prune->number : 0);
    cg_put_u32(out + 20, runs);
    out += CHUNK_HEAD;
    for (const struct run *run = chunk->run + chunk->count - runs; runs > 0; runs--, run++) {
        cg_put_u32(out, run->index);
        cg_put_u32(out + 4, run->kept);
        cg_put_u32(out + 8, run->first | (uint32_t)run->count << 16);
        out += RUN_SIZE;
    }
    return out;
}

size_t cg_changes_encode(struct cg_changes *changes, uint64_t since, uint8_t *out) {
    uint8_t *at = out + HEAD;
    uint32_t terms = 0, prunes = 0, chunks = 0;
    for (uint32_t i = 0; i < changes->term_count; i++) {
        if (changes->terms[i].index > since) {
            cg_put_u64(at, changes->terms[i].index);
            cg_put_u64(at + 8, changes->terms[i].term);
            at += TERM_SIZE;
            terms++;
        }
    }
    for (struct cg_changes_prune *prune = changes->prunes; prune != NULL; prune = prune->next) {
        if (prune->index > since) {
            prune->number = ++prunes;
            cg_put_u64(at, prune->index);
            cg_put_u64(at + 8, prune->sn);
            cg_put_u32(at + 16, prune->count);
            memcpy(at + PRUNE_HEAD, prune->snapshots, (size_t)prune->count * 4);
            at += PRUNE_HEAD + (size_t)prune->count * 4;
        }
    }
    for (uint32_t i = 0; i < changes->bucket_count; i++) {
        for (const struct cg_chunk_changes *chunk = changes->bucket[i]; chunk != NULL;
             chunk = chunk->next) {
            uint32_t runs = runs_after(changes, chunk, since);
            if (runs > 0 || is_pruned(chunk, since)) {
                at = encode_chunk(chunk, runs, is_pruned(chunk, since), at);
                chunks++;
            }
        }
    }
    cg_put_u64(out, since > changes->floor ? since : changes->floor);
    cg_put_u64(out + 8, changes->last);
    cg_put_u32(out + 16, prunes);
    cg_put_u32(out + 20, chunks);
    cg_put_u32(out + 24, terms);
    return (size_t)(at - out);
}

struct reader {
    const uint8_t *at;
    size_t left;
    struct cg_changes_prune **prune; // by number; the first is NULL
    uint32_t prunes;
};

// The next bytes, or NULL if fewer are left.
static const uint8_t *take(struct reader *reader, size_t length) {
    if (length > reader->left) {
        return NULL;
    }
    reader->at += length;
    reader->left -= length;
    return reader->at - length;
}

static int decode_terms(struct cg_changes *changes, struct reader *reader, uint32_t count) {
    const uint8_t *in = take(reader, (size_t)count * TERM_SIZE);
    for (; in != NULL && count > 0; count--, in += TERM_SIZE) {
        cg_changes_note_term(changes, (struct cg_term_end){cg_get_u64(in), cg_get_u64(in + 8)});
    }
    return in != NULL ? 0 : -EBADMSG;
}

static int decode_prune(struct cg_changes *changes, struct reader *reader, uint32_t number) {
    const uint8_t *head = take(reader, PRUNE_HEAD);
    const uint8_t *snapshots =
        head != NULL ? take(reader, (size_t)cg_get_u32(head + 16) * 4) : NULL;
    if (snapshots == NULL || cg_get_u64(head) > changes->last) {
        return -EBADMSG;
    }
    struct cg_changes_prune *prune =
        cg_changes_add_prune(changes, cg_get_u64(head + 8), snapshots, cg_get_u32(head + 16));
    if (prune == NULL) {
        return -ENOMEM;
    }
    prune->index = cg_get_u64(head);
    reader->prune[number] = prune;
    return 0;
}

static int decode_chunk(struct cg_changes *changes, struct reader *reader) {
    const uint8_t *head = take(reader, CHUNK_HEAD);
    uint32_t runs = head != NULL ? cg_get_u32(head + 20) : 0;
    const uint8_t *in = take(reader, (size_t)runs * RUN_SIZE);
    if (head == NULL || in == NULL || cg_get_u32(head + 16) > reader->prunes) {
        return -EBADMSG;
    }
    struct cg_changes_prune *prune = reader->prune[cg_get_u32(head + 16)];
    if (prune != NULL && cg_get_u64(head + 8) > prune->index) {
        return -EBADMSG;
    }
    struct cg_chunk_changes *chunk = cg_changes_make_room(changes, cg_get_u64(head), runs);
    if (chunk == NULL) {
        return -ENOMEM;
    }
    if (prune != NULL) {
        chunk->prune = prune;
        chunk->pruned = cg_get_u64(head + 8);
    }
    for (; runs > 0; runs--, in += RUN_SIZE) {
        uint32_t blocks = cg_get_u32(in + 8);
        struct run run = {cg_get_u32(in), cg_get_u32(in + 4), (uint16_t)blocks,
                          (uint16_t)(blocks >> 16)};
        if (run.count == 0 || (uint32_t)run.first + run.count > CG_BLOCKMAP_BLOCKS) {
            return -EBADMSG;
        }
        chunk->run[chunk->count++] = run;
        changes->blocks += run.count;
    }
    return 0;
}

int cg_changes_decode(struct cg_changes *changes, const uint8_t *in, size_t length) {
    if (length < HEAD || cg_get_u64(in + 8) - cg_get_u64(in) > UINT32_MAX ||
        cg_get_u32(in + 16) > length / PRUNE_HEAD) {
        cg_changes_forget(changes, UINT64_MAX);
        return -EBADMSG;
    }
    if (cg_get_u64(in) != changes->last || cg_get_u64(in + 8) - changes->floor > UINT32_MAX) {
        cg_changes_forget(changes, UINT64_MAX);
        changes->floor = cg_get_u64(in);
    }
    struct reader reader = {in + HEAD, length - HEAD, NULL, cg_get_u32(in + 16)};
    reader.prune = calloc((size_t)reader.prunes + 1, sizeof(*reader.prune));
    int result =
        reader.prune != NULL ? decode_terms(changes, &reader, cg_get_u32(in + 24)) : -ENOMEM;
    changes->last = cg_get_u64(in + 8);
    for (uint32_t number = 1; number <= reader.prunes && result == 0; number++) {
        result = decode_prune(changes, &reader, number);
    }
    for (uint32_t chunks = cg_get_u32(in + 20); chunks > 0 && result == 0; chunks--) {
        result = decode_chunk(changes, &reader);
    }
    free(reader.prune);
    result = result == 0 && reader.left > 0 ? -EBADMSG : result;
    if (result != 0) {
        cg_changes_forget(changes, UINT64_MAX);
    }
    return result;
}
