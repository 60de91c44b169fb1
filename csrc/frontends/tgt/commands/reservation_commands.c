// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/commands/reservation_commands.h"

#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/param.h>

#include "base/clock.h"
#include "frontends/tgt/commands/register_retry.h"

// Windows abandons a new path's REGISTER after 35 s, whatever the disk's timeout.
#define REGISTER_TIMEOUT_MAX_NS (25 * CG_NS_PER_S)

// A command that changes reservations.
struct reservation_change {
    struct lun_state_change change;
    char name[RESERVATION_NAME_SIZE];
    struct reservation_nexus nexus;
    struct reservation_request request;
    uint8_t *parameters; // what request.transport_ids points into
    uint8_t cdb[16];
    bool mds_unreachable; // the command is refused if it would change the state
    struct bs_status (*simple)(reservation_state *state, const struct reservation_nexus *nexus,
                               const uint8_t *cdb); // RESERVE, RELEASE
};

static struct reservation_change *of_change(struct lun_state_change *change) {
    return CG_CONTAINER_OF(change, struct reservation_change, change);
}

// A command that ended with BUSY though it may have been made.
struct doubt {
    struct cg_list node;
    char name[RESERVATION_NAME_SIZE];
    uint8_t cdb[16];
    uint64_t key;
    uint64_t action_key;
};

static void drop_doubt(struct lun_state *state, struct doubt *doubt) {
    cg_list_remove(&doubt->node);
    state->doubt_count--;
    free(doubt);
}

void reservation_forget_doubts(struct lun_state *state) {
    CG_LIST_FOREACH_SAFE (node, following, &state->doubts) {
        drop_doubt(state, CG_CONTAINER_OF(node, struct doubt, node));
    }
}

static struct doubt *find_doubt(struct lun_state *state, const char *name) {
    CG_LIST_FOREACH (node, &state->doubts) {
        struct doubt *doubt = CG_CONTAINER_OF(node, struct doubt, node);
        if (strcmp(doubt->name, name) == 0)
            return doubt;
    }
    return NULL;
}

static bool is_repetition(struct lun_state *state, const struct reservation_change *change) {
    const struct doubt *doubt = find_doubt(state, change->name);
    return doubt != NULL && memcmp(doubt->cdb, change->cdb, sizeof(doubt->cdb)) == 0 &&
           doubt->key == change->request.key && doubt->action_key == change->request.action_key;
}

// Of each initiator port the last command counts.
static void note_end(struct lun_state *state, const struct reservation_change *change, bool busy) {
    struct doubt *doubt = find_doubt(state, change->name);
    if (doubt != NULL)
        drop_doubt(state, doubt);
    doubt = busy ? calloc(1, sizeof(*doubt)) : NULL;
    if (doubt == NULL)
        return;
    strcpy(doubt->name, change->name);
    memcpy(doubt->cdb, change->cdb, sizeof(doubt->cdb));
    doubt->key = change->request.key;
    doubt->action_key = change->request.action_key;
    if (state->doubt_count == RESERVATION_REGISTRATIONS_MAX)
        drop_doubt(state, CG_CONTAINER_OF(state->doubts.next, struct doubt, node));
    cg_list_push_back(&state->doubts, &doubt->node);
    state->doubt_count++;
}

static void free_change(struct reservation_change *change) {
    free(change->parameters);
    free(change);
}

static struct bs_status apply(struct lun_state_change *base, lun_shared_state *next,
                              bool *changed) {
    struct reservation_change *change = of_change(base);
    reservation_state *reservations = &next->reservations;
    struct bs_status status;
    bool repeated = base->kept || (change->simple == NULL && is_repetition(base->state, change));
    bool made_before = false;
    if (change->simple != NULL) {
        status = change->simple(reservations, &change->nexus, change->cdb);
    } else {
        static struct reservation_ports ports;
        bs_lun_read_groups(base->state->lun);
        struct alua_own own = lun_state_own(base->state);
        alua_ports(next, &own, &ports);
        status = reservation_out(reservations, &change->nexus, &change->request, &ports);
        made_before = repeated && status.status == SAM_RESERVATION_CONFLICT &&
                      reservation_took_effect(reservations, &change->nexus, &change->request);
    }
    if (made_before)
        status = BS_GOOD;
    // One that was repeated is set once more: all who follow the state must act by it before the
    // answer.
    *changed = status.status == SAM_GOOD &&
               (repeated || memcmp(reservations, &base->state->now->reservations,
                                   reservation_size(reservations)) != 0);
    return *changed && change->mds_unreachable ? BS_CHECK(KEY_NOT_READY, ASC_UNAVAILABLE) : status;
}

// Only host_reserver shows that a reset or the end of the session has ended the RESERVE.
static void mark_reserved(struct lun_state *state, const struct bs_command *command) {
    const reservation_state *now = &state->now->reservations;
    bool ours = now->has_reserved_by && now->reserved_port == state->lun->options.port;
    if (!ours) {
        host_set_reserver(state->lun, 0);
        return;
    }
    char name[RESERVATION_NAME_SIZE];
    struct reservation_nexus nexus;
    if (lun_state_nexus(state, command->cmd, name, &nexus) &&
        strcasecmp(name, now->reserved_by) == 0)
        host_set_reserver(state->lun, host_session(command->cmd));
}

static void end(struct lun_state_change *base, struct bs_status status) {
    struct reservation_change *change = of_change(base);
    struct bs_command *command = base->command;
    if (status.status == SAM_GOOD && change->simple != NULL && command != NULL)
        mark_reserved(base->state, command);
    bool evaluated = status.status != SAM_TASK_ABORTED && status.key != KEY_NOT_READY;
    bool in_doubt = status.status == SAM_BUSY || (status.status == SAM_GOOD && command == NULL);
    if (change->simple == NULL && evaluated)
        note_end(base->state, change, in_doubt);
    free_change(change);
    if (command != NULL)
        register_retry_end(lun_state_of(command->lun), command, status);
}

static struct reservation_change *new_change(struct lun_state *state, struct scsi_cmd *cmd) {
    struct reservation_change *change = calloc(1, sizeof(*change));
    if (change == NULL)
        return NULL;
    cg_list_init(&change->change.node);
    change->change.state = state;
    change->change.apply = apply;
    change->change.end = end;
    memcpy(change->cdb, host_cdb(cmd), host_cdb_length(cmd) < 16 ? host_cdb_length(cmd) : 16);
    if (!lun_state_nexus(state, cmd, change->name, &change->nexus)) {
        free(change);
        return NULL;
    }
    return change;
}

static void submit_confirmed(struct bs_command *command, struct bs_status status, bool by_mds) {
    struct lun_state_change *change = command->argument;
    if (status.status != SAM_GOOD) {
        free_change(of_change(change));
        register_retry_end(lun_state_of(command->lun), command, status);
        return;
    }
    of_change(change)->mds_unreachable = !by_mds;
    lun_state_submit(change->state, change);
}

static int submit(struct lun_state *state, struct scsi_cmd *cmd,
                  struct reservation_change *change) {
    change->change.command = bs_command_begin(state->lun, cmd);
    if (change->change.command == NULL) {
        free_change(change);
        return BS_FULL;
    }
    change->change.command->argument = &change->change;
    if (is_register(change->cdb))
        change->change.command->deadline_ns =
            MIN(change->change.command->deadline_ns, cg_now_ns() + REGISTER_TIMEOUT_MAX_NS);
    if (lun_state_may_be_stale(state))
        lun_state_confirm(state, change->change.command, submit_confirmed);
    else
        lun_state_submit(state, &change->change);
    return BS_PENDING;
}

int reservation_perform_out(struct bs_lun *lun, struct scsi_cmd *cmd) {
    struct lun_state *state = lun_state_of(lun);
    struct reservation_request request;
    size_t length = host_out_length(cmd);
    const uint8_t *data = host_out_buffer(cmd);
    struct bs_status status = reservation_parse_out(host_cdb(cmd), data, length, &request);
    if (status.status != SAM_GOOD)
        return bs_finish(cmd, status);
    struct reservation_change *change = new_change(state, cmd);
    if (change == NULL)
        return SAM_BUSY;
    change->request = request;
    if (request.transport_ids_length > 0) {
        // The change is applied again whenever somebody else was quicker.
        change->parameters = malloc(request.transport_ids_length);
        if (change->parameters == NULL) {
            free_change(change);
            return SAM_BUSY;
        }
        memcpy(change->parameters, request.transport_ids, request.transport_ids_length);
        change->request.transport_ids = change->parameters;
    }
    return submit(state, cmd, change);
}

static int perform_simple(struct bs_lun *lun, struct scsi_cmd *cmd,
                          struct bs_status (*simple)(reservation_state *state,
                                                     const struct reservation_nexus *nexus,
                                                     const uint8_t *cdb)) {
    struct lun_state *state = lun_state_of(lun);
    struct reservation_change *change = new_change(state, cmd);
    if (change == NULL)
        return SAM_BUSY;
    change->simple = simple;
    return submit(state, cmd, change);
}

int reservation_perform_reserve(struct bs_lun *lun, struct scsi_cmd *cmd) {
    return perform_simple(lun, cmd, reservation_reserve);
}

int reservation_perform_release(struct bs_lun *lun, struct scsi_cmd *cmd) {
    return perform_simple(lun, cmd, reservation_release);
}

static struct bs_status answer_in(struct bs_lun *lun, struct scsi_cmd *cmd) {
    static uint8_t answer[RESERVATION_IN_MAX];
    size_t length;
    struct bs_status status =
        reservation_in(&lun_state_of(lun)->now->reservations, host_cdb(cmd), answer, &length);
    uint32_t allocation = (uint32_t)host_cdb(cmd)[7] << 8 | host_cdb(cmd)[8];
    if (status.status == SAM_GOOD)
        (void)bs_reply(cmd, answer, (uint32_t)length, allocation);
    return status;
}

static void answer_confirmed(struct bs_command *command, struct bs_status status, bool by_mds) {
    (void)by_mds;
    if (status.status == SAM_GOOD)
        status = answer_in(command->lun, command->cmd);
    bs_command_end(command, status);
}

int reservation_perform_in(struct bs_lun *lun, struct scsi_cmd *cmd) {
    struct lun_state *state = lun_state_of(lun);
    if (!lun_state_may_be_stale(state))
        return bs_finish(cmd, answer_in(lun, cmd));
    struct bs_command *command = bs_command_begin(lun, cmd);
    if (command == NULL)
        return BS_FULL;
    lun_state_confirm(state, command, answer_confirmed);
    return BS_PENDING;
}

// --- Every command

static struct bs_status apply_drop(struct lun_state_change *change, lun_shared_state *next,
                                   bool *changed) {
    (void)change;
    // The copy has lost it already; what the MDS has may not.
    (void)reservation_drop(&next->reservations, NULL);
    *changed = true;
    return BS_GOOD;
}

static void end_drop(struct lun_state_change *change, struct bs_status status) {
    change->state->reserve_ended = false;
    if (status.status != SAM_GOOD)
        bs_lun_log(change->state->lun, true,
                   "cannot report the release of a RESERVE to the metadata server");
    free(change);
}

// RESERVE ends with a reset or its session.
static void drop_ended_reserve(struct lun_state *state) {
    reservation_state *now = &state->now->reservations;
    if (!now->has_reserved_by || now->reserved_port != state->lun->options.port ||
        host_reserver(state->lun) != 0 ||
        (state->making != NULL && !state->making->forbids_nothing))
        return;
    struct lun_state_change *change = calloc(1, sizeof(*change));
    if (change == NULL)
        return; // the next command sees it
    (void)reservation_drop(now, NULL);
    state->reserve_ended = true;
    cg_list_init(&change->node);
    change->apply = apply_drop;
    change->end = end_drop;
    change->forbids_nothing = true;
    lun_state_submit(state, change);
}

static bool allows(const struct lun_state *state, const struct scsi_cmd *cmd) {
    const reservation_state *now = &state->now->reservations;
    if (now->type == PR_NONE && !now->has_reserved_by)
        return true;
    char name[RESERVATION_NAME_SIZE];
    struct reservation_nexus nexus;
    bool known = lun_state_nexus(state, cmd, name, &nexus);
    return reservation_allows(now, known ? &nexus : NULL, host_cdb(cmd));
}

// If the current state allows the command after all, BUSY makes the initiator send it again.
static void refuse_confirmed(struct bs_command *command, struct bs_status status, bool by_mds) {
    (void)by_mds;
    if (status.status == SAM_GOOD)
        status.status =
            allows(lun_state_of(command->lun), command->cmd) ? SAM_BUSY : SAM_RESERVATION_CONFLICT;
    register_retry_end(lun_state_of(command->lun), command, status);
}

int reservation_admit(struct lun_state *state, struct scsi_cmd *cmd) {
    if (state->now->reservations.has_reserved_by)
        drop_ended_reserve(state);
    if (allows(state, cmd))
        return SAM_GOOD;
    if (!lun_state_may_be_stale(state))
        return SAM_RESERVATION_CONFLICT;
    // A cluster node gives its disk up after a conflict, so a stale conflict does harm too.
    struct bs_command *command = bs_command_begin(state->lun, cmd);
    if (command == NULL)
        return BS_FULL;
    lun_state_confirm(state, command, refuse_confirmed);
    return BS_ANSWERED_LATER;
}
