// SPDX-License-Identifier: BSD-3-Clause
#include "base/crc32c.h"

#include <isa-l/crc.h>

// ISA-L takes an int and neither inverts the seed nor the result.
#define PIECE_MAX ((size_t)1 << 30)

uint32_t cg_crc32c(uint32_t crc, const void *data, size_t length) {
    const unsigned char *at = data;
    uint32_t state = ~crc;
    while (length > PIECE_MAX) {
        state = crc32_iscsi((unsigned char *)(uintptr_t)at, (int)PIECE_MAX, state);
        at += PIECE_MAX;
        length -= PIECE_MAX;
    }
    if (length > 0) {
        state = crc32_iscsi((unsigned char *)(uintptr_t)at, (int)length, state);
    }
    return ~state;
}

// A CRC is linear: crc(a + block) == shift(crc(a)) ^ crc(block), where shift() depends only on the
// block's length. shifted[i][value] is shift() of a CRC whose byte i is `value`, and the rest 0.
static uint32_t shifted[4][256];
static uint32_t zero_block_crc;

__attribute__((constructor)) static void crc32c_fill_tables(void) {
    const uint8_t zeros[4096] = {0};
    zero_block_crc = cg_crc32c(0, zeros, sizeof(zeros));
    for (unsigned bit = 0; bit < 32; bit++) {
        uint32_t *table = shifted[bit / 8];
        uint32_t image = cg_crc32c(1U << bit, zeros, sizeof(zeros)) ^ zero_block_crc;
        unsigned value = 1U << bit % 8;
        for (unsigned lower = 0; lower < value; lower++) {
            table[value | lower] = image ^ table[lower];
        }
    }
}

uint32_t cg_crc32c_append_block(uint32_t crc, uint32_t block_crc) {
    return shifted[0][crc & 0xff] ^ shifted[1][crc >> 8 & 0xff] ^ shifted[2][crc >> 16 & 0xff] ^
           shifted[3][crc >> 24] ^ block_crc;
}

uint32_t cg_crc32c_zero_block(void) {
    return zero_block_crc;
}
