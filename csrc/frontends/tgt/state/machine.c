// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/state/machine.h"

#include <assert.h>

struct lun_machine lun_machine_start(bool read_only, bool standby) {
    bool writer = !read_only && !standby;
    return (struct lun_machine){
        .phase = LUN_OPENING, .read_only = read_only, .writer = writer, .insists = writer};
}

struct lun_machine lun_machine_step(struct lun_machine machine, enum lun_event event) {
    if (machine.phase == LUN_RETIRED || (machine.read_only && event == LUN_TAKE))
        return machine;
    struct lun_machine next = machine;
    next.takeover = event == LUN_TAKE;
    switch (event) {
    case LUN_READY:
        next.phase = machine.writer || machine.read_only ? LUN_ACTIVE : LUN_STANDBY;
        next.insists = false;
        break;
    case LUN_OPEN_FAILED:
        // A takeover is not repeated: meanwhile a host may have activated another gateway.
        next.phase = machine.takeover && !machine.insists ? LUN_STANDBY : LUN_UNAVAILABLE;
        next.writer = machine.insists;
        break;
    case LUN_FENCED:
        next.phase = machine.read_only ? LUN_OPENING : LUN_STANDBY;
        next.writer = next.insists = false;
        break;
    case LUN_TAKE:
        next.phase = LUN_OPENING;
        next.writer = true;
        break;
    case LUN_RETIRE:
        next.phase = LUN_RETIRED;
        next.writer = next.insists = false;
        break;
    }
    assert(!(next.read_only && next.writer));
    assert(next.phase != LUN_STANDBY || !next.writer);
    return next;
}

enum alua_state lun_machine_role(struct lun_machine machine) {
    if (machine.phase == LUN_UNAVAILABLE || machine.phase == LUN_RETIRED)
        return ALUA_UNAVAILABLE;
    if (machine.takeover)
        return ALUA_TRANSITIONING;
    return machine.writer || machine.read_only ? ALUA_OPTIMIZED : ALUA_STANDBY;
}

const char *lun_phase_name(enum lun_phase phase) {
    static const char *const names[] = {
        [LUN_OPENING] = "opening",         [LUN_ACTIVE] = "active",   [LUN_STANDBY] = "standby",
        [LUN_UNAVAILABLE] = "unavailable", [LUN_RETIRED] = "retired",
    };
    return names[phase];
}
