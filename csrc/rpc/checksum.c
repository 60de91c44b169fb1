// SPDX-License-Identifier: BSD-3-Clause
#include "rpc/checksum.h"

#include <assert.h>
#include <string.h>

#include "base/bytes.h"
#include "base/crc32c.h"

#define TAG_SIZE (sizeof(CG_CHECKSUMS_TAG) - 1)

// Offsets in the frame.
enum {
    AT_TAG = CG_FRAME_HEADER_SIZE,
    // A checksum of its own, so that a damaged length does not make the receiver wait.
    AT_HEADER_CRC = AT_TAG + TAG_SIZE,
    AT_HEAD_CRC = AT_HEADER_CRC + 4, // of all that follows it, up to the attachment
    AT_ATTACHMENT_CRC = AT_HEAD_CRC + 4,
    AT_REST = AT_ATTACHMENT_CRC + 4,
};
_Static_assert(AT_REST - AT_TAG == CG_CHECKSUMS_SIZE, "the layout has the announced size");

static uint32_t head_crc(const uint8_t *frame, uint32_t head_length) {
    return cg_crc32c(0, frame + AT_ATTACHMENT_CRC, head_length - AT_ATTACHMENT_CRC);
}

// Moves the header so that the meta begins with `growth` more bytes. Returns the new head.
static uint8_t *resize_meta(struct cg_send_item *item, int growth) {
    struct cg_frame_header header;
    int result = cg_frame_header_decode(item->head, &header);
    assert(result == 0);
    (void)result;
    header.body_size += (uint32_t)growth;
    header.meta_size += (uint32_t)growth;
    uint8_t *frame = (uint8_t *)(uintptr_t)item->head - growth;
    cg_frame_header_encode(&header, frame);
    item->head = frame;
    item->head_length += (uint32_t)growth;
    item->length += (uint32_t)growth;
    return frame;
}

void cg_checksums_add(struct cg_send_item *item, uint32_t attachment_crc) {
    uint8_t *frame = resize_meta(item, (int)CG_CHECKSUMS_SIZE);
    memcpy(frame + AT_TAG, CG_CHECKSUMS_TAG, TAG_SIZE);
    cg_put_u32(frame + AT_HEADER_CRC, cg_crc32c(0, frame, CG_FRAME_HEADER_SIZE));
    cg_put_u32(frame + AT_ATTACHMENT_CRC, attachment_crc);
    cg_put_u32(frame + AT_HEAD_CRC, head_crc(frame, item->head_length));
}

void cg_checksums_remove(struct cg_send_item *item) {
    if (cg_checksums_present(item->head, item->head_length)) {
        resize_meta(item, -(int)CG_CHECKSUMS_SIZE);
    }
}

bool cg_checksums_header_intact(const uint8_t *frame) {
    return memcmp(frame + AT_TAG, CG_CHECKSUMS_TAG, TAG_SIZE) == 0 &&
           cg_get_u32(frame + AT_HEADER_CRC) == cg_crc32c(0, frame, CG_FRAME_HEADER_SIZE);
}

bool cg_checksums_head_intact(const uint8_t *frame, uint32_t head_length) {
    return head_length >= AT_REST &&
           cg_get_u32(frame + AT_HEAD_CRC) == head_crc(frame, head_length);
}

uint32_t cg_checksums_attachment_crc(const uint8_t *frame) {
    return cg_get_u32(frame + AT_ATTACHMENT_CRC);
}

uint32_t cg_checksum_iov(const struct iovec *iov, size_t length) {
    uint32_t crc = 0;
    for (; length > 0; iov++) {
        size_t piece = iov->iov_len < length ? iov->iov_len : length;
        crc = cg_crc32c(crc, iov->iov_base, piece);
        length -= piece;
    }
    return crc;
}
