# SPDX-License-Identifier: BSD-3-Clause
"""Predicts the state after each step. It never consults the product.

Each function implements the action of its name.
"""

from copy import deepcopy

from chaos.exports.export_rules import export, unexport
from chaos.exports.state import (
    LOOPBACK,
    UP_VOLUME,
    WILDCARD,
    Gateway,
    RefusedError,
    UndefinedError,
    host_of,
    is_remote,
)
from chaos.exports.step import Step


def predict(state, step):
    """Returns the next state, and why the step must be refused or None. Raises UndefinedError."""
    after = deepcopy(state)
    try:
        _ACTIONS[step.action](after, step)
    except RefusedError as refusal:
        return state, str(refusal)
    luns = ((t.iqn, lun.uid) for t in state.targets.values() for lun in t.luns.values())
    known = state.draining | {(iqn, state.volumes[uid].pool) for iqn, uid in luns}
    after.draining = {(iqn, pool) for iqn, pool in known if pool in after.down}
    return after, None


def _require(condition):
    if not condition:
        raise UndefinedError


def _available(state, name):
    volume = state.find(name)
    _require(volume and volume.pool not in state.down)
    return volume


def _exported(state, name):
    volume = state.volume(name)
    if target := state.target_of(volume):
        return volume, target
    raise RefusedError("the volume is not exported")


def take(state, step):
    volume, target = _exported(state, step.name)
    gateway = state.local_gateway(step.machine)
    if gateway is None or gateway.name not in target.paths:
        raise RefusedError("no gateway of the export runs on this machine")
    _require(not state.is_down(volume.uid))
    _require(not target.lun_of(volume).read_only)
    volume.nbd = False
    volume.release(to=gateway)


def activate(state, step):
    try:
        take(state, step)
    except RefusedError:
        raise UndefinedError from None
    _require(not state.is_degraded(state.target_of(state.volume(step.name))))


def handover(state, step):
    volume = _available(state, step.name)
    _require(state.is_served(volume) and len(state.target_of(volume).initiators) > 1)


def resize(state, step):
    volume, size = _available(state, step.name), int(step.words[1].removesuffix("M")) << 20
    _require(state.target_of(volume))
    if volume.is_snapshot or volume.pool == "ceph" or size < volume.size:
        raise RefusedError("only a volume in a pool can be resized, and it cannot shrink")
    volume.size = size


def sessions(state, step):
    if step.name:
        _exported(state, step.name)
    elif not state.local_gateway(step.machine):
        raise RefusedError("no gateway runs on this machine")


def connect_script(state, step):
    _, target = _exported(state, step.name)
    given = {address.partition("=")[0] for address in step.values("--address")}
    _require(given <= set(target.paths))
    for name, path in target.paths.items():
        hosts = set() if name in given else set(map(host_of, path.portals))
        if WILDCARD in hosts:
            raise RefusedError("a wildcard portal needs --address")
        is_local = step.value("--for") == "linux" and not any(map(is_remote, target.portals))
        if hosts == {LOOPBACK} and not is_local:
            raise RefusedError("another host cannot reach a loopback portal")


def _start(state, machine, name):
    _require(not state.local_gateway(machine))
    state.installed[machine] = name
    state.gateways.setdefault(name, Gateway(name, machine)).running = True


def _stop(state, machine):
    if gateway := state.local_gateway(machine):
        gateway.running = False
        gateway.run += 1


def up(state, step):
    _stop(state, step.machine)
    for volume in state.volumes.values():
        if volume.pool == "default":  # its chunkserver restarts too
            volume.release()
    if not state.find(UP_VOLUME):
        state.add_volume(UP_VOLUME, "default")
    if "--iscsi" in step:
        _start(state, step.machine, "g1")
        words = [UP_VOLUME, *{"--read-only"}.intersection(step.words)]
        if not state.target_of(state.volume(UP_VOLUME)):
            words.append("--anyone")  # the site runs `up --allow-remote`
        export(state, Step(step.machine, "export", tuple(words)))


def serve(state, step):
    name = step.value("--gateway", state.installed.get(step.machine))
    _require(name == state.installed.get(step.machine))
    _start(state, step.machine, name)


def install(state, step):
    _require(step.name not in state.gateways)
    _stop(state, step.machine)
    _start(state, step.machine, step.name)


def stop(state, step):
    _require(state.local_gateway(step.machine))
    _stop(state, step.machine)


def crash(state, step):
    _require(gateway := state.local_gateway(step.machine))
    gateway.run += 1


def portal(state, step):
    _require((step.machine in state.movers) == ("--clean-up" in step))
    state.movers ^= {step.machine}


def outage(state, step):
    _require(step.name not in state.down)
    state.down.add(step.name)
    _release_pool(state, step.name)


def recover(state, step):
    _require(step.name in state.down)
    for target in filter(state.may_reject, state.targets.values()):
        state.release(target)
    state.down.remove(step.name)
    _release_pool(state, step.name)


def _release_pool(state, pool):
    for volume in state.volumes.values():
        if volume.pool == pool:
            volume.release()


def blocklist(state, step):
    volume = _available(state, step.name)
    _require(volume.pool == "ceph" and state.target_of(volume) and not volume.nbd)
    _release_pool(state, "ceph")


def create(state, step):
    state.add_volume(step.name, step.value("--pool"))


def copy(state, step):
    source = _available(state, step.name)
    _require(source.pool != "ceph" and source.is_snapshot == (step.action == "clone"))
    inherited = {"size": source.size, "block_size": source.block_size, "source": source.uid}
    state.add_volume(step.words[1], source.pool, **inherited)


def rename(state, step):
    volume, name = _available(state, step.name), step.words[1]
    _require(not (volume.is_snapshot or volume.nbd or state.find(name)))
    for one in state.family(volume):
        target = state.target_of(one)
        _require(not target or not state.serving(target))
        one.name = name + one.name.removeprefix(step.name)


def delete(state, step):
    volume = _available(state, step.name)
    _require(not volume.nbd and volume.source is None and state.family(volume) == [volume])
    if state.target_of(volume):
        raise RefusedError("the volume is exported")
    del state.volumes[volume.uid]


def nbd(state, step):
    volume = _available(state, step.name)
    _require(not volume.is_snapshot and volume.nbd == (step.action == "disconnect"))
    if step.action == "connect" and "--force" not in step:
        _require(state.is_served(volume) or not state.has_host(volume))  # the host can log out
    volume.nbd = not volume.nbd
    volume.release()


_ACTIONS = {
    **{action.__name__: action for action in (export, unexport, take, resize, sessions, activate)},
    **{action.__name__: action for action in (up, serve, install, stop, crash, portal, handover)},
    **{action.__name__: action for action in (outage, recover, blocklist, create, rename, delete)},
    "connect-script": connect_script,
    "list": lambda _state, _step: None,
    "snapshot": copy,
    "clone": copy,
    "connect": nbd,
    "disconnect": nbd,
}
