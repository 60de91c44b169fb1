// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/command.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/lun/pursuit.h"
#include "frontends/tgt/lun/task_set.h"
#include "frontends/tgt/scsi/arrival.h"
#include "frontends/tgt/scsi/limits.h"
#include "volume/home.h"
#include "volume/outage.h"

// Such a write gains nothing from sharing a message, and the disks are idle while it waits.
#define LARGE_WRITE_BYTES (64U << 10)

int bs_commands_create(struct bs_lun *lun) {
    cg_list_init(&lun->free_commands);
    cg_list_init(&lun->pursued);
    cg_list_init(&lun->waiting);
    cg_list_init(&lun->deferred);
    cg_list_init(&lun->outcomes);
    cg_list_init(&lun->resets);
    lun->commands = calloc(BS_SLOTS, sizeof(*lun->commands));
    if (lun->commands == NULL) {
        return -ENOMEM;
    }
    for (unsigned i = 0; i < BS_SLOTS; i++) {
        cg_list_push_back(&lun->free_commands, &lun->commands[i].node);
    }
    return 0;
}

void bs_commands_destroy(struct bs_lun *lun) {
    assert(cg_list_empty(&lun->pursued));
    bs_outcome_forget(lun, 0, UINT64_MAX);
    free(lun->commands);
    lun->commands = NULL;
}

struct bs_command *bs_command_begin(struct bs_lun *lun, struct scsi_cmd *cmd) {
    struct cg_list *node =
        lun->running < BS_COMMANDS_MAX ? cg_list_pop_front(&lun->free_commands) : NULL;
    if (node == NULL) {
        return NULL;
    }
    struct bs_command *command = CG_CONTAINER_OF(node, struct bs_command, node);
    memset(command, 0, sizeof(*command));
    cg_list_init(&command->node);
    command->lun = lun;
    command->cmd = cmd;
    command->cdb = host_cdb(cmd);
    command->adoptions = lun->adoptions;
    command->deadline_ns = cg_now_ns() + lun->options.timeout_s * CG_NS_PER_S;
    bs_task_started(lun, cmd);
    bs_client_watch(lun->client);
    return command;
}

uint64_t bs_command_remaining_ms(const struct bs_command *command) {
    uint64_t now = cg_now_ns();
    uint64_t left = command->deadline_ns > now ? command->deadline_ns - now : 0;
    return left > CG_NS_PER_MS ? left / CG_NS_PER_MS : 1;
}

struct cg_io *bs_command_add_io(struct bs_command *command) {
    struct bs_lun *lun = command->lun;
    // Further IO would pass the volume's limits while the first one waits for them.
    bool may_wait = !command->queued && (lun->volume == NULL || cg_volume_is_limited(lun->volume));
    if (may_wait || command->extra_count == BS_BATCH_MAX - 1 ||
        lun->extra_ios == BS_EXTRA_IOS_MAX) {
        return NULL;
    }
    if (command->extra == NULL &&
        (command->extra = calloc(BS_BATCH_MAX - 1, sizeof(*command->extra))) == NULL) {
        return NULL;
    }
    lun->extra_ios++;
    struct cg_io *io = &command->extra[command->extra_count++];
    *io = (struct cg_io){0};
    return io;
}

static void command_drop_extra(struct bs_command *command) {
    command->lun->extra_ios -= command->extra_count;
    command->extra_count = 0;
}

static void on_done(struct cg_io *io) {
    struct bs_command *command = io->user;
    assert(command->pending > 0);
    io->user = NULL;
    bool unanswered = io->result == -ETIMEDOUT || io->result == -ECANCELED;
    if (!unanswered && io->op != CG_OP_FLUSH) { // a flush sends no request
        command->lun->heard_ns = cg_now_ns();
    }
    if (bs_op_changes(io->op) && io->result != -EILSEQ) {
        bs_outcome_forget(command->lun, io->offset, io->length);
    }
    if (io->result != 0 && (command->result == 0 || command->result == -ECANCELED)) {
        command->result = io->result; // a withdrawal must not hide an error
    }
    if (--command->pending > 0) {
        return;
    }
    command->under_way = false;
    command->io.result = command->result;
    command_drop_extra(command);
    if (command->cmd == NULL) {
        bs_pursuit_end(command);
    } else if (command->result == -ECANCELED && command->stopped.status != SAM_GOOD) {
        bs_command_end(command, command->stopped);
    } else {
        command->next(command);
    }
}

static void command_queue_once(struct bs_command *command) {
    struct cg_io *io = &command->io;
    if (command->queued) {
        io->flags |= CG_IO_CONTINUED;
    } else if (io->op != CG_OP_BLOCK_STATUS) {
        command->queued = (io->flags & CG_IO_CONTINUED) == 0;
    }
}

bool bs_command_needs_mds(struct bs_command *command) {
    for (unsigned i = 0; command->under_way && i <= command->extra_count; i++) {
        const struct cg_io *io = bs_command_io(command, i);
        if (io->user != NULL && cg_io_needs_mds(command->volume, io)) {
            return true;
        }
    }
    return false;
}

bool bs_mds_waiters_add(struct bs_mds_waiters *waiters, const struct cg_io *io) {
    uint64_t bytes = io->op == CG_OP_READ || io->op == CG_OP_WRITE ? io->length : 0;
    if (waiters->count == BS_MDS_WAITERS_MAX || waiters->bytes + bytes > BS_LIMITED_MAX) {
        return false;
    }
    waiters->count++;
    waiters->bytes += bytes;
    return true;
}

static bool command_exceeds_mds_share(const struct bs_command *command) {
    const struct bs_lun *lun = command->lun;
    if (!lun->lacks_only_mds || command->queued || !cg_io_needs_mds(lun->volume, &command->io)) {
        return false;
    }
    struct bs_mds_waiters waiters = {0};
    for (unsigned i = 0; i < BS_SLOTS; i++) {
        if (lun->commands[i].cmd != NULL && bs_command_needs_mds(&lun->commands[i])) {
            (void)bs_mds_waiters_add(&waiters, &lun->commands[i].io);
        }
    }
    return !bs_mds_waiters_add(&waiters, &command->io);
}

void bs_command_submit(struct bs_command *command) {
    struct bs_lun *lun = command->lun;
    struct cg_io *io = &command->io;
    if (command->stopped.status != SAM_GOOD) {
        bs_command_end(command, command->stopped);
        return;
    }
    if (lun->volume == NULL || command->adoptions != lun->adoptions) {
        // Another client may have written the volume since the command was admitted.
        bs_command_end(command, BS_CHECK(KEY_NOT_READY, ASC_STANDBY));
        return;
    }
    if (bs_pursuit_blocks(command)) {
        cg_list_push_back(&lun->waiting, &command->node);
        return;
    }
    if (io->op == CG_OP_COMPARE_AND_WRITE &&
        bs_outcome_take(lun, command->cmd, io->offset, io->length)) {
        bs_command_end(command, BS_GOOD); // it waited: bs_compare_and_write has looked before
        return;
    }
    if (command_exceeds_mds_share(command)) {
        bs_command_end(command, (struct bs_status){.status = BS_FULL});
        return;
    }
    // A read outlasts its command and is pursued, or reach.c would never see a long silence.
    io->timeout_ms = bs_command_remaining_ms(command) + 500 + lun->grace_ns / CG_NS_PER_MS;
    if (bs_op_changes(io->op) || io->timeout_ms > CG_TIMEOUT_FOREVER_MS) {
        io->timeout_ms = CG_TIMEOUT_FOREVER_MS; // a change that is given up is pursued
    }
    command_queue_once(command);
    for (unsigned i = 0; i < command->extra_count; i++) {
        assert(bs_op_changes(io->op) && bs_op_changes(command->extra[i].op));
        command->extra[i].timeout_ms = CG_TIMEOUT_FOREVER_MS;
        command->extra[i].flags |= CG_IO_CONTINUED;
    }
    command->sent_ns = cg_now_ns();
    if (io->op == CG_OP_WRITE && io->length >= LARGE_WRITE_BYTES) {
        bs_client_hurry(lun->client);
    }
    bs_command_send(command);
}

void bs_command_send(struct bs_command *command) {
    command->under_way = true;
    command->volume = command->lun->volume;
    command->pending = 1 + command->extra_count;
    command->result = 0;
    bs_client_kick(command->lun->client);
    for (unsigned i = 0; i <= command->extra_count; i++) {
        struct cg_io *io = bs_command_io(command, i);
        io->done = on_done;
        io->user = command;
        cg_submit(command->volume, io);
    }
}

void bs_command_stop(struct bs_command *command, struct bs_status status) {
    assert(bs_command_does_io(command) && status.status != SAM_GOOD);
    if (!command->under_way) { // it waits for pursued IO
        cg_list_remove(&command->node);
        bs_command_end(command, status);
        return;
    }
    command->stopped = status;
    for (unsigned i = 0; i <= command->extra_count; i++) {
        if (bs_command_io(command, i)->user != NULL) {
            cg_io_withdraw(command->volume, bs_command_io(command, i));
        }
    }
    bs_client_kick(command->lun->client);
}

int bs_finish(struct scsi_cmd *cmd, struct bs_status status) {
    if (status.status == SAM_GOOD) {
        return SAM_GOOD;
    }
    if (status.status != SAM_TASK_ABORTED || !host_is_marked_by_own_session(cmd)) {
        status = arrival_status(host_cdb(cmd), status);
    }
    // tgtd's buffer is not initialised: nothing of it may leave.
    host_set_in_length(cmd, 0);
    if (status.status == SAM_CHECK_CONDITION) {
        host_set_sense(cmd, status);
    }
    return status.status;
}

struct bs_status bs_lun_refusal(const struct bs_lun *lun, struct bs_status status) {
    bool redirects = status.status == SAM_CHECK_CONDITION && status.key == KEY_NOT_READY &&
                     (status.code == ASC_STANDBY || status.code == ASC_TRANSITION ||
                      status.code == ASC_UNAVAILABLE);
    return redirects && lun->only_path ? (struct bs_status){.status = SAM_BUSY} : status;
}

void bs_command_release(struct bs_command *command) {
    free(command->scratch);
    command->scratch = NULL;
    command_drop_extra(command);
    free(command->extra);
    command->extra = NULL;
    command->cmd = NULL;
    command->fenced = false;
    cg_list_push_front(&command->lun->free_commands, &command->node);
}

void bs_command_end(struct bs_command *command, struct bs_status status) {
    struct scsi_cmd *cmd = command->cmd;
    bs_command_release(command);
    bs_task_complete(command->lun, cmd, bs_finish(cmd, bs_lun_refusal(command->lun, status)));
}

struct bs_status bs_command_failed(struct bs_lun *lun, int result, uint64_t mismatch) {
    struct bs_status status = bs_status_of(result, mismatch);
    if (result == -EILSEQ) {
        return status; // an answer, not trouble
    }
    bs_lun_log(lun, true, "a command failed: %s", strerror(-result));
    for (unsigned i = 0; bs_extensions[i] != NULL; i++) {
        if (bs_extensions[i]->failed != NULL && bs_extensions[i]->failed(lun, result, &status)) {
            break;
        }
    }
    return status;
}

void bs_command_end_result(struct bs_command *command, int result) {
    struct bs_status status = BS_GOOD;
    if (result != 0) {
        status =
            bs_command_failed(command->lun, result, command->done + command->io.mismatch_offset);
    }
    bs_command_end(command, status);
}

int bs_sense(struct scsi_cmd *cmd, uint8_t key, uint16_t code) {
    return bs_finish(cmd, BS_CHECK(key, code));
}

int bs_reply(struct scsi_cmd *cmd, const void *data, uint32_t length, uint32_t allocation) {
    uint32_t wanted = length < allocation ? length : allocation;
    uint32_t room = wanted < host_in_length(cmd) ? wanted : host_in_length(cmd);
    if (room > 0) {
        memcpy(host_in_buffer(cmd), data, room);
    }
    host_set_in_length(cmd, wanted);
    return SAM_GOOD;
}
