// SPDX-License-Identifier: GPL-2.0-only
//
// What a LUN reports about EXTENDED COPY: the data of RECEIVE COPY RESULTS and of VPD page 8Fh.
// Pure. Each encoder writes at most COPY_REPORT_MAX bytes to `out` and returns their number.
#ifndef CG_FRONTENDS_TGT_COPY_RESULTS_H
#define CG_FRONTENDS_TGT_COPY_RESULTS_H

#include <stdint.h>

#define COPY_REPORT_MAX     128U
#define COPY_CONCURRENT_MAX 64U  // running copies that were sent to one LUN
#define COPY_RESULTS_MAX    256U // that a LUN keeps; the oldest is replaced

enum { OPCODE_EXTENDED_COPY = 0x83, OPCODE_RECEIVE_COPY_RESULTS = 0x84 };

// Service actions.
enum { COPY_LID1 = 0x00 };
enum { COPY_STATUS = 0x00, COPY_OPERATING_PARAMETERS = 0x03 };

// COPY MANAGER STATUS
enum copy_state { COPY_RUNNING, COPY_SUCCEEDED, COPY_FAILED };

struct copy_result {
    uint64_t nexus_id; // never 0
    uint8_t list_id;
    enum copy_state state;
    uint16_t segments; // that were begun
    uint32_t bytes;    // that were written
};

// Zeroed, it is empty.
struct copy_results {
    struct copy_result entries[COPY_RESULTS_MAX];
    unsigned oldest;
};

// Replaces the result with the same nexus and list identifier, or adds one.
void copy_results_put(struct copy_results *results, struct copy_result result);

// The COPY STATUS data. Returns 0 if there is no such result.
uint32_t copy_results_status(const struct copy_results *results, uint64_t nexus_id, uint8_t list_id,
                             uint8_t *out);

// The OPERATING PARAMETERS data.
uint32_t copy_operating_parameters(uint8_t *out);

// The descriptors of the Third-party Copy VPD page.
uint32_t copy_vpd_descriptors(uint8_t *out);

#endif
