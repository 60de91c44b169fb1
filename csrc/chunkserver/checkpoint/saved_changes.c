// SPDX-License-Identifier: BSD-3-Clause
//
// The file "changes" carries the copysets' records of changes over a restart or a crash (decision
// 112). Each checkpoint first appends a frame with what is new. The log has the rest.
//
// Without the file whole chunks are copied, so only a failed sync is an error.
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/log.h"
#include "base/sealed_file.h"
#include "chunkserver/checkpoint/state.h"
#include "chunkserver/chunks/file_write.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/log/defect.h"

#define NAME         "changes"
#define TEMPORARY    "changes.tmp"
#define MAGIC        UINT64_C(0x474e484343474743) // "CGGCCHNG"
#define VERSION      2U
#define FRAME_HEAD   (CG_SEAL_SIZE + 8U) // u64 length of the frame, without its padding
#define FRAME_MAX    (1U << 30)          // bytes
#define COPYSET_HEAD 24U                 // u64 each: group, member, length of the part
#define SLACK        (1U << 20)          // bytes, see is_mostly_expired

// Version 1 is one sealed file, and has the term of each record's last entry outside the record.
#define V1_COPYSET_HEAD 40U // u64 each: group, member, last index, its term, length of the record
#define V1_RECORD_HEAD  24U // u64 floor, u64 last, u32 prunes, u32 chunks
#define V1_MISSING      20U // u32 terms, u64 index, u64 term

// An append never rewrites a sector of an earlier frame.
static size_t padded(size_t length) {
    return (length + CG_BLOCK_SIZE - 1) / CG_BLOCK_SIZE * CG_BLOCK_SIZE;
}

// ---- Saving

static bool has_news(const struct cg_copyset *copyset) {
    return !copyset->changes.off && !copyset->incomplete &&
           copyset->changes.last == copyset->delivered_index &&
           copyset->changes.last > copyset->changes_saved && cg_copyset_has_others(copyset);
}

// Rewriting it then at most doubles what is written.
static bool is_mostly_expired(const struct cg_store *store) {
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        bytes += store->copysets[i]->changes.bytes;
    }
    return store->checkpoint->changes.file_length > 2 * bytes + SLACK;
}

static size_t encode_copyset(struct cg_copyset *copyset, uint8_t *out) {
    size_t length =
        cg_changes_encode(&copyset->changes, copyset->changes_saved, out + COPYSET_HEAD);
    cg_put_u64(out, copyset->group);
    cg_put_u64(out + 8, copyset->member.self);
    cg_put_u64(out + 16, length);
    copyset->changes_saved = copyset->changes.last;
    return COPYSET_HEAD + length;
}

void cg_saved_changes_capture(struct cg_store *store) {
    struct cg_saved_changes *saved = &store->checkpoint->changes;
    if (is_mostly_expired(store)) {
        saved->file_length = 0;
    }
    size_t length = FRAME_HEAD;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        copyset->changes_saved = saved->file_length > 0 ? copyset->changes_saved : 0;
        if (has_news(copyset)) {
            length += COPYSET_HEAD + cg_changes_size(&copyset->changes, copyset->changes_saved);
        }
    }
    if (length == FRAME_HEAD || CG_DEFECT(RECORD_NOT_SAVED)) {
        return;
    }
    bool fits = length <= FRAME_MAX && cg_space_room_to_follow(store) >= padded(length);
    saved->frame = fits ? calloc(1, padded(length)) : NULL;
    if (saved->frame == NULL) {
        saved->file_length = 0;
        return;
    }
    cg_put_u64(saved->frame + CG_SEAL_SIZE, length);
    uint8_t *at = saved->frame + FRAME_HEAD;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        at += has_news(store->copysets[i]) ? encode_copyset(store->copysets[i], at) : 0;
    }
}

void cg_saved_changes_drop(struct cg_saved_changes *saved) {
    if (saved->frame != NULL) {
        free(saved->frame);
        saved->frame = NULL;
        saved->file_length = 0; // a later frame would leave a gap
    }
}

// Sets *is_fatal if the failure is one for the checkpoint too.
static int write_frame(struct cg_disk *disk, struct cg_saved_changes *saved, bool *is_fatal) {
    bool appends = saved->file_length > 0;
    if (!appends) {
        (void)disk->ops->unlink(disk, TEMPORARY);
    }
    int handle = appends ? disk->ops->open(disk, NAME, O_RDWR)
                         : disk->ops->open(disk, TEMPORARY, O_RDWR | O_CREAT | O_EXCL);
    if (handle < 0) {
        return handle;
    }
    size_t length = cg_get_u64(saved->frame + CG_SEAL_SIZE);
    cg_seal(saved->frame, length, MAGIC, VERSION);
    int result = cg_file_write(disk, handle, saved->frame, padded(length), saved->file_length);
    if (result == 0) {
        result = disk->ops->sync(disk, handle);
        *is_fatal = result != 0 && !cg_disk_no_space(result);
    }
    disk->ops->close(disk, handle);
    if (result == 0 && !appends) {
        result = disk->ops->replace(disk, TEMPORARY, NAME);
        *is_fatal = result == -EIO || result == -CG_EUNSYNCED;
    }
    saved->file_length = result == 0 ? saved->file_length + padded(length) : 0;
    return result;
}

int cg_saved_changes_write(struct cg_disk *disk, struct cg_saved_changes *saved) {
    bool is_fatal = false;
    int result = saved->frame != NULL ? write_frame(disk, saved, &is_fatal) : 0;
    free(saved->frame);
    saved->frame = NULL;
    if (result != 0) {
        cg_log(CG_LOG_INFO, "cannot save the record of changes: %s", strerror(-result));
        saved->file_length = 0;
    }
    if (saved->file_length == 0 && !is_fatal) { // the checkpoint is about to outdate it
        (void)disk->ops->unlink(disk, NAME);
        (void)disk->ops->unlink(disk, TEMPORARY);
    }
    return is_fatal ? result : 0;
}

// ---- Restoring

// A record fits the checkpoint if it reaches the same entry, or a later one. After a loss of the
// log, a later term has used its indexes again.
static bool fits_checkpoint(const struct cg_copyset *copyset) {
    const struct cg_changes *changes = &copyset->changes;
    struct cg_term_end end = cg_changes_term_end(changes, copyset->base.index_term);
    return changes->last >= copyset->base.index && end.term == copyset->base.index_term &&
           end.index >= copyset->base.index;
}

static void restore_part(struct cg_store *store, uint64_t group, uint64_t member,
                         const uint8_t *part, size_t length) {
    struct cg_copyset *copyset = cg_copyset_of_group(store, group);
    if (copyset != NULL && copyset->member.self == member) {
        (void)cg_changes_decode(&copyset->changes, part, length);
    }
}

// Turns the record into a part in place: its head moves forward to make room for the term.
static void restore_v1_record(struct cg_store *store, uint8_t *head, size_t length) {
    uint64_t index = cg_get_u64(head + 16), term = cg_get_u64(head + 24);
    uint8_t *part = head + V1_COPYSET_HEAD - V1_MISSING;
    memmove(part, head + V1_COPYSET_HEAD, V1_RECORD_HEAD);
    cg_put_u32(part + V1_RECORD_HEAD, 1);
    cg_put_u64(part + V1_RECORD_HEAD + 4, index);
    cg_put_u64(part + V1_RECORD_HEAD + 12, term);
    restore_part(store, cg_get_u64(head), cg_get_u64(head + 8), part, length + V1_MISSING);
}

static void restore_v1(struct cg_store *store) {
    uint8_t *file;
    size_t length;
    int64_t version = cg_sealed_load(store->disk, "", NAME, MAGIC, FRAME_MAX, &file, &length);
    for (size_t at = CG_SEAL_SIZE; version == 1 && length - at >= V1_COPYSET_HEAD;) {
        uint64_t record = cg_get_u64(file + at + 32);
        if (record < V1_RECORD_HEAD || record > length - at - V1_COPYSET_HEAD) {
            break;
        }
        restore_v1_record(store, file + at, record);
        at += V1_COPYSET_HEAD + record;
    }
    free(file);
}

static bool is_v1(struct cg_disk *disk, int handle) {
    uint8_t seal[CG_SEAL_SIZE];
    return disk->ops->read(disk, handle, seal, CG_SEAL_SIZE, 0) == CG_SEAL_SIZE &&
           cg_get_u32(seal + 8) == 1;
}

static void restore_frame(struct cg_store *store, const uint8_t *frame, size_t length) {
    for (size_t at = FRAME_HEAD; length - at >= COPYSET_HEAD;) {
        uint64_t part = cg_get_u64(frame + at + 16);
        if (part > length - at - COPYSET_HEAD) {
            return;
        }
        restore_part(store, cg_get_u64(frame + at), cg_get_u64(frame + at + 8),
                     frame + at + COPYSET_HEAD, part);
        at += COPYSET_HEAD + part;
    }
}

// Returns the length of the frame at `offset` with its padding. 0: there is no intact one.
static size_t read_frame(struct cg_store *store, int handle, uint64_t offset) {
    struct cg_disk *disk = store->disk;
    uint8_t head[FRAME_HEAD];
    if (disk->ops->read(disk, handle, head, FRAME_HEAD, offset) != FRAME_HEAD) {
        return 0;
    }
    uint64_t length = cg_get_u64(head + CG_SEAL_SIZE);
    uint8_t *frame = length >= FRAME_HEAD && length <= FRAME_MAX ? malloc(length) : NULL;
    bool intact = frame != NULL &&
                  disk->ops->read(disk, handle, frame, length, offset) == (int64_t)length &&
                  cg_seal_check(frame, length, MAGIC) == VERSION;
    if (intact) {
        restore_frame(store, frame, length);
    }
    free(frame);
    return intact ? padded(length) : 0;
}

void cg_saved_changes_restore(struct cg_store *store) {
    int handle = store->disk->ops->open(store->disk, NAME, O_RDWR);
    if (handle < 0) {
        return;
    }
    bool is_old = is_v1(store->disk, handle);
    for (uint64_t offset = 0, length = 1; !is_old && length > 0; offset += length) {
        length = read_frame(store, handle, offset);
    }
    store->disk->ops->close(store->disk, handle);
    if (is_old) {
        restore_v1(store);
    }
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        if (fits_checkpoint(copyset)) {
            cg_changes_rewind(&copyset->changes,
                              (struct cg_term_end){copyset->base.index, copyset->base.index_term});
        } else {
            cg_changes_forget(&copyset->changes, UINT64_MAX);
            copyset->changes = (struct cg_changes){0};
        }
    }
}
