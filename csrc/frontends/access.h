// SPDX-License-Identifier: BSD-3-Clause
//
// Which peers an NBD server admits without authentication and without allow-remote. A Unix socket
// has its file permissions. A TCP port has none, so it admits only loopback connections of root, of
// the server's user, and of the users who may open the Unix socket of the MDS.
#ifndef CG_FRONTENDS_ACCESS_H
#define CG_FRONTENDS_ACCESS_H

#include <stdatomic.h>
#include <stdbool.h>
#include <sys/types.h>

#define NBD_REFUSAL_SIZE 256U

// Initially zero.
struct nbd_access {
    const char *mds;
    _Atomic uid_t owner; // of the MDS's socket, as last seen: it is absent while the MDS is down
    _Atomic gid_t group;
};

// `mds` is an address list, and stays in use.
void nbd_access_init(struct nbd_access *access, const char *mds);

// Whether the peer of the connected socket `fd` is admitted. If not, `refusal` says who it is, and
// is empty if it has already disconnected. Any thread. It consults the user database only for a
// user other than root and the server's.
bool nbd_access_admits(struct nbd_access *access, int fd, char refusal[NBD_REFUSAL_SIZE]);

#endif
