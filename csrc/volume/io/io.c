// SPDX-License-Identifier: BSD-3-Clause
#include <assert.h>
#include <errno.h>
#include <string.h>

#include "volume/claim.h"
#include "volume/home.h"
#include "volume/io/io.h"
#include "volume/loop/client.h"

static uint64_t align_down(uint64_t value) {
    return value - value % VOL_BLOCK;
}

static bool aligned(const struct cg_io *io) {
    return io->offset % VOL_BLOCK == 0 && io->length % VOL_BLOCK == 0;
}

static bool iov_holds(const struct cg_io *io, uint64_t length) {
    uint64_t sum = 0;
    for (int i = 0; i < io->iovcnt && sum < length; i++) {
        sum += io->iov[i].iov_len;
    }
    return sum >= length;
}

static bool writes_only_missing(const struct cg_io *io) {
    return io->op == CG_OP_WRITE && (io->flags & CG_IO_ONLY_MISSING) != 0;
}

// 0, or why the IO cannot be done.
static int check(const struct cg_volume *volume, const struct cg_io *io) {
    uint64_t size = atomic_load_explicit(&volume->size, memory_order_relaxed);
    if (volume->closing) {
        return -ESHUTDOWN;
    }
    if (vol_io_error(volume) != 0) {
        return vol_io_error(volume);
    }
    if ((io->flags & CG_IO_WITHDRAWN) != 0) {
        return -ECANCELED;
    }
    if (volume->client->mode == CG_CLIENT_FOREIGN_LOOP &&
        volume->end.ios - volume->ancestry.asking > volume->sending.inflight_max) {
        return -EBUSY;
    }
    if (io->offset > size || io->length > size - io->offset) {
        return -EINVAL;
    }
    bool only_missing = writes_only_missing(io);
    if (only_missing && (!volume->can.snapshots || volume->snapshots.shown != 0)) {
        return -ENOTSUP;
    }
    if ((volume->flags & CG_OPEN_READ_ONLY) != 0 && !only_missing && io->op != CG_OP_READ &&
        io->op != CG_OP_BLOCK_STATUS && io->op != CG_OP_CHANGES && io->op != CG_OP_FLUSH) {
        return -EROFS;
    }
    switch (io->op) {
    case CG_OP_READ:
    case CG_OP_WRITE:
        return iov_holds(io, io->length) ? 0 : -EINVAL;
    case CG_OP_COMPARE_AND_WRITE:
        if (io->length > VOL_COMPARE_MAX) {
            return -EINVAL;
        }
        return iov_holds(io, 2 * io->length) ? 0 : -EINVAL;
    case CG_OP_BLOCK_STATUS:
        return io->extents != NULL && io->extent_capacity > 0 ? 0 : -EINVAL;
    case CG_OP_CHANGES:
        if (!volume->can.snapshots) {
            return -ENOTSUP;
        }
        return io->extents != NULL && io->extent_capacity > 0 && io->since > 0 ? 0 : -EINVAL;
    case CG_OP_WRITE_ZEROES:
        if ((io->flags & CG_IO_FAST_ZERO) != 0 &&
            !((io->flags & CG_IO_NO_HOLE) != 0 ? volume->can.zero_allocated : volume->can.zero)) {
            return -ENOTSUP;
        }
        return 0;
    case CG_OP_TRIM:
    case CG_OP_FLUSH:
        return 0;
    }
    return -EINVAL;
}

void vol_io_fail_all(struct cg_volume *volume) {
    int error = vol_io_error(volume);
    assert(error != 0);
    vol_throttle_fail(volume, error);
    vol_first_write_stop(volume, error);
    volume->engine->cancel(volume, error, true);
    vol_resume(volume);
}

static void on_transferred(struct vol_transfer *transfer) {
    vol_io_end(CG_CONTAINER_OF(transfer, struct vol_io, transfer), transfer->error);
}

enum vol_kind vol_io_kind(const struct cg_volume *volume, const struct cg_io *io) {
    switch (io->op) {
    case CG_OP_WRITE:
        return VOL_WRITE;
    case CG_OP_WRITE_ZEROES:
        return volume->can.zero ? VOL_WRITE_ZEROES : VOL_WRITE_ZERO_DATA;
    case CG_OP_TRIM:
        return volume->can.zero ? VOL_TRIM : VOL_WRITE_ZERO_DATA;
    case CG_OP_COMPARE_AND_WRITE:
        return VOL_COMPARE_AND_WRITE;
    case CG_OP_BLOCK_STATUS:
    case CG_OP_CHANGES:
        return VOL_BLOCK_STATUS;
    default:
        return VOL_READ;
    }
}

// One request of the store does it atomically.
static bool store_compares(const struct cg_volume *volume, const struct cg_io *io) {
    if (!volume->can.compare) {
        return false;
    }
    struct cg_piece piece;
    cg_split_next(&volume->layout, io->offset, io->length, volume->max_request / 2, &piece);
    return piece.length == io->length;
}

enum way {
    WAY_PLAIN,       // as it is, cut into requests
    WAY_READ_AROUND, // whole blocks around an unaligned read
    WAY_MERGE_WRITE, // read, merge, write
    WAY_MERGE_ZEROES,
    WAY_COMPARE, // read, compare, write
};

static enum way choose(const struct cg_volume *volume, const struct cg_io *io) {
    if (io->op == CG_OP_COMPARE_AND_WRITE) {
        return store_compares(volume, io) ? WAY_PLAIN : WAY_COMPARE;
    }
    if (volume->can.write_unaligned || aligned(io) ||
        (volume->can.read_unaligned && io->op == CG_OP_READ)) {
        return WAY_PLAIN;
    }
    switch (io->op) {
    case CG_OP_READ:
        return WAY_READ_AROUND;
    case CG_OP_WRITE:
        return WAY_MERGE_WRITE;
    case CG_OP_WRITE_ZEROES:
        return WAY_MERGE_ZEROES;
    default:
        return WAY_PLAIN;
    }
}

void vol_io_granted(struct vol_io *state) {
    switch (choose(state->transfer.volume, vol_io_public(state))) {
    case WAY_PLAIN:
        vol_transfer_start(&state->transfer);
        break;
    case WAY_READ_AROUND:
        vol_merge_read(state);
        break;
    case WAY_MERGE_WRITE:
        vol_merge_write(state);
        break;
    case WAY_MERGE_ZEROES:
        vol_merge_zeroes(state);
        break;
    case WAY_COMPARE:
        vol_merge_compare(state);
        break;
    }
}

static void on_range_deadline(struct cg_timer *timer) {
    struct vol_transfer *transfer = CG_CONTAINER_OF(timer, struct vol_transfer, timer);
    vol_io_end(CG_CONTAINER_OF(transfer, struct vol_io, transfer), -ETIMEDOUT);
}

// What changes data takes its range: plain writes share, what reads first excludes.
static void vol_io_change(struct vol_io *state) {
    struct vol_transfer *transfer = &state->transfer;
    if (transfer->length == 0) { // CG_IO_TAKE_OVER
        vol_io_end(state, 0);
        return;
    }
    enum way way = choose(transfer->volume, vol_io_public(state));
    struct cg_volume *volume = transfer->volume;
    uint64_t start = transfer->offset;
    uint64_t end = transfer->offset + transfer->length;
    if (!volume->can.write_unaligned) {
        start = align_down(start);
        end = align_down(end + VOL_BLOCK - 1);
    }
    if (cg_range_acquire(&volume->merging.ranges, &state->range, start, end, way != WAY_PLAIN)) {
        vol_io_granted(state);
        return;
    }
    transfer->resume = vol_io_granted;
    transfer->timer.fire = on_range_deadline;
    if (cg_timer_arm(volume->reactor, &transfer->timer, transfer->deadline_ns) != 0) {
        vol_io_end(state, -ENOMEM);
    }
}

// CurveBS has no trim: whole blocks get zeros, and the space goes back by whole segments (trim.c).
// False: there is no whole block.
static bool trim_blocks(struct vol_transfer *transfer, const struct cg_io *io) {
    transfer->trims = io->op == CG_OP_TRIM || (io->op == CG_OP_WRITE_ZEROES && !transfer->no_hole);
    if (io->op == CG_OP_TRIM) {
        uint64_t end = align_down(io->offset + io->length);
        transfer->offset = align_down(io->offset + VOL_BLOCK - 1);
        transfer->length = end > transfer->offset ? end - transfer->offset : 0;
    }
    return transfer->length > 0;
}

static void start_timeout(struct vol_io *state) {
    const struct cg_volume *volume = state->transfer.volume;
    const struct cg_io *io = vol_io_public(state);
    uint64_t timeout_ns =
        io->timeout_ms != 0 ? io->timeout_ms * CG_NS_PER_MS : volume->io_timeout_ns;
    state->transfer.deadline_ns = cg_reactor_now(volume->reactor) + timeout_ns;
}

static void vol_io_start(struct vol_io *state) {
    struct vol_transfer *transfer = &state->transfer;
    struct cg_volume *volume = transfer->volume;
    struct cg_io *io = vol_io_public(state);
    // A blocking caller has tried the local read itself, unless reads are limited.
    if (io->op == CG_OP_READ && io->iovcnt == 1 &&
        (io->done != cg_blocking_done || volume->throttle.reads_limited) &&
        volume->engine->read_now != NULL &&
        volume->engine->read_now(volume, io->iov->iov_base, io->length, io->offset, false) == 0) {
        vol_io_end(state, 0);
        return;
    }
    start_timeout(state);
    transfer->offset = io->offset;
    transfer->length = io->length;
    transfer->iov = io->iov;
    transfer->iovcnt = io->iovcnt;
    transfer->kind = vol_io_kind(volume, io);
    transfer->no_hole = (io->flags & CG_IO_NO_HOLE) != 0;
    transfer->changes = io->op == CG_OP_CHANGES;
    transfer->buffered =
        (io->flags & CG_IO_BUFFERED) != 0 && (volume->can.write_unaligned || aligned(io));
    transfer->only_missing = writes_only_missing(io);
    if (!volume->can.zero && !trim_blocks(transfer, io)) {
        vol_io_end(state, 0);
        return;
    }
    transfer->done = on_transferred;
    if (vol_kind_changes(transfer->kind) && volume->reads_only && !transfer->only_missing) {
        transfer->resume = vol_io_change;
        vol_first_write_wait(state);
    } else if (vol_kind_changes(transfer->kind)) {
        vol_io_change(state);
    } else if (io->op == CG_OP_READ && volume->engine->read_start != NULL &&
               volume->engine->read_start(state)) {
        return;
    } else {
        vol_io_granted(state);
    }
}

void vol_io_begin(struct cg_volume *volume, struct cg_io *io) {
    struct vol_io *state = vol_io_of(io);
    memset(state, 0, sizeof(*state));
    io->extent_count = 0;
    io->mismatch_offset = 0;
    struct vol_transfer *transfer = &state->transfer;
    transfer->volume = volume;
    transfer->view = volume->shared.view;
    state->began_ns = cg_reactor_now(volume->reactor);
    bool admitted = (io->flags & CG_IO_ADMITTED) != 0;
    if (admitted && io->op != CG_OP_CHANGES && io->since != 0) {
        assert(io->since <= state->began_ns);
        state->began_ns = io->since;
    }
    cg_list_init(&transfer->node);
    cg_list_init(&state->range.node);
    volume->end.ios++;
    cg_count(&volume->metrics.inflight, 1);
    int error = check(volume, io);
    if (error == 0 && io->length == 0 && (io->flags & CG_IO_TAKE_OVER) != 0 && volume->reads_only) {
        transfer->deadline_ns = state->began_ns + volume->io_timeout_ns;
        transfer->resume = vol_io_change;
        vol_first_write_wait(state);
        return;
    }
    if (error != 0 || io->length == 0 || io->op == CG_OP_FLUSH ||
        (writes_only_missing(io) && !volume->ancestry.needed)) {
        // FLUSH: every completed write is durable already.
        vol_io_end(state, error);
        return;
    }
    if (volume->throttle.active && !admitted) {
        transfer->resume = vol_io_start;
        vol_throttle_submit(state);
    } else {
        vol_io_start(state);
    }
}

void vol_status_progress(struct vol_io *state) {
    start_timeout(state);
}

bool vol_status_add(struct vol_io *state, uint64_t length, enum vol_extent extent) {
    static const uint32_t flags_of[] = {
        [VOL_EXTENT_HOLE] = CG_EXTENT_HOLE | CG_EXTENT_ZERO,
        [VOL_EXTENT_DATA] = CG_EXTENT_DATA,
        [VOL_EXTENT_PARENTS] = CG_EXTENT_PARENTS,
    };
    struct cg_io *io = vol_io_public(state);
    uint32_t flags = flags_of[extent];
    vol_status_progress(state);
    if (io->op == CG_OP_CHANGES) {
        flags = extent == VOL_EXTENT_HOLE ? 0 : CG_EXTENT_CHANGED;
    }
    uint64_t at = io->offset;
    if (io->extent_count > 0) {
        struct cg_extent *last = &io->extents[io->extent_count - 1];
        if (last->flags == flags) {
            last->length += length;
            return true;
        }
        at = last->offset + last->length;
    }
    if (io->extent_count == io->extent_capacity) {
        return false;
    }
    io->extents[io->extent_count++] =
        (struct cg_extent){.offset = at, .length = length, .flags = flags};
    return true;
}

int vol_iov_slice(const struct iovec *iov, int iovcnt, uint64_t skip, uint64_t length,
                  struct iovec *out) {
    int count = 0;
    for (int i = 0; length > 0; i++) {
        assert(i < iovcnt);
        if (skip >= iov[i].iov_len) {
            skip -= iov[i].iov_len;
            continue;
        }
        uint64_t run = iov[i].iov_len - skip;
        if (run > length) {
            run = length;
        }
        if (out != NULL) {
            out[count] = (struct iovec){(uint8_t *)iov[i].iov_base + skip, run};
        }
        count++;
        length -= run;
        skip = 0;
    }
    return count;
}
