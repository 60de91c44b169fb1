// SPDX-License-Identifier: BSD-3-Clause
//
// The checksums of a frame on TCP or RDMA without TLS (docs/internals/wire.md). They are the first
// field of RpcMeta, so they are found without trusting any length. Pure functions.
#ifndef CG_RPC_CHECKSUM_H
#define CG_RPC_CHECKSUM_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

#include "rpc/frame.h"
#include "rpc/sender.h"

#define CG_CHECKSUMS_SIZE 15U            // bytes that they add to a frame
#define CG_CHECKSUMS_TAG  "\xc2\x3e\x0c" // field 1000, of 12 bytes

// Adds checksums to a frame that has none and is not queued. The CG_CHECKSUMS_SIZE bytes in front
// of item->head must be writable, like the head.
void cg_checksums_add(struct cg_send_item *item, uint32_t attachment_crc);

// The reverse. Does nothing if the frame has none.
void cg_checksums_remove(struct cg_send_item *item);

// Whether the frame, of which `length` bytes have arrived, shows checksums. If so, they all have.
// A part of the tag suffices, so that one damaged byte cannot hide them in a connection's first
// frame. No meta without checksums begins like that.
static inline bool cg_checksums_present(const uint8_t *frame, uint32_t length) {
    const uint8_t *tag = (const uint8_t *)CG_CHECKSUMS_TAG;
    const uint8_t *meta = frame + CG_FRAME_HEADER_SIZE;
    return length >= CG_FRAME_HEADER_SIZE + CG_CHECKSUMS_SIZE &&
           (meta[0] == tag[0] || (meta[2] == tag[2] && meta[1] == tag[1]));
}

// For a frame with checksums. The head is the header, the meta and the message.
bool cg_checksums_header_intact(const uint8_t *frame);
bool cg_checksums_head_intact(const uint8_t *frame, uint32_t head_length);
uint32_t cg_checksums_attachment_crc(const uint8_t *frame);

// CRC-32C of the first `length` bytes of `iov`, which has at least as many.
uint32_t cg_checksum_iov(const struct iovec *iov, size_t length);

#endif
