// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/commands/register_retry.h"

#include <assert.h>

#include "base/clock.h"

#define DELAY_NS (200 * CG_NS_PER_MS)

// An abort must not wait.
static bool register_needs_retry(const uint8_t *cdb, struct bs_status status) {
    return is_register(cdb) && is_temporary_failure(status) && status.status != SAM_TASK_ABORTED;
}

static void register_retry_abort(struct bs_command *command) {
    cg_list_remove(&command->node);
    bs_command_end(command, BS_ABORTED);
}

void register_retry_end(struct lun_state *state, struct bs_command *command,
                        struct bs_status status) {
    assert(!bs_command_does_io(command));
    if (!register_needs_retry(command->cdb, status)) {
        bs_command_end(command, status);
        return;
    }
    command->deadline_ns = cg_now_ns() + DELAY_NS;
    command->abort = register_retry_abort;
    cg_list_push_back(&state->refused_registers, &command->node);
}

int register_retry_refuse(struct lun_state *state, struct scsi_cmd *cmd, struct bs_status status) {
    assert(status.status != SAM_GOOD);
    if (!register_needs_retry(host_cdb(cmd), status))
        return bs_finish(cmd, bs_lun_refusal(state->lun, status));
    struct bs_command *command = bs_command_begin(state->lun, cmd);
    if (command == NULL)
        return BS_FULL;
    register_retry_end(state, command, status);
    return BS_ANSWERED_LATER;
}

void register_retry_advance(struct lun_state *state) {
    while (!cg_list_empty(&state->refused_registers)) {
        struct bs_command *command =
            CG_CONTAINER_OF(state->refused_registers.next, struct bs_command, node);
        if (command->deadline_ns > cg_now_ns())
            return;
        cg_list_remove(&command->node);
        bs_command_end(command, (struct bs_status){.status = SAM_BUSY}); // see arrival_status
    }
}
