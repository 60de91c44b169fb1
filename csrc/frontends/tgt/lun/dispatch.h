// SPDX-License-Identifier: GPL-2.0-only
#ifndef CG_FRONTENDS_TGT_DISPATCH_H
#define CG_FRONTENDS_TGT_DISPATCH_H

#include "frontends/tgt/lun/command.h"

// ---- Opcodes

enum {
    BS_NO_ACTION = 0xffff, // the opcode has no service action

    // Flags. Needs the volume open here; it is NOT READY otherwise.
    BS_OP_MEDIUM = 1U << 0,
    // Reads user data or its allocation; changes user data. For reservations and write protection.
    BS_OP_READS = 1U << 1,
    BS_OP_WRITES = 1U << 2,
    BS_OP_SYNCS = 1U << 3,
};

struct bs_opcode {
    uint8_t opcode;
    uint8_t length;  // of the CDB
    uint16_t action; // service action (CDB byte 1, bits 0 to 4), or BS_NO_ACTION
    uint16_t flags;
    // Runs the command. Returns a SAM status, sense built and residuals set; or, after
    // bs_command_begin, BS_PENDING, and bs_command_end comes later.
    int (*perform)(struct bs_lun *lun, struct scsi_cmd *cmd);
    // CDB USAGE DATA from byte 1 on: the bits that are looked at. Byte 0 is the opcode.
    uint8_t usage[15];
};

#define BS_PENDING        0
#define BS_ANSWERED_LATER (-1)

// The entry, or NULL. `known`: whether the opcode exists with another service action.
const struct bs_opcode *bs_opcode_find(uint8_t opcode, uint16_t action, bool *known);

// ---- Extensions

struct bs_extension {
    const char *name;
    // The LUN is being created and has no volume yet. 0, or -errno and perhaps a sentence in
    // `error`; then `stop` is not called. May be NULL, as all below.
    int (*start)(struct bs_lun *lun, char *error, size_t error_size);
    void (*request)(struct bs_lun *lun, enum bs_request request);
    // The LUN is being closed: no command runs; lun->volume is still open, or NULL.
    void (*stop)(struct bs_lun *lun);
    // May `cmd` run now? 0, or a SAM status with sense built. Asked in the order of the list.
    // BS_ANSWERED_LATER: the command does not run; the extension has begun it and will end it.
    int (*admit)(struct bs_lun *lun, struct scsi_cmd *cmd, const struct bs_opcode *op);
    // An IO ended with `error` (negative errno), before the command is completed. True: `status`
    // was set to what the initiator shall see instead.
    bool (*failed)(struct bs_lun *lun, int error, struct bs_status *status);
    // The core made progress: also when nothing arrives for this LUN. Must be cheap.
    void (*progress)(struct bs_lun *lun);
    // A session has begun or ended, or the session `logs_out` (else BS_NO_NEXUS) asks to log out.
    void (*session_changed)(struct bs_lun *lun, uint64_t logs_out);
    // TPGS field of standard INQUIRY data, bits 4 and 5 of byte 5.
    uint8_t inquiry_tpgs;
    const struct bs_opcode *opcodes;
    unsigned opcode_count;
};

// NULL at the end, at most BS_EXTENSIONS_MAX. The higher layers are called only through this table,
// which commands/opcodes.c defines.
extern const struct bs_extension *const bs_extensions[];

// ---- Running commands

// Makes the index of opcodes of all extensions. Once, before the first
// command.
void bs_dispatch_init(void);

// Takes a new command of an initiator. Returns what bs_opcode.perform returns.
int bs_dispatch(struct bs_lun *lun, struct scsi_cmd *cmd);

// Whether `cmd` may run on the LUN now. Returns what bs_extension.admit returns.
int bs_dispatch_admit(struct bs_lun *lun, struct scsi_cmd *cmd, const struct bs_opcode *op);

// Runs a command that does not wait for others. Returns what bs_opcode.perform returns.
int bs_dispatch_now(struct bs_lun *lun, struct scsi_cmd *cmd);

// Calls `visit` for every entry in the order of opcodes and service actions.
void bs_opcode_each(void (*visit)(const struct bs_opcode *op, void *context), void *context);

#endif
