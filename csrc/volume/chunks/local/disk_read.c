// SPDX-License-Identifier: BSD-3-Clause
//
// Local reads that wait for the disk while the loop goes on, for CG_CLIENT_FOREIGN_LOOP; a thread
// in a blocking call waits itself (local_disk.h). Data come to a buffer of ours: the kernel may
// still write to it when the read has long gone by request, because the disk hung.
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
#include "base/log.h"
#include "volume/chunks/local/local.h"
#include "volume/chunks/local/local_read.h"
#include "volume/loop/client.h"

#define SLOTS        64U
#define BUFFER_BYTES (16U << 20)       // of all reads; more go by request
#define WAIT_NS      (1 * CG_NS_PER_S) // then the chunkserver is asked

struct slot {
    struct cg_list node; // free
    struct vol_disk *disk;
    struct vol_io *io; // NULL: free, or the disk has not answered in time
    struct cg_local_pending pending;
    struct cg_timer timer;
    struct cg_buffer *buffer; // while the kernel has it
    int direct_fd;            // of a read that bypasses the page cache, else -1
};

struct vol_disk {
    struct cg_client *client;
    struct cg_buffer_pool *buffers;
    struct io_uring ring;
    struct cg_watch watch;
    struct cg_deferred submit;
    struct cg_list free;
    struct slot slots[SLOTS];
};

// It is read by request after all.
static void ask(struct slot *slot) {
    struct vol_io *io = slot->io;
    slot->io = NULL;
    vol_io_granted(io);
}

static void on_time(struct cg_timer *timer) {
    struct slot *slot = CG_CONTAINER_OF(timer, struct slot, timer);
    cg_local_end(slot->io->transfer.volume->local, &slot->pending, NULL);
    ask(slot);
}

static void deliver(struct slot *slot, uint8_t *data, int result) {
    struct vol_io *io = slot->io;
    cg_timer_disarm(&slot->timer);
    struct cg_volume *volume = io->transfer.volume;
    uint64_t length = io->transfer.length;
    bool read = result == (int)length;
    bool valid = cg_local_end(volume->local, &slot->pending, read ? data : NULL) == 0;
    // What has changed meanwhile is for whoever makes requests to judge.
    if (!valid || volume->fenced != 0 || io->transfer.view != volume->shared.view ||
        !vol_may_go_on(volume)) {
        ask(slot);
        return;
    }
    memcpy(io->transfer.iov->iov_base, data, length);
    slot->io = NULL;
    vol_local_count(volume);
    vol_io_end(io, 0);
}

static void close_direct(struct slot *slot) {
    if (slot->direct_fd >= 0) {
        close(slot->direct_fd);
    }
}

static void end_read(struct slot *slot, int result) {
    if (slot->io != NULL) {
        deliver(slot, slot->buffer->data, result);
    }
    close_direct(slot);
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
        end_read(slot, result);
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
    if (io_uring_queue_init(SLOTS, &disk->ring, 0) != 0) {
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
        assert(disk->slots[i].io == NULL);
        if (disk->slots[i].buffer != NULL) {
            close_direct(&disk->slots[i]);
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
    if (pending->length < CG_LOCAL_LONG || cg_local_seems_cached(pending)) {
        return -1;
    }
    char path[32];
    snprintf(path, sizeof(path), "/proc/self/fd/%d", pending->fd);
    return open(path, O_RDONLY | O_DIRECT | O_CLOEXEC);
}

bool vol_disk_read(struct vol_io *io) {
    struct vol_transfer *transfer = &io->transfer;
    struct cg_volume *volume = transfer->volume;
    struct cg_client *client = volume->client;
    struct cg_piece piece;
    if (client->mode != CG_CLIENT_FOREIGN_LOOP || transfer->iovcnt != 1 ||
        !vol_local_piece(volume, transfer->length, transfer->offset, &piece)) {
        return false;
    }
    struct slot *slot = get_slot(client);
    if (slot == NULL || cg_local_begin(volume->local, piece.chunk_index, piece.chunk_offset,
                                       piece.length, &slot->pending) != 0) {
        return false;
    }
    if (piece.length < CG_LOCAL_LONG && cg_local_contended(&slot->pending)) {
        cg_local_end(volume->local, &slot->pending, NULL);
        return false;
    }
    uint64_t at = cg_reactor_now(volume->reactor) + WAIT_NS;
    at = at < transfer->deadline_ns ? at : transfer->deadline_ns;
    slot->buffer = cg_buffer_alloc(client->disk->buffers, piece.length);
    if (slot->buffer == NULL || cg_timer_arm(volume->reactor, &slot->timer, at) != 0) {
        cg_buffer_unref(slot->buffer);
        slot->buffer = NULL;
        cg_local_end(volume->local, &slot->pending, NULL);
        return false;
    }
    struct io_uring_sqe *entry = io_uring_get_sqe(&client->disk->ring);
    assert(entry != NULL); // as many as slots
    cg_list_remove(&slot->node);
    slot->io = io;
    slot->direct_fd = open_direct(&slot->pending);
    io_uring_prep_read(entry, slot->direct_fd >= 0 ? slot->direct_fd : slot->pending.fd,
                       slot->buffer->data, piece.length, slot->pending.position);
    io_uring_sqe_set_data(entry, slot);
    cg_reactor_defer(volume->reactor, &client->disk->submit);
    return true;
}
