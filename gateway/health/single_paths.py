# SPDX-License-Identifier: BSD-3-Clause
"""The iSCSI exports that would stop with one machine. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from gateway.proto.conditions_pb2 import ConditionReport, LunFacts

NAMED = 20
"""For each machine. The status has all of them."""
HINT = "add paths with: copygate iscsi export VOLUME --all-gateways"


@dataclass(frozen=True, slots=True)
class SinglePathExport:
    """An exported volume or snapshot whose gateways are all on one machine."""

    volume: str
    machine: str


def find(luns: Iterable[LunFacts], hosts: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yields volume and machine. `hosts` has the machine of each gateway that has reported one."""
    for lun in luns:
        machines = {hosts.get(path.gateway, path.gateway) for path in lun.paths}
        if len(machines) == 1:
            yield lun.volume, machines.pop()


def describe(report: ConditionReport) -> tuple[SinglePathExport, ...]:
    return tuple(SinglePathExport(*pair) for pair in sorted(report.single_paths.items()))


def warnings(exports: Iterable[SinglePathExport]) -> Iterator[tuple[str, str]]:
    """Yields one warning for each machine, with its hint."""
    volumes: dict[str, list[str]] = {}
    for one in exports:
        volumes.setdefault(one.machine, []).append(one.volume)
    for machine, names in sorted(volumes.items()):
        more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
        what = f"the iSCSI export{'s' * (len(names) > 1)} of {', '.join(names[:NAMED])}{more}"
        yield f"{what} would stop with the machine {machine}", HINT
