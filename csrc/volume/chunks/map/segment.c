// SPDX-License-Identifier: BSD-3-Clause
//
// Segment -> chunks. A segment is asked for once at a time; those who need it wait. It is asked
// again only while somebody waits: every waiter has its own deadline.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/log.h"
#include "gateway/proto/nameserver2.pb.h"
#include "volume/chunks/local/local_read.h"
#include "volume/chunks/map/ancestry.h"
#include "volume/chunks/map/holes.h"
#include "volume/chunks/map/map.h"
#include "volume/chunks/map/preload.h"
#include "volume/loop/client.h"

// vol_segments_need_mds looks no further into a long trim or block status.
#define PREDICTED_MAX 64U

#define AHEAD_MAX 16U // segments; see look_ahead

static void fetch(struct vol_segment *segment, bool allocate);
static int take_chunks(struct vol_segment *segment, const struct cg_mds_call *call);

static struct vol_segment *segment_get(struct cg_volume *volume, uint64_t index) {
    assert(index < VOL_SEGMENTS_MAX);
    if (index >= volume->map.slots) {
        uint64_t slots = volume->map.slots * 2ULL;
        slots = slots > index ? slots : index + 1;
        slots = slots < 64 ? 64 : slots;
        struct vol_segment **grown = realloc(volume->map.segments, slots * sizeof(*grown));
        if (grown == NULL) {
            return NULL;
        }
        for (uint64_t i = volume->map.slots; i < slots; i++) {
            grown[i] = NULL;
        }
        volume->map.segments = grown;
        volume->map.slots = (uint32_t)slots;
    }
    if (volume->map.segments[index] == NULL) {
        struct vol_segment *segment =
            calloc(1, sizeof(*segment) + volume->chunks_per_segment * sizeof(segment->chunks[0]));
        if (segment == NULL) {
            return NULL;
        }
        segment->volume = volume;
        segment->index = index;
        cg_list_init(&segment->waiters);
        volume->map.segments[index] = segment;
    }
    return volume->map.segments[index];
}

// Whether the transfer needs the segment to exist.
static bool allocates(const struct vol_transfer *transfer, uint64_t index) {
    switch (transfer->kind) {
    case VOL_WRITE:
    case VOL_COMPARE_AND_WRITE:
        return true;
    case VOL_WRITE_ZEROES:
    case VOL_WRITE_ZERO_DATA:
        return transfer->no_hole || vol_clone_has(transfer->volume, index) ||
               vol_inherits_at(transfer->volume, index);
    case VOL_TRIM:
        return vol_inherits_at(transfer->volume, index); // it has to hide what the parent has
    default:
        return false;
    }
}

// Whether it is known that there is none.
static bool is_hole(struct vol_segment *segment) {
    if (segment->state == VOL_SEGMENT_HOLE && !segment->volume->exclusive &&
        cg_boottime_ns() >= segment->hole_until_boot_ns) {
        segment->state = VOL_SEGMENT_UNKNOWN;
    }
    return segment->state == VOL_SEGMENT_HOLE;
}

// However late an answer is, it holds for a transfer that began before the question.
static bool is_answered_hole(const struct vol_transfer *transfer, uint64_t index) {
    const struct vol_hole_answer *answer = transfer->volume->map.answer;
    return answer != NULL && answer->first == index && answer->woken == transfer &&
           transfer->before_question;
}

static bool is_among_holes(const struct cg_volume *volume, uint64_t index) {
    return index >= volume->map.holes_first && index < volume->map.holes_end &&
           (volume->exclusive || cg_boottime_ns() < volume->map.holes_until_boot_ns);
}

static bool is_known(const struct cg_volume *volume, uint64_t index) {
    struct vol_segment *segment = index < volume->map.slots ? volume->map.segments[index] : NULL;
    return segment != NULL &&
           (segment->state != VOL_SEGMENT_UNKNOWN || segment->call || segment->emptied);
}

uint64_t vol_segment_holes_end(struct vol_transfer *transfer, uint64_t index) {
    const struct cg_volume *volume = transfer->volume;
    const struct vol_hole_answer *answer = volume->map.answer;
    uint64_t end = is_among_holes(volume, index) ? volume->map.holes_end : index + 1;
    // An answer needs no promise to be true for a query that began before the question.
    if (answer != NULL && answer->first == index && answer->end > end &&
        transfer->kind == VOL_BLOCK_STATUS &&
        CG_CONTAINER_OF(transfer, struct vol_io, transfer)->began_ns <= answer->asked_ns) {
        end = answer->end;
    }
    uint64_t last = (transfer->offset + transfer->length) / volume->segment_size;
    end = end < last + 1 || last < index ? end : last + 1;
    for (uint64_t next = index + 1; next < end && next < volume->map.slots; next++) {
        if (is_known(volume, next) || vol_inherits_at(volume, next)) {
            return next;
        }
    }
    return end;
}

static void take_preloaded_holes(struct cg_volume *volume, uint64_t index) {
    uint64_t end = vol_preload_holes_end(volume, index);
    if (end > index) {
        volume->map.holes_first = index;
        volume->map.holes_end = end;
    }
}

// A preloaded hole stays true until the segment is ready, because nothing is written before. But
// chunks are not taken while a call is in flight, whose older answer would replace them.
static void take_preloaded(struct vol_segment *segment) {
    struct cg_mds_call answer = {0};
    if (vol_preload_answer(segment->volume, segment->index, &answer)) {
        if (answer.chunks == NULL && vol_parents_take(segment, &answer) == 0) {
            segment->state = VOL_SEGMENT_HOLE;
        } else if (answer.chunks != NULL && segment->call == NULL &&
                   take_chunks(segment, &answer) == 0) {
            segment->state = VOL_SEGMENT_READY;
        }
    }
    cg_mds_call_free(&answer);
}

enum vol_found vol_segment_look_up(const struct vol_transfer *transfer, uint64_t index,
                                   struct vol_segment **segment_out) {
    struct cg_volume *volume = transfer->volume;
    if (!is_known(volume, index) && !allocates(transfer, index)) {
        if (!is_among_holes(volume, index)) {
            take_preloaded_holes(volume, index);
        }
        if (is_among_holes(volume, index)) {
            return VOL_FOUND_HOLE;
        }
    }
    struct vol_segment *segment = segment_get(volume, index);
    if (segment == NULL) {
        return VOL_FOUND_ERROR;
    }
    *segment_out = segment;
    if (segment->state == VOL_SEGMENT_UNKNOWN && !segment->emptied) {
        take_preloaded(segment);
    }
    if (segment->state == VOL_SEGMENT_READY) {
        return VOL_FOUND_CHUNK;
    }
    // Whether or not the deallocation took effect, the segment has no data. It may have changes.
    bool empty = is_hole(segment) || is_answered_hole(transfer, index) ||
                 (segment->emptied && !transfer->changes);
    return empty && !allocates(transfer, index) ? VOL_FOUND_HOLE : VOL_FOUND_WAIT;
}

// CurveBS cannot list segments, so a block status query asks for several at a time.
static bool looks_ahead(const struct vol_transfer *transfer) {
    const struct cg_volume *volume = transfer->volume;
    return transfer->kind == VOL_BLOCK_STATUS && !volume->native && volume->clone == NULL;
}

static bool was_hole(const struct vol_segment *segment, struct vol_transfer *transfer) {
    return CG_CONTAINER_OF(transfer, struct vol_io, transfer)->began_ns <= segment->hole_asked_ns;
}

static void look_ahead(struct vol_transfer *transfer, uint64_t index) {
    struct cg_volume *volume = transfer->volume;
    uint64_t passed = index - MIN(index, transfer->offset / volume->segment_size);
    uint64_t last = MIN(index + MIN(passed, AHEAD_MAX),
                        (transfer->offset + transfer->length - 1) / volume->segment_size);
    for (uint64_t next = index + 1; next <= last; next++) {
        struct vol_segment *segment = is_known(volume, next) ? NULL : segment_get(volume, next);
        if (segment != NULL && !was_hole(segment, transfer)) {
            fetch(segment, false);
        }
    }
}

enum vol_found vol_segment_find(struct vol_transfer *transfer, uint64_t chunk_index,
                                struct vol_segment **segment_out) {
    uint64_t index = chunk_index / transfer->volume->chunks_per_segment;
    enum vol_found found = vol_segment_look_up(transfer, index, segment_out);
    if (found == VOL_FOUND_WAIT && looks_ahead(transfer) && was_hole(*segment_out, transfer)) {
        return VOL_FOUND_HOLE;
    }
    if (found != VOL_FOUND_WAIT) {
        return found;
    }
    struct vol_segment *segment = *segment_out;
    if (segment->call == NULL && vol_holes_wait(transfer)) {
        return transfer->waiting ? VOL_FOUND_WAIT : VOL_FOUND_ERROR;
    }
    // A call that was started in this iteration is sent at its end.
    transfer->before_question = segment->call == NULL ||
                                segment->call->sent_ns == cg_reactor_now(transfer->volume->reactor);
    vol_transfer_wait(transfer, &segment->waiters, false);
    if (!transfer->waiting) {
        return VOL_FOUND_ERROR;
    }
    if (segment->call == NULL) {
        fetch(segment, allocates(transfer, segment->index));
    }
    if (looks_ahead(transfer)) {
        look_ahead(transfer, index);
    }
    return VOL_FOUND_WAIT;
}

static bool segment_needs_mds(const struct vol_transfer *transfer, uint64_t index) {
    const struct cg_volume *volume = transfer->volume;
    struct vol_segment *segment = NULL;
    enum vol_found found = vol_segment_look_up(transfer, index, &segment);
    return found == VOL_FOUND_WAIT ||
           (found == VOL_FOUND_HOLE && !vol_witness_confirms(volume) && !vol_lease_holds(volume));
}

bool vol_segments_need_mds(struct cg_volume *volume, const struct cg_io *io) {
    const struct vol_transfer transfer = {
        .volume = volume,
        .kind = vol_io_kind(volume, io),
        .no_hole = (io->flags & CG_IO_NO_HOLE) != 0,
        .changes = io->op == CG_OP_CHANGES,
    };
    // A stripe goes through a whole row of chunks.
    uint64_t row = volume->layout.stripe_count != 0 ? volume->layout.stripe_count : 1;
    uint64_t row_bytes = row * volume->layout.chunk_size;
    uint64_t first = io->offset / row_bytes * row / volume->chunks_per_segment;
    uint64_t last_chunk = (io->offset + io->length - 1) / row_bytes * row + row - 1;
    uint64_t last = last_chunk / volume->chunks_per_segment;
    for (uint64_t index = first;
         index <= last && index < first + PREDICTED_MAX && index < VOL_SEGMENTS_MAX; index++) {
        if (segment_needs_mds(&transfer, index)) {
            return true;
        }
    }
    return false;
}

static void wake_waiters(struct vol_segment *segment, struct vol_hole_answer *answer) {
    struct cg_list ready;
    cg_list_init(&ready);
    cg_list_splice_back(&ready, &segment->waiters);
    while (!cg_list_empty(&ready)) {
        struct vol_transfer *transfer = CG_CONTAINER_OF(ready.next, struct vol_transfer, node);
        if (answer != NULL) {
            answer->woken = transfer;
        }
        vol_transfer_advance(transfer);
    }
}

void vol_segment_wake(struct vol_segment *segment) {
    wake_waiters(segment, NULL);
}

static void end_call(struct vol_segment *segment) {
    if (segment->call != NULL) {
        segment->volume->map.fetches -= segment->call->op != CG_MDS_DEALLOCATE;
        cg_mds_call_cancel(segment->call);
        cg_mds_call_free(segment->call);
        free(segment->call);
        segment->call = NULL;
    }
    free(segment->copyset_ids);
    segment->copyset_ids = NULL;
}

// Those who wait for an allocation fail; the others only wanted to look and try again.
static void fail_allocation(struct vol_segment *segment, int error) {
    struct cg_list ready;
    cg_list_init(&ready);
    cg_list_splice_back(&ready, &segment->waiters);
    while (!cg_list_empty(&ready)) {
        struct vol_transfer *transfer = CG_CONTAINER_OF(ready.next, struct vol_transfer, node);
        if (error != -ENOSPC || allocates(transfer, segment->index)) {
            vol_transfer_fail(transfer, error);
        } else {
            vol_transfer_advance(transfer);
        }
    }
}

// Nobody could be asked. While somebody waits, ask again.
static void again(struct vol_segment *segment, bool allocate) {
    end_call(segment);
    if (!cg_list_empty(&segment->waiters)) {
        fetch(segment, allocate);
    }
}

static void ready(struct vol_segment *segment) {
    struct cg_volume *volume = segment->volume;
    if (segment->index >= volume->map.holes_first && segment->index < volume->map.holes_end) {
        volume->map.holes_end = segment->index;
    }
    end_call(segment);
    segment->state = VOL_SEGMENT_READY;
    vol_preload_begin_now(volume);
    vol_segment_wake(segment);
}

static void on_peers(struct cg_mds_call *call, int result) {
    struct vol_segment *segment = CG_CONTAINER_OF(call, struct vol_segment_call, mds)->segment;
    if (result == 0 && call->status == 0) {
        result =
            vol_copyset_take_peers(segment->volume, call->pool, call->servers, call->server_count);
        if (result != 0) {
            end_call(segment);
            fail_allocation(segment, result);
            return;
        }
    }
    // Peers that are still unknown are asked for when a request needs them.
    ready(segment);
}

static bool peers_known(const struct vol_segment *segment) {
    for (uint32_t i = 0; i < segment->volume->chunks_per_segment; i++) {
        if (segment->chunks[i].copyset->peer_count == 0) {
            return false;
        }
    }
    return true;
}

// As libcurve: one id per chunk, in the chunks' order.
static void fetch_peers(struct vol_segment *segment, uint32_t pool) {
    uint32_t count = segment->volume->chunks_per_segment;
    segment->copyset_ids = malloc(count * sizeof(*segment->copyset_ids));
    if (segment->copyset_ids == NULL) {
        end_call(segment);
        fail_allocation(segment, -ENOMEM);
        return;
    }
    for (uint32_t i = 0; i < count; i++) {
        segment->copyset_ids[i] = segment->chunks[i].copyset->id;
    }
    struct cg_mds_call *call = segment->call;
    cg_mds_call_free(call);
    call->op = CG_MDS_PEERS;
    call->pool = pool;
    call->copysets = segment->copyset_ids;
    call->copyset_count = count;
    call->deadline_ns = cg_reactor_now(segment->volume->reactor) + CG_MDS_PATIENCE_NS;
    call->done = on_peers;
    cg_mds_call_start(call);
}

static int take_chunks(struct vol_segment *segment, const struct cg_mds_call *call) {
    struct cg_volume *volume = segment->volume;
    int error = vol_parents_take(segment, call);
    if (error != 0) {
        return error;
    }
    if (call->chunk_count != volume->chunks_per_segment ||
        call->segment_chunk_size != volume->layout.chunk_size ||
        call->segment_offset != segment->index * volume->segment_size) {
        cg_log(CG_LOG_ERROR,
               "%s: the metadata server returned an unexpected layout for segment %" PRIu64
               ": %u chunks of %u bytes at offset %" PRIu64,
               volume->path, segment->index, call->chunk_count, call->segment_chunk_size,
               call->segment_offset);
        return -EIO;
    }
    for (uint32_t i = 0; i < call->chunk_count; i++) {
        segment->chunks[i].id = call->chunks[i].chunk_id;
        segment->chunks[i].copyset =
            vol_copyset_get(volume, call->segment_pool, call->chunks[i].copyset_id);
        if (segment->chunks[i].copyset == NULL) {
            return -ENOMEM;
        }
    }
    return 0;
}

static void on_hole(struct vol_segment *segment, const struct cg_mds_call *call) {
    struct cg_volume *volume = segment->volume;
    uint64_t end = call->unallocated_until / volume->segment_size;
    bool promised = call->unallocated_for_ms > 0;
    segment->hole_asked_ns = call->sent_ns;
    // A tenth less: the metadata server has another clock.
    uint64_t promise_ns = call->unallocated_for_ms * CG_NS_PER_MS / 10 * 9;
    if (volume->clone == NULL && end > segment->index && (volume->exclusive || promised)) {
        volume->map.holes_first = segment->index;
        volume->map.holes_end = end;
        volume->map.holes_until_boot_ns = call->sent_boot_ns + promise_ns;
    }
    struct vol_hole_answer answer = {segment->index, end, call->sent_ns, NULL};
    segment->hole_until_boot_ns = promised ? call->sent_boot_ns + promise_ns : 0;
    end_call(segment);
    // Beyond that only the exclusive writer may remember it: for others it changes without their
    // knowing, as it does for everybody where a clone of CurveBS's is being filled.
    segment->state = VOL_SEGMENT_HOLE;
    vol_preload_begin_now(volume);
    volume->map.answer = &answer;
    wake_waiters(segment, &answer);
    volume->map.answer = NULL;
    bool lasting = (volume->exclusive || promised) && !vol_clone_has(volume, segment->index);
    if (!lasting && segment->state == VOL_SEGMENT_HOLE) {
        segment->state = VOL_SEGMENT_UNKNOWN;
    }
}

static void on_segment(struct cg_mds_call *call, int result) {
    struct vol_segment *segment = CG_CONTAINER_OF(call, struct vol_segment_call, mds)->segment;
    struct cg_volume *volume = segment->volume;
    if (result == -EACCES) {
        cg_log(CG_LOG_ERROR, "%s: access denied to segment %" PRIu64 ": %s", volume->path,
               segment->index, call->last_text);
        end_call(segment);
        fail_allocation(segment, result);
        return;
    }
    if (result != 0) {
        again(segment, call->allocate);
        return;
    }
    if (call->status == curve_mds_StatusCode_kSegmentNotAllocated) {
        if (CG_CONTAINER_OF(call, struct vol_segment_call, mds)->had_source &&
            !vol_clone_has(volume, segment->index) && !volume->ancestry.needed) {
            again(segment, call->allocate); // the clone has been filled since it was asked
            return;
        }
        if (vol_parents_take(segment, call) != 0) {
            end_call(segment);
            fail_allocation(segment, -ENOMEM);
            return;
        }
        on_hole(segment, call);
        return;
    }
    int error = cg_mds_status_errno(call->status);
    if (error == 0) {
        error = take_chunks(segment, call);
    } else if (error == -ESTALE) {
        vol_fence(volume, -ESTALE, "another client has taken it over");
    } else {
        cg_log(CG_LOG_ERROR,
               "%s: the metadata server refused the request for segment %" PRIu64 " (status %d)",
               volume->path, segment->index, call->status);
    }
    if (error != 0) {
        end_call(segment);
        fail_allocation(segment, error);
    } else if (peers_known(segment)) {
        ready(segment);
    } else {
        fetch_peers(segment, call->segment_pool);
    }
}

static void fetch(struct vol_segment *segment, bool allocate) {
    struct cg_volume *volume = segment->volume;
    struct vol_segment_call *holder = calloc(1, sizeof(*holder));
    if (holder == NULL) {
        fail_allocation(segment, -ENOMEM);
        return;
    }
    holder->segment = segment;
    holder->had_source = vol_clone_has(volume, segment->index) || volume->ancestry.needed;
    struct cg_mds_call *call = &holder->mds;
    segment->call = call;
    volume->map.fetches++;
    call->mds = &volume->client->mds;
    call->op = CG_MDS_SEGMENT;
    call->path = volume->path;
    call->opened_id = volume->opened_id;
    call->session_id = volume->lease.session;
    call->offset = segment->index * volume->segment_size;
    call->allocate = allocate;
    call->epoch = volume->send_epoch ? volume->epoch : 0;
    call->deadline_ns = cg_reactor_now(volume->reactor) + CG_MDS_PATIENCE_NS;
    call->done = on_segment;
    cg_mds_call_start(call);
}

void vol_segments_wake(struct cg_volume *volume) {
    vol_holes_wake(volume);
    for (uint32_t i = 0; i < volume->map.slots; i++) {
        if (volume->map.segments[i] != NULL) {
            vol_segment_wake(volume->map.segments[i]);
        }
    }
}

void vol_segments_forget(struct cg_volume *volume) {
    for (uint32_t i = 0; i < volume->map.slots; i++) {
        struct vol_segment *segment = volume->map.segments[i];
        if (segment != NULL && segment->state == VOL_SEGMENT_READY) {
            vol_local_forget(segment);
        }
        if (segment != NULL && segment->state != VOL_SEGMENT_RETURNING) {
            segment->state = VOL_SEGMENT_UNKNOWN;
        }
    }
    volume->map.holes_end = 0;
    vol_preload_restart(volume);
}

void vol_segments_stop(struct cg_volume *volume) {
    vol_holes_stop(volume);
    for (uint32_t i = 0; i < volume->map.slots; i++) {
        struct vol_segment *segment = volume->map.segments[i];
        if (segment != NULL) {
            end_call(segment);
        }
    }
}

void vol_segments_free(struct cg_volume *volume) {
    for (uint32_t i = 0; i < volume->map.slots; i++) {
        if (volume->map.segments[i] != NULL) {
            vol_parents_free(volume->map.segments[i]);
            free(volume->map.segments[i]);
        }
    }
    free(volume->map.holes);
    volume->map.holes = NULL;
    free(volume->map.segments);
    volume->map.segments = NULL;
    volume->map.slots = 0;
}

void vol_local_forget(const struct vol_segment *segment) {
    const struct cg_volume *volume = segment->volume;
    if (volume->local == NULL) {
        return;
    }
    for (uint32_t i = 0; i < volume->chunks_per_segment; i++) {
        cg_local_forget(volume->local, segment->index * volume->chunks_per_segment + i);
    }
}
