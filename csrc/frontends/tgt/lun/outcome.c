// SPDX-License-Identifier: GPL-2.0-only
#include <stdlib.h>
#include <string.h>

#include "frontends/tgt/lun/pursuit.h"

#define OPCODE_COMPARE_AND_WRITE 0x89

#define OUTCOMES_BYTES_MAX (16ULL << 20) // of a LUN; the oldest goes first

struct bs_outcome {
    struct cg_list node;
    uint64_t offset; // bytes
    uint64_t length; // of what was compared; as much was written
    uint8_t *data;   // both
    char initiator_port[RESERVATION_NAME_SIZE];
};

static void drop(struct bs_outcome *outcome) {
    cg_list_remove(&outcome->node);
    free(outcome->data);
    free(outcome);
}

struct bs_outcome *bs_outcome_expect(const struct bs_command *command) {
    const struct scsi_cmd *cmd = command->cmd;
    if (host_cdb(cmd)[0] != OPCODE_COMPARE_AND_WRITE) {
        return NULL;
    }
    struct bs_outcome *outcome = calloc(1, sizeof(*outcome));
    if (outcome == NULL) {
        return NULL;
    }
    cg_list_init(&outcome->node);
    outcome->offset = command->io.offset;
    outcome->length = command->io.length;
    if (!host_initiator_port(command->lun, host_session(cmd), outcome->initiator_port)) {
        free(outcome);
        return NULL;
    }
    return outcome;
}

static void make_room(struct bs_lun *lun, uint64_t length) {
    uint64_t sum = 2 * length;
    CG_LIST_FOREACH (node, &lun->outcomes) {
        sum += 2 * CG_CONTAINER_OF(node, struct bs_outcome, node)->length;
    }
    while (sum > OUTCOMES_BYTES_MAX && !cg_list_empty(&lun->outcomes)) {
        struct bs_outcome *oldest = CG_CONTAINER_OF(lun->outcomes.next, struct bs_outcome, node);
        sum -= 2 * oldest->length;
        drop(oldest);
    }
}

bool bs_outcome_known(struct bs_lun *lun, struct bs_outcome *outcome, int result, void *data) {
    if (result != 0) {
        free(outcome); // it changed nothing
        return false;
    }
    make_room(lun, outcome->length);
    outcome->data = data;
    cg_list_push_back(&lun->outcomes, &outcome->node);
    return true;
}

bool bs_outcome_take(struct bs_lun *lun, const struct scsi_cmd *cmd, uint64_t offset,
                     uint64_t length) {
    char name[RESERVATION_NAME_SIZE];
    CG_LIST_FOREACH (node, &lun->outcomes) {
        struct bs_outcome *outcome = CG_CONTAINER_OF(node, struct bs_outcome, node);
        if (outcome->offset == offset && outcome->length == length &&
            memcmp(outcome->data, host_out_buffer(cmd), 2 * length) == 0 &&
            host_initiator_port(lun, host_session(cmd), name) &&
            strcmp(name, outcome->initiator_port) == 0) {
            drop(outcome);
            return true;
        }
    }
    return false;
}

void bs_outcome_forget(struct bs_lun *lun, uint64_t offset, uint64_t length) {
    CG_LIST_FOREACH_SAFE (node, following, &lun->outcomes) {
        struct bs_outcome *outcome = CG_CONTAINER_OF(node, struct bs_outcome, node);
        if (outcome->offset - offset < length || offset - outcome->offset < outcome->length) {
            drop(outcome);
        }
    }
}
