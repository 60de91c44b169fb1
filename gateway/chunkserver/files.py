# SPDX-License-Identifier: BSD-3-Clause
"""Small files of a chunkserver's folder that the host keeps."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def lacks_space(error: OSError) -> bool:
    """Whether the file system or a quota is full."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


def replace(path: Path, data: bytes) -> None:
    """Puts a new file in the place of one, durably."""
    temporary = path.with_name(path.name + ".tmp")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    # The folder first: a lack of descriptors must not say that nothing is saved when the file is in
    # its place already.
    with _opened(path.parent) as folder:
        temporary.replace(path)
        os.fsync(folder)


def sync_folder(path: Path) -> None:
    """Makes what was made, renamed or removed in the folder durable."""
    with _opened(path) as folder:
        os.fsync(folder)


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    folder = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield folder
    finally:
        os.close(folder)
