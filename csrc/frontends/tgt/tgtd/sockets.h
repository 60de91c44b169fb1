// SPDX-License-Identifier: GPL-2.0-only
//
// Between tgtd and its connections. Its iSCSI driver cannot be changed, but it reads and writes by
// libc, and a preloaded module's functions come before libc's.
//
//   handover.c   receives the connections from the gateway
//   keepalive.c  ends the connections of dead hosts
//   login.c      until an initiator has logged in
//   flow.c       from then on: how much it may send
//   text.c       from then on: text requests
//   digest.c     from then on, below those: header and data digests
//   buffers.c    from then on, at the socket: reads ahead, and collects replies
//   events.c     from then on: tells tgtd's loop what the buffers can do
//
// Threads of libraries such as librbd call these functions too. All state is therefore kept by
// descriptor, exists only for tgtd's connections, and is cleared before the descriptor is closed.
#ifndef CG_FRONTENDS_TGT_SOCKETS_H
#define CG_FRONTENDS_TGT_SOCKETS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "frontends/tgt/iscsi/buffers.h"
#include "frontends/tgt/iscsi/negotiation.h"

// Switches on the digests that a login has negotiated. Returns false without memory.
bool bs_socket_use_digests(int fd, bool header, bool data);

// read() and write() of the socket itself, with its digests. A wrong digest ends the input.
ssize_t bs_socket_read(int fd, void *data, size_t length);
ssize_t bs_socket_write(int fd, const void *data, size_t length);

// The connection has logged in; `login` is the header of tgtd's answer.
void bs_session_begin(int fd, const uint8_t *login, const struct negotiation *negotiation);

// tgtd sets TCP_CORK before a PDU, and clears it afterwards. A session's socket is never corked.
// False: the socket is no session's, and nothing was done.
bool bs_session_cork(int fd, bool on);

// Disconnects all sessions of a target. tgtd then closes them as if the initiators had.
void bs_sessions_close(const char *target);

// The peer's address, or our own, without port, IPv6 in brackets. Returns whether it is loopback.
bool bs_address_of(int fd, bool peer, char *out, size_t size);

// Stores our own address as above. Returns whether the peer is on this machine.
bool bs_peer_is_local(int fd, char *address, size_t size);

#endif
