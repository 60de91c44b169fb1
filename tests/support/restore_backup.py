# SPDX-License-Identifier: BSD-3-Clause
"""Restores an image from a backup directory, using only docs/internals/backup-format.md.

python restore_backup.py FOLDER BACKUP IMAGE [KEY-FILE]
"""

import hmac
import json
import sys
from compression import zstd
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import AESGCM


def derived(key: bytes, data: bytes, purpose: bytes) -> bytes:
    return hmac.digest(key, purpose + data, "sha256")


def read(folder: Path, name: str, key: bytes) -> bytes:
    data = (folder / name).read_bytes()
    if key:
        cipher = AESGCM(derived(key, name.encode(), b"copygate object"))
        data = cipher.decrypt(data[:12], data[12:], None)
    return zstd.decompress(data)


def restore(folder: Path, backup: str, image: Path, key: bytes) -> None:
    about = json.loads(read(folder, f"backups/{backup}", key))
    with image.open("wb") as file:
        file.truncate(about["size"])
        for line in read(folder, f"maps/{backup}", key).splitlines():
            name, _stored, length, parts = json.loads(line)
            content = read(folder, f"pieces/{name}", key)
            assert len(content) == length
            assert derived(key, content, b"copygate piece").hex() == name.split("/")[1]
            for offset, size, start in parts:
                file.seek(offset)
                file.write(content[start : start + size])


if __name__ == "__main__":
    source, wanted, target, *key_file = sys.argv[1:]
    secret = bytes.fromhex(Path(key_file[0]).read_text()) if key_file else b""
    restore(Path(source), wanted, Path(target), secret)
