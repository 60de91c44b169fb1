# SPDX-License-Identifier: BSD-3-Clause
"""A transaction on a dictionary, for tests of what runs inside transactions."""

from collections.abc import Callable, Iterator

from gateway.mds.store import Space, Transaction


class MemoryTransaction:
    """Reads and writes a dictionary."""

    def __init__(self, data: dict[tuple[int, bytes], bytes]) -> None:
        self.data = data

    def get(self, space: Space, key: bytes) -> bytes | None:
        return self.data.get((int(space), key))

    def put(self, space: Space, key: bytes, value: bytes) -> None:
        self.data[(int(space), key)] = value

    def delete(self, space: Space, key: bytes) -> None:
        self.data.pop((int(space), key), None)

    def count(self, space: Space, prefix: bytes = b"") -> int:
        return sum(1 for _ in self.scan(space, prefix))

    def scan(
        self,
        space: Space,
        prefix: bytes = b"",
        *,
        after: bytes | None = None,
        limit: int = -1,
        skip_damaged: bool = False,
        containing: bytes = b"",
    ) -> Iterator[tuple[bytes, bytes]]:
        keys = sorted(
            key
            for number, key in self.data
            if number == int(space) and key.startswith(prefix) and (after is None or key > after)
            if containing in self.data[number, key]
        )
        return iter(
            [(key, self.data[(int(space), key)]) for key in keys[: None if limit < 0 else limit]]
        )

    def require_space(self, *, urgent: bool = False) -> None:
        """There is."""


class MemoryStore:
    """Keeps what a transaction wrote unless it raised."""

    def __init__(self) -> None:
        self.data: dict[tuple[int, bytes], bytes] = {}

    def run[T](self, function: Callable[[Transaction], T]) -> T:
        trial = dict(self.data)
        result = function(MemoryTransaction(trial))
        self.data = trial
        return result
