// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/reach.h"

#include <sys/param.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/lun/command.h"
#include "volume/outage.h"

// The cluster is unreachable after SILENCE_NS without any reply while IO is in flight, or when one
// request has had no reply for PATIENCE_NS. Leader elections are shorter, and a busy cluster still
// replies to other requests. The engine's grace period extends both limits for IO, but not for
// the requests of extensions, which the MDS has left unanswered too.
#define SILENCE_NS  (5 * CG_NS_PER_S)
#define PATIENCE_NS (15 * CG_NS_PER_S)
// Time for the first probe of the storage, before a pause makes the LUN unreachable.
#define PROBE_NS CG_NS_PER_S
// Time to deliver the NOT READY responses, which are enough for Linux, before the sessions close.
#define OFFLINE_AFTER_NS CG_NS_PER_S
// A REGISTER that arrived this long before the loss was detected has failed because of it.
#define REGISTER_WINDOW_NS (SILENCE_NS + CG_NS_PER_S)

static bool mds_is_down(const struct bs_lun *lun) {
    return cg_client_mds_is_down(bs_client_core(lun->client));
}

static bool target_serves_another_lun(const struct bs_lun *lun) {
    for (const struct bs_lun *other = NULL; (other = host_next_lun(lun, other)) != NULL;) {
        if (other != lun && other->active && !other->paused && !other->out_of_reach) {
            return true;
        }
    }
    return false;
}

// Probes the storage while the MDS may be missing. If the storage cannot be probed, a paused LUN
// leaves it to the target's working LUNs to detect that the gateway is cut off.
static bool storage_answers(struct bs_lun *lun) {
    if (lun->volume == NULL || !(mds_is_down(lun) || lun->paused || lun->unanswered_ns != 0)) {
        return false;
    }
    enum cg_storage_state state = cg_volume_probe_storage(lun->volume);
    return state == CG_STORAGE_ANSWERS ||
           (state == CG_STORAGE_UNKNOWN && lun->paused && target_serves_another_lun(lun));
}

// Time that a command waits for the volume's limits says nothing about the cluster. It counts
// neither as silence nor against the command's deadline. Time that it waits only for the MDS is no
// silence either.
static void discount_delays(struct bs_lun *lun, uint64_t now) {
    for (unsigned i = 0; i < BS_SLOTS; i++) {
        struct bs_command *command = &lun->commands[i];
        if (command->under_way && cg_io_is_delayed(&command->io)) {
            command->deadline_ns += now - command->sent_ns;
            command->sent_ns = now;
        } else if (lun->lacks_only_mds && bs_command_needs_mds(command)) {
            command->sent_ns = now;
        }
    }
}

static bool is_silent(const struct bs_lun *lun, uint64_t now) {
    uint64_t oldest = now;
    for (unsigned i = 0; i < BS_SLOTS; i++) {
        const struct bs_command *command = &lun->commands[i];
        if (command->under_way && command->sent_ns < oldest) {
            oldest = command->sent_ns;
        }
    }
    uint64_t quiet_ns = now - lun->heard_ns;
    return now - oldest > PATIENCE_NS + lun->grace_ns ||
           MIN(now - oldest, quiet_ns) > SILENCE_NS + lun->grace_ns;
}

static bool is_unanswered(const struct bs_lun *lun, uint64_t now) {
    return lun->unanswered_ns != 0 && now - MAX(lun->unanswered_ns, lun->heard_ns) > SILENCE_NS;
}

// Another client has reached the MDS to take the volume over, so only this gateway lacks the MDS.
static bool is_stranded(const struct bs_lun *lun, uint64_t now) {
    return lun->lost_ns != 0 && now - lun->lost_ns > SILENCE_NS;
}

bool bs_reach_must_probe(const struct bs_lun *lun) {
    return lun->options.floating && lun->active && lun->volume != NULL && mds_is_down(lun);
}

// An idle LUN has no command that could go unanswered, and would keep its floating address forever.
// The probe asks only one copyset, so commands are still accepted.
static void check_isolation(struct bs_lun *lun, uint64_t now) {
    if (!bs_reach_must_probe(lun) || cg_volume_probe_storage(lun->volume) != CG_STORAGE_SILENT) {
        lun->probed_ns = 0;
    } else if (lun->probed_ns == 0) {
        lun->probed_ns = now;
    }
    lun->is_isolated = lun->probed_ns != 0 && now - MAX(lun->probed_ns, lun->heard_ns) > SILENCE_NS;
}

// Windows leaves only a path that has failed. A standby path does no harm until a node registers,
// which must succeed on every path. Until then it keeps the disk present during an outage of the
// whole cluster.
static bool blocks_initiators(const struct bs_lun *lun) {
    bool register_refused =
        lun->register_ns != 0 && lun->register_ns + REGISTER_WINDOW_NS > lun->reach_changed_ns;
    return bs_lun_peer_may_help(lun) && (lun->active || lun->lost_ns != 0 || register_refused);
}

static bool target_has_failed_path(const struct bs_lun *lun) {
    for (const struct bs_lun *other = NULL; (other = host_next_lun(lun, other)) != NULL;) {
        if (other != lun && other->path_failed) {
            return true;
        }
    }
    return false;
}

static void set_path_failed(struct bs_lun *lun, bool failed) {
    if (failed == lun->path_failed) {
        return;
    }
    lun->path_failed = failed;
    if (!target_has_failed_path(lun)) {
        host_set_offline(lun, failed);
        bs_lun_log(lun, false,
                   failed ? "closing all sessions, so that initiators use another gateway"
                          : "accepting logins again");
    }
}

bool bs_reach_check(struct bs_lun *lun) {
    uint64_t now = cg_now_ns();
    if (lun->retired || !mds_is_down(lun)) {
        lun->lost_ns = 0;
    }
    lun->lacks_only_mds = storage_answers(lun);
    discount_delays(lun, now);
    check_isolation(lun, now);
    bool silent = is_silent(lun, now);
    lun->lacks_only_mds &= !silent;
    bool out_of_reach = silent || is_unanswered(lun, now) || is_stranded(lun, now) ||
                        (lun->paused && now - lun->paused_ns >= PROBE_NS);
    if (out_of_reach != lun->out_of_reach) {
        lun->out_of_reach = out_of_reach;
        lun->reach_changed_ns = now;
        bs_lun_read_groups(lun);
        bs_lun_log(lun, false,
                   out_of_reach ? "the cluster is unreachable: the LUN is not ready"
                                : "the cluster is reachable again");
        bs_lun_announce_state(lun, BS_NO_NEXUS);
    }
    if (lun->path_failed) {
        bs_lun_read_groups(lun); // the export may have lost its other gateways
    }
    set_path_failed(lun, out_of_reach && blocks_initiators(lun) &&
                             now - lun->reach_changed_ns >= OFFLINE_AFTER_NS);
    if (lun->path_failed) {
        // Repeated, because a login that was in progress can still complete.
        host_close_sessions(lun);
    }
    return out_of_reach || lun->paused || lun->unanswered_ns != 0 || bs_reach_must_probe(lun);
}

void bs_reach_stop(struct bs_lun *lun) {
    set_path_failed(lun, false);
}
