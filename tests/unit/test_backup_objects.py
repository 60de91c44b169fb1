# SPDX-License-Identifier: BSD-3-Clause
"""Objects of a backup: in a folder, packed, encrypted."""

from compression import zstd
from concurrent.futures import ThreadPoolExecutor
from dataclasses import fields
from datetime import timedelta
from pathlib import Path
from random import Random

import pytest
from support.backup_records import add, record

from gateway.backup.about import ABOUT
from gateway.backup.records import Plan
from gateway.backup.repository import Repository
from gateway.backup.seal import Seal, read_key
from gateway.backup.target import Target
from gateway.errors import AccessError, ConfigError, InvalidArgumentError, StorageError

KEY = bytes(range(32))


@pytest.mark.parametrize("key", [None, KEY])
def test_an_object_comes_back_and_a_changed_one_does_not(key: bytes | None) -> None:
    seal = Seal(key)
    content = b"0123456789" * 100
    sealed = seal.close("pieces/a/b", content)
    assert seal.open("pieces/a/b", sealed) == content
    for wrong in (b"", sealed[:-1], sealed[:10], bytes([*sealed[:-1], sealed[-1] ^ 1])):
        with pytest.raises(StorageError, match="damaged"):
            seal.open("pieces/a/b", wrong)
    with pytest.raises(StorageError, match="length"):
        seal.open("pieces/a/b", sealed, limit=999)


def test_object_cannot_exceed_the_limit_with_a_second_frame_or_without_a_size():
    seal = Seal(None)
    assert seal.open("a", seal.close("a", b"one") + seal.close("a", bytes(1000)), 10) == b"one"
    packer = zstd.ZstdCompressor()
    with pytest.raises(StorageError, match="length"):
        seal.open("a", packer.compress(bytes(1000)) + packer.flush(), 10)


@pytest.mark.parametrize("size", [0, 1, 4 << 20])
def test_object_that_is_as_large_as_the_limit_opens(size):
    seal = Seal(None)
    assert seal.open("a", seal.close("a", bytes(size), checksum=False), size) == bytes(size)


def test_what_is_worth_it_gets_smaller() -> None:
    """Also where most of a piece is random; and it costs what is all random no space."""
    seal, random = Seal(None), Random(1).randbytes(4 << 20)
    assert len(seal.close("a", random)) < len(random) + 1024
    for text in (1 << 20, 4 << 20):
        mixed = random[text:] + b"the same again, " * (text // 16)
        assert len(seal.close("a", mixed)) < len(mixed) - text * 0.9


def test_an_encrypted_object_is_good_for_its_own_name_and_key_only() -> None:
    sealed = Seal(KEY).close("a", b"content")
    assert b"content" not in sealed
    for seal, name in ((Seal(KEY), "b"), (Seal(bytes(32)), "a"), (Seal(None), "a")):
        with pytest.raises(StorageError):
            seal.open(name, sealed)
    assert Seal(KEY).digest(b"content") != Seal(None).digest(b"content")


def test_a_key_is_64_digits(tmp_path: Path) -> None:
    file = tmp_path / "key"
    file.write_text(KEY.hex() + "\n")
    assert read_key(file) == KEY
    for wrong in ("", "secret", KEY.hex()[:-2]):
        file.write_text(wrong)
        with pytest.raises(ConfigError, match="key"):
            read_key(file)
    with pytest.raises(ConfigError, match="No such file"):
        read_key(tmp_path / "nothing")


@pytest.mark.parametrize("line_end", ["", "\n", "\r\n"])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_key_is_the_same_in_every_encoding(
    tmp_path: Path, encoding: str, mark: str, line_end: str
) -> None:
    (tmp_path / "key").write_bytes((mark + KEY.hex() + line_end).encode(encoding))
    assert read_key(tmp_path / "key") == KEY


def test_key_files_of_earlier_releases_give_the_same_key(tmp_path: Path) -> None:
    def former(path: Path) -> bytes:
        return bytes.fromhex(path.read_text(encoding="ascii").strip())

    file, accepted = tmp_path / "key", 0
    for byte in (bytes([value]) for value in range(256)):
        digits = KEY.hex().upper().encode()
        for content in (byte + digits, digits[:2] + byte + digits[2:], digits + byte * (2 << 20)):
            file.write_bytes(content)
            try:
                expected = former(file)
            except ValueError:
                continue
            if len(expected) == len(KEY):
                assert read_key(file) == expected
                accepted += 1
    assert accepted == 26  # ten kinds of white space at either end, and six between the digits


def test_binary_key_file_is_refused_without_quoting_it(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(bytes(range(200, 232)))
    with pytest.raises(ConfigError, match=r"^cannot read the key: the file is not hexadecimal \("):
        read_key(tmp_path / "key")


def test_backups_are_read_with_their_key_only(tmp_path: Path) -> None:
    target = Target(str(tmp_path / "new"), create=True)
    first = Repository(target, KEY, create=True)
    assert Repository(target, KEY).id == first.id
    for key, said in ((None, "they are encrypted"), (bytes(32), "another key")):
        with pytest.raises(AccessError, match=said):
            Repository(target, key)


def test_who_makes_a_target_at_the_same_moment_gets_the_same(tmp_path: Path) -> None:
    def make(target: str) -> str:
        return Repository(Target(target, create=True), None, create=True).id

    with ThreadPoolExecutor(8) as pool:
        for number in range(20):
            assert len(set(pool.map(make, [str(tmp_path / str(number))] * 8))) == 1


def test_a_backup_does_not_end_with_another_key_than_the_target_has(tmp_path: Path) -> None:
    """Where the store cannot tell who was first, the key of the last one counts."""
    target = Target(str(tmp_path))
    ours = Repository(target, KEY, create=True)
    backup = record(1)
    ours.begin(Plan(**{field.name: getattr(backup, field.name) for field in fields(Plan)}))
    target.delete([ABOUT])
    Repository(target, bytes(32), create=True)
    with pytest.raises(AccessError, match="another key"):
        ours.finish(backup, [])


def test_a_damaged_record_hides_its_own_backup_alone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    repository = Repository(Target(str(tmp_path)), None, create=True)
    a, b = (add(repository, record(number)).id for number in (1, 2))
    (tmp_path / "backups" / a).write_bytes(b"")  # the power failed
    assert [backup.id for backup in repository.backups()] == [b]
    assert f"skipping backup {a}:" in caplog.text
    assert repository.ids() == [a, b], "it can be deleted"


def test_what_a_killed_process_left_in_a_folder_is_deleted(tmp_path: Path) -> None:
    target = Target(str(tmp_path))
    repository = Repository(target, None, create=True)
    name = f"pieces/{record(1).id}/{64 * '0'}"
    target.put(name, b"")
    part = tmp_path / f"{name}#1"
    part.touch()
    assert [found.name for found in target.list("pieces")] == [name]
    repository.sweep(timedelta(days=1))
    assert part.exists()
    repository.sweep(timedelta(0))
    assert not part.exists()


def test_only_the_folder_itself_is_touched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Others above it may not be readable for us."""
    synced: list[Path] = []
    monkeypatch.setattr("gateway.backup.directory._sync", synced.append)
    target = Target(str(tmp_path))
    for name in ("about", "pieces/a/b", "pieces/a/c"):
        target.put(name, b"")
    a = tmp_path / "pieces" / "a"
    assert synced == [
        *(tmp_path,),
        *(a, tmp_path / "pieces", tmp_path),
        *(a,),
    ]


def test_an_unknown_kind_of_target_is_refused() -> None:
    with pytest.raises(InvalidArgumentError, match="directory or an S3 bucket"):
        Target("ftp://host/folder")
