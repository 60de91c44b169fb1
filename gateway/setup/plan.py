# SPDX-License-Identifier: BSD-3-Clause
"""Turns a request and the facts into the steps that are still missing. Pure.

A step is planned because its result is absent, so the same function starts, resumes and repeats.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from gateway.errors import AccessError, InvalidArgumentError, UnavailableError
from gateway.health.status import Status
from gateway.setup import checks, layout
from gateway.setup.model import (
    DATA,
    SERVERS,
    Cluster,
    Disk,
    Facts,
    Machine,
    Remote,
    Request,
    Server,
    Step,
)
from gateway.setup.settings import with_settings

_SELECTION = ("volumes", "groups", "all_volumes")
_MACHINE_ROLES = ("chunkserver", "gateway")


def plan(request: Request, facts: Facts) -> list[Step]:
    """Raises the errors of `checks`."""
    checks.check_request(request, facts)
    machine = _machine(request, facts)
    if request.join and facts.machine is None and not facts.has_joined:
        text = "join with the token, and learn this machine's place in the cluster"
        return [Step("join", text, (request.token, machine), replans=True)]
    return _Planner(request, facts, machine).steps()


def _machine(request: Request, facts: Facts) -> Machine:
    """The stored machine with the requested disks."""
    machine = facts.machine or replace(
        facts.fresh,
        disks=(Disk(1, f"{DATA}/chunkserver"),) if request.adopt else (),
        is_founder=not request.join,
        adopts=request.adopt,
        replaces=request.replace,
    )
    for path in request.disks:
        disk = Disk(len(machine.disks) + 1, f"{path.rstrip('/')}/copygate")
        if all(known.data != disk.data for known in machine.disks):
            checks.check_disk(path, disk.port, request, facts)
            machine = replace(machine, disks=(*machine.disks, disk))
    return machine


class _Planner:
    """`_machine` and `_cluster` are the values after the steps that are planned so far."""

    def __init__(self, request: Request, facts: Facts, machine: Machine) -> None:
        self._request, self._facts, self._machine = request, facts, machine
        self._steps: list[Step] = []
        records = [facts.remote.cluster] if facts.remote else []
        records += [facts.cached] if facts.cached else []
        if not records:
            raise _unreachable()
        # After a restore of the metadata, the machines have the newer record.
        self._cluster = max(records, key=lambda one: (one.revision, len(one.servers)))
        self._stored = facts.remote.cluster.revision if facts.remote else 0

    def steps(self) -> list[Step]:
        facts = self._facts
        if self._machine.name in self._cluster.leaving and self._machine.is_done:
            self._keep_copy()
            self._add("leave", "stop and disable all services: this machine is being removed")
            return self._steps
        if (unfinished := self._take_place()) is not None:
            text = f"wait until the setup of {unfinished.name} has finished"
            return [Step("wait", text, (unfinished.name,), replans=True)]
        if not self._machine.is_founder and "machine" not in facts.identities:
            self._enrol()
        self._share_settings()
        self._keep_copy()
        self._write_files()
        if self._server is not None:
            self._start_server()
        self._start_disks()
        self._start(*layout.GATEWAYS)
        self._finish()
        if self._request.remove:
            self._remove(self._request.remove)
        return self._steps

    @property
    def _server(self) -> Server | None:
        return self._cluster.server(self._machine)

    @property
    def _remote(self) -> tuple[Remote, Status]:
        remote = self._facts.remote
        if remote is None or remote.status is None:
            raise _unreachable()
        return remote, remote.status

    def _add(self, action: str, text: str, *arguments: Any) -> None:
        self._steps.append(Step(action, text, arguments))

    def _store(self, text: str, cluster: Cluster) -> None:
        """Changes the cluster's record, unless another machine has changed it meanwhile."""
        self._cluster = replace(cluster, revision=max(cluster.revision, self._stored) + 1)
        self._add("store", text, self._cluster, self._stored)
        self._stored = self._cluster.revision

    def _save_machine(self, machine: Machine) -> None:
        self._machine = machine
        if machine != self._facts.machine:
            disks = ", ".join(disk.data for disk in machine.disks)
            text = f"record this machine as {machine.name} at {machine.address}, with {disks}"
            self._add("save_machine", text, machine)

    def _take_place(self) -> Server | None:
        """Makes the machine a server if one is needed. Returns a server that it must wait for."""
        facts, machine, cluster = self._facts, self._machine, self._cluster
        places = (facts.places.get(disk.data.removesuffix("/copygate")) for disk in machine.disks)
        free = sum(max(0, place.free_bytes - checks.DISK_OVERHEAD) for place in places if place)
        own = Server(machine.name, machine.address, machine.uid, free)
        if machine.is_founder and not cluster.servers:
            has_own_etcd = "etcd" not in facts.config.get("mds", {})
            self._cluster = replace(cluster, servers=(own,), has_own_etcd=has_own_etcd)
        elif not machine.is_done and self._server is None:
            remote, status = self._remote
            is_admin = "token" in facts.identities
            if machine.replaces and not is_admin:
                raise AccessError("--replace needs a token from `copygate setup --new-token`")
            others = cluster.without(machine.replaces)
            serves = (
                is_admin and "machine" not in facts.identities and len(others.servers) < SERVERS
            )
            if serves and (unfinished := [one for one in others.servers if not one.is_ready]):
                return unfinished[0]
            if facts.machine is None:
                checks.check_joining(machine, remote, status, free)
                replaced = tuple(one.id for one in checks.disks_of(machine.replaces, status))
                machine = replace(machine, replaced_disks=replaced)
            if serves:
                cluster = replace(others, servers=(*others.servers, own))
                checks.check_new_server(cluster, status, facts)
                self._save_machine(machine)
                instead = f", in place of {machine.replaces}" if machine.replaces else ""
                self._store(f"become metadata server {len(cluster.servers)}{instead}", cluster)
                return None
        self._save_machine(machine)
        is_waiting = machine.is_done and not (machine.is_founder or cluster.has_three)
        if is_waiting and self._server and facts.remote and machine != facts.machine:
            self._change_server("record the space of the new disks", free_bytes=free)
        return None

    def _change_server(self, text: str, **changes: Any) -> None:
        own, servers = self._server, self._cluster.servers
        servers = tuple(replace(one, **changes) if one == own else one for one in servers)
        self._store(text, replace(self._cluster, servers=servers))

    def _enrol(self) -> None:
        """The machine's own identity comes last, because it marks this part as done."""
        name, old = self._machine.name, self._machine.replaces
        roles = ("mds", *_MACHINE_ROLES) if self._server else _MACHINE_ROLES
        if "admin" not in self._facts.identities:
            if old:
                self._add("revoke", f"revoke the identities of {old}", old)
            if self._server:
                text = f"make root the administrator admin@{name}"
                self._add("enrol", text, "admin", f"admin@{name}", ("admin",))
        self._add(
            "enrol", f"create the identity {name} ({', '.join(roles)})", "machine", name, roles
        )

    def _share_settings(self) -> None:
        """Stores this machine's whole [backup] or [report] table, with the files that it names."""
        if not (requested := self._request.settings):
            return
        facts, old = self._facts, self._cluster.secrets
        if self._server is None or not self._machine.is_done:
            raise InvalidArgumentError(
                "set backups and mail on one of the first three machines, after its setup"
            )
        if facts.remote is None:
            raise _unreachable()
        settings, files = dict(old.settings), dict(old.files)
        for table, changes in requested.items():
            values = {**facts.config.get(table, {}), **changes}
            if table == "backup":
                if values["target"].startswith("/"):
                    checks.check_target(values["target"], facts.places[values["target"]])
                if not any(values.get(key) for key in _SELECTION):
                    values["all_volumes"] = True
                if (variables := facts.files.get(f"{layout.ETC}/{layout.S3_ENV}")) is not None:
                    files[layout.S3_ENV] = variables
            for (owner, key), name in layout.SHARED.items():
                if owner == table:
                    files.pop(name, None)
                    files |= {name: facts.files[values[key]]} if key in values else {}
            settings[table] = {k: v for k, v in values.items() if k not in layout.NOT_SHARED}
            if settings[table] != old.settings.get(table) or files != old.files:
                text = "check the backup target" if table == "backup" else "send a test mail"
                self._add(f"try_{table}", text, values)
        if (new := replace(old, settings=settings, files=files)) != old:
            self._store("share the settings with all servers", replace(self._cluster, secrets=new))

    def _keep_copy(self) -> None:
        copy, cached = self._cluster, self._facts.cached
        if self._server is None:
            copy = replace(copy, secrets=Cluster().secrets)
        if copy != cached:
            self._add("keep_copy", "keep a copy of the cluster's record", copy)

    def _write_files(self) -> None:
        facts, before = self._facts, self._facts.applied.settings
        for path, text in layout.files(self._machine, self._cluster, facts).items():
            if facts.files.get(path) != text:
                self._add("write", f"write {path}", path, text)
        wanted = layout.settings(self._machine, self._cluster, facts)
        changes = {
            table: {
                key: value
                for key, value in (dict.fromkeys(before.get(table, ())) | values).items()
                if value != before.get(table, {}).get(key) or table in self._request.settings
            }
            for table, values in wanted.items()
        }
        text = with_settings(facts.files.get(layout.CONFIG, ""), changes)
        if text != facts.files.get(layout.CONFIG) or wanted != before:
            names = ", ".join(f"[{table}]" for table in changes if changes[table])
            self._add("configure", f"set {names} in {layout.CONFIG}", text, wanted)

    def _start(self, *units: str) -> None:
        for unit in units:
            if unit not in self._facts.applied.units:
                self._add("start", f"enable and start {unit}", unit)

    def _start_server(self) -> None:
        facts, machine, cluster = self._facts, self._machine, self._cluster
        if cluster.has_own_etcd:
            if facts.etcd_certificate_is_due:
                self._add("certify", "issue a certificate for etcd", self._server, cluster.secrets)
            for unit in (layout.MDS, layout.FS):  # they read the certificate only at their start
                is_renewed = facts.etcd_certificate_is_due and unit in facts.active_units
                if machine.is_done and (is_renewed or unit in facts.stale_units):
                    self._add("restart", f"restart {unit}, for the new certificate", unit)
            if machine.is_done:
                self._start(layout.ETCD)
            elif layout.ETCD not in facts.applied.units:
                vote = "" if len(cluster.servers) != 2 else ", without a vote"
                self._add("join_etcd", f"start a member of etcd{vote}", self._server, cluster)
        if machine.adopts and layout.MDS not in facts.applied.units:
            text = "stop copygate.service, which interrupts its clients; move its metadata to etcd"
            self._add("adopt", text)
        self._start(layout.MDS)
        if machine.is_founder and not machine.is_done and not self._stored:
            text = f"secure the cluster, and make root the administrator admin@{machine.name}"
            self._add("found", text, machine)
            self._store("store the cluster's record", cluster)
        elif facts.remote and self._stored < cluster.revision:
            self._store("store the cluster's record again", cluster)
        self._start(layout.FS, "copygate-mds-backup.timer")
        self._start(*(t for table, t in layout.TIMERS.items() if table in cluster.secrets.settings))

    def _start_disks(self) -> None:
        machine, cluster = self._machine, self._cluster
        grows = self._server is not None and len(cluster.servers) == SERVERS and not machine.is_done
        if grows and not cluster.has_three:
            self._add("raise_replicas", "set three replicas; the volumes stay in service")
            self._store("start the disks of the second machine", replace(cluster, has_three=True))
        is_due = self._cluster.has_three if self._server else cluster.is_replicated
        if machine.is_founder or is_due:
            self._start(*(disk.unit for disk in machine.disks))
        if machine.replaced_disks and not machine.is_done:
            for disk in self._remote[1].chunkservers:
                if disk.id in machine.replaced_disks:
                    text = f"rebuild the replicas of chunkserver {disk.id} of {machine.replaces}"
                    self._add("retire", text, disk.id)
                    self._add("drain", "wait for the replicas", [disk.id])
                    self._add("forget", f"forget chunkserver {disk.id}", disk.id)
        if grows and not cluster.is_replicated:
            self._add("replicate", "wait until all data has three replicas")
            self._store("record the three replicas", replace(self._cluster, is_replicated=True))

    def _finish(self) -> None:
        if (server := self._server) is not None and not server.is_ready:
            self._change_server("let the next machine join", is_ready=True)
        self._start(layout.FOLLOWER)
        if not self._machine.is_done:
            done = replace(self._machine, is_done=True)
            self._add("save_machine", "record that the setup is complete", done)
        if self._facts.identities & {"token", "used token"}:
            self._add("dismiss", "delete the identity that the token gave", self._machine.name)

    def _remove(self, name: str) -> None:
        if self._server is None:
            raise InvalidArgumentError("run --remove on one of the first three machines")
        (remote, status), server = self._remote, self._cluster.named(name)
        checks.check_removal(name, self._machine, remote, status)
        disks = checks.disks_of(name, status)
        for disk in disks:  # all of them first, so that none receives the replicas of another
            self._add("retire", f"move the replicas off chunkserver {disk.id}", disk.id)
        if disks:
            self._add("drain", "wait for the replicas", [disk.id for disk in disks])
        if name not in self._cluster.leaving:
            leaving = (*self._cluster.leaving, name)
            self._store(f"tell {name} to stop", replace(self._cluster, leaving=leaving))
        self._add("await_stop", f"wait until {name} has stopped", server)
        for disk in disks:
            self._add("forget", f"forget chunkserver {disk.id}", disk.id)
        rest = self._cluster.without(name)
        if server is not None and rest.has_own_etcd:
            self._add("prune_etcd", f"remove {name} from etcd", rest)
        self._add("revoke", f"revoke the identities of {name}", name)
        leaving = tuple(one for one in rest.leaving if one != name)
        self._store(f"record that {name} is gone", replace(rest, leaving=leaving))
        if server is not None:
            self._write_files()


def _unreachable() -> UnavailableError:
    return UnavailableError("no metadata server answers", hint="see: copygate status")
