// SPDX-License-Identifier: GPL-2.0-only
//
// Commands that the module itself sends to a LUN, on behalf of an initiator's command.
//
// An internal command is a scsi_cmd in the initiator's session, with the CDB of a READ or WRITE. So
// the LUN's reservations, write protection, ALUA state, resets and timeouts apply to it as to any
// other command. It receives no unit attentions and is not ordered by task attributes.
#ifndef CG_FRONTENDS_TGT_INTERNAL_H
#define CG_FRONTENDS_TGT_INTERNAL_H

#include "frontends/tgt/lun/command.h"

struct bs_internal {
    // Set by the owner. `ended` is called exactly once, and may free this struct.
    void (*ended)(struct bs_internal *internal, struct bs_status status);
    void *owner;

    struct bs_command *command; // the owner submits IO with it, from the start until `ended`
    struct bs_lun *lun;
    struct scsi_cmd *cmd; // NULL before the start and after the end
    struct host_task task;
    uint8_t cdb[16];
};

// Starts a command on `lun` that reads or writes. Its IO uses `size` bytes at `buffer`, from
// malloc. Returns false if the LUN refuses it. Then `ended` comes inside this call or later.
bool bs_internal_start(struct bs_internal *internal, struct scsi_cmd *origin, struct bs_lun *lun,
                       bool writes, void *buffer, uint32_t size);

// Calls `ended` now, unless the command was never started or has already ended.
void bs_internal_stop(struct bs_internal *internal);

// Whether the command ended with IO in flight. That IO now owns the buffer.
static inline bool bs_internal_lost_buffer(const struct bs_internal *internal) {
    return internal->lun != NULL && host_internal_lost_buffer(&internal->task);
}

// The internal command that `cmd` belongs to, or NULL if an initiator has sent it.
static inline struct bs_internal *bs_internal_of(struct scsi_cmd *cmd) {
    struct host_task *task = host_internal_task(cmd);
    return task != NULL ? CG_CONTAINER_OF(task, struct bs_internal, task) : NULL;
}

// Takes the place of host_complete.
void bs_internal_done(struct bs_internal *internal, int status);

#endif
