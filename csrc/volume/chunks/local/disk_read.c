// SPDX-License-Identifier: BSD-3-Clause
//
// Local reads that wait for the disk while the loop goes on; a thread in a blocking call waits for
// a short read itself (local_disk.h). Data come to a buffer of ours: the kernel may still write to
// it when the read has long gone by request, because the disk hung.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <liburing.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/buffer.h"
#include "base/disk_cache.h"
#include "base/log.h"
#include "volume/chunks/local/local.h"
#include "volume/loop/client.h"

#define SLOTS        64U
#define PIECES_MAX   64U               // of one read
#define ENTRIES      512U              // pieces in flight
#define BUFFER_BYTES (16U << 20)       // of all reads; more go by request
#define WAIT_NS      (1 * CG_NS_PER_S) // then the chunkserver is asked

struct slot {
    struct cg_list node; // free
    struct vol_disk *disk;
    struct cg_volume *volume; // NULL: free, or the disk has not answered in time
    vol_disk_done *done;
    void *user;
    struct cg_local_pending pending;
    struct cg_timer timer;
    struct cg_buffer *buffer; // while the kernel has it
    int own_fd;               // closed when the kernel is done; -1: none
    unsigned pieces;          // in flight
    uint32_t got;             // bytes
};

struct vol_disk {
    struct cg_client *client;
    struct cg_buffer_pool *buffers;
    struct io_uring ring;
    struct cg_watch watch;
    struct cg_deferred submit;
    struct cg_list free;
    unsigned pieces; // in flight
    struct slot slots[SLOTS];
};

static void deliver(struct slot *slot, bool is_read) {
    struct cg_volume *volume = slot->volume;
    slot->volume = NULL;
    cg_timer_disarm(&slot->timer);
    int result = cg_local_end(volume->local, &slot->pending, is_read ? slot->buffer->data : NULL);
    slot->done(slot->user, result == 0 ? slot->buffer : NULL);
}

static void on_time(struct cg_timer *timer) {
    deliver(CG_CONTAINER_OF(timer, struct slot, timer), false);
}

static void close_own(struct slot *slot) {
    if (slot->own_fd >= 0) {
        close(slot->own_fd);
    }
}

static void end_piece(struct slot *slot, int result) {
    slot->disk->pieces--;
    slot->got += result > 0 ? (uint32_t)result : 0;
    if (--slot->pieces > 0) {
        return;
    }
    if (slot->volume != NULL) {
        deliver(slot, slot->got == slot->pending.length);
    }
    close_own(slot);
    cg_buffer_unref(slot->buffer);
    slot->buffer = NULL;
    cg_list_push_front(&slot->disk->free, &slot->node);
}

static void on_ready(struct cg_watch *watch, uint32_t events) {
    (void)events;
    struct vol_disk *disk = CG_CONTAINER_OF(watch, struct vol_disk, watch);
    struct io_uring_cqe *end;
    while (io_uring_peek_cqe(&disk->ring, &end) == 0) {
        struct slot *slot = io_uring_cqe_get_data(end);
        int result = end->res;
        io_uring_cqe_seen(&disk->ring, end);
        end_piece(slot, result);
    }
}

static void submit(struct cg_deferred *work) {
    struct vol_disk *disk = CG_CONTAINER_OF(work, struct vol_disk, submit);
    // What is not taken now stays queued, and goes by request when its time is up.
    (void)io_uring_submit(&disk->ring);
}

static struct vol_disk *create(struct cg_client *client) {
    struct vol_disk *disk = calloc(1, sizeof(*disk));
    if (disk == NULL || cg_buffer_pool_create(BUFFER_BYTES, &disk->buffers) != 0) {
        free(disk);
        return NULL;
    }
    if (io_uring_queue_init(ENTRIES, &disk->ring, 0) != 0) {
        cg_buffer_pool_destroy(disk->buffers);
        free(disk);
        return NULL;
    }
    disk->client = client;
    disk->submit.run = submit;
    cg_list_init(&disk->submit.node);
    cg_list_init(&disk->free);
    for (unsigned i = 0; i < SLOTS; i++) {
        disk->slots[i].disk = disk;
        disk->slots[i].timer.fire = on_time;
        cg_list_push_back(&disk->free, &disk->slots[i].node);
    }
    disk->watch = (struct cg_watch){.fd = disk->ring.ring_fd, .events = EPOLLIN, .ready = on_ready};
    if (cg_reactor_watch(client->reactor, &disk->watch) != 0) {
        io_uring_queue_exit(&disk->ring);
        cg_buffer_pool_destroy(disk->buffers);
        free(disk);
        return NULL;
    }
    return disk;
}

void vol_disk_destroy(struct cg_client *client) {
    struct vol_disk *disk = client->disk;
    if (disk == NULL) {
        return;
    }
    client->disk = NULL;
    cg_reactor_undefer(&disk->submit);
    cg_reactor_unwatch(&disk->watch);
    io_uring_queue_exit(&disk->ring);
    for (unsigned i = 0; i < SLOTS; i++) {
        assert(disk->slots[i].volume == NULL);
        if (disk->slots[i].buffer != NULL) {
            close_own(&disk->slots[i]);
        }
    }
    if (cg_buffer_pool_in_use(disk->buffers) == 0) { // else the kernel may yet write to one
        cg_buffer_pool_destroy(disk->buffers);
    }
    free(disk);
}

static struct slot *get_slot(struct cg_client *client) {
    if (client->disk == NULL && !client->disk_refused) {
        client->disk = create(client);
        client->disk_refused = client->disk == NULL;
    }
    if (client->disk == NULL || cg_list_empty(&client->disk->free)) {
        return NULL;
    }
    return CG_CONTAINER_OF(client->disk->free.next, struct slot, node);
}

// Filling the page cache costs more CPU time than the rest of a long read. The kernel writes dirty
// pages back before a direct read, so the data is the same. -1: use the page cache.
static int open_direct(const struct cg_local_pending *pending) {
    if (pending->length < CG_LOCAL_LONG ||
        !cg_read_goes_direct(cg_disk_of_others(), pending->fd,
                             pending->position + pending->length)) {
        return -1;
    }
    char path[32];
    snprintf(path, sizeof(path), "/proc/self/fd/%d", pending->fd);
    return open(path, O_RDONLY | O_DIRECT | O_CLOEXEC);
}

// Returns a slot with a buffer and a running timer, or NULL.
static struct slot *take_slot(struct cg_volume *volume, uint32_t length, unsigned pieces,
                              uint64_t until_ns) {
    struct slot *slot = get_slot(volume->client);
    if (slot == NULL || pieces == 0 || slot->disk->pieces + pieces > ENTRIES) {
        return NULL;
    }
    slot->buffer = cg_buffer_alloc(slot->disk->buffers, length);
    if (slot->buffer == NULL || cg_timer_arm(volume->reactor, &slot->timer, until_ns) != 0) {
        cg_buffer_unref(slot->buffer);
        slot->buffer = NULL;
        return NULL;
    }
    cg_list_remove(&slot->node);
    slot->volume = volume;
    slot->pieces = pieces;
    slot->disk->pieces += pieces;
    slot->got = 0;
    return slot;
}

bool vol_disk_start(struct cg_volume *volume, struct cg_local_pending *pending, uint64_t until_ns,
                    vol_disk_done *done, void *user) {
    struct cg_local_piece pieces[PIECES_MAX];
    unsigned count = cg_local_pieces(volume->local, pending, pieces, PIECES_MAX);
    struct slot *slot = take_slot(volume, pending->length, count, until_ns);
    int direct_fd = slot != NULL ? open_direct(pending) : -1;
    bool owns_fd = pending->chunk == NULL;
    if (owns_fd && (slot == NULL || direct_fd >= 0)) {
        close(pending->fd);
    }
    if (slot == NULL) {
        cg_local_end(volume->local, pending, NULL);
        return false;
    }
    int fd = direct_fd >= 0 ? direct_fd : pending->fd;
    slot->own_fd = owns_fd || direct_fd >= 0 ? fd : -1;
    slot->pending = *pending;
    slot->done = done;
    slot->user = user;
    uint8_t *at = slot->buffer->data;
    for (unsigned i = 0; i < count; at += pieces[i++].length) {
        struct io_uring_sqe *entry = io_uring_get_sqe(&slot->disk->ring);
        assert(entry != NULL); // see ENTRIES
        io_uring_prep_read(entry, fd, at, pieces[i].length, pieces[i].position);
        io_uring_sqe_set_data(entry, slot);
    }
    cg_reactor_defer(volume->reactor, &slot->disk->submit);
    return true;
}

// ---- Reads under the local leader's lease

static void end_io(void *user, struct cg_buffer *data) {
    struct vol_io *io = user;
    struct cg_volume *volume = io->transfer.volume;
    // What has changed meanwhile is for whoever makes requests to judge.
    if (data == NULL || volume->fenced != 0 || io->transfer.view != volume->shared.view ||
        !vol_may_go_on(volume)) {
        vol_io_granted(io);
        return;
    }
    memcpy(io->transfer.iov->iov_base, data->data, io->transfer.length);
    vol_local_count(volume);
    vol_io_end(io, 0);
}

bool vol_disk_read(struct vol_io *io) {
    struct vol_transfer *transfer = &io->transfer;
    struct cg_volume *volume = transfer->volume;
    struct cg_piece piece;
    struct cg_local_pending pending;
    if (volume->client->mode != CG_CLIENT_FOREIGN_LOOP || transfer->iovcnt != 1 ||
        !vol_local_piece(volume, transfer->length, transfer->offset, &piece) ||
        cg_local_begin(volume->local, piece.chunk_index, piece.chunk_offset, piece.length,
                       &pending) != 0) {
        return false;
    }
    if (piece.length < CG_LOCAL_LONG && cg_local_contended(&pending)) {
        cg_local_end(volume->local, &pending, NULL);
        return false;
    }
    uint64_t at = cg_reactor_now(volume->reactor) + WAIT_NS;
    return vol_disk_start(volume, &pending, at < transfer->deadline_ns ? at : transfer->deadline_ns,
                          end_io, io);
}
