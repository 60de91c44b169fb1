// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/limits.h"

#define OTHERS          64U // the host's own: its libraries, event loops, the way to the MDS
#define LOG_FILE_BYTES  (UINT64_C(64) << 20)
#define LOG_FILES_MORE  8U  // the first ones are smaller
#define FOR_A_MOMENT    16U // what pool threads open: folders, the checkpoint, the scrub's chunk
#define CHUNK_FILES_MAX 4096U
#define CHUNK_FILES_MIN 16U
#define CONNECTIONS_MAX 4096U
#define CONNECTIONS_MIN 16U

// Chunk files get more than this only from a generous limit, of which they take a small part.
#define CHUNK_FILES_BASE 512U
#define CHUNK_FILES_PART 8U

static uint64_t lower(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

uint64_t cg_limits_share(uint64_t files, uint64_t log_bytes, struct cg_limits *out) {
    uint64_t fixed = log_bytes / LOG_FILE_BYTES + LOG_FILES_MORE + FOR_A_MOMENT;
    uint64_t taken = OTHERS + files / 4 + fixed;
    if (files < taken + CHUNK_FILES_MIN + CONNECTIONS_MIN) {
        return (OTHERS + fixed + CHUNK_FILES_MIN + CONNECTIONS_MIN) * 4 / 3 + 1;
    }
    uint64_t left = files - taken;
    uint64_t part = lower(files / CHUNK_FILES_PART, CHUNK_FILES_MAX);
    out->chunk_files = (uint32_t)lower(left / 2, part > CHUNK_FILES_BASE ? part : CHUNK_FILES_BASE);
    out->connections = (uint32_t)lower(left - out->chunk_files, CONNECTIONS_MAX);
    out->disk_files = out->chunk_files + (uint32_t)fixed;
    return 0;
}
