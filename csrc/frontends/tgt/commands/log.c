// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/commands/unit.h"
#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/scsi/space.h"

int bs_log_sense(struct bs_lun *lun, struct scsi_cmd *cmd) {
    uint8_t data[SPACE_LOG_MAX];
    uint32_t length = 0;
    struct bs_status status =
        space_log_sense(lun->thin ? &lun->space : NULL, host_cdb(cmd), data, &length);
    if (status.status != SAM_GOOD) {
        return bs_finish(cmd, status);
    }
    return bs_reply(cmd, data, length, cdb_get16(host_cdb(cmd) + 7));
}
