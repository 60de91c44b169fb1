// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/threshold.h"

#include <assert.h>
#include <stdlib.h>

struct bs_warned_session {
    uint64_t id;
    long created; // IDs are reused
};

bool bs_threshold_update(struct bs_lun *lun, const char *report) {
    bool was_low = lun->space.low;
    if (!space_update(&lun->space, report)) {
        return false;
    }
    if (lun->space.low != was_low) {
        bs_threshold_forget(lun);
        bs_lun_log(lun, false, "its pool is %s nearly full", was_low ? "no longer" : "now");
    }
    return true;
}

static bool is_logged_in(const struct bs_lun *lun, const struct bs_warned_session *session) {
    return host_session_created(lun, session->id) == session->created;
}

bool bs_threshold_take_warning(struct bs_lun *lun, uint64_t session) {
    assert(lun->space.low);
    for (size_t i = 0; i < lun->warned_count; i++) {
        if (lun->warned[i].id == session && is_logged_in(lun, &lun->warned[i])) {
            return false;
        }
    }
    size_t kept = 0;
    for (size_t i = 0; i < lun->warned_count; i++) {
        if (is_logged_in(lun, &lun->warned[i])) {
            lun->warned[kept++] = lun->warned[i];
        }
    }
    lun->warned_count = kept;
    struct bs_warned_session *warned = realloc(lun->warned, (kept + 1) * sizeof(*warned));
    if (warned == NULL) {
        return false; // a warning that is not recorded would also end each retry
    }
    lun->warned = warned;
    warned[lun->warned_count++] =
        (struct bs_warned_session){.id = session, .created = host_session_created(lun, session)};
    return true;
}

void bs_threshold_forget(struct bs_lun *lun) {
    free(lun->warned);
    lun->warned = NULL;
    lun->warned_count = 0;
}
