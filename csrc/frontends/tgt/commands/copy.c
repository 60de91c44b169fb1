// SPDX-License-Identifier: GPL-2.0-only
//
// A copy has one internal command for each LUN that it reads and for each LUN that it writes. All
// of them run from the copy's start to its end, and the copy ends when one of them does. So fencing
// on one LUN also stops a copy that is waiting for the other.
//
// A segment is copied in windows, with one IO at a time: the source's block status, one read, and
// then a write for each run of data and a trim for each hole.
#include "frontends/tgt/commands/copy.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "frontends/tgt/lun/internal.h"
#include "frontends/tgt/lun/pursuit.h"
#include "frontends/tgt/scsi/limits.h"
#include "frontends/tgt/scsi/zero.h"

#define WINDOW_BYTES (2U << 20)
#define EXTENTS_MAX  (WINDOW_BYTES / BS_PHYSICAL_BLOCK + 1)
// Each hole costs two IOs. Further holes below the unmap granularity are written as zeros, so that
// a copy of fragmented data still meets its deadline.
#define SMALL_HOLES_MAX 512U

// One for each device and side. The last one does no IO: it lets PREEMPT AND ABORT find a copy on
// the addressed LUN, if that is neither a source nor a destination.
#define PARTS_MAX (COPY_DEVICES_MAX * COPY_SIDES + 1)

struct copy {
    struct copy_manager *manager;
    struct bs_command *command; // EXTENDED COPY itself
    struct copy_list list;
    struct bs_internal parts[PARTS_MAX];
    bool ending;
    uint64_t deadline_ns; // monotonic
    uint32_t copied;      // bytes of all segments
    unsigned small_holes;

    unsigned segment;
    uint64_t window_start; // bytes into the segment
    uint64_t window_length;
    uint64_t window_done; // bytes of the window that the destination has
    unsigned extent;      // the one that contains window_done

    // One allocation, so that IO in flight can take all of it over. Extents have source offsets.
    uint8_t *buffer;
    uint32_t buffer_size;
    struct cg_extent *extents;
    unsigned extent_count;
};

static uint64_t smaller(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

// ---- Ending

static void copy_record(struct copy *copy, enum copy_state state) {
    if (!copy->list.has_id) {
        return;
    }
    struct copy_result result = {
        .nexus_id = host_session(copy->command->cmd),
        .list_id = copy->list.id,
        .state = state,
        .segments = (uint16_t)smaller(copy->segment + 1, copy->list.segment_count),
        .bytes = copy->copied,
    };
    copy_results_put(&copy->manager->results, result);
}

static void copy_end(struct copy *copy, struct bs_status status) {
    assert(!copy->ending && copy->manager->running > 0);
    copy->ending = true;
    for (unsigned i = 0; i < PARTS_MAX; i++) {
        bs_internal_stop(&copy->parts[i]);
        if (bs_internal_lost_buffer(&copy->parts[i])) {
            copy->buffer = NULL;
        }
    }
    copy_record(copy, status.status == SAM_GOOD ? COPY_SUCCEEDED : COPY_FAILED);
    copy->manager->running--;
    struct bs_command *command = copy->command;
    free(copy->buffer);
    free(copy);
    bs_command_end(command, status);
}

// An initiator attributes a status to the LUN that it addressed. NOT READY from another LUN would
// make it leave a working path.
static struct bs_status status_of_other_lun(struct bs_status status) {
    if (status.status == SAM_TASK_ABORTED) {
        return BS_CHECK(KEY_COPY_ABORTED, ASC_COPY_DEVICE_FAILURE);
    }
    if (status.status != SAM_CHECK_CONDITION || status.key == KEY_DATA_PROTECT) {
        return status;
    }
    return BS_CHECK(KEY_COPY_ABORTED, status.key == KEY_NOT_READY ? ASC_COPY_DEVICE_NOT_REACHABLE
                                                                  : ASC_COPY_DEVICE_FAILURE);
}

static void copy_part_ended(struct bs_internal *part, struct bs_status status) {
    struct copy *copy = part->owner;
    if (copy->ending) {
        return;
    }
    assert(status.status != SAM_GOOD);
    if (host_is_marked(copy->command->cmd)) {
        status = BS_ABORTED;
    } else if (part->lun != copy->command->lun) {
        status = status_of_other_lun(status);
    }
    copy_end(copy, status);
}

static void copy_abort(struct bs_command *command) {
    copy_end(command->argument, BS_ABORTED);
}

void copy_stop_using(struct bs_lun *lun) {
    for (unsigned i = 0; i < BS_SLOTS; i++) {
        struct scsi_cmd *cmd = lun->commands[i].cmd;
        struct bs_internal *part = cmd != NULL ? bs_internal_of(cmd) : NULL;
        if (part != NULL) {
            copy_end(part->owner, BS_CHECK(KEY_COPY_ABORTED, ASC_COPY_DEVICE_NOT_REACHABLE));
        }
    }
}

// ---- IO

static struct bs_internal *copy_part_of(struct copy *copy, unsigned segment, enum copy_side side) {
    return &copy->parts[copy->list.segments[segment].device[side] * COPY_SIDES + side];
}

static struct bs_command *copy_part(struct copy *copy, enum copy_side side) {
    return copy_part_of(copy, copy->segment, side)->command;
}

// Where the window starts on one side, in bytes.
static uint64_t copy_window_offset(const struct copy *copy, enum copy_side side) {
    return copy->list.segments[copy->segment].offset[side] + copy->window_start;
}

// Submits IO for `length` bytes at `start` within the window. Only the part that does IO has a
// deadline, because the wait for one volume's limits must not count on the other volume.
static void copy_submit(struct copy *copy, enum copy_side side, enum cg_op op, uint32_t flags,
                        uint64_t start, uint64_t length) {
    assert(length > 0 && start + length <= copy->window_length);
    struct bs_command *part = copy_part(copy, side);
    uint64_t bytes = op == CG_OP_READ || op == CG_OP_WRITE ? length : 0;
    if (part->done + bytes > BS_TRANSFER_MAX) {
        part->done = 0;
        part->queued = false; // it waits for the limits again, as the next READ or WRITE would
    }
    part->done += bytes;
    part->iov[0] = (struct iovec){bytes > 0 ? copy->buffer + start : NULL, bytes};
    part->io.op = op;
    part->io.flags = flags;
    part->io.offset = copy_window_offset(copy, side) + start;
    part->io.length = length;
    part->io.iov = part->iov;
    part->io.iovcnt = bytes > 0 ? 1 : 0;
    part->io.extents = copy->extents;
    part->io.extent_capacity = EXTENTS_MAX;
    part->deadline_ns = copy->deadline_ns;
    bs_command_submit(part);
}

static bool is_hole(const struct cg_extent *extent) {
    return (extent->flags & CG_EXTENT_HOLE) != 0;
}

// Where an extent ends within the window.
static uint64_t copy_extent_end(const struct copy *copy, unsigned index) {
    const struct cg_extent *extent = &copy->extents[index];
    return extent->offset + extent->length - copy_window_offset(copy, COPY_SOURCE);
}

static void copy_write_next(struct copy *copy) {
    while (copy_extent_end(copy, copy->extent) <= copy->window_done) {
        copy->extent++;
    }
    assert(copy->extent < copy->extent_count);
    uint64_t start = copy->window_done;
    struct zero_piece piece = {CG_OP_WRITE, 0, copy_extent_end(copy, copy->extent) - start};
    if (is_hole(&copy->extents[copy->extent])) {
        bool thin = copy_part(copy, COPY_DESTINATION)->lun->thin;
        piece = zero_first(copy_window_offset(copy, COPY_DESTINATION) + start, piece.length, thin);
    }
    copy_submit(copy, COPY_DESTINATION, piece.op, piece.flags, start, piece.length);
}

// Joins neighbouring extents that need the same IO.
static void copy_merge_extents(struct copy *copy, unsigned count) {
    copy->extent_count = 0;
    for (unsigned i = 0; i < count; i++) {
        struct cg_extent extent = copy->extents[i];
        if (is_hole(&extent) && extent.length < BS_UNMAP_GRANULARITY &&
            copy->small_holes++ >= SMALL_HOLES_MAX) {
            extent.flags = CG_EXTENT_DATA;
        }
        if (i > 0 && is_hole(&copy->extents[copy->extent_count - 1]) == is_hole(&extent)) {
            copy->extents[copy->extent_count - 1].length += extent.length;
        } else {
            copy->extents[copy->extent_count++] = extent;
        }
    }
}

// Reads from the first to the last byte of data. Holes and data alternate.
static void copy_read_window(struct copy *copy, unsigned extent_count) {
    assert(extent_count > 0 && extent_count <= EXTENTS_MAX);
    copy_merge_extents(copy, extent_count);
    unsigned last = copy->extent_count - 1;
    copy->window_length = copy_extent_end(copy, last);
    uint64_t start = is_hole(&copy->extents[0]) ? copy->extents[0].length : 0;
    uint64_t end =
        copy->window_length - (is_hole(&copy->extents[last]) ? copy->extents[last].length : 0);
    if (start < end) {
        copy_submit(copy, COPY_SOURCE, CG_OP_READ, 0, start, end - start);
    } else {
        copy_write_next(copy);
    }
}

static void copy_next_window(struct copy *copy) {
    copy->window_start += copy->window_length;
    while (copy->window_start == copy->list.segments[copy->segment].length) {
        copy->window_start = 0;
        if (++copy->segment == copy->list.segment_count) {
            copy_end(copy, BS_GOOD);
            return;
        }
    }
    uint64_t left = copy->list.segments[copy->segment].length - copy->window_start;
    copy->window_length = smaller(left, WINDOW_BYTES);
    copy->window_done = 0;
    copy->extent = 0;
    copy_record(copy, COPY_RUNNING);
    copy_submit(copy, COPY_SOURCE, CG_OP_BLOCK_STATUS, 0, 0, copy->window_length);
}

static void copy_io_done(struct bs_command *part) {
    struct copy *copy = part->argument;
    const struct cg_io *io = &part->io;
    if (io->result != 0) {
        bs_command_end_result(part, io->result);
        return;
    }
    if (part->stopped.status != SAM_GOOD) {
        bs_command_end(part, part->stopped); // fencing must not wait for the other volume
        return;
    }
    copy->deadline_ns = part->deadline_ns;
    part->deadline_ns = UINT64_MAX;
    if (io->op == CG_OP_BLOCK_STATUS) {
        copy_read_window(copy, io->extent_count);
        return;
    }
    if (io->op != CG_OP_READ) {
        copy->window_done += io->length;
        copy->copied += (uint32_t)io->length;
    }
    if (copy->window_done < copy->window_length) {
        copy_write_next(copy);
    } else {
        copy_next_window(copy);
    }
}

// ---- Starting

// Returns false if the LUN refuses the part. The copy then ends, and may be freed already.
static bool copy_start_part(struct copy *copy, struct bs_internal *part, struct bs_lun *lun,
                            enum copy_side side) {
    part->ended = copy_part_ended;
    part->owner = copy;
    if (!bs_internal_start(part, copy->command->cmd, lun, side == COPY_DESTINATION, copy->buffer,
                           copy->buffer_size)) {
        return false;
    }
    copy->deadline_ns = smaller(copy->deadline_ns, part->command->deadline_ns);
    part->command->deadline_ns = UINT64_MAX;
    part->command->argument = copy;
    part->command->next = copy_io_done;
    return true;
}

static bool copy_start_parts(struct copy *copy) {
    struct bs_lun *addressed = copy->command->lun;
    bool uses_addressed = false;
    for (unsigned i = 0; i < copy->list.segment_count; i++) {
        for (enum copy_side side = 0; side < COPY_SIDES; side++) {
            struct bs_lun *lun = copy->list.devices[copy->list.segments[i].device[side]].unit;
            struct bs_internal *part = copy_part_of(copy, i, side);
            if (part->command == NULL && !copy_start_part(copy, part, lun, side)) {
                return false;
            }
            uses_addressed |= lun == addressed;
        }
    }
    return uses_addressed ||
           copy_start_part(copy, &copy->parts[PARTS_MAX - 1], addressed, COPY_SOURCE);
}

static uint32_t whole_blocks(uint64_t bytes) {
    return (uint32_t)((bytes + BS_PHYSICAL_BLOCK - 1) / BS_PHYSICAL_BLOCK * BS_PHYSICAL_BLOCK);
}

int copy_start(struct copy_manager *manager, struct bs_command *command,
               const struct copy_list *list) {
    assert(list->segment_count > 0);
    uint32_t data_size = 0;
    for (unsigned i = 0; i < list->segment_count; i++) {
        uint32_t window = whole_blocks(smaller(list->segments[i].length, WINDOW_BYTES));
        data_size = window > data_size ? window : data_size;
    }
    uint32_t size = data_size + whole_blocks(EXTENTS_MAX * sizeof(struct cg_extent));
    struct copy *copy = calloc(1, sizeof(*copy));
    uint8_t *buffer = aligned_alloc(BS_PHYSICAL_BLOCK, size);
    if (copy == NULL || buffer == NULL) {
        free(copy);
        free(buffer);
        return -ENOMEM;
    }
    copy->manager = manager;
    copy->command = command;
    copy->list = *list;
    copy->deadline_ns = command->deadline_ns;
    copy->buffer = buffer;
    copy->buffer_size = size;
    copy->extents = (struct cg_extent *)(void *)(buffer + data_size);
    command->argument = copy;
    command->abort = copy_abort;
    manager->running++;
    if (copy_start_parts(copy)) {
        copy_next_window(copy);
    }
    return 0;
}
