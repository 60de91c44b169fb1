// SPDX-License-Identifier: GPL-2.0-only
//
// Keeps tgtd's iSER driver from starting. It would listen on every address, its sessions would
// bypass login.c, and the module does not support its tasks. tgtd has no option for that, but gives
// the driver up if its first call to librdmacm fails.
//
// The module is preloaded, so tgtd's call comes here. The IO core's RDMA transport is not affected,
// because it looks its functions up in librdmacm itself.
#include <errno.h>
#include <rdma/rdma_cma.h>
#include <stddef.h>

#include "copygate.h"

CG_API struct rdma_event_channel *rdma_create_event_channel(void) {
    errno = ENODEV;
    return NULL;
}
