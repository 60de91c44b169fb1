// SPDX-License-Identifier: GPL-2.0-only
#include <string.h>

#include "frontends/tgt/scsi/reservation_internal.h"

static bool has_key(const reservation_state *state, uint64_t key) {
    for (unsigned i = 0; i < state->registrations_count; i++) {
        if (state->registrations[i].key == key)
            return true;
    }
    return false;
}

static bool moved(const reservation_state *state, const struct reservation_request *request) {
    char name[RESERVATION_NAME_SIZE];
    if (reservation_transport_id_parse(request->transport_ids, request->transport_ids_length,
                                       name) == 0)
        return false;
    struct reservation_nexus to = {name, request->move_port};
    int found = reservation_find(state, &to);
    return found >= 0 && state->registrations[found].key == request->action_key &&
           reservation_holds(state, found);
}

bool reservation_took_effect(const reservation_state *state, const struct reservation_nexus *nexus,
                             const struct reservation_request *request) {
    int own = reservation_find(state, nexus);
    uint64_t key = own < 0 ? 0 : state->registrations[own].key;
    switch (request->action) {
    case PR_REGISTER:
        return key == request->action_key;
    case PR_CLEAR:
        return own < 0;
    case PR_PREEMPT:
    case PR_PREEMPT_AND_ABORT:
        return own >= 0 && key == request->key && !has_key(state, request->action_key);
    case PR_REGISTER_AND_MOVE:
        return moved(state, request);
    default:
        return false; // repeating it does no harm
    }
}
