// SPDX-License-Identifier: BSD-3-Clause
//
// Counts the requests that a device would get from a simulated disk, and the time that they take
// one after the other. Buffered writes reach the device when their range is synced, in order and
// with neighbours merged. Only one disk at a time can be timed.
#ifndef CG_TESTS_TIMEDDISK_H
#define CG_TESTS_TIMEDDISK_H

#include "simdisk.h"

enum timeddisk_kind {
    TIMEDDISK_FLASH,    // 10 us for a request, and 1 GB/s
    TIMEDDISK_ROTATING, // 8 ms for a seek, at most 4 ms to skip ahead in a file, and 150 MB/s
};

struct timeddisk_counts {
    uint64_t busy_ns;
    uint64_t requests;      // reads of the log, and all writes
    uint64_t direct_writes; // of chunk files, like the next two
    uint64_t cached_writes;
    uint64_t slices; // calls that write back a range
};

// Before the first file is opened. The counts stay valid, and grow as operations are submitted.
const struct timeddisk_counts *timeddisk_attach(struct simdisk *sim, enum timeddisk_kind kind);

#endif
