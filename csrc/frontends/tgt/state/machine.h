// SPDX-License-Identifier: GPL-2.0-only
//
// The states of a LUN on one gateway (decision 71). Pure: role.c reports the events and opens the
// volume.
#ifndef CG_FRONTENDS_TGT_MACHINE_H
#define CG_FRONTENDS_TGT_MACHINE_H

#include <stdbool.h>

#include "frontends/tgt/scsi/alua.h"

enum lun_phase {
    LUN_OPENING,     // the first open, or a takeover
    LUN_ACTIVE,      // serves IO
    LUN_STANDBY,     // another client may write the volume
    LUN_UNAVAILABLE, // the volume cannot be opened; this is retried
    LUN_RETIRED,     // no longer exported; final
};

enum lun_event {
    LUN_READY,       // the volume is open and its shared state is known
    LUN_OPEN_FAILED, // an open that the machine has asked for
    LUN_FENCED,      // another client has taken the volume over
    LUN_TAKE,        // this gateway is to take the volume over
    LUN_RETIRE,
};

struct lun_machine {
    enum lun_phase phase;
    bool read_only; // active on every gateway, and never a writer
    bool writer;    // the volume is open for writing, or is to be opened so
    bool takeover;  // the phase is LUN_OPENING because of LUN_TAKE
    bool insists;   // it was started as the writer, and has not been ready yet
};

struct lun_machine lun_machine_start(bool read_only, bool standby);
struct lun_machine lun_machine_step(struct lun_machine machine, enum lun_event event);

// The state of the gateway's port group.
enum alua_state lun_machine_role(struct lun_machine machine);

// The phase as the gateway reports it.
const char *lun_phase_name(enum lun_phase phase);

#endif
