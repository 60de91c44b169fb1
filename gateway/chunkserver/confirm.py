# SPDX-License-Identifier: BSD-3-Clause
"""Decides whether a leader may carry out a step now, from the answers to a probe. Pure.

The MDS plans with heartbeats that are seconds old, and an idle raft group exchanges no messages.
So before a leader changes the voters or hands over, it probes the members (`cg_raft_probe`).
"""

import enum

from gateway.proto import cluster_pb2 as cl
lazy from gateway.chunkserver.engine_api import Copyset

Step = cl.ConfigurationStep


class Fitness(enum.IntEnum):
    """How a member has responded to a probe."""

    SILENT = 0
    BEHIND = 1
    CURRENT = 2


def is_needed(step: Step, copyset: Copyset) -> bool:
    """Whether the step could stop IO if a member is down."""
    other = next((p for p in copyset.progress if p.id == step.member_id), None)
    if other is None:
        return False  # a new learner, the replica itself, or a step that the engine refuses
    if step.kind == Step.PROMOTE:
        return True
    return step.kind in (Step.REMOVE, Step.TRANSFER) and not other.learner


def decide(step: Step, probed: Copyset, now: Copyset, *, final: bool) -> Step | None:
    """The step to carry out, or None if the answers so far allow none.

    `probed` is the copyset from just before the probe. `final`: no more answers are awaited.
    """
    if (now.term, now.members_index) != (probed.term, probed.members_index):
        return None
    fitness = {now.member: Fitness.CURRENT} | {
        p.id: Fitness.SILENT if not p.answered
        else Fitness.BEHIND if p.copying or p.match < probed.commit_index
        else Fitness.CURRENT
        for p in now.progress
    }  # fmt: skip
    if step.kind == Step.PROMOTE:  # the engine checks how far the learner lags
        return step if fitness.get(step.member_id, Fitness.SILENT) > Fitness.SILENT else None
    voters = [m.id for m in now.members if not m.learner]
    unfit = {i for i in voters if fitness.get(i) is not Fitness.CURRENT}
    leaving = step.member_id if step.kind == Step.REMOVE else now.member
    if step.surplus and unfit - {leaving}:
        if not final:
            return None
        leaving = min(unfit, key=lambda i: (fitness[i], i != leaving, i))
        step = Step(
            logical_pool_id=now.pool,
            copyset_id=now.copyset,
            kind=Step.REMOVE,
            member_id=leaving,
            term=step.term or None,
            voters=step.voters or None,
        )
    if step.kind == Step.TRANSFER:
        return step if step.member_id not in unfit else None
    staying = set(voters) - {leaving}
    has_majority = len(staying - unfit) > len(staying) // 2
    return step if has_majority and step.replacement not in unfit else None
