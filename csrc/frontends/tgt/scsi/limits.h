// SPDX-License-Identifier: GPL-2.0-only
//
// What VPD page B0 promises; the commands keep to it.
#ifndef CG_FRONTENDS_TGT_LIMITS_H
#define CG_FRONTENDS_TGT_LIMITS_H

#define BS_PHYSICAL_BLOCK    4096U          // bytes: what the store merges and returns
#define BS_TRANSFER_MAX      (32U << 20)    // bytes: MAXIMUM TRANSFER LENGTH
#define BS_OPTIMAL_TRANSFER  (1U << 20)     // bytes
#define BS_READS_MAX         (256ULL << 20) // bytes of the reads that a target holds at once
#define BS_READ_LONG         (256U << 10)   // bytes of a read that is counted among them
#define BS_WRITES_MAX        (256ULL << 20) // bytes of the writes that a target holds at once
#define BS_WRITES_OWN        (32ULL << 20)  // bytes of them that each session may have in any case
#define BS_LIMITED_MAX       (128ULL << 20) // bytes of either for limited LUNs of a shared target
#define BS_SAME_MAX          (32ULL << 20)  // bytes of a WRITE SAME: as long as a WRITE may be
#define BS_UNMAP_BLOCKS      (1U << 20)     // logical, of all descriptors of an UNMAP together
#define BS_UNMAP_GRANULARITY (64U << 10)    // bytes; advice only: smaller ranges are unmapped too
#define BS_UNMAP_DESCRIPTORS 256U
#define BS_COMPARE_BLOCKS    128U         // of a COMPARE AND WRITE; the field has eight bits
#define BS_COMPARE_WINDOW    (256U << 10) // bytes that VERIFY holds at once
#define BS_ORWRITE_WINDOW    (64U << 10)  // bytes that ORWRITE changes at once

#endif
