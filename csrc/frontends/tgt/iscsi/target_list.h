// SPDX-License-Identifier: GPL-2.0-only
//
// Reads the list of targets that the gateway writes for its tgtd processes (format: discovery.h).
#ifndef CG_FRONTENDS_TGT_TARGET_LIST_H
#define CG_FRONTENDS_TGT_TARGET_LIST_H

#define BS_TARGET_LIST_MAX (1U << 20) // bytes

// Returns the text, which the caller frees, or NULL if there is no list.
char *bs_target_list_read(void);

#endif
