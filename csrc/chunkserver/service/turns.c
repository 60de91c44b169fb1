// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/service/turns.h"

#include <assert.h>
#include <string.h>

static uint32_t find(const struct cg_turns *turns, uint64_t client_id, uint64_t sequence) {
    uint32_t at = 0;
    while (at < turns->count &&
           (turns->place[at].client_id != client_id || turns->place[at].sequence != sequence)) {
        at++;
    }
    return at;
}

static void take_out(struct cg_turns *turns, uint32_t at) {
    assert(at < turns->count);
    turns->count--;
    memmove(&turns->place[at], &turns->place[at + 1],
            (turns->count - at) * sizeof(turns->place[0]));
}

static void forget_late(struct cg_turns *turns, uint64_t now_ns) {
    for (uint32_t at = turns->count; at-- > 0;) {
        if (turns->place[at].until_ns < now_ns) {
            take_out(turns, at);
        }
    }
}

static bool may_have_another(const struct cg_turns *turns, uint64_t client_id) {
    uint32_t own = 0;
    for (uint32_t at = 0; at < turns->count; at++) {
        own += turns->place[at].client_id == client_id;
    }
    return own < CG_TURNS_OF_CLIENT && turns->count < CG_TURNS_MAX;
}

static bool somebody_lacks_room(const struct cg_turns *turns) {
    for (uint32_t at = 0; at < turns->count; at++) {
        if (turns->place[at].lacked_room) {
            return true;
        }
    }
    return false;
}

static void keep_place(struct cg_turns *turns, uint64_t client_id, uint64_t sequence,
                       bool lacked_room, uint64_t now_ns) {
    uint32_t at = find(turns, client_id, sequence);
    uint32_t tries = at < turns->count ? turns->place[at].tries + 1 : 0;
    if (tries == CG_TURNS_IN_VAIN) {
        take_out(turns, at); // what it needs is not what the others need
        at = turns->count;
        tries = 0;
    }
    if (at == turns->count) {
        if (!may_have_another(turns, client_id)) {
            return;
        }
        turns->count++;
        turns->place[at].client_id = client_id;
        turns->place[at].sequence = sequence;
        turns->place[at].lacked_room = false;
    }
    turns->place[at].lacked_room |= lacked_room;
    turns->place[at].tries = tries;
    turns->place[at].until_ns = now_ns + CG_TURNS_KEPT_NS;
}

void cg_turns_refused(struct cg_turns *turns, uint64_t client_id, uint64_t sequence,
                      uint64_t now_ns) {
    keep_place(turns, client_id, sequence, true, now_ns);
}

bool cg_turns_may_try(struct cg_turns *turns, uint64_t client_id, uint64_t sequence,
                      uint64_t now_ns) {
    if (turns->count == 0) {
        return true;
    }
    forget_late(turns, now_ns);
    uint32_t at = find(turns, client_id, sequence);
    if (!somebody_lacks_room(turns) || (at < turns->count && at < CG_TURNS_AT_ONCE)) {
        return true;
    }
    keep_place(turns, client_id, sequence, false, now_ns);
    return false;
}

void cg_turns_over(struct cg_turns *turns, uint64_t client_id, uint64_t sequence) {
    uint32_t at = find(turns, client_id, sequence);
    if (at < turns->count) {
        take_out(turns, at);
    }
}
