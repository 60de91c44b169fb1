# SPDX-License-Identifier: BSD-3-Clause
"""The replicas of a chunkserver: made, changed and deleted as the MDS says."""

import contextlib
import errno
import logging
import time
from collections.abc import Iterable, Mapping, Sequence

from gateway.chunkserver import confirm
from gateway.chunkserver.files import lacks_space
from gateway.proto import cluster_pb2 as cl
lazy from gateway.chunkserver.engine_api import Change, Copyset, Engine

type _Probed = tuple[cl.ConfigurationStep, Copyset]

log = logging.getLogger("gateway.chunkserver")

Key = tuple[int, int]
PROBE_WAITS_S = (0.002, 0.008, 0.04, 0.1, 0.1, 0.15)
"""The pauses between checks for the answers to a probe. Their sum delays the next heartbeat."""
CHANGES: Mapping[int, Change] = {
    cl.ConfigurationStep.ADD_LEARNER: "add-learner",
    cl.ConfigurationStep.PROMOTE: "promote",
    cl.ConfigurationStep.REMOVE: "remove",
    cl.ConfigurationStep.FORCE: "force",
    cl.ConfigurationStep.DEMOTE: "demote",
}


class Replicas:
    """Does to the engine what assignments say. Blocking; one call at a time, except that `remove`
    may run beside the others."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._peers: dict[int, tuple[str, int]] = {}
        self._complaints: set[str] = set()
        self.holds_some = False
        """Whether a copyset was ever assigned."""
        self.founded = 0
        """How many new copysets it has created a replica of."""

    def assign(
        self, assigned: Sequence[cl.CopysetAssignment], removals: Iterable[cl.ReplicaRemoval] = ()
    ) -> bool:
        """Makes what has to be made; returns whether all of that was done. A replica waits for its
        predecessor if that is among the `removals`. Raises OSError when the disk fails."""
        self._set_peers(assigned)
        here = {(c.pool, c.copyset): c.member for c in self._engine.copysets()}
        leaving = {(r.logical_pool_id, r.copyset_id, r.member_id) for r in removals}
        complete = True
        for assignment in assigned:
            key = (assignment.logical_pool_id, assignment.copyset_id)
            waits = (*key, here.get(key)) in leaving
            complete = not waits and self._make(assignment, here.get(key)) and complete
        self.holds_some = self.holds_some or len(assigned) > 0
        return complete

    def _make(self, assignment: cl.CopysetAssignment, member: int | None) -> bool:
        """``member`` is who is there; None: nobody."""
        pool, copyset = assignment.logical_pool_id, assignment.copyset_id
        if member == assignment.member_id:
            return True
        if member is None and assignment.create:
            try:
                self._engine.add_copyset(
                    pool, copyset, member=assignment.member_id, founders=list(assignment.founders)
                )
            except OSError as error:
                if lacks_space(error):  # the deletions that free some must still be carried out
                    self._complain(f"cannot create a replica yet: {error.strerror}")
                elif error.errno == errno.EEXIST:
                    self._complain(
                        f"the local replica of copyset {pool}-{copyset} has a different member ID "
                        "than the MDS assigned; leaving it unchanged"
                    )
                elif error.errno != errno.EAGAIN:  # its predecessor is being deleted
                    raise
                return False
            self.founded += bool(assignment.founders)
            return True
        if member is not None:
            self._complain(
                f"the local replica of copyset {pool}-{copyset} is member {member}, but the MDS "
                f"assigned member {assignment.member_id}; leaving it unchanged"
            )
            return not assignment.create
        # A blank replica with the id of one that has voted could vote again.
        self._complain(
            f"the local replica of copyset {pool}-{copyset} is missing and will not be re-created; "
            "move it to another chunkserver: copygate copyset move"
        )
        return True

    def _complain(self, text: str) -> None:
        if text not in self._complaints:
            self._complaints.add(text)
            log.error("%s", text)

    def stop(self, removals: Iterable[cl.ReplicaRemoval]) -> None:
        """Stops the replicas that must not serve until their deletion. It works before the engine
        is admitted too."""
        for removal in removals:
            if removal.stop:
                with contextlib.suppress(FileNotFoundError):
                    self._engine.silence(
                        removal.logical_pool_id, removal.copyset_id, removal.member_id
                    )

    def remove(self, removals: Iterable[cl.ReplicaRemoval]) -> None:
        """Deletes replicas that are no members any more; others with their name stay. What cannot
        be deleted now the MDS names again."""
        wanted = list(removals)
        here = {(c.pool, c.copyset): c.member for c in self._engine.copysets()} if wanted else {}
        for removal in wanted:
            pool, copyset = removal.logical_pool_id, removal.copyset_id
            if here.get((pool, copyset)) != removal.member_id:
                continue
            try:
                self._engine.remove_copyset(pool, copyset, member=removal.member_id)
            except OSError as error:
                self._complain(
                    f"cannot delete the replica of copyset {pool}-{copyset}: {error.strerror}"
                )
            else:
                log.info("copyset %d-%d has moved; deleted the local replica", pool, copyset)

    def change(self, steps: Iterable[cl.ConfigurationStep]) -> None:
        """Begins changes of members where this chunkserver leads. What a leader cannot do now it is
        told again; what came of it shows in its reports."""
        here, waiting = self._copysets(), []
        for step in steps:
            copyset = here.get((step.logical_pool_id, step.copyset_id))
            if copyset is None or not confirm.is_needed(step, copyset):
                self._start(step)
                continue
            try:
                self._engine.probe(copyset.pool, copyset.copyset)
            except OSError as error:
                _log_refusal(step, error)
            else:
                waiting.append((step, copyset))
        for attempt, pause_s in enumerate(PROBE_WAITS_S, 1):
            if waiting:
                time.sleep(pause_s)
                waiting = self._start_confirmed(waiting, final=attempt == len(PROBE_WAITS_S))
        for step, _ in waiting:
            log.info("%s is postponed: a member does not respond or lags", _describe(step))

    def _start_confirmed(self, waiting: Sequence[_Probed], *, final: bool) -> list[_Probed]:
        """Starts the steps that the answers allow, and returns the others."""
        here, left = self._copysets(), []
        for step, probed in waiting:
            now = here.get((probed.pool, probed.copyset))
            allowed = confirm.decide(step, probed, now, final=final) if now is not None else None
            if allowed is None:
                left.append((step, probed))
            else:
                self._start(allowed)
        return left

    def _start(self, step: cl.ConfigurationStep) -> None:
        pool, copyset, member = step.logical_pool_id, step.copyset_id, step.member_id
        try:
            if step.kind == cl.ConfigurationStep.TRANSFER:
                self._engine.transfer(pool, copyset, member)
            elif step.kind == cl.ConfigurationStep.STOP:
                self._engine.silence(pool, copyset, member)
            else:
                change = CHANGES[step.kind]
                self._engine.change_members(pool, copyset, change, member, step.term, step.voters)
        except OSError as error:
            _log_refusal(step, error)
        else:
            log.info("%s started", _describe(step))

    def _copysets(self) -> dict[Key, Copyset]:
        return {(c.pool, c.copyset): c for c in self._engine.copysets()}

    def _set_peers(self, assigned: Iterable[cl.CopysetAssignment]) -> None:
        for assignment in assigned:
            for member in assignment.members:
                told = (member.address, member.incarnation)
                if member.address and told != self._peers.get(member.chunkserver_id):
                    self._engine.set_peer(member.chunkserver_id, *told)
                    self._peers[member.chunkserver_id] = told


def _describe(step: cl.ConfigurationStep) -> str:
    kind = cl.ConfigurationStep.Kind.Name(step.kind)
    return f"copyset {step.logical_pool_id}-{step.copyset_id}: {kind} of member {step.member_id}"


def _log_refusal(step: cl.ConfigurationStep, error: OSError) -> None:
    is_passing = error.errno in {errno.EAGAIN, errno.EPERM, errno.ESTALE}
    level = logging.DEBUG if is_passing else logging.WARNING
    log.log(level, "%s cannot start: %s", _describe(step), error.strerror)
