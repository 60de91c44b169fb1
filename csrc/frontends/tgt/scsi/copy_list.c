// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/scsi/copy_list.h"

#include <assert.h>
#include <stddef.h>

#include "frontends/tgt/scsi/cdb.h"

#define HEADER_LENGTH  16U
#define DEVICE_LENGTH  32U
#define SEGMENT_HEADER 4U
#define BLOCKS_LENGTH  28U
#define BYTES_LENGTH   32U

#define LIST_ID_USAGE 0x18 // with both bits set, the list has no identifier
#define DEVICE_NUL    0x20
#define DEVICE_TYPE   0x1f
#define SEGMENT_DC    0x02 // the block count is that of the destination

#define ILLEGAL(code) BS_CHECK(KEY_ILLEGAL_REQUEST, code)
#define ABORTED(code) BS_CHECK(KEY_COPY_ABORTED, code)

// Binary, associated with the logical unit, type NAA, 16 bytes.
static bool is_naa(const uint8_t *designator) {
    return (designator[0] & 0x0f) == 1 && (designator[1] & 0x3f) == 3 && designator[3] == 16;
}

static struct bs_status parse_device(const uint8_t *at, copy_find *find, void *context,
                                     struct copy_device *out) {
    if ((at[1] & DEVICE_NUL) != 0) {
        return ABORTED(ASC_UNREACHABLE_COPY_TARGET);
    }
    if ((at[1] & DEVICE_TYPE) != 0) {
        return ILLEGAL(ASC_INVALID_FIELD_IN_PARAMETERS);
    }
    if (!is_naa(at + 4) || !find(context, at + 8, out)) {
        return ABORTED(ASC_COPY_DEVICE_NOT_REACHABLE);
    }
    assert(out->block_size > 0);
    uint32_t block_size = cdb_get32(at + 28) & 0xffffff;
    if (block_size != 0 && block_size != out->block_size) {
        return ILLEGAL(ASC_INVALID_FIELD_IN_PARAMETERS);
    }
    return BS_GOOD;
}

static struct bs_status parse_devices(const uint8_t *data, uint32_t length, copy_find *find,
                                      void *context, struct copy_list *list) {
    for (uint32_t at = 0; at < length; at += DEVICE_LENGTH) {
        if (data[at] != COPY_IDENTIFICATION) {
            return ILLEGAL(ASC_UNSUPPORTED_TARGET_DESCRIPTOR);
        }
    }
    if (length % DEVICE_LENGTH != 0) {
        return ILLEGAL(ASC_PARAMETER_LENGTH);
    }
    if (length / DEVICE_LENGTH > COPY_DEVICES_MAX) {
        return ILLEGAL(ASC_TOO_MANY_TARGET_DESCRIPTORS);
    }
    struct bs_status status = BS_GOOD;
    for (uint32_t at = 0; at < length && status.status == SAM_GOOD; at += DEVICE_LENGTH) {
        status = parse_device(data + at, find, context, &list->devices[list->device_count++]);
    }
    return status;
}

static unsigned first_with_same_unit(const struct copy_list *list, unsigned index) {
    unsigned first = 0;
    while (list->devices[first].unit != list->devices[index].unit) {
        first++;
    }
    return first;
}

// Needs out->device and out->length.
static struct bs_status parse_offset(const uint8_t *at, const struct copy_list *list,
                                     enum copy_side side, struct copy_segment *out) {
    const struct copy_device *device = &list->devices[out->device[side]];
    uint64_t lba = cdb_get64(at + 12 + (size_t)8 * side);
    uint32_t within = at[0] == COPY_BYTES ? cdb_get16(at + 28 + (size_t)2 * side) : 0;
    if (within >= device->block_size) {
        return ILLEGAL(ASC_INVALID_FIELD_IN_PARAMETERS);
    }
    if (at[0] == COPY_BLOCKS && out->length % device->block_size != 0) {
        return ABORTED(ASC_INEXACT_SEGMENT);
    }
    if (lba >= device->size / device->block_size) {
        return ABORTED(ASC_NONE);
    }
    out->offset[side] = lba * device->block_size + within;
    return out->length <= device->size - out->offset[side] ? BS_GOOD : ABORTED(ASC_NONE);
}

static struct bs_status parse_segment(const uint8_t *at, const struct copy_list *list,
                                      struct copy_segment *out) {
    for (enum copy_side side = 0; side < COPY_SIDES; side++) {
        unsigned index = cdb_get16(at + 4 + (size_t)2 * side);
        if (index >= list->device_count) {
            return ABORTED(ASC_UNREACHABLE_COPY_TARGET);
        }
        out->device[side] = first_with_same_unit(list, index);
    }
    enum copy_side counted = (at[1] & SEGMENT_DC) != 0 ? COPY_DESTINATION : COPY_SOURCE;
    uint64_t block_size = list->devices[out->device[counted]].block_size;
    out->length = at[0] == COPY_BYTES ? cdb_get32(at + 8) : cdb_get16(at + 10) * block_size;
    if (out->length > COPY_SEGMENT_BYTES) {
        return ILLEGAL(ASC_INVALID_FIELD_IN_PARAMETERS);
    }
    struct bs_status status = parse_offset(at, list, COPY_SOURCE, out);
    return status.status == SAM_GOOD ? parse_offset(at, list, COPY_DESTINATION, out) : status;
}

static struct bs_status parse_segments(const uint8_t *data, uint32_t length,
                                       struct copy_list *list) {
    struct bs_status status = BS_GOOD;
    for (uint32_t at = 0; at < length && status.status == SAM_GOOD;) {
        if (data[at] != COPY_BLOCKS && data[at] != COPY_BYTES) {
            return ILLEGAL(ASC_UNSUPPORTED_SEGMENT_DESCRIPTOR);
        }
        uint32_t size = data[at] == COPY_BLOCKS ? BLOCKS_LENGTH : BYTES_LENGTH;
        if (size > length - at) {
            return ILLEGAL(ASC_PARAMETER_LENGTH);
        }
        if (cdb_get16(data + at + 2) != size - SEGMENT_HEADER) {
            return ILLEGAL(ASC_INVALID_FIELD_IN_PARAMETERS);
        }
        if (list->segment_count == COPY_SEGMENTS_MAX) {
            return ILLEGAL(ASC_TOO_MANY_SEGMENT_DESCRIPTORS);
        }
        status = parse_segment(data + at, list, &list->segments[list->segment_count++]);
        at += size;
    }
    return status;
}

static bool overwrites(const struct copy_segment *writer, const struct copy_segment *reader) {
    uint64_t written = writer->offset[COPY_DESTINATION];
    uint64_t read = reader->offset[COPY_SOURCE];
    return writer->device[COPY_DESTINATION] == reader->device[COPY_SOURCE] && writer->length > 0 &&
           reader->length > 0 && written < read + reader->length && read < written + writer->length;
}

// Initiators repeat a command after BUSY, an abort or a failover, when part of it may have run. If
// it had overwritten its own source, the repetition would copy the wrong data and report GOOD.
static bool is_repeatable(const struct copy_list *list) {
    for (unsigned writer = 0; writer < list->segment_count; writer++) {
        for (unsigned reader = 0; reader <= writer; reader++) {
            if (overwrites(&list->segments[writer], &list->segments[reader])) {
                return false;
            }
        }
    }
    return true;
}

struct bs_status copy_list_parse(const uint8_t *data, uint32_t length, copy_find *find,
                                 void *context, struct copy_list *out) {
    *out = (struct copy_list){0};
    if (length < HEADER_LENGTH) {
        return length == 0 ? BS_GOOD : ILLEGAL(ASC_PARAMETER_LENGTH);
    }
    out->id = data[0];
    out->has_id = (data[1] & LIST_ID_USAGE) != LIST_ID_USAGE;
    uint32_t devices = cdb_get16(data + 2);
    uint32_t segments = cdb_get32(data + 8);
    uint64_t descriptors = (uint64_t)devices + segments;
    if (descriptors > COPY_LIST_MAX || descriptors > length - HEADER_LENGTH) {
        return ILLEGAL(ASC_PARAMETER_LENGTH);
    }
    if (cdb_get32(data + 12) != 0) {
        return ILLEGAL(ASC_INLINE_DATA_LENGTH);
    }
    struct bs_status status = parse_devices(data + HEADER_LENGTH, devices, find, context, out);
    if (status.status == SAM_GOOD) {
        status = parse_segments(data + HEADER_LENGTH + devices, segments, out);
    }
    if (status.status == SAM_GOOD && !is_repeatable(out)) {
        status = ILLEGAL(ASC_INVALID_FIELD_IN_PARAMETERS);
    }
    return status;
}
