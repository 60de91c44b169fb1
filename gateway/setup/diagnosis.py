# SPDX-License-Identifier: BSD-3-Clause
"""`copygate recover` alone: says what is lost, and names the command. It changes nothing."""

import contextlib
import socket
from collections.abc import Sequence
from dataclasses import dataclass

from gateway.daemon import data_disk
from gateway.errors import BusyError, UnavailableError
from gateway.health import health
from gateway.health.status import Status
from gateway.setup import addresses, layout, run, state, summary, survey
from gateway.setup.checks import HOST_FILE_SYSTEMS
from gateway.setup.etcd import repair
from gateway.setup.model import SERVERS, Cluster, Facts, Machine, Request
from gateway.setup.observe import observe, places
from gateway.setup.survey import Peers

_FROM_DISKS = "if all are lost, mount their data disks on new machines, and run: copygate recover"


@dataclass(frozen=True, slots=True)
class Diagnosis:
    problems: tuple[str, ...] = ()
    next: tuple[str, ...] = ()
    """The steps, or the alternatives with their conditions. The safest one is first."""


@dataclass(frozen=True, slots=True)
class Found:
    status: Status | None = None
    peers: Peers = Peers()  # noqa: RUF009 - it is frozen
    """Only without a status."""
    has_link: bool = True
    has_etcd_log: bool = True


def diagnose() -> Diagnosis:
    run.check_system()
    local = state.load()
    if (machine := local.machine) is None:
        return of_new_machine(socket.gethostname(), _used_disks())
    try:
        machine.check_nothing_pending()
    except BusyError as error:
        return Diagnosis((error.message,), (error.hint,))
    if not machine.is_done or (cluster := local.cluster) is None:
        return Diagnosis(("the setup of this machine is unfinished",), ("run: copygate setup",))
    facts = observe(Request())
    if facts.remote is not None:
        with contextlib.suppress(UnavailableError), state.session(local.servers, "machine") as mds:
            return of_member(facts, machine, facts.remote.cluster, Found(health.status(mds)))
    peers = survey.peers([one for one in cluster.servers if one.uid != machine.uid])
    found = Found(None, peers, addresses.has_link(machine.address), repair.has_log())
    return of_member(facts, machine, cluster, found)


def _used_disks() -> list[str]:
    mounted = {str(one.target) for one in data_disk.mounts() if one.kind in HOST_FILE_SYSTEMS}
    found = []
    for path in sorted(mounted):
        with contextlib.suppress(OSError):  # a dead disk, or a mounted file
            found += [path for _, place in places([path]) if place.cluster]
    return found


def of_new_machine(name: str, disks: Sequence[str]) -> Diagnosis:
    """Pure. `disks` are the mount points with a chunkserver's data."""
    if not disks:
        return Diagnosis(
            ("`copygate setup` has not set this machine up, and no mounted disk has its data",),
            (
                "if this machine was reinstalled: mount all its data disks, and repeat this",
                "if it replaces a dead one: copygate machine replace NAME --disk DIRECTORY",
                "for a cluster that was set up by hand, see: copygate manual recovery",
            ),
        )
    options = " ".join(f"--disk {path}" for path in disks)
    return Diagnosis(
        (f"this machine is in no cluster, but these disks have data: {', '.join(disks)}",),
        (
            "check that all its data disks are mounted",
            "if the cluster runs: get a token there with `copygate machine token`, and run here, "
            f"with the machine's former name: copygate machine replace {name} {options}",
            "if only one of three servers is left, first run there: "
            "copygate recover last-server --keep-disks",
            "if all servers are lost, run on the first machine, and with --join on the others: "
            f"copygate recover from-disks {options}",
        ),
    )


def of_member(facts: Facts, machine: Machine, cluster: Cluster, found: Found) -> Diagnosis:
    """Pure."""
    if cluster.rebuilding:
        return Diagnosis(("a rebuild has begun",), tuple(summary.describe(cluster, None)))
    if found.status is not None:
        return _of_serving(facts, cluster, found.status)
    if not found.has_link:
        error = survey.link_is_down(machine.address)
        return Diagnosis((error.message,), (error.hint,))
    silent = found.peers.silent
    problems = ["no metadata server answers", *(f"{name} does not answer" for name in silent)]
    steps = [f"start {' and '.join(silent)}, or repair the network"] * bool(silent)
    if cluster.server(machine) is None or machine.is_witness:
        steps += ["run on a server that is left: copygate recover", _FROM_DISKS]
        return Diagnosis(tuple(problems), tuple(steps))
    is_lost = cluster.has_own_etcd and not found.has_etcd_log
    problems += ["this server has lost etcd's directory"] * is_lost
    units = [layout.ETCD] * (cluster.has_own_etcd and not is_lost) + [layout.MDS]
    if stopped := [unit for unit in units if unit not in facts.active_units]:
        problems += [f"{unit} does not run" for unit in stopped]
        steps.append(f"run: systemctl start {' '.join(stopped)}")
    else:
        steps += _without_quorum(cluster, found.peers)
    return Diagnosis(tuple(problems), tuple(steps))


def _without_quorum(cluster: Cluster, peers: Peers) -> list[str]:
    if peers.silent and len(peers.silent) == len(cluster.servers) - 1:
        return [
            "if they have only lost their system disks: copygate recover last-server --keep-disks",
            "if they are lost with their data, and turned off: copygate recover last-server",
        ]
    if not cluster.has_own_etcd:
        return ["check your etcd, and see: journalctl -u copygate-mds"]
    steps = ["start copygate-etcd and copygate-mds on each server, and see their journals"]
    if peers.with_quorum:
        return steps
    if peers.silent:
        return [
            *steps,
            f"if {peers.silent[0]} is lost, and another server has lost etcd's directory: turn "
            "that one off too, and run on the third: copygate recover last-server --keep-disks",
        ]
    return [
        *steps,
        "if most servers have lost /var/lib/copygate-etcd, run on each, beginning with one that "
        "still has it: copygate recover etcd",
    ]


def _of_serving(facts: Facts, cluster: Cluster, status: Status) -> Diagnosis:
    problems, steps = list(status.faults), list(status.next) if status.faults else []
    if facts.lacks_etcd_member:
        problems.insert(0, "this server has lost its member of etcd")
        steps.insert(0, "run: copygate recover etcd")
    if cluster.has_three and len(cluster.servers) < SERVERS:
        problems.append("there are fewer than three servers")
        steps[:0] = (line.strip() for line in summary.missing_servers(cluster, status))
    elif not problems:
        problems += (line.strip() for line in summary.etcd_problems(cluster, status))
    return Diagnosis(tuple(problems), tuple(steps))
