// SPDX-License-Identifier: BSD-3-Clause
//
// What a disk, or the system, refuses: sectors that cannot be read, files that cannot be opened,
// calls that find no space.
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "simdisk_internal.h"

#define BLOCK 4096U // what the page cache reads at least

static struct lost *first_lost(const struct inode *inode, uint64_t offset, uint64_t length) {
    struct lost *first = NULL;
    CG_LIST_FOREACH (node, &inode->lost) {
        struct lost *lost = CG_CONTAINER_OF(node, struct lost, node);
        bool inside = lost->block * BLOCK < offset + length && (lost->block + 1) * BLOCK > offset;
        if (inside && (first == NULL || lost->block < first->block)) {
            first = lost;
        }
    }
    return first;
}

int simdisk_lose(struct simdisk *sim, const char *path, uint64_t offset, unsigned times) {
    const struct name *name = simdisk_find(&sim->seen, path);
    if (name == NULL) {
        return -ENOENT;
    }
    if (name->inode == NULL || offset >= name->inode->size) {
        return -EINVAL;
    }
    struct lost *lost = first_lost(name->inode, offset, 1);
    if (lost == NULL) {
        lost = simdisk_must(calloc(1, sizeof(*lost)));
        cg_list_push_back(&name->inode->lost, &lost->node);
    }
    lost->block = offset / BLOCK;
    lost->times = times;
    return 0;
}

static void forget(struct lost *lost) {
    cg_list_remove(&lost->node);
    free(lost);
}

void simdisk_lost_forget(struct inode *inode) {
    CG_LIST_FOREACH_SAFE (node, next, &inode->lost) {
        forget(CG_CONTAINER_OF(node, struct lost, node));
    }
}

uint64_t simdisk_readable(const struct inode *inode, uint64_t offset, uint64_t length) {
    const struct lost *lost = first_lost(inode, offset, length);
    if (lost == NULL) {
        return length;
    }
    return lost->block * BLOCK > offset ? lost->block * BLOCK - offset : 0;
}

int simdisk_read_error(struct inode *inode, uint64_t offset, uint64_t length) {
    struct lost *lost = first_lost(inode, offset, length);
    if (lost != NULL && lost->times != 0 && --lost->times == 0) {
        forget(lost);
    }
    return -EIO;
}

int simdisk_rewrite(struct inode *inode, uint64_t offset, uint64_t length) {
    struct lost *lost;
    while ((lost = first_lost(inode, offset, length)) != NULL) {
        if (lost->block * BLOCK < offset || (lost->block + 1) * BLOCK > offset + length) {
            return -EIO; // its other sectors would have to be read first
        }
        forget(lost);
    }
    return 0;
}

void simdisk_fail_open(struct simdisk *sim, unsigned nth, unsigned count, int error) {
    sim->open_error_in = nth;
    sim->open_errors = count;
    sim->open_error = error;
}

unsigned simdisk_open_errors_left(const struct simdisk *sim) {
    return sim->open_errors;
}

void simdisk_limit_handles(struct simdisk *sim, unsigned count) {
    sim->handles_max = count;
}

void simdisk_refuse(struct simdisk *sim, const char *path) {
    snprintf(sim->refused, sizeof(sim->refused), "%s", path != NULL ? path : "");
}

int simdisk_open_error(struct simdisk *sim, const char *path) {
    if (path[0] != '\0' && strcmp(path, sim->refused) == 0) {
        return -EMFILE;
    }
    if (sim->open_errors == 0) {
        return 0;
    }
    if (sim->open_error_in > 0) {
        sim->open_error_in--;
        return 0;
    }
    sim->open_errors--;
    return sim->open_error;
}

void simdisk_run_out(struct simdisk *sim, unsigned nth, unsigned count, int error) {
    sim->space_error_in = nth;
    sim->space_errors = count;
    sim->space_error = error;
    sim->space_refusals = 0;
}

unsigned simdisk_refused_for_space(const struct simdisk *sim) {
    return sim->space_refusals;
}

int simdisk_space_error(struct simdisk *sim) {
    if (sim->space_errors == 0) {
        return 0;
    }
    if (sim->space_error_in > 0) {
        sim->space_error_in--;
        return 0;
    }
    sim->space_errors--;
    sim->space_refusals++;
    return sim->space_error;
}

int simdisk_sync_space_error(struct simdisk *sim, struct inode *inode) {
    int error = simdisk_space_error(sim);
    if (error == 0 || cg_list_empty(&inode->unsynced)) {
        return error;
    }
    struct cg_list *node;
    while ((node = cg_list_pop_front(&inode->unsynced)) != NULL) {
        struct unsynced *write = CG_CONTAINER_OF(node, struct unsynced, node);
        if (simdisk_coin(sim)) {
            simdisk_settle(sim, inode, write, SETTLE_TORN);
        }
        free(write);
    }
    memcpy(inode->seen, inode->durable, inode->capacity);
    return error;
}
