# SPDX-License-Identifier: BSD-3-Clause
"""The UDP probes. Pure.

An answer repeats the stamp of its request, so it proves that the link has worked in both directions
at a time that the asker knows. A forged probe lacks the signature, and a repeated one is old.
"""

import hmac
import struct
from dataclasses import astuple, dataclass
from enum import IntEnum

PORT = 6704
FIRST_TCP_PORT = 6700
"""The lowest bit of `Probe.ports`."""
_BODY = struct.Struct("!BQQQ")
_SIGNATURE = 16
SIZE = _BODY.size + _SIGNATURE
"""The rest of a datagram is padding."""


class Kind(IntEnum):
    REQUEST = 0
    ANSWER = 1
    READY = 2
    """An answer from a machine that has no obstacle to using the second network."""


@dataclass(frozen=True, slots=True)
class Probe:
    kind: int
    run: int
    """Random for each start of the asker."""
    sent_ns: int
    """On the asker's monotonic clock."""
    ports: int = 0
    """In an answer, a bit for each TCP port of its sender."""


def encode(probe: Probe, key: str, sender: str, receiver: str) -> bytes:
    """The addresses bind the probe to one direction on one network."""
    body = _BODY.pack(*astuple(probe))
    signed = f"{sender} {receiver} ".encode() + body
    return body + hmac.digest(key.encode(), signed, "sha256")[:_SIGNATURE]


def decode(data: bytes, key: str, sender: str, receiver: str) -> Probe | None:
    if len(data) < SIZE:
        return None
    probe = Probe(*_BODY.unpack_from(data))
    is_signed = hmac.compare_digest(data[:SIZE], encode(probe, key, sender, receiver))
    return probe if is_signed else None


def mask_of(ports: tuple[int, ...]) -> int:
    return sum(1 << bit for bit in range(64) if FIRST_TCP_PORT + bit in ports)


def ports_of(mask: int) -> list[int]:
    return [FIRST_TCP_PORT + bit for bit in range(64) if mask >> bit & 1]
