// SPDX-License-Identifier: BSD-3-Clause
//
// The file "changes" carries the copysets' records of changes from a clean stop to the next start.
// Without it, whole chunks are copied, so no failure here is an error.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/log.h"
#include "base/sealed_file.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/store/state.h"

#define NAME         "changes"
#define MAGIC        UINT64_C(0x474e484343474743) // "CGGCCHNG"
#define VERSION      1U
#define FILE_MAX     (1U << 30) // bytes
#define COPYSET_HEAD 40U // u64 each: group, member, last index, its term, length of the record

static bool is_current(const struct cg_copyset *copyset) {
    return !copyset->changes.off && !copyset->incomplete &&
           copyset->changes.last == copyset->delivered_index &&
           copyset->changes.floor < copyset->changes.last;
}

static size_t encode_copyset(struct cg_copyset *copyset, uint8_t *out) {
    struct cg_copyset_log_saved log;
    cg_copyset_log_capture(copyset->log, copyset->delivered_index, &log);
    size_t length = cg_changes_encode(&copyset->changes, out + COPYSET_HEAD);
    cg_put_u64(out, copyset->group);
    cg_put_u64(out + 8, copyset->member.self);
    cg_put_u64(out + 16, log.index);
    cg_put_u64(out + 24, log.index_term);
    cg_put_u64(out + 32, length);
    return COPYSET_HEAD + length;
}

void cg_store_save_changes(struct cg_store *store) {
    size_t room = CG_SEAL_SIZE;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        if (is_current(store->copysets[i])) {
            room += COPYSET_HEAD + cg_changes_size_max(&store->copysets[i]->changes);
        }
    }
    if (room == CG_SEAL_SIZE || store->disk_error != 0) {
        return;
    }
    uint8_t *file = room <= FILE_MAX ? malloc(room) : NULL;
    size_t length = CG_SEAL_SIZE;
    for (uint32_t i = 0; file != NULL && i < store->copyset_count; i++) {
        if (is_current(store->copysets[i])) {
            length += encode_copyset(store->copysets[i], file + length);
        }
    }
    int result = file == NULL ? -ENOMEM
                 : cg_space_room_to_follow(store) < 2 * length
                     ? -ENOSPC
                     : cg_sealed_save(store->disk, "", NAME, MAGIC, VERSION, file, length);
    free(file);
    if (result != 0) {
        cg_log(CG_LOG_INFO, "cannot save the record of changes: %s", strerror(-result));
    }
}

// A record describes the log up to one entry. It fits only a checkpoint that ends with that entry.
static void restore_copyset(struct cg_store *store, const uint8_t *head, size_t length) {
    struct cg_copyset *copyset = cg_copyset_of_group(store, cg_get_u64(head));
    if (copyset != NULL && copyset->changes.last == 0 &&
        copyset->member.self == cg_get_u64(head + 8) &&
        copyset->base.index == cg_get_u64(head + 16) &&
        copyset->base.index_term == cg_get_u64(head + 24)) {
        (void)cg_changes_decode(&copyset->changes, head + COPYSET_HEAD, length);
    }
}

void cg_saved_changes_restore(struct cg_store *store) {
    uint8_t *file;
    size_t length;
    int64_t version = cg_sealed_load(store->disk, "", NAME, MAGIC, FILE_MAX, &file, &length);
    if (version == -ENOENT) {
        return;
    }
    for (size_t at = CG_SEAL_SIZE; version == VERSION && length - at >= COPYSET_HEAD;) {
        uint64_t record = cg_get_u64(file + at + 32);
        if (record > length - at - COPYSET_HEAD) {
            break;
        }
        restore_copyset(store, file + at, record);
        at += COPYSET_HEAD + record;
    }
    free(file);
    (void)cg_sealed_remove(store->disk, "", NAME);
}
