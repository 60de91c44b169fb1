// SPDX-License-Identifier: GPL-2.0-only
//
// Commands whose initiator has its answer before the store has given one. BUSY says that nothing
// was done, and an initiator repeats the command by itself. What was sent to the store cannot be
// called back; so it is pursued to its end, and until then nothing else is done where it writes:
// nobody sees the medium before and after it. See docs/internals/decisions/0024-busy.md.
#ifndef CG_FRONTENDS_TGT_PURSUIT_H
#define CG_FRONTENDS_TGT_PURSUIT_H

#include "frontends/tgt/lun/command.h"

// Whether the command's next batch has to wait for one that is pursued.
bool bs_pursuit_blocks(struct bs_command *command);

// Whether the range may be read past the core's queue.
static inline bool bs_pursuit_none(const struct bs_lun *lun) {
    return cg_list_empty(&lun->pursued);
}

// The IO of a command that was given up has ended.
void bs_pursuit_end(struct bs_command *command);

// Ends a command that does IO with `status` now. IO that is in flight is tracked until it
// completes. IO that was not sent yet is dropped if the command is aborted, or waits for a limit or
// only for the MDS.
void bs_pursuit_give_up(struct bs_command *command, struct bs_status status);

// Drops the unsent IO of all pursued changes. Their sessions may have ended, so they are not told
// apart by initiator. `fence` marks them as fenced.
void bs_pursuit_withdraw(struct bs_lun *lun, bool fence);

// Gives up commands that are past their deadline, or that should be sent to another gateway. Call
// it several times a second. Returns whether there is any command.
bool bs_pursuit_check(struct bs_lun *lun);

// ---- COMPARE AND WRITE, whose repetition would miscompare with its own data (outcome.c)

// Notes who sent it: before the command is given up. NULL: it is another command, or memory is
// short.
struct bs_outcome *bs_outcome_expect(const struct bs_command *command);

// It has ended with `result`. `data`: what was compared and written; its memory is taken over if it
// was allocated by tgtd and true is returned.
bool bs_outcome_known(struct bs_lun *lun, struct bs_outcome *outcome, int result, void *data);

// Whether `cmd` is the repetition of one that has succeeded, by the same initiator. Says so once.
bool bs_outcome_take(struct bs_lun *lun, const struct scsi_cmd *cmd, uint64_t offset,
                     uint64_t length);

// The range is changed: the repetition of what was done there is judged by what is there now.
void bs_outcome_forget(struct bs_lun *lun, uint64_t offset, uint64_t length);

#endif
