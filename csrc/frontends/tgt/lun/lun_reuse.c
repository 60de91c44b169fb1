// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/lun_reuse.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "frontends/tgt/lun/command.h"
#include "frontends/tgt/scsi/cdb.h"

enum {
    VPD_SERIAL = 0x80,
    VPD_IDENTIFICATION = 0x83,
    ASC_LUNS_CHANGED = 0x3f0e,
};

struct stale_session {
    uint64_t id;
    long created;
    bool notified;
};

struct bs_lun_number {
    struct cg_list node;
    int32_t tid;
    uint64_t number;
    uint8_t uuid[16]; // of the last volume that had the number
    struct stale_session *stale;
    size_t stale_count;
};

static struct cg_list numbers = {&numbers, &numbers};

static struct bs_lun_number *number_of(const struct bs_lun *lun) {
    uint64_t wanted = bs_lun_number(lun);
    CG_LIST_FOREACH (node, &numbers) {
        struct bs_lun_number *number = CG_CONTAINER_OF(node, struct bs_lun_number, node);
        if (number->tid == host_target_id(lun) && number->number == wanted) {
            return number;
        }
    }
    struct bs_lun_number *number = calloc(1, sizeof(*number));
    if (number != NULL) {
        number->tid = host_target_id(lun);
        number->number = wanted;
        memcpy(number->uuid, lun->info.uuid, sizeof(number->uuid));
        cg_list_push_back(&numbers, &number->node);
    }
    return number;
}

static int mark_sessions_stale(struct bs_lun_number *number, const struct bs_lun *lun) {
    size_t count = 0;
    for (uint64_t id = 0; (id = host_next_session(lun, id)) != BS_NO_NEXUS;) {
        count++;
    }
    struct stale_session *stale = calloc(count + 1, sizeof(*stale));
    if (stale == NULL) {
        return -ENOMEM;
    }
    free(number->stale);
    number->stale = stale;
    number->stale_count = count;
    for (uint64_t id = 0; (id = host_next_session(lun, id)) != BS_NO_NEXUS;) {
        *stale++ = (struct stale_session){.id = id, .created = host_session_created(lun, id)};
    }
    return 0;
}

int bs_lun_reuse_record(struct bs_lun *lun) {
    assert(lun->options.has_uuid);
    struct bs_lun_number *number = number_of(lun);
    if (number == NULL) {
        return -ENOMEM;
    }
    lun->number = number;
    if (memcmp(number->uuid, lun->info.uuid, sizeof(number->uuid)) == 0) {
        return 0;
    }
    int result = mark_sessions_stale(number, lun);
    if (result == 0) {
        memcpy(number->uuid, lun->info.uuid, sizeof(number->uuid));
    }
    return result;
}

static struct stale_session *find_stale(const struct bs_lun *lun, uint64_t id) {
    const struct bs_lun_number *number = lun->number;
    for (size_t i = 0; number != NULL && i < number->stale_count; i++) {
        if (number->stale[i].id == id &&
            number->stale[i].created == host_session_created(lun, id)) {
            return &number->stale[i];
        }
    }
    return NULL;
}

int bs_lun_reuse_admit(struct bs_lun *lun, struct scsi_cmd *cmd) {
    struct bs_lun_number *number = lun->number;
    struct stale_session *session = find_stale(lun, host_session(cmd));
    if (session == NULL || host_cdb(cmd)[0] == OPCODE_REPORT_LUNS) {
        return 0;
    }
    if (host_cdb(cmd)[0] == OPCODE_INQUIRY) {
        // tgtd also passes an INQUIRY for a LUN that does not exist to the first LUN.
        if (host_addressed_lun(cmd) == number->number && (host_cdb(cmd)[1] & 1) != 0 &&
            (host_cdb(cmd)[2] == VPD_SERIAL || host_cdb(cmd)[2] == VPD_IDENTIFICATION)) {
            *session = number->stale[--number->stale_count];
        }
        return 0;
    }
    if (session->notified) {
        return bs_sense(cmd, KEY_ILLEGAL_REQUEST, ASC_LUN_NOT_SUPPORTED);
    }
    session->notified = true;
    bs_lun_log(
        lun, false,
        "session %u has not rescanned since another volume had this LUN: refusing its commands",
        (unsigned)session->id);
    return bs_sense(cmd, KEY_UNIT_ATTENTION, ASC_LUNS_CHANGED);
}
