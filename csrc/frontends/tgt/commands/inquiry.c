// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/commands/unit.h"
#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/scsi/identity.h"

#define CDB_EVPD  0x01
#define CDB_CMDDT 0x02 // obsolete

static uint8_t tpgs(void) {
    uint8_t bits = 0;
    for (unsigned i = 0; bs_extensions[i] != NULL; i++) {
        bits |= bs_extensions[i]->inquiry_tpgs;
    }
    return bits;
}

int bs_inquiry(struct bs_lun *lun, struct scsi_cmd *cmd) {
    const uint8_t *cdb = host_cdb(cmd);
    uint8_t data[IDENTITY_MAX];
    uint32_t length = 0;
    char initiator[RESERVATION_NAME_SIZE];
    struct identity identity = {
        .uuid = lun->info.uuid,
        .target = host_target_name(lun),
        .initiator = host_initiator_port(lun, host_session(cmd), initiator) ? initiator : NULL,
        .block_size = lun->options.block_size,
        .group = lun->options.group,
        .port = lun->options.port,
        .tpgs = tpgs(),
        .thin = lun->thin,
        // tgtd gives commands for LUNs that do not exist to the target's first one.
        .present = !lun->retired && host_lun_number(lun) == host_addressed_lun(cmd),
    };
    if ((cdb[1] & CDB_EVPD) != 0) {
        if (identity.present && !lun->options.has_uuid) {
            return bs_sense(cmd, KEY_NOT_READY, ASC_BECOMING_READY);
        }
        length = identity_page(&identity, cdb[2], data);
    } else if (cdb[2] == 0) {
        length = identity_standard(&identity, data);
    }
    if (length == 0 || (cdb[1] & CDB_CMDDT) != 0) {
        return bs_sense(cmd, KEY_ILLEGAL_REQUEST, ASC_INVALID_FIELD_IN_CDB);
    }
    return bs_reply(cmd, data, length, cdb_get16(cdb + 3));
}
