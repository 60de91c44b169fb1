// SPDX-License-Identifier: BSD-3-Clause
//
// Renewal of the plugin's certificate. The IO core cannot renew, so the plugin runs
// `copygate user renew --watch` as a child process, which exits when nbdkit does.
// `command` is the path of `copygate`, or a name to search in PATH.
#ifndef CG_FRONTENDS_NBDKIT_RENEWAL_H
#define CG_FRONTENDS_NBDKIT_RENEWAL_H

#include "volume/settings.h"

// Starts the child if the plugin has an identity and reaches the MDS over TCP. Call it after
// nbdkit's fork. The plugin also serves without it.
void nbd_renewal_start(const char *command, const struct cg_settings *settings);

// Renews a certificate that is not valid now, and waits for that. Call it before the first check.
void nbd_renewal_repair(const char *command, const struct cg_settings *settings);

// Ends the child, if there is one.
void nbd_renewal_stop(void);

#endif
