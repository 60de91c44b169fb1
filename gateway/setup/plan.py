# SPDX-License-Identifier: BSD-3-Clause
"""Turns a request and the facts into the steps that are still missing. Pure.

A step is planned because its result is absent, so the same function starts, resumes and repeats.
"""

from collections.abc import Mapping
from dataclasses import replace
from itertools import count
from typing import Any

from gateway.errors import AccessError, BusyError, InvalidArgumentError, UnavailableError
from gateway.report import smtp, urls
from gateway.setup import checks, kept_disks, layout, witness
from gateway.setup.actions import Actions
from gateway.setup.draft import Draft, unreachable
from gateway.setup.etcd import repair as etcd_repair
from gateway.setup.from_disks import actions as from_disks_actions
from gateway.setup.model import (
    DATA,
    SERVERS,
    Disk,
    Facts,
    Machine,
    Request,
    Server,
)
from gateway.setup.old_servers import actions as old_servers_actions
from gateway.setup.remove import plan as remove
from gateway.setup.second_address import actions as second_address_actions
from gateway.setup.second_address import plan as second_address
from gateway.setup.step import Step

_SELECTION = ("volumes", "groups", "all_volumes")
_MAIL_FILES = {layout.SHARED["report", key] for key in ("smtp_password_file", "smtp_ca")}
_MACHINE_ROLES = ("chunkserver", "gateway")


def plan(request: Request, facts: Facts) -> list[Step]:
    """Raises the errors of `checks`."""
    checks.check_request(request, facts)
    machine = second_address.requested(request, facts, _machine(request, facts))
    if request.join and facts.machine is None and not facts.has_joined:
        text = "join with the token, and learn this machine's place in the cluster"
        return [Step(text, Actions.join, request.token or "", machine).replanning()]
    planner = _Planner(request, facts, machine)
    steps = planner.plan()
    if facts.machine is None and (loss := kept_disks.describe_unnamed(planner.machine, facts)):
        steps[0] = steps[0].confirmed(loss)
    if machine.rebuilds and machine.is_founder and facts.machine is None:
        steps[0] = steps[0].confirmed(kept_disks.describe_rebuild(facts))
    return steps


def _machine(request: Request, facts: Facts) -> Machine:
    """The stored machine with the requested disks."""
    machine = facts.machine or replace(
        facts.fresh,
        disks=(Disk(1, f"{DATA}/chunkserver"),) if request.adopt else (),
        is_founder=not request.join,
        adopts=request.adopt,
        replaces=request.replace,
        is_witness=request.witness,
    )
    if witness.grows(machine, request):
        if not machine.is_done:
            raise BusyError("this machine's own setup is unfinished", hint="run: copygate setup")
        checks.check_packages(facts, is_server=True)
        machine = replace(machine, is_witness=False, is_done=False)
    for path in request.disks:
        units = {*facts.applied.units, *(known.unit for known in machine.disks)}
        candidates = (Disk(number, f"{path.rstrip('/')}/copygate") for number in count(1))
        disk = next(one for one in candidates if one.unit not in units)  # a removal leaves a gap
        if all(known.data != disk.data for known in machine.disks):
            checks.check_disk(path, disk.port, request, facts)
            machine = replace(machine, disks=(*machine.disks, disk))
    if request.rebuild and facts.machine is None:
        cluster = kept_disks.cluster_of(machine, facts)
        machine = replace(machine, rebuilds=cluster, backups=request.backups)
    return machine


class _Planner(Draft):
    def __init__(self, request: Request, facts: Facts, machine: Machine) -> None:
        super().__init__(facts, machine)
        self._request = request

    def plan(self) -> list[Step]:
        facts = self.facts
        if self.machine.name in self.cluster.leaving and self.machine.is_done:
            self.keep_copy()
            self.add("stop and disable all services: this machine is being removed", Actions.leave)
            return self.steps
        if (unfinished := self._take_place()) is not None:
            text = f"wait until the setup of {unfinished.name} has finished"
            return [Step(text, Actions.wait, unfinished.name).replanning()]
        second_address.check(self)
        if not self.machine.is_founder and "machine" not in facts.identities:
            self._enrol()
        self._share_settings()
        self.keep_copy()
        second_address.record(self)
        self.write_files(self._request.settings)
        if self.server is not None:
            self._start_server(self.server)
        second_address.start_or_stop(self)  # before the copies
        if self.machine.is_witness:
            self._pair()
            if "report" in self.cluster.secrets.settings:  # for when both data machines are down
                self.start(layout.TIMERS["report"])
        else:
            if self.server is not None and not self.cluster.rebuilding:
                self._start_services()
            self._start_disks()
        self._finish()
        if self._request.second_address and self.steps:
            text = "wait until the second network is in use"
            self.add(text, second_address_actions.await_use, self.machine.name)
        if self._request.remove:
            remove.plan(self, self._request.remove)
        return self.steps

    def _take_place(self) -> Server | None:
        """Makes the machine a server if one is needed. Returns a server that it must wait for."""
        facts, machine, cluster = self.facts, self.machine, self.cluster
        places = (facts.places.get(disk.data.removesuffix("/copygate")) for disk in machine.disks)
        free = sum(max(0, place.free_bytes - checks.DISK_OVERHEAD) for place in places if place)
        own = Server(machine.name, machine.address, machine.uid, free)
        own = replace(own, is_witness=machine.is_witness, second_address=machine.second_address)
        if machine.is_founder and not cluster.servers:
            has_own_etcd = "etcd" not in facts.config.get("mds", {})
            self.cluster = replace(cluster, servers=(own,), has_own_etcd=has_own_etcd)
            if machine.rebuilds:  # with a revision above that of any machine that has survived
                self.cluster = replace(
                    self.cluster,
                    rebuilding=machine.rebuilds,
                    revision=facts.now_s,
                    has_three=True,
                    is_replicated=True,
                )
        elif not machine.is_done and self.server is None:
            remote, status = self.remote
            is_admin = "token" in facts.identities
            if machine.replaces and not is_admin:
                raise AccessError("a replacement needs a token from `copygate machine token`")
            others = cluster.without(machine.replaces)
            serves = (
                is_admin and "machine" not in facts.identities and len(others.servers) < SERVERS
            )
            if serves and (unfinished := [one for one in others.servers if not one.is_ready]):
                return unfinished[0]
            if machine.is_witness:
                witness.check_joining(machine, cluster, status, is_admin=is_admin)
            if facts.machine is None:
                replaced = checks.check_joining(machine, facts, remote, status, free)
                machine = replace(machine, replaced_disks=replaced)
            if serves:
                cluster = replace(others, servers=(*others.servers, own))
                checks.check_new_server(cluster, status, facts)
                self.save_machine(machine)
                instead = f", in place of {machine.replaces}" if machine.replaces else ""
                role = (
                    "the witness" if own.is_witness else f"metadata server {len(cluster.servers)}"
                )
                self.store(f"become {role}{instead}", cluster)
                return None
        is_growing = self.server is not None and self.server.is_witness and not machine.is_witness
        if is_growing and facts.machine and facts.machine.is_witness:
            checks.check_space(own, self.remote[1], "three")
        self.save_machine(machine)
        if is_growing:
            text = "become a metadata server"
            self.change_server(text, is_witness=False, is_ready=False, free_bytes=free)
        is_waiting = machine.is_done and not (machine.is_founder or cluster.has_three)
        if is_waiting and self.server and facts.remote and machine != facts.machine:
            self.change_server("record the space of the new disks", free_bytes=free)
        return None

    def _enrol(self) -> None:
        """The machine's own identity comes last, because it marks this part as done."""
        name = self.machine.name
        old = name if self.machine.rebuilds else self.machine.replaces  # a backup can have it
        roles = ("mds", *_MACHINE_ROLES) if self.server else _MACHINE_ROLES
        if "admin" not in self.facts.identities:
            if old:
                self.add(f"revoke the identities of {old}", Actions.revoke, old)
            if self.server:
                text = f"make root the administrator admin@{name}"
                self.add(text, Actions.enrol, "admin", f"admin@{name}", ("admin",))
        self.add(
            f"create the identity {name} ({', '.join(roles)})",
            Actions.enrol,
            "machine",
            name,
            roles,
        )

    def _share_settings(self) -> None:
        """Stores this machine's whole [backup] or [report] table, with the files that it names."""
        if not (requested := self._request.settings):
            return
        facts, old = self.facts, self.cluster.secrets
        if self.server is None or not self.machine.is_done:
            raise InvalidArgumentError(
                "set backups and mail on one of the first three machines, after its setup"
            )
        if facts.remote is None:
            raise unreachable()
        settings, files = dict(old.settings), dict(old.files)
        for table, changes in requested.items():
            values = {**facts.config.get(table, {}), **changes}
            if table == "backup":
                self._complete_backup(values, files)
            for (owner, key), name in layout.SHARED.items():
                if owner == table:
                    files.pop(name, None)
                    files |= {name: facts.files[values[key]]} if key in values else {}
            settings[table] = {k: v for k, v in values.items() if k not in layout.NOT_SHARED}
            if table == "report":
                self._try_alerts(values, settings[table], files)
            elif settings[table] != old.settings.get(table) or files != old.files:
                self.add("check the backup target", Actions.try_backup, values)
        if (new := replace(old, settings=settings, files=files)) != old:
            self.store("share the settings with all servers", replace(self.cluster, secrets=new))

    def _complete_backup(self, values: dict[str, Any], files: dict[str, str]) -> None:
        facts = self.facts
        if values["target"].startswith("/"):
            checks.check_target(values["target"], facts.places[values["target"]])
        if not any(values.get(key) for key in _SELECTION):
            values["all_volumes"] = True
        if (variables := facts.files.get(f"{layout.ETC}/{layout.S3_ENV}")) is not None:
            files[layout.S3_ENV] = variables

    def _try_alerts(
        self, values: dict[str, Any], table: Mapping[str, Any], files: dict[str, str]
    ) -> None:
        """Puts the request's URLs into `files`. A test of only what has changed lets a dead service
        be replaced."""
        old, name = self.cluster.secrets, layout.ALERT_URLS
        if self._request.alert_urls is not None:
            files[name] = "".join(f"{url}\n" for url in self._request.alert_urls)
        if not (found := urls.parse_urls(files.get(name, ""))):
            files.pop(name, None)
        has_mail = any(key in values for key in smtp.REQUIRED)
        if not (has_mail or found):
            raise InvalidArgumentError(
                "alerts would reach nobody", hint="give --mail-to or another --alert-url"
            )
        changed = {key for key, _ in files.items() ^ old.files.items()}
        if has_mail and (table != old.settings.get("report") or changed & _MAIL_FILES):
            self.add("send a test mail", Actions.try_mail, values)
        if found and name in changed:
            text = f"send a test to {', '.join(url.name for url in found)}"
            self.add(
                text + ", in place of the former URLs" * (name in old.files),
                Actions.try_urls,
                found,
            )

    def _start_server(self, server: Server) -> None:
        facts, machine, cluster = self.facts, self.machine, self.cluster
        if cluster.has_own_etcd:
            if facts.etcd_certificate_is_due:
                self.add("issue a certificate for etcd", Actions.certify, server, cluster.secrets)
            for unit in (layout.MDS, layout.FS):  # they read the certificate only at their start
                is_renewed = facts.etcd_certificate_is_due and unit in facts.active_units
                if machine.is_done and (is_renewed or unit in facts.stale_units):
                    self.add(f"restart {unit}, for the new certificate", Actions.restart, unit)
            if machine.is_done:
                self._readmit(server)
                self.start(layout.ETCD)
            elif layout.ETCD not in facts.applied.units:
                vote = "" if len(cluster.servers) != 2 else ", without a vote"
                self.add(f"start a member of etcd{vote}", Actions.join_etcd, server, cluster)
        if machine.adopts and layout.MDS not in facts.applied.units:
            text = "stop copygate.service, which interrupts its clients; move its metadata to etcd"
            self.add(text, Actions.adopt)
        if machine.backups and layout.MDS not in facts.applied.units and not machine.is_done:
            text = f"restore {' and '.join(machine.backups)}"
            self.add(text, from_disks_actions.restore, machine.backups, machine.name)
        self.start(*() if server.is_witness else (layout.MDS,))
        if machine.is_founder and not machine.is_done and not self.stored:
            text = f"secure the cluster, and make root the administrator admin@{machine.name}"
            self.add(text, Actions.found, machine)
            self.store("store the cluster's record", cluster)
        elif facts.remote and self.stored < cluster.revision:
            for name in cluster.awaited:  # `recover old-servers` has ended without a quorum
                if facts.remote.cluster.named(name):
                    self.add(f"give up {name}", old_servers_actions.lock_out, cluster, name)
            # With its own revision, so that a server with a newer copy replaces it in turn.
            self.add("store the cluster's record again", Actions.store, cluster, self.stored)
            self.stored = cluster.revision

    def _start_services(self) -> None:
        machine, cluster = self.machine, self.cluster
        if machine.rebuilds:  # it refuses to serve while the file systems' metadata is missing
            self._launch(layout.FS)
        else:
            self.start(layout.FS)
        self.start("copygate-mds-backup.timer")
        self.start(*(t for table, t in layout.TIMERS.items() if table in cluster.secrets.settings))
        if cluster.secrets.settings.get("backup", {}).get("target", "").startswith("/"):
            self.start(layout.SHARE_TIMER)

    def _readmit(self, server: Server) -> None:
        if self.facts.lacks_etcd_member:
            if self.facts.remote is None:
                raise UnavailableError(
                    "this server has lost its member of etcd, and no metadata server answers",
                    hint="start the other servers; if they have no data of etcd either, run "
                    "`copygate recover etcd` on one",
                )
            self.add("join etcd again", etcd_repair.readmit, server, self.cluster)

    def _launch(self, *units: str) -> None:
        for unit in units:
            if unit not in self.facts.applied.units:
                self.add(f"enable and start {unit}", from_disks_actions.launch, unit)

    def _pair(self) -> None:
        """A witness that replaces another leaves the pool as it is."""
        if self.machine.is_done or (self.machine.replaces and self.cluster.is_replicated):
            return
        self.add("set two replicas, of which either can continue alone", Actions.pair_replicas)
        if not (self.cluster.has_three and self.cluster.is_pair):
            paired = replace(self.cluster, has_three=True, is_pair=True)
            self.store("start the disks of the second machine", paired)
        self.add("wait until all data has two replicas", Actions.replicate)
        if not self.cluster.is_replicated:
            self.store("record the two replicas", replace(self.cluster, is_replicated=True))

    def _start_disks(self) -> None:
        machine, cluster = self.machine, self.cluster
        if cluster.rebuilding:  # only the recovery admits them
            self._launch(*(disk.unit for disk in machine.disks))
            return
        grows = self.server is not None and len(cluster.servers) == SERVERS and not machine.is_done
        ends_pair = grows and cluster.is_pair and cluster.witness is None
        if ends_pair or (grows and not cluster.has_three):
            self.add("set three replicas; the volumes stay in service", Actions.raise_replicas)
        if grows and not cluster.has_three:
            self.store("start the disks of the second machine", replace(cluster, has_three=True))
        is_due = self.cluster.has_three if self.server else cluster.is_replicated
        if machine.is_founder or is_due:
            self.start(*(disk.unit for disk in machine.disks))
        self.start(*layout.GATEWAYS)  # before the copies, which can take hours
        if machine.replaced_disks and not machine.is_done:
            for disk in self.remote[1].chunkservers:
                if disk.id in machine.replaced_disks:
                    text = f"rebuild the replicas of chunkserver {disk.id} of {machine.replaces}"
                    self.add(text, Actions.retire, disk.id)
                    self.add("wait for the replicas", Actions.drain, [disk.id])
                    self.add(f"forget chunkserver {disk.id}", Actions.forget, disk.id)
        text = f"wait until all data has {'two' if cluster.witness else 'three'} replicas"
        if ends_pair or (grows and not cluster.is_replicated):
            self.add(text, Actions.replicate)
            grown = replace(self.cluster, is_replicated=True, is_pair=False)
            self.store("record the three replicas", grown)
        elif grows and not machine.replaces:  # after `recover last-server`
            self.add(text, Actions.replicate)

    def _finish(self) -> None:
        if (server := self.server) is not None and not server.is_ready:
            self.change_server("let the next machine join", is_ready=True)
        self.start(layout.FOLLOWER)
        if not self.machine.is_done:
            done = replace(self.machine, is_done=True)
            self.add("record that the setup is complete", Actions.save_machine, done)
        if self.facts.identities & {"token", "used token"}:
            self.add("delete the identity that the token gave", Actions.dismiss, self.machine.name)
