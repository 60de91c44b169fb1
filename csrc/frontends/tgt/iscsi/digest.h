// SPDX-License-Identifier: GPL-2.0-only
//
// Header and data digests (CRC32C, RFC 7143 13.1) of one connection. They are checked and removed
// on input and added on output, so tgtd sees a connection without digests. tgtd's own digests are
// not used: it acts on a header before it checks it, has none in discovery sessions, and computes
// them over headers that flow.c changes afterwards.
#ifndef CG_FRONTENDS_TGT_DIGEST_H
#define CG_FRONTENDS_TGT_DIGEST_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

struct digests;

// Starts between two PDUs in both directions. Returns NULL without memory. Release it with free().
struct digests *digests_create(bool header, bool data);

// As read() of a non-blocking socket. Returns no byte of a header, and not the last bytes of a data
// segment, before their digest is verified. A wrong digest is EBADMSG, also in all later calls.
// Input is buffered only within a header, so a caller that reads whole headers can rely on epoll.
ssize_t digests_read(struct digests *digests, int fd, void *data, size_t length);

// As write(). The last byte of a header or data segment counts as written only once its digest is.
// The caller must repeat what was not written.
ssize_t digests_write(struct digests *digests, int fd, const void *data, size_t length);

#endif
