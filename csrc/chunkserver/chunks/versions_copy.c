// SPDX-License-Identifier: BSD-3-Clause
//
// The versions of a chunk that is copied from another replica: where they go, and which are
// lacking.
#include <assert.h>
#include <errno.h>

#include "chunkserver/chunks/versions_internal.h"

void cg_versions_compact(struct cg_versions *versions, uint32_t first, uint32_t count) {
    for (uint32_t block = first; block < first + count; block++) {
        uint8_t region = 0;
        struct cg_version *version = newest_of(versions, block);
        for (; version != NULL; version = at(versions, version->older)) {
            version->region = region++;
        }
    }
}

// The block's versions from the present one on, into `out`. Returns how many, or -E2BIG.
static int list_versions(const struct cg_versions *versions, uint32_t block,
                         struct cg_version out[CG_REGIONS_MAX]) {
    const struct cg_version *version = newest_of(versions, block);
    out[0] = (struct cg_version){.sn = versions->born};
    int count = 0;
    for (; version != NULL && count < (int)CG_REGIONS_MAX; version = at(versions, version->older)) {
        out[count++] = *version;
    }
    return version != NULL ? -E2BIG : count > 0 ? count : 1;
}

static int place_versions(struct cg_version *adopted, int count, const struct cg_version *own,
                          int own_count) {
    bool used[CG_REGIONS_MAX + 1] = {false};
    for (int i = 0; i < own_count; i++) {
        used[own[i].region] = true;
    }
    uint8_t unused = 0;
    for (int i = 0; i < count; i++) {
        int same = 0;
        while (same < own_count && own[same].sn != adopted[i].sn) {
            same++;
        }
        while (used[unused]) {
            unused++;
        }
        adopted[i].region = same < own_count ? own[same].region : unused;
        if (adopted[i].region == CG_REGIONS_MAX) {
            return -E2BIG;
        }
        used[adopted[i].region] = true;
    }
    return 0;
}

static bool uses_region(const struct cg_version *version, int count, uint8_t region) {
    while (count > 0 && version[count - 1].region != region) {
        count--;
    }
    return count > 0;
}

static int adopt_block(struct cg_versions *versions, const struct cg_versions *theirs,
                       uint32_t block, void (*freed)(void *user, uint32_t block, uint8_t region),
                       void *user) {
    struct cg_version own[CG_REGIONS_MAX], adopted[CG_REGIONS_MAX];
    int own_count = list_versions(versions, block, own);
    int count = list_versions(theirs, block, adopted);
    if (own_count < 0 || count < 0 || place_versions(adopted, count, own, own_count) != 0) {
        return -E2BIG;
    }
    if (cg_versions_make_room(versions, (uint32_t)count) != 0) {
        return -ENOMEM;
    }
    for (int i = 0; i < own_count; i++) {
        if (!uses_region(adopted, count, own[i].region)) {
            freed(user, block, own[i].region);
        }
    }
    while (versions->newest[block] != 0) {
        uint32_t index = versions->newest[block];
        versions->newest[block] = at(versions, index)->older;
        cg_versions_give_back(versions, index);
    }
    bool needs_records = count > 1 || adopted[0].sn != versions->born || adopted[0].region != 0;
    for (int i = count - 1; needs_records && i >= 0; i--) {
        adopted[i].older = versions->newest[block];
        versions->newest[block] = cg_versions_take(versions, &adopted[i]);
    }
    versions->old = versions->old + (uint32_t)count - (uint32_t)own_count;
    versions->change++;
    return 0;
}

int cg_versions_adopt(struct cg_versions *versions, const struct cg_versions *theirs,
                      uint32_t first, uint32_t count,
                      void (*freed)(void *user, uint32_t block, uint8_t region), void *user) {
    assert(versions->born == theirs->born);
    int result = 0;
    for (uint32_t block = first; block < first + count && result == 0; block++) {
        if (newest_of(versions, block) != NULL || newest_of(theirs, block) != NULL) {
            result = adopt_block(versions, theirs, block, freed, user);
        }
    }
    return result;
}

bool cg_versions_match(const struct cg_versions *versions, const struct cg_versions *theirs,
                       uint32_t block, uint64_t limit, bool present_hole, uint32_t present_crc) {
    struct cg_version own[CG_REGIONS_MAX];
    int count = list_versions(versions, block, own);
    own[0].hole = present_hole;
    own[0].crc = present_crc;
    int same = 0;
    const struct cg_version *version = newest_of(theirs, block);
    version = version != NULL ? at(theirs, version->older) : NULL;
    for (; version != NULL; version = at(theirs, version->older)) {
        while (same < count && own[same].sn > version->sn) {
            same++;
        }
        bool here = same < count && own[same].sn == version->sn && !own[same].hole &&
                    own[same].crc == version->crc;
        if (!here && !version->hole && version->sn <= limit) {
            return false;
        }
    }
    return true;
}

struct cg_version *cg_versions_old(const struct cg_versions *versions, uint32_t block,
                                   uint64_t snapshot) {
    struct cg_version *version = newest_of(versions, block);
    version = version != NULL ? at(versions, version->older) : NULL;
    while (version != NULL && cg_version_first_shown(version) > snapshot) {
        version = at(versions, version->older);
    }
    return version != NULL && cg_version_first_shown(version) == snapshot ? version : NULL;
}

uint64_t cg_versions_next_old(const struct cg_versions *versions, uint32_t first, uint32_t count,
                              uint64_t snapshot, const uint32_t *skipped, uint64_t *blocks) {
    assert(count <= 64);
    uint64_t lowest = UINT64_MAX;
    *blocks = 0;
    for (uint32_t i = 0; i < count; i++) {
        const struct cg_version *version = newest_of(versions, first + i);
        version = version != NULL ? at(versions, version->older) : NULL;
        for (; version != NULL; version = at(versions, version->older)) {
            uint64_t shown = cg_version_first_shown(version);
            if (!version->hole && shown > snapshot && shown > skipped[i] && shown <= lowest) {
                *blocks = (shown == lowest ? *blocks : 0) | UINT64_C(1) << i;
                lowest = shown;
            }
        }
    }
    return *blocks != 0 ? lowest : 0;
}
