// SPDX-License-Identifier: BSD-3-Clause
//
// The disk's free space: what may be promised to new blocks, and what happens when there is none.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/chunks/state.h"

#define INODES_KEPT 16U // free ones that are left to whoever else uses the disk

// With less room than this the disk is asked for its free space more often.
#define LOOK_OFTEN_BELOW       (UINT64_C(1) << 30) // bytes
#define LOOK_OFTEN_BELOW_FILES 4096U
#define LOOK_AGAIN_NS          (5 * CG_NS_PER_MS)

int cg_space_create(struct cg_store *store) {
    store->space = calloc(1, sizeof(*store->space));
    if (store->space == NULL) {
        return -ENOMEM;
    }
    store->space->store = store;
    return 0;
}

int cg_space_open(struct cg_store *store) {
    cg_space_look(store);
    return cg_reserve_open(&store->space->reserve, store->disk, store->options.reserve_bytes);
}

void cg_space_destroy(struct cg_store *store) {
    if (store->space != NULL) {
        cg_reserve_close(&store->space->reserve);
        free(store->space);
    }
}

// ---- What there is

void cg_space_look(struct cg_store *store) {
    struct cg_space *space = store->space;
    uint64_t free_bytes;
    uint64_t total_bytes;
    int result = store->disk->ops->space(store->disk, &free_bytes, &total_bytes);
    if (result != 0) {
        cg_log(CG_LOG_WARNING, "cannot query the disk's free space: %s", strerror(-result));
        return;
    }
    space->looked_ns = cg_reactor_now(store->reactor);
    space->free_bytes = free_bytes;
    space->total_bytes = total_bytes;
    result = store->disk->ops->inodes(store->disk, &space->free_inodes, &space->total_inodes);
    if (result != 0) {
        space->total_inodes = 0;
    }
}

static uint64_t available(const struct cg_space *space) {
    return space->free_bytes + space->reserve.held_bytes;
}

void cg_space_view(const struct cg_store *store, struct cg_space_view *out) {
    const struct cg_space *space = store->space;
    *out = (struct cg_space_view){
        .free_bytes = available(space),
        .total_bytes = space->total_bytes,
        .free_inodes = space->free_inodes,
        .total_inodes = space->total_inodes,
    };
}

uint64_t cg_space_room_to_follow(const struct cg_store *store) {
    uint64_t kept = store->options.reserve_bytes + store->space->claimed_bytes;
    uint64_t all = available(store->space);
    return all > kept && !store->space->over_quota ? all - kept : 0;
}

uint64_t cg_space_room(const struct cg_store *store) {
    uint64_t room = cg_space_room_to_follow(store);
    return room > store->options.held_back_bytes ? room - store->options.held_back_bytes : 0;
}

bool cg_space_allows_protection(const struct cg_store *store) {
    return cg_space_room(store) >= store->options.wal_bytes;
}

bool cg_space_without_inodes(const struct cg_store *store) {
    return store->space->total_inodes != 0 && store->space->free_inodes < INODES_KEPT;
}

static bool is_whole(const struct cg_space *space) {
    return space->reserve.held_bytes == space->reserve.full_bytes &&
           space->reserve.files == CG_RESERVE_FILES;
}

bool cg_space_short(const struct cg_store *store) {
    return !is_whole(store->space) || available(store->space) < store->options.reserve_bytes;
}

// ---- Promising and taking

bool cg_space_has_room(struct cg_store *store, uint64_t bytes, bool new_file) {
    const struct cg_space *space = store->space;
    bool scarce = cg_space_room(store) < bytes + LOOK_OFTEN_BELOW ||
                  (space->total_inodes != 0 && space->free_inodes < LOOK_OFTEN_BELOW_FILES);
    // Others take space too, the log's growth among them: near the end a second is a long time.
    if (scarce && cg_reactor_now(store->reactor) - space->looked_ns > LOOK_AGAIN_NS) {
        cg_space_look(store);
    }
    return cg_space_room(store) >= bytes && !(new_file && cg_space_without_inodes(store));
}

void cg_space_claim(struct cg_store *store, uint64_t bytes) {
    store->space->claimed_bytes += bytes;
}

void cg_space_unclaim(struct cg_store *store, uint64_t bytes) {
    assert(store->space->claimed_bytes >= bytes);
    store->space->claimed_bytes -= bytes;
}

void cg_space_taken(struct cg_store *store, uint64_t bytes) {
    uint64_t *free_bytes = &store->space->free_bytes;
    *free_bytes -= bytes < *free_bytes ? bytes : *free_bytes;
}

void cg_space_file_made(struct cg_store *store) {
    store->space->free_inodes -= store->space->free_inodes > 0;
}

void cg_space_given_back(struct cg_store *store) {
    store->space->looked_ns = 0;
}

// ---- The reserve

// The file system's free space does not show most quotas, nor a full Btrfs metadata area.
static void note_refusal(struct cg_space *space) {
    space->over_quota = space->over_quota || (space->reserve.full_bytes > 0 &&
                                              space->free_bytes > space->reserve.kept_bytes);
}

bool cg_space_make_room(struct cg_store *store, int64_t error) {
    struct cg_space *space = store->space;
    if (!cg_disk_no_space(error) || store->disk_error != 0) {
        return false;
    }
    cg_space_look(store);
    bool files = space->total_inodes != 0 && space->free_inodes == 0;
    if (!files) {
        note_refusal(space);
        files = error == -EDQUOT && space->reserve.held_bytes == 0; // the quota may be of inodes
    }
    if (files ? !cg_reserve_give_file(&space->reserve) : !cg_reserve_give(&space->reserve)) {
        return false;
    }
    if (!space->told) {
        space->told = true;
        cg_log(CG_LOG_WARNING, "the disk %s: using reserved space for essential writes",
               files ? "has no inodes left" : "is full");
    }
    return true;
}

bool cg_space_make_room_to_overwrite(struct cg_store *store, int64_t error) {
    store->space->copies_overwrites = store->space->copies_overwrites || cg_disk_no_space(error);
    return cg_space_make_room(store, error);
}

bool cg_space_overwrites_count(const struct cg_store *store) {
    return store->space->copies_overwrites && cg_reserve_low(&store->space->reserve);
}

uint64_t cg_space_missing(const struct cg_store *store) {
    return cg_reserve_missing(&store->space->reserve);
}

static void note_if_whole(struct cg_space *space) {
    if (space->reserve.held_bytes == space->reserve.full_bytes) {
        space->over_quota = space->copies_overwrites = false;
    }
    if (is_whole(space) && space->told) {
        space->told = false;
        cg_log(CG_LOG_INFO, "free space is available again: the reserve is restored");
    }
}

static void note_reserve(struct cg_space *space, int result) {
    struct cg_store *store = space->store;
    cg_reserve_measure(&space->reserve);
    cg_space_look(store);
    if (cg_disk_no_space(result) && !cg_space_without_inodes(store)) {
        cg_reserve_trim(&space->reserve);
        note_refusal(space);
    }
    note_if_whole(space);
    if (result == -EOPNOTSUPP || result == -ENOSYS) {
        cg_log(CG_LOG_WARNING, "the file system cannot preallocate files: no space is reserved");
        space->reserve.full_bytes = space->reserve.held_bytes;
    } else if (result < 0) {
        (void)cg_store_fault(store, CG_CALL_WRITE, result, "allocating the reserve");
    }
}

static void extend_call(struct cg_file_op *op) {
    const struct cg_space *space = CG_CONTAINER_OF(op, struct cg_space, op);
    op->result = cg_reserve_extend(&space->reserve, space->target);
}

static void extend_done(struct cg_file_op *op) {
    struct cg_space *space = CG_CONTAINER_OF(op, struct cg_space, op);
    space->store->file_ops--;
    space->growing = false;
    note_reserve(space, (int)op->result);
}

// True if the file may grow now, to space->target.
static bool may_grow(struct cg_space *space) {
    space->target = cg_reserve_target(&space->reserve, space->free_bytes, space->claimed_bytes);
    return space->target > space->reserve.held_bytes;
}

static void tend_log(struct cg_store *store) {
    const struct cg_reserve *reserve = &store->space->reserve;
    cg_wal_tend(store->wal, cg_reserve_missing(reserve), cg_reserve_low(reserve));
}

// Files are few, and made at once.
static void keep_files(struct cg_space *space) {
    if (space->total_inodes == 0 || space->free_inodes > INODES_KEPT + CG_RESERVE_FILES) {
        cg_reserve_keep_files(&space->reserve);
    }
}

void cg_space_tend(struct cg_store *store) {
    struct cg_space *space = store->space;
    cg_space_look(store);
    keep_files(space);
    note_if_whole(space);
    tend_log(store);
    if (store->disk_error != 0 || space->growing || !may_grow(space)) {
        return;
    }
    int result = cg_reserve_make(&space->reserve);
    if (result < 0) {
        note_reserve(space, result);
        return;
    }
    space->growing = true;
    store->file_ops++;
    space->op = (struct cg_file_op){
        .opcode = CG_FILE_CALL, .fd = -1, .call = extend_call, .done = extend_done};
    store->disk->ops->submit(store->disk, &space->op);
}

void cg_space_begin(struct cg_store *store) {
    struct cg_space *space = store->space;
    tend_log(store);
    cg_space_look(store);
    keep_files(space);
    if (may_grow(space)) {
        int result = cg_reserve_make(&space->reserve);
        note_reserve(space,
                     result < 0 ? result : cg_reserve_extend(&space->reserve, space->target));
        tend_log(store);
    }
}
