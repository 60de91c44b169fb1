# SPDX-License-Identifier: BSD-3-Clause
"""Chunkservers as the metadata server sees them, with copysets that follow raft's rules but have no
data: a test says who is there and who leads, and lets them report and do what they are told."""

import uuid
from dataclasses import dataclass, field
from typing import Any

from gateway.client.mds import MdsClient
from gateway.proto import cluster_pb2 as cl
from support.waiting import eventually

Key = tuple[int, int]
Step = cl.ConfigurationStep


@dataclass
class Group:
    """One copyset: its configuration, one entry after the other, all committed at once."""

    voters: set[int]
    learners: set[int] = field(default_factory=set)
    index: int = 0
    term: int = 1
    last_index: int = 10
    leader: int = 0  # member id; 0: none
    behind: dict[int, int] = field(default_factory=dict)
    sent_bytes: dict[int, int] = field(default_factory=dict)
    """By member: how far its state copy is."""
    refuses: bool = False
    silent: set[int] = field(default_factory=set)
    asking: set[int] = field(default_factory=set)
    """The members that ask for the grant."""
    asking_ms: int = 5000

    def voters_at(self) -> set[int]:
        """Their chunkservers."""
        return {member & 0xFFFFFFFF for member in self.voters}

    def do(self, step: cl.ConfigurationStep) -> None:
        """What the leader does about a step; as the raft core, or nothing."""
        member = step.member_id
        is_stale = step.voters and (step.term, step.voters) != (self.term, len(self.voters))
        if self.refuses or is_stale:
            return
        if step.kind == Step.TRANSFER:
            assert member in self.voters
            self.leader = member
            self.term += 1
            return
        if step.kind == Step.ADD_LEARNER and member not in self.voters | self.learners:
            self.learners.add(member)
            self.behind[member] = self.last_index
        elif step.kind == Step.PROMOTE and member in self.learners and not self.behind[member]:
            self.learners.remove(member)
            self.voters.add(member)
        elif step.kind == Step.REMOVE and len(self.voters | self.learners) > 1:
            self.voters.discard(member)
            self.learners.discard(member)
        elif step.kind == Step.DEMOTE and member in self.voters and self.leader in (0, member):
            self.learners |= self.voters - {member}
            self.behind |= dict.fromkeys(self.voters - {member}, 1)
            self.voters, self.leader, self.asking = {member}, member, set()
            self.term += 1
        elif step.kind == Step.FORCE and self.leader == 0 and member in self.voters | self.learners:
            self.voters, self.learners = {member}, set()
            self.leader = member
            self.term += 2
        else:
            return
        self.last_index += 1
        self.index = self.last_index


class Chunkserver:
    """One that registers, reports, and has the replicas that it was told to make."""

    def __init__(self, number: int, groups: dict[Key, Group], zone: str = "") -> None:
        self.number = number
        self.pool: str | None = None
        self.uuid = str(uuid.UUID(int=number))
        self.zone = zone or f"zone{number}"
        self.port = 8200 + number
        self.groups = groups
        self.id = 0
        self.replicas: dict[Key, int] = {}
        self.assignments: dict[Key, cl.CopysetAssignment] = {}
        self.revision: int | None = None
        self.steps: list[cl.ConfigurationStep] = []

    async def register(self, client: MdsClient) -> None:
        """Registers and makes what it is told to."""
        response = await client.register_chunkserver(
            cl.RegisterChunkserverRequest(
                uuid=self.uuid, ip="127.0.0.1", port=self.port, zone=self.zone,
                data_directory=f"/data/{self.number}", capacity_bytes=1 << 40, pool=self.pool,
                knows_grants=True,
            )
        )  # fmt: skip
        self.id = response.chunkserver_id
        self.revision = self._take(response.copysets, response.assignment_revision)

    async def beat(self, client: MdsClient, **changes: Any) -> cl.HeartbeatResponse:
        """One heartbeat, and what it asks for."""
        request = cl.HeartbeatRequest(
            chunkserver_id=self.id, uuid=self.uuid, capacity_bytes=1 << 40, used_bytes=5,
            assignment_revision=self.revision, copysets=[*self._reports()],
            installation={"knows_grants": True}, **changes,
        )  # fmt: skip
        response = await client.heartbeat(request)
        # What has to go first: the copyset may have been assigned again, to another member.
        for removal in response.removals:
            key = (removal.logical_pool_id, removal.copyset_id)
            if self.replicas.get(key) == removal.member_id:
                del self.replicas[key]
        self.revision = self._take(response.copysets, response.assignment_revision)
        self.steps = list(response.steps)
        for step in response.steps:
            self.groups[step.logical_pool_id, step.copyset_id].do(step)
        return response

    def _take(self, assigned: Any, revision: int) -> int | None:
        """Returns up to which revision all was made."""
        news = {(a.logical_pool_id, a.copyset_id): a for a in assigned}
        self.assignments |= news
        complete = True
        for key, assignment in news.items():
            if key in self.replicas:
                complete &= self.replicas[key] == assignment.member_id or not assignment.create
                continue
            assert assignment.create, f"{key} was never made here"
            self.replicas[key] = assignment.member_id
            if assignment.founders:
                group = self.groups.setdefault(key, Group(set(assignment.founders)))
                assert group.index or group.voters == set(assignment.founders)
                group.leader = group.leader or min(group.voters)
        return revision if complete else self.revision

    def _reports(self) -> list[cl.CopysetReport]:
        return [self._report(key, member) for key, member in sorted(self.replicas.items())]

    def _report(self, key: Key, member: int) -> cl.CopysetReport:
        group = self.groups.get(key, Group(set()))
        report = cl.CopysetReport(
            logical_pool_id=key[0], copyset_id=key[1], leader=group.leader == member,
            applied_index=group.last_index, member_id=member, term=group.term,
            last_index=group.last_index - group.behind.get(member, 0),
            silent=member in group.silent,
            asking_ms=group.asking_ms if member in group.asking else None,
        )  # fmt: skip
        if report.leader:
            report.members_index = group.index
            report.members_committed = True
            for other in sorted(group.voters | group.learners):
                report.members.add(member_id=other, learner=other in group.learners)
                if other != member:
                    match = group.last_index - group.behind.get(other, 0)
                    report.progress.add(
                        member_id=other,
                        match_index=match,
                        heard_ms_ago=5,
                        copying=False,
                        sent_bytes=group.sent_bytes.get(other),
                    )
        return report


class World:
    """A metadata server and chunkservers in zones of their own."""

    def __init__(self, mds):
        self.mds = mds
        self.groups = {}
        self.servers = []

    async def add(self, number, zone="", pool=None):
        """Registers another one."""
        server = Chunkserver(number, self.groups, zone)
        server.pool = pool
        await server.register(self.mds.client)
        self.servers.append(server)
        return server

    async def beat(self, rounds=1, without=()):
        """Heartbeats of all but some."""
        for _ in range(rounds):
            for server in self.servers:
                if server.number not in without:
                    await server.beat(self.mds.client)

    async def copyset(self, key=(1, 1)):
        """How the metadata server describes one."""
        [found] = await self.mds.client.list_copysets(copyset=key)
        return found

    async def members(self, key=(1, 1)):
        """The chunkservers of its voters."""
        return {m.chunkserver_id for m in (await self.copyset(key)).members if not m.learner}

    def caught_up(self):
        """All learners whose chunkservers are there have copied everything."""
        there = {server.id for server in self.servers}
        for group in self.groups.values():
            for learner in group.learners:
                if learner & 0xFFFFFFFF in there:
                    group.behind[learner] = 0

    async def until(self, condition, what):
        """Heartbeats, with everything copied at once, until it is so."""

        async def reached():
            await self.beat()
            self.caught_up()
            return condition()

        await eventually(reached, what)
