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

// Whether `grpc` can be the server's gRPC address: it is spelled as one that the server publishes,
// or is "127.0.0.1:6701".
bool cg_local_mds_has_grpc(const struct cg_local_mds *local, const char *grpc);

// Returns the address list that a client uses for `named`. That is `named`, with one exception:
// for "127.0.0.1:6700" it is `local->address` if no server listens on that port, exactly one runs
// on this machine, and neither `identity`, its other addresses nor an earlier contact show that it
// is another cluster. Blocks only while a listener on that port has a full queue, 2 s at most.
const char *cg_local_mds_resolve(const char *named, struct cg_identity *identity,
                                 struct cg_local_mds *local);

#endif
