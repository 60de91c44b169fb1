# SPDX-License-Identifier: BSD-3-Clause
"""Plans `machine restart`, which makes this machine run the installed version."""

from fnmatch import fnmatch

from gateway import releases
from gateway.errors import ConfigError, UnsupportedError
from gateway.health import daemons
from gateway.setup import layout
from gateway.setup.restart import actions
from gateway.setup.restart.actions import RestartFacts, degraded, observe
from gateway.setup.step import Step

FIRST = (layout.ETCD, layout.MDS)
"""These are restarted on all machines before any of LATER."""
LATER = (
    "copygate-chunkserver@*",
    layout.FS,
    "copygate-fs@*",
    layout.ISCSI,
    layout.WEB,
    layout.NETWORK,
    "copygate-replicate@*",
)
RELOADED = ("copygate-nbd.service", "copygate-nbd@*")
"""They keep their clients. Mounts and attached devices are left to their users."""


def steps(*, dry_run: bool = False) -> list[Step]:
    return plan(observe(), dry_run=dry_run)


def deferred_steps() -> list[Step]:
    """What copygate-setup.service has to finish, once the other machines are ready for it."""
    found = steps() if actions.is_deferred() else []
    return [] if any(step.action is actions.defer for step in found) else found


def plan(facts: RestartFacts, *, dry_run: bool = False) -> list[Step]:
    """Pure. Raises an error if the cluster is degraded, or has a daemon that is too old."""
    if facts.is_installed_in_future:
        raise ConfigError(
            "the clock is earlier than the installation, so outdated services cannot be told",
            hint="correct the clock, or install the packages again",
        )
    if facts.lacks_settings:
        raise ConfigError(
            f"{layout.CONFIG} has lost the cluster's settings, so the services could not start",
            hint="put your copy back, or run `copygate setup` first",
        )

    def outdated(*patterns: str) -> list[str]:
        units = sorted(facts.outdated, key=lambda unit: (len(unit), unit))
        return [unit for pattern in patterns for unit in units if fnmatch(unit, pattern)]

    def restarts(*patterns: str) -> list[Step]:
        return [
            Step(f"restart {unit}", actions.restart, facts.machine, unit)
            for unit in outdated(*patterns)
        ]

    first, later = restarts(*FIRST), restarts(*LATER)
    # The leader cannot see its standbys. A client's session can outlast its process.
    old = [one for one in facts.status.daemons if one.kind != "client" and daemons.is_too_old(one)]
    if (first or later) and old:
        reason = releases.too_old(daemons.each_of(old))
        raise UnsupportedError(f"nothing is restarted, because {reason}", hint=releases.REMEDY)
    # While another machine restarts a service, the steps wait for its end.
    if (first or later) and not (facts.status.ready or facts.other_restarts):
        raise degraded(facts.status, "nothing is restarted")
    if first and not dry_run:  # other machines may restart their MDS meanwhile
        return [*first[:-1], first[-1].replanning()]
    if later and (waiting := _earlier_servers(facts)):
        text = (
            f"leave {', '.join(outdated(*LATER, *RELOADED))} to {layout.FOLLOWER}, which restarts "
            f"them as soon as you have upgraded and restarted {', '.join(waiting)}"
        )
        return [*first, Step(text, actions.defer)]
    if units := outdated(*RELOADED):
        later.append(Step(f"reload {', '.join(units)}", actions.reload, *units))
    if facts.is_deferred or outdated(layout.FOLLOWER):
        text = f"finish, and restart {layout.FOLLOWER}"
        later.append(Step(text, actions.finish))
    return [*first, *later]


def _earlier_servers(facts: RestartFacts) -> list[str]:
    """The other machines whose MDS is outdated."""
    servers = [one for one in facts.status.daemons if one.kind == "mds"]
    if not servers:
        return ["the metadata servers"]
    return sorted(
        one.host or one.name
        for one in servers
        if one.host != facts.machine.name
        and (one.needs_restart or releases.is_older(one.version or "0", facts.version))
    )
