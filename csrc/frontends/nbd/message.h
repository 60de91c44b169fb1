// SPDX-License-Identifier: BSD-3-Clause
//
// The messages of the transmission phase: requests read and checked, the heads of replies written.
// Pure functions.
#ifndef CG_FRONTENDS_NBD_MESSAGE_H
#define CG_FRONTENDS_NBD_MESSAGE_H

#include <stdbool.h>
#include <stdint.h>

#include "copygate.h"
#include "frontends/nbd/protocol.h"
#include "volume/seen.h"

#define NBD_REQUEST_HEAD_MAX 32U
#define NBD_REPLY_HEAD_MAX   48U // with what a payload begins with

// The longest read or write: what clients assume that ask for no block sizes.
#define NBD_PAYLOAD_MAX (32U << 20)

// The most dirty bitmaps of an export. A volume has at most 200 snapshots.
#define NBD_BITMAPS_MAX 256U

// What client and server have agreed on.
struct nbd_terms {
    bool structured; // replies come in chunks
    bool extended;   // and all heads have 64-bit lengths
    bool allocation; // the client may ask for base:allocation
    bool read_only;  // the connection may not write, whatever the export allows

    unsigned bitmaps; // how many dirty bitmaps the client has selected
};

// What is told of blocks. The numbers are the contexts' ids.
enum nbd_context {
    NBD_CONTEXT_ALLOCATION = 1, // base:allocation
    NBD_CONTEXT_BITMAP = 2,     // the first qemu:dirty-bitmap:SNAPSHOT; the others count up
};

struct nbd_block_status {
    uint32_t context; // its id
    bool last;        // no other context's follows
    struct cg_extent *extents;
    uint32_t count;
};

// What a client is told of an export.
struct nbd_export_info {
    uint64_t size;              // bytes
    uint32_t block_size;        // the preferred one, bytes
    uint16_t flags;             // NBD_FLAG_*
    const char *name;           // as it is listed
    struct cg_volume_seen seen; // for who may come back
};

// Its flags. NBD_FLAG_SEND_DF is for those with structured replies.
uint16_t nbd_export_flags(bool read_only, bool native, bool structured);

struct nbd_request_head {
    uint16_t flags; // NBD_CMD_FLAG_*
    uint16_t type;  // enum nbd_command
    uint64_t cookie;
    uint64_t offset;  // bytes
    uint64_t length;  // bytes that it is about
    uint32_t payload; // bytes that follow it
};

static inline uint32_t nbd_request_head_size(const struct nbd_terms *terms) {
    return terms->extended ? 32U : 28U;
}

// Reads the nbd_request_head_size bytes at `in`. 0; -EPROTO: no request begins here; -EMSGSIZE:
// more payload than NBD_PAYLOAD_MAX follows. After either the stream cannot be followed any more.
int nbd_request_decode(const struct nbd_terms *terms, const uint8_t *in,
                       struct nbd_request_head *out);

// Writes the head as it came.
void nbd_request_encode(const struct nbd_terms *terms, const struct nbd_request_head *request,
                        uint8_t *out);

// 0, or the enum nbd_error that the request is to be answered with, since it is none that may come
// under these terms.
uint32_t nbd_request_check(const struct nbd_terms *terms, const struct nbd_export_info *export,
                           const struct nbd_request_head *request);

// Writes the head of a whole reply, `error` or not, whose data of `length` bytes follows; only that
// of a read without an error has any. Returns the head's length.
uint32_t nbd_reply_encode(const struct nbd_terms *terms, const struct nbd_request_head *request,
                          uint32_t error, uint32_t length, uint8_t out[NBD_REPLY_HEAD_MAX]);

// The same for a context's block status: turns its extents into what goes over the wire, in their
// place, and sets `length` to its bytes.
uint32_t nbd_status_encode(const struct nbd_terms *terms, const struct nbd_request_head *request,
                           const struct nbd_block_status *status, uint32_t *length,
                           uint8_t out[NBD_REPLY_HEAD_MAX]);

// The one of NBD's few errors that says best what a negative errno of copygate.h means.
uint32_t nbd_error_of(int result);

#endif
