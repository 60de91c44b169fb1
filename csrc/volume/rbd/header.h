// SPDX-License-Identifier: BSD-3-Clause
//
// Reads an image's metadata with the methods of the OSD class `rbd`, as the kernel's client does.
// librbd answers from what it has cached, and does not say which pool it cannot read.
// These functions block. They return 0, or a negative errno of librados.
#ifndef CG_VOLUME_RBD_HEADER_H
#define CG_VOLUME_RBD_HEADER_H

#include <stdbool.h>
#include <stdint.h>

#define RBD_NO_SNAPSHOT ((uint64_t)-2)
#define RBD_NAME_SIZE   512U

// An image or snapshot that holds data of a volume: the linked one, or an ancestor of that.
struct rbd_layer {
    int64_t pool_id;
    char pool_namespace[128];
    char image_id[64];
    uint64_t snapshot_id;
};

// Where a layer has its data.
struct rbd_layout {
    bool plain;         // only in its objects and its parent, as described here
    bool has_valid_map; // an object map, according to the header
    bool had_snapshot;  // at any time, so a rollback may have left its map stale
    uint64_t size;      // in bytes, like the next three
    uint64_t object_size;
    uint64_t stripe_unit;
    uint64_t overlap; // with the parent
    uint64_t stripe_count;
    int64_t data_pool;
    char prefix[96]; // of the objects' names
    struct rbd_layer parent;
};

struct rbd_snapshot {
    char name[RBD_NAME_SIZE];
    bool trashed; // it was removed, and lasts only as long as it has clones
    uint32_t clones;
};

// -ENOENT if the image is gone or in the trash.
int vol_rbd_read_name(void *cluster, const struct rbd_layer *layer, char name[RBD_NAME_SIZE]);

int vol_rbd_read_snapshot(void *cluster, const struct rbd_layer *layer, struct rbd_snapshot *out);
bool vol_rbd_may_have_snapshots(void *cluster, const struct rbd_layer *layer);
int vol_rbd_read_migration(void *cluster, const struct rbd_layer *layer, bool *migrating);
int vol_rbd_read_data_pool(void *cluster, const struct rbd_layer *layer, int64_t *pool_id);

// The parent's pool_id is negative if the layer inherits no data.
int vol_rbd_read_parent(void *cluster, const struct rbd_layer *layer, struct rbd_layer *parent);

// It takes several queries, between which the header may change. -ENOENT also for a snapshot whose
// removal has begun.
int vol_rbd_read_layout(void *cluster, const struct rbd_layer *layer, struct rbd_layout *out);

// Opens the layer's namespace in a pool. Close it with rados_ioctx_destroy.
int vol_rbd_enter_pool(void *cluster, const struct rbd_layer *layer, int64_t pool_id, void **pool);

// For a deleted pool, librados reports every object as missing.
bool vol_rbd_pool_exists(void *cluster, int64_t pool_id);

// Whether the user may read, or also write, the layer's namespace in a pool. Changes nothing.
// -ENOENT if the pool does not exist.
int vol_rbd_try_pool(void *cluster, const struct rbd_layer *layer, int64_t pool_id, bool write);

#endif
