// SPDX-License-Identifier: GPL-2.0-only
//
// The space of a LUN's pool as the gateway reports it, and the log pages that show it. Pure.
#ifndef CG_FRONTENDS_TGT_SPACE_H
#define CG_FRONTENDS_TGT_SPACE_H

#include <stdbool.h>
#include <stdint.h>

#include "frontends/tgt/scsi/sense.h"

// Resources are counted in MiB, whatever the block size. 32 bits then hold 4 PiB.
#define SPACE_UNIT_SHIFT 20U
#define SPACE_LOG_MAX    28U // bytes of any log page

struct pool_space {
    bool low; // the pool is nearly full
    bool has_figures;
    uint64_t free_bytes; // of volume data, counting one replica
    uint64_t used_bytes;
};

// Applies a report: "low", "ok" or "unknown", optionally followed by ":FREE:USED" in bytes.
// "unknown" keeps `low`, so that an outage does not repeat a warning. Returns false, and changes
// nothing, if the text is invalid.
bool space_update(struct pool_space *space, const char *text);

// The THRESHOLD EXPONENT of VPD page B2h. `block_size` is a power of two below the unit.
uint8_t space_threshold_exponent(uint32_t block_size);

// The response to the LOG SENSE in `cdb`. `space` is NULL for a LUN that is not thin, which has no
// page 0Ch. Without figures, that page has no parameters. `out` has SPACE_LOG_MAX bytes.
struct bs_status space_log_sense(const struct pool_space *space, const uint8_t *cdb, uint8_t *out,
                                 uint32_t *length);

#endif
