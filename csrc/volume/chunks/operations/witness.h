// SPDX-License-Identifier: BSD-3-Clause
//
// Confirms that the holes which a writer knows are still holes.
//
// Only the volume's writer puts data into a hole, and a new writer commits its epoch to every
// copyset of the pool before its first IO. So a hole was still one when an IO began if a request
// that carries our epoch and was sent later is accepted. The request goes to the leader of one
// copyset, the *witness*, and also to the MDS if the witness is slow. One round of requests serves
// all transfers that waited when the round began.
//
// Readers, and writers whose MDS names no witness, rely on their lease instead.
#ifndef CG_VOLUME_CHUNKS_WITNESS_H
#define CG_VOLUME_CHUNKS_WITNESS_H

#include "volume/chunks/requests/requests.h"

void vol_witness_init(struct cg_volume *volume);
void vol_witness_stop(struct cg_volume *volume);
void vol_witness_free(struct cg_volume *volume);

// Whether the transfer may treat a known hole as one. False: it waits, or has failed.
bool vol_witness_admit(struct vol_transfer *transfer);

// Ends the waits if the volume's IO has to fail.
void vol_witness_resume(struct cg_volume *volume);

// vol_engine.submit for the transfer that asks the witness.
bool vol_witness_submit(struct vol_transfer *transfer);

// vol_engine.probe.
enum cg_storage_state vol_witness_probe(struct cg_volume *volume);

#endif
