// SPDX-License-Identifier: BSD-3-Clause
//
// Withdrawal of a submitted IO. Wherever IO waits, a timer ends the wait at its deadline.
// Withdrawal makes that timer expire, so no queue needs code of its own and nothing completes
// inside the call. IO that is not waiting checks its mark before it makes or sends a request.
#include <assert.h>

#include "volume/home.h"
#include "volume/io/io.h"
#include "volume/loop/client.h"

void vol_transfer_withdraw(struct vol_transfer *transfer) {
    struct cg_volume *volume = transfer->volume;
    transfer->withdrawn = true;
    vol_timer_expire(volume, &transfer->timer);
    if (volume->engine->withdraw != NULL) {
        volume->engine->withdraw(transfer);
    }
}

void cg_io_withdraw(struct cg_volume *volume, struct cg_io *io) {
    assert(volume->client->mode == CG_CLIENT_FOREIGN_LOOP);
    struct vol_io *state = vol_io_of(io);
    struct vol_transfer *transfer = &state->transfer;
    assert(transfer->volume == volume);
    io->flags |= CG_IO_WITHDRAWN; // vol_io_begin sees this if the IO is not taken in yet
    if (transfer->delayed) {
        vol_throttle_withdraw(volume);
        return;
    }
    bool writing_compared =
        io->op == CG_OP_COMPARE_AND_WRITE && transfer->kind == VOL_WRITE && transfer->cursor > 0;
    if (vol_kind_changes(transfer->kind) && !writing_compared) {
        vol_merge_withdraw(state);
        vol_transfer_withdraw(transfer);
    }
}
