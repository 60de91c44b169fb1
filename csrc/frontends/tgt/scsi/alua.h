// SPDX-License-Identifier: GPL-2.0-only
//
// Asymmetric logical unit access (SPC-4): the gateway that owns the volume is active/optimized, all
// others are standby, and a gateway that is told so becomes the active one. Pure: state/role.c
// takes the volume over.
#ifndef COPYGATE_TGT_ALUA_H
#define COPYGATE_TGT_ALUA_H

#include "frontends/tgt/scsi/export_group.h"
#include "frontends/tgt/scsi/shared_state.h"

enum {
    ALUA_TPGS_BITS = 0x30, // byte 5 of the standard INQUIRY data: implicit and explicit
    ALUA_GROUPS_MAX = LUN_GROUPS_MAX,
    ALUA_REPORT_MAX = 2048, // the longest REPORT TARGET PORT GROUPS answer
    ALUA_DESCRIPTORS_SIZE = 16,
};

enum { ASC_SET_GROUPS_FAILED = 0x670a };

enum alua_state {
    ALUA_OPTIMIZED = 0x0,
    ALUA_STANDBY = 0x2,
    ALUA_UNAVAILABLE = 0x3, // it does not reach the store
    ALUA_TRANSITIONING = 0xf,
};

// This gateway, as its target's options describe it.
struct alua_own {
    const char *gateway;
    uint32_t group; // target port group, 1 to 65535
    uint32_t port;  // relative target port identifier, 1 to 65535
    enum alua_state state;
    bool read_only; // every gateway is active
    // The groups of the export's gateways, at most ALUA_GROUPS_MAX; none: unknown.
    const struct export_group *exported;
    unsigned exported_count;
};

// Encodes REPORT TARGET PORT GROUPS for the CDB, either format, into `out`; *length is what it has
// in full. It lists each group of the export's record once, or without a record each group of the
// shared state. The own group is always there and has the own state. Another group is active if its
// gateway is the active one of the shared state.
struct bs_status alua_report(const lun_shared_state *shared, const struct alua_own *own,
                             const uint8_t *cdb, uint8_t out[ALUA_REPORT_MAX], size_t *length);

// Decodes SET TARGET PORT GROUPS. GOOD with *take_over says that this gateway has to become the
// active one; GOOD without it, that all is as asked already. A gateway cannot hand the volume to
// another: that is asked of the other.
struct bs_status alua_parse_set(const lun_shared_state *shared, const struct alua_own *own,
                                const uint8_t *cdb, const uint8_t *data, size_t length,
                                bool *take_over);

// Whether a standby logical unit answers the command; for all others the outcome says why not.
struct bs_status alua_access(enum alua_state state, const uint8_t *cdb);

// VPD page 83h: the designators of the relative target port and of the target port group.
void alua_designators(const struct alua_own *own, uint8_t out[ALUA_DESCRIPTORS_SIZE]);

// Puts this gateway's group and port into the shared state, or refreshes it. Where there are
// ALUA_GROUPS_MAX already, it takes the place of the first that is not the active gateway's.
// Returns 0 with *changed, -ENOSPC if its group has as many ports as it can have, -EEXIST if
// another gateway has the group's or the port's number and the record does not give it to this one.
int alua_publish(lun_shared_state *shared, const struct alua_own *own, const char *portal,
                 bool *changed);

// Whether another gateway has a group.
bool alua_has_others(const lun_shared_state *shared, const char *gateway);

// The target ports of all groups.
void alua_ports(const lun_shared_state *shared, const struct alua_own *own,
                struct reservation_ports *out);

#endif
