// SPDX-License-Identifier: BSD-3-Clause
//
// A byte stream on a queue pair. Each end copies through its own registered slots.
//
// A message is sent only if the peer is certain to have a receive posted for it:
// - A data message spends one of CG_RDMA_DATA_SLOTS credits. The reader owes the credit once it
//   has posted the slot again, and every message carries all that its sender owes.
// - A message that has only credits carries at least half of all, so at most two are under way.
// - A ping is sent only after the pong for the last one.
// The slot of a message without data is posted again before the message is acted on.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>

#include "base/clock.h"
#include "base/log.h"
#include "rpc/rdma_verbs.h"

#define SETUP_NS (5 * CG_NS_PER_S)
// The device reports a cut only for a send, so a silent tick is followed by a ping. Ticks are
// counted instead of time, so that a process that was stopped does not blame its peer.
#define TICK_NS          (5 * CG_NS_PER_S)
#define SILENT_TICKS_MAX 12U

// The immediate data of a message.
#define CREDITS_MASK 0xffU
#define PING         (1U << 8)
#define PONG         (1U << 9)

#define CONTROL_SLOT UINT16_MAX // identifies the completion of a message without data

enum stream_stage {
    STREAM_CONNECTING = 0,
    // Each end's first message is a full slot, which is discarded. A path that drops only large
    // packets would otherwise fail under the first large request.
    STREAM_PROBING,
    STREAM_READY,
};

struct cg_rdma_stream {
    struct cg_queue_pair pair;
    struct cg_list node;     // of rdma->streams
    struct cg_stream *owner; // NULL before it is watched, and after it is closed
    bool closed;             // it lives until its sends have completed
    bool accepts;
    bool counted; // in cg_rdma_counts.connections
    enum stream_stage stage;
    enum cg_rdma_reason failure; // the pair is closed, but what was received can still be read
    struct cg_deferred notify;
    struct cg_timer timer;

    uint32_t credits;
    uint32_t next_slot; // counts the data messages
    uint32_t sending;   // data messages without a completion
    uint32_t controls;  // likewise, other messages

    struct {
        uint32_t slot, length;
    } filled[CG_RDMA_DATA_SLOTS]; // a ring, in the order of arrival
    uint32_t filled_first, filled_count;
    uint32_t offset; // in the first one
    uint32_t owed;

    uint32_t flags_due; // PING and PONG
    bool pinged;        // and not answered yet
    unsigned silent_ticks;
};

static struct cg_rdma_stream *stream_of(struct cg_queue_pair *pair) {
    return CG_CONTAINER_OF(pair, struct cg_rdma_stream, pair);
}

static uint8_t *stream_slot(const struct cg_rdma_stream *stream, uint32_t slot) {
    return stream->pair.memory + slot * CG_RDMA_SLOT_BYTES;
}

static uint32_t stream_send_slot(const struct cg_rdma_stream *stream) {
    return CG_RDMA_DEPTH + stream->next_slot % CG_RDMA_DATA_SLOTS;
}

static bool stream_is_writable(const struct cg_rdma_stream *stream) {
    return stream->stage == STREAM_READY && stream->failure == 0 && stream->credits > 0 &&
           stream->sending < CG_RDMA_DATA_SLOTS;
}

// ---- Messages

// Sends the first `length` bytes of the next slot.
static enum cg_rdma_reason stream_send_data(struct cg_rdma_stream *stream, uint32_t length) {
    assert(length > 0 && stream->credits > 0 && stream->sending < CG_RDMA_DATA_SLOTS);
    enum cg_rdma_reason reason =
        cg_queue_pair_send(&stream->pair, stream_send_slot(stream), length, stream->owed);
    stream->owed = 0;
    stream->credits--;
    stream->sending++;
    stream->next_slot++;
    return reason;
}

// If the send queue is full, the next completion calls this again.
static enum cg_rdma_reason stream_send_control(struct cg_rdma_stream *stream) {
    if ((stream->flags_due == 0 && stream->owed < CG_RDMA_DATA_SLOTS / 2) ||
        stream->controls == CG_RDMA_CONTROL_SLOTS) {
        return 0;
    }
    uint32_t immediate = stream->flags_due | stream->owed;
    stream->flags_due = 0;
    stream->owed = 0;
    stream->controls++;
    return cg_queue_pair_send(&stream->pair, CONTROL_SLOT, 0, immediate);
}

static enum cg_rdma_reason stream_violated(void) {
    cg_log(CG_LOG_WARNING, "RDMA: a peer violated the protocol");
    return CG_RDMA_FAILED;
}

// The end that connects sends first, as iWARP requires.
static enum cg_rdma_reason stream_take_probe(struct cg_rdma_stream *stream,
                                             const struct cg_rdma_completion *message) {
    if (message->length != CG_RDMA_SLOT_BYTES) {
        return stream_violated();
    }
    enum cg_rdma_reason reason = cg_queue_pair_receive(&stream->pair, message->slot);
    stream->owed++;
    if (reason == 0 && stream->accepts) {
        reason = stream_send_data(stream, CG_RDMA_SLOT_BYTES);
    }
    stream->stage = STREAM_READY;
    return reason;
}

static enum cg_rdma_reason stream_take_message(struct cg_rdma_stream *stream,
                                               const struct cg_rdma_completion *message) {
    stream->silent_ticks = 0;
    stream->credits += message->immediate & CREDITS_MASK;
    if (stream->credits > CG_RDMA_DATA_SLOTS || message->length > CG_RDMA_SLOT_BYTES ||
        (message->length > 0 && stream->filled_count + stream->owed == CG_RDMA_DATA_SLOTS)) {
        return stream_violated();
    }
    if (stream->stage != STREAM_READY) {
        return stream_take_probe(stream, message);
    }
    if (message->length == 0) {
        stream->flags_due |= (message->immediate & PING) != 0 ? PONG : 0;
        stream->pinged = stream->pinged && (message->immediate & PONG) == 0;
        return cg_queue_pair_receive(&stream->pair, message->slot);
    }
    uint32_t last = (stream->filled_first + stream->filled_count++) % CG_RDMA_DATA_SLOTS;
    stream->filled[last].slot = message->slot;
    stream->filled[last].length = message->length;
    return 0;
}

// Stops at the first failure, so that the stream never has a gap.
static enum cg_rdma_reason stream_take_completions(struct cg_rdma_stream *stream) {
    struct cg_rdma_completion completions[CG_RDMA_COMPLETIONS_MAX];
    unsigned count = cg_queue_pair_poll(&stream->pair, completions);
    enum cg_rdma_reason reason = 0;
    for (unsigned i = 0; i < count && reason == 0; i++) {
        if (completions[i].failed) {
            reason = CG_RDMA_LOST;
        } else if (completions[i].received) {
            reason = stream_take_message(stream, &completions[i]);
        } else if (completions[i].slot == CONTROL_SLOT) {
            stream->controls--;
        } else {
            stream->sending--;
        }
    }
    return reason;
}

// ---- Life

static void stream_disconnect(struct cg_rdma_stream *stream, enum cg_rdma_reason reason) {
    assert(reason != 0);
    if (stream->failure == 0) {
        stream->failure =
            reason == CG_RDMA_LOST && stream->stage == STREAM_PROBING ? CG_RDMA_MTU : reason;
        cg_timer_disarm(&stream->timer);
        cg_queue_pair_close(&stream->pair);
    }
}

static void stream_free(struct cg_rdma_stream *stream) {
    stream_disconnect(stream, CG_RDMA_LOST);
    cg_reactor_undefer(&stream->notify);
    cg_list_remove(&stream->node);
    stream->pair.rdma->stream_count--;
    munmap(stream->pair.memory, CG_RDMA_PINNED_BYTES);
    free(stream);
}

// Ends each change of state. `reason` is that of a failure, or 0. May free a closed stream.
static void stream_settle(struct cg_rdma_stream *stream, enum cg_rdma_reason reason) {
    if (reason != 0) {
        stream_disconnect(stream, reason);
    }
    bool in_use = stream->stage == STREAM_READY && stream->failure == 0 && !stream->closed;
    if (in_use != stream->counted) {
        stream->counted = in_use;
        stream->pair.rdma->counts->connections += in_use ? 1 : -1;
    }
    if (!stream->closed) {
        cg_reactor_defer(stream->pair.rdma->reactor, &stream->notify);
    } else if (stream->failure != 0 || stream->sending == 0 || stream->stage != STREAM_READY) {
        stream_free(stream);
    }
}

static void stream_notify(struct cg_deferred *deferred) {
    struct cg_rdma_stream *stream = CG_CONTAINER_OF(deferred, struct cg_rdma_stream, notify);
    if (stream->owner == NULL) {
        return;
    }
    struct cg_watch *watch = &stream->owner->watch;
    uint32_t events = (stream->filled_count > 0 ? EPOLLIN : 0U) |
                      (stream_is_writable(stream) ? EPOLLOUT : 0U) |
                      (stream->failure != 0 ? EPOLLIN | EPOLLRDHUP | EPOLLHUP : 0U);
    events &= watch->events | EPOLLHUP;
    if (events != 0) {
        watch->ready(watch, events);
    }
}

static void stream_established(struct cg_queue_pair *pair) {
    struct cg_rdma_stream *stream = stream_of(pair);
    if (!stream->accepts && stream->stage == STREAM_CONNECTING) {
        stream->stage = STREAM_PROBING;
        stream_settle(stream, stream_send_data(stream, CG_RDMA_SLOT_BYTES));
    }
}

static void stream_completed(struct cg_queue_pair *pair) {
    struct cg_rdma_stream *stream = stream_of(pair);
    enum cg_rdma_reason reason = stream_take_completions(stream);
    stream_settle(stream, reason != 0 ? reason : stream_send_control(stream));
}

// The notice of a disconnection can overtake that of the last messages.
static void stream_failed(struct cg_queue_pair *pair, enum cg_rdma_reason reason) {
    struct cg_rdma_stream *stream = stream_of(pair);
    (void)stream_take_completions(stream);
    stream_settle(stream, reason);
}

static void stream_tick(struct cg_timer *timer) {
    struct cg_rdma_stream *stream = CG_CONTAINER_OF(timer, struct cg_rdma_stream, timer);
    if (stream->stage != STREAM_READY || ++stream->silent_ticks > SILENT_TICKS_MAX) {
        stream_settle(stream,
                      stream->stage == STREAM_CONNECTING ? CG_RDMA_UNREACHABLE : CG_RDMA_LOST);
        return;
    }
    struct cg_reactor *reactor = stream->pair.rdma->reactor;
    // Cannot fail: the timer has just left its place in the heap.
    (void)cg_timer_arm(reactor, timer, cg_reactor_now(reactor) + TICK_NS);
    if (stream->silent_ticks > 1 && !stream->pinged) {
        stream->pinged = true;
        stream->flags_due |= PING;
        stream_settle(stream, stream_send_control(stream));
    }
}

// ---- The operations

// Gives the first slot back.
static void stream_release_slot(struct cg_rdma_stream *stream) {
    uint32_t slot = stream->filled[stream->filled_first].slot;
    stream->filled_first = (stream->filled_first + 1) % CG_RDMA_DATA_SLOTS;
    stream->filled_count--;
    stream->offset = 0;
    if (stream->failure != 0) {
        return;
    }
    enum cg_rdma_reason reason = cg_queue_pair_receive(&stream->pair, slot);
    stream->owed++;
    if (reason != 0 || (reason = stream_send_control(stream)) != 0) {
        stream_settle(stream, reason);
    }
}

static ssize_t stream_read(struct cg_stream *owner, struct iovec *iov, int count) {
    struct cg_rdma_stream *stream = owner->rdma;
    size_t total = 0;
    for (int i = 0; i < count && stream->filled_count > 0; i++) {
        for (size_t done = 0; done < iov[i].iov_len && stream->filled_count > 0;) {
            uint32_t slot = stream->filled[stream->filled_first].slot;
            size_t left = stream->filled[stream->filled_first].length - stream->offset;
            size_t length = left < iov[i].iov_len - done ? left : iov[i].iov_len - done;
            memcpy((uint8_t *)iov[i].iov_base + done, stream_slot(stream, slot) + stream->offset,
                   length);
            done += length;
            total += length;
            stream->offset += (uint32_t)length;
            if (length == left) {
                stream_release_slot(stream);
            }
        }
    }
    stream->pair.rdma->counts->received_bytes += total;
    return total == 0 && stream->failure != 0 ? -ECONNRESET : (ssize_t)total;
}

static ssize_t stream_peek(struct cg_stream *owner, uint8_t *byte) {
    const struct cg_rdma_stream *stream = owner->rdma;
    if (stream->filled_count == 0) {
        return stream->failure != 0 ? -ECONNRESET : 0;
    }
    *byte = stream_slot(stream, stream->filled[stream->filled_first].slot)[stream->offset];
    return 1;
}

static ssize_t stream_write(struct cg_stream *owner, struct iovec *iov, int count) {
    struct cg_rdma_stream *stream = owner->rdma;
    size_t total = 0;
    size_t done = 0; // of iov[i]
    for (int i = 0; i < count && stream_is_writable(stream);) {
        uint8_t *slot = stream_slot(stream, stream_send_slot(stream));
        size_t used = 0;
        while (i < count && used < CG_RDMA_SLOT_BYTES) {
            size_t left = iov[i].iov_len - done;
            size_t length = left < CG_RDMA_SLOT_BYTES - used ? left : CG_RDMA_SLOT_BYTES - used;
            memcpy(slot + used, (const uint8_t *)iov[i].iov_base + done, length);
            used += length;
            done = length == left ? 0 : done + length;
            i += length == left;
        }
        enum cg_rdma_reason reason = used > 0 ? stream_send_data(stream, (uint32_t)used) : 0;
        if (reason != 0) {
            stream_failed(&stream->pair, reason);
        } else {
            total += used;
        }
    }
    stream->pair.rdma->counts->sent_bytes += total;
    // What was taken must be reported even after a failure, because the peer may have got it.
    return total == 0 && stream->failure != 0 ? -ECONNRESET : (ssize_t)total;
}

// Also tells the stream where its owner's struct is now.
static int stream_watch(struct cg_stream *owner, struct cg_reactor *reactor, uint32_t events) {
    assert(reactor == owner->rdma->pair.rdma->reactor);
    owner->watch.reactor = reactor;
    owner->watch.events = events;
    owner->rdma->owner = owner;
    stream_settle(owner->rdma, 0);
    return 0;
}

static void stream_close(struct cg_stream *owner) {
    struct cg_rdma_stream *stream = owner->rdma;
    cg_stream_from_socket(owner, -1);
    stream->owner = NULL;
    stream->closed = true;
    stream_settle(stream, 0);
}

// ---- Opening

static enum cg_rdma_reason stream_create(struct cg_rdma *rdma,
                                         const uint8_t token[CG_RDMA_TOKEN_SIZE],
                                         struct cg_stream *out) {
    static const struct cg_queue_pair_events events = {stream_established, stream_completed,
                                                       stream_failed};
    static const struct cg_stream_ops ops = {
        .read = stream_read,
        .peek = stream_peek,
        .write = stream_write,
        .watch = stream_watch,
        .close = stream_close,
    };
    cg_stream_from_socket(out, -1);
    if (rdma->stream_count >= CG_RDMA_CONNECTIONS_MAX) {
        return CG_RDMA_LIMIT;
    }
    struct cg_rdma_stream *stream = calloc(1, sizeof(*stream));
    void *memory = stream == NULL ? MAP_FAILED
                                  : mmap(NULL, CG_RDMA_PINNED_BYTES, PROT_READ | PROT_WRITE,
                                         MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) {
        free(stream);
        return CG_RDMA_MEMLOCK;
    }
    // A fork must not make these pages copy-on-write, or the device would keep the old ones.
    (void)madvise(memory, CG_RDMA_PINNED_BYTES, MADV_DONTFORK);
    stream->pair = (struct cg_queue_pair){.rdma = rdma, .events = &events, .memory = memory};
    memcpy(stream->pair.token, token, CG_RDMA_TOKEN_SIZE);
    stream->credits = CG_RDMA_DATA_SLOTS;
    stream->notify.run = stream_notify;
    stream->timer.fire = stream_tick;
    cg_list_init(&stream->notify.node);
    cg_list_push_back(&rdma->streams, &stream->node);
    rdma->stream_count++;
    out->ops = &ops;
    out->rdma = stream;
    uint64_t deadline_ns = cg_reactor_now(rdma->reactor) + SETUP_NS;
    return cg_timer_arm(rdma->reactor, &stream->timer, deadline_ns) == 0 ? 0 : CG_RDMA_MEMLOCK;
}

enum cg_rdma_reason cg_rdma_connect(struct cg_rdma *rdma, const struct cg_endpoint *server,
                                    const uint8_t token[CG_RDMA_TOKEN_SIZE],
                                    struct cg_stream *out) {
    enum cg_rdma_reason reason = stream_create(rdma, token, out);
    if (reason != 0 || (reason = cg_queue_pair_connect(&out->rdma->pair, server)) != 0) {
        out->ops->close(out);
    }
    return reason;
}

enum cg_rdma_reason cg_rdma_accept(struct cg_rdma *rdma, struct cg_endpoint *local,
                                   const uint8_t token[CG_RDMA_TOKEN_SIZE], struct cg_stream *out) {
    enum cg_rdma_reason reason = stream_create(rdma, token, out);
    if (reason != 0 || (reason = cg_queue_pair_listen(&out->rdma->pair, local)) != 0) {
        out->ops->close(out);
        return reason;
    }
    out->rdma->accepts = true;
    return 0;
}

enum cg_rdma_reason cg_rdma_failure(const struct cg_stream *stream) {
    return stream->rdma->failure;
}

void cg_rdma_streams_stop(struct cg_rdma *rdma) {
    while (!cg_list_empty(&rdma->streams)) {
        struct cg_rdma_stream *stream =
            CG_CONTAINER_OF(rdma->streams.next, struct cg_rdma_stream, node);
        assert(stream->closed);
        stream_free(stream);
    }
}
