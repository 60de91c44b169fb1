// SPDX-License-Identifier: BSD-3-Clause
//
// The host's calls about access control.
#include <errno.h>

#include "chunkserver/state.h"

static int call_if_secured(struct cg_chunkserver *server, void (*run)(struct cg_host_call *call),
                           void *with) {
    return server->access != NULL ? cg_host_call(server, run, with) : -ENOTSUP;
}

static void set_access(struct cg_host_call *call) {
    call->result = cg_access_set_list(call->server->access, call->server->server, call->with);
    cg_host_finish(call);
}

int cg_chunkserver_set_access(struct cg_chunkserver *server, struct cg_access_list list) {
    return call_if_secured(server, set_access, &list);
}

static void set_next_chunk(struct cg_host_call *call) {
    const uint64_t *next_chunk = call->with;
    cg_access_set_next_chunk(call->server->access, *next_chunk);
    cg_host_finish(call);
}

int cg_chunkserver_set_next_chunk(struct cg_chunkserver *server, uint64_t next_chunk) {
    return call_if_secured(server, set_next_chunk, &next_chunk);
}

static void report_access(struct cg_host_call *call) {
    cg_access_report(call->server->access, call->server->server, call->with);
    cg_host_finish(call);
}

int cg_chunkserver_access_report(struct cg_chunkserver *server, struct cg_access_report *out) {
    return call_if_secured(server, report_access, out);
}
