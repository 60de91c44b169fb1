# SPDX-License-Identifier: BSD-3-Clause
"""Refuses a file that is valid alone, but is only an older state or a part of its disk."""

import contextlib
import os
import re
import shlex
from collections.abc import Iterable
from pathlib import Path

from gateway.images import compression, family, formats, parallels, parts
from gateway.images.errors import ImageError
from gateway.images.streams import File, Head

_NAMES_MAX = 8


def check(image: Path) -> None:
    """Raises ImageError, and names the files to import instead."""
    files = family.around(image)
    if (role := files.role(image)) and role.is_split:
        raise parallels.split_refusal()
    _check_current(image, files)
    if role and role.parent and formats.split_compression(image.name)[1]:
        raise parallels.packed_refusal(image, role.parent)
    for path in dict.fromkeys([image, image.resolve()]):
        _check_unsplit(path, files)
    _check_unreadable(image, files)


def _check_current(image: Path, files: family.Family) -> None:
    owners, current = files.owners(image), files.current(image)
    is_part = not all(files.links[owner].is_wrapper for owner in owners)
    if not is_part and all(one.resolve() == image.resolve() or one in owners for one in current):
        return
    names = _shown(current[:_NAMES_MAX], ", ") + (", ..." if len(current) > _NAMES_MAX else "")
    which = names if len(current) == 1 else "the one that its virtual machine uses"
    if any(formats.split_compression(path.name)[1] for path in (image, *current)):
        which += ", after you have unpacked the files,"
    advice = f"import {which} with --allow-backing-file"
    if is_part:
        raise ImageError(f"the file is only one extent of the disk {names}", hint=advice)
    raise ImageError(
        f"the image is an older state of its disk: a checkpoint, snapshot or overlay has the later "
        f"writes: {names}",
        hint=f"{advice}; for this older state, such as a base image, add --as-is",
    )


def _check_unsplit(image: Path, files: family.Family) -> None:
    with contextlib.ExitStack() as stack:

        def head(name: str) -> File:
            path = image.with_name(name)
            if path in files.unreadable and isinstance(files.unreadable[path], OSError):
                return Head(b"", path)
            return compression.unpacked(stack.enter_context(family.opened(path)))

        names = {path.name for path in (image, *files.links) if path.parent == image.parent}
        found = parts.find(image.name, names, head)
    if found is None:
        return
    paths = [image.with_name(name) for name in found.names]
    if not found.is_complete:
        advice = "a part is missing: get all parts, and join them with `cat`"
    elif formats.suffix_of(found.names[0]) == "z01":
        advice = f"unpack {_shown(paths[-1:], '')} with 7-Zip, and import the disk in it"
    else:
        advice = f"run `cat {_shown(paths, ' ')} | copygate import - VOLUME`"
    others = [path for path in paths if path != image]
    raise ImageError(
        "the image is only one part of a split file"
        + (f": another part is {_shown(others[:1], '')}" if others else ""),
        hint=f"{advice}; if the file is a whole disk, add --as-is",
    )


def _check_unreadable(image: Path, files: family.Family) -> None:
    """A file that cannot be read may be a snapshot if it is named like one."""
    stem = re.escape(Path(formats.split_compression(image.name)[0]).stem)
    for path, error in files.unreadable.items():
        pattern = rf"{stem}(_.+\.avhdx?|-[0-9]{{6}}\.vmdk)"
        if isinstance(error, OSError):
            pattern += rf"|{stem}([-_.].+\.(qcow2|qed)|\.snap.*)|\{{.+\}}\.(vdi|vhd|vmdk)"
        is_descriptor = path.name == parallels.DESCRIPTOR and formats.suffix_of(image.name) in (
            "parallels",
            "hdd",
        )
        if path != image and (is_descriptor or re.fullmatch(pattern, path.name, re.I)):
            reason = error.strerror if isinstance(error, OSError) else error.message
            raise ImageError(
                f"cannot read {_shown([path], '')}, which may belong to a checkpoint or snapshot "
                f"of the image: {reason}",
                hint="make that file readable; to ignore it, add --as-is",
            )


def _shown(paths: Iterable[Path], separator: str) -> str:
    """For a shell in the current directory."""
    try:
        here = Path.cwd()
    except FileNotFoundError:
        here = Path("/proc")
    names = (str(p.relative_to(here) if p.is_relative_to(here) else p) for p in paths)
    return separator.join(shlex.quote(f".{os.sep}{n}" if n.startswith("-") else n) for n in names)
