// SPDX-License-Identifier: GPL-2.0-only
//
// Keeps a second host, and a host with an outdated cache, from using a writable LUN (decision 111).
// They get RESERVATION CONFLICT, which initiators neither retry nor try on another path.
#ifndef COPYGATE_TGT_ADMISSION_H
#define COPYGATE_TGT_ADMISSION_H

#include "frontends/tgt/lun/dispatch.h"

extern const struct bs_extension admission_extension;

#endif
