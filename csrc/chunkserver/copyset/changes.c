// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/copyset/changes_internal.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/log/defect.h"

#define BUCKETS_MIN     64U
#define RUNS_MIN        4U
#define MALLOC_OVERHEAD 16U
#define PRUNES_SEARCHED 64U // the newest ones: only a few volumes are pruned at a time

static size_t size_of(uint32_t capacity) {
    return sizeof(struct cg_chunk_changes) + capacity * sizeof(struct run);
}

static size_t prune_bytes(uint32_t snapshots) {
    return sizeof(struct cg_changes_prune) + (size_t)snapshots * 4 + MALLOC_OVERHEAD;
}

// ---- The table of chunks

static struct cg_chunk_changes **bucket_of(const struct cg_changes *changes, uint64_t id) {
    assert(changes->bucket_count > 0);
    uint64_t hash = id * UINT64_C(0x9e3779b97f4a7c15);
    return &changes->bucket[hash >> 32 & (changes->bucket_count - 1)];
}

// The link to the chunk, or the end of its bucket.
static struct cg_chunk_changes **find(const struct cg_changes *changes, uint64_t id) {
    struct cg_chunk_changes **link = bucket_of(changes, id);
    while (*link != NULL && (*link)->id != id) {
        link = &(*link)->next;
    }
    return link;
}

static bool grow_table(struct cg_changes *changes) {
    struct cg_chunk_changes **old = changes->bucket;
    uint32_t old_count = changes->bucket_count;
    uint32_t count = old_count > 0 ? 2 * old_count : BUCKETS_MIN;
    struct cg_chunk_changes **bucket = calloc(count, sizeof(*bucket));
    if (bucket == NULL) {
        return false;
    }
    changes->bucket = bucket;
    changes->bucket_count = count;
    changes->bytes += (count - old_count) * sizeof(*bucket);
    for (uint32_t i = 0; i < old_count; i++) {
        while (old[i] != NULL) {
            struct cg_chunk_changes *chunk = old[i];
            struct cg_chunk_changes **head = bucket_of(changes, chunk->id);
            old[i] = chunk->next;
            chunk->next = *head;
            *head = chunk;
        }
    }
    free(old);
    return true;
}

static bool resize(struct cg_changes *changes, struct cg_chunk_changes **link, uint32_t capacity) {
    assert(capacity >= (*link)->count);
    struct cg_chunk_changes *chunk = realloc(*link, size_of(capacity));
    if (chunk == NULL) {
        return false;
    }
    changes->bytes = changes->bytes + size_of(capacity) - size_of(chunk->capacity);
    chunk->capacity = capacity;
    *link = chunk;
    return true;
}

// ---- Forgetting

static void drop_oldest(struct cg_chunk_changes *chunk, uint32_t count) {
    chunk->count -= count;
    memmove(chunk->run, chunk->run + count, chunk->count * sizeof(struct run));
}

static void forget_in_bucket(struct cg_changes *changes, struct cg_chunk_changes **link) {
    while (*link != NULL) {
        struct cg_chunk_changes *chunk = *link;
        uint32_t old = 0;
        while (old < chunk->count && index_of(changes, &chunk->run[old]) <= changes->floor) {
            changes->blocks -= chunk->run[old++].count;
        }
        drop_oldest(chunk, old);
        if (chunk->pruned <= changes->floor) {
            chunk->prune = NULL;
        }
        if (chunk->count == 0 && chunk->prune == NULL) {
            *link = chunk->next;
            changes->bytes -= size_of(chunk->capacity) + MALLOC_OVERHEAD;
            changes->chunk_count--;
            free(chunk);
            continue;
        }
        if (chunk->capacity > 2 * chunk->count + RUNS_MIN) {
            (void)resize(changes, link, chunk->count + chunk->count / 2 + 1); // else it stays large
        }
        link = &(*link)->next;
    }
}

static void forget_prunes(struct cg_changes *changes) {
    struct cg_changes_prune **link = &changes->prunes;
    while (*link != NULL) {
        struct cg_changes_prune *prune = *link;
        if (prune->index > changes->floor) {
            link = &prune->next;
            continue;
        }
        *link = prune->next;
        changes->bytes -= prune_bytes(prune->count);
        free(prune);
    }
}

void cg_changes_forget(struct cg_changes *changes, uint64_t index) {
    index = index < changes->last ? index : changes->last;
    changes->floor = index > changes->floor ? index : changes->floor;
    for (uint32_t i = 0; i < changes->bucket_count; i++) {
        forget_in_bucket(changes, &changes->bucket[i]);
    }
    forget_prunes(changes);
    if (changes->chunk_count == 0) {
        assert(changes->blocks == 0);
        changes->bytes -= changes->bucket_count * sizeof(*changes->bucket);
        free(changes->bucket);
        changes->bucket = NULL;
        changes->bucket_count = 0;
    }
}

static void restart_after(struct cg_changes *changes, uint64_t index) {
    cg_changes_forget(changes, changes->last);
    changes->floor = index;
    changes->last = index;
}

static void rewind_chunk(const struct cg_changes *changes, struct cg_chunk_changes *chunk,
                         uint64_t index) {
    for (uint32_t i = chunk->count; i > 0 && index_of(changes, &chunk->run[i - 1]) > index; i--) {
        chunk->run[i - 1].index = (uint32_t)index;
    }
    chunk->pruned = chunk->pruned < index ? chunk->pruned : index;
}

void cg_changes_rewind(struct cg_changes *changes, struct cg_term_end entry) {
    assert(entry.index <= changes->last);
    while (changes->term_count > 0 && changes->terms[changes->term_count - 1].term > entry.term) {
        changes->term_count--;
    }
    cg_changes_note_term(changes, entry);
    if (entry.index <= changes->floor) {
        restart_after(changes, entry.index);
    }
    for (uint32_t i = 0; i < changes->bucket_count; i++) {
        for (struct cg_chunk_changes *chunk = changes->bucket[i]; chunk != NULL;
             chunk = chunk->next) {
            rewind_chunk(changes, chunk, entry.index);
        }
    }
    for (struct cg_changes_prune *prune = changes->prunes; prune != NULL; prune = prune->next) {
        prune->index = prune->index < entry.index ? prune->index : entry.index;
    }
    changes->last = entry.index;
}

// ---- Recording

void cg_changes_note_term(struct cg_changes *changes, struct cg_term_end entry) {
    if (changes->term_count > 0 && changes->terms[changes->term_count - 1].term == entry.term) {
        changes->term_count--;
    } else if (changes->term_count == CG_CHANGES_TERMS) {
        memmove(changes->terms, changes->terms + 1, --changes->term_count * sizeof(entry));
    }
    changes->terms[changes->term_count++] = entry;
}

void cg_changes_advance(struct cg_changes *changes, uint64_t index) {
    assert(index > 0);
    if (changes->off) {
        restart_after(changes, index);
    } else if (index != changes->last + 1 || index - changes->floor > UINT32_MAX) {
        restart_after(changes, index - 1);
    }
    changes->last = index;
}

// Drops the runs that later ones cover, so that a block takes memory only once for each snapshot. A
// run after the cut covers none before it, because queries do not see it.
static void drop_covered(struct cg_changes *changes, struct cg_chunk_changes *chunk) {
    uint8_t covered[CG_BLOCKMAP_BYTES] = {0};
    bool after_cut = true;
    uint32_t kept = 0; // no run in `covered` has a higher one
    uint32_t kept_from = chunk->count;
    for (uint32_t i = chunk->count; i-- > 0;) {
        struct run run = chunk->run[i];
        bool at_cut = after_cut && index_of(changes, &run) <= changes->cut;
        after_cut = after_cut && !at_cut;
        if (at_cut || (run.kept < kept && !CG_DEFECT(OLD_WRITE_FORGOTTEN))) {
            memset(covered, 0, sizeof(covered));
        }
        kept = run.kept;
        if (cg_blockmap_test(covered, run.first) &&
            (cg_blockmap_run(covered, run.first, run.count) == run.count ||
             CG_DEFECT(CHANGE_FORGOTTEN))) {
            changes->blocks -= run.count;
        } else {
            cg_blockmap_set(covered, run.first, run.count);
            chunk->run[--kept_from] = run;
        }
    }
    drop_oldest(chunk, kept_from);
}

struct cg_chunk_changes *cg_changes_make_room(struct cg_changes *changes, uint64_t id,
                                              uint32_t runs) {
    if (changes->chunk_count >= changes->bucket_count && !grow_table(changes)) {
        return NULL;
    }
    struct cg_chunk_changes **link = find(changes, id);
    if (*link == NULL) {
        uint32_t capacity = runs > RUNS_MIN ? runs : RUNS_MIN;
        *link = malloc(size_of(capacity));
        if (*link == NULL) {
            return NULL;
        }
        **link = (struct cg_chunk_changes){.id = id, .capacity = capacity};
        changes->bytes += size_of(capacity) + MALLOC_OVERHEAD;
        changes->chunk_count++;
    } else if ((*link)->count + runs > (*link)->capacity) {
        drop_covered(changes, *link);
        uint32_t wanted = (*link)->count + (*link)->count / 2 + runs;
        if (wanted > (*link)->capacity && !resize(changes, link, wanted)) {
            return NULL;
        }
    }
    return *link;
}

void cg_changes_note(struct cg_changes *changes, uint64_t chunk_id, uint32_t first, uint32_t count,
                     uint64_t kept) {
    assert(first + count <= CG_BLOCKMAP_BLOCKS);
    if (changes->off || count == 0) {
        return;
    }
    struct cg_chunk_changes *chunk = cg_changes_make_room(changes, chunk_id, 1);
    if (chunk == NULL) {
        restart_after(changes, changes->last);
        return;
    }
    assert(chunk->count < chunk->capacity);
    chunk->run[chunk->count++] = (struct run){
        .index = (uint32_t)changes->last,
        .kept = kept < CG_UNCHANGED ? (uint32_t)kept : CG_UNCHANGED - 1,
        .first = (uint16_t)first,
        .count = (uint16_t)count,
    };
    changes->blocks += count;
}

struct cg_changes_prune *cg_changes_add_prune(struct cg_changes *changes, uint64_t sn,
                                              const uint8_t *snapshots, uint32_t count) {
    struct cg_changes_prune *prune = malloc(sizeof(*prune) + (size_t)count * 4);
    if (prune != NULL) {
        *prune = (struct cg_changes_prune){.next = changes->prunes, .count = count, .sn = sn};
        memcpy(prune->snapshots, snapshots, (size_t)count * 4);
        changes->prunes = prune;
        changes->bytes += prune_bytes(count);
    }
    return prune;
}

static struct cg_changes_prune *shared_prune(struct cg_changes *changes, uint64_t sn,
                                             const uint8_t *snapshots, uint32_t count) {
    struct cg_changes_prune *prune = changes->prunes;
    for (unsigned i = 0; i < PRUNES_SEARCHED && prune != NULL; i++, prune = prune->next) {
        if (prune->sn == sn && prune->count == count &&
            memcmp(prune->snapshots, snapshots, (size_t)count * 4) == 0) {
            return prune;
        }
    }
    return cg_changes_add_prune(changes, sn, snapshots, count);
}

void cg_changes_note_prune(struct cg_changes *changes, uint64_t chunk_id, uint64_t sn,
                           const uint8_t *snapshots, uint32_t count) {
    if (changes->off) {
        return;
    }
    struct cg_chunk_changes *chunk = cg_changes_make_room(changes, chunk_id, 0);
    if (chunk != NULL && (chunk->prune == NULL || chunk->prune->sn <= sn)) {
        chunk->prune = shared_prune(changes, sn, snapshots, count);
    }
    if (chunk == NULL || chunk->prune == NULL) {
        restart_after(changes, changes->last);
        return;
    }
    chunk->pruned = changes->last;
    chunk->prune->index = changes->last;
}

// ---- Queries

void cg_changes_cut(struct cg_changes *changes, uint64_t index) {
    if (index != changes->last) {
        restart_after(changes, index); // no entry has followed a start or a copied state
    }
    changes->off = false;
    changes->cut = index;
}

static bool is_wanted(const struct cg_changes *changes, const struct run *run, uint64_t since,
                      uint64_t until) {
    uint64_t index = index_of(changes, run);
    return index > since && index <= until;
}

static const struct cg_chunk_changes *look_up(const struct cg_changes *changes, uint64_t id) {
    return changes->bucket_count > 0 ? *find(changes, id) : NULL;
}

static bool find_kept(const struct cg_changes *changes, uint64_t chunk_id, uint64_t since,
                      uint64_t until, uint32_t first, uint32_t count, uint32_t *kept) {
    for (uint32_t i = 0; i < count; i++) {
        kept[i] = CG_UNCHANGED;
    }
    const struct cg_chunk_changes *chunk = look_up(changes, chunk_id);
    for (uint32_t i = 0; chunk != NULL && i < chunk->count; i++) {
        const struct run *run = &chunk->run[i];
        uint32_t end =
            is_wanted(changes, run, since, until) ? (uint32_t)run->first + run->count : 0;
        end = end < first + count ? end : first + count;
        for (uint32_t block = run->first > first ? run->first : first; block < end; block++) {
            kept[block - first] = run->kept < kept[block - first] ? run->kept : kept[block - first];
        }
    }
    return since >= changes->floor;
}

bool cg_changes_of_chunk(const struct cg_changes *changes, uint64_t chunk_id, uint64_t since,
                         uint32_t first, uint32_t count, uint32_t *kept) {
    return find_kept(changes, chunk_id, since, changes->cut, first, count, kept);
}

bool cg_changes_since(const struct cg_changes *changes, uint64_t chunk_id, uint64_t since,
                      uint32_t kept[CG_BLOCKMAP_BLOCKS]) {
    return find_kept(changes, chunk_id, since, changes->last, 0, CG_BLOCKMAP_BLOCKS, kept);
}

bool cg_changes_none_since(const struct cg_changes *changes, uint64_t chunk_id, uint64_t since,
                           uint32_t first, uint32_t count) {
    const struct cg_chunk_changes *chunk = look_up(changes, chunk_id);
    for (uint32_t i = chunk != NULL ? chunk->count : 0; i-- > 0;) {
        const struct run *run = &chunk->run[i];
        if (index_of(changes, run) <= since) {
            break;
        }
        if (run->first < first + count && first < (uint32_t)run->first + run->count) {
            return false;
        }
    }
    return since >= changes->floor;
}

const struct cg_changes_prune *cg_changes_prune_of(const struct cg_changes *changes,
                                                   uint64_t chunk_id, uint64_t since) {
    const struct cg_chunk_changes *chunk = look_up(changes, chunk_id);
    return is_pruned(chunk, since) ? chunk->prune : NULL;
}

struct cg_term_end cg_changes_term_end(const struct cg_changes *changes, uint64_t term) {
    uint32_t count = changes->term_count;
    while (count > 0 && changes->terms[count - 1].term > term) {
        count--;
    }
    return count > 0 ? changes->terms[count - 1] : (struct cg_term_end){0};
}

uint32_t cg_changes_chunks(const struct cg_changes *changes, uint64_t since, uint64_t *out) {
    assert(since >= changes->floor);
    uint32_t count = 0;
    for (uint32_t i = 0; i < changes->bucket_count; i++) {
        for (const struct cg_chunk_changes *chunk = changes->bucket[i]; chunk != NULL;
             chunk = chunk->next) {
            uint32_t at = chunk->count;
            while (at > 0 && !is_wanted(changes, &chunk->run[at - 1], since, changes->cut)) {
                at--;
            }
            if (at > 0 || is_pruned(chunk, since)) {
                out[count++] = chunk->id;
            }
        }
    }
    return count;
}
