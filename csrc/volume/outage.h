// SPDX-License-Identifier: BSD-3-Clause
//
// For front ends of this source tree: what an outage of the MDS means for a volume and its IO. Call
// these functions on the reactor's thread. See docs/internals/decisions/0089-mds-outages.md.
#ifndef CG_VOLUME_OUTAGE_H
#define CG_VOLUME_OUTAGE_H

#include "copygate.h"

// Whether a request to the MDS has failed since its last answer.
bool cg_client_mds_is_down(const struct cg_client *client);

// Whether `io` cannot complete without the MDS, as far as the client knows. Reads only `op`,
// `flags`, `offset` and `length`, so `io` may be submitted or not.
bool cg_io_needs_mds(struct cg_volume *volume, const struct cg_io *io);

enum cg_storage_state {
    CG_STORAGE_UNKNOWN, // the volume's storage cannot be probed
    CG_STORAGE_SILENT,  // also until the first probe is answered
    CG_STORAGE_ANSWERS, // a copyset's leader has accepted the volume's epoch in the last seconds
};

// Probes the volume's storage in the background, and returns the result of earlier probes. Call it
// several times a second. A probe needs no lease, and fences a writer that has lost the volume.
enum cg_storage_state cg_volume_probe_storage(struct cg_volume *volume);

#endif
