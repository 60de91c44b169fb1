// SPDX-License-Identifier: BSD-3-Clause
#include "volume/session/access.h"

#include <errno.h>
#include <stdlib.h>

#include "base/log.h"
#include "volume/loop/client.h"
#include "volume/session/session.h"

void vol_access_granted(struct cg_volume *volume, struct cg_mds_call *call) {
    struct vol_access *access = &volume->access;
    if (access->denied) {
        access->denied = false;
        cg_log(CG_LOG_WARNING, "%s: access is granted again", volume->path);
    }
    if (call->op != CG_MDS_OPEN && !call->wants_ticket) {
        return;
    }
    access->wants_ticket = false;
    access->issue++;
    if (call->ticket != NULL) {
        free(access->ticket);
        access->ticket = call->ticket;
        access->ticket_length = call->ticket_length;
        call->ticket = NULL;
        volume->client->scoped = true;
    }
}

void vol_access_denied(struct cg_volume *volume, const char *reason) {
    if (volume->access.denied) {
        return;
    }
    volume->access.denied = true;
    volume->access.wants_ticket = true; // the credential or the scope will be another one
    cg_log(CG_LOG_ERROR, "%s: access denied: %s; IO fails until access is granted again",
           volume->path, reason);
    volume->engine->cancel(volume, -EACCES, false);
    vol_resume(volume);
}
