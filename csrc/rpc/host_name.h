// SPDX-License-Identifier: BSD-3-Clause
//
// The addresses of a "name:port", for a reactor thread. Lookups run on a thread of their own, so no
// function here blocks. The last known addresses stay in use while the name does not resolve.
//
// All functions belong to one thread at a time.
#ifndef CG_RPC_HOST_NAME_H
#define CG_RPC_HOST_NAME_H

#include <stdbool.h>
#include <stdint.h>

#include "rpc/endpoint.h"

struct cg_host_name;

// Copies `text` and looks nothing up. NULL: out of memory.
struct cg_host_name *cg_host_name_create(const char *text);

// Does not wait for a lookup in progress. Accepts NULL.
void cg_host_name_destroy(struct cg_host_name *name);

// Reports that `endpoint` was of no use, and replaces it by the next known address. Returns whether
// that is a different one. Also starts a lookup for later calls, at most one per second.
bool cg_host_name_next(struct cg_host_name *name, uint64_t now_ns, struct cg_endpoint *endpoint);

#endif
