// SPDX-License-Identifier: GPL-2.0-only
#ifndef CG_FRONTENDS_TGT_COMMAND_H
#define CG_FRONTENDS_TGT_COMMAND_H

#include <sys/uio.h>

#include "frontends/tgt/lun/lun.h"

#define BS_COMMANDS_MAX  256U        // of a LUN, with IO under way; more get TASK SET FULL
#define BS_PURSUED_MAX   128U        // given up with IO under way; then no further change is begun
#define BS_PURSUED_BYTES (64U << 20) // of their data; then neither

#define BS_MDS_WAITERS_MAX (BS_COMMANDS_MAX * 3 / 4) // of them, that wait for an MDS that is down

// All that were running when the pursued ones reached their limit may be given up too.
#define BS_SLOTS (2 * BS_COMMANDS_MAX + BS_PURSUED_MAX)

#define BS_BATCH_MAX     32U  // IOs that one command has in flight together
#define BS_EXTRA_IOS_MAX 256U // of a LUN: those beyond each command's first

// A command with IO under way. One batch at a time: `io`, and what bs_command_add_io has added.
struct bs_command {
    struct cg_list node; // free
    struct bs_lun *lun;
    struct scsi_cmd *cmd;
    const uint8_t *cdb; // decides which reservations allow its IO; valid while `cmd` is
    struct cg_io io;
    struct cg_io *extra; // BS_BATCH_MAX - 1, or NULL
    unsigned extra_count;
    unsigned pending; // IOs of the batch that the core has; their `user` is set
    int result;       // of those that have ended
    struct iovec iov[2];
    struct cg_extent probe;   // for pursuit.c
    struct cg_volume *volume; // that `io` was submitted to
    unsigned adoptions;       // the LUN's, when the command began
    bool queued;              // it has passed the volume's limits: further IO does not wait
    bool fenced;              // a reservation change waits until the slot is released
    struct bs_status stopped; // see bs_command_stop; GOOD: it was not stopped
    bool under_way;           // the core has IO of the batch
    uint64_t sent_ns;         // when it got it, monotonic
    uint64_t deadline_ns;     // of the command, monotonic
    uint64_t offset;          // bytes
    uint64_t length;
    uint64_t done;  // bytes of `length` that are finished
    uint32_t step;  // the operation's
    void *scratch;  // freed at the end
    void *argument; // the operation's
    // Of a command that was given up, whose `cmd` is NULL: tgtd's buffer; its memory of the result.
    void *taken;
    uint32_t taken_bytes;
    struct bs_outcome *outcome;
    // The IO has ended with io.result. Calls bs_command_submit again or bs_command_end.
    void (*next)(struct bs_command *command);
    // Set while the command waits for something other than IO. Ends the command with BS_ABORTED.
    void (*abort)(struct bs_command *command);
};

// Begins a command that does not end at once: a slot, the deadline, tgtd told. NULL when the LUN
// has BS_COMMANDS_MAX already: return BS_FULL then.
struct bs_command *bs_command_begin(struct bs_lun *lun, struct scsi_cmd *cmd);
#define BS_FULL SAM_TASK_SET_FULL

// Adds a change without data to the next batch, and returns it with all fields zero. The IOs of a
// batch take effect in any order. NULL: the batch is full, as it may be with `io` alone.
struct cg_io *bs_command_add_io(struct bs_command *command);

// The IOs of the batch, for `index` up to and including `extra_count`.
static inline struct cg_io *bs_command_io(struct bs_command *command, unsigned index) {
    return index == 0 ? &command->io : &command->extra[index - 1];
}

// Submits the batch (op, offset, length, iov and the like are set; `done`, `user` and the timeout
// are set here). `next` is called when all of it has ended, with the first error in io.result;
// never inside this call, and not at all if the command was given up or stopped meanwhile: then the
// command ends with this batch.
//
// A command waits for the volume's limits once, with its first read or change that does not have
// CG_IO_CONTINUED. It must therefore transfer at most BS_TRANSFER_MAX in each direction, or clear
// `queued` after that many bytes.
void bs_command_submit(struct bs_command *command);

// Passes the batch to the core as it is.
void bs_command_send(struct bs_command *command);

// Whether the slot has a command that does IO, or IO that is pursued.
static inline bool bs_command_does_io(const struct bs_command *command) {
    return command->under_way || (command->cmd != NULL && command->next != NULL);
}

// Prevents further IO of a command that does IO. It ends with `status`, possibly inside this call.
// If all its IO has already been sent, it ends with the result of that IO instead.
void bs_command_stop(struct bs_command *command, struct bs_status status);

// Whether the command has IO under way that cannot complete without the MDS.
bool bs_command_needs_mds(struct bs_command *command);

// Commands that wait for the MDS must leave slots and the target's memory to other commands.
struct bs_mds_waiters {
    unsigned count;
    uint64_t bytes;
};

// Adds a command's IO to `waiters`, unless their share is used up.
bool bs_mds_waiters_add(struct bs_mds_waiters *waiters, const struct cg_io *io);

// Whether it changes data.
static inline bool bs_op_changes(enum cg_op op) {
    return op != CG_OP_READ && op != CG_OP_FLUSH && op != CG_OP_BLOCK_STATUS;
}

// Milliseconds until the command's deadline, at least 1.
uint64_t bs_command_remaining_ms(const struct bs_command *command);

// Ends the command and frees the slot. With a status other than GOOD nothing is sent of the data.
void bs_command_end(struct bs_command *command, struct bs_status status);

// Ends it as the result of an IO says: 0 or negative errno. Logs and tells the extensions.
void bs_command_end_result(struct bs_command *command, int result);

// The LUN's command slots. 0 or -ENOMEM.
int bs_commands_create(struct bs_lun *lun);

// No command runs, and none is pursued.
void bs_commands_destroy(struct bs_lun *lun);

// Frees the slot of a command whose initiator has its answer and whose IO has ended.
void bs_command_release(struct bs_command *command);

// An IO has failed with `result`: logs it, tells the extensions. Returns what the initiator sees.
struct bs_status bs_command_failed(struct bs_lun *lun, int result, uint64_t mismatch);

// ---- Results of commands that end at once

// Builds sense for `status`, sets the residuals so that nothing is sent, returns the SAM status.
// Applies arrival_status, unless the command's own session has aborted it.
int bs_finish(struct scsi_cmd *cmd, struct bs_status status);

// The status as the initiator gets it. NOT READY with an ALUA code sends a host to another path.
// With a floating address it has none and would fail the command, so it gets BUSY and retries.
struct bs_status bs_lun_refusal(const struct bs_lun *lun, struct bs_status status);

// CHECK CONDITION with key and code (ASC << 8 | ASCQ).
int bs_sense(struct scsi_cmd *cmd, uint8_t key, uint16_t code);

// Copies at most `allocation` of the `length` bytes of `data` to the initiator; GOOD.
int bs_reply(struct scsi_cmd *cmd, const void *data, uint32_t length, uint32_t allocation);

#endif
