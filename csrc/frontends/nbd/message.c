// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbd/message.h"

#include <assert.h>
#include <errno.h>

uint16_t nbd_export_flags(bool read_only, bool native, bool structured) {
    unsigned flags = NBD_FLAG_HAS_FLAGS | NBD_FLAG_SEND_FLUSH | NBD_FLAG_CAN_MULTI_CONN |
                     NBD_FLAG_SEND_CACHE | NBD_FLAG_SEND_FUA;
    if (read_only) {
        flags |= NBD_FLAG_READ_ONLY;
    } else {
        flags |= NBD_FLAG_SEND_TRIM | NBD_FLAG_SEND_WRITE_ZEROES;
        flags |= native ? NBD_FLAG_SEND_FAST_ZERO : 0U;
    }
    return (uint16_t)(flags | (structured ? NBD_FLAG_SEND_DF : 0U));
}

int nbd_request_decode(const struct nbd_terms *terms, const uint8_t *in,
                       struct nbd_request_head *out) {
    uint32_t magic = terms->extended ? NBD_EXTENDED_REQUEST_MAGIC : NBD_REQUEST_MAGIC;
    if (nbd_get_u32(in) != magic) {
        return -EPROTO;
    }
    *out = (struct nbd_request_head){
        .flags = nbd_get_u16(in + 4),
        .type = nbd_get_u16(in + 6),
        .cookie = nbd_get_u64(in + 8),
        .offset = nbd_get_u64(in + 16),
        .length = terms->extended ? nbd_get_u64(in + 24) : nbd_get_u32(in + 24),
    };
    // QEMU does not set the flag, though with extended headers a write should have it.
    bool has_payload = out->type == NBD_CMD_WRITE ||
                       (terms->extended && (out->flags & NBD_CMD_FLAG_PAYLOAD_LEN) != 0);
    if (has_payload && out->length > NBD_PAYLOAD_MAX) {
        return -EMSGSIZE;
    }
    out->payload = has_payload ? (uint32_t)out->length : 0;
    return 0;
}

void nbd_request_encode(const struct nbd_terms *terms, const struct nbd_request_head *request,
                        uint8_t *out) {
    out = nbd_put_u32(out, terms->extended ? NBD_EXTENDED_REQUEST_MAGIC : NBD_REQUEST_MAGIC);
    out = nbd_put_u16(out, request->flags);
    out = nbd_put_u16(out, request->type);
    out = nbd_put_u64(out, request->cookie);
    out = nbd_put_u64(out, request->offset);
    if (terms->extended) {
        nbd_put_u64(out, request->length);
    } else {
        nbd_put_u32(out, (uint32_t)request->length);
    }
}

// The flags that a command may come with.
static uint32_t flags_of(const struct nbd_terms *terms, uint16_t type) {
    switch (type) {
    case NBD_CMD_READ:
        return NBD_CMD_FLAG_FUA | (terms->structured ? NBD_CMD_FLAG_DF : 0U);
    case NBD_CMD_WRITE:
        return NBD_CMD_FLAG_FUA | (terms->extended ? NBD_CMD_FLAG_PAYLOAD_LEN : 0U);
    case NBD_CMD_WRITE_ZEROES:
        return NBD_CMD_FLAG_FUA | NBD_CMD_FLAG_NO_HOLE | NBD_CMD_FLAG_FAST_ZERO;
    case NBD_CMD_BLOCK_STATUS:
        return NBD_CMD_FLAG_FUA | NBD_CMD_FLAG_REQ_ONE;
    default:
        return NBD_CMD_FLAG_FUA;
    }
}

uint32_t nbd_request_check(const struct nbd_terms *terms, const struct nbd_export_info *export,
                           const struct nbd_request_head *request) {
    bool writes = request->type == NBD_CMD_WRITE || request->type == NBD_CMD_TRIM ||
                  request->type == NBD_CMD_WRITE_ZEROES;
    bool moves = request->type == NBD_CMD_READ || request->type == NBD_CMD_WRITE;
    if (request->type > NBD_CMD_BLOCK_STATUS || request->type == NBD_CMD_DISC ||
        (request->flags & ~flags_of(terms, request->type)) != 0 ||
        (request->type == NBD_CMD_BLOCK_STATUS &&
         ((!terms->allocation && terms->bitmaps == 0) || request->length == 0)) ||
        (moves && request->length > NBD_PAYLOAD_MAX)) {
        return NBD_EINVAL;
    }
    if (writes && (export->flags & NBD_FLAG_READ_ONLY) != 0) {
        return NBD_EPERM;
    }
    if (request->type == NBD_CMD_FLUSH) {
        return request->offset == 0 && request->length == 0 ? 0 : NBD_EINVAL;
    }
    if (request->offset > export->size || request->length > export->size - request->offset) {
        return request->type == NBD_CMD_WRITE || request->type == NBD_CMD_WRITE_ZEROES ? NBD_ENOSPC
                                                                                       : NBD_EINVAL;
    }
    return 0;
}

// ---- Replies

// A chunk; `length` bytes of payload follow. `flags`: NBD_REPLY_DONE if it is the last one.
static uint8_t *put_flagged(const struct nbd_terms *terms, const struct nbd_request_head *request,
                            uint16_t flags, enum nbd_chunk type, uint32_t length, uint8_t *out) {
    out = nbd_put_u32(out, terms->extended ? NBD_EXTENDED_REPLY_MAGIC : NBD_STRUCTURED_REPLY_MAGIC);
    out = nbd_put_u16(out, flags);
    out = nbd_put_u16(out, (uint16_t)type);
    out = nbd_put_u64(out, request->cookie);
    if (terms->extended) {
        out = nbd_put_u64(out, request->offset);
        return nbd_put_u64(out, length);
    }
    return nbd_put_u32(out, length);
}

// A chunk that is the whole reply.
static uint8_t *put_chunk(const struct nbd_terms *terms, const struct nbd_request_head *request,
                          enum nbd_chunk type, uint32_t length, uint8_t *out) {
    return put_flagged(terms, request, NBD_REPLY_DONE, type, length, out);
}

uint32_t nbd_reply_encode(const struct nbd_terms *terms, const struct nbd_request_head *request,
                          uint32_t error, uint32_t length, uint8_t out[NBD_REPLY_HEAD_MAX]) {
    assert(length == 0 || (error == 0 && request->type == NBD_CMD_READ));
    uint8_t *end = out;
    bool chunk = terms->extended || (terms->structured && request->type == NBD_CMD_READ);
    if (!chunk) {
        end = nbd_put_u32(end, NBD_SIMPLE_REPLY_MAGIC);
        end = nbd_put_u32(end, error);
        end = nbd_put_u64(end, request->cookie);
    } else if (error != 0) {
        end = put_chunk(terms, request, NBD_CHUNK_ERROR, 6, end);
        end = nbd_put_u32(end, error);
        end = nbd_put_u16(end, 0); // no text
    } else if (length > 0) {
        end = put_chunk(terms, request, NBD_CHUNK_OFFSET_DATA, 8 + length, end);
        end = nbd_put_u64(end, request->offset);
    } else {
        end = put_chunk(terms, request, NBD_CHUNK_NONE, 0, end);
    }
    return (uint32_t)(end - out);
}

static uint32_t status_of(const struct nbd_block_status *status, const struct cg_extent *extent) {
    if (status->context >= NBD_CONTEXT_BITMAP) {
        return (extent->flags & CG_EXTENT_CHANGED) ? NBD_STATUS_DIRTY : 0U;
    }
    return ((extent->flags & CG_EXTENT_HOLE) ? NBD_STATUS_HOLE : 0U) |
           ((extent->flags & CG_EXTENT_ZERO) ? NBD_STATUS_ZERO : 0U);
}

uint32_t nbd_status_encode(const struct nbd_terms *terms, const struct nbd_request_head *request,
                           const struct nbd_block_status *status, uint32_t *length,
                           uint8_t out[NBD_REPLY_HEAD_MAX]) {
    assert(status->count > 0);
    // What is written is shorter than what was read there.
    _Static_assert(sizeof(struct cg_extent) >= 16, "an extent's place holds its descriptor");
    uint8_t *at = (uint8_t *)status->extents;
    for (uint32_t i = 0; i < status->count; i++) {
        struct cg_extent extent = status->extents[i];
        if (terms->extended) {
            at = nbd_put_u64(at, extent.length);
            at = nbd_put_u64(at, status_of(status, &extent));
        } else {
            assert(extent.length <= UINT32_MAX);
            at = nbd_put_u32(at, (uint32_t)extent.length);
            at = nbd_put_u32(at, status_of(status, &extent));
        }
    }
    *length = (uint32_t)(at - (uint8_t *)status->extents);
    uint16_t flags = status->last ? NBD_REPLY_DONE : 0;
    enum nbd_chunk type = terms->extended ? NBD_CHUNK_BLOCK_STATUS_EXT : NBD_CHUNK_BLOCK_STATUS;
    uint8_t *end =
        put_flagged(terms, request, flags, type, (terms->extended ? 8 : 4) + *length, out);
    end = nbd_put_u32(end, status->context);
    if (terms->extended) {
        end = nbd_put_u32(end, status->count);
    }
    return (uint32_t)(end - out);
}

uint32_t nbd_error_of(int result) {
    switch (-result) {
    case 0:
        return 0;
    case EINVAL:
        return NBD_EINVAL;
    case ENOSPC:
        return NBD_ENOSPC;
    case ENOMEM:
        return NBD_ENOMEM;
    case EPERM:
    case EROFS:
    case EACCES:
        return NBD_EPERM;
    case ENOTSUP:
        return NBD_ENOTSUP;
    case ESTALE:
    case ESHUTDOWN:
        return NBD_ESHUTDOWN;
    default:
        return NBD_EIO;
    }
}
