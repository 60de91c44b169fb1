// SPDX-License-Identifier: GPL-2.0-only
#ifndef COPYGATE_TGT_EXPORT_GROUP_H
#define COPYGATE_TGT_EXPORT_GROUP_H

#include <stdint.h>

// A gateway in an export's record. Its port group has one port, whose number is the group's.
struct export_group {
    uint16_t id;
    char gateway[64]; // GATEWAY_MAX of gateway/iscsi/rules.py, and the NUL;
};

#endif
