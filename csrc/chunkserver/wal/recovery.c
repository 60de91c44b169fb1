// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/wal/recovery.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "base/log.h"

// ---- Replay

static int report(struct wal_recovery *r, const struct wal_batch_view *view) {
    uint32_t position = WAL_BATCH_HEADER_SIZE;
    uint32_t offset = 0;
    for (uint32_t i = 0; i < view->header.record_count; i++) {
        struct cg_wal_record record;
        int status = wal_record_decode(view->region, view->header.used, &position, &record);
        if (status < 0 || record.payload_length > view->header.payload - offset) {
            return wal_recovery_fail(r, -EBADMSG, "the batch at log position %llu is invalid",
                                     (unsigned long long)view->header.lsn); // its checksum is right
        }
        if (view->payload != NULL && record.payload_length > 0) {
            record.payload_lsn = view->header.lsn + view->header.region + offset;
        }
        status = r->replay->record(r->replay->context, view->header.lsn, &record,
                                   view->payload != NULL ? view->payload + offset : NULL);
        if (status < 0 && r->error_size > 0 && r->error[0] != '\0') {
            return status; // whoever stopped it has said why
        }
        if (status < 0) {
            return wal_recovery_fail(r, status, "replay of index %llu of group %llx stopped: %s",
                                     (unsigned long long)record.index,
                                     (unsigned long long)record.group, strerror(-status));
        }
        offset += record.payload_length;
        r->records++;
    }
    r->batches++;
    return 0;
}

// An earlier version's may be longer: then there is no copy of it.
static void note_last(struct wal_recovered *out, const struct wal_batch_view *view) {
    uint32_t used = view->header.used;
    out->previous_used = used <= sizeof(out->previous) ? used : 0;
    memcpy(out->previous, view->region, out->previous_used);
}

// Replays one segment from `*lsn` to its end or the first bad batch. `*lsn` is moved on.
static int replay_segment(struct wal_recovery *r, const struct wal_segment *segment,
                          uint64_t *lsn) {
    while (*lsn < segment->end_lsn) {
        struct wal_batch_view view;
        int status = wal_batch_at(&r->reader, segment, *lsn, &view);
        if (status < 0) {
            return wal_recovery_read_failed(r, segment, status);
        }
        if (status == 0) {
            return 0;
        }
        if (wal_batch_total(&view.header) > segment->end_lsn - *lsn) {
            return wal_recovery_fail(
                r, -EBADMSG,
                "%s/segment-%06u: the batch at offset %llu extends past the end of the segment",
                WAL_FOLDER, segment->slot, (unsigned long long)wal_offset_of(segment, *lsn));
        }
        note_last(r->out, &view);
        status = report(r, &view);
        if (status < 0) {
            return status;
        }
        *lsn += wal_batch_total(&view.header);
    }
    return 0;
}

static uint64_t content_end(const struct wal_segment *segment) {
    uint64_t end = segment->header.start_lsn + segment->size - CG_WAL_BLOCK;
    return end < segment->end_lsn ? end : segment->end_lsn;
}

// The highest durable_lsn that valid batch headers of `segment` from `lsn` on state.
static int evidence_in(struct wal_recovery *r, const struct wal_segment *segment, uint64_t lsn,
                       uint64_t *durable) {
    for (uint64_t end = content_end(segment); lsn < end; lsn += CG_WAL_BLOCK) {
        struct wal_batch_view view;
        int status = wal_region_at(&r->reader, segment, lsn, &view);
        if (status < 0) {
            return wal_recovery_read_failed(r, segment, status);
        }
        if (status > 0 && view.header.durable_lsn > *durable) {
            *durable = view.header.durable_lsn;
        }
    }
    return 0;
}

// The batch at `bad` in segment `at` does not check out: a torn tail, unless something later says
// that it was durable. Fills r->durable.
static int look_behind(struct wal_recovery *r, size_t at, uint64_t bad) {
    if (r->looked) {
        return 0; // what was said then was all that there is
    }
    uint64_t durable = 0;
    int status = evidence_in(r, r->segments[at], bad + CG_WAL_BLOCK, &durable);
    for (size_t i = at + 1; i < r->count && status == 0; i++) {
        const struct wal_segment *later = r->segments[i];
        if (later->header.durable_lsn > durable) {
            durable = later->header.durable_lsn;
        }
        status = evidence_in(r, later, later->header.start_lsn, &durable);
    }
    r->looked = true;
    r->durable = durable;
    return status;
}

// Writes the region of the batch at `lsn` as it was, so that it can be read from now on. Returns 1,
// or -errno.
static int write_region(struct wal_recovery *r, const struct wal_segment *segment, uint64_t lsn,
                        const uint8_t *bytes, uint32_t used) {
    struct cg_disk *disk = r->set->disk;
    uint8_t *region = aligned_alloc(CG_WAL_BLOCK, wal_region_size(used));
    if (region == NULL) {
        return wal_recovery_fail(r, -ENOMEM, "out of memory");
    }
    memset(region, 0, wal_region_size(used));
    memcpy(region, bytes, used);
    wal_reader_forget(&r->reader);
    int64_t n;
    do {
        n = disk->ops->write(disk, segment->handle, region, wal_region_size(used),
                             wal_offset_of(segment, lsn));
    } while (wal_segments_room_made(r->set, n));
    int status = n < 0 ? (int)n : disk->ops->sync(disk, segment->handle);
    free(region);
    struct wal_batch_view view;
    if (status == 0) {
        status = wal_region_at(&r->reader, segment, lsn, &view);
    }
    return status > 0
               ? 1
               : wal_recovery_fail(r, status < 0 ? status : -EIO,
                                   "cannot write %s/segment-%06u at offset %llu", WAL_FOLDER,
                                   segment->slot, (unsigned long long)wal_offset_of(segment, lsn));
}

// The first region behind `lsn` that is sound. Returns 1 with `view`, 0 if there is none, or
// -errno.
static int find_region(struct wal_recovery *r, size_t at, uint64_t lsn,
                       struct wal_batch_view *view) {
    uint64_t next = lsn + CG_WAL_BLOCK;
    for (size_t i = at; i < r->count; i++) {
        const struct wal_segment *segment = r->segments[i];
        uint64_t end = content_end(segment);
        next = next < segment->header.start_lsn ? segment->header.start_lsn : next;
        for (; next < end; next += CG_WAL_BLOCK) {
            int status = wal_region_at(&r->reader, segment, next, view);
            if (status != 0) {
                return status < 0 ? wal_recovery_read_failed(r, segment, status) : 1;
            }
        }
    }
    return 0;
}

// Copies the region of the batch at `lsn` from behind `used` bytes of `region`, which is that of
// the batch behind it, or the header of the segment behind it. Returns its length; 0: it is not
// there.
static uint32_t take_copy(const struct wal_recovery *r, const struct wal_segment *segment,
                          uint64_t lsn, const uint8_t *region, uint32_t used,
                          uint8_t out[WAL_USED_MAX]) {
    struct wal_batch_header header;
    const uint8_t *copy = wal_region_copy(region, used, r->set->uuid, &header);
    if (copy == NULL || header.lsn != lsn || header.sequence != segment->header.sequence ||
        header.incarnation != segment->header.incarnation) {
        return 0;
    }
    memcpy(out, copy, header.used);
    return header.used;
}

// The header region of the batch at `lsn` is lost. What comes behind it has a copy. Returns 1 if it
// is there again, 0 if there is no copy, or -errno.
static int restore_region(struct wal_recovery *r, size_t at, uint64_t lsn) {
    const struct wal_segment *segment = r->segments[at];
    uint8_t region[WAL_USED_MAX];
    uint32_t used = 0;
    struct wal_batch_view behind;
    int status = find_region(r, at, lsn, &behind);
    if (status > 0) {
        used = take_copy(r, segment, lsn, behind.region, behind.header.used, region);
    }
    if (status >= 0 && used == 0 && at + 1 < r->count) {
        const uint8_t *block;
        status = wal_reader_get(&r->reader, r->segments[at + 1], 0, CG_WAL_BLOCK, &block);
        if (status == 0 && block != NULL) {
            used = take_copy(r, segment, lsn, block, WAL_BATCH_HEADER_SIZE, region);
        }
    }
    if (status < 0 || used == 0) {
        return status < 0 ? status : 0;
    }
    cg_log(
        CG_LOG_ERROR,
        "wal: %s/segment-%06u has lost the records at offset %llu; restoring them from their copy",
        WAL_FOLDER, segment->slot, (unsigned long long)wal_offset_of(segment, lsn));
    return write_region(r, segment, lsn, region, used);
}

// A durable batch that does not check out. If its header does, it is known what was logged, and
// what it should have been: whoever applies it finds out which blocks are lost. `*lsn` is moved on,
// unless the batch is to be looked at once more.
static int go_past(struct wal_recovery *r, size_t at, uint64_t *lsn) {
    const struct wal_segment *segment = r->segments[at];
    struct wal_batch_view view = {0};
    int status = wal_region_at(&r->reader, segment, *lsn, &view);
    if (status < 0) {
        return wal_recovery_read_failed(r, segment, status);
    }
    if (status > 0 && wal_batch_total(&view.header) <= segment->end_lsn - *lsn) {
        cg_log(CG_LOG_ERROR, "wal: %s/segment-%06u has damaged data at offset %llu", WAL_FOLDER,
               segment->slot, (unsigned long long)wal_offset_of(segment, *lsn));
        view.payload = NULL;
        note_last(r->out, &view);
        status = report(r, &view);
        *lsn += wal_batch_total(&view.header);
        return status;
    }
    if (status == 0) {
        status = restore_region(r, at, *lsn);
        if (status != 0) {
            return status < 0 ? status : 0;
        }
    }
    return wal_recovery_fail(
        r, -EBADMSG,
        "%s/segment-%06u is corrupt at offset %llu (log position %llu): the log was durable "
        "up to %llu",
        WAL_FOLDER, segment->slot, (unsigned long long)wal_offset_of(segment, *lsn),
        (unsigned long long)*lsn, (unsigned long long)r->durable);
}

// What a killed process wrote may be readable and yet not be on the medium; from here on it counts.
static int sync_segments(struct wal_recovery *r, size_t first) {
    struct cg_disk *disk = r->set->disk;
    for (size_t i = first; i < r->count; i++) {
        int status = disk->ops->sync(disk, r->segments[i]->handle);
        if (status < 0) {
            return wal_recovery_fail(r, status, "cannot sync %s/segment-%06u: %s", WAL_FOLDER,
                                     r->segments[i]->slot, strerror(-status));
        }
    }
    return 0;
}

static int replay_all(struct wal_recovery *r, size_t first, uint64_t *end) {
    uint64_t lsn = r->replay->from_lsn;
    bool torn = false;
    for (size_t i = first; i < r->count && !torn; i++) {
        const struct wal_segment *segment = r->segments[i];
        if (segment->header.start_lsn >= segment->end_lsn) {
            continue; // all of it was cut by an earlier recovery
        }
        int status = replay_segment(r, segment, &lsn);
        while (status == 0 && lsn != segment->end_lsn && !torn) {
            status = look_behind(r, i, lsn);
            torn = r->durable <= lsn;
            if (status == 0 && !torn) {
                status = go_past(r, i, &lsn);
            }
            if (status == 0 && !torn) {
                status = replay_segment(r, segment, &lsn);
            }
        }
        if (status < 0) {
            return status;
        }
    }
    *end = lsn;
    return sync_segments(r, first);
}

// ---- Putting the result together

// A last segment without any batch, valid or stale, goes to the front of the free list, and its
// sequence is used again: a server that restarts in a loop must not fill the disk with empty
// segments.
static int choose_reuse(struct wal_recovery *r, uint64_t end, struct wal_recovered *out) {
    struct wal_segment *last = r->segments[r->count - 1];
    if (last->header.start_lsn < end || last->size < r->set->smallest_bytes) {
        return 0;
    }
    // A whole stale batch behind a header that is being rewritten would look as if the header had
    // rotted, should the rewrite be torn.
    struct wal_batch_view view;
    int status = wal_region_at(&r->reader, last, last->header.start_lsn, &view);
    if (status != 0) {
        return status < 0 ? wal_recovery_read_failed(r, last, status) : 0;
    }
    out->next_sequence = last->header.sequence;
    r->count--;
    cg_list_push_front(&r->set->free, &last->node);
    r->set->free_count++;
    return 0;
}

static void hand_over(struct wal_recovery *r, size_t first, uint64_t end) {
    for (size_t i = 0; i < first; i++) {
        wal_segment_release(r->set, r->segments[i]);
    }
    for (size_t i = first; i < r->count; i++) {
        struct wal_segment *segment = r->segments[i];
        if (segment->end_lsn > end) {
            segment->end_lsn = end;
        }
        if (i + 1 < r->count) {
            r->set->sealed_bytes += segment->size;
        }
        cg_list_push_back(&r->set->live, &segment->node);
    }
    r->count = 0;
}

static int recover_used(struct wal_recovery *r, struct wal_recovered *out) {
    if (r->replay->uuid != NULL && memcmp(r->replay->uuid, r->set->uuid, CG_WAL_UUID_SIZE) != 0) {
        return wal_recovery_fail(
            r, -EBADMSG, "the log in %s does not belong to this data directory", WAL_FOLDER);
    }
    const struct wal_segment *last = r->segments[r->count - 1];
    out->next_sequence = last->header.sequence + 1;
    for (size_t i = 0; i < r->count; i++) {
        if (r->segments[i]->header.incarnation >= out->incarnation) {
            out->incarnation = r->segments[i]->header.incarnation + 1;
        }
    }
    wal_scan_set_ends(r);
    size_t first = 0;
    int status = wal_scan_find_first(r, r->replay->from_lsn, &first);
    if (status == 0) {
        status = replay_all(r, first, &out->end_lsn);
    }
    if (status == 0) {
        status = choose_reuse(r, out->end_lsn, out);
    }
    if (status == 0) {
        hand_over(r, first < r->count ? first : r->count, out->end_lsn);
        cg_log(CG_LOG_INFO, "wal: replayed %llu records in %llu batches from %llu to %llu",
               (unsigned long long)r->records, (unsigned long long)r->batches,
               (unsigned long long)r->replay->from_lsn, (unsigned long long)out->end_lsn);
    }
    return status;
}

static int recover_empty(struct wal_recovery *r, struct wal_recovered *out) {
    if (r->replay->from_lsn != 0) {
        return wal_recovery_fail(r, -EBADMSG,
                                 "the log is empty, but replay must start at position %llu",
                                 (unsigned long long)r->replay->from_lsn);
    }
    if (r->replay->uuid != NULL || r->replay->needed) {
        return wal_recovery_fail(r, -EBADMSG, "the log is missing: %s is empty", WAL_FOLDER);
    }
    out->next_sequence = 1;
    if (getrandom(r->set->uuid, CG_WAL_UUID_SIZE, 0) != CG_WAL_UUID_SIZE) {
        return wal_recovery_fail(r, -EIO, "getrandom: %s", strerror(errno));
    }
    return 0;
}

// Whatever was not handed over still has an open file.
static void recovery_free(struct wal_recovery *r) {
    for (size_t i = 0; i < r->count; i++) {
        cg_list_push_back(&r->set->live, &r->segments[i]->node);
    }
    cg_list_splice_back(&r->set->live, &r->doubtful);
    free(r->segments);
    free(r->slots);
    wal_reader_destroy(&r->reader);
}

int wal_recover(struct wal_segments *set, const struct cg_wal_replay *replay,
                struct wal_recovered *out, char *error, size_t error_size) {
    struct wal_recovery r = {
        .set = set, .replay = replay, .out = out, .error = error, .error_size = error_size};
    cg_list_init(&r.doubtful);
    memset(out, 0, sizeof(*out));
    out->incarnation = 1;
    int status = wal_reader_init(&r.reader, set);
    status = status == 0 ? wal_scan_load(&r) : wal_recovery_fail(&r, status, "out of memory");
    if (status == 0) {
        status = wal_scan_check_doubtful(&r);
    }
    if (status == 0) {
        status = r.count != 0 ? recover_used(&r, out) : recover_empty(&r, out);
    }
    if (status == 0) {
        wal_scan_release_doubtful(&r);
    }
    recovery_free(&r);
    return status;
}
