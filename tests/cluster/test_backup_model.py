# SPDX-License-Identifier: BSD-3-Clause
"""Two clusters share a target with foreign files, while clocks jump and backups are interrupted."""

import contextlib
import hashlib
import itertools
import random
import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from support import restore_backup
from support.tools import same
from support.up import Up

from gateway.api.backups import Backups
from gateway.api.volumes import Volumes
from gateway.backup.about import ABOUT
from gateway.backup.names import new_id
from gateway.backup.operations import plan as backup_plan
from gateway.backup.operations.results import BackupInfo
from gateway.base.session import Session
from gateway.errors import InvalidArgumentError, OperationCancelledError
from gateway.proto import cluster_pb2 as cl
from gateway.records import Snapshot
from gateway.volumes import snapshots

MIB = 1 << 20
USED = 9 * MIB
"""Only so much of a volume is written."""
FOLDERS = ("backups", "maps", "pieces", "unfinished", "deleted", "damaged", "history")
_numbers = itertools.count()


@pytest.fixture(scope="module")
def sessions(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Session]]:
    with contextlib.ExitStack() as stack:
        ups = [stack.enter_context(Up(tmp_path_factory.mktemp("up"))) for _ in range(2)]
        yield [stack.enter_context(Session(up.ready["mds"], up.ready["mds_grpc"])) for up in ups]


class Site:
    """A cluster, and the expected content of its volumes and of their backups."""

    def __init__(self, session: Session, target: Path, names: list[str]) -> None:
        self.session, self.target = session, target
        self.backups = Backups(session, str(target))
        self.cluster = session.call(cl.ClusterStatusRequest()).cluster_uuid
        self.volumes = {name: bytearray(USED) for name in names}
        self.states: dict[str, bytes] = {}
        """The hash of each snapshot that a backup began with, by its path, oldest first."""
        for name in names:
            Volumes(session).create(name, 1 << 30)

    def write(self, pick: random.Random, name: str, count: int) -> None:
        with self.session.core() as core, core.open_volume(name) as volume:
            for _ in range(count):
                length = 4096 * pick.choice((1, 1, 2, 16, 300))
                offset = 4096 * pick.randrange((USED - length) // 4096)
                trimmed = pick.random() < 0.3
                data = bytes(length) if trimmed else pick.randbytes(length)
                self.volumes[name][offset : offset + length] = data
                if trimmed:
                    volume.trim(length, offset)
                else:
                    volume.pwrite(data, offset)

    def back_up(self, *, full: bool = False, interrupted: bool = False) -> None:
        cancel = threading.Event()
        with contextlib.suppress(OperationCancelledError):
            made = self.backups.create_group(
                list(self.volumes),
                full=full,
                cancel=cancel,
                progress=lambda _: cancel.set() if interrupted else None,
            )
            assert len({backup.snapshot.partition("@")[2] for backup in made}) == 1
            assert [b.snapshot for b in made] == [s for v in self.volumes for s in self.live(v)]
            assert not any(backup.snapshot in self.states for backup in made), "a stale state"
        for name, content in self.volumes.items():
            for snapshot in self.live(name):
                self.states.setdefault(snapshot, hashlib.sha256(content).digest())
            assert len(self.live(name)) <= 2

    def live(self, name: str) -> list[str]:
        return [s.path for s in snapshots.of_volume(self.session, name) if not s.is_being_deleted]

    def listed(self, name: str) -> tuple[BackupInfo, ...]:
        return self.backups.list(name, cluster=self.cluster)

    def check(self, image: Path) -> None:
        for name in self.volumes:
            snapshots = [backup.snapshot for backup in self.listed(name)]
            assert snapshots == [path for path in self.states if path in snapshots]
            for backup in self.listed(name):
                restore_backup.restore(self.target, backup.id, image, b"")
                with image.open("rb") as file:
                    assert hashlib.sha256(file.read(USED)).digest() == self.states[backup.snapshot]

    def restored(self, backup: str) -> bytes:
        new = f"restored{next(_numbers)}"
        self.backups.restore(backup, new)
        with self.session.core() as core, core.open_volume(new, read_only=True) as volume:
            return bytes(volume.pread(USED, 0))


def add_foreign_files(target: Path, backup: str) -> list[Path]:
    names = ("notes.txt", "photo#1", "2025/plan", f"{backup}.bak", f"{backup} copy/{'0' * 64}")
    paths = [target / folder / name for folder in FOLDERS for name in names]
    paths += [target / folder / backup / "Thumbs.db" for folder in ("pieces", "unfinished")]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("foreign")
    return paths


@pytest.mark.timeout(300)
def test_every_listed_backup_restores_its_state(
    sessions: list[Session], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pick, target, names = random.Random(1), tmp_path / "target", ["db", "log"]
    sites = [Site(session, target, names) for session in sessions]
    error, real = timedelta(0), Snapshot.of

    def misdated(*arguments: object) -> Snapshot:
        snapshot = real(*arguments)
        return replace(snapshot, created=snapshot.created + error)

    monkeypatch.setattr(Snapshot, "of", misdated)
    monkeypatch.setattr(backup_plan, "new_id", lambda now: new_id(now + error))
    for site in sites:
        site.back_up()
    foreign = add_foreign_files(target, sites[0].listed(names[0])[0].id)
    for step in range(12):
        site, error = pick.choice(sites), timedelta(days=pick.choice((-4000, -1, 0, 30)))
        for name in names:
            site.write(pick, name, pick.choice((1, 10, 40)))
        if step == 6:
            (target / ABOUT).unlink()
        site.back_up(full=pick.random() < 0.2, interrupted=step % 3 == 1)
        if step % 2:
            latest = [s.listed(name)[-1] for s in sites for name in names]
            site.backups.prune(**pick.choice(({"keep": "2d"}, {"keep_last": 2})))
            assert [s.listed(name)[-1] for s in sites for name in names] == latest
            for one in sites:
                one.check(tmp_path / "image")

    for site in sites:
        site.back_up()
        with pytest.raises(InvalidArgumentError, match="2 different volumes"):
            site.backups.restore(names[0], "ambiguous")
        assert same(site.restored(site.listed(names[0])[-1].id), site.volumes[names[0]])
        site.check(tmp_path / "image")
    backups = sites[0].backups
    assert backups.verify(deep=True).ok
    backups.prune(*(backup.id for backup in backups.list()))
    assert {path for path in target.rglob("*") if path.is_file()} == {target / ABOUT, *foreign}


def test_known_damage_is_repaired_and_unknown_damage_is_avoided_by_full_backup(
    sessions: list[Session], tmp_path: Path
) -> None:
    site, pick = Site(sessions[0], tmp_path, ["rotting"]), random.Random(3)
    backups = site.backups
    site.write(pick, "rotting", 40)
    first = backups.create("rotting")
    piece = max((tmp_path / "pieces" / first.id).iterdir(), key=lambda path: path.stat().st_size)
    rotten = bytes(piece.stat().st_size)
    piece.write_bytes(rotten)
    assert not backups.verify(deep=True).ok
    backups.create("rotting")
    assert backups.verify(deep=True).ok, "the older backup is repaired too"

    piece.write_bytes(rotten)
    full = backups.create("rotting", full=True)
    assert (full.base, full.read) == ("", first.read)
    assert backups.create("rotting").base == full.id
    assert same(site.restored("rotting"), site.volumes["rotting"])
