// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/internal.h"

#include <assert.h>

#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/lun/pursuit.h"

#define OPCODE_READ_16  0x88
#define OPCODE_WRITE_16 0x8a

bool bs_internal_start(struct bs_internal *internal, struct scsi_cmd *origin, struct bs_lun *lun,
                       bool writes, void *buffer, uint32_t size) {
    assert(internal->ended != NULL && lun->opened);
    internal->cdb[0] = writes ? OPCODE_WRITE_16 : OPCODE_READ_16;
    internal->lun = lun;
    struct scsi_cmd *cmd = internal->cmd =
        host_internal_begin(&internal->task, origin, lun, internal->cdb, writes, buffer, size);

    bool known = false;
    int status = bs_dispatch_admit(lun, cmd, bs_opcode_find(host_cdb(cmd)[0], 0, &known));
    if (status == BS_ANSWERED_LATER) {
        return false;
    }
    internal->command = status == 0 ? bs_command_begin(lun, cmd) : NULL;
    if (internal->command == NULL) {
        bs_internal_done(internal, status == 0 ? BS_FULL : status);
        return false;
    }
    return true;
}

// An extension that refuses a command later has begun it itself.
static struct bs_command *slot_of(struct bs_internal *internal) {
    struct bs_command *command = internal->lun->commands;
    while (command->cmd != internal->cmd) {
        command++;
        assert(command < internal->lun->commands + BS_SLOTS);
    }
    return command;
}

void bs_internal_stop(struct bs_internal *internal) {
    if (internal->cmd == NULL) {
        return;
    }
    struct bs_command *command = internal->command != NULL ? internal->command : slot_of(internal);
    if (command->abort != NULL) {
        command->abort(command);
    } else {
        bs_pursuit_give_up(command, BS_ABORTED);
    }
}

void bs_internal_done(struct bs_internal *internal, int status) {
    struct bs_status result = host_internal_end(internal->cmd, status);
    internal->cmd = NULL;
    internal->command = NULL;
    internal->ended(internal, result);
}
