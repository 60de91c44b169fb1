// SPDX-License-Identifier: BSD-3-Clause
//
// What a model that checks a store's chunks takes a mutation to do.
#ifndef CG_TESTS_MUTATED_H
#define CG_TESTS_MUTATED_H

#include "chunkserver/store/store.h"

// Does it to the chunk's bytes; `data` as mutation->buffer would have it from its first byte on.
// False: it is about no chunk.
bool mutated_bytes(uint8_t *chunk, size_t chunk_size, const struct cg_mutation *mutation,
                   const uint8_t *data);

// Makes it one that leaves nothing in the chunk, as far as its volume allows.
void mutation_vacate(struct cg_mutation *mutation, uint32_t chunk_size, bool may_delete);

// Makes each whole block of a write end in its own CRC-32C, so that all have the same checksum.
void mutation_equalize_checksums(const struct cg_mutation *mutation, uint8_t *data);

// Overwrites chunks from start to end, one after the other.
struct mutation_stream {
    uint32_t chunk; // counts up without limit
    uint32_t offset;
    bool misaligned; // most writes end inside a block, and some are shorter than one
};

// Makes the mutation the stream's next write, and returns its chunk.
uint32_t mutation_stream_next(struct mutation_stream *stream, struct cg_mutation *mutation,
                              uint32_t chunk_size);

#endif
