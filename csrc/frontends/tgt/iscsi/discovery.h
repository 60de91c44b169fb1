// SPDX-License-Identifier: GPL-2.0-only
//
// What an initiator is told that asks for targets: all of them, of all gateways. tgtd knows its own
// alone. The gateway that runs it writes them down, a line each:
//
//   target NAME          the lines up to the next are about it
//   allow INITIATOR      only whom such lines name is told of it; without any, everybody
//   chap USER            with such lines, only who has authenticated as one USER is told of it
//   group TAG GATEWAY    the portal group in which this gateway serves it
//   peer TAG GATEWAY     the portal group of another gateway that serves it
//   portal ADDRESS:PORT,TAG
//   local ADDRESS:PORT,TAG
//                        for initiators on this machine
//   any4 PORT,TAG, any6 PORT,TAG
//                        at every address of this machine, of one kind
//
// Pure.
#ifndef CG_FRONTENDS_TGT_DISCOVERY_H
#define CG_FRONTENDS_TGT_DISCOVERY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "frontends/tgt/scsi/export_group.h"

struct discovery_asker {
    const char *initiator;
    const char *target;    // asked for by name; NULL: all
    const char *address;   // where it connected to, without port; IPv6 in brackets
    bool local;            // it is on this machine
    const char *chap_user; // as which it has authenticated; NULL: it has not
    bool admitted;         // it has a session with `target`, so `allow` and `chap` do not apply
};

// Writes the text of a SendTargets answer, pairs that each end with a NUL; a target without an
// address for the asker is left out. Returns its length; what does not fit into `size` bytes is cut
// off between two targets.
size_t discovery_answer(const char *list, const struct discovery_asker *asker, char *out,
                        size_t size);

// The portal group in which this gateway serves a target; 1, tgtd's own, if the list does not say.
unsigned discovery_group(const char *list, const char *target);

// Stores the groups of all gateways of a target, and returns their number. Returns 0 if the list
// has none, an invalid one, or more than `size`.
unsigned discovery_groups(const char *list, const char *target, struct export_group *groups,
                          unsigned size);

#endif
