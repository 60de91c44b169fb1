// SPDX-License-Identifier: BSD-3-Clause
//
// What the client's identity may do with a volume (docs/internals/security.md): the ticket, its
// presentation to chunkservers, and refusals. The reactor's thread.
//
// The metadata server has the last word. While it refuses the identity, all IO of the volume fails
// with -EACCES. A chunkserver learns of users and scopes with a delay, so its refusal is final only
// if it has accepted a current ticket, or has persisted for VOL_REFUSAL_NS.
#ifndef CG_VOLUME_ACCESS_H
#define CG_VOLUME_ACCESS_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"
#include "volume/mds/mds.h"

#define VOL_REFUSAL_NS       (15 * CG_NS_PER_S)
#define VOL_REFUSED_RETRY_NS (1 * CG_NS_PER_S) // between calls that the metadata server refuses

struct cg_volume;

// Takes the ticket from a successful OPEN or REFRESH, and lets IO continue if it was denied.
void vol_access_granted(struct cg_volume *volume, struct cg_mds_call *call);

// The metadata server refuses the identity: IO fails until vol_access_granted.
void vol_access_denied(struct cg_volume *volume, const char *reason);

#endif
