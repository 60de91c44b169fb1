// SPDX-License-Identifier: GPL-2.0-only
//
// The parameter list of EXTENDED COPY (LID1), SPC-4 6.4: checked and converted to byte ranges.
// Pure.
#ifndef CG_FRONTENDS_TGT_COPY_LIST_H
#define CG_FRONTENDS_TGT_COPY_LIST_H

#include <stdbool.h>
#include <stdint.h>

#include "frontends/tgt/scsi/sense.h"

#define COPY_DEVICES_MAX   2U          // CSCD descriptors
#define COPY_SEGMENTS_MAX  8U          // segment descriptors
#define COPY_LIST_MAX      1024U       // bytes of all descriptors
#define COPY_SEGMENT_BYTES (32U << 20) // the most that one segment copies

// The descriptor types that are supported.
enum {
    COPY_BLOCKS = 0x02,         // segment: block device to block device
    COPY_BYTES = 0x0a,          // the same with byte offsets
    COPY_IDENTIFICATION = 0xe4, // CSCD: a designator of VPD page 83h
};

enum copy_side { COPY_SOURCE, COPY_DESTINATION, COPY_SIDES };

struct copy_device {
    void *unit; // identifies the logical unit to the caller
    uint32_t block_size;
    uint64_t size; // bytes
};

struct copy_segment {
    unsigned device[COPY_SIDES]; // index in copy_list.devices; equal if the units are the same
    uint64_t offset[COPY_SIDES]; // bytes
    uint64_t length;             // bytes; may be 0
};

struct copy_list {
    bool has_id; // the initiator may request the status of `id`
    uint8_t id;
    unsigned device_count;
    unsigned segment_count;
    struct copy_device devices[COPY_DEVICES_MAX];
    struct copy_segment segments[COPY_SEGMENTS_MAX];
};

// Fills `out` with the unit that has this NAA designator. Returns false if there is none.
typedef bool copy_find(void *context, const uint8_t naa[16], struct copy_device *out);

// Parses `length` bytes. After GOOD, every range lies within its device, and running the segments
// again after a partial or complete run gives the same result. `has_id` and `id` are always set.
struct bs_status copy_list_parse(const uint8_t *data, uint32_t length, copy_find *find,
                                 void *context, struct copy_list *out);

#endif
