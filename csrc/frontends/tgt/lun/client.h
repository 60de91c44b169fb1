// SPDX-License-Identifier: GPL-2.0-only
//
// The IO core in tgtd's event loop: one client for all LUNs of the process with the same metadata
// servers, owner, password and identity, so that they share connections.
#ifndef CG_FRONTENDS_TGT_CLIENT_H
#define CG_FRONTENDS_TGT_CLIENT_H

#include <stddef.h>

#include "frontends/tgt/iscsi/flow.h"
#include "frontends/tgt/lun/lun.h"

// Joins or makes the client for lun->options; lun->client and lun->node are set. Returns 0, or
// -errno with a sentence in `error`.
int bs_client_join(struct bs_lun *lun, char *error, size_t error_size);

struct cg_client *bs_client_core(struct bs_client *client);

// The last LUN that leaves ends the client. Harmless without one.
void bs_client_leave(struct bs_lun *lun);

// Lets the core work before tgtd waits for events the next time: everything that was submitted in
// this round goes out together, and no descriptor has to become readable for it.
void bs_client_kick(struct bs_client *client);

// After bs_client_kick: the core does not wait for the commands of further rounds.
void bs_client_hurry(struct bs_client *client);

// A command has begun: deadlines are looked after (pursuit.h) while there is any.
void bs_client_watch(struct bs_client *client);

// tgtd is about to execute a task management request. Completes earlier requests now, because tgtd
// would lose them, and the new one before tgtd waits for events again.
void bs_clients_expect_management(const struct flow_management *request);

// Calls bs_extension.session_changed for all LUNs.
void bs_clients_session_changed(uint64_t logs_out);

// Whether the client has another LUN that is open.
bool bs_client_serves_others(const struct bs_lun *lun);

// The LUN that has the volume, or NULL.
struct bs_lun *bs_client_lun_of(const struct cg_volume *volume);

#endif
