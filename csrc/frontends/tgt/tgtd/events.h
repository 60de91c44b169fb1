// SPDX-License-Identifier: GPL-2.0-only
//
// tgtd's epoll calls, for sockets with buffers (iscsi/buffers.h). In one round of its loop, tgtd
// reads at most one PDU of a connection, and writes one header or data segment. Here a round that
// the buffers can serve makes no system call:
//
//   readable  the buffer has input, or the kernel says so
//   writable  the socket is not blocked; this bounds the output buffer
//
// Output is sent as soon as tgtd has nothing more to write, so a reply never waits for a command.
#ifndef CG_FRONTENDS_TGT_EVENTS_H
#define CG_FRONTENDS_TGT_EVENTS_H

#include <stdbool.h>

// The socket has buffers now. Takes effect when tgtd next changes the socket's events, which it
// does at the end of a login. Returns false without memory.
bool bs_events_begin(int fd);

// tgtd has received `count` NOP-Outs that ask for no reply. It queues each among its replies, and
// stops polling for output when it reaches one, although replies may follow. So its next `count`
// requests to stop are ignored. That costs one idle round each if no reply follows.
void bs_events_keep_writing(int fd, unsigned count);

// Before the buffers end. Does nothing for other descriptors.
void bs_events_end(int fd);

#endif
