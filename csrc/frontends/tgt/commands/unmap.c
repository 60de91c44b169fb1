// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/commands/medium.h"
#include "frontends/tgt/scsi/limits.h"
#include "frontends/tgt/scsi/unmap_list.h"
#include "frontends/tgt/scsi/zero.h"

#define CDB_ANCHOR 0x01

static struct bs_status parse(struct bs_lun *lun, struct scsi_cmd *cmd, struct unmap_list *list) {
    uint32_t length = cdb_get16(host_cdb(cmd) + 7);
    if (length > host_out_length(cmd)) {
        return BS_CHECK(KEY_ILLEGAL_REQUEST, ASC_PARAMETER_LENGTH);
    }
    return unmap_list_parse(host_out_buffer(cmd), length, bs_lun_blocks(lun), BS_UNMAP_BLOCKS,
                            list);
}

// `step` counts descriptors, `done` is within the one before it. False: nothing is left.
static bool find_next(struct bs_command *command, const struct unmap_list *list) {
    while (command->done == command->length && command->step < list->count) {
        struct cdb_range range = unmap_list_range(list, command->step++);
        command->offset = range.lba << command->lun->block_shift;
        command->length = range.blocks << command->lun->block_shift;
        command->done = 0;
    }
    return command->done < command->length;
}

static void take_piece(struct bs_command *command, struct cg_io *io) {
    uint64_t at = command->offset + command->done;
    struct zero_piece piece = zero_first(at, command->length - command->done, true);
    io->op = piece.op;
    io->flags = piece.flags;
    io->offset = at;
    io->length = piece.length;
    command->done += piece.length;
}

// Descriptors may overlap. Every piece leaves zeros, so their order does not matter.
static void more(struct bs_command *command) {
    struct unmap_list list;
    struct bs_status status = parse(command->lun, command->cmd, &list);
    if (command->io.result == 0 && status.status != SAM_GOOD) {
        bs_command_end(command, status); // the volume has become shorter
        return;
    }
    if (command->io.result != 0 || !find_next(command, &list)) {
        bs_command_end_result(command, command->io.result);
        return;
    }
    struct cg_io *io = &command->io;
    do {
        take_piece(command, io);
    } while (find_next(command, &list) && (io = bs_command_add_io(command)) != NULL);
    bs_command_submit(command);
}

int bs_unmap(struct bs_lun *lun, struct scsi_cmd *cmd) {
    if (!lun->thin) {
        return bs_sense(cmd, KEY_ILLEGAL_REQUEST, ASC_INVALID_OPCODE);
    }
    if ((host_cdb(cmd)[1] & CDB_ANCHOR) != 0) {
        return bs_sense(cmd, KEY_ILLEGAL_REQUEST, ASC_INVALID_FIELD_IN_CDB);
    }
    struct unmap_list list;
    struct bs_status parsed = parse(lun, cmd, &list);
    if (parsed.status != SAM_GOOD || list.blocks == 0) {
        return bs_finish(cmd, parsed);
    }
    int status = 0;
    struct bs_command *command = bs_medium_begin(lun, cmd, 0, &status);
    if (command == NULL) {
        return status;
    }
    command->next = more;
    more(command);
    return BS_PENDING;
}
