// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/task_set.h"

#include <assert.h>

#include "frontends/tgt/iscsi/flow.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/lun/internal.h"
#include "frontends/tgt/lun/pursuit.h"

// ---- Ordering (SAM-4, 8.6)

static bool is_barrier(const struct scsi_cmd *cmd) {
    return host_attribute(cmd) != HOST_SIMPLE;
}

static bool waits_for_running(const struct bs_lun *lun, const struct scsi_cmd *cmd) {
    return is_barrier(cmd) ? lun->running > 0 : lun->barriers > 0;
}

bool bs_task_defer(struct bs_lun *lun, struct scsi_cmd *cmd) {
    if (host_attribute(cmd) == HOST_HEAD_OF_QUEUE ||
        (cg_list_empty(&lun->deferred) && !waits_for_running(lun, cmd))) {
        return false;
    }
    host_set_asynchronous(cmd);
    cg_list_init(host_node(cmd));
    cg_list_push_back(&lun->deferred, host_node(cmd));
    return true;
}

void bs_task_started(struct bs_lun *lun, struct scsi_cmd *cmd) {
    host_set_asynchronous(cmd);
    lun->started++;
    lun->running++;
    lun->barriers += is_barrier(cmd);
}

static void complete(struct scsi_cmd *cmd, int status) {
    struct bs_internal *internal = bs_internal_of(cmd);
    if (internal == NULL) {
        host_complete(cmd, status);
    } else {
        bs_internal_done(internal, status);
    }
}

void bs_task_complete(struct bs_lun *lun, struct scsi_cmd *cmd, int status) {
    assert(lun->running > 0 && lun->barriers >= is_barrier(cmd));
    lun->running--;
    lun->barriers -= is_barrier(cmd);
    complete(cmd, status);
    if (!cg_list_empty(&lun->deferred)) {
        bs_client_kick(lun->client);
    }
}

// A task management request has marked the command, or its session has ended.
static bool is_aborted(struct scsi_cmd *cmd) {
    return host_is_marked(cmd) || host_is_orphaned(cmd);
}

static void dispatch_later(struct bs_lun *lun, struct scsi_cmd *cmd) {
    // A command that was started may be freed already, so the counter decides.
    unsigned started = lun->started;
    int status = bs_dispatch_now(lun, cmd);
    if (lun->started == started) {
        host_complete(cmd, status);
    }
}

bool bs_task_is_abandoned(const struct bs_command *command) {
    return bs_internal_of(command->cmd) == NULL && is_aborted(command->cmd);
}

void bs_task_restart(struct bs_command *command) {
    struct bs_lun *lun = command->lun;
    struct scsi_cmd *cmd = command->cmd;
    if (bs_internal_of(cmd) != NULL) {
        bs_command_end(command, (struct bs_status){.status = SAM_BUSY});
    } else if (is_aborted(cmd)) {
        bs_command_end(command, BS_ABORTED);
    } else {
        bs_command_release(command);
        lun->running--;
        lun->barriers -= is_barrier(cmd);
        dispatch_later(lun, cmd);
    }
}

void bs_task_set_resume(struct bs_lun *lun) {
    while (!cg_list_empty(&lun->deferred)) {
        struct scsi_cmd *cmd = host_command_of(lun->deferred.next);
        if (is_aborted(cmd) || waits_for_running(lun, cmd)) {
            return;
        }
        cg_list_remove(host_node(cmd));
        dispatch_later(lun, cmd);
    }
}

// ---- Task management

static void abort_deferred(struct bs_lun *lun, uint64_t nexus_id) {
    CG_LIST_FOREACH_SAFE (node, following, &lun->deferred) {
        struct scsi_cmd *cmd = host_command_of(node);
        if (is_aborted(cmd) || host_session(cmd) == nexus_id) {
            cg_list_remove(node);
            complete(cmd, bs_finish(cmd, BS_ABORTED));
            bs_client_kick(lun->client);
        }
    }
}

void bs_task_set_abort_unstarted(struct bs_lun *lun, uint64_t nexus_id) {
    flow_abort_writes(nexus_id, host_lun_number(lun));
    abort_deferred(lun, nexus_id);
}

// Returns false if a marked command is still running.
static bool abort_running(struct bs_lun *lun) {
    bool all = true;
    for (unsigned i = 0; i < BS_SLOTS && lun->running > 0; i++) {
        struct bs_command *command = &lun->commands[i];
        if (command->cmd == NULL || !is_aborted(command->cmd)) {
            continue;
        }
        if (!host_is_marked(command->cmd) && !bs_command_does_io(command)) {
            continue; // a reservation change or a takeover is completed without its session
        }
        if (command->abort != NULL) {
            command->abort(command);
        } else {
            bs_pursuit_give_up(command, BS_ABORTED);
        }
        all &= command->cmd == NULL;
    }
    return all;
}

void bs_task_set_abort_marked(struct bs_lun *lun) {
    abort_deferred(lun, BS_NO_NEXUS);
    if (abort_running(lun)) {
        host_release_requests(lun);
    }
}
