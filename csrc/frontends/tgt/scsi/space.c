// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/scsi/space.h"

#include <assert.h>
#include <ctype.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "frontends/tgt/scsi/cdb.h"

#define CDB_PPC_SP 0x03

enum { PAGE_SUPPORTED = 0x00, PAGE_PROVISIONING = 0x0c, PAGE_DISABLE_SAVE = 0x80 };
enum { PARAMETER_AVAILABLE = 1, PARAMETER_USED = 2, PARAMETER_LENGTH = 12 };
enum { FORMAT_BINARY_LIST = 0x03, SCOPE_SHARED = 0x02 };

static bool take_word(const char **text, const char *word) {
    bool found = strncmp(*text, word, strlen(word)) == 0;
    *text += found ? strlen(word) : 0;
    return found;
}

static bool take_figure(const char **text, uint64_t *figure) {
    if (!take_word(text, ":") || !isdigit((unsigned char)**text)) {
        return false;
    }
    char *end = NULL;
    errno = 0;
    *figure = strtoull(*text, &end, 10);
    *text = end;
    return errno == 0;
}

bool space_update(struct pool_space *space, const char *text) {
    struct pool_space next = {0};
    if (take_word(&text, "low")) {
        next.low = true;
    } else if (take_word(&text, "unknown")) {
        next.low = space->low;
    } else if (!take_word(&text, "ok")) {
        return false;
    }
    next.has_figures = *text != '\0';
    if (next.has_figures && !(take_figure(&text, &next.free_bytes) &&
                              take_figure(&text, &next.used_bytes) && *text == '\0')) {
        return false;
    }
    *space = next;
    return true;
}

uint8_t space_threshold_exponent(uint32_t block_size) {
    assert(block_size != 0 && block_size < 1U << SPACE_UNIT_SHIFT);
    return (uint8_t)(SPACE_UNIT_SHIFT - (unsigned)__builtin_ctz(block_size));
}

static uint8_t *put_resource(uint8_t *at, uint16_t code, uint64_t bytes) {
    uint64_t count = bytes >> SPACE_UNIT_SHIFT;
    cdb_put16(at, code);
    at[2] = FORMAT_BINARY_LIST;
    at[3] = PARAMETER_LENGTH - 4;
    cdb_put32(at + 4, count > UINT32_MAX ? UINT32_MAX : (uint32_t)count);
    at[8] = SCOPE_SHARED;
    return at + PARAMETER_LENGTH;
}

struct bs_status space_log_sense(const struct pool_space *space, const uint8_t *cdb, uint8_t *out,
                                 uint32_t *length) {
    // The page control field is ignored, because it does not apply to list parameters. Windows
    // asks for threshold values, and sg_logs for cumulative ones.
    uint8_t page = cdb[2] & 0x3f;
    uint16_t first = cdb_get16(cdb + 5);
    bool is_valid = page == PAGE_PROVISIONING ? space != NULL && first <= PARAMETER_USED
                                              : page == PAGE_SUPPORTED && first == 0;
    if (!is_valid || (cdb[1] & CDB_PPC_SP) != 0 || cdb[3] != 0) {
        return BS_CHECK(KEY_ILLEGAL_REQUEST, ASC_INVALID_FIELD_IN_CDB);
    }
    memset(out, 0, SPACE_LOG_MAX);
    uint8_t *at = out + 4;
    if (page == PAGE_SUPPORTED) {
        *at++ = PAGE_SUPPORTED;
        if (space != NULL) {
            *at++ = PAGE_PROVISIONING;
        }
    } else {
        out[0] = PAGE_DISABLE_SAVE | PAGE_PROVISIONING;
        if (space->has_figures && first <= PARAMETER_AVAILABLE) {
            at = put_resource(at, PARAMETER_AVAILABLE, space->free_bytes);
        }
        if (space->has_figures) {
            at = put_resource(at, PARAMETER_USED, space->used_bytes);
        }
    }
    *length = (uint32_t)(at - out);
    assert(*length <= SPACE_LOG_MAX);
    cdb_put16(out + 2, (uint16_t)(*length - 4));
    return BS_GOOD;
}
