// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/scsi/copy_results.h"

#include <assert.h>
#include <string.h>

#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/scsi/copy_list.h"

#define STATUS_LENGTH     12U
#define PARAMETERS_LENGTH 44U // without the descriptor types
#define GRANULARITY_LOG2  9U

static const uint8_t DESCRIPTOR_TYPES[] = {COPY_BLOCKS, COPY_BYTES, COPY_IDENTIFICATION};

// Returns COPY_RESULTS_MAX if there is none.
static unsigned index_of(const struct copy_results *results, uint64_t nexus_id, uint8_t list_id) {
    assert(nexus_id != 0);
    unsigned i = 0;
    while (i < COPY_RESULTS_MAX &&
           (results->entries[i].nexus_id != nexus_id || results->entries[i].list_id != list_id)) {
        i++;
    }
    return i;
}

void copy_results_put(struct copy_results *results, struct copy_result result) {
    unsigned index = index_of(results, result.nexus_id, result.list_id);
    if (index == COPY_RESULTS_MAX) {
        index = results->oldest;
        results->oldest = (index + 1) % COPY_RESULTS_MAX;
    }
    results->entries[index] = result;
}

uint32_t copy_results_status(const struct copy_results *results, uint64_t nexus_id, uint8_t list_id,
                             uint8_t *out) {
    unsigned index = index_of(results, nexus_id, list_id);
    if (index == COPY_RESULTS_MAX) {
        return 0;
    }
    const struct copy_result *result = &results->entries[index];
    cdb_put32(out, STATUS_LENGTH - 4);
    out[4] = (uint8_t)result->state;
    cdb_put16(out + 5, result->segments);
    out[7] = 0; // the unit is a byte
    cdb_put32(out + 8, result->bytes);
    return STATUS_LENGTH;
}

// Both reports have these fields in this order.
static void put_list_limits(uint8_t *at) {
    cdb_put16(at, COPY_DEVICES_MAX);
    cdb_put16(at + 2, COPY_SEGMENTS_MAX);
    cdb_put32(at + 4, COPY_LIST_MAX);
}

static void put_descriptor_types(uint8_t *at) {
    at[0] = sizeof(DESCRIPTOR_TYPES);
    memcpy(at + 1, DESCRIPTOR_TYPES, sizeof(DESCRIPTOR_TYPES));
}

uint32_t copy_operating_parameters(uint8_t *out) {
    const uint32_t length = PARAMETERS_LENGTH + sizeof(DESCRIPTOR_TYPES);
    memset(out, 0, length);
    cdb_put32(out, length - 4);
    out[4] = 0x01; // SNLID: a list needs no identifier
    put_list_limits(out + 8);
    cdb_put32(out + 16, COPY_SEGMENT_BYTES);
    cdb_put16(out + 34, COPY_CONCURRENT_MAX);
    out[36] = COPY_CONCURRENT_MAX;
    out[37] = GRANULARITY_LOG2;
    put_descriptor_types(out + 43);
    return length;
}

// Appends a descriptor with `length` zero bytes after its header, and returns its start.
static uint8_t *add_descriptor(uint8_t **end, uint16_t type, uint16_t length) {
    assert(length % 4 == 0);
    uint8_t *at = *end;
    cdb_put16(at, type);
    cdb_put16(at + 2, length);
    memset(at + 4, 0, length);
    *end = at + 4 + length;
    return at;
}

// There is no descriptor for ROD tokens, which would make Windows try offloaded data transfers.
uint32_t copy_vpd_descriptors(uint8_t *out) {
    // clang-format off
    static const uint8_t commands[] = {
        OPCODE_EXTENDED_COPY, 1, COPY_LID1,
        OPCODE_RECEIVE_COPY_RESULTS, 2, COPY_STATUS, COPY_OPERATING_PARAMETERS,
    };
    // clang-format on
    uint8_t *end = out;
    uint8_t *at = add_descriptor(&end, 0x0001, 1 + sizeof(commands)); // Supported Commands
    at[4] = sizeof(commands);
    memcpy(at + 5, commands, sizeof(commands));

    at = add_descriptor(&end, 0x0004, 28); // Parameter Data
    put_list_limits(at + 8);

    at = add_descriptor(&end, 0x0008, 1 + sizeof(DESCRIPTOR_TYPES)); // Supported Descriptors
    put_descriptor_types(at + 4);

    at = add_descriptor(&end, 0x8001, 32); // General Copy Operations
    cdb_put32(at + 4, COPY_CONCURRENT_MAX);
    cdb_put32(at + 8, COPY_CONCURRENT_MAX);
    cdb_put32(at + 12, COPY_SEGMENT_BYTES);
    at[16] = GRANULARITY_LOG2;

    assert(end - out <= COPY_REPORT_MAX);
    return (uint32_t)(end - out);
}
