# SPDX-License-Identifier: BSD-3-Clause
"""What a volume and an object store have in common as the place for slices."""

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

from gateway.errors import StorageError
from gateway.fs.layout import Span

Bytes = bytes | bytearray | memoryview
Check = Callable[[Bytes], bool]
"""Whether these are the bytes that were written."""


class DamagedError(StorageError):
    """A slice is missing or does not match its checksums. It may have been replaced."""


class UnreadableError(StorageError):
    """The store works, but does not give out this slice. The cause is the store's error."""


class TakenError(StorageError):
    """The address holds other content, which was not overwritten."""


class PassingError(StorageError):
    """The store has failed in a way that can end by itself. The request may have taken effect."""


class ThrottledError(PassingError):
    """The store asks for fewer requests."""


def wrong_checksum(address: int) -> DamagedError:
    return DamagedError(f"the slice at address {address:#x} has a wrong checksum")


class Backend(Protocol):
    """Methods raise CopygateError, and NoSpaceError when the place is full."""

    def write(self, address: int, data: Bytes) -> None:
        """The slice is durable when this returns. Writing the same content again succeeds.
        Raises DamagedError if the address is in a chunk that was given up."""

    def read(self, address: int, start: int, end: int, is_right: Check | None = None) -> Bytes:
        """A part of a slice. Raises DamagedError. Without `is_right`, the caller verifies it."""

    def delete(self, slices: Sequence[Span]) -> None:
        """Deletes these slices, if they exist."""

    def stored(self, span: Span) -> Iterator[Span]:
        """The addresses in the span that hold data. `delete` accepts them."""

    def free_bytes(self) -> int | None:
        """None: not known."""

    def close(self) -> None: ...
