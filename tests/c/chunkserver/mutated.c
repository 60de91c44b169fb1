// SPDX-License-Identifier: BSD-3-Clause
#include "mutated.h"

#include <string.h>

#include "base/bytes.h"
#include "base/crc32c.h"

bool mutated_bytes(uint8_t *chunk, size_t chunk_size, const struct cg_mutation *mutation,
                   const uint8_t *data) {
    const struct cg_mutation *m = mutation;
    uint32_t first = (m->offset + 4095) / 4096 * 4096;
    uint32_t last = (m->offset + m->size) / 4096 * 4096;
    switch (m->kind) {
    case CG_MUTATE_WRITE:
        memcpy(chunk + m->offset, data, m->size);
        break;
    case CG_MUTATE_COMPARE_AND_WRITE:
        memcpy(chunk + m->offset, data + m->size, m->size);
        break;
    case CG_MUTATE_ZERO:
        memset(chunk + m->offset, 0, m->size);
        break;
    case CG_MUTATE_TRIM:
        if (last > first) {
            memset(chunk + first, 0, last - first);
        }
        break;
    case CG_MUTATE_DELETE:
        memset(chunk, 0, chunk_size);
        break;
    case CG_MUTATE_EPOCH:
    case CG_MUTATE_PRUNE:
        return false;
    }
    return true;
}

void mutation_vacate(struct cg_mutation *mutation, uint32_t chunk_size, bool may_delete) {
    mutation->kind = may_delete ? CG_MUTATE_DELETE : CG_MUTATE_TRIM;
    mutation->no_hole = false;
    mutation->offset = 0;
    mutation->size = chunk_size;
}

void mutation_equalize_checksums(const struct cg_mutation *mutation, uint8_t *data) {
    for (uint32_t at = -mutation->offset % 4096; at + 4096 <= mutation->size; at += 4096) {
        cg_put_u32(data + at + 4092, cg_crc32c(0, data + at, 4092));
    }
}

uint32_t mutation_stream_next(struct mutation_stream *stream, struct cg_mutation *mutation,
                              uint32_t chunk_size) {
    uint32_t chunk = stream->chunk;
    uint32_t size = chunk_size / 8 * (1 + mutation->offset / 4096 % 5);
    if (stream->misaligned) {
        size = 1 + mutation->offset % (mutation->size % 3 == 0 ? 1500 : 20000);
    }
    mutation->kind = CG_MUTATE_WRITE;
    mutation->no_hole = false;
    mutation->offset = stream->offset;
    mutation->size = size < chunk_size - stream->offset ? size : chunk_size - stream->offset;
    stream->offset = (stream->offset + mutation->size) % chunk_size;
    stream->chunk += stream->offset == 0;
    return chunk;
}
