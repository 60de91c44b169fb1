// SPDX-License-Identifier: BSD-3-Clause
//
// The object maps of a linked image, as Ceph stores them. While librbd has the lock, it works with
// a copy of the image's map, and does not see these changes. The functions block, return a negative
// errno of librados, and run on any thread.
#ifndef CG_VOLUME_RBD_MAP_H
#define CG_VOLUME_RBD_MAP_H

#include "volume/rbd/image.h"

#define RBD_MAP_STATES_AT 18U // in a map's object

// librbd makes no assumption about a pending object. Odd states mean that the object exists.
enum { RBD_MAP_ABSENT = 0, RBD_MAP_PRESENT = 1, RBD_MAP_PENDING = 2 };

// Two bits for each object, highest bits first.
static inline unsigned vol_rbd_map_shift(uint64_t index) {
    return 6 - 2 * (unsigned)(index % 4);
}

static inline unsigned vol_rbd_map_state(const uint8_t *states, uint64_t index) {
    return (unsigned)states[index / 4] >> vol_rbd_map_shift(index) & 3U;
}

// `name` has RBD_OBJECT_NAME_SIZE bytes.
void vol_rbd_map_name(const char *image_id, uint64_t snapshot_id, char *name);

// Reads the states of `count` objects from the image's map. `first` is a multiple of 4.
int vol_rbd_map_read(const struct rbd_image *image, uint64_t first, uint64_t count,
                     uint8_t *states);

// The state of one object in the image's map.
int vol_rbd_map_get(const struct rbd_image *image, uint64_t number);

// Changes an object's state in those maps of the image and its snapshots in which it is `from`.
int vol_rbd_map_change(const struct rbd_image *image, uint64_t number, uint8_t from, uint8_t to);

#endif
