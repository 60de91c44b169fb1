// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_store.h"

#include <string.h>

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

#include "volume/local_mds.h"

char *nbd_find_store(void) {
    struct cg_local_mds found;
    unsigned count = cg_local_mds_find(&found);
    if (count == 0) {
        nbdkit_error("no store of this user runs on this machine: start one (copygate up), or say "
                     "where its metadata server is: mds=HOST:PORT");
        return NULL;
    }
    if (count > 1) {
        nbdkit_error("%u stores run on this machine: say which one is meant, as in mds=%s", count,
                     found.address);
        return NULL;
    }
    char *address = strdup(found.address);
    if (address == NULL) {
        nbdkit_error("mds=%s: %m", found.address);
    }
    return address;
}
