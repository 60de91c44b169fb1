# SPDX-License-Identifier: BSD-3-Clause
"""Carries the records of a file system to another service. See service/moves.py for the rules."""

import contextlib
import threading
from collections.abc import Iterator
from typing import Any

from gateway.base import loop
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.errors import BusyError, CopygateError, UnavailableError
from gateway.fs import link, registry, services
from gateway.fs.link import BlockingLink
from gateway.fs.manage import open_link
from gateway.fs.report import FileSystemInfo, info_of
from gateway.fs.service.systems import LASTING
from gateway.proto import fs_pb2 as pb
lazy from gateway.fs.data import objects

BRIEF_S = 3.0
"""The services undo a failed move by themselves, so the command does not insist."""
Step = pb.MoveStep


def move(cluster: Session, name: str, service: str, monitor: Monitor) -> FileSystemInfo:
    """Does nothing if the file system is on that service, besides ending an unfinished move."""
    destination = services.named(cluster, name, service)
    with open_link(cluster, name) as source, BlockingLink(cluster, name, destination) as target:
        system = source.describe().file_system
        if registry.name_of(source.registration) == service:
            if system.move.phase:
                _step(source, Step.CANCEL, id=system.move.id)
        else:
            _claim(cluster, source, system)
            _transfer(cluster, source, target, monitor)
    with open_link(cluster, name) as finder:
        described = finder.describe()
        found = info_of(described)
        if (found.uuid, found.service, found.state) != (system.uuid, service, "ready"):
            raise _changing(name)
        if described.file_system.moves:
            _claim(cluster, finder, described.file_system)
    return found


def _changing(name: str) -> BusyError:
    return BusyError(f"the file system {name} is incomplete, or another command is changing it")


def _claim(cluster: Session, at: BlockingLink, system: pb.FileSystem) -> None:
    """Outdates the copies of the record so far. The services cannot reach the objects."""
    if system.data and system.state == pb.FileSystem.READY:
        try:
            objects.claim(system, cluster)
        except CopygateError as error:
            if at.describe().file_system.state != pb.FileSystem.READY:
                raise _changing(system.name) from error
            raise


def _transfer(
    cluster: Session, source: BlockingLink, target: BlockingLink, monitor: Monitor
) -> None:
    try:
        left = _step(source, Step.LEAVE, peer=target.registration.name)
    except BusyError as error:
        error.hint = (
            "try again when it is not in use; a killed mount counts until its lease expires"
        )
        raise
    system = left.descriptions[0].file_system
    try:
        with _holding(source, system.move.id, left.lease_ms / 1000):
            _settle(target, monitor)  # what an earlier move has left there
            _step(target, Step.ARRIVE, id=system.move.id, peer=source.registration.name)
            _copy(source, target, system.move.id, left.offset, monitor)
            _hand_over(source, target, system)
        _settle(target, monitor)
    except BaseException as error:
        _undo(cluster, system, source, target)
        if isinstance(error, CopygateError):
            error.hint = (
                f"{system.name} is whole on one of the services; see `copygate status`, and run "
                "the command again"
            )
        raise
    with contextlib.suppress(UnavailableError):  # the source does this by itself too
        _settle(source, monitor)


def _copy(
    source: BlockingLink, target: BlockingLink, number: int, total: int, monitor: Monitor
) -> None:
    done = 0
    for space in LASTING:
        page = pb.Dump(space=space)
        while True:
            monitor.report("metadata", done, total, "records")
            read = _step(source, Step.READ, id=number, page=page)
            if read.records:
                _step(target, Step.LOAD, id=number, records=read.records)
            done, page.after = done + len(read.records), read.next
            if not read.next:
                break


def _hand_over(source: BlockingLink, target: BlockingLink, system: pb.FileSystem) -> None:
    """If the reply is lost, the repeated request is refused although the move is decided."""
    try:
        _step(source, Step.HAND_OVER, id=system.move.id)
    except UnavailableError as error:
        with contextlib.suppress(UnavailableError):
            _step(target, Step.SETTLE)
            told = (one.file_system for one in _step(target, Step.INQUIRE).descriptions)
            if any(one.uuid == system.uuid and not one.move.phase for one in told):
                return
        raise error


def _settle(at: BlockingLink, monitor: Monitor) -> None:
    while _step(at, Step.SETTLE).next:
        monitor.report("removing old records", 0, None)


def _undo(cluster: Session, system: pb.FileSystem, *links: BlockingLink) -> None:
    """Has no effect on a move that is decided."""
    steps = Step(step=Step.CANCEL, id=system.move.id), Step(step=Step.SETTLE)
    for at, step in zip(links, steps, strict=True):
        with contextlib.suppress(CopygateError):
            request = pb.Request(move=step)
            loop.wait(
                link.ask(cluster, system.name, at.registration, request, BRIEF_S, try_s=BRIEF_S)
            )


@contextlib.contextmanager
def _holding(source: BlockingLink, number: int, lease_s: float) -> Iterator[None]:
    """Keeps the source from cancelling the move while the target is slow."""
    done = threading.Event()

    def hold() -> None:
        while not done.wait(lease_s / 5):
            with contextlib.suppress(CopygateError):
                _step(source, Step.HOLD, id=number)

    threading.Thread(target=hold, daemon=True).start()
    try:
        yield
    finally:
        done.set()


def _step(at: BlockingLink, step: Step.Step.ValueType, **fields: Any) -> pb.Response:
    return at.call(move=Step(step=step, **fields))
