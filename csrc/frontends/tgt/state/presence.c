// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/state/presence.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "volume/outage.h"

#define MISSED_NS    (15 * CG_NS_PER_S) // Windows' LinkDownTime
#define CONFIRMED_NS (2 * CG_NS_PER_S)
#define STORE_MS     1000U // reservation commands wait behind the change

static bool counts(const struct lun_session *session) {
    return session->listed && !session->ended;
}

static bool has_session(const struct lun_presence *presence, const char *name) {
    for (size_t i = 0; i < presence->session_count; i++) {
        const struct lun_session *session = &presence->sessions[i];
        if (counts(session) && strcmp(session->host.name, name) == 0)
            return true;
    }
    return false;
}

static void note_request(struct lun_presence *presence) {
    presence->requests++;
    presence->dirty = true;
    bs_client_kick(presence->state->lun->client);
}

// --- This gateway's sessions

static void end_session(struct lun_presence *presence, struct lun_session *session,
                        copygate_iscsi_Host_Presence how) {
    bool counted = counts(session);
    session->ended = true;
    if (!counted || has_session(presence, session->host.name))
        return;
    unsigned i = 0;
    while (i < presence->departure_count &&
           strcmp(presence->departures[i].name, session->host.name) != 0)
        i++;
    if (i < HOSTS_MAX) {
        presence->departure_count += i == presence->departure_count;
        presence->departures[i] = session->host;
        presence->departures[i].presence = how;
    }
    note_request(presence);
}

static struct lun_session *find_session(struct lun_presence *presence, uint64_t id) {
    for (size_t i = 0; i < presence->session_count; i++) {
        struct lun_session *session = &presence->sessions[i];
        if (session->id == id && session->created == host_session_created(presence->state->lun, id))
            return session;
    }
    return NULL;
}

static void add_session(struct lun_presence *presence, uint64_t id) {
    const struct bs_lun *lun = presence->state->lun;
    char port[RESERVATION_NAME_SIZE];
    char *separator = host_initiator_port(lun, id, port) ? strrchr(port, ',') : NULL;
    struct lun_session *sessions =
        reallocarray(presence->sessions, presence->session_count + 1, sizeof(*sessions));
    if (sessions == NULL)
        return;
    presence->sessions = sessions;
    struct lun_session *session = &sessions[presence->session_count++];
    *session = (struct lun_session){
        .id = id, .created = host_session_created(lun, id), .host = {"?", 0, HOST_LOGGED_IN}};
    if (separator != NULL) // NAME,i,0xISID
        snprintf(session->host.name, HOST_NAME_SIZE, "%.*s", (int)(separator - port) - 2, port);
}

static void scan_sessions(struct lun_presence *presence) {
    const struct bs_lun *lun = presence->state->lun;
    for (size_t i = presence->session_count; i-- > 0;) {
        struct lun_session *session = &presence->sessions[i];
        if (session->created != host_session_created(lun, session->id)) {
            end_session(presence, session, HOST_MISSED);
            *session = presence->sessions[--presence->session_count];
        }
    }
    for (uint64_t id = 0; (id = host_next_session(lun, id)) != BS_NO_NEXUS;) {
        if (find_session(presence, id) == NULL)
            add_session(presence, id);
    }
    presence->sessions_changed = false;
    presence->dirty = true;
}

// --- The hosts

static bool misses_any(const lun_hosts *hosts) {
    for (unsigned i = 0; i < hosts->hosts_count; i++) {
        if (hosts->hosts[i].presence == HOST_MISSED)
            return true;
    }
    return false;
}

static void read_stored(struct lun_presence *presence) {
    const struct lun_state *state = presence->state;
    const lun_hosts *now = &state->now->hosts;
    presence->revision = state->revision;
    presence->dirty = true;
    if (hosts_equal(now, &presence->stored))
        return;
    for (unsigned i = 0; presence->changed_ns != 0 && i < now->hosts_count; i++) {
        const lun_host *host = &now->hosts[i], *before = hosts_find(&presence->stored, host->name);
        if (host->presence == HOST_LOGGED_IN && hosts_is_current(now, host) && before != NULL &&
            before->presence != HOST_LOGGED_IN)
            presence->confirmed_ns = cg_now_ns();
    }
    presence->stored = *now;
    presence->changed_ns = cg_now_ns();
}

static bool is_overdue(const struct lun_presence *presence) {
    return cg_now_ns() - presence->changed_ns >= MISSED_NS;
}

static void compute_hosts(struct lun_presence *presence) {
    const struct lun_state *state = presence->state;
    // A host that sends nothing may still have a cache from a release that listed no hosts.
    bool lists_all = state->lun->options.shared && state->owner && state->known;
    lun_hosts *hosts = &presence->hosts;
    *hosts = presence->stored;
    for (unsigned i = 0; i < hosts->hosts_count; i++) {
        lun_host *host = &hosts->hosts[i];
        if (host->presence == HOST_MISSED && is_overdue(presence))
            host->presence = HOST_GONE;
        else if (host->presence == HOST_LOGGED_IN && presence->asks)
            host->presence = HOST_MISSED;
    }
    for (unsigned i = 0; i < presence->departure_count; i++) {
        // A departure may be stored already, and the host may have returned and claimed the LUN.
        const lun_host *left = &presence->departures[i], *entry = hosts_find(hosts, left->name);
        if (entry == NULL || entry->generation <= left->generation ||
            !has_session(presence, left->name))
            hosts_merge(hosts, left);
    }
    for (size_t i = 0; i < presence->session_count; i++) {
        struct lun_session *session = &presence->sessions[i];
        session->may_read = session->may_write = false;
        if (hosts_find(hosts, session->host.name) != NULL) {
            session->listed = true;
        } else if (lists_all && !session->listed) {
            session->listed = true;
            session->host.generation = hosts->generation;
        }
        if (counts(session)) {
            hosts_merge(hosts, &session->host);
            session->host.generation = hosts_find(hosts, session->host.name)->generation;
        }
    }
    presence->dirty = false;
}

static void update(struct lun_presence *presence) {
    if (presence->sessions_changed)
        scan_sessions(presence);
    if (presence->revision != presence->state->revision)
        read_stored(presence);
    if (presence->dirty)
        compute_hosts(presence);
}

// --- Storing them

static struct bs_status apply(struct lun_state_change *change, lun_shared_state *next,
                              bool *changed) {
    struct lun_presence *presence = CG_CONTAINER_OF(change, struct lun_presence, change);
    const char *claimant = presence->claimant;
    const lun_host *other;
    update(presence);
    next->hosts = presence->hosts;
    presence->claiming = presence->state->owner && has_session(presence, claimant) &&
                         hosts_judge(&next->hosts, claimant, false, true, &other) == HOSTS_CLAIM;
    if (presence->claiming)
        hosts_claim(&next->hosts, claimant);
    presence->applied_requests = presence->requests;
    *changed = !hosts_equal(&next->hosts, &presence->stored);
    return BS_GOOD;
}

static void end(struct lun_state_change *change, struct bs_status status) {
    struct lun_presence *presence = CG_CONTAINER_OF(change, struct lun_presence, change);
    presence->storing = presence->claiming = false;
    presence->dirty = true;
    if (status.status != SAM_GOOD) {
        presence->store_after_ns = cg_now_ns() + LUN_STATE_RETRY_NS;
    } else if (presence->applied_requests == presence->requests) {
        presence->departure_count = 0;
        presence->asks = false;
        presence->claimant[0] = '\0';
    }
    if (!presence->state->stopping)
        bs_client_kick(presence->state->lun->client);
}

static bool has_news(const struct lun_presence *presence) {
    return presence->departure_count > 0 || presence->asks || presence->claimant[0] != '\0' ||
           !hosts_equal(&presence->hosts, &presence->stored);
}

static void store(struct lun_presence *presence) {
    struct lun_state *state = presence->state;
    if (presence->storing || !state->published || cg_now_ns() < presence->store_after_ns ||
        cg_client_mds_is_down(bs_client_core(state->lun->client)))
        return;
    presence->storing = true;
    presence->change = (struct lun_state_change){
        .apply = apply, .end = end, .timeout_ms = STORE_MS, .forbids_nothing = true};
    cg_list_init(&presence->change.node);
    lun_state_submit(state, &presence->change);
}

void lun_presence_advance(struct lun_presence *presence) {
    struct lun_state *state = presence->state;
    struct bs_lun *lun = state->lun;
    // The previous writer may have died, and cannot report the end of its sessions then.
    if (state->owner && state->known && presence->epoch != lun->info.epoch) {
        presence->epoch = lun->info.epoch;
        presence->asks = true;
        note_request(presence);
    }
    if (!lun->awaits_hosts && !presence->dirty && !presence->sessions_changed &&
        presence->revision == state->revision)
        return;
    presence->dirty |= misses_any(&presence->hosts) && is_overdue(presence);
    update(presence);
    bool news = has_news(presence);
    lun->awaits_hosts = !lun->retired && (news || misses_any(&presence->hosts));
    if (lun->awaits_hosts)
        bs_client_watch(lun->client);
    if (lun->awaits_hosts && news)
        store(presence);
}

struct lun_session *lun_presence_session(struct lun_presence *presence, uint64_t id) {
    presence->sessions_changed |= find_session(presence, id) == NULL;
    if (presence->sessions_changed || presence->dirty ||
        presence->revision != presence->state->revision) {
        update(presence);
        presence->state->lun->awaits_hosts = true;
        bs_client_kick(presence->state->lun->client);
    }
    return find_session(presence, id);
}

void lun_presence_list(struct lun_presence *presence, struct lun_session *session) {
    session->listed = true;
    session->host.generation = presence->hosts.generation;
    // The claim displaces nobody, and the host's first write then need not wait for the MDS.
    if (presence->hosts.hosts_count == 0 && !presence->state->lun->options.shared)
        lun_presence_claim(presence, session->host.name);
    note_request(presence);
}

bool lun_presence_confirm(struct lun_presence *presence, const char *name) {
    if (has_session(presence, name) ||
        (presence->confirmed_ns != 0 && cg_now_ns() - presence->confirmed_ns < CONFIRMED_NS))
        return true;
    presence->asks = true;
    note_request(presence);
    return false;
}

void lun_presence_claim(struct lun_presence *presence, const char *name) {
    if (strcmp(presence->claimant, name) != 0) {
        strcpy(presence->claimant, name);
        note_request(presence);
    }
}

void lun_presence_log_out(struct lun_presence *presence, uint64_t id) {
    struct lun_session *session = lun_presence_session(presence, id);
    if (session != NULL)
        end_session(presence, session, HOST_LOGGED_OUT);
}
