# SPDX-License-Identifier: BSD-3-Clause
"""Finds the volumes and file systems that `all_volumes` stands for."""

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from gateway.base.session import Session
from gateway.errors import AccessError
from gateway.fs import registry
from gateway.records import Volume
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.unfinished import CLONE, LAZY_RESTORE, REPLICAS
from gateway.volume_rules import is_file_system_data
from gateway.volumes.names import volume_path
from gateway.volumes.namespace import walk

LISTINGS = 3
"""Volumes that come and go during a listing can make it seem incomplete."""


@dataclass(frozen=True, slots=True)
class FileSystem:
    """The directory of a file system. It can outlast the file system."""

    name: str
    owner: str
    has_volume: bool

    @property
    def path(self) -> str:
        return f"{registry.DIRECTORY}/{self.name}"


class Selection:
    """What the cluster has, as of the last `read`."""

    def __init__(self, session: Session, exclude: Sequence[str]) -> None:
        self._session = session
        self._omitted = [REPLICAS, *(volume_path(pattern).rstrip("/") for pattern in exclude)]
        self._directories: dict[str, Volume] = {}
        self.volumes: dict[str, Volume] = {}
        """All of them, by path."""

    def read(self) -> None:
        entries = walk(self._session, "/", recursive=True, all_owners=True)
        found = {path: item for path, item in entries if not path.startswith(f"/{RECYCLE_BIN}/")}
        self.volumes = {path: item for path, item in found.items() if not item.is_folder}
        self._directories = {path: item for path, item in found.items() if item.is_folder}

    def read_all(self) -> int:
        """Returns the number of volumes that the cluster counts, but does not list."""
        session, hidden = self._session, 0
        for _ in range(LISTINGS):
            before = session.status().volumes
            self.read()
            hidden = min(before, session.status().volumes) - len(self.volumes)
            if hidden <= 0 or registry.is_scoped(session):
                return 0
        return hidden

    def is_excluded(self, path: str) -> bool:
        return any(fnmatchcase(path, p) or fnmatchcase(path, f"{p}/*") for p in self._omitted)

    def selected(self, notify: Callable[[str], None]) -> dict[str, Volume]:
        """Omits the unfinished volumes that no client can have written to."""
        found = {}
        for path, item in self.volumes.items():
            if self.is_excluded(path) or is_file_system_data(path, item.size):
                continue
            if item.unfinished in ("", LAZY_RESTORE, CLONE):
                found[path] = item
            else:
                notify(f"{path} is not backed up: unfinished {item.unfinished}")
        return found

    def file_systems(self) -> list[FileSystem]:
        """Those that are not excluded."""
        if (top := self._directories.get(registry.DIRECTORY)) is None:
            return []
        owners = {}
        with contextlib.suppress(AccessError):  # the directories still name them
            placed = registry.placements(self._session.as_owner(top.owner))
            owners = dict.fromkeys(placed, top.owner)
        for path, item in self._directories.items():
            if path.rpartition("/")[0] == registry.DIRECTORY and registry.is_name(item.name):
                owners[item.name] = item.owner
        stored = {
            p.split("/")[2] for p, v in self.volumes.items() if is_file_system_data(p, v.size)
        }
        found = (FileSystem(name, owner, name in stored) for name, owner in sorted(owners.items()))
        return [one for one in found if not self.is_excluded(one.path)]
