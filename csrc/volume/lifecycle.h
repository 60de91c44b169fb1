// SPDX-License-Identifier: BSD-3-Clause
//
// Opening and closing a volume.
#ifndef CG_VOLUME_LIFECYCLE_H
#define CG_VOLUME_LIFECYCLE_H

#include "volume/session/opening.h"

// Readies the line for other threads' IO.
void vol_submit_init(struct cg_client *client);

// Begins; `ended` comes once, later. Driver.
void vol_opening_begin(struct vol_opening *opening);

// Ends it now, with -ECANCELED. Driver; not from inside `ended`.
void vol_opening_cancel(struct vol_opening *opening);

// Cancels all that cg_volume_open_start began.
void vol_openings_cancel(struct cg_client *client);

// Starts `call`, whose `done` is set, to close the volume's session. Driver.
void vol_close_session(struct cg_volume *volume, struct cg_mds_call *call);

// Closes the volume on the driver and frees it; the caller's thread waits. If it is being closed
// already (cg_volume_close_start), waits for that.
void vol_close_and_wait(struct cg_volume *volume);

#endif
