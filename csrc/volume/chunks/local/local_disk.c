// SPDX-License-Identifier: BSD-3-Clause
#include "volume/chunks/local/local_disk.h"

#include <assert.h>
#include <errno.h>
#include <liburing.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>

#include "base/clock.h"
#include "base/log.h"

#define ENTRIES 2U

struct reader {
    struct io_uring ring;
    uint8_t *buffer;
    bool busy; // the kernel has not given the buffer back
    struct reader *next_left;
};

// Of threads that ended while the disk hung: nobody tells when their buffers are free.
static struct reader *_Atomic left;

static pthread_key_t key;
static pthread_once_t once = PTHREAD_ONCE_INIT;
static atomic_bool refused; // this process gets no ring

// The thread ends.
static void end_reader(void *value) {
    struct reader *reader = value;
    io_uring_queue_exit(&reader->ring);
    if (reader->busy) {
        reader->next_left = atomic_load(&left);
        while (!atomic_compare_exchange_weak(&left, &reader->next_left, reader)) {
        }
        return;
    }
    free(reader->buffer);
    free(reader);
}

static void make_key(void) {
    if (pthread_key_create(&key, end_reader) != 0) {
        atomic_store(&refused, true);
    }
}

static struct reader *make_reader(void) {
    struct reader *reader = calloc(1, sizeof(*reader));
    if (reader == NULL) {
        return NULL;
    }
    reader->buffer = aligned_alloc(4096, CG_LOCAL_DISK_MAX);
    int error = reader->buffer == NULL ? -ENOMEM : io_uring_queue_init(ENTRIES, &reader->ring, 0);
    if (error != 0) {
        if (!atomic_exchange(&refused, true)) {
            cg_log(CG_LOG_INFO,
                   "io_uring is unavailable (error %d): reads that miss the page cache are sent to "
                   "the chunkserver",
                   error);
        }
        free(reader->buffer);
        free(reader);
        return NULL;
    }
    if (pthread_setspecific(key, reader) != 0) {
        end_reader(reader);
        return NULL;
    }
    return reader;
}

static struct reader *get_reader(void) {
    pthread_once(&once, make_key);
    if (atomic_load_explicit(&refused, memory_order_relaxed)) {
        return NULL;
    }
    struct reader *reader = pthread_getspecific(key);
    return reader != NULL ? reader : make_reader();
}

// Takes an end that has come. The result of the read, or -EAGAIN.
static int take_end(struct reader *reader) {
    struct io_uring_cqe *end;
    if (io_uring_peek_cqe(&reader->ring, &end) != 0) {
        return -EAGAIN;
    }
    int result = end->res;
    io_uring_cqe_seen(&reader->ring, end);
    reader->busy = false;
    return result;
}

const uint8_t *cg_local_disk_read(int fd, uint32_t length, uint64_t offset, uint64_t timeout_ns) {
    assert(length <= CG_LOCAL_DISK_MAX);
    struct reader *reader = get_reader();
    if (reader == NULL || (reader->busy && take_end(reader) == -EAGAIN && reader->busy)) {
        return NULL;
    }
    struct io_uring_sqe *entry = io_uring_get_sqe(&reader->ring);
    assert(entry != NULL); // one at a time
    io_uring_prep_read(entry, fd, reader->buffer, length, offset);
    reader->busy = true;
    struct __kernel_timespec wait = {.tv_sec = (int64_t)(timeout_ns / CG_NS_PER_S),
                                     .tv_nsec = (int64_t)(timeout_ns % CG_NS_PER_S)};
    uint64_t end_ns = cg_now_ns() + timeout_ns;
    struct io_uring_cqe *end;
    int waited = io_uring_submit_and_wait_timeout(&reader->ring, &end, 1, &wait, NULL);
    while (waited == -EINTR && cg_now_ns() < end_ns) {
        waited = io_uring_wait_cqe_timeout(&reader->ring, &end, &wait);
    }
    return take_end(reader) == (int)length ? reader->buffer : NULL;
}
