# SPDX-License-Identifier: BSD-3-Clause
"""What an object of a backup looks like outside: compressed, and encrypted if there is a key."""

import hmac
import os
import threading
from compression import zstd
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gateway.errors import ConfigError, StorageError
from gateway.textfile import decode

KEY_BYTES = 32
NONCE_BYTES = 12
LIMIT = 1 << 31
"""Bytes that an object may have when it is unpacked, so that a wrong one cannot ask for all."""
LEVEL = 2
"""Of Zstandard. Its usual one, 3, takes a quarter more of the processor for a system's files, which
then take a twentieth less space."""
FASTEST = -10000
"""The level for what does not get smaller."""
SAMPLES = 16
SAMPLE = 4096
_LEVEL = zstd.CompressionParameter.compression_level
_CHECKSUM = zstd.CompressionParameter.checksum_flag

_processors = threading.BoundedSemaphore(len(os.sched_getaffinity(0)))
"""Whoever computes holds one. More threads than processors take a third longer for the same, as
none finds its tables in the processor's cache any more."""


class Seal:
    """Packs and unpacks objects. Without a ``key`` they are compressed only."""

    def __init__(self, key: bytes | None) -> None:
        self._key = key or b""

    @property
    def key(self) -> bytes | None:
        """The key, or None."""
        return self._key or None

    @property
    def check(self) -> str:
        """By which a target knows its key; "" without one."""
        return self._derived(b"", b"copygate check").hex() if self._key else ""

    def digest(self, content: bytes | memoryview) -> str:
        """The name of a piece with this content. With a key nobody else can tell from it whether
        some known content is there."""
        with _processors:
            return self._derived(content, b"copygate piece").hex()

    def close(self, name: str, content: bytes | memoryview, *, checksum: bool = True) -> bytes:
        """The object ``name`` as the target has it. One that is named by its content needs no
        ``checksum``."""
        with _processors:
            level = LEVEL if _shrinks(content) else FASTEST
            packed = zstd.compress(content, options={_LEVEL: level, _CHECKSUM: checksum})
            if not self._key:
                return packed
            nonce = os.urandom(NONCE_BYTES)
            return nonce + self._cipher(name).encrypt(nonce, packed, None)

    def open(self, name: str, sealed: bytes, limit: int = LIMIT) -> bytes:
        """The content of the object ``name``. Raises StorageError if that is not what was
        written."""
        try:
            with _processors:
                if self._key:
                    nonce, sealed = sealed[:NONCE_BYTES], sealed[NONCE_BYTES:]
                    sealed = self._cipher(name).decrypt(nonce, sealed, None)
                return _unpack(sealed, limit)
        except (InvalidTag, ValueError, zstd.ZstdError) as error:
            raise StorageError(
                f"a backup object is damaged: {str(error) or 'checksum mismatch'}",
                context={"object": name},
                hint="run `copygate backup verify` to find all damaged objects and backups",
            ) from error

    def _cipher(self, name: str) -> AESGCM:
        # Each object has a key of its own: one cannot be put in the place of another, and there is
        # no number of objects after which random nonces repeat.
        return AESGCM(self._derived(name.encode(), b"copygate object"))

    def _derived(self, data: bytes | memoryview, purpose: bytes) -> bytes:
        found = hmac.new(self._key, purpose, "sha256")
        found.update(data)
        return found.digest()


def _unpack(packed: bytes, limit: int) -> bytes:
    """Unpacks one frame. `zstd.decompress` would continue with further frames, beyond the limit."""
    size = zstd.get_frame_info(packed).decompressed_size
    if size is None or size > limit:
        raise ValueError("invalid length")
    decoder = zstd.ZstdDecompressor()
    content = decoder.decompress(packed, size + 1)
    if not decoder.eof:
        raise ValueError("invalid length")
    return content


def _shrinks(content: bytes | memoryview) -> bool:
    """Whether it is worth the time to compress it, by a look at some places."""
    step = len(content) // SAMPLES
    if step <= SAMPLE:
        return True
    looked = b"".join(content[at : at + SAMPLE] for at in range(0, step * SAMPLES, step))
    return len(zstd.compress(looked)) < len(looked) * 0.98


def read_key(path: Path) -> bytes:
    """The key in a file: 64 hexadecimal digits, in any encoding that gateway.textfile reads."""
    # Not read_secret: its size limit would refuse padded files that earlier releases accepted.
    try:
        key = bytes.fromhex(decode(path.read_bytes()).strip())
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else "the file is not hexadecimal"
        raise ConfigError(
            f"cannot read the key: {reason}", context={"file": path}, hint=_MAKE_KEY
        ) from error
    if len(key) != KEY_BYTES:
        raise ConfigError(
            f"the key has {len(key)} bytes, expected {KEY_BYTES}",
            context={"file": path},
            hint=_MAKE_KEY,
        )
    return key


_MAKE_KEY = (
    "give the key of the target's first backup; for a new target, create one with "
    "`openssl rand -hex 32 > FILE`, and keep a copy elsewhere"
)
