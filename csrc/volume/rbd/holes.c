// SPDX-License-Identifier: BSD-3-Clause
//
// A byte is a hole if it lies beyond the end of its object. If the object does not exist, the
// parent decides within the overlap. Everything else is data, including all that is not understood.
//
// An interrupted rollback leaves objects that the object map lacks, and does not mark the map as
// invalid. librbd ignores such objects in a snapshot, and while it has the lock. Otherwise it reads
// them. A hole must be one in both cases.
#include "volume/rbd/holes.h"

#include <assert.h>
#include <endian.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "volume/loop/volume.h"
#include "volume/rbd/map.h"
#include "volume/rbd/objects.h"

#define SEARCH_NS    CG_NS_PER_S
#define BATCH        64U // objects that are queried at once, unless one stripe has more
#define MAP_COUNT_AT 10U // an object map has its length at this offset
// Loading this many entries of a map costs about as much as querying one object.
#define MAP_ENTRIES_PER_QUERY 16384U

// What one search knows about an entry of the chain. Stripes are spread over a *set* of objects.
struct level {
    const struct rbd_layer *layer;
    const struct rbd_layout *layout;
    void *headers; // pools
    void *data;
    uint64_t set_size; // in bytes
    uint64_t end_set;  // the first one that the search does not need
    char *map;         // NULL: it has every object
    bool follows_map;  // no read uses an object that the map lacks
    uint64_t empty_until_set;
    uint64_t first; // the number of objects[0]
    uint64_t count;
    struct rbd_object objects[];
};

struct search {
    struct rbd_image *image;
    struct rbd_chain *chain;
    uint64_t offset;
    uint64_t end;
    uint32_t depth;
    struct level *levels[RBD_CHAIN_MAX];
};

static int search_failed(struct search *search, uint32_t depth, int64_t pool_id, int result) {
    struct rbd_image *image = search->image;
    const struct rbd_layer *layer =
        depth == 0 ? image->layers : &search->chain->entries[depth].layer;
    result = vol_rbd_pool_failed(image, layer, pool_id, result);
    return result == RBD_REMOVED ? -EIO : result;
}

// ---- Headers

static int header_get_version(void *cluster, const struct rbd_layer *layer, uint64_t *version) {
    struct rbd_object header;
    void *pool;
    snprintf(header.name, sizeof(header.name), "rbd_header.%s", layer->image_id);
    int result = vol_rbd_enter_pool(cluster, layer, layer->pool_id, &pool);
    if (result == 0) {
        result = vol_rbd_stat_objects(pool, &header, 1);
        result = result != 0 ? result : header.result;
        *version = result == 0 ? header.version : 0;
        vol_ceph.rados_ioctx_destroy(pool);
    }
    return result;
}

static int chain_extend(struct search *search) {
    struct rbd_chain *chain = search->chain;
    struct rbd_chain_entry *entry = &chain->entries[chain->count];
    void *cluster = search->image->cluster;
    entry->layer = chain->count == 0 ? search->image->layers[0] : entry[-1].layout.parent;
    int result = header_get_version(cluster, &entry->layer, &entry->version);
    result = result != 0 ? result : vol_rbd_read_layout(cluster, &entry->layer, &entry->layout);
    if (result != 0) {
        return search_failed(search, chain->count, entry->layer.pool_id, result);
    }
    chain->count++;
    return 0;
}

// The answers count only if they were given under the layouts that the search used: a flattened
// clone's parent may be removed, and an object map may be replaced. A removed pool has no objects.
// Returns 1 if a header has changed.
static int chain_confirm(struct search *search) {
    void *cluster = search->image->cluster;
    for (uint32_t depth = 0; depth < search->depth; depth++) {
        const struct rbd_chain_entry *entry = &search->chain->entries[depth];
        uint64_t version;
        int result = header_get_version(cluster, &entry->layer, &version);
        if (result != 0) {
            return search_failed(search, depth, entry->layer.pool_id, result);
        }
        if (version != entry->version) {
            search->chain->count = depth;
            return 1;
        }
        if (!vol_rbd_pool_exists(cluster, entry->layout.data_pool)) {
            return search_failed(search, depth, entry->layout.data_pool, -ENOENT);
        }
    }
    return 0;
}

// ---- Objects

static bool level_map_has(const struct level *level, uint64_t object) {
    return level->map == NULL ||
           vol_rbd_map_state((uint8_t *)level->map + RBD_MAP_STATES_AT, object) != RBD_MAP_ABSENT;
}

static bool level_may_have(const struct level *level, uint64_t object) {
    return !level->follows_map || level_map_has(level, object);
}

static uint64_t layout_count_objects(const struct rbd_layout *layout) {
    uint64_t set_size = layout->object_size * layout->stripe_count;
    uint64_t rest = howmany(layout->size % set_size, layout->stripe_unit);
    return layout->size / set_size * layout->stripe_count + MIN(rest, layout->stripe_count);
}

// A writer marks an object in the map before it creates it, or else marks the map as invalid.
// A map that is missing, too short, or damaged according to the OSD is not used.
static int level_load_map(struct level *level) {
    const struct rbd_layer *layer = level->layer;
    char name[RBD_OBJECT_NAME_SIZE];
    vol_rbd_map_name(layer->image_id, layer->snapshot_id, name);
    size_t size;
    uint64_t entries = 0, needed = layout_count_objects(level->layout);
    int result = vol_rbd_call_method(level->headers, name, "object_map_load", &level->map, &size);
    if (result == 0 && size >= RBD_MAP_STATES_AT + howmany(needed, 4)) {
        memcpy(&entries, level->map + MAP_COUNT_AT, sizeof(entries));
    }
    if (le64toh(entries) < needed) {
        vol_ceph.rados_buffer_free(level->map);
        level->map = NULL;
    }
    return result == -ETIMEDOUT ? result : 0;
}

// The first set from `set` on that may have an object.
static uint64_t level_skip_empty(struct level *level, uint64_t set) {
    uint64_t width = level->layout->stripe_count;
    if (set >= level->empty_until_set) {
        uint64_t object = set * width;
        uint64_t end = MIN(level->end_set * width, layout_count_objects(level->layout));
        while (object < end && !level_may_have(level, object)) {
            object++;
        }
        level->empty_until_set = object == end ? level->end_set : object / width;
    }
    return level->empty_until_set;
}

static int level_query(struct level *level, uint64_t set) {
    const struct rbd_layout *layout = level->layout;
    uint64_t sets = MIN(howmany(BATCH, layout->stripe_count), level->end_set - set);
    level->first = set * layout->stripe_count;
    level->count = MIN(sets * layout->stripe_count, layout_count_objects(layout) - level->first);
    for (uint64_t i = 0; i < level->count; i++) {
        struct rbd_object *object = &level->objects[i];
        *object = (struct rbd_object){.result = -ENOENT};
        if (level_may_have(level, level->first + i)) {
            snprintf(object->name, sizeof(object->name), "%s.%016" PRIx64, layout->prefix,
                     level->first + i);
        }
    }
    return vol_rbd_stat_objects(level->data, level->objects, level->count);
}

// Shortens `run` to what one object, or the absence of objects, says about `offset`.
// Returns 1 if the layer has no object there.
static int level_describe(struct level *level, uint64_t offset, struct rbd_run *run) {
    const struct rbd_layout *layout = level->layout;
    uint64_t set = offset / level->set_size, next = level_skip_empty(level, set);
    if (next > set) {
        run->length = MIN(run->length, next * level->set_size - offset);
        return 1;
    }
    uint64_t unit = offset % level->set_size / layout->stripe_unit;
    uint64_t number = set * layout->stripe_count + unit % layout->stripe_count;
    uint64_t within = offset % layout->stripe_unit;
    run->length = MIN(run->length, layout->stripe_unit - within);
    within += unit / layout->stripe_count * layout->stripe_unit;
    int result = number < level->first + level->count ? 0 : level_query(level, set);
    if (result != 0) {
        return result;
    }
    assert(number >= level->first && number - level->first < level->count);
    const struct rbd_object *object = &level->objects[number - level->first];
    if (object->result == -ENOENT) {
        return 1;
    }
    if (!level_map_has(level, number)) {
        return 0;
    }
    run->data = within < object->size;
    run->length = run->data ? MIN(run->length, object->size - within) : run->length;
    return 0;
}

// ---- Searching

static int search_open_level(struct search *search, uint32_t depth) {
    const struct rbd_layer *layer = &search->chain->entries[depth].layer;
    const struct rbd_layout *layout = &search->chain->entries[depth].layout;
    struct level *level =
        calloc(1, sizeof(*level) + (BATCH + layout->stripe_count) * sizeof(level->objects[0]));
    if (level == NULL) {
        return vol_rbd_failed(search->image, -ENOMEM, "block status");
    }
    search->levels[depth] = level;
    level->layer = layer;
    level->layout = layout;
    level->set_size = layout->object_size * layout->stripe_count;
    level->end_set = howmany(MIN(search->end, layout->size), level->set_size);
    int result = vol_rbd_enter_pool(search->image->cluster, layer, layout->data_pool, &level->data);
    if (result != 0) {
        return search_failed(search, depth, layout->data_pool, result);
    }
    vol_ceph.rados_ioctx_snap_set_read(level->data, layer->snapshot_id);
    uint64_t queries = (MIN(search->end, layout->size) - search->offset) / layout->object_size;
    level->follows_map = layer->snapshot_id != RBD_NO_SNAPSHOT || !layout->had_snapshot;
    bool saves_time = level->follows_map &&
                      queries > BATCH + layout_count_objects(layout) / MAP_ENTRIES_PER_QUERY;
    bool may_expose_parent = layout->had_snapshot && search->offset < layout->overlap;
    if (layout->has_valid_map && (saves_time || may_expose_parent)) {
        result = vol_rbd_enter_pool(search->image->cluster, layer, layer->pool_id, &level->headers);
        result = result != 0 ? result : level_load_map(level);
    }
    return result == 0 ? 0 : search_failed(search, depth, layer->pool_id, result);
}

static void level_close(struct level *level) {
    if (level->headers != NULL) {
        vol_ceph.rados_ioctx_destroy(level->headers);
    }
    if (level->data != NULL) {
        vol_ceph.rados_ioctx_destroy(level->data);
    }
    vol_ceph.rados_buffer_free(level->map);
    free(level);
}

// The run that starts at the search's offset.
static int search_describe(struct search *search, struct rbd_run *run) {
    uint64_t offset = search->offset;
    *run = (struct rbd_run){.length = search->end - offset, .data = true};
    for (uint32_t depth = 0; depth < RBD_CHAIN_MAX; depth++) {
        int result = depth < search->chain->count ? 0 : chain_extend(search);
        if (result != 0) {
            return result;
        }
        search->depth = MAX(search->depth, depth + 1);
        const struct rbd_layout *layout = &search->chain->entries[depth].layout;
        if (!layout->plain || offset >= layout->size) {
            return 0;
        }
        if (search->levels[depth] == NULL && (result = search_open_level(search, depth)) != 0) {
            return result;
        }
        run->length = MIN(run->length, layout->size - offset);
        if ((result = level_describe(search->levels[depth], offset, run)) <= 0) {
            return result == 0 ? 0 : search_failed(search, depth, layout->data_pool, result);
        }
        if (offset >= layout->overlap) {
            run->data = false;
            return 0;
        }
        run->length = MIN(run->length, layout->overlap - offset);
    }
    return 0;
}

// A block with any data is data. False: there is no room.
static bool search_add(struct search *search, struct rbd_runs *runs, struct rbd_run run) {
    uint64_t end = search->offset + run.length;
    if (!run.data && end < search->end) {
        uint64_t aligned = end - end % VOL_BLOCK;
        run.data = aligned <= search->offset;
        end = run.data ? end : aligned;
    }
    if (run.data) {
        end = MIN(howmany(end, VOL_BLOCK) * VOL_BLOCK, search->end);
    }
    if (runs->count == 0 || runs->found[runs->count - 1].data != run.data) {
        if (runs->count == runs->capacity) {
            return false;
        }
        runs->found[runs->count++] = (struct rbd_run){.data = run.data};
    }
    runs->found[runs->count - 1].length += end - search->offset;
    search->offset = end;
    return true;
}

int vol_rbd_find_holes(struct rbd_image *image, struct rbd_chain *chain, struct rbd_runs *runs) {
    assert(runs->offset < runs->end && runs->capacity > 0 && runs->capacity <= RBD_RUNS_MAX);
    struct search search = {image, chain, .offset = runs->offset, .end = runs->end};
    uint64_t deadline_ns = cg_now_ns() + SEARCH_NS;
    struct rbd_run run;
    int result;
    runs->count = 0;
    while ((result = search_describe(&search, &run)) == 0 && search_add(&search, runs, run) &&
           search.offset < search.end && cg_now_ns() < deadline_ns) {
    }
    for (uint32_t depth = 0; depth < search.depth; depth++) {
        if (search.levels[depth] != NULL) {
            level_close(search.levels[depth]);
        }
    }
    // Also after an error, which an outdated layout may have caused.
    int confirmed = result == -ETIMEDOUT ? 0 : chain_confirm(&search);
    if (confirmed == 1) {
        runs->count = 0;
        return 0;
    }
    return confirmed != 0 ? confirmed : result;
}
