# SPDX-License-Identifier: BSD-3-Clause
"""A checksum that owes nothing to the one under test."""


def crc32c_by_bits(data: bytes) -> int:
    """RFC 3720, appendix B.4, one bit at a time."""
    value = 0xFFFFFFFF
    for byte in data:
        value ^= byte
        for _ in range(8):
            value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value ^ 0xFFFFFFFF
