// SPDX-License-Identifier: BSD-3-Clause
//
// The peer of nbdkit's current connection, and whether it is admitted (access.h).
//
// nbdkit names a TCP peer's address, but neither its user nor how its connection has ended. This
// module therefore finds the connection's socket among the descriptors of the process, and keeps a
// duplicate for as long as the connection's thread runs.
#ifndef CG_FRONTENDS_NBDKIT_PEER_H
#define CG_FRONTENDS_NBDKIT_PEER_H

#include <stdbool.h>
#include <sys/types.h>

// Call once, before the first connection. `mds` may be NULL, and stays in use. Returns 0, or -1
// after nbdkit_error.
int nbd_peer_init(const char *mds, bool allow_remote);

// The first socket at which the process listens, or -1.
int nbd_peer_find_listener(void);

// Call it before a connection gets data or names. Returns 0, or -1 after nbdkit_error.
int nbd_peer_admit(bool is_tls);

// The following need nbd_peer_admit first.

// The connection's socket, or -1 if it is a Unix socket or a pipe. It stays this module's.
int nbd_peer_socket(void);

// The process at the other end of a Unix socket, or 0.
pid_t nbd_peer_process(void);

// Whether the TCP connection was reset or has timed out before its client closed it.
bool nbd_peer_was_reset(void);

#endif
