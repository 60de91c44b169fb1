// SPDX-License-Identifier: BSD-3-Clause
//
// Keeps a flatten and a resize of a clone from overlapping. librbd would run both at once, and the
// flatten would copy objects again that a shrink has removed. A later growth would expose them.
#include <string.h>

#include "volume/rbd/rbd.h"

// librbd reports progress, and without that the sender repeats its request after 30 s.
#define SILENCE_NS (60 * CG_NS_PER_S)

bool vol_rbd_overlap_admit(struct vol_rbd *rbd, const struct rbd_note *note) {
    struct rbd_operation *running = &rbd->operation;
    bool starts = note->type == RBD_NOTE_FLATTEN || note->type == RBD_NOTE_RESIZE;
    size_t at = RBD_NOTE_PAYLOAD_AT + (note->type == RBD_NOTE_RESIZE ? 8 : 0); // after the size
    if (rbd->image.layer_count == 1 || note->size < at + sizeof(running->id) ||
        !(starts || note->type == RBD_NOTE_PROGRESS || note->type == RBD_NOTE_COMPLETE)) {
        return true;
    }
    bool is_running = memcmp(running->id, note->bytes + at, sizeof(running->id)) == 0;
    if (starts && !is_running && cg_now_ns() < running->until_ns && vol_rbd_has_lock(&rbd->image)) {
        return false;
    }
    if (starts || is_running) {
        memcpy(running->id, note->bytes + at, sizeof(running->id));
        running->until_ns = note->type == RBD_NOTE_COMPLETE ? 0 : cg_now_ns() + SILENCE_NS;
    }
    return true;
}
