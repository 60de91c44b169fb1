// SPDX-License-Identifier: BSD-3-Clause
//
// The rules of an identity directory's file allow-plain. Pure functions.
#ifndef CG_RPC_ALLOW_PLAIN_H
#define CG_RPC_ALLOW_PLAIN_H

#include <stdbool.h>
#include <sys/socket.h>

enum cg_plain_rule {
    CG_PLAIN_REFUSED = 0,
    CG_PLAIN_NETWORK, // a listed network contains the address
    CG_PLAIN_ANY,
};

// Applies the lines of `text` to `address`. A NULL address is in no network. A line that is neither
// `any` nor a network allows nothing.
enum cg_plain_rule cg_allow_plain_match(const char *text, const struct sockaddr_storage *address);

#endif
