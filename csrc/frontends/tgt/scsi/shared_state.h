// SPDX-License-Identifier: GPL-2.0-only
//
// The state that the gateways of a LUN share, in memory and encoded as LunState of iscsi.proto.
// nanopb cannot generate these structs, because it limits a struct to 64 KiB. Pure.
#ifndef COPYGATE_TGT_SHARED_STATE_H
#define COPYGATE_TGT_SHARED_STATE_H

#include "frontends/tgt/scsi/hosts.h"
#include "frontends/tgt/scsi/reservation.h"

enum { LUN_GROUPS_MAX = 16, LUN_GATEWAY_SIZE = 256 };

typedef struct {
    unsigned groups_count;
    copygate_iscsi_PortGroup groups[LUN_GROUPS_MAX];
    bool has_active_gateway;
    char active_gateway[LUN_GATEWAY_SIZE];
    uint64_t active_epoch;
    uint32_t resets;
    lun_hosts hosts;
    reservation_state reservations; // last, so that its unused registrations are never touched
} lun_shared_state;

void lun_shared_copy(lun_shared_state *to, const lun_shared_state *from);

// Returns false if the bytes are not a valid state.
bool lun_shared_decode(const uint8_t *data, size_t length, lun_shared_state *out);

// Returns false if the state does not fit into `size` bytes.
bool lun_shared_encode(const lun_shared_state *state, uint8_t *out, size_t size, size_t *length);

#endif
