// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/block_index.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#define GROUP_BLOCKS 64U
#define GROUPS       (CG_BLOCKMAP_BLOCKS / GROUP_BLOCKS)

// Neighbours.
struct cg_block_group {
    uint64_t mask;
    size_t room;      // for values
    uint64_t value[]; // one for each bit that is set
};

static uint64_t bit_of(uint32_t block) {
    return UINT64_C(1) << (block % GROUP_BLOCKS);
}

static size_t count_of(uint64_t mask) {
    return (size_t)__builtin_popcountll(mask);
}

static uint64_t mask_at(const struct cg_block_index *index, uint32_t block) {
    assert(block < CG_BLOCKMAP_BLOCKS);
    const struct cg_block_group *group =
        index->group != NULL ? index->group[block / GROUP_BLOCKS] : NULL;
    return group != NULL ? group->mask : 0;
}

static uint64_t *value_at(const struct cg_block_index *index, uint32_t block) {
    struct cg_block_group *group = index->group[block / GROUP_BLOCKS];
    return &group->value[count_of(group->mask & (bit_of(block) - 1))];
}

// Of the values of the blocks that follow in its group.
static size_t bytes_behind(uint64_t mask, uint32_t block) {
    return count_of(mask >> (block % GROUP_BLOCKS) >> 1) * sizeof(uint64_t);
}

// For the blocks that it has, and those of `more`.
static bool make_room(struct cg_block_group **group, uint64_t more) {
    uint64_t mask = *group != NULL ? (*group)->mask : 0;
    size_t needed = count_of(mask | more);
    if (*group != NULL && needed <= (*group)->room) {
        return true;
    }
    size_t room = 1;
    while (room < needed) {
        room *= 2;
    }
    struct cg_block_group *larger = realloc(*group, sizeof(*larger) + room * sizeof(uint64_t));
    if (larger != NULL) {
        larger->mask = mask;
        larger->room = room;
        *group = larger;
    }
    return larger != NULL;
}

int cg_block_index_reserve(struct cg_block_index *index, uint32_t first, uint32_t count) {
    assert(first + count <= CG_BLOCKMAP_BLOCKS);
    if (index->group == NULL) {
        index->group = (struct cg_block_group **)calloc(GROUPS, sizeof(struct cg_block_group *));
    }
    uint64_t more = 0;
    for (uint32_t block = first; block < first + count; block++) {
        more = bit_of(block) | (block % GROUP_BLOCKS != 0 ? more : 0);
        if (index->group == NULL || !make_room(&index->group[block / GROUP_BLOCKS], more)) {
            return -ENOMEM;
        }
    }
    return 0;
}

void cg_block_index_set(struct cg_block_index *index, uint32_t block, uint64_t value) {
    struct cg_block_group *group = index->group[block / GROUP_BLOCKS];
    assert(value != 0 && count_of(group->mask | bit_of(block)) <= group->room);
    uint64_t *place = value_at(index, block);
    if ((group->mask & bit_of(block)) == 0) {
        memmove(place + 1, place, bytes_behind(group->mask, block));
        group->mask |= bit_of(block);
        index->count++;
    }
    *place = value;
}

void cg_block_index_remove(struct cg_block_index *index, uint32_t block) {
    assert((mask_at(index, block) & bit_of(block)) != 0);
    struct cg_block_group **group = &index->group[block / GROUP_BLOCKS];
    uint64_t *place = value_at(index, block);
    memmove(place, place + 1, bytes_behind((*group)->mask, block));
    (*group)->mask &= ~bit_of(block);
    if (--index->count == 0) {
        cg_block_index_clear(index);
    } else if ((*group)->mask == 0) {
        free(*group);
        *group = NULL;
    }
}

void cg_block_index_clear(struct cg_block_index *index) {
    for (uint32_t i = 0; index->group != NULL && i < GROUPS; i++) {
        free(index->group[i]);
    }
    free((void *)index->group);
    *index = (struct cg_block_index){0};
}

uint64_t cg_block_index_get(const struct cg_block_index *index, uint32_t block) {
    return (mask_at(index, block) & bit_of(block)) != 0 ? *value_at(index, block) : 0;
}

uint32_t cg_block_index_next(const struct cg_block_index *index, uint32_t block) {
    while (index->count > 0 && block < CG_BLOCKMAP_BLOCKS) {
        uint64_t rest = mask_at(index, block) >> (block % GROUP_BLOCKS);
        if (rest != 0) {
            return block + (uint32_t)__builtin_ctzll(rest);
        }
        block += GROUP_BLOCKS - block % GROUP_BLOCKS;
    }
    return CG_BLOCKMAP_BLOCKS;
}
