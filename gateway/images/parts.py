# SPDX-License-Identifier: BSD-3-Clause
"""Recognises the parts of a file that was split. They have no headers, so their names count."""

import re
import string
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from gateway.images import formats, raw
from gateway.images.streams import File

_SUFFIXES = r"(?P<after>(?:\.[a-z][a-z0-9]*)*)"
_NUMBERED = tuple(
    re.compile(pattern, re.I | re.S)
    for pattern in (
        rf"(?P<before>.*(?:\.|(?:part|chunk|split)[-_.]?))(?P<count>[0-9]{{1,9}}){_SUFFIXES}",
        r"(?P<before>.*-f)(?P<count>[0-9]{3})(?P<after>\.vmdk)",
        r"(?P<before>.*\.(?:img|raw|dd|iso|gz|xz|zst|bz2)[-_]?)(?P<count>[0-9]{1,9})(?P<after>)",
        r"(?P<before>.*?)(?P<count>[0-9]{2,9})(?P<after>)",
    )
)
"""Not disk-1.img or disk1: these are the usual names for the disks of one machine."""
_LATER_PART = re.compile(
    r"(\.0(?!0[01])[0-9]{2}|-f(?!001)[0-9]{3}\.vmdk|\.part0*(?![01]$)[1-9][0-9]*|\.v0[1-9])$", re.I
)
"""These names show a part even if the others are missing."""
_TO_DIGITS = str.maketrans(string.ascii_lowercase, (string.digits + string.ascii_lowercase)[:26])


@dataclass(frozen=True)
class Parts:
    """The files that belong together."""

    names: list[str]
    """In order."""
    is_complete: bool
    """Whether no part is missing before the last one."""


def find(name: str, names: Collection[str], head: Callable[[str], File]) -> Parts | None:
    """The parts among `names`, if `name` is one. `head` gives the unpacked start of a file."""
    for series in _series(name, names):
        _add_unnumbered(series, names, head)
        if name not in series.values():
            continue
        order = sorted(series)
        ordered = [series[number] for number in order]
        if len(ordered) == 1:
            if _LATER_PART.search(name) and not _is_start(head(name)):
                return Parts(ordered, is_complete=False)
        elif _continues(head(ordered[0]), head(ordered[1] if name == ordered[0] else name)):
            begins = order[0] == 0 or (order[0] == 1 and not ordered[0].lower().endswith("ab"))
            return Parts(ordered, begins and order[-1] - order[0] == len(order) - 1)
    return None


def _add_unnumbered(
    series: dict[int, str], names: Collection[str], head: Callable[[str], File]
) -> None:
    """disk.img can continue in disk.img.1. Usually it is the joined file, or another copy."""
    first = series.get(1, "").rpartition(".")[0]
    if 0 in series or first not in names:
        return
    if _is_start(head(first)) and not _is_start(head(series[1])):
        series[0] = first


def _is_start(file: File) -> bool:
    head = file.peek(formats.HEAD_BYTES)
    return formats.by_head(head) != formats.RAW or raw.is_start(head)


def _continues(first: File, later: File) -> bool:
    """Numbered files that each start like a disk are separate disks, unless the first is cut."""
    is_cut = first.is_whole and raw.needed_bytes(first.peek(formats.HEAD_BYTES)) > first.size
    return is_cut or not _is_start(later)


def _series(name: str, names: Collection[str]) -> Iterator[dict[int, str]]:
    """For each way to read a counter in `name`, the files by their number."""
    if found := re.fullmatch(r"(.*)\.(?:(v)hd|(z)ip|([vz])[0-9]{2})", name, re.I | re.S):
        # Virtual PC continues .vhd in .v01, and zip ends .z01 with .zip.
        letter = (found[2] or found[3] or found[4]).lower()
        series = {
            int(n): one for n, one in _counters(names, f"{found[1]}.{letter}", "[0-9]{2}", "")
        }
        for main, one in _counters(names, f"{found[1]}.", "vhd" if letter == "v" else "zip", ""):
            series[0 if main == "vhd" else max(series, default=-1) + 1] = one
        yield series
        return
    for found in filter(None, (pattern.fullmatch(name) for pattern in _NUMBERED)):
        counters = dict(_counters(names, found["before"], "[0-9]{1,9}", found["after"]))
        if any(count.startswith("0") or count == "1" for count in counters):  # not years
            # GNU split continues 89 with 9000.
            shift = {count: 8910 for count in counters if "89" in counters and int(count) >= 9000}
            yield {int(count) - shift.get(count, 0): one for count, one in counters.items()}
    if counters := dict(_counters(names, f"{name}.", "[0-9]{1,3}", "")):
        yield {int(count): one for count, one in counters.items()}
    for end in [len(name), *(at for at, char in enumerate(name) if char == ".")]:
        for width in range(min(end, 5), 1, -1):
            series = _lettered(names, name[: end - width], width, name[end:])
            if name in series.values() and len(series) > 1:
                yield series
                break


def _lettered(names: Collection[str], before: str, width: int, after: str) -> dict[int, str]:
    """aa, ab and so on. GNU split continues yz with zaaa."""
    series = {
        int(count[-width - 1 :].translate(_TO_DIGITS), 26) + 650 * (len(count) > width): one
        for count, one in _counters(names, before, f"[a-z]{{{width}}}|z[a-z]{{{width + 1}}}", after)
    }
    # A gap is a missing part, but a distant suffix such as gz is another file.
    near = {number: one for number, one in series.items() if number < len(series) + 4}
    return near if near.keys() & {0, 1} else {}


def _counters(
    names: Collection[str], before: str, counter: str, after: str
) -> Iterator[tuple[str, str]]:
    pattern = re.compile(f"{re.escape(before)}({counter}){re.escape(after)}", re.I | re.A)
    return ((found[1].lower(), name) for name in names if (found := pattern.fullmatch(name)))
