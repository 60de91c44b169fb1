# SPDX-License-Identifier: BSD-3-Clause
"""The effects of `iscsi export` and `iscsi unexport`, as docs/iscsi.md describes them."""

from copy import deepcopy
from dataclasses import replace
from itertools import count

from chaos.exports.state import (
    FLOATING_PORTAL,
    LOOPBACK,
    OCCUPIED,
    PREFIX,
    WILDCARD,
    Lun,
    Path,
    RefusedError,
    Target,
    UndefinedError,
    host_of,
    is_remote,
    port_of,
)
from chaos.exports.step import Step


def export(state, step):
    volume = state.volume(step.name)
    if volume.is_snapshot and "--read-write" in step:
        raise RefusedError("a snapshot is read-only")
    if "--force" not in step and {"--lun", "--4kn", "--512e"}.intersection(step.words):
        raise UndefinedError  # whether a host would lose the disk
    target, earlier = _choose_target(state, step, volume)
    before = deepcopy(target), volume.block_size
    _set_lun(state, step, target, volume, earlier)
    _set_access(step, target)
    if "--floating" in step or (target.floating and "--all-gateways" in step):
        _set_floating(state, step, target)
    elif "--all-gateways" in step:
        if "--group" in step:
            raise RefusedError("--all-gateways chooses the groups")
        _add_running_gateways(state, target)
    elif name := _choose_gateway(state, step, target):
        if target.floating:
            raise RefusedError("the floating address is the target's only portal")
        _set_path(state, step, target, name)
    if any(map(is_remote, target.portals)) and not (target.chap or target.acl or target.anyone):
        raise RefusedError("a remote portal needs --chap, --acl or --anyone")
    state.targets[target.iqn] = target
    if target.floating and any(state.volumes[lun.uid].nbd for lun in target.luns.values()):
        raise UndefinedError  # how long a login waits for the LUN
    if target.floating or _restarts_tgtd(*before, target, volume):
        state.release(target)
    elif before[0].number_of(volume) != target.number_of(volume):
        volume.release()


def unexport(state, step):
    volume = state.volume(step.name)
    target, gateway = state.target_of(volume), step.value("--gateway")
    if target is None:
        return
    if gateway and gateway not in target.paths:
        raise RefusedError("the gateway does not serve the target")
    if "--force" not in step:
        if not state.is_whole(target):
            raise UndefinedError  # which sessions the gateways report
        if not gateway or len(target.paths) == 1:
            raise RefusedError("a host would lose the disk")
    if gateway and len(target.paths) > 1:
        del target.paths[gateway]
        state.release(target)
        return
    number = target.number_of(volume)
    if number == 0:
        state.release(target)
    volume.last_export = replace(deepcopy(target), luns={number: target.luns.pop(number)})
    if not target.luns:
        del state.targets[target.iqn]


def _choose_target(state, step, volume):
    """Returns the target, and the LUNs from which the volume's omitted settings come."""
    iqn = step.value("--iqn")
    if target := state.target_of(volume):
        if iqn not in (None, target.iqn):
            raise RefusedError("another target exports the volume")
        return target, target.luns
    if "--as-before" in step:
        last = volume.last_export
        if last is None:
            raise RefusedError("the volume has no earlier export")
        target = state.targets.get(iqn or last.iqn)
        if target and not iqn and _visible_access(target) != _visible_access(last):
            raise RefusedError("the target has other access settings now")
        return target or replace(deepcopy(last), iqn=iqn or last.iqn, luns={}), last.luns
    if iqn is None:
        if volume.is_snapshot:
            raise UndefinedError  # the name contains a hash
        names = (f"{PREFIX}:{volume.name}" + (f".{n}" if n > 1 else "") for n in count(1))
        iqn = next(name for name in names if name not in state.targets)
    return state.targets.get(iqn) or Target(iqn), {}


def _visible_access(target):
    return target.acl, target.accounts.keys(), target.anyone


def _set_lun(state, step, target, volume, earlier):
    fresh = None, Lun(volume.uid)
    number, lun = next(((n, lun) for n, lun in earlier.items() if lun.uid == volume.uid), fresh)
    target.luns.pop(target.number_of(volume), None)
    owners = state.lun_owners.setdefault(target.iqn, {})
    if "--lun" in step:
        number = int(step.value("--lun"))
    elif number is None or owners.get(number) != volume.uid:
        own = [n for n, uid in owners.items() if uid == volume.uid]
        if len(own) > 1:
            raise UndefinedError
        number = own[0] if own else next(n for n in count(1) if n not in owners)
    if number in target.luns or number > 255:
        raise RefusedError("the LUN is in use or out of range")
    owners[number] = volume.uid
    target.luns[number] = Lun(
        volume.uid,
        volume.is_snapshot or step.switch("--read-only", "--read-write", lun.read_only),
        step.value("--timeout", lun.timeout),
        step.switch("--shared", "--exclusive", lun.shared),
    )
    volume.block_size = 4096 if step.switch("--4kn", "--512e", volume.block_size > 512) else 512


def _set_access(step, target):
    if acl := step.values("--acl"):
        target.acl = frozenset(acl) - {"any"}
    if "--no-chap" in step:
        if {"--chap", "--add-chap", "--remove-chap", "--mutual-chap"}.intersection(step.words):
            raise RefusedError("--no-chap contradicts an account")
        target.accounts, target.mutual, target.discovery_chap = {}, None, False
    if "--chap" in step:
        target.accounts = {step.value("--chap"): step.value("--chap-secret-file")}
    if "--add-chap" in step:
        target.accounts[step.value("--add-chap")] = step.value("--chap-secret-file")
    if removed := step.value("--remove-chap"):
        target.accounts.pop(removed, None)
        if not target.accounts or removed == step.value("--add-chap"):
            raise RefusedError("the account is the last one, or is also added")
    if "--mutual-chap" in step:
        target.mutual = step.value("--mutual-chap"), step.value("--mutual-chap-secret-file")
    target.discovery_chap = step.switch(
        "--discovery-chap", "--no-discovery-chap", target.discovery_chap
    )
    target.anyone = step.switch("--anyone", "--not-anyone", target.anyone)
    if not target.chap and (target.mutual or target.discovery_chap):
        raise RefusedError("the option requires --chap")
    if target.mutual and set(target.mutual) & {*target.accounts, *target.accounts.values()}:
        raise RefusedError("mutual CHAP needs another name and secret")


def _choose_gateway(state, step, target):
    """The table in "Choosing the gateway". Returns None if no gateway is added or changed."""
    if name := step.value("--gateway"):
        if name not in state.gateways:
            raise RefusedError("the gateway is unknown")
        if not state.gateways[name].running and all(
            name not in t.paths for t in state.targets.values()
        ):
            raise UndefinedError  # how long the MDS knows a stopped gateway that has no export
        return name
    if target.paths and "--portal" not in step and "--group" not in step:
        return None
    local = state.local_gateway(step.machine)
    if not target.paths:
        if not local and sum(gateway.running for gateway in state.gateways.values()) < 2:
            raise UndefinedError  # whether a stopped gateway counts
        return _only([local.name] if local else state.gateways)
    hosts = set(map(host_of, step.values("--portal"))) - {LOOPBACK, WILDCARD}
    if named := [n for n, path in target.paths.items() if hosts & set(map(host_of, path.portals))]:
        return _only(named)
    if local and (local.name in target.paths or "--portal" in step):
        return local.name
    return _only(target.paths)


def _only(names):
    if len(names) > 1:
        raise RefusedError("several gateways are possible")
    return next(iter(names))


def _set_path(state, step, target, name):
    others = [path for other, path in target.paths.items() if other != name]
    groups = {path.group for path in others}
    path = target.paths.get(name) or Path(next(n for n in count(1) if n not in groups), [])
    path.group = int(step.value("--group", path.group))
    if path.group in groups:
        raise RefusedError("another gateway has the group")
    portals = step.values("--portal")
    allowed = "--allow-remote" in step or any(map(is_remote, path.portals))  # options are kept
    if any(map(is_remote, portals)) and not allowed:
        raise RefusedError("a remote portal needs --allow-remote")
    if set(map(host_of, portals)) - {LOOPBACK, WILDCARD, f"{{{state.gateways[name].machine}}}"}:
        raise UndefinedError  # the gateway does not have the address
    path.portals = portals or path.portals or [_free_portal(state, name)]
    target.paths[name] = path


def _add_running_gateways(state, target):
    """Those without a remote portal get their machine's address, with the others' port."""
    remote = [*filter(is_remote, target.portals)]
    if len(ports := set(map(port_of, remote))) > 1 or OCCUPIED in target.portals:
        raise UndefinedError
    port = ports.pop() if ports else 3260
    for name in sorted(name for name, gateway in state.gateways.items() if gateway.running):
        present = target.paths[name].portals if name in target.paths else []
        host = f"{{{state.gateways[name].machine}}}"
        if not any(map(is_remote, present)) and host not in map(host_of, remote):
            portals = "".join(f" --portal {one}" for one in (*present, f"{host}:{port}"))
            _set_path(state, Step.parse(f"admin export --allow-remote{portals}"), target, name)


def _set_floating(state, step, target):
    """The running gateways replace the fixed portals, or join those that share the address."""
    if {"--gateway", "--portal", "--group", "--network"}.intersection(step.words):
        raise RefusedError("--floating chooses the gateways, the portal and the group")
    running = {name: one.machine for name, one in state.gateways.items() if one.running}
    if state.floating_target() not in (None, target) or {*running.values()} != state.movers:
        raise UndefinedError
    names = [*(target.paths if target.floating else ()), *running]
    target.floating, target.paths = True, {name: Path(1, [FLOATING_PORTAL]) for name in names}


def _free_portal(state, name):
    paths = [target.paths[name] for target in state.targets.values() if name in target.paths]
    portals = [portal for path in paths for portal in path.portals]
    used = {port_of(portal) for portal in portals if host_of(portal) in (LOOPBACK, WILDCARD)}
    return f"{LOOPBACK}:{next(port for port in count(3260) if port not in used)}"


def _restarts_tgtd(before, block_size, after, volume):
    old, new = before.luns.get(before.number_of(volume)), after.luns[after.number_of(volume)]
    return (
        (old and (old, block_size) != (new, volume.block_size))
        or before.luns.get(0) != after.luns.get(0)
        or any(path.group != after.paths[name].group for name, path in before.paths.items())
    )
