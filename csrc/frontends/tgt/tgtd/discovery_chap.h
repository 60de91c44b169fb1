// SPDX-License-Identifier: GPL-2.0-only
//
// CHAP in discovery sessions, with the accounts of tgtd's first target.
//
// tgtd requires CHAP for discovery if an account is bound to discovery, and refuses CHAP otherwise.
// It executes a login request as soon as it has read it. So the accounts that a request needs are
// bound just before, and unbound before the next request of any connection. To require CHAP, the
// gateway permanently binds one more account, whose secret is random.
#ifndef CG_FRONTENDS_TGT_DISCOVERY_CHAP_H
#define CG_FRONTENDS_TGT_DISCOVERY_CHAP_H

#include <stdbool.h>

#include "frontends/tgt/iscsi/negotiation.h"

// Call it after negotiation_request(), before tgtd reads the request.
void bs_discovery_chap_prepare(const struct negotiation *login);

// Whether the target has an account with which initiators can authenticate.
bool bs_discovery_chap_possible(void);

#endif
