# SPDX-License-Identifier: BSD-3-Clause
"""A plan in the making, with the steps that several planners need. Pure."""

from collections.abc import Callable, Container
from dataclasses import replace
from typing import Any, Concatenate

from gateway.errors import InvalidArgumentError, UnavailableError
from gateway.health.status import Status
from gateway.setup import layout
from gateway.setup.actions import Actions
from gateway.setup.model import Cluster, Facts, Machine, Remote, Server
from gateway.setup.settings import are_lost, with_settings
from gateway.setup.step import Step


class Draft:
    """`machine` and `cluster` are the values after the steps that are planned so far."""

    def __init__(self, facts: Facts, machine: Machine) -> None:
        self.facts, self.machine = facts, machine
        self.steps: list[Step] = []
        records = [facts.remote.cluster] if facts.remote else []
        records += [facts.cached] if facts.cached else []
        if not records:
            raise unreachable()
        # After a restore of the metadata, the machines have the newer record.
        self.cluster = max(records, key=lambda one: (one.revision, len(one.servers)))
        self.stored = facts.remote.cluster.revision if facts.remote else 0

    @property
    def server(self) -> Server | None:
        return self.cluster.server(self.machine)

    @property
    def remote(self) -> tuple[Remote, Status]:
        remote = self.facts.remote
        if remote is None or remote.status is None:
            raise unreachable()
        return remote, remote.status

    def add[**P](
        self,
        text: str,
        action: Callable[Concatenate[Actions, P], None],
        /,
        *arguments: P.args,
        **keywords: P.kwargs,
    ) -> None:
        self.steps.append(Step(text, action, *arguments, **keywords))

    def store(self, text: str, cluster: Cluster) -> None:
        """Changes the cluster's record, unless another machine has changed it meanwhile."""
        self.cluster = replace(cluster, revision=max(cluster.revision, self.stored) + 1)
        self.add(text, Actions.store, self.cluster, self.stored)
        self.stored = self.cluster.revision

    def save_machine(self, machine: Machine) -> None:
        self.machine = machine
        if machine != self.facts.machine:
            disks = ", ".join(disk.data for disk in machine.disks)
            text = f"record this machine as {machine.name} at {machine.address}"
            text += f" and {machine.second_address}" * bool(machine.second_address)
            text += f", with {disks}" * bool(disks)
            self.add(text, Actions.save_machine, machine)

    def change_server(self, text: str, **changes: Any) -> None:
        own, servers = self.server, self.cluster.servers
        servers = tuple(replace(one, **changes) if one == own else one for one in servers)
        self.store(text, replace(self.cluster, servers=servers))

    def keep_copy(self) -> None:
        copy, cached = self.cluster, self.facts.cached
        if self.server is None:
            copy = replace(copy, secrets=Cluster().secrets)
        if copy != cached:
            self.add("keep a copy of the cluster's record", Actions.keep_copy, copy)

    def write_files(self, forced: Container[str] = ()) -> None:
        """The tables in `forced` are set even if the user has changed them since."""
        facts, before = self.facts, self.facts.applied.settings
        if are_lost(before, facts.config):
            facts, before = replace(facts, config=before), {}
        for path, text in layout.files(self.machine, self.cluster, facts).items():
            if facts.files.get(path) != text:
                self.add(f"write {path}", Actions.write, path, text)
        wanted = layout.settings(self.machine, self.cluster, facts)
        changes = {
            table: {
                key: value
                for key, value in (dict.fromkeys(before.get(table, ())) | values).items()
                if value != before.get(table, {}).get(key) or table in forced
            }
            for table, values in wanted.items()
        }
        text = with_settings(facts.files.get(layout.CONFIG, ""), changes)
        if text != facts.files.get(layout.CONFIG) or wanted != before:
            names = ", ".join(f"[{table}]" for table in changes if changes[table])
            self.add(f"set {names} in {layout.CONFIG}", Actions.configure, text, wanted)

    def start(self, *units: str) -> None:
        for unit in units:
            step = Step(f"enable and start {unit}", Actions.start, unit)
            if unit not in self.facts.applied.units and step not in self.steps:
                self.steps.append(step)


def finished_server(facts: Facts) -> tuple[Draft, Server]:
    """For an operation that only a server can run, and only between other operations."""
    machine = facts.machine
    draft = Draft(facts, machine) if machine and machine.is_done else None
    if draft is None or draft.server is None:
        raise InvalidArgumentError(
            "this machine is not a server whose setup is complete", hint="see: copygate recover"
        )
    draft.machine.check_nothing_pending()
    return draft, draft.server


def unreachable() -> UnavailableError:
    return UnavailableError("no metadata server answers", hint="see: copygate status")
