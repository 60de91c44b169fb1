# SPDX-License-Identifier: BSD-3-Clause
"""The numbers and layouts of NBD's negotiation, as in csrc/frontends/nbd/protocol.h."""

import struct

GREETING = b"NBDMAGICIHAVEOPT"
FIXED_NEWSTYLE, NO_ZEROES = 1, 2

OPTION = struct.Struct(">8sII")
OPTION_MAGIC = b"IHAVEOPT"
OPTION_MAX = 16 << 10
OPT_EXPORT_NAME, OPT_ABORT, OPT_LIST, OPT_STARTTLS, OPT_INFO, OPT_GO = 1, 2, 3, 5, 6, 7
OPT_STRUCTURED_REPLY, OPT_LIST_META_CONTEXT, OPT_SET_META_CONTEXT = 8, 9, 10
OPT_EXTENDED_HEADERS = 11
OPT_RECONNECT, OPT_READ_ONLY = 0x43470001, 0x43470002
SEEN_SIZE = 24

REPLY = struct.Struct(">QIII")
REPLY_MAGIC = 0x3E889045565A9
REP_ACK, REP_SERVER, REP_INFO = 1, 2, 3
ERROR = 1 << 31
ERR_UNSUPPORTED = ERROR | 1
ERR_POLICY = ERROR | 2
ERR_INVALID = ERROR | 3
ERR_TLS_REQUIRED = ERROR | 5
ERR_UNKNOWN = ERROR | 6
ERR_SHUTDOWN = ERROR | 7
ERR_TOO_BIG = ERROR | 9
ERR_OVERTAKEN = ERROR | 0x4347
ERR_UNAVAILABLE = ERROR | 0x4348


def pack_option(option: int, data: bytes = b"") -> bytes:
    return OPTION.pack(OPTION_MAGIC, option, len(data)) + data


def pack_reply(option: int, kind: int, data: bytes = b"") -> bytes:
    return REPLY.pack(REPLY_MAGIC, option, kind, len(data)) + data


def sized_string(data: bytes) -> bytes | None:
    """The string at the start of `data`, which follows its 32-bit length. None: it is cut short."""
    end = 4 + int.from_bytes(data[:4], "big")
    return data[4:end] if end <= len(data) else None
