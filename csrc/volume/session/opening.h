// SPDX-License-Identifier: BSD-3-Clause
//
// A volume on its way to being open.
#ifndef CG_VOLUME_OPENING_H
#define CG_VOLUME_OPENING_H

#include "volume/home.h"
#include "volume/loop/volume.h"
#include "volume/session/takeover.h"

// Zeroed but for the first block.
struct vol_opening {
    struct cg_volume *volume; // of vol_create
    uint64_t timeout_ns;      // 0: the default, plus the engine's grace period
    char *error;              // a sentence of at most error_size bytes on failure
    size_t error_size;
    // It is open, or `result` says why not: then the volume may be freed. Called last.
    void (*ended)(struct vol_opening *opening);
    const struct cg_volume_session *session; // to go on with; NULL: a new one
    const struct cg_volume_seen *seen; // by a client that comes back to write; NULL: it is new
    bool session_lost;                 // the metadata server does not know it any more

    int result;
    char proposed_id[33]; // OpenFileRequest.sessionID; "": the server chooses
    uint64_t deadline_ns;
    // The result of vol_engine.open. On failure, the engine has written `error`.
    void (*attached)(struct vol_opening *opening, int result);
    struct vol_takeover takeover;
};

#endif
