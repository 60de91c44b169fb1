# SPDX-License-Identifier: BSD-3-Clause
"""Compares a file system's metadata with its data, and reclaims leaked space."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass

from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.base.streams import parallel
from gateway.errors import FencedError, NoSpaceError
from gateway.fs import layout, stage, structure
from gateway.fs.data.slices import Slices
from gateway.fs.layout import Span
from gateway.fs.link import BlockingLink
from gateway.fs.manage import claim_volume, open_link
from gateway.fs.moment import Moment, capture
from gateway.fs.salvage import Paths, Salvage
from gateway.fs.service import incomplete, ownership
from gateway.mds.store import Space
from gateway.proto import fs_pb2 as pb

STREAMS = 8
PROBLEMS_MAX = 1000
PATH_BYTES = 255


@dataclass(frozen=True)
class Checked:
    ok: bool
    problems: tuple[str, ...]
    """Inconsistencies of the metadata; at most a thousand."""
    damaged_files: tuple[str, ...]
    """Some of their data is missing or unreadable, or has a wrong checksum."""
    files: int
    slices: int
    leaked_bytes: int
    reclaimed_bytes: int
    """Leaks are kept in a dry run, and if the metadata has problems."""


def check(
    cluster: Session,
    name: str,
    *,
    deep: bool = False,
    dry_run: bool = False,
    monitor: Monitor,
    record: pb.FileSystem | None = None,
) -> Checked:
    """The file system can stay in use. `deep` reads all data and verifies its checksums.
    `record` names another endpoint for the data."""
    with open_link(cluster, name) as link:
        system = record or link.describe().file_system
        if not dry_run and claim_volume(link, system).volume_claim.is_foreign:
            raise FencedError(ownership.refusal_of(system), hint=ownership.hint_for(system))
        opened = Slices.open(cluster, system, read_only=dry_run)
        with contextlib.closing(opened) as slices:
            is_full = False
            try:
                if system.stage_id and not dry_run:  # first, so that stuck slices are known
                    slices.open_stage(cluster, system, read_only=True)
                    stage.drain(link, slices, monitor)
            except NoSpaceError:
                is_full = True
            with capture(link, monitor) as moment:
                slices.open_stage(cluster, moment.description.file_system, read_only=dry_run)
                checked, leaks, damaged = _compare(
                    moment, slices, monitor, deep=deep, dry_run=dry_run
                )
                if not dry_run and (damaged or deep):
                    _record(link, moment, damaged, deep=deep)
            if not dry_run and not checked.problems:
                for place, spans in leaks.items():
                    place.backend.delete(spans)
                _collect_garbage(link, slices, monitor)
                if is_full:
                    stage.drain(link, slices, monitor)
        return checked


def _compare(
    moment: Moment, slices: Slices, monitor: Monitor, *, deep: bool, dry_run: bool
) -> tuple[Checked, dict[Slices, list[Span]], Paths]:
    """An address that is reserved, unused and not held by a session can never come into use."""
    found = structure.Structure(moment.records, moment.description)
    monitor.report("listing the data", 0, None)
    addresses = 0, moment.description.file_system.next_address
    stored = sorted(slices.backend.stored(addresses))
    present, leaks = layout.merged(stored), {slices: _beyond(stored, found.slices + found.pending)}
    if moment.description.file_system.data:  # an object that is too long is damaged, not leaked
        leaks[slices] = sorted(set(leaks[slices]).intersection(stored))
    in_stage = []
    if slices.stage is not None:
        in_stage = layout.merged(slices.stage.backend.stored(addresses))
        leaks[slices.stage] = _beyond(in_stage, found.staged)
    stuck, salvage = set(), Salvage(slices)

    def suspects() -> Iterator[tuple[int, pb.Slice]]:
        shown = (pair for pair in structure.chunks(moment.records) if not found.is_cut(*pair))
        parts = ((n, part) for n, chunk in shown for part in chunk.slices)
        for done, (number, part) in enumerate(parts):
            monitor.report("data", done, len(found.slices), "slices")
            if is_stuck := part.staged_s == layout.STUCK:
                stuck.add(number)
            lacking = layout.outside(layout.span_of(part), in_stage if part.staged_s else present)
            if deep or is_stuck or any(lacking):
                yield number, part

    def damaged_inode(suspect: tuple[int, pb.Slice]) -> int | None:
        return None if salvage.read_slice(suspect[1]) else suspect[0]

    damaged = set(filter(None, parallel(damaged_inode, suspects(), STREAMS)))
    salvage.rule_out_outage()
    moment.step(pb.Dump.HOLD)  # otherwise missing data may have been deleted rightly
    found.problems += [
        f"data of {path} cannot leave the stage: another object may have its address"
        for path in sorted(found.paths(stuck - damaged).values())
    ]
    leaked = sum(map(layout.size_of, leaks.values()))
    paths = found.paths(damaged)
    checked = Checked(
        ok=not found.problems and not damaged,
        problems=tuple(found.problems[:PROBLEMS_MAX]),
        damaged_files=tuple(sorted(paths.values())),
        files=moment.description.totals.linked.inodes,
        slices=len(found.slices),
        leaked_bytes=leaked,
        reclaimed_bytes=0 if dry_run or found.problems else leaked,
    )
    return checked, leaks, {number: os.fsencode(path) for number, path in paths.items()}


def _record(link: BlockingLink, moment: Moment, damaged: Paths, *, deep: bool) -> None:
    """Tells the service, so that the status shows the damage."""
    records = moment.records(Space.FS_INODES) if damaged else ()
    inodes = (pb.Inode.FromString(record.value) for record in records)
    found = sorted((one for one in inodes if one.id in damaged), key=lambda one: not one.nlink)
    losses = [
        pb.Loss(
            inode=one.id,
            at=pb.Name(name=b"/" + damaged[one.id].removeprefix(b"/")[:PATH_BYTES]),
            data_version=one.data_version,
        )
        for one in found[: incomplete.DAMAGED_MAX]
    ]
    if any(one.nlink for one in found[incomplete.DAMAGED_MAX :]):
        losses.append(pb.Loss(inode=layout.ROOT))
    values = pb.FileSystem(uuid=moment.description.file_system.uuid)
    fields = ["damage", "all_damage"] if deep else ["damage"]
    link.call(configure=pb.Configure(values=values, fields=fields), losses=losses)


def _beyond(stored: list[Span], known: list[Span]) -> list[Span]:
    holes = layout.merged(known)
    return [leak for span in stored for leak in layout.outside(span, holes)]


def _collect_garbage(link: BlockingLink, slices: Slices, monitor: Monitor) -> None:
    """Does the work of the mounts, of which there may be none."""
    while garbage := link.call(get_work=pb.Page()).garbage:
        monitor.check()
        slices.reclaim(garbage)
        link.call(reclaimed=pb.Keys(keys=[one.key for one in garbage]))
