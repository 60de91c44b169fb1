# SPDX-License-Identifier: BSD-3-Clause
"""The steps of `recover last-server` that concern the chunkservers."""

import contextlib
import time
from collections.abc import Collection
from functools import partial
from pathlib import Path

from gateway import cancellation
from gateway.api import recovery
from gateway.api.copysets import Copyset, Copysets
from gateway.base.session import Session
from gateway.errors import BusyError
from gateway.mds.store import guard
from gateway.security.identity import replace_file
from gateway.setup import state
from gateway.setup.actions import Actions, as_admin
from gateway.setup.model import Disk

RETURN_S = 60
"""For the chunkservers of the other machines to find the metadata server."""


def await_mds(actions: Actions) -> None:
    """Updates metadata that is older than the chunkservers, as after an outage of this server."""

    def attempt(admin: Session) -> None:
        if not (reason := admin.status().not_fit):
            return
        if not guard.origin_of_copy(state.STORES["copy"]).is_behind:
            raise BusyError(reason)
        report(actions, recovery.recover_metadata(admin, incomplete=True, notice=actions.notice))

    as_admin(attempt)


def report(actions: Actions, result: recovery.Recovery) -> None:
    for line in result.unknown:
        actions.notice(f"could not be determined: {line}")
    if any(volume.held for volume in result.unknown_volumes):
        actions.notice("some volumes are held; see `copygate manual recovery` under Held volumes")


def label(_actions: Actions, disks: Collection[Disk], uids: Collection[str]) -> None:
    """From now on these disks differ from those of the servers with these `uids`."""
    for disk in disks:
        with contextlib.suppress(OSError):  # a dead disk
            replace_file(Path(disk.data, state.GAVE_UP), " ".join(uids).encode(), 0o600)


def force(actions: Actions, agreed: Collection[str], lost: Collection[int]) -> None:
    """Leaves the copysets that lack a majority only because a further machine is down."""
    deadline = time.monotonic() + RETURN_S
    while True:
        await_mds(actions)  # a forced copyset can show that the metadata lacks some of its chunks
        listed = as_admin(lambda admin: Copysets(admin).list())
        weak = [one for one in listed if one.copyset in agreed and _is_weak(one, lost)]
        is_late = time.monotonic() > deadline
        ready = [one for one in weak if (any if is_late else all)(_online(one, lost))]
        if not weak or (is_late and not ready):
            break
        if due := [c.copyset for c in ready if not (c.change and c.change.stage == "forcing")]:
            as_admin(partial(_force_weak, due, lost))
        cancellation.sleep(1)
    if weak:
        raise BusyError(
            f"{len(weak)} copysets, such as {weak[0].copyset}, have no replica online",
            hint="start the chunkservers that `copygate status` names, or give up their data as "
            "in `copygate manual recovery`; then run this command again",
        )


def _force_weak(names: Collection[str], lost: Collection[int], admin: Session) -> None:
    """Each attempt lists again, because the MDS refuses a copyset whose forcing has just ended."""
    copysets = Copysets(admin)
    if weak := [c.copyset for c in copysets.list() if c.copyset in names and _is_weak(c, lost)]:
        copysets.force(weak)


def _online(copyset: Copyset, lost: Collection[int]) -> list[bool]:
    """For each voter that is not lost, or else for the replicas that a lost one has outdated."""
    left = [one for one in copyset.members if one.chunkserver not in lost]
    voters = [one for one in left if one.role != "learner"]
    return [one.online for one in voters or (left if copyset.grant else ())]


def _is_weak(copyset: Copyset, lost: Collection[int]) -> bool:
    voters = sum(one.role != "learner" for one in copyset.members)
    left = sum(one.role != "learner" and one.chunkserver not in lost for one in copyset.members)
    return bool(_online(copyset, lost)) and 2 * left <= voters


def retire(actions: Actions, lost: Collection[int]) -> None:
    """A disk can still be a member of copysets that have kept their majority."""

    def attempt(admin: Session) -> None:
        copysets = Copysets(admin)
        for number in lost:
            if not (held := copysets.list(chunkserver=number)):
                copysets.forget(number)
                continue
            actions.notice(
                f"chunkserver {number} is still a member of {len(held)} copysets; when the new "
                f"machines have joined, run: copygate retire {number} --wait, and then --forget"
            )

    as_admin(attempt)
