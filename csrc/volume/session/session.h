// SPDX-License-Identifier: BSD-3-Clause
//
// A volume's session with the metadata server, and what is learned through it.
#ifndef CG_VOLUME_SESSION_H
#define CG_VOLUME_SESSION_H

#include "volume/loop/volume.h"
#include "volume/session/access.h"
#include "volume/session/takeover.h"

// Takes the lease out of an answer.
void vol_session_take(struct cg_volume *volume, const struct cg_mds_call *call);

// The lease may have been renewed by WatchFile: then it need not be refreshed as long as that goes
// on.
void vol_session_keep(struct cg_volume *volume, const struct cg_mds_call *watch);

// What an answer says of the file. False: the volume is fenced now.
bool vol_session_take_file(struct cg_volume *volume, const struct cg_mds_file *file);

// The engine reports the size of the volume.
void vol_resize(struct cg_volume *volume, uint64_t size);

// Begins and ends refreshing.
void vol_session_begin(struct cg_volume *volume);
void vol_session_end(struct cg_volume *volume);

// A volume that is not open yet, of options that have been checked. 0 or -ENOMEM.
int vol_create(struct cg_client *client, const struct cg_volume_options *options,
               struct cg_volume **out);

// Takes the volume's shape from what the metadata server tells. False: it makes no sense.
bool vol_take_file(struct cg_volume *volume, const struct cg_mds_file *file);

// Frees what an opened or half-opened volume has; nothing may be under way.
void vol_free(struct cg_volume *volume);

// ---- The first write

// Has a change wait until the volume, which is only read so far, was taken over.
void vol_first_write_wait(struct vol_io *io);
// A change waits: starts the takeover, unless one is in progress. A change that waits for a limit
// calls this on arrival. Taking over after the wait would displace a writer that came meanwhile.
void vol_first_write_expect(struct cg_volume *volume);
// Whether a takeover is in progress, or about to be retried.
bool vol_first_write_busy(const struct cg_volume *volume);
void vol_first_write_stop(struct cg_volume *volume, int error);
// The position (claim.h) of a connection that joins the handle while the volume is as in `file`.
uint64_t vol_first_write_position(const struct cg_volume *volume, const struct cg_mds_file *file);

// Gives the opening its name among the volume's writers: once, by its session.
void vol_writers_name(struct cg_volume *volume);

// What the metadata server says of them.
void vol_writers_learn(struct cg_volume *volume, const struct cg_mds_file *file);

// Whether nobody else has written since a client saw that. Then the volume is taken over only if
// that stays so.
bool vol_writers_continue(struct cg_volume *volume, const struct cg_volume_seen *seen);

// Whether it says that another opening has written since then.
bool vol_writers_changed(const struct cg_volume *volume, const struct cg_mds_file *file);

// ---- The shared state

// The lease was not renewed in time, and the session is a new one: what is done by the state as it
// was ends, and IO pauses until the state is known again.
void vol_state_session_replaced(struct cg_volume *volume);

// Ends all calls.
void vol_state_stop(struct cg_volume *volume, int error);

// ---- Snapshots

// The metadata server says which number the volume has, and which its newest snapshot.
void vol_snapshots_learn(struct cg_volume *volume, const struct cg_mds_file *file);

// A change that began with the number `sn` has ended, or is to get another one.
void vol_snapshots_ended(struct cg_volume *volume, uint64_t sn);

// While other volumes get a snapshot at the same moment: whether the transfer has to wait, and
// does.
bool vol_snapshots_hold(struct vol_transfer *transfer);

// Begins to wait for snapshots, ends it. Between: the volume is written from here now, and all
// chunkservers know it.
void vol_snapshots_watch(struct cg_volume *volume);
void vol_snapshots_owner(struct cg_volume *volume);
void vol_snapshots_stop(struct cg_volume *volume);

// All IO fails from now on.
void vol_fence(struct cg_volume *volume, int error, const char *why);

// IO goes on, if it may.
void vol_resume(struct cg_volume *volume);

// Refreshes the session now (the sequence number is behind, the session is gone).
void vol_session_refresh_now(struct cg_volume *volume);

#endif
