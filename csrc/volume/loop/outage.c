// SPDX-License-Identifier: BSD-3-Clause
#include "volume/outage.h"

#include "volume/loop/client.h"
#include "volume/loop/volume.h"

bool cg_client_mds_is_down(const struct cg_client *client) {
    return client->mds.down;
}

bool cg_io_needs_mds(struct cg_volume *volume, const struct cg_io *io) {
    if (vol_io_error(volume) != 0 || volume->closing || io->op == CG_OP_FLUSH || io->length == 0 ||
        io->offset > volume->size || io->length > volume->size - io->offset) {
        return false; // it ends immediately
    }
    bool changes = io->op != CG_OP_READ && io->op != CG_OP_BLOCK_STATUS && io->op != CG_OP_CHANGES;
    bool takes_over = changes && volume->reads_only && (io->flags & CG_IO_ONLY_MISSING) == 0;
    return takes_over || !vol_may_go_on(volume) ||
           (volume->engine->needs_mds != NULL && volume->engine->needs_mds(volume, io));
}

enum cg_storage_state cg_volume_probe_storage(struct cg_volume *volume) {
    return volume->engine->probe != NULL ? volume->engine->probe(volume) : CG_STORAGE_UNKNOWN;
}
