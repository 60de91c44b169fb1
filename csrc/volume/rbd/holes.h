// SPDX-License-Identifier: BSD-3-Clause
//
// Finds the ranges of an image that certainly read as zeros.
//
// rbd_diff_iterate2 cannot do that: it drops errors, aborts on some migrating images, and is fast
// only in a mode that takes the lock. This code asks the OSDs itself, and changes nothing.
#ifndef CG_VOLUME_RBD_HOLES_H
#define CG_VOLUME_RBD_HOLES_H

#include "volume/rbd/image.h"

#define RBD_CHAIN_MAX 32U // what older ancestors cover counts as data
#define RBD_RUNS_MAX  513U

// The image and its ancestors, as far as searches have needed them. Zero at first.
struct rbd_chain {
    uint32_t count;
    struct rbd_chain_entry {
        struct rbd_layer layer;
        struct rbd_layout layout;
        uint64_t version; // of the header, before the layout was read
    } entries[RBD_CHAIN_MAX];
};

struct rbd_runs {
    uint64_t offset;
    uint64_t end;
    uint32_t capacity; // at most RBD_RUNS_MAX

    // The result: holes and data alternate, and change at multiples of 4 KiB.
    uint32_t count;
    struct rbd_run {
        uint64_t length;
        bool data;
    } found[RBD_RUNS_MAX];
};

// Describes the range from its start, as far as `capacity` and about a second allow. `count` is 0
// if a header has changed meanwhile. -ETIMEDOUT: an OSD is silent. Both cases call for a
// repetition. It blocks, and reports errors as the functions of image.h do.
int vol_rbd_find_holes(struct rbd_image *image, struct rbd_chain *chain, struct rbd_runs *runs);

#endif
