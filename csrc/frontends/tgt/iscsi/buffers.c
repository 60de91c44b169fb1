// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/iscsi/buffers.h"

#include <assert.h>
#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define IN_BYTES   (64U << 10)
#define OUT_BYTES  (96U << 10)
#define LONG_BYTES (32U << 10) // a copy of more data costs more than a system call
// Read ahead after long data, which more long data is likely to follow: a header, with the last
// word of the data and both digests.
#define HEADER_BYTES 60U
// The initiator works on these while the next ones are prepared.
#define PDUS_MAX 16U

struct buffer {
    uint8_t *data; // NULL if it is empty
    size_t begin;
    size_t end;
    size_t capacity;
};

struct buffers {
    struct buffer in;
    struct buffer out;
    unsigned pdus; // written since the last send
    bool blocked;
    bool disconnected;
};

static struct buffers *sockets[BS_DESCRIPTORS_MAX];

static struct buffers *buffers_of(int fd) {
    return fd >= 0 && fd < BS_DESCRIPTORS_MAX ? sockets[fd] : NULL;
}

static size_t buffer_length(const struct buffer *buffer) {
    return buffer->end - buffer->begin;
}

// Removes up to `length` bytes from the front, and returns how many.
static size_t buffer_consume(struct buffer *buffer, size_t length) {
    size_t held = buffer_length(buffer);
    if (length < held) {
        buffer->begin += length;
        return length;
    }
    free(buffer->data);
    *buffer = (struct buffer){0};
    return held;
}

static bool buffer_append(struct buffer *buffer, const uint8_t *data, size_t length) {
    if (buffer->end + length > buffer->capacity) {
        size_t capacity = buffer->end + length + OUT_BYTES;
        uint8_t *grown = realloc(buffer->data, capacity);
        if (grown == NULL) {
            return false;
        }
        buffer->data = grown;
        buffer->capacity = capacity;
    }
    memcpy(buffer->data + buffer->end, data, length);
    buffer->end += length;
    return true;
}

bool buffers_begin(int fd) {
    assert(fd >= 0 && fd < BS_DESCRIPTORS_MAX && sockets[fd] == NULL);
    sockets[fd] = calloc(1, sizeof(*sockets[fd]));
    return sockets[fd] != NULL;
}

void buffers_end(int fd) {
    struct buffers *buffers = buffers_of(fd);
    if (buffers != NULL) {
        sockets[fd] = NULL;
        free(buffers->in.data);
        free(buffers->out.data);
        free(buffers);
    }
}

static void disconnect(int fd, struct buffers *buffers) {
    (void)buffer_consume(&buffers->in, SIZE_MAX);
    (void)buffer_consume(&buffers->out, SIZE_MAX);
    buffers->blocked = false;
    buffers->disconnected = true;
    shutdown(fd, SHUT_RDWR);
}

// ---- Input

// As read(), and fills the empty buffer with what follows.
static ssize_t receive(int fd, struct buffer *in, uint8_t *data, size_t length) {
    assert(in->data == NULL);
    size_t ahead = length >= LONG_BYTES ? HEADER_BYTES : IN_BYTES;
    in->data = malloc(ahead); // without memory nothing is read ahead
    struct iovec parts[] = {{data, length}, {in->data, in->data != NULL ? ahead : 0}};
    ssize_t got = recvmsg(fd, &(struct msghdr){.msg_iov = parts, .msg_iovlen = 2}, 0);
    if (got > (ssize_t)length) {
        in->end = (size_t)got - length;
        return (ssize_t)length;
    }
    int error = errno;
    (void)buffer_consume(in, 0);
    errno = error;
    return got;
}

ssize_t buffers_read(int fd, void *data, size_t length) {
    struct buffers *buffers = buffers_of(fd);
    if (buffers == NULL) {
        return syscall(SYS_read, fd, data, length);
    }
    if (buffers->disconnected) {
        return 0;
    }
    struct buffer *in = &buffers->in;
    size_t copied = buffer_length(in) < length ? buffer_length(in) : length;
    if (copied > 0) {
        memcpy(data, in->data + in->begin, copied);
        (void)buffer_consume(in, copied);
    }
    if (copied == length) {
        return (ssize_t)copied;
    }
    ssize_t got = receive(fd, in, (uint8_t *)data + copied, length - copied);
    return got > 0 ? (ssize_t)copied + got : copied > 0 ? (ssize_t)copied : got;
}

bool buffers_have_input(int fd) {
    return buffer_length(&sockets[fd]->in) > 0;
}

// ---- Output

// Sends the buffer and then `data`, and keeps what the socket does not take.
static void send_output(int fd, struct buffers *buffers, const uint8_t *data, size_t length) {
    struct buffer *out = &buffers->out;
    struct iovec parts[] = {{out->data != NULL ? out->data + out->begin : NULL, buffer_length(out)},
                            {(void *)(uintptr_t)data, length}};
    ssize_t result = sendmsg(fd, &(struct msghdr){.msg_iov = parts, .msg_iovlen = 2}, MSG_NOSIGNAL);
    bool failed = result < 0 && errno != EAGAIN && errno != EINTR;
    size_t sent = result > 0 ? (size_t)result : 0;
    sent -= buffer_consume(out, sent);
    if (failed || (sent < length && !buffer_append(out, data + sent, length - sent))) {
        disconnect(fd, buffers);
    }
    buffers->pdus = 0;
    buffers->blocked = buffer_length(out) > 0;
}

ssize_t buffers_write(int fd, const void *data, size_t length) {
    struct buffers *buffers = buffers_of(fd);
    if (buffers == NULL) {
        return syscall(SYS_write, fd, data, length);
    }
    bool fits = length < LONG_BYTES && buffer_length(&buffers->out) + length <= OUT_BYTES;
    if (!fits && !buffers->blocked) {
        send_output(fd, buffers, data, length);
    } else if (length > 0 && !buffers->disconnected &&
               !buffer_append(&buffers->out, data, length)) {
        disconnect(fd, buffers);
    }
    if (buffers->disconnected) {
        errno = EPIPE;
        return -1;
    }
    return (ssize_t)length;
}

void buffers_flush(int fd) {
    if (buffer_length(&sockets[fd]->out) > 0) {
        send_output(fd, sockets[fd], NULL, 0);
    }
}

void buffers_end_pdu(int fd) {
    struct buffers *buffers = sockets[fd];
    if (buffer_length(&buffers->out) > 0 && !buffers->blocked && ++buffers->pdus >= PDUS_MAX) {
        buffers_flush(fd);
    }
}

void buffers_disconnect(int fd) {
    buffers_flush(fd);
    disconnect(fd, sockets[fd]);
}

bool buffers_blocked(int fd) {
    return sockets[fd]->blocked;
}
