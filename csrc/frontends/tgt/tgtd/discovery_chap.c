// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/tgtd/discovery_chap.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/random.h>

#include "frontends/tgt/tgtd/tgt_abi.h"

#define TID       1 // gateway/iscsi/target.py
#define BOUND_MAX 3U

// Makes tgtd select CHAP before the initiator has sent its user name. No export can have this name.
static char placeholder[] = "copygate discovery";

static struct {
    char user[NEGOTIATION_NAME_MAX];
    int direction;
} bound[BOUND_MAX];
static unsigned bound_count;

static void bind_account(char *user, int direction) {
    assert(bound_count < BOUND_MAX);
    if (account_ctl(TGT_DISCOVERY_TID, direction, user, 1) == TGTADM_SUCCESS) {
        snprintf(bound[bound_count].user, sizeof(bound[0].user), "%s", user);
        bound[bound_count++].direction = direction;
    }
}

static void unbind_accounts(void) {
    while (bound_count > 0) {
        bound_count--;
        (void)account_ctl(TGT_DISCOVERY_TID, bound[bound_count].direction, bound[bound_count].user,
                          0);
    }
}

static void create_placeholder(void) {
    static bool created;
    uint64_t random[2];
    if (!created && getrandom(random, sizeof(random), 0) == sizeof(random)) {
        char secret[2 * sizeof(random) + 1];
        snprintf(secret, sizeof(secret), "%016" PRIx64 "%016" PRIx64, random[0], random[1]);
        created = account_add(placeholder, secret) == TGTADM_SUCCESS;
    }
}

static void bind_if_known(const char *name, int direction) {
    char user[NEGOTIATION_NAME_MAX];
    char no_secret[1];
    snprintf(user, sizeof(user), "%s", name);
    if (account_lookup(TID, direction, user, sizeof(user) - 1, no_secret, 0) == 0) {
        bind_account(user, direction);
    }
}

bool bs_discovery_chap_possible(void) {
    return account_available(TID, TGT_ACCOUNT_INCOMING) != 0;
}

void bs_discovery_chap_prepare(const struct negotiation *login) {
    unbind_accounts();
    // An initiator that also offers None may have the secret of another vendor's target.
    bool needs_chap = login->uses_chap || (login->offers_chap && !login->offers_none);
    if (!login->discovery || !needs_chap || !bs_discovery_chap_possible()) {
        return;
    }
    create_placeholder();
    bind_account(placeholder, TGT_ACCOUNT_INCOMING);
    bind_if_known(login->chap_user, TGT_ACCOUNT_INCOMING);
    bind_if_known("", TGT_ACCOUNT_OUTGOING);
}
