// SPDX-License-Identifier: GPL-2.0-only
//
// Commands and task management.
//
// tgtd's own task management cannot be used. It completes a queued command twice when the command
// is aborted, loses one of two requests that abort the same command, and delays a reset until every
// affected initiator has read its responses. So tgtd sees every command as SIMPLE, and the module
// orders commands and completes task management requests itself.
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/tgtd/adapter.h"

#define SENSE_DESCRIPTOR_FORMAT 0x72
#define RESERVED_TAG            0xffffffffU // no iSCSI task has it
#define FLAT_ADDRESSING         0x4000U     // of LUNs above 255
#define FUNCTION_REJECTED       255

static struct tgt_task *task_of(struct scsi_cmd *cmd) {
    return CG_CONTAINER_OF(cmd, struct tgt_task, command);
}

// ---- Fields and data

const uint8_t *host_cdb(const struct scsi_cmd *cmd) {
    return cmd->cdb;
}

size_t host_cdb_length(const struct scsi_cmd *cmd) {
    return (size_t)cmd->cdb_length;
}

uint64_t host_session(const struct scsi_cmd *cmd) {
    return cmd->nexus_id;
}

uint64_t host_addressed_lun(const struct scsi_cmd *cmd) {
    return cmd->device_id;
}

void *host_in_buffer(const struct scsi_cmd *cmd) {
    return (void *)(uintptr_t)cmd->in.buffer;
}

void *host_out_buffer(const struct scsi_cmd *cmd) {
    return (void *)(uintptr_t)cmd->out.buffer;
}

uint32_t host_in_length(const struct scsi_cmd *cmd) {
    return cmd->in.length;
}

uint32_t host_out_length(const struct scsi_cmd *cmd) {
    return cmd->out.length;
}

static void set_residual(struct tgt_data *data, uint32_t actual) {
    data->transferred = actual < data->length ? actual : data->length;
    data->residual = (int32_t)(data->length - actual);
}

void host_set_in_length(struct scsi_cmd *cmd, uint32_t actual) {
    set_residual(&cmd->in, actual);
}

void host_set_out_length(struct scsi_cmd *cmd, uint32_t actual) {
    set_residual(&cmd->out, actual);
}

void host_set_sense(struct scsi_cmd *cmd, struct bs_status status) {
    memset(cmd->sense, 0, sizeof(cmd->sense));
    if (status.has_info) {
        sense_data_build_with_info(cmd, status.key, status.code, status.info);
    } else {
        sense_data_build(cmd, status.key, status.code);
    }
}

int host_report_luns(struct scsi_cmd *cmd) {
    return spc_report_luns(0, cmd);
}

bool host_take_buffer(struct scsi_cmd *cmd, void **buffer, uint32_t *bytes) {
    struct tgt_data *data = cmd->direction == TGT_DIRECTION_READ ? &cmd->in : &cmd->out;
    void *address = (void *)(uintptr_t)data->buffer;
    if (address != NULL && task_of(cmd)->data != address) {
        return false;
    }
    *buffer = address;
    *bytes = address != NULL ? data->length : 0;
    task_of(cmd)->data = NULL;
    data->buffer = 0;
    return true;
}

// ---- Order and completion

static int perform_as_simple(int tid, struct scsi_cmd *cmd) {
    cmd->requested_attribute = (uint32_t)cmd->attribute;
    cmd->attribute = TGT_SIMPLE;
    return target_cmd_perform(tid, cmd);
}

// The controller completes each command immediately, which satisfies every attribute.
static bool is_controller(const struct scsi_lu *lu) {
    return lu->device.type == TGT_TYPE_CONTROLLER;
}

void tgt_bypass_queue(struct scsi_lu *lu) {
    lu->perform = perform_as_simple;
    CG_LIST_FOREACH (node, &lu->target->devices) {
        struct scsi_lu *other = CG_CONTAINER_OF(node, struct scsi_lu, siblings);
        if (is_controller(other)) {
            other->perform = perform_as_simple;
        }
    }
}

enum host_attribute host_attribute(const struct scsi_cmd *cmd) {
    return cmd->requested_attribute == TGT_SIMPLE          ? HOST_SIMPLE
           : cmd->requested_attribute == TGT_HEAD_OF_QUEUE ? HOST_HEAD_OF_QUEUE
                                                           : HOST_ORDERED;
}

struct cg_list *host_node(struct scsi_cmd *cmd) {
    return &cmd->store_siblings;
}

struct scsi_cmd *host_command_of(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct scsi_cmd, store_siblings);
}

void host_set_asynchronous(struct scsi_cmd *cmd) {
    cmd->state |= 1UL << TGT_COMMAND_ASYNC;
}

// tgtd answers ABORT TASK for a started command with "task does not exist", which tells the
// initiator that the command ran. For the other functions it answers "function complete".
static void confirm_abort(struct scsi_cmd *cmd, int status) {
    struct tgt_management *request = cmd->management;
    if (status == SAM_TASK_ABORTED && request != NULL && request->function == TGT_ABORT_TASK) {
        request->function = TGT_ABORT_TASK_SET;
    }
}

void host_complete(struct scsi_cmd *cmd, int status) {
    confirm_abort(cmd, status);
    target_cmd_io_done(cmd, status);
}

bool host_is_marked(const struct scsi_cmd *cmd) {
    return cmd->management != NULL;
}

static struct tgt_task *request_of(const struct scsi_cmd *cmd) {
    return (struct tgt_task *)(uintptr_t)cmd->management->id;
}

// A session has one connection.
bool host_is_marked_by_own_session(struct scsi_cmd *cmd) {
    return host_is_marked(cmd) && request_of(cmd)->connection == task_of(cmd)->connection;
}

bool host_is_orphaned(struct scsi_cmd *cmd) {
    return task_of(cmd)->connection->closed != 0;
}

static void nothing_to_free(struct tgt_target *target, struct scsi_cmd *cmd) {
    (void)target;
    (void)cmd;
}

// The request that has marked `cmd` no longer waits for it. tgtd counts a request's commands in
// target_cmd_done, and queues the request's response after the last one.
static void detach_request(struct scsi_cmd *cmd) {
    static struct scsi_lu no_unit = {.done = nothing_to_free};
    struct scsi_cmd stand_in = {
        .target = cmd->target, .dev = &no_unit, .management = cmd->management};
    cmd->management = NULL;
    target_cmd_done(&stand_in);
}

void host_release_requests(struct bs_lun *lun) {
    struct scsi_lu *lu = tgt_lu_of(lun);
    // Completing a request can free a nexus, but only one without commands.
    CG_LIST_FOREACH (node, &lu->target->nexuses) {
        CG_LIST_FOREACH (one, &CG_CONTAINER_OF(node, struct tgt_nexus, siblings)->commands) {
            struct scsi_cmd *cmd = CG_CONTAINER_OF(one, struct scsi_cmd, nexus_siblings);
            if (cmd->management != NULL && (cmd->dev == lu || is_controller(cmd->dev))) {
                detach_request(cmd);
            }
        }
    }
}

// tgtd delays the response to a reset until every command that the reset has marked is done. The
// placeholder is such a command. It is in the session's list only while tgtd executes the reset.
struct host_reset {
    struct scsi_cmd placeholder;
};

struct host_reset *host_reset_hold(struct bs_lun *lun, uint64_t session, const uint8_t address[8]) {
    struct tgt_nexus *nexus = tgt_find_nexus(lun, session);
    assert(nexus != NULL);
    struct host_reset *reset = calloc(1, sizeof(*reset));
    if (reset != NULL) {
        struct scsi_cmd *placeholder = &reset->placeholder;
        placeholder->dev = tgt_lu_of(lun);
        placeholder->target = placeholder->dev->target;
        placeholder->state = 1UL << TGT_COMMAND_PROCESSED;
        placeholder->tag = UINT64_MAX; // no task has it
        memcpy(placeholder->lun, address, sizeof(placeholder->lun));
        cg_list_push_back(&nexus->commands, &placeholder->nexus_siblings);
    }
    return reset;
}

void host_reset_unlink(struct host_reset *reset) {
    cg_list_remove(&reset->placeholder.nexus_siblings);
}

void host_reset_respond(struct host_reset *reset, bool done) {
    struct scsi_cmd *placeholder = &reset->placeholder;
    host_reset_unlink(reset);
    if (placeholder->management != NULL) {
        assert(placeholder->management->busy > 0);
        struct tgt_task *task = request_of(placeholder);
        bool is_sent = task->connection->state != TGT_CONNECTION_CLOSING;
        detach_request(placeholder);
        if (!done && is_sent) {
            task->result = FUNCTION_REJECTED;
        }
    }
    free(reset);
}

// ---- Internal commands

_Static_assert(sizeof(struct host_task) == sizeof(struct tgt_task), "a host_task is a tgt_task");

struct scsi_cmd *host_internal_begin(struct host_task *task, struct scsi_cmd *origin,
                                     struct bs_lun *lun, uint8_t *cdb, bool writes, void *buffer,
                                     uint32_t size) {
    struct scsi_lu *lu = tgt_lu_of(lun);
    assert(lu->target == origin->target);
    struct tgt_task *own = (struct tgt_task *)(void *)task;
    struct scsi_cmd *cmd = &own->command;
    own->connection = task_of(origin)->connection;
    own->data = buffer;
    *cmd = (struct scsi_cmd){
        .target = origin->target,
        .device_id = lu->lun,
        .dev = lu,
        .state = 1UL << TGT_COMMAND_PROCESSED,
        .direction = writes ? TGT_DIRECTION_WRITE : TGT_DIRECTION_READ,
        .nexus_id = origin->nexus_id,
        .requested_attribute = TGT_SIMPLE,
        .cdb = cdb,
        .cdb_length = 16,
        .attribute = TGT_SIMPLE,
        .tag = RESERVED_TAG,
        .nexus = origin->nexus,
    };
    *(writes ? &cmd->out : &cmd->in) = (struct tgt_data){(uintptr_t)buffer, .length = size};
    // A reset marks the commands in the sessions' lists that have the LUN's address.
    cdb_put16(cmd->lun, (uint16_t)(lu->lun | (lu->lun > 255 ? FLAT_ADDRESSING : 0)));
    cg_list_init(&cmd->nexus_siblings);
    cg_list_push_back(&origin->nexus->commands, &cmd->nexus_siblings);
    return cmd;
}

struct bs_status host_internal_end(struct scsi_cmd *cmd, int status) {
    confirm_abort(cmd, status);
    if (cmd->management != NULL) {
        detach_request(cmd);
    }
    cg_list_remove(&cmd->nexus_siblings);
    if (status != SAM_CHECK_CONDITION) {
        return (struct bs_status){.status = (uint8_t)status};
    }
    const uint8_t *sense = cmd->sense;
    bool descriptor = (sense[0] & 0x7f) == SENSE_DESCRIPTOR_FORMAT;
    return BS_CHECK(sense[descriptor ? 1 : 2] & 0x0f, cdb_get16(sense + (descriptor ? 2 : 12)));
}

struct host_task *host_internal_task(struct scsi_cmd *cmd) {
    return cmd->nexus_lu == NULL ? (struct host_task *)(void *)task_of(cmd) : NULL;
}

bool host_internal_lost_buffer(const struct host_task *task) {
    return ((const struct tgt_task *)(const void *)task)->data == NULL;
}
