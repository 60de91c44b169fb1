// SPDX-License-Identifier: BSD-3-Clause
//
// Finding the metadata server (MDS) that runs on this machine, by the same rules as the `copygate`
// command (gateway/daemon/run_folder.py). Any thread.
#ifndef CG_VOLUME_LOCAL_MDS_H
#define CG_VOLUME_LOCAL_MDS_H

#include <stdbool.h>
#include <sys/un.h>

struct cg_identity;

struct cg_local_mds {
    char address[sizeof("unix:") + sizeof(((struct sockaddr_un *)0)->sun_path)]; // "unix:/path"
};

// Returns the number of running servers in the first run directory that has any. If that is not 0,
// `out` has the address of one of them.
unsigned cg_local_mds_find(struct cg_local_mds *out);

// Whether the server is known to belong to another cluster than `identity`, which may be NULL.
bool cg_local_mds_is_foreign(const struct cg_local_mds *local, struct cg_identity *identity);

// Whether `grpc` can be the server's gRPC address: it is spelled as one that the server publishes.
bool cg_local_mds_has_grpc(const struct cg_local_mds *local, const char *grpc);

#endif
