// SPDX-License-Identifier: BSD-3-Clause
//
// The exported symbols cg_volume_info and cg_volume_stats. Their callers pass no size, so they
// write the smallest released struct. copygate.h uses the same names for inline functions, hence
// the assembler names. This file must not call those inline functions.
#include "volume/abi.h"

CG_API void cg_abi_volume_info(const struct cg_volume *volume,
                               struct cg_volume_info *out) __asm__("cg_volume_info");
CG_API void cg_abi_volume_stats(const struct cg_volume *volume,
                                struct cg_volume_stats *out) __asm__("cg_volume_stats");

void cg_abi_volume_info(const struct cg_volume *volume, struct cg_volume_info *out) {
    cg_volume_info_sized(volume, out, CG_ABI_VOLUME_INFO_MIN);
}

void cg_abi_volume_stats(const struct cg_volume *volume, struct cg_volume_stats *out) {
    cg_volume_stats_sized(volume, out, CG_ABI_VOLUME_STATS_MIN);
}
