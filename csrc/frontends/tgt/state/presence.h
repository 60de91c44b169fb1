// SPDX-License-Identifier: GPL-2.0-only
//
// Keeps the hosts in a LUN's shared state in step with this gateway's sessions (decision 111).
//
// A gateway that misses a host says so in the state. Any gateway at which the host has a session
// contradicts it. If none does for 15 s, the host is gone. The gateway acts by its own sessions at
// once and stores them in the background, so a login does not wait for the MDS.
#ifndef COPYGATE_TGT_PRESENCE_H
#define COPYGATE_TGT_PRESENCE_H

#include "frontends/tgt/state/state.h"

struct lun_session {
    uint64_t id;
    long created;
    lun_host host;
    bool listed; // it counts for its host's entry
    bool ended;  // it has asked to log out, or tgtd no longer has it
    // For the caller. `may_read` and `may_write` are cleared whenever the hosts may have changed.
    bool may_read;
    bool may_write;
    bool refused;
};

struct lun_presence {
    struct lun_state *state;
    lun_hosts hosts;  // the stored ones, with what this gateway has yet to store
    lun_hosts stored; // as of `revision`
    uint64_t revision;
    uint64_t epoch;        // with which this gateway has last been the writer
    uint64_t changed_ns;   // when `stored` last changed, monotonic
    uint64_t confirmed_ns; // when a gateway last stored that a current host is logged in; or 0
    struct lun_session *sessions;
    size_t session_count;
    bool sessions_changed; // tgtd may have others
    bool dirty;            // `hosts` must be computed again

    // What has yet to be stored. Each request counts `requests`.
    lun_host departures[HOSTS_MAX];
    unsigned departure_count;
    bool asks;                     // whether the hosts without a session here have one elsewhere
    char claimant[HOST_NAME_SIZE]; // empty: none
    uint64_t requests;
    uint64_t applied_requests;
    struct lun_state_change change;
    bool storing;
    bool claiming;           // the change has a new generation, which a host listed now would lack
    uint64_t store_after_ns; // not before, after a failure
};

// Updates `hosts`, and begins to store them. Cheap if nothing has changed.
void lun_presence_advance(struct lun_presence *presence);

// The session, until the next call of any function here. NULL without memory.
struct lun_session *lun_presence_session(struct lun_presence *presence, uint64_t id);

// Adds the session's host to the hosts.
void lun_presence_list(struct lun_presence *presence, struct lun_session *session);

// Whether a host is known to be logged in. If not, the other gateways are asked.
bool lun_presence_confirm(struct lun_presence *presence, const char *name);

// Begins to store hosts_claim.
void lun_presence_claim(struct lun_presence *presence, const char *name);

void lun_presence_log_out(struct lun_presence *presence, uint64_t id);

#endif
