# SPDX-License-Identifier: BSD-3-Clause
"""Which files of a directory or an archive are snapshots and parts of which others."""

import contextlib
import functools
import os
import unicodedata
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path, PureWindowsPath

from gateway import cancellation, filestat
from gateway.images import compression, formats, parallels, qcow, vdi, vhd, vhdx, vmdk
from gateway.images.errors import ImageError
from gateway.images.formats import FIXED_VHD, SECTOR
from gateway.images.links import Links
from gateway.images.streams import File

_READERS: dict[str, Callable[[File], Links]] = {
    "qcow": qcow.links,
    "qcow2": qcow.links,
    "qed": qcow.qed_links,
    "vdi": vdi.links,
    "vhd": vhd.links,
    FIXED_VHD: vhd.links,
    "vhdx": vhdx.links,
    "vmdk": vmdk.links,
}
_SNAPSHOTS = "[Ss]napshots"


def kind_of(file: File) -> str:
    """What a file is according to its first and last bytes."""
    tail = formats.by_tail(file.peek(SECTOR, file.size - SECTOR), file.size)
    return tail or formats.by_head(file.peek(formats.HEAD_BYTES))


def links_of(file: File, kind: str) -> Links:
    """Raises ImageError for a damaged header."""
    if kind == "bochs" and file.peek(8, 48) == b"Undoable":  # only its name shows its parent
        return Links(has_parent=True, parent_names=(file.path.stem,))
    return _READERS[kind](file) if kind in _READERS else Links()


class Family:
    """A set of files. It reads no file that one of them names."""

    def __init__(self, real: Callable[[Path], Path | None]) -> None:
        """`real` gives one path for all spellings of a file, and None if it does not exist."""
        self._real = real
        self.links: dict[Path, Links] = {}
        self._roles: dict[Path, parallels.Role] = {}
        self.unreadable: dict[Path, OSError | ImageError] = {}
        self._by_real: dict[Path | None, Path] = {}
        self._by_name: dict[tuple[Path, str], set[Path]] = defaultdict(set)

    def add(
        self, path: Path, opener: Callable[[], contextlib.AbstractContextManager[File]]
    ) -> None:
        """Reads a file's header, also through compression if it is named like a disk."""
        known = self._by_real.setdefault(self._real(path), path)
        plain = formats.split_compression(path.name)[0]
        self._by_name[path.parent, _folded(plain)].add(known)
        if known in self.links:
            return
        self.links[path] = Links()
        try:
            with opener() as file:
                if path.name == parallels.DESCRIPTOR:
                    self._roles |= parallels.roles(file)
                elif formats.suffix_of(plain) != formats.RAW:  # a guest can write any header
                    head = compression.unpacked(file) if formats.has_disk_suffix(plain) else file
                    self.links[path] = links_of(head, kind_of(head))
        except (OSError, ImageError) as error:
            self.unreadable[path] = error

    def role(self, path: Path) -> parallels.Role | None:
        """What a Parallels descriptor states about a file, which may have been compressed since."""
        for one in (path, self._real(path) or path) if self._roles else ():
            if role := self._roles.get(one.parent / formats.split_compression(one.name)[0]):
                return role
        return None

    def find(self, referrer: Path, name: str) -> Path | None:
        """The file that an image names. After a copy from another system, it is next to it."""
        alike = [p for p in self._alike(referrer, name) if _folded(p.name) == _folded(name)]
        return self._exact(referrer, name) or (alike[0] if len(alike) == 1 else None)

    def _exact(self, referrer: Path, name: str) -> Path | None:
        for spelling in (name, name.replace("\\", "/")):
            if real := self._real(referrer.parent / spelling):
                return self._by_real.get(real, real)
        return None

    def _alike(self, referrer: Path, name: str) -> list[Path]:
        found = self._by_name.get((referrer.parent, _folded(name)), ())
        return sorted(path for path in found if path != referrer)

    def parents(self, child: Path, links: Links) -> list[Path]:
        """The candidates. One that is named exactly counts even if it has changed since."""
        if (role := self.role(child)) and role.parent:
            return [role.parent]
        exact = [path for name in links.parent_names if (path := self._exact(child, name))]
        exact = [path for path in exact if path != child][:1]
        alike = [path for name in links.parent_names for path in self._alike(child, name)]
        if not links.parent_ids:
            return exact or list(dict.fromkeys(alike))

        def having(ids: frozenset[str], paths: Iterable[Path]) -> list[Path]:
            return [p for p in paths if p != child and self.links.get(p, Links()).ids & ids]

        named = having(links.parent_ids, [*exact, *alike])[:1]
        return named or exact or having(links.parent_ids - {vmdk.INITIAL_ID}, self.links)

    def _bases(self, child: Path) -> list[Path]:
        """Its parents and their copies: in a copied directory, absolute names lead back."""
        parents = self.parents(child, self.links[child])
        elsewhere = (one for one in parents if one.parent != child.parent)
        copied = (one for one in elsewhere if self._real(one.parent / child.name))
        return [*parents, *(copy for one in copied for copy in self._alike(child, one.name))]

    @functools.cached_property
    def _dependants(self) -> dict[Path, set[Path]]:
        found = defaultdict(set)
        for path, links in self.links.items():
            needed = self._bases(path)
            for name in links.parts:
                needed += [exact] if (exact := self._exact(path, name)) else self._alike(path, name)
            for other in set(needed) - {path}:
                found[other].add(path)
        return found

    def current(self, path: Path) -> list[Path]:
        """The files that build on this one, and on which no other builds. Or the file itself."""
        if role := self.role(path):
            return [role.top or path]
        seen, waiting = {path}, [path]
        while waiting:
            new = self._dependants.get(waiting.pop(), set()) - seen
            seen |= new
            waiting += new
        return sorted(one for one in seen if one not in self._dependants) or [path]

    def owners(self, path: Path) -> list[Path]:
        """The images that store their data in this file."""
        return sorted(one for one in self._dependants.get(path, ()) if path not in self._bases(one))


def around(image: Path) -> Family:
    """An image and the files where hypervisors put its snapshots and its parent."""
    family = Family(_real)
    family.add(image, functools.partial(opened, image))
    for folder in dict.fromkeys([*_folders(image.parent), *_folders(image.resolve().parent)]):
        for path in _files(folder):
            cancellation.check()
            family.add(path, functools.partial(opened, path))
    return family


def _files(folder: Path) -> Iterator[Path]:
    """Listing them does not touch the mount points among them."""
    absent = contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError)
    with absent, os.scandir(folder) as entries:
        for entry in sorted(entries, key=lambda entry: entry.name):
            with contextlib.suppress(OSError):  # a link can lead anywhere
                if entry.is_file():
                    yield folder / entry.name


def _folders(folder: Path) -> Iterator[Path]:
    """VirtualBox has Snapshots below the disk. Hyper-V had Snapshots/GUID next to its directory."""
    yield folder
    homes = [folder]
    if folder.match(_SNAPSHOTS):
        yield folder.parent
    elif folder.parent.match(_SNAPSHOTS):
        yield from (folder.parents[1], folder.parents[1] / "Virtual Hard Disks")
    elif folder.name.lower() == "virtual hard disks":
        homes.append(folder.parent)
    for home in homes:
        for snapshots in filestat.matching(home, _SNAPSHOTS):
            yield from (snapshots, *filestat.matching(snapshots, "*-*-*-*-*"))


@contextlib.contextmanager
def opened(path: Path) -> Iterator[File]:
    """Does not block if the path has become a FIFO."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield File(descriptor, path)
    finally:
        os.close(descriptor)


def _real(path: Path) -> Path | None:
    with contextlib.suppress(OSError, ValueError):
        return path.resolve(strict=True)
    return None


def _folded(name: str) -> str:
    """The last part of a path, as Windows and macOS compare it."""
    return unicodedata.normalize("NFC", PureWindowsPath(name).name).casefold()
