// SPDX-License-Identifier: BSD-3-Clause
//
// Meson sets MALLOC_PERTURB_, so that malloc fills new and freed memory with a pattern. Each
// opening of a log allocates a buffer for the longest batch and uses little of it. Filling that
// buffer would take most of a test's time, so this exempts it. The tests that link this have one
// thread.
#include <malloc.h>
#include <stdlib.h>

#include "chunkserver/wal/format.h"

static int pattern;

__attribute__((constructor)) static void map_large_buffers(void) {
    const char *text = getenv("MALLOC_PERTURB_");
    pattern = text != NULL ? atoi(text) : 0;
    mallopt(M_MMAP_THRESHOLD, WAL_BATCH_MAX); // a mapping is not filled when it is freed
    mallopt(M_TRIM_THRESHOLD, WAL_BATCH_MAX / 2);
}

void *aligned_alloc(size_t alignment, size_t size) {
    if (size < WAL_BATCH_MAX) {
        return memalign(alignment, size);
    }
    mallopt(M_PERTURB, 0);
    void *buffer = memalign(alignment, size);
    mallopt(M_PERTURB, pattern);
    return buffer;
}
