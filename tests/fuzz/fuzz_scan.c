// SPDX-License-Identifier: BSD-3-Clause
//
// The reply to ScanChunks: the answers of a reply that is accepted fill it exactly.
#include <stdlib.h>

#include "rpc/chunk_scan.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    uint32_t empty;
    uint32_t count = cg_scan_reply_count(data, (uint32_t)size, &empty);
    size_t at = 0;
    for (uint32_t i = 0; i < count; i++) {
        if (at >= size || data[at] > CG_SCAN_SOME) {
            abort();
        }
        empty -= data[at] == CG_SCAN_NONE;
        at += cg_scan_answer_size(data[at]);
    }
    if (count > 0 && (at != size || empty != 0)) {
        abort();
    }
    return 0;
}

#ifdef CORPUS_RUNNER
#include "corpus_runner.h"
#endif
