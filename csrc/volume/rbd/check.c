// SPDX-License-Identifier: BSD-3-Clause
//
// Checks that all data of a linked image can be read: before librbd opens it, and while it is open.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "volume/rbd/image.h"

#define LAYERS_MAX     1024U
#define POOL_NAME_SIZE 256U

static bool check_is_denied(int result) {
    return result == -EPERM || result == -EACCES;
}

static void check_name_pool(struct rbd_image *image, int64_t id, char name[POOL_NAME_SIZE]) {
    if (vol_ceph.rados_pool_reverse_lookup(image->cluster, id, name, POOL_NAME_SIZE) < 0) {
        snprintf(name, POOL_NAME_SIZE, "%" PRId64, id);
    }
}

static bool check_writes(const struct rbd_image *image, const struct rbd_layer *layer) {
    return layer == image->layers && !image->link.has_snapshotId;
}

static int check_removed(struct rbd_image *image) {
    return vol_rbd_refuse(
        image, RBD_REMOVED,
        "it was removed from Ceph, or has migrated; repeat `copygate volume link` "
        "with the new image (and --replace if its name differs), or unlink the volume");
}

int vol_rbd_pool_failed(struct rbd_image *image, const struct rbd_layer *layer, int64_t pool_id,
                        int result) {
    const char *whose = layer == image->layers ? "the image" : "a parent of the image";
    char pool[POOL_NAME_SIZE];
    check_name_pool(image, pool_id, pool);
    if (check_is_denied(result)) {
        return vol_rbd_refuse(
            image, -EACCES,
            "client.%s lacks the OSD capability 'profile %s pool=%s%s%s' for %s; add it with "
            "`ceph auth caps`",
            image->link.user, check_writes(image, layer) ? "rbd" : "rbd-read-only", pool,
            layer->pool_namespace[0] != '\0' ? " namespace=" : "", layer->pool_namespace, whose);
    }
    if (result == -ENOENT && layer == image->layers && pool_id == layer->pool_id) {
        return check_removed(image);
    }
    if (result == -ENOENT) {
        return vol_rbd_refuse(image, -EIO,
                              "the data of %s in pool %s was removed from Ceph; restore the image, "
                              "and run `copygate volume link --replace`",
                              whose, pool);
    }
    char what[POOL_NAME_SIZE + 32];
    snprintf(what, sizeof(what), "cannot read pool %s", pool);
    return vol_rbd_failed(image, result, what);
}

// librbd aborts on some migrating images, and the end of a migration removes data that it reads.
static int check_migration(struct rbd_image *image, const struct rbd_layer *layer) {
    bool migrating;
    int result = vol_rbd_read_migration(image->cluster, layer, &migrating);
    if (result != 0) {
        return vol_rbd_pool_failed(image, layer, layer->pool_id, result);
    }
    bool is_parent = layer != image->layers;
    if (!migrating) {
        return 0;
    }
    return vol_rbd_refuse(image, -EIO,
                          "%s is migrating; finish with `rbd migration execute` and `rbd migration "
                          "commit`%s, or run `rbd migration abort`",
                          is_parent ? "a parent of the image" : "the image",
                          is_parent ? "" : " and repeat `copygate volume link`");
}

static int check_layer(struct rbd_image *image, const struct rbd_layer *layer,
                       struct rbd_layer *parent) {
    int result = check_migration(image, layer);
    if (result != 0) {
        return result;
    }
    int64_t data_pool;
    result = vol_rbd_read_data_pool(image->cluster, layer, &data_pool);
    result = result != 0 ? result : vol_rbd_read_parent(image->cluster, layer, parent);
    if (result == 0 && check_writes(image, layer) && data_pool != layer->pool_id) {
        result = vol_rbd_try_pool(image->cluster, layer, layer->pool_id, true);
    }
    if (result != 0) {
        return vol_rbd_pool_failed(image, layer, layer->pool_id, result);
    }
    result = vol_rbd_try_pool(image->cluster, layer, data_pool, check_writes(image, layer));
    return result == 0 ? 0 : vol_rbd_pool_failed(image, layer, data_pool, result);
}

static int check_layers(struct rbd_image *image) {
    const curve_mds_RbdLink *link = &image->link;
    struct rbd_layer next = {
        .pool_id = link->poolId,
        .snapshot_id = link->has_snapshotId ? link->snapshotId : RBD_NO_SNAPSHOT,
    };
    _Static_assert(sizeof(next.pool_namespace) == sizeof(link->poolNamespace), "options");
    _Static_assert(sizeof(next.image_id) == sizeof(link->imageId), "options");
    memcpy(next.pool_namespace, link->poolNamespace, sizeof(next.pool_namespace));
    memcpy(next.image_id, link->imageId, sizeof(next.image_id));
    int result = 0;
    while (result == 0 && next.pool_id >= 0) {
        struct rbd_layer *layers =
            image->layer_count < LAYERS_MAX
                ? reallocarray(image->layers, image->layer_count + 1, sizeof(next))
                : NULL;
        if (layers == NULL) {
            return vol_rbd_refuse(image, -EIO, "it has too many parents; use `rbd flatten`");
        }
        image->layers = layers;
        layers[image->layer_count] = next;
        result = check_layer(image, &layers[image->layer_count++], &next);
    }
    return result;
}

// A removed snapshot has no name, although Ceph keeps it for its clones.
static int check_snapshot(struct rbd_image *image, struct rbd_snapshot *snapshot) {
    const struct rbd_layer *layer = image->layers;
    int result = vol_rbd_read_snapshot(image->cluster, layer, snapshot);
    if (result != 0) {
        return vol_rbd_pool_failed(image, layer, layer->pool_id, result);
    }
    return snapshot->trashed ? check_removed(image) : 0;
}

static int check_name(struct rbd_image *image) {
    const struct rbd_layer *layer = image->layers;
    char pool[POOL_NAME_SIZE], name[RBD_NAME_SIZE];
    struct rbd_snapshot snapshot = {.name = ""};
    int result = vol_rbd_read_name(image->cluster, layer, name);
    if (result == -ENOENT) {
        result = check_migration(image, layer); // also notices that the image is gone
        return result != 0
                   ? result
                   : vol_rbd_refuse(image, RBD_TRASHED,
                                    "the image is in Ceph's trash; use `rbd trash restore`, "
                                    "or `copygate volume link --replace`");
    }
    if (result != 0) {
        return vol_rbd_pool_failed(image, layer, layer->pool_id, result);
    }
    if (!check_writes(image, layer) && (result = check_snapshot(image, &snapshot)) != 0) {
        return result;
    }
    check_name_pool(image, layer->pool_id, pool);
    int length = snprintf(image->name, sizeof(image->name), "%s/%s%s%s%s%s", pool,
                          layer->pool_namespace, layer->pool_namespace[0] != '\0' ? "/" : "", name,
                          check_writes(image, layer) ? "" : "@", snapshot.name);
    return length < 0 ? -EIO : 0;
}

int vol_rbd_check(struct rbd_image *image) {
    int result = check_layers(image);
    return result != 0 ? result : check_name(image);
}

// A parent's snapshot can be removed only when Ceph no longer counts this image among its
// descendants. Ceph marks a snapshot before it frees the data.
static int check_parent_remains(struct rbd_image *image, const struct rbd_layer *layer) {
    struct rbd_snapshot snapshot;
    int result = vol_rbd_read_snapshot(image->cluster, layer, &snapshot);
    if (result == -ENOENT || (result == 0 && snapshot.trashed && snapshot.clones == 0)) {
        return vol_rbd_refuse(image, -ESTALE,
                              "a former parent of the image was removed; open the volume again");
    }
    return result == 0 ? 0 : vol_rbd_pool_failed(image, layer, layer->pool_id, result);
}

int vol_rbd_confirm(struct rbd_image *image, uint64_t since_boot_ns) {
    if (since_boot_ns < image->confirmed_boot_ns) {
        return 0;
    }
    uint64_t began_boot_ns = cg_boottime_ns();
    int result = 0;
    for (uint32_t i = image->followed; result == 0 && i < image->layer_count; i++) {
        struct rbd_snapshot snapshot;
        result = i == 0 ? check_snapshot(image, &snapshot)
                        : check_parent_remains(image, &image->layers[i]);
    }
    if (result == 0) {
        image->confirmed_boot_ns = began_boot_ns;
    } else if (result == -ESTALE && image->locked) {
        // As the owner, librbd would run `rbd flatten` with the parents that it knows.
        vol_ceph.rbd_lock_release(image->handle);
    }
    return result == RBD_REMOVED ? -ENOENT : result;
}

// If librbd cannot open a new parent, it drops the old one. A read then aborts (Ceph 16) or returns
// zeros (Ceph 18). A write, or an `rbd flatten` that it runs as the lock's owner, loses the data.
static int check_lose_parent(struct rbd_image *image) {
    image->broken = -ESTALE;
    if (image->locked) {
        vol_ceph.rbd_lock_release(image->handle);
    }
    return -ESTALE;
}

static int check_new_parent(struct rbd_image *image, const struct rbd_layer *parent) {
    int64_t data_pool;
    int result = vol_rbd_read_data_pool(image->cluster, parent, &data_pool);
    if (result != 0) {
        vol_rbd_pool_failed(image, parent, parent->pool_id, result);
        return check_lose_parent(image);
    }
    return 0;
}

bool vol_rbd_new_parent_is_denied(const struct rbd_image *image) {
    struct rbd_layer parent;
    int64_t data_pool;
    return image->layer_count > 1 &&
           vol_rbd_read_parent(image->cluster, image->layers, &parent) == 0 &&
           parent.pool_id >= 0 && strcmp(parent.image_id, image->layers[1].image_id) != 0 &&
           check_is_denied(vol_rbd_read_data_pool(image->cluster, &parent, &data_pool));
}

// A flattened image needs no parent. A new parent is the destination of a migration, which librbd
// continues to read from the source.
static int check_parent(struct rbd_image *image) {
    struct rbd_layer parent;
    int result = vol_rbd_read_parent(image->cluster, image->layers, &parent);
    if (result != 0) {
        return vol_rbd_pool_failed(image, image->layers, image->layers->pool_id, result);
    }
    if (parent.pool_id < 0 || image->layer_count == 1) {
        image->followed = image->layer_count;
        return 0;
    }
    image->followed = strcmp(parent.image_id, image->layers[1].image_id) == 0 ? 2 : 1;
    return image->followed == 1 ? check_new_parent(image, &parent) : 0;
}

int vol_rbd_recheck(struct rbd_image *image) {
    int result = image->watching && image->layer_count > 1 ? check_parent(image) : 0;
    result = result != 0 ? result : check_name(image);
    return result == RBD_REMOVED || result == RBD_TRASHED ? -ENOENT : result;
}

static int check_size(struct rbd_image *image, uint64_t *size) {
    int result = vol_ceph.rbd_get_size(image->handle, size);
    if (result == -ENOENT || (result == 0 && *size == 0 && image->link.has_snapshotId)) {
        return check_removed(image);
    }
    return result == 0 ? 0
                       : vol_rbd_failed(image, result, "cannot read the image's changed header");
}

// Only the header tells a lost parent from a flattened image: without its parent, librbd 18 reports
// no overlap. The header is read last, because a flatten can end at any time.
static int check_parent_is_open(struct rbd_image *image) {
    struct rbd_linked_image opened;
    struct rbd_snap_spec snapshot;
    int result = vol_ceph.rbd_get_parent(image->handle, &opened, &snapshot);
    if (result == 0) {
        vol_ceph.rbd_linked_image_spec_cleanup(&opened);
        vol_ceph.rbd_snap_spec_cleanup(&snapshot);
    }
    struct rbd_layer parent;
    if (result == -ENOENT &&
        (vol_rbd_read_parent(image->cluster, image->layers, &parent) != 0 || parent.pool_id >= 0)) {
        vol_rbd_refuse(image, -ESTALE,
                       "librbd could not open the image's new parent; open the volume again");
        return check_lose_parent(image);
    }
    return 0;
}

// librbd does not repeat a failed refresh, and continues with a half-updated image. It reports the
// failure only to the call that has caused the refresh, which may be one of its own. So the header
// must be readable after each change, and librbd must still have the parent.
int vol_rbd_refresh(struct rbd_image *image, uint64_t *size) {
    if (image->broken != 0) {
        return image->broken;
    }
    unsigned changes = image->changes;
    bool changed = changes != image->refreshed;
    image->refreshed = changes;
    int result = changed ? check_parent(image) : 0;
    result = result != 0 ? result : check_size(image, size);
    if (result == 0 && changed && image->layer_count > 1) {
        result = check_parent_is_open(image);
    }
    return image->broken = result == 0 ? 0 : result == RBD_REMOVED ? -ENOENT : -ESTALE;
}
