# SPDX-License-Identifier: BSD-3-Clause
"""Decides whose answers prove that an epoch is in the log of every copyset (decision 22).

Use it in transactions only, like the table.
"""

from collections.abc import Iterable, Mapping

from gateway.mds.copysets import chunkservers, copysets
from gateway.mds.copysets.changes import NO_PORT
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import CopysetTable
from gateway.proto import nameserver2_pb2 as ns


def instructions(
    table: CopysetTable, liveness: Liveness, pool_id: int, now_ms: int
) -> ns.IncreaseFileEpochResponse:
    """Tells a client which chunkservers to ask, and which copysets must confirm the epoch."""
    voters = table.voters[pool_id]
    holders = table.holders(pool_id)
    asked = {i for i in holders if i in table.servers and table.servers[i].port != NO_PORT}
    # Earlier releases count servers, so a list without the silent ones lets them succeed too. A
    # silent server stays in it if it may be the leader that must propose the epoch.
    leads = liveness.leads(now_ms)
    if asked - leads.keys():
        led = sum(place[0] == pool_id for places in leads.values() for place in list(places))
        if led >= len(voters):
            asked &= leads.keys()
    response = ns.IncreaseFileEpochResponse(
        statusCode=ns.kOK,
        csLocs=[chunkservers.location(table.servers[i]) for i in sorted(asked)],
        replicas=_fewest_asked(table, pool_id, holders - asked),
        logicalPoolId=pool_id,
    )
    # A copyset whose members are unknown and that no leader has reported is lost.
    keys = (k for k, members in voters.items() if members or copysets.place(k) in liveness.led)
    response.copysets.extend(_ranges(sorted(keys)))
    return response


def _fewest_asked(table: CopysetTable, pool_id: int, omitted: Iterable[int]) -> int:
    """If fewer chunkservers than this fail to answer, a voter of each copyset has answered. An
    omitted member counts as one that has failed, even a learner, which may be promoted."""
    voters, held = table.voters[pool_id], table.held()
    left = {key: len(members) for key, members in voters.items() if members}
    for chunkserver_id in omitted:
        for key in held[chunkserver_id] & left.keys():
            left[key] -= 1
    return max(1, min((table.pools[pool_id].replicas, *left.values()))) if left else 1


def _ranges(keys: Iterable[bytes]) -> list[ns.CopysetRange]:
    spans: list[list[int]] = []
    for key in keys:
        copyset_id = copysets.place(key)[1]
        if spans and spans[-1][1] == copyset_id:
            spans[-1][1] += 1
        else:
            spans.append([copyset_id, copyset_id + 1])
    return [ns.CopysetRange(first=first, count=end - first) for first, end in spans]


def epochs_told(table: CopysetTable, liveness: Liveness, pools: Iterable[int]) -> int:
    """The revision of the volumes' epochs up to which all copysets of these pools have them."""
    said = {i: presence.epoch_revision for i, presence in list(liveness.seen.items())}
    told = (_pool_told(table, pool_id, said) for pool_id in pools if pool_id in table.pools)
    return min((revision for revision in told if revision is not None), default=0)


def _pool_told(table: CopysetTable, pool_id: int, said: Mapping[int, int]) -> int | None:
    """Examines only the copysets of chunkservers that are behind. None: the pool has no replica."""
    voters, held = table.voters[pool_id], table.held()
    holders = sorted((said.get(i, 0), i) for i in table.holders(pool_id))
    if not holders:
        return None
    told = holders[-1][0]
    for revision, chunkserver_id in holders:
        if revision >= told:
            break
        for key in held[chunkserver_id] & voters.keys():
            told = min(told, _copyset_told(voters[key], table.newcomers(key), said))
    return told


def _copyset_told(
    voters: Iterable[int], newcomers: Mapping[int, int], said: Mapping[int, int]
) -> int:
    """One voter's report is enough. But a report covers only the copysets that the chunkserver had
    joined at the time, so an earlier voter must vouch for the epochs before a newcomer's."""
    told = max((said.get(i, 0) for i in voters if i not in newcomers), default=None)
    for chunkserver_id, joined in newcomers.items():
        if told is None or told >= joined:
            told = max(told or 0, said.get(chunkserver_id, 0))
    return told or 0
