// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/chunks/versions_internal.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>

void cg_versions_free(struct cg_versions *versions) {
    free(versions->newest);
    free(versions->record);
    *versions = (struct cg_versions){.change = versions->change + 1};
}

int cg_versions_make_room(struct cg_versions *versions, uint32_t records) {
    if (versions->newest == NULL) {
        versions->newest = calloc(CG_BLOCKMAP_BLOCKS, sizeof(*versions->newest));
    }
    uint32_t needed = versions->used + versions->reserved + records;
    if (versions->newest != NULL && needed > versions->capacity) {
        uint32_t capacity = needed + needed / 2;
        struct cg_version *record = realloc(versions->record, capacity * sizeof(*record));
        if (record == NULL) {
            return -ENOMEM;
        }
        versions->record = record;
        versions->capacity = capacity;
    }
    return versions->newest != NULL ? 0 : -ENOMEM;
}

// Two for each block: the present version may have no record yet.
int cg_versions_reserve(struct cg_versions *versions, uint32_t blocks) {
    int result = cg_versions_make_room(versions, 2 * blocks);
    versions->reserved += result == 0 ? 2 * blocks : 0;
    return result;
}

void cg_versions_release(struct cg_versions *versions, uint32_t blocks) {
    assert(versions->reserved >= 2 * blocks);
    versions->reserved -= 2 * blocks;
}

// ---- Records

uint32_t cg_versions_take(struct cg_versions *versions, const struct cg_version *version) {
    uint32_t index = versions->free;
    if (index != 0) {
        versions->free = at(versions, index)->older;
    } else {
        assert(versions->made < versions->capacity);
        index = ++versions->made;
    }
    versions->record[index - 1] = *version;
    versions->used++;
    return index;
}

void cg_versions_give_back(struct cg_versions *versions, uint32_t index) {
    at(versions, index)->older = versions->free;
    versions->free = index;
    versions->used--;
}

uint32_t cg_versions_free_region(const struct cg_versions *versions, uint32_t block) {
    uint64_t used[4] = {0};
    const struct cg_version *version = newest_of(versions, block);
    if (version == NULL) {
        return 1; // the present one is in region 0
    }
    for (; version != NULL; version = at(versions, version->older)) {
        used[version->region / 64] |= UINT64_C(1) << (version->region % 64);
    }
    for (uint32_t i = 0; i < 4; i++) {
        if (~used[i] != 0) {
            return i * 64 + (uint32_t)__builtin_ctzll(~used[i]);
        }
    }
    return CG_REGIONS_MAX;
}

// ---- Writing

// A snapshot needs what was written with `sn` first.
static bool is_needed(uint64_t sn, uint64_t snapshot) {
    return snapshot != 0 && sn <= snapshot;
}

// It has the content since `born`.
static bool is_numberless(const struct cg_versions *versions, const struct cg_version *version) {
    return version->older == 0 && version->sn == versions->born;
}

// The version into which an entry that is applied again went, or NULL. Entries before `born` belong
// to the version with that number.
static struct cg_version *version_of(const struct cg_versions *versions, uint32_t block,
                                     uint64_t sn, uint64_t snapshot) {
    struct cg_version *version = newest_of(versions, block);
    while (version != NULL && version->sn > sn && version->sn != versions->born) {
        version = at(versions, version->older);
    }
    return version == NULL || (version->sn != sn && is_needed(version->sn, snapshot)) ? NULL
                                                                                      : version;
}

struct cg_version_target cg_versions_target(const struct cg_versions *versions, uint32_t block,
                                            uint64_t sn, uint64_t snapshot) {
    const struct cg_version *present = newest_of(versions, block);
    uint64_t first = present != NULL ? present->sn : versions->born;
    uint8_t region = present != NULL ? present->region : 0;
    if (sn < first && present != NULL) {
        const struct cg_version *old = version_of(versions, block, sn, snapshot);
        if (old == present) {
            return (struct cg_version_target){CG_VERSION_PRESENT, region};
        }
        return old != NULL ? (struct cg_version_target){CG_VERSION_OLD, old->region}
                           : (struct cg_version_target){CG_VERSION_GONE, 0};
    }
    if (sn <= first || !is_needed(first, snapshot)) {
        return (struct cg_version_target){CG_VERSION_PRESENT, region};
    }
    uint32_t next = cg_versions_free_region(versions, block);
    return next < CG_REGIONS_MAX ? (struct cg_version_target){CG_VERSION_NEXT, (uint8_t)next}
                                 : (struct cg_version_target){CG_VERSION_FULL, 0};
}

uint32_t cg_versions_run(const struct cg_versions *versions, uint32_t first, uint32_t count,
                         uint64_t sn, uint64_t snapshot, struct cg_version_target *out) {
    *out = cg_versions_target(versions, first, sn, snapshot);
    uint32_t run = 1;
    while (run < count) {
        struct cg_version_target next = cg_versions_target(versions, first + run, sn, snapshot);
        if (next.place != out->place || next.region != out->region) {
            break;
        }
        run++;
    }
    return run;
}

bool cg_versions_write(struct cg_versions *versions, uint32_t block, uint64_t sn, uint64_t snapshot,
                       bool present_hole, uint32_t present_crc, bool hole, uint32_t crc) {
    struct cg_version_target target = cg_versions_target(versions, block, sn, snapshot);
    assert(target.place != CG_VERSION_FULL);
    if (target.place == CG_VERSION_OLD) {
        struct cg_version *old = version_of(versions, block, sn, snapshot);
        old->hole = hole;
        old->crc = crc;
        versions->change++;
    }
    if (target.place != CG_VERSION_NEXT || (hole && present_hole)) {
        return target.place == CG_VERSION_PRESENT;
    }
    uint32_t present = versions->newest[block];
    if (present == 0) {
        present = cg_versions_take(versions, &(struct cg_version){.sn = versions->born});
    }
    at(versions, present)->hole = present_hole;
    at(versions, present)->crc = present_crc;
    versions->newest[block] = cg_versions_take(
        versions, &(struct cg_version){.sn = sn, .region = target.region, .older = present});
    versions->old++;
    versions->change++;
    return true;
}

void cg_versions_born(struct cg_versions *versions, uint64_t sn, uint64_t snapshot) {
    assert(versions->used == 0);
    versions->born = snapshot != 0 ? sn : 0;
    versions->change++;
}

// ---- Reading

struct cg_version_found cg_versions_find(const struct cg_versions *versions, uint32_t block,
                                         uint64_t snapshot) {
    const struct cg_version *present = newest_of(versions, block);
    const struct cg_version *version = present;
    while (version != NULL && version->sn > snapshot) {
        version = at(versions, version->older);
    }
    if (present == NULL && versions->born <= snapshot) {
        return (struct cg_version_found){.view = CG_VIEW_PRESENT};
    }
    if (version == NULL || (version != present && version->hole)) {
        return (struct cg_version_found){.view = CG_VIEW_HOLE};
    }
    return (struct cg_version_found){.view = version == present ? CG_VIEW_PRESENT : CG_VIEW_OLD,
                                     .region = version->region,
                                     .crc = version->crc};
}

uint8_t cg_versions_region(const struct cg_versions *versions, uint32_t block) {
    const struct cg_version *present = newest_of(versions, block);
    return present != NULL ? present->region : 0;
}

// The highest number of an older version below `limit`; 0: there is none.
static uint64_t older_below(const struct cg_versions *versions, uint64_t limit) {
    uint64_t highest = 0;
    for (uint32_t block = 0; block < blocks_with_records(versions); block++) {
        const struct cg_version *version = newest_of(versions, block);
        version = version != NULL ? at(versions, version->older) : NULL;
        for (; version != NULL; version = at(versions, version->older)) {
            uint64_t shown = cg_version_first_shown(version);
            highest = shown < limit && shown > highest ? shown : highest;
        }
    }
    return highest;
}

uint32_t cg_versions_numbers(const struct cg_versions *versions, uint64_t *out, uint32_t max) {
    uint32_t count = 0;
    uint64_t next = UINT64_MAX;
    while (count < max && versions->old > 0 && (next = older_below(versions, next)) != 0) {
        out[count++] = next;
    }
    return count;
}

bool cg_versions_differ(const struct cg_versions *versions, uint32_t block, uint64_t snapshot,
                        uint64_t other, bool present_hole) {
    struct cg_version_found one = cg_versions_find(versions, block, snapshot);
    struct cg_version_found two = cg_versions_find(versions, block, other);
    bool hole_in_one = one.view == CG_VIEW_HOLE || (one.view == CG_VIEW_PRESENT && present_hole);
    bool hole_in_two = two.view == CG_VIEW_HOLE || (two.view == CG_VIEW_PRESENT && present_hole);
    if (hole_in_one || hole_in_two) {
        return hole_in_one != hole_in_two;
    }
    return one.region != two.region || // each version has its own
           (one.view == CG_VIEW_OLD && one.crc == CG_LOST_CRC);
}

// ---- Forgetting

// Whether there is a snapshot from `from` on and below `to`.
static bool any_between(const uint64_t *snapshots, uint32_t count, uint64_t from, uint64_t to) {
    uint32_t low = 0, high = count; // the first that is `from` or more
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (snapshots[middle] < from) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low < count && snapshots[low] < to;
}

// The blocks' only versions lose their numbers, and those in region 0 their records.
static void drop_numbers(struct cg_versions *versions, uint64_t sn) {
    for (uint32_t block = 0; block < blocks_with_records(versions); block++) {
        struct cg_version *newest = newest_of(versions, block);
        struct cg_version *oldest = newest;
        while (oldest != NULL && oldest->older != 0) {
            oldest = at(versions, oldest->older);
        }
        if (oldest == NULL || oldest->sn > sn) {
            continue;
        }
        oldest->sn = sn;
        if (oldest == newest && oldest->region == 0) {
            cg_versions_give_back(versions, versions->newest[block]);
            versions->newest[block] = 0;
        }
    }
    versions->born = sn;
    versions->change++;
}

bool cg_versions_have_numbers(const struct cg_versions *versions) {
    for (uint32_t block = 0; block < blocks_with_records(versions); block++) {
        const struct cg_version *newest = newest_of(versions, block);
        if (newest != NULL && !is_numberless(versions, newest)) {
            return true;
        }
    }
    return false;
}

// Of a version that has an older one. What came after the moment `sn` may need that.
static bool needs_older(const struct cg_versions *versions, const struct cg_version *newer,
                        uint64_t sn, const uint64_t *snapshots, uint32_t count) {
    return newer->sn > sn ||
           any_between(snapshots, count, at(versions, newer->older)->sn, newer->sn);
}

static bool drops_numbers(const struct cg_versions *versions, uint64_t sn, uint32_t snapshots) {
    return snapshots == 0 && sn >= versions->born && cg_versions_have_numbers(versions);
}

bool cg_versions_prunes(const struct cg_versions *versions, uint64_t sn, const uint64_t *snapshots,
                        uint32_t count) {
    for (uint32_t block = 0; versions->old > 0 && block < CG_BLOCKMAP_BLOCKS; block++) {
        const struct cg_version *newer = newest_of(versions, block);
        for (; newer != NULL && newer->older != 0; newer = at(versions, newer->older)) {
            if (!needs_older(versions, newer, sn, snapshots, count)) {
                return true;
            }
        }
    }
    return drops_numbers(versions, sn, count);
}

void cg_versions_prune(struct cg_versions *versions, uint64_t sn, const uint64_t *snapshots,
                       uint32_t count, void (*freed)(void *user, uint32_t block, uint8_t region),
                       void *user) {
    for (uint32_t block = 0; versions->newest != NULL && block < CG_BLOCKMAP_BLOCKS; block++) {
        struct cg_version *newer = newest_of(versions, block);
        while (newer != NULL && newer->older != 0) {
            uint32_t index = newer->older;
            struct cg_version *version = at(versions, index);
            if (needs_older(versions, newer, sn, snapshots, count)) {
                newer = version;
                continue;
            }
            newer->older = version->older;
            freed(user, block, version->region);
            cg_versions_give_back(versions, index);
            versions->old--;
            versions->change++;
        }
    }
    if (drops_numbers(versions, sn, count)) {
        drop_numbers(versions, sn);
    }
}

void cg_versions_restart(struct cg_versions *versions, uint64_t sn,
                         void (*freed)(void *user, uint32_t block, uint8_t region), void *user) {
    assert(sn > versions->born);
    cg_versions_prune(versions, sn, NULL, 0, freed, user);
    drop_numbers(versions, sn);
}

// ---- Cells

const struct cg_version *cg_versions_old_in(const struct cg_versions *versions, uint32_t block,
                                            uint8_t region) {
    const struct cg_version *version = newest_of(versions, block);
    version = version != NULL ? at(versions, version->older) : NULL;
    while (version != NULL && version->region != region) {
        version = at(versions, version->older);
    }
    return version;
}

bool cg_versions_shown(const struct cg_versions *versions, uint32_t block, uint8_t region,
                       uint64_t *first, uint64_t *end) {
    const struct cg_version *version = newest_of(versions, block);
    *first = versions->born;
    *end = CG_SHOWS_PRESENT;
    if (version == NULL) {
        return region == 0;
    }
    for (; version != NULL && version->region != region; version = at(versions, version->older)) {
        *end = version->sn;
    }
    *first = version != NULL ? version->sn : 0;
    return version != NULL;
}

uint32_t cg_versions_regions(const struct cg_versions *versions) {
    uint32_t regions = 1;
    for (uint32_t block = 0; block < blocks_with_records(versions); block++) {
        const struct cg_version *version = newest_of(versions, block);
        for (; version != NULL; version = at(versions, version->older)) {
            regions = version->region >= regions ? version->region + 1U : regions;
        }
    }
    return regions;
}

// ---- Damage

int cg_versions_lose(struct cg_versions *versions, uint64_t sn, const uint8_t *regions,
                     uint32_t blocks) {
    cg_versions_free(versions);
    if (cg_versions_make_room(versions, 2 * blocks) != 0) {
        return -ENOMEM;
    }
    versions->born = sn;
    for (uint32_t block = 0; block < blocks; block++) {
        // An older version that no data has the checksum of: its cell is a hole.
        uint32_t lost =
            cg_versions_take(versions, &(struct cg_version){.crc = CG_LOST_CRC,
                                                            .region = regions[block] == 0 ? 1 : 0});
        versions->newest[block] = cg_versions_take(
            versions, &(struct cg_version){.sn = sn, .region = regions[block], .older = lost});
        versions->old++;
    }
    versions->change++;
    return 0;
}

void cg_versions_set_age(struct cg_versions *versions, uint64_t index, uint64_t sn) {
    if (versions->born < CG_SN_UNKNOWN || versions->born >= CG_SN_UNKNOWN + index || sn == 0) {
        return;
    }
    for (uint32_t i = 0; i < versions->made; i++) {
        versions->record[i].sn = versions->record[i].sn != 0 ? sn : 0;
    }
    versions->born = sn;
    versions->change++;
}
