// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/dispatch.h"

#include <string.h>

#include "frontends/tgt/lun/lun.h"
#include "frontends/tgt/lun/lun_reuse.h"
#include "frontends/tgt/lun/task_set.h"
#include "frontends/tgt/scsi/cdb.h"

#define OPCODES 256
#define ACTIONS 32

// What an opcode leads to: an entry without service action, or a row of them.
static const struct bs_opcode *plain[OPCODES];
static const struct bs_opcode *const *rows[OPCODES];

// Opcodes with service actions are few.
#define ROWS_MAX 8
static const struct bs_opcode *row_memory[ROWS_MAX][ACTIONS];
static unsigned row_count;

static void add(const struct bs_opcode *op) {
    if (op->action == BS_NO_ACTION) {
        plain[op->opcode] = op;
        return;
    }
    if (rows[op->opcode] == NULL) {
        if (row_count == ROWS_MAX) {
            host_log_error("copygate: opcode %02x does not fit in the index", op->opcode);
            return;
        }
        rows[op->opcode] = row_memory[row_count++];
    }
    for (unsigned i = 0; i < row_count; i++) {
        if (rows[op->opcode] == row_memory[i]) {
            row_memory[i][op->action % ACTIONS] = op;
        }
    }
}

void bs_dispatch_init(void) {
    for (unsigned i = 0; bs_extensions[i] != NULL; i++) {
        for (unsigned j = 0; j < bs_extensions[i]->opcode_count; j++) {
            add(&bs_extensions[i]->opcodes[j]);
        }
    }
}

const struct bs_opcode *bs_opcode_find(uint8_t opcode, uint16_t action, bool *known) {
    const struct bs_opcode *const *row = rows[opcode];
    *known = row != NULL || plain[opcode] != NULL;
    if (row == NULL) {
        return plain[opcode];
    }
    return action < ACTIONS ? row[action] : NULL;
}

void bs_opcode_each(void (*visit)(const struct bs_opcode *op, void *context), void *context) {
    for (unsigned opcode = 0; opcode < OPCODES; opcode++) {
        if (plain[opcode] != NULL) {
            visit(plain[opcode], context);
        }
        for (unsigned action = 0; rows[opcode] != NULL && action < ACTIONS; action++) {
            if (rows[opcode][action] != NULL) {
                visit(rows[opcode][action], context);
            }
        }
    }
}

int bs_dispatch(struct bs_lun *lun, struct scsi_cmd *cmd) {
    return bs_task_defer(lun, cmd) ? BS_PENDING : bs_dispatch_now(lun, cmd);
}

int bs_dispatch_admit(struct bs_lun *lun, struct scsi_cmd *cmd, const struct bs_opcode *op) {
    for (unsigned i = 0; bs_extensions[i] != NULL && !lun->retired; i++) {
        int status = bs_extensions[i]->admit != NULL ? bs_extensions[i]->admit(lun, cmd, op) : 0;
        if (status == BS_ANSWERED_LATER) {
            return status;
        }
        if (status != 0) {
            host_set_in_length(cmd, 0);
            return status;
        }
    }
    if ((op->flags & BS_OP_MEDIUM) != 0 && lun->volume == NULL) {
        return bs_sense(cmd, KEY_NOT_READY, ASC_BECOMING_READY);
    }
    if ((op->flags & BS_OP_WRITES) != 0 && bs_lun_protected(lun)) {
        return bs_sense(cmd, KEY_DATA_PROTECT, ASC_WRITE_PROTECTED);
    }
    return 0;
}

int bs_dispatch_now(struct bs_lun *lun, struct scsi_cmd *cmd) {
    uint8_t opcode = host_cdb(cmd)[0];
    if (lun->retired && opcode != OPCODE_INQUIRY && opcode != OPCODE_REPORT_LUNS) {
        return bs_sense(cmd, KEY_ILLEGAL_REQUEST, ASC_LUN_NOT_SUPPORTED);
    }
    int refusal = bs_lun_reuse_admit(lun, cmd);
    if (refusal != 0) {
        return refusal;
    }
    bool known = false;
    const struct bs_opcode *op = bs_opcode_find(opcode, host_cdb(cmd)[1] & 0x1f, &known);
    if (op == NULL) {
        return bs_sense(cmd, KEY_ILLEGAL_REQUEST,
                        known ? ASC_INVALID_FIELD_IN_CDB : ASC_INVALID_OPCODE);
    }
    int status = bs_dispatch_admit(lun, cmd, op);
    if (status == 0) {
        status = op->perform(lun, cmd);
    }
    if (status == SAM_BUSY || status == BS_FULL) { // may be returned without bs_finish
        return bs_finish(cmd, (struct bs_status){.status = (uint8_t)status});
    }
    return status == BS_ANSWERED_LATER ? BS_PENDING : status;
}
