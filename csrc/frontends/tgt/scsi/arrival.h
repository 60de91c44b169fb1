// SPDX-License-Identifier: GPL-2.0-only
//
// How the commands that Windows sends down a new path report a temporary failure. Pure.
//
// Windows does not use a path whose first REPORT TARGET PORT GROUPS or REGISTER has failed. It
// repeats the first without limit after NOT READY 04/0A, and the second after a unit attention. It
// gives up after any other NOT READY, after TASK ABORTED, and after repeated BUSY or TASK SET FULL.
// See docs/internals/decisions/0048-windows-failover.md.
#ifndef CG_FRONTENDS_TGT_ARRIVAL_H
#define CG_FRONTENDS_TGT_ARRIVAL_H

#include "frontends/tgt/scsi/reservation.h"
#include "frontends/tgt/scsi/sense.h"

static inline bool is_register(const uint8_t *cdb) {
    unsigned action = cdb[1] & 0x1f;
    return cdb[0] == 0x5f && (action == PR_REGISTER || action == PR_REGISTER_AND_IGNORE);
}

static inline bool is_report_groups(const uint8_t *cdb) {
    return cdb[0] == 0xa3 && (cdb[1] & 0x1f) == 0x0a;
}

static inline bool is_temporary_failure(struct bs_status status) {
    return status.status == SAM_BUSY || status.status == SAM_TASK_SET_FULL ||
           status.status == SAM_TASK_ABORTED ||
           (status.status == SAM_CHECK_CONDITION && status.key == KEY_NOT_READY);
}

// What the initiator receives for a command that ends with `status`.
static inline struct bs_status arrival_status(const uint8_t *cdb, struct bs_status status) {
    if (!is_temporary_failure(status))
        return status;
    if (is_register(cdb))
        return BS_CHECK(KEY_UNIT_ATTENTION, ASC_ACCESS_STATE_CHANGED);
    return is_report_groups(cdb) ? BS_CHECK(KEY_NOT_READY, ASC_TRANSITION) : status;
}

#endif
