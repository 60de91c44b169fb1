// SPDX-License-Identifier: BSD-3-Clause
//
// The flags in the handover state, which legacy.c writes and legacy_read.c reads.
#ifndef CG_FRONTENDS_NBD_LEGACY_H
#define CG_FRONTENDS_NBD_LEGACY_H

enum {
    VOLUME_LOST = 1U << 0,
    VOLUME_WRITES = 1U << 1,
    VOLUME_GOES_ON = 1U << 2,
    VOLUME_RENUMBERED = 1U << 3,
    CONNECTION_STRUCTURED = 1U << 0,
    CONNECTION_EXTENDED = 1U << 1,
    CONNECTION_ALLOCATION = 1U << 2,
    CONNECTION_HANDSHAKE = 1U << 3, // the next three are of its handshake
    CONNECTION_GREETED = 1U << 4,
    CONNECTION_NO_ZEROES = 1U << 5,
    CONNECTION_CHOSE = 1U << 6,
    CONNECTION_READ_ONLY = 1U << 8,
    CONNECTION_UNRECORDED = 1U << 9,  // it has no nbd_client
    CONNECTION_UNVERIFIED = 1U << 10, // see nbd_client
};

#endif
