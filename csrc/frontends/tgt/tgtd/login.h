// SPDX-License-Identifier: GPL-2.0-only
//
// tgtd's connections until they serve commands, and discovery sessions. Each request is received
// whole and edited before tgtd reads it, and each response before it is sent (sockets.h).
//
//   login.c        passes the PDUs on, and logs refused logins
//   negotiation.c  edits the text of logins
//   discovery.c    answers SendTargets with the targets of all gateways
#ifndef CG_FRONTENDS_TGT_LOGIN_H
#define CG_FRONTENDS_TGT_LOGIN_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

// tgtd has taken a new connection. If too many have not logged in, the oldest is shut down.
void bs_login_watch(int fd);

// The connection is closed, or has logged in.
void bs_login_forget(int fd);

// Shuts down the connections that have not logged in, and all later ones.
void bs_logins_end(void);

bool bs_login_watches(int fd);

// In place of read() on a watched connection.
ssize_t bs_login_read(int fd, void *data, size_t length);

// In place of write() on a watched connection. tgtd writes a header, or the data behind it, whole.
// A failure shuts the connection down.
void bs_login_write(int fd, const void *data, size_t length);

#endif
