# SPDX-License-Identifier: BSD-3-Clause
"""The current build reads every byte that a released build stored, and continues to write."""

import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest
from compat import workload
from compat.embedded import FREE_PORTS, Embedded
from compat.releases import BUILD_TIMEOUT_S, CURRENT, LATEST, RELEASES, Build
from compat.workload import BLOCK, GIB, KIB, MIB, Change, Model
from support.process import runs, tail
from support.stack import processes_of
from support.tools import ROOT, run
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT_S)

# Name, size and the options of `volume create`.
VOLUMES = (
    ("plain", 2 * GIB, ()),
    ("dir/striped", GIB, ("--stripe-unit", "64K", "--stripe-count", "4")),
)


class Cluster(Embedded):
    """A cluster of one build. Its operations also update `models`, the expected content by name."""

    def __init__(
        self, build: Build, directory: Path, replicas: int, models: dict[str, Model]
    ) -> None:
        # The current build starts with its own default addresses, as after a real upgrade.
        addresses = () if build == CURRENT else FREE_PORTS
        options = ("--nbd", "none", "--wal-size", "128M", "--replicas", str(replicas))
        super().__init__(build, directory, *addresses, *options)
        self.build = build
        self.models = models

    def command(self, *arguments: str | Path) -> Any:
        """Runs this build's `copygate`."""
        words = (self.build.copygate, *self.client_options, "--json", *arguments)
        return json.loads(run(*words, timeout=LIMIT_S).stdout)

    def create_volumes(self) -> None:
        self.command("volume", "create", "dir", "--folder")
        for name, size, options in VOLUMES:
            self.command("volume", "create", name, str(size), *options)
            self.models[name] = Model(size)

    def send(self, requests: list[Change]) -> None:
        """Sends requests with this build's client."""
        run(
            *(self.build.python, "-P", "-m", "compat.workload", self.ready["mds"]),
            stdin=json.dumps(requests).encode(),
            env={"PYTHONPATH": str(ROOT / "tests")},
            timeout=5 * LIMIT_S,
        )
        for name, model in self.models.items():
            model.apply(request for request in requests if request.volume == name)

    def write(self, phase: int) -> None:
        """Changes every volume."""
        volumes = {name: model.size for name, model in self.models.items() if "@" not in name}
        self.send([c for name in volumes for c in workload.changes(name, volumes[name], phase)])

    def overwrite(self, seed: int) -> None:
        """Writes 512 KiB at a time across a chunk boundary. Each seed starts 1 MiB later."""
        offsets = range(seed * MIB, 40 * MIB, 512 * KIB)
        self.send([Change("plain", "write", at, 512 * KIB, at + seed) for at in offsets])

    def snapshot(self, name: str) -> None:
        self.command("snapshot", "create", name)
        self.models[name] = self.models[name.partition("@")[0]].copy()

    def clone(self, snapshot: str, name: str) -> None:
        self.command("clone", snapshot, name)
        self.models[name] = self.models[snapshot].copy()

    def compare(self) -> None:
        for name, model in self.models.items():
            model.compare(self.ready["mds"], name)

    def crash(self) -> None:
        """Kills all processes immediately after a write that only the log makes durable."""
        last = Change("plain", "write", 5 * BLOCK, BLOCK, seed=1)
        self.send([last])
        # A chunkserver that sees its parent exit would shut down cleanly.
        processes = processes_of(self.daemon.pid)
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in processes:
                os.kill(pid, number)
        wait_until(lambda: not any(map(runs, processes)), "the killed processes to exit")
        assert any(last.data in file.read_bytes() for file in self.data.glob("**/wal/segment-*"))


def has_snapshots(release: Build) -> bool:
    """Snapshots, clones and backups were released together."""
    return (release.site_packages / "gateway" / "backup").is_dir()


@pytest.mark.parametrize("ending", ["stopped", "killed"])
@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("release", RELEASES, indirect=True)
def test_released_store_keeps_every_byte_after_upgrade(
    release: Build, replicas: int, ending: str, data_folder: Path
) -> None:
    models: dict[str, Model] = {}
    with Cluster(release, data_folder, replicas, models) as old:
        old.create_volumes()
        old.write(0)
        if has_snapshots(release):
            old.snapshot("plain@checkpointed")
            old.clone("plain@checkpointed", "cloned")
        old.stop()
    # The clean stop wrote a checkpoint. The following changes come after it in the log.
    with Cluster(release, data_folder, replicas, models) as old:
        old.write(1)
        if has_snapshots(release):
            old.snapshot("dir/striped@logged")
        old.write(2)
        if ending == "killed":
            old.crash()
        else:
            old.stop()

    with Cluster(CURRENT, data_folder, replicas, models) as new:
        new.compare()
        new.snapshot("plain@upgraded")
        new.write(3)
        new.stop()
    with Cluster(CURRENT, data_folder, replicas, models) as new:
        new.compare()
        new.stop()


def has_parity(chunk: Path) -> bool:
    """Whether one of the slots, which have 20 KiB and are 32 KiB apart, is followed by parity."""
    with chunk.open("rb") as file:
        return any(any(os.pread(file.fileno(), BLOCK, at * KIB)) for at in (20, 52))


# Later releases write the parity themselves.
@pytest.mark.parametrize("release", RELEASES[:4], indirect=True)
def test_released_chunks_get_parity_without_being_read(release: Build, data_folder: Path) -> None:
    models: dict[str, Model] = {}
    with Cluster(release, data_folder, 1, models) as old:
        old.create_volumes()
        old.send([Change("plain", "write", n * 16 * MIB, BLOCK, seed=n) for n in range(4)])
        old.command("scrub", "--wait")  # the next periodic pass is a week away
        old.stop()
    chunks = list(old.data.glob("*/chunks/*/chunk_*"))
    assert len(chunks) == 4
    assert not any(map(has_parity, chunks))
    with Cluster(CURRENT, data_folder, 1, models) as new:
        wait_until(lambda: all(map(has_parity, chunks)), "the parity of all chunks")
        new.compare()
        new.stop()


def data_format(cluster: Cluster) -> int:
    [file] = cluster.data.glob("*/format")
    return int.from_bytes(file.read_bytes()[8:12], "little")


@pytest.fixture(scope="module")
def current_format(tmp_path_factory: pytest.TempPathFactory) -> int:
    with Cluster(CURRENT, tmp_path_factory.mktemp("fresh"), 1, {}) as fresh:
        return data_format(fresh)


def kill_during_migration(cluster: Cluster, moment: str) -> None:
    library = cluster.data.with_name("kill_at_migration.so")
    source = Path(__file__).with_name("kill_at_migration.c")
    run("cc", "-shared", "-fPIC", f"-DKILL_{moment.upper()}", "-o", library, source)
    daemon = cluster.daemon
    daemon.environment["LD_PRELOAD"] = f"{os.environ.get('LD_PRELOAD', '')} {library}"
    daemon.launch()
    try:
        assert daemon.wait() == -signal.SIGKILL, tail(daemon.log)
    finally:
        daemon.kill()


@pytest.mark.parametrize("moment", ["before_rename", "after_rename"])
@pytest.mark.parametrize(
    ("release", "old_format"),
    [("46a71d0", 1), ("f637c743", 2), ("40912317", 3), *((one, 4) for one in RELEASES[4:])],
    indirect=["release"],
)
def test_store_takes_large_overwrites_after_killed_migration(
    release: Build, old_format: int, current_format: int, moment: str, data_folder: Path
) -> None:
    models: dict[str, Model] = {}
    with Cluster(release, data_folder, 1, models) as old:
        old.command("volume", "create", "plain", str(GIB))
        models["plain"] = Model(GIB)
        old.overwrite(0)
        old.stop()
    with Cluster(release, data_folder, 1, models) as old:
        old.overwrite(1)
        old.write(0)
        old.send([Change("plain", "write", 200 * MIB, MIB, seed=2)])  # may bypass the log
        old.crash()
    assert data_format(old) == old_format

    if old_format != current_format:
        kill_during_migration(Cluster(CURRENT, data_folder, 1, models), moment)
        assert data_format(old) == (old_format if moment == "before_rename" else current_format)

    with Cluster(CURRENT, data_folder, 1, models) as new:
        assert data_format(new) == current_format
        new.compare()
        for seed in range(2, 7):  # more than the log holds
            new.overwrite(seed)
        new.crash()
    with Cluster(CURRENT, data_folder, 1, models) as new:
        new.compare()
        new.stop()


@pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "encrypted"])
@pytest.mark.parametrize("release", RELEASES[1:], indirect=True)
def test_released_backups_restore_every_byte_in_new_cluster(
    release: Build, encrypted: bool, data_folder: Path
) -> None:
    key_file = data_folder / "key"
    key_file.write_text("5a" * 32)
    key_file.chmod(0o600)
    target = (data_folder / "backups", *(("--key-file", key_file) if encrypted else ()))
    backups: dict[str, Model] = {}

    def back_up(cluster: Cluster, snapshot: str) -> Any:
        cluster.snapshot(snapshot)
        backup = cluster.command("backup", "create", snapshot, *target)
        backups[backup["id"]] = cluster.models[snapshot]
        return backup

    def restore_all(cluster: Cluster, prefix: str) -> None:
        for number, (backup, model) in enumerate(backups.items()):
            cluster.command("backup", "restore", *target, backup, f"{prefix}{number}")
            model.compare(cluster.ready["mds"], f"{prefix}{number}")

    with Cluster(release, data_folder / "old", 1, {}) as old:
        old.create_volumes()
        for phase in (0, 1):
            old.write(phase)
            back_up(old, f"plain@phase{phase}")
        old.stop()
    # The current build adds an incremental backup to those of the release.
    with Cluster(CURRENT, data_folder / "old", 1, old.models) as upgraded:
        released = list(backups)
        assert [b["id"] for b in upgraded.command("backup", "list", *target)] == released
        assert upgraded.command("backup", "verify", *target, "--deep")["backups"] == released
        upgraded.write(2)
        added = back_up(upgraded, "plain@phase2")
        assert added["base"] == released[-1]
        listed = upgraded.command("backup", "list", *target, "--volume", "plain")
        assert [(b["id"], b["cluster"]) for b in listed] == [(b, added["cluster"]) for b in backups]
        assert upgraded.command("backup", "prune", *target)["orphans"] == []
        upgraded.stop()
    with Cluster(CURRENT, data_folder / "new", 1, {}) as new:
        new.command("backup", "verify", *target, "--deep")
        restore_all(new, "restored")
        new.stop()
    assert len(backups) == 3
    if release.source.parent.name == LATEST:  # it also reads the new backup
        verified = run(release.copygate, "--json", "backup", "verify", *target, "--deep")
        assert json.loads(verified.stdout) == {"backups": sorted(backups), "faults": []}
