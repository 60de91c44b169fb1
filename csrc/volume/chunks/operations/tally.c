// SPDX-License-Identifier: BSD-3-Clause
#include "volume/chunks/operations/tally.h"

#include <assert.h>
#include <stdlib.h>

#define NEEDED_MAX 5U // the majority of the largest raft group

struct copyset_tally {
    uint32_t id;
    bool complete;
    uint8_t count;
    uint16_t servers[NEEDED_MAX];
};

struct vol_tally {
    size_t count;
    size_t missing;
    struct copyset_tally copysets[];
};

struct vol_tally *vol_tally_create(const struct cg_mds_range *ranges, uint32_t count) {
    size_t total = 0;
    for (uint32_t i = 0; i < count; i++) {
        total += ranges[i].count;
    }
    struct vol_tally *tally = calloc(1, sizeof(*tally) + total * sizeof(*tally->copysets));
    if (tally == NULL) {
        return NULL;
    }
    for (uint32_t i = 0; i < count; i++) {
        for (uint32_t n = 0; n < ranges[i].count; n++) {
            tally->copysets[tally->count++].id = ranges[i].first + n;
        }
    }
    tally->missing = total;
    return tally;
}

void vol_tally_free(struct vol_tally *tally) {
    free(tally);
}

static int compare_id(const void *key, const void *element) {
    uint32_t id = *(const uint32_t *)key;
    const struct copyset_tally *copyset = element;
    return (id > copyset->id) - (id < copyset->id);
}

void vol_tally_add(struct vol_tally *tally, uint32_t copyset, uint16_t server, uint32_t needed) {
    struct copyset_tally *found =
        bsearch(&copyset, tally->copysets, tally->count, sizeof(*found), compare_id);
    if (found == NULL || found->complete || needed == 0 || needed > NEEDED_MAX) {
        return;
    }
    uint8_t at = 0;
    while (at < found->count && found->servers[at] != server) {
        at++;
    }
    if (at == found->count) {
        assert(at < NEEDED_MAX); // otherwise the copyset would be complete
        found->servers[found->count++] = server;
    }
    if (found->count >= needed) {
        found->complete = true;
        tally->missing--;
    }
}

bool vol_tally_complete(const struct vol_tally *tally) {
    return tally->missing == 0;
}

uint32_t vol_tally_first_missing(const struct vol_tally *tally) {
    for (size_t i = 0; i < tally->count; i++) {
        if (!tally->copysets[i].complete) {
            return tally->copysets[i].id;
        }
    }
    return 0;
}
