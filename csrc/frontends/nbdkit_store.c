// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_store.h"

#include <string.h>

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

#include "rpc/tls.h"
#include "volume/mds/local_mds.h"

// An unusable identity is reported when the client is created.
static bool is_foreign(const struct cg_local_mds *found, const char *directory) {
    struct cg_identity *identity;
    char error[CG_IDENTITY_ERROR_SIZE];
    if (directory == NULL || cg_identity_open(directory, &identity, error) != 0) {
        return false;
    }
    bool foreign = cg_local_mds_is_foreign(found, identity);
    cg_identity_close(identity);
    return foreign;
}

char *nbd_find_store(const char *identity) {
    struct cg_local_mds found;
    unsigned count = cg_local_mds_find(&found);
    if (count == 0) {
        nbdkit_error("this user has no cluster running on this machine: start one with "
                     "`copygate up`, or specify a metadata server with mds=HOST:PORT");
        return NULL;
    }
    if (count > 1) {
        nbdkit_error("%u clusters are running on this machine: specify one, as in mds=%s", count,
                     found.address);
        return NULL;
    }
    if (is_foreign(&found, identity)) {
        nbdkit_error("the identity in %s belongs to another cluster than the one on this machine: "
                     "specify the intended server with mds=HOST:PORT, or this one with mds=%s",
                     identity, found.address);
        return NULL;
    }
    char *address = strdup(found.address);
    if (address == NULL) {
        nbdkit_error("mds=%s: %m", found.address);
    }
    return address;
}
