// SPDX-License-Identifier: BSD-3-Clause
#ifndef CG_VOLUME_GATEWAY_NAME_H
#define CG_VOLUME_GATEWAY_NAME_H

// Tells the metadata server, with each later open, that this process belongs to an iSCSI gateway.
// That changes whom CG_OPEN_NO_TAKEOVER respects (decision 71). Only the first call has an effect.
// All clients of the process must run on the calling thread.
void cg_mds_name_gateway(const char *name);

// Tells the metadata server, with each later open, that this process serves NBD clients.
void cg_mds_name_nbd_server(void);

#endif
