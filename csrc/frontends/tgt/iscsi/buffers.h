// SPDX-License-Identifier: GPL-2.0-only
//
// Input and output buffers of a non-blocking socket. One system call receives several commands, and
// one sends several replies. Long data goes between the socket and the caller's memory directly.
// An empty buffer has no memory.
//
// Buffers are found by descriptor. Reads and writes of a descriptor without them go to the kernel,
// and any thread may make those. Everything else is for one thread.
#ifndef CG_FRONTENDS_TGT_BUFFERS_H
#define CG_FRONTENDS_TGT_BUFFERS_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

// Connections beyond are not looked at. This is Linux's default ceiling, because an engine may have
// a socket for each pair of volume and server.
#define BS_DESCRIPTORS_MAX (1 << 20)

// Returns false without memory.
bool buffers_begin(int fd);
// Frees the buffers, if there are any, without sending.
void buffers_end(int fd);

// As read().
ssize_t buffers_read(int fd, void *data, size_t length);

// As write(), but takes all or fails for good. It keeps what a full socket does not take, so the
// caller must stop while buffers_blocked(). A failure disconnects the socket.
ssize_t buffers_write(int fd, const void *data, size_t length);

// The functions below need a descriptor with buffers.

// A whole PDU has been written. Sends the output if enough PDUs have collected.
void buffers_end_pdu(int fd);

// Sends as much of the output as the socket takes.
void buffers_flush(int fd);

// Flushes, drops what is left in both buffers, and shuts the socket down. The input ends.
void buffers_disconnect(int fd);

// Whether there is input of which the kernel no longer knows.
bool buffers_have_input(int fd);

// Whether the socket was full. Flush when it becomes writable.
bool buffers_blocked(int fd);

#endif
