# SPDX-License-Identifier: BSD-3-Clause
"""Issues the tickets that clients present to chunkservers. See docs/internals/security.md."""

import hmac
import struct
from collections.abc import Sequence

from gateway.mds.volumes import parents, tree
from gateway.proto import nameserver2_pb2 as ns

FORMAT = 1
WRITABLE = 1


def issue(
    key: bytes,
    credential_id: int,
    scope_version: int,
    info: ns.FileInfo,
    lineage: Sequence[parents.Place],
    *,
    write: bool,
) -> bytes:
    """A ticket for a volume or snapshot, and for the parents' snapshots that it reads from."""
    is_snapshot = tree.is_snapshot(info)
    # The snapshots below the first volume's number may be read.
    volumes = [(info.id, info.seqNum + is_snapshot), *lineage]
    flags = WRITABLE if write and not is_snapshot else 0
    body = struct.pack("<BBHIQ", FORMAT, flags, len(volumes), scope_version, credential_id)
    body += b"".join(struct.pack("<QI", *volume) for volume in volumes)
    return body + hmac.digest(key, body, "sha256")
