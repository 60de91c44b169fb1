// SPDX-License-Identifier: BSD-3-Clause
//
// The NBD protocol's numbers, as NetworkBlockDevice/nbd's doc/proto.md names them; those of
// extended headers are in its branch extension-ext-header. All numbers on the wire are big-endian.
#ifndef CG_FRONTENDS_NBD_PROTOCOL_H
#define CG_FRONTENDS_NBD_PROTOCOL_H

#include <endian.h>
#include <stdint.h>
#include <string.h>

#define NBD_MAGIC        UINT64_C(0x4e42444d41474943) // "NBDMAGIC"
#define NBD_OPTION_MAGIC UINT64_C(0x49484156454F5054) // "IHAVEOPT"
#define NBD_REPLY_MAGIC  UINT64_C(0x0003e889045565a9) // to an option

#define NBD_NAME_MAX 4096U // bytes of any string

enum nbd_handshake_flag {
    NBD_FIXED_NEWSTYLE = 1U << 0,
    NBD_NO_ZEROES = 1U << 1,
};

enum nbd_option {
    NBD_OPT_EXPORT_NAME = 1,
    NBD_OPT_ABORT = 2,
    NBD_OPT_LIST = 3,
    NBD_OPT_STARTTLS = 5,
    NBD_OPT_INFO = 6,
    NBD_OPT_GO = 7,
    NBD_OPT_STRUCTURED_REPLY = 8,
    NBD_OPT_LIST_META_CONTEXT = 9,
    NBD_OPT_SET_META_CONTEXT = 10,
    NBD_OPT_EXTENDED_HEADERS = 11,
    // Our own: GO for a client that may come back. Before GO's data are three 64-bit numbers, what
    // NBD_INFO_SEEN told it when it began to use the export, or zeroes. Servers that do not know it
    // answer UNSUP.
    NBD_OPT_RECONNECT = 0x43470001,
    // Our own, from the TLS relay: one byte. If it is not zero, exports are read-only for this
    // connection until the option is sent again. It cannot grant more than the server's options do.
    NBD_OPT_READ_ONLY = 0x43470002,
};

#define NBD_REP_ERROR (1U << 31)

enum nbd_option_reply {
    NBD_REP_ACK = 1,
    NBD_REP_SERVER = 2,
    NBD_REP_INFO = 3,
    NBD_REP_META_CONTEXT = 4,
    NBD_REP_ERR_UNSUP = (int)(NBD_REP_ERROR + 1),
    NBD_REP_ERR_POLICY = (int)(NBD_REP_ERROR + 2),
    NBD_REP_ERR_INVALID = (int)(NBD_REP_ERROR + 3),
    NBD_REP_ERR_UNKNOWN = (int)(NBD_REP_ERROR + 6),
    NBD_REP_ERR_SHUTDOWN = (int)(NBD_REP_ERROR + 7),
    NBD_REP_ERR_TOO_BIG = (int)(NBD_REP_ERROR + 9),
    NBD_REP_ERR_EXT_HEADER_REQD = (int)(NBD_REP_ERROR + 10),
    NBD_REP_ERR_OVERTAKEN = (int)(NBD_REP_ERROR + 0x4347), // our own: somebody else has written
    // Our own: a failure that may pass. Clients would report each standard code as another cause.
    NBD_REP_ERR_UNAVAILABLE = (int)(NBD_REP_ERROR + 0x4348),
};

enum nbd_info {
    NBD_INFO_EXPORT = 0,
    NBD_INFO_NAME = 1,
    NBD_INFO_DESCRIPTION = 2,
    NBD_INFO_BLOCK_SIZE = 3,
    NBD_INFO_SEEN = 0x4347, // our own: struct cg_volume_seen
};

enum nbd_export_flag {
    NBD_FLAG_HAS_FLAGS = 1U << 0,
    NBD_FLAG_READ_ONLY = 1U << 1,
    NBD_FLAG_SEND_FLUSH = 1U << 2,
    NBD_FLAG_SEND_FUA = 1U << 3,
    NBD_FLAG_SEND_TRIM = 1U << 5,
    NBD_FLAG_SEND_WRITE_ZEROES = 1U << 6,
    NBD_FLAG_SEND_DF = 1U << 7,
    NBD_FLAG_CAN_MULTI_CONN = 1U << 8,
    NBD_FLAG_SEND_CACHE = 1U << 10,
    NBD_FLAG_SEND_FAST_ZERO = 1U << 11,
};

#define NBD_REQUEST_MAGIC          0x25609513U
#define NBD_EXTENDED_REQUEST_MAGIC 0x21e41c71U
#define NBD_SIMPLE_REPLY_MAGIC     0x67446698U
#define NBD_STRUCTURED_REPLY_MAGIC 0x668e33efU
#define NBD_EXTENDED_REPLY_MAGIC   0x6e8a278cU

enum nbd_command {
    NBD_CMD_READ = 0,
    NBD_CMD_WRITE = 1,
    NBD_CMD_DISC = 2,
    NBD_CMD_FLUSH = 3,
    NBD_CMD_TRIM = 4,
    NBD_CMD_CACHE = 5,
    NBD_CMD_WRITE_ZEROES = 6,
    NBD_CMD_BLOCK_STATUS = 7,
};

enum nbd_command_flag {
    NBD_CMD_FLAG_FUA = 1U << 0,
    NBD_CMD_FLAG_NO_HOLE = 1U << 1,
    NBD_CMD_FLAG_DF = 1U << 2,
    NBD_CMD_FLAG_REQ_ONE = 1U << 3,
    NBD_CMD_FLAG_FAST_ZERO = 1U << 4,
    NBD_CMD_FLAG_PAYLOAD_LEN = 1U << 5,
};

#define NBD_REPLY_DONE (1U << 0) // a chunk's flag: the reply's last

enum nbd_chunk {
    NBD_CHUNK_NONE = 0,
    NBD_CHUNK_OFFSET_DATA = 1,
    NBD_CHUNK_BLOCK_STATUS = 5,
    NBD_CHUNK_BLOCK_STATUS_EXT = 6,
    NBD_CHUNK_ERROR = 0x8001,
};

enum nbd_error {
    NBD_EPERM = 1,
    NBD_EIO = 5,
    NBD_ENOMEM = 12,
    NBD_EINVAL = 22,
    NBD_ENOSPC = 28,
    NBD_ENOTSUP = 95,
    NBD_ESHUTDOWN = 108,
};

enum nbd_status {
    NBD_STATUS_HOLE = 1U << 0,
    NBD_STATUS_ZERO = 1U << 1,
    NBD_STATUS_DIRTY = 1U << 0, // of a bitmap
};

static inline uint8_t *nbd_put_u16(uint8_t *out, uint16_t value) {
    value = htobe16(value);
    memcpy(out, &value, sizeof(value));
    return out + sizeof(value);
}

static inline uint8_t *nbd_put_u32(uint8_t *out, uint32_t value) {
    value = htobe32(value);
    memcpy(out, &value, sizeof(value));
    return out + sizeof(value);
}

static inline uint8_t *nbd_put_u64(uint8_t *out, uint64_t value) {
    value = htobe64(value);
    memcpy(out, &value, sizeof(value));
    return out + sizeof(value);
}

static inline uint16_t nbd_get_u16(const uint8_t *in) {
    uint16_t value;
    memcpy(&value, in, sizeof(value));
    return be16toh(value);
}

static inline uint32_t nbd_get_u32(const uint8_t *in) {
    uint32_t value;
    memcpy(&value, in, sizeof(value));
    return be32toh(value);
}

static inline uint64_t nbd_get_u64(const uint8_t *in) {
    uint64_t value;
    memcpy(&value, in, sizeof(value));
    return be64toh(value);
}

#endif
