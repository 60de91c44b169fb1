// SPDX-License-Identifier: GPL-2.0-only
//
// EXTENDED COPY and RECEIVE COPY RESULTS, as an extension of the module.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "frontends/tgt/commands/copy.h"
#include "frontends/tgt/commands/medium.h"
#include "frontends/tgt/scsi/identity.h"

static void **manager_slot(struct bs_lun *lun) {
    unsigned index = 0;
    while (bs_extensions[index] != &copy_extension) {
        index++;
    }
    return &lun->extension[index];
}

static int start(struct bs_lun *lun, char *error, size_t error_size) {
    (void)error;
    (void)error_size;
    *manager_slot(lun) = calloc(1, sizeof(struct copy_manager));
    return *manager_slot(lun) != NULL ? 0 : -ENOMEM;
}

// tgtd closes no LUN that has commands, but it does not count internal ones.
static void stop(struct bs_lun *lun) {
    struct copy_manager *manager = *manager_slot(lun);
    assert(manager->running == 0);
    copy_stop_using(lun);
    free(manager);
    *manager_slot(lun) = NULL;
}

// Searches only the target of the addressed LUN, `context`. ACLs and CHAP belong to a target, so
// the initiator may use exactly these LUNs.
static bool find_in_target(void *context, const uint8_t naa[16], struct copy_device *out) {
    for (struct bs_lun *lun = NULL; (lun = host_next_lun(context, lun)) != NULL;) {
        uint8_t own[16];
        identity_naa(lun->info.uuid, own);
        if (lun->info.size != 0 && !lun->retired && memcmp(own, naa, sizeof(own)) == 0) {
            *out = (struct copy_device){lun, lun->options.block_size, lun->info.size};
            return true;
        }
    }
    return false;
}

// Answers a command that copies nothing. Its result replaces that of an earlier list.
static int answer_now(struct copy_manager *manager, struct scsi_cmd *cmd,
                      const struct copy_list *list, struct bs_status status) {
    if (list->has_id) {
        enum copy_state state = status.status == SAM_GOOD ? COPY_SUCCEEDED : COPY_FAILED;
        copy_results_put(&manager->results,
                         (struct copy_result){host_session(cmd), list->id, state});
    }
    return bs_finish(cmd, status);
}

static int extended_copy(struct bs_lun *lun, struct scsi_cmd *cmd) {
    struct copy_manager *manager = *manager_slot(lun);
    uint32_t length = cdb_get32(host_cdb(cmd) + 10);
    if (length > host_out_length(cmd)) {
        return bs_sense(cmd, KEY_ILLEGAL_REQUEST, ASC_PARAMETER_LENGTH);
    }
    host_set_out_length(cmd, length);
    struct copy_list list;
    struct bs_status status =
        copy_list_parse(host_out_buffer(cmd), length, find_in_target, lun, &list);
    if (status.status != SAM_GOOD || list.segment_count == 0) {
        return answer_now(manager, cmd, &list, status);
    }
    struct bs_command *command =
        manager->running < COPY_CONCURRENT_MAX ? bs_command_begin(lun, cmd) : NULL;
    if (command == NULL) {
        return answer_now(manager, cmd, &list, (struct bs_status){.status = BS_FULL});
    }
    if (copy_start(manager, command, &list) != 0) {
        bs_command_end_result(command, -ENOMEM);
    }
    return BS_PENDING;
}

static int receive_copy_results(struct bs_lun *lun, struct scsi_cmd *cmd) {
    const struct copy_manager *manager = *manager_slot(lun);
    uint8_t data[COPY_REPORT_MAX];
    uint32_t length =
        (host_cdb(cmd)[1] & 0x1f) == COPY_STATUS
            ? copy_results_status(&manager->results, host_session(cmd), host_cdb(cmd)[2], data)
            : copy_operating_parameters(data);
    if (length == 0) {
        return bs_sense(cmd, KEY_ILLEGAL_REQUEST, ASC_INVALID_FIELD_IN_CDB);
    }
    return bs_reply(cmd, data, length, cdb_get32(host_cdb(cmd) + 10));
}

#define USAGE(list_id) {0x1f, (list_id), 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0, 0x07}

// The addressed LUN need not be the destination, so its write protection does not matter here.
static const struct bs_opcode opcodes[] = {
    {OPCODE_EXTENDED_COPY, 16, COPY_LID1, BS_OP_MEDIUM, extended_copy, USAGE(0)},
    {OPCODE_RECEIVE_COPY_RESULTS, 16, COPY_STATUS, 0, receive_copy_results, USAGE(0xff)},
    {OPCODE_RECEIVE_COPY_RESULTS, 16, COPY_OPERATING_PARAMETERS, 0, receive_copy_results, USAGE(0)},
};

const struct bs_extension copy_extension = {
    .name = "copies",
    .start = start,
    .stop = stop,
    .opcodes = opcodes,
    .opcode_count = sizeof(opcodes) / sizeof(opcodes[0]),
};
