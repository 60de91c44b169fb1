// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/commands/admission.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/clock.h"
#include "frontends/tgt/commands/reservation_commands.h"
#include "frontends/tgt/lun/task_set.h"
#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/scsi/copy_results.h"
#include "frontends/tgt/state/presence.h"

#define INDEX      0 // in bs_extensions: its refusals are final, so they come first
#define REASON_MAX 800

enum { REQUEST_SENSE = 0x03, MAINTENANCE_IN = 0xa3 };

struct admission {
    struct lun_presence presence;
    struct cg_list waiting; // struct bs_command.node
};

enum decision { RUN, WAIT, REFUSE };

// NULL for a read-only LUN, which admits every host.
static struct admission *admission_of(struct bs_lun *lun) {
    struct admission *admission = lun->extension[INDEX];
    if (admission != NULL && admission->presence.state == NULL)
        admission->presence.state = lun_state_of(lun); // that extension starts later
    return admission;
}

// gateway/iscsi/target.py reads this line.
static void report(struct bs_lun *lun, const struct lun_session *session, const lun_host *other) {
    char reason[REASON_MAX], address[HOST_ADDRESS_SIZE];
    if (other != NULL)
        snprintf(reason, sizeof(reason),
                 "%s is in use by %s; disconnect that host and then log in again, or, only for "
                 "the nodes of one cluster, run: copygate iscsi export %s --shared",
                 lun->name, other->name, lun->name);
    else
        snprintf(reason, sizeof(reason),
                 "another writer has changed %s behind this host's cache; take the disk offline, "
                 "log out on all paths, and log in again",
                 lun->name);
    host_session_address(session->id, address);
    host_log_warning("copygate: login refused: %s at %s: %s (LUN %llu)", session->host.name,
                     address, reason, (unsigned long long)bs_lun_number(lun));
}

// A refusal lasts for the session. Otherwise a second host that stays logged in would take the LUN
// as soon as the first one restarts.
static enum decision refuse(struct bs_lun *lun, struct lun_session *session,
                            const lun_host *other) {
    session->refused = true;
    report(lun, session, other);
    return REFUSE;
}

static enum decision judge(struct lun_presence *presence, struct lun_session *session,
                           bool writes) {
    const struct lun_state *state = presence->state;
    struct bs_lun *lun = state->lun;
    const char *name = session->host.name;
    const lun_host *other = NULL;
    enum hosts_verdict verdict =
        hosts_judge(&presence->hosts, name, lun->options.shared, writes, &other);
    if (verdict == HOSTS_OUTDATED ||
        (verdict == HOSTS_OCCUPIED && lun_presence_confirm(presence, other->name)))
        return refuse(lun, session, other);
    if (verdict == HOSTS_OCCUPIED || verdict == HOSTS_AWAIT)
        return WAIT;
    if (!state->owner || !state->known) // no data passes here, so the host need not be listed
        return RUN;
    if (!session->listed && presence->claiming)
        return WAIT;
    if (!session->listed)
        lun_presence_list(presence, session);
    if (verdict == HOSTS_CLAIM) {
        lun_presence_claim(presence, name);
        return WAIT;
    }
    session->may_read = true;
    session->may_write |= writes;
    return RUN;
}

static enum decision decide(struct admission *admission, const struct scsi_cmd *cmd, bool writes) {
    struct lun_session *session = lun_presence_session(&admission->presence, host_session(cmd));
    if (session == NULL)
        return WAIT;
    if (session->refused || session->ended)
        return REFUSE;
    if (writes ? session->may_write : session->may_read)
        return RUN;
    return judge(&admission->presence, session, writes);
}

static void abort_waiting(struct bs_command *command) {
    cg_list_remove(&command->node);
    bs_command_end(command, BS_ABORTED);
}

static int admit(struct bs_lun *lun, struct scsi_cmd *cmd, const struct bs_opcode *op) {
    struct admission *admission = admission_of(lun);
    if (admission == NULL || op->opcode == OPCODE_INQUIRY || op->opcode == OPCODE_REPORT_LUNS ||
        op->opcode == REQUEST_SENSE || op->opcode == MAINTENANCE_IN)
        return SAM_GOOD;
    // A copy's own writes cannot be restarted, so the copy waits in their place.
    bool writes = (op->flags & BS_OP_WRITES) != 0 || op->opcode == OPCODE_EXTENDED_COPY;
    enum decision decision = decide(admission, cmd, writes);
    if (decision != WAIT)
        return decision == RUN ? SAM_GOOD : SAM_RESERVATION_CONFLICT;
    struct bs_command *command = bs_command_begin(lun, cmd);
    if (command == NULL)
        return BS_FULL;
    command->abort = abort_waiting;
    command->argument = writes ? command : NULL;
    cg_list_push_back(&admission->waiting, &command->node);
    return BS_ANSWERED_LATER;
}

// Ending a command can abort others, so the list is taken one by one.
static void resume_waiting(struct bs_lun *lun, struct admission *admission) {
    struct cg_list waiting, *node;
    cg_list_init(&waiting);
    cg_list_splice_back(&waiting, &admission->waiting);
    while ((node = cg_list_pop_front(&waiting)) != NULL) {
        struct bs_command *command = CG_CONTAINER_OF(node, struct bs_command, node);
        if (lun->retired || bs_task_is_abandoned(command) ||
            decide(admission, command->cmd, command->argument != NULL) != WAIT)
            bs_task_restart(command);
        else if (cg_now_ns() >= command->deadline_ns)
            bs_command_end(command, (struct bs_status){.status = SAM_BUSY});
        else
            cg_list_push_back(&admission->waiting, node);
    }
}

static void progress(struct bs_lun *lun) {
    struct admission *admission = admission_of(lun);
    if (admission == NULL)
        return;
    lun_presence_advance(&admission->presence);
    if (!cg_list_empty(&admission->waiting))
        resume_waiting(lun, admission);
}

static void session_changed(struct bs_lun *lun, uint64_t logs_out) {
    struct admission *admission = admission_of(lun);
    if (admission == NULL)
        return;
    admission->presence.sessions_changed = true;
    if (logs_out != BS_NO_NEXUS)
        lun_presence_log_out(&admission->presence, logs_out);
}

static int start(struct bs_lun *lun, char *error, size_t error_size) {
    (void)error;
    (void)error_size;
    if (lun->options.read_only)
        return 0;
    struct admission *admission = lun->extension[INDEX] = calloc(1, sizeof(*admission));
    if (admission == NULL)
        return -ENOMEM;
    cg_list_init(&admission->waiting);
    admission->presence.sessions_changed = true;
    return 0;
}

static void stop(struct bs_lun *lun) {
    struct admission *admission = lun->extension[INDEX];
    if (admission != NULL)
        free(admission->presence.sessions);
    free(admission);
    lun->extension[INDEX] = NULL;
}

const struct bs_extension admission_extension = {
    .name = "admission",
    .start = start,
    .stop = stop,
    .admit = admit,
    .progress = progress,
    .session_changed = session_changed,
};
