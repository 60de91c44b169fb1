// SPDX-License-Identifier: BSD-3-Clause
//
// A chunk that a majority of replicas contradicts is repaired like one with bad metadata: it is
// held, and copied whole. Only a chunk that is not in use can be held, so the copyset is paused for
// one checkpoint. A leader first hands over, which also stops it from serving the wrong data.
#include <errno.h>

#include "chunkserver/recovery/state.h"

static void paused(void *user, int status) {
    struct cg_compare *compare = user;
    struct cg_copyset *copyset = compare->what.copyset;
    struct cg_chunk *held = status == 0 && !compare->forgotten
                                ? cg_chunk_get_held(copyset, compare->what.chunk_id)
                                : NULL;
    cg_copyset_resume(copyset);
    if (held == NULL) {
        compare->repair.done(&compare->repair, -EAGAIN);
        return;
    }
    compare->repair.metadata = true;
    cg_repair_outvoted(compare->recovery, held, compare->source, compare->vote.wrong,
                       &compare->repair);
}

void cg_outvoted_replace(struct cg_compare *compare) {
    struct cg_copyset *copyset = compare->what.copyset;
    struct cg_copyset_log_status status;
    cg_copyset_log_status(copyset->log, &status);
    if (status.role == CG_RAFT_LEADER) {
        (void)cg_copyset_log_transfer(copyset->log, compare->source); // the next look goes on
    }
    if (status.role == CG_RAFT_LEADER || status.leader == 0 || copyset->paused) {
        compare->repair.done(&compare->repair, -EAGAIN);
    } else {
        cg_copyset_pause(copyset, paused, compare);
    }
}
