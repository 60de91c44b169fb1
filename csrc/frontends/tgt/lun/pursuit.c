// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/pursuit.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/lun/command.h"
#include "frontends/tgt/lun/internal.h"
#include "frontends/tgt/lun/task_set.h"
#include "volume/home.h"

static bool changes(const struct bs_command *command) {
    return bs_op_changes(command->io.op);
}

static bool overlap(struct bs_command *one, struct bs_command *other) {
    for (unsigned i = 0; i <= one->extra_count; i++) {
        const struct cg_io *a = bs_command_io(one, i);
        for (unsigned j = 0; j <= other->extra_count; j++) {
            const struct cg_io *b = bs_command_io(other, j);
            if (a->offset < b->offset + b->length && b->offset < a->offset + a->length) {
                return true;
            }
        }
    }
    return false;
}

bool bs_pursuit_blocks(struct bs_command *command) {
    const struct bs_lun *lun = command->lun;
    // A copy takes a hole for zeros, so its block status waits as a read does.
    if (cg_list_empty(&lun->pursued) ||
        (command->io.op == CG_OP_BLOCK_STATUS && bs_internal_of(command->cmd) == NULL)) {
        return false;
    }
    if (changes(command) &&
        (lun->pursued_count >= BS_PURSUED_MAX || lun->pursued_bytes >= BS_PURSUED_BYTES)) {
        return true;
    }
    CG_LIST_FOREACH (node, &lun->pursued) {
        struct bs_command *other = CG_CONTAINER_OF(node, struct bs_command, node);
        if (changes(other) && overlap(command, other)) {
            return true;
        }
    }
    return false;
}

// Lets those go on that wait; whoever still has to, waits again.
static void wake(struct bs_lun *lun) {
    struct cg_list ready;
    struct cg_list *node;
    cg_list_init(&ready);
    cg_list_splice_back(&ready, &lun->waiting);
    while ((node = cg_list_pop_front(&ready)) != NULL) {
        bs_command_submit(CG_CONTAINER_OF(node, struct bs_command, node));
    }
}

// Only a reply shows that the cluster is reachable, so one request stays in flight. It keeps
// `sent_ns`, so reach.c also notices a silence that is longer than the patience of the hosts.
static void pursuit_probe(struct bs_command *command) {
    struct bs_lun *lun = command->lun;
    struct cg_io *io = &command->io;
    if (changes(command)) {
        free(command->outcome);
        command->outcome = NULL;
        io->op = CG_OP_BLOCK_STATUS;
        io->extents = &command->probe;
        io->extent_capacity = 1;
    }
    io->flags = CG_IO_CONTINUED;
    io->timeout_ms = CG_TIMEOUT_FOREVER_MS;
    command->fenced = false;
    bs_command_send(command);
    wake(lun);
}

void bs_pursuit_end(struct bs_command *command) {
    struct bs_lun *lun = command->lun;
    int result = command->io.result;
    bool is_suspect = lun->out_of_reach || cg_now_ns() - command->sent_ns >= CG_NS_PER_S;
    if ((result == -ETIMEDOUT || result == -ECANCELED) && is_suspect && lun->pursued_count == 1 &&
        lun->volume != NULL) {
        pursuit_probe(command);
        return;
    }
    cg_list_remove(&command->node);
    lun->pursued_count--;
    lun->pursued_bytes -= command->taken_bytes;
    if (command->outcome != NULL &&
        bs_outcome_known(lun, command->outcome, result, command->taken)) {
        command->taken = NULL;
    }
    free(command->taken);
    bs_command_release(command);
    if (result != 0 && result != -ECANCELED) {
        (void)bs_command_failed(lun, result, 0);
    }
    wake(lun);
}

static bool waits_only_for_mds(struct bs_command *command) {
    return command->lun->lacks_only_mds && bs_command_needs_mds(command);
}

void bs_pursuit_give_up(struct bs_command *command, struct bs_status status) {
    struct bs_lun *lun = command->lun;
    struct scsi_cmd *cmd = command->cmd;
    if (!command->under_way) { // it waits for another: nothing of it was done
        cg_list_remove(&command->node);
        bs_command_end(command, status);
        return;
    }
    // After a timeout, IO that waits for the cluster stays: it shows when the cluster is back.
    // IO that waits only for the MDS would block its range, and in the end all changes.
    if (status.status == SAM_TASK_ABORTED || cg_io_is_delayed(&command->io) ||
        waits_only_for_mds(command)) {
        bs_command_stop(command, status);
    }
    command->outcome = bs_outcome_expect(command);
    if (!host_take_buffer(cmd, &command->taken, &command->taken_bytes)) {
        free(command->outcome);
        command->outcome = NULL;
        bs_lun_log(lun, true,
                   "cannot take over the buffer of a timed-out command from tgtd: the command will "
                   "complete late");
        return;
    }
    command->cmd = NULL;
    lun->pursued_count++;
    lun->pursued_bytes += command->taken_bytes;
    cg_list_push_back(&lun->pursued, &command->node);
    bs_task_complete(lun, cmd, bs_finish(cmd, status));
}

void bs_pursuit_withdraw(struct bs_lun *lun, bool fence) {
    CG_LIST_FOREACH (node, &lun->pursued) {
        struct bs_command *command = CG_CONTAINER_OF(node, struct bs_command, node);
        if (changes(command)) {
            command->fenced |= fence;
            bs_command_stop(command, BS_ABORTED);
        }
    }
}

bool bs_pursuit_check(struct bs_lun *lun) {
    if (lun->running == 0) {
        return lun->pursued_count > 0;
    }
    uint64_t now = cg_now_ns();
    struct bs_mds_waiters waiters = {0};
    for (unsigned i = 0; i < BS_SLOTS; i++) {
        struct bs_command *command = &lun->commands[i];
        if (command->cmd == NULL || command->next == NULL) {
            continue; // free, given up, or without IO
        }
        if (lun->out_of_reach && bs_lun_peer_may_help(lun)) {
            bs_pursuit_give_up(command, BS_CHECK(KEY_NOT_READY, ASC_UNAVAILABLE));
        } else if (now >= command->deadline_ns) {
            bs_lun_log(lun, true, "a command failed: the cluster did not respond within %u s",
                       lun->options.timeout_s);
            bs_pursuit_give_up(command, (struct bs_status){.status = SAM_BUSY});
        } else if (changes(command) && waits_only_for_mds(command) &&
                   !bs_mds_waiters_add(&waiters, &command->io)) {
            // It began before the outage was noticed.
            bs_pursuit_give_up(command, (struct bs_status){.status = SAM_BUSY});
        }
    }
    return true;
}
