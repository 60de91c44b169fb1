// SPDX-License-Identifier: GPL-2.0-only
//
// A tgtd of the gateway does not listen for initiators. The gateway accepts their connections and
// sends each descriptor to the datagram socket that COPYGATE_CONNECTIONS names (decision 72). That
// socket takes the place of tgtd's only portal, so tgtd "accepts" from it.
#ifndef CG_FRONTENDS_TGT_HANDOVER_H
#define CG_FRONTENDS_TGT_HANDOVER_H

// A value of the datagram that has brought `fd`, the newest connection, or NULL. If the gateway has
// authenticated a discovery session, there are InitiatorName, CHAP_N and the next StatSN.
const char *bs_handover_value(int fd, const char *key);

#endif
