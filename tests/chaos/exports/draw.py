# SPDX-License-Identifier: BSD-3-Clause
"""Draws the steps of a seed. They depend only on the model, so a seed always has the same steps."""

from random import Random

from chaos.exports.model import predict
from chaos.exports.state import (
    FLOATING_ADDRESS,
    INITIATORS,
    LOOPBACK,
    OCCUPIED,
    PREFIX,
    UP_VOLUME,
    WILDCARD,
    State,
    UndefinedError,
    port_of,
)
from chaos.exports.step import Step

SETUP = (
    "one up --iscsi",
    "two install g2",
    "admin create a --pool default",
    "admin create b --pool fast",
    "admin create c --pool ceph",
)
KINDS = {
    "export": 24, "join": 8, "add-gateway": 8, "unexport": 9, "take": 5, "activate": 2,
    "resize": 2, "list": 4, "sessions": 2, "connect-script": 2,
    "up": 3, "stop": 3, "serve": 20, "replace": 2, "crash": 2,
    "outage": 3, "recover": 20, "blocklist": 1, "nbd": 5, "handover": 4, "mark": 4,
    "create": 1, "copy": 3, "rename": 2, "delete": 1,
}  # fmt: skip
"""Their weights. A kind that is impossible in the current state is drawn again."""
SHARED_PORTS = "shared-ports"
"""Can be omitted like a kind. Each target then has its own port."""
ALL_GATEWAYS, FLOATING = "all-gateways", "floating"
"""The closing phases. They can be omitted too."""
SHORT_RUN = 25
"""The length of seed 1 in CI."""
_NAMES = ("a", "b", "c", "d", "e", UP_VOLUME)
_KEPT_REFUSALS = 0.15


def draw(seed, length, without=()):
    """Returns SETUP, at least `length` steps, those that end all faults, and the closing phases."""
    drawer = _Drawer(Random(seed), SHARED_PORTS not in without)
    drawer.add(SETUP)
    kinds = [kind for kind in KINDS if kind not in without]
    while len(drawer.steps) < len(SETUP) + length:
        (kind,) = drawer.random.choices(kinds, [KINDS[kind] for kind in kinds])
        for _ in range(10):
            if drawer.add(getattr(drawer, kind.replace("-", "_"))()):
                break
    for pool in sorted(drawer.state.down):
        drawer.add([f"admin recover {pool}"])
    drawer.add(drawer.serve())
    if ALL_GATEWAYS not in without:
        drawer.add(drawer.all_gateways())
    if FLOATING not in without:
        drawer.add_floating_phase()
    drawer.add(["admin list"])
    return drawer.steps


def _has_shared_port(state):
    paths = [item for target in state.targets.values() for item in target.paths.items()]
    ports = [(name, port_of(portal)) for name, path in paths for portal in path.portals]
    return len(set(ports)) < len(ports)


class _Drawer:
    """Each kind is a generator of lines."""

    def __init__(self, random, shares_ports):
        self.random, self.state, self.steps = random, State(), []
        self._shares_ports = shares_ports

    def add(self, lines, kept_refusals=_KEPT_REFUSALS):
        """Adds all lines or none. A generator sees the state after its earlier lines."""
        before, steps = self.state, []
        try:
            for line in lines:
                steps.append(Step.parse(line))
                self.state, refusal = predict(self.state, steps[-1])
                if refusal and not self._chance(kept_refusals):
                    raise UndefinedError
                if not self._shares_ports and _has_shared_port(self.state):
                    raise UndefinedError
        except UndefinedError:
            self.state = before
            return False
        self.steps += steps
        return True

    def add_floating_phase(self):
        conversions = [self._chance(0.8)] * 50 + [False] * 50
        if not any(self.add(self.floating(one), kept_refusals=0) for one in conversions):
            return  # a gateway cannot start
        volume = self.state.volumes[self._pick(self.state.floating_target().luns.values()).uid]
        portals = self._portals(self.state.installed["two"])
        self.add([self._command(f"export {volume.name}{portals}")], kept_refusals=1)
        assert any(self.add(self.failover(volume.name), kept_refusals=0) for _ in range(100))

    def _chance(self, probability):
        return self.random.random() < probability

    def _pick(self, choices):
        if not (choices := list(choices)):
            raise UndefinedError
        return self.random.choice(choices)

    def _maybe(self, probability, *choices):
        return f" {self._pick(choices)}" if self._chance(probability) else ""

    def _volume(self, exported=None):
        state = self.state
        volumes = state.volumes.values()
        return self._pick(v for v in volumes if exported in (None, bool(state.target_of(v))))

    def _command(self, words, run_dir=True, force=True):
        """The hosts stay logged in, so most changes need --force."""
        words += " --force" * (force and words.startswith(("export", "unexport")))
        running = [machine for machine in ("one", "two") if self.state.local_gateway(machine)]
        machine = self._pick(["admin", *running])
        return f"{machine} {words}" + self._maybe(0.2 * run_dir, "--run-dir {run_dir}")

    def _portals(self, gateway):
        hosts = (LOOPBACK, WILDCARD, *[f"{{{self.state.gateways[gateway].machine}}}"] * 2)
        ports = {self._pick((3260, 3260, 3260, 3261, 3270)) for _ in range(self._pick((1, 1, 2)))}
        words = "".join(f" --portal {self._pick(hosts)}:{port}" for port in sorted(ports))
        return (
            words + self._maybe(0.05, f"--portal {OCCUPIED}") + self._maybe(0.85, "--allow-remote")
        )

    def _settings(self, scale):
        def maybe(probability, *choices):
            return self._maybe(probability * scale, *choices)

        x, y, z = (f"--acl {initiator}" for initiator in INITIATORS)
        secret = self._pick(("{s1}", "{s2}", "-"))
        user, target_user = self._pick(("u", "v", "{long}")), self._pick(("t", "t", "t", "u"))
        target_secret = self._pick(("{s3}", "{s4}", "{s1}"))
        chap = {"{s1}": "--chap", "{s3}": "--add-chap", "{s4}": "--remove-chap u --add-chap"}
        return (
            maybe(0.2, *(f"--lun {number}" for number in (0, 0, 1, 2, 3, 255, 256)))
            + maybe(0.35, x, y, z, f"{x} {y}", f"{y} {z}", "--acl any")
            + maybe(0.25, f"{chap[target_secret]} {user} --chap-secret-file {secret}")
            + maybe(0.2, f"--mutual-chap {target_user} --mutual-chap-secret-file {target_secret}")
            + maybe(0.2, "--discovery-chap", "--discovery-chap", "--no-discovery-chap")
            + maybe(0.1, "--no-chap")
            + maybe(0.2, "--4kn", "--4kn", "--512e")
            + maybe(0.2, "--read-only", "--read-write", "--read-write")
            + maybe(0.4, "--shared", "--shared", "--exclusive")
            + maybe(0.1, "--timeout 5", "--timeout 40", "--timeout forever")
            + maybe(0.1, "--group 1", "--group 2", "--group 7")
            + maybe(0.25, "--anyone", "--anyone", "--not-anyone")
        )

    def export(self):
        volume, gateway = self._volume(), self._pick(self.state.installed.values())
        returns = volume.last_export and not self.state.target_of(volume)
        names = (f"--iqn {PREFIX}:{name}" for name in ("a", "b", "shared"))
        words = self._maybe(0.7 if returns else 0.03, "--as-before") + self._maybe(0.2, *names)
        words += self._maybe(0.35, *[f"--gateway {gateway}"] * 9, "--gateway absent")
        words += self._portals(gateway) if self._chance(0.45) else ""
        yield self._command(f"export {volume.name}{words}{self._settings(1)}")

    def join(self):
        volume, iqn = self._volume(exported=False), self._pick(self.state.targets)
        yield self._command(f"export {volume.name} --iqn {iqn}{self._settings(0.3)}")

    def add_gateway(self, target=None):
        target = target or self._pick(self.state.targets.values())
        volume = self.state.volumes[self._pick(target.luns.values()).uid]
        gateway = self._pick(g for g in self.state.installed.values() if g not in target.paths)
        words = self._portals(gateway) if self._chance(0.8) else ""
        words += self._maybe(0.7 if words else 1, f"--gateway {gateway}")
        yield self._command(f"export {volume.name}{words}{self._settings(0.3)}")

    def all_gateways(self):
        volume = self._volume(exported=self._chance(0.7))
        network = self._maybe(0.5, "--network {one}/24")
        yield self._command(f"export {volume.name} --all-gateways{network}{self._settings(1)}")

    def _spare_volume(self):
        volumes = self.state.volumes.values()
        if all(v.nbd or v.is_snapshot or self.state.target_of(v) for v in volumes):
            yield from self.create(f"v{self.state.created}")

    def floating(self, is_exported):
        for machine in ("one", "two"):
            yield f"{machine} portal" + self._maybe(0.5, "--run-dir {run_dir}")
        if not is_exported:
            yield from self._spare_volume()
        name = self._volume(is_exported).name
        yield self._command(f"export {name} --floating {FLOATING_ADDRESS}{self._settings(1)}")
        yield self._command(f"unexport {name}")
        yield self._command(f"export {name} --as-before{self._settings(0.3)}")

    def failover(self, name):
        """While g1 is removed, the address goes to `two`, which then fails."""
        yield self._command(f"unexport {name} --gateway g1")
        yield from self._spare_volume()
        joining, iqn = self._volume(exported=False).name, self.state.floating_target().iqn
        yield self._command(f"export {joining} --iqn {iqn}{self._settings(0.5)}")
        again = self._pick((f"--floating {FLOATING_ADDRESS}", "--all-gateways"))
        yield self._command(f"export {name} {again}{self._settings(1.5)}")
        yield "two " + self._pick(("stop", "stop --kill", "crash", "portal --clean-up"))

    def unexport(self):
        volume = self._volume(exported=self._chance(0.9))
        gateway = self._maybe(0.4, *(f"--gateway {name}" for name in self.state.gateways))
        yield self._command(f"unexport {volume.name}{gateway}", force=self._chance(0.6))

    def take(self):
        yield self._command(f"take {self._volume(exported=True).name}")

    def activate(self):
        yield self._command(f"activate {self._volume(exported=True).name}", run_dir=False)

    def mark(self):
        volume = self._volume(exported=True)
        is_shared = self.state.target_of(volume).lun_of(volume).shared
        option = "--exclusive" if is_shared else "--shared"
        yield self._command(f"export {volume.name} {option}", force=False)

    def handover(self):
        yield f"admin handover {self._volume(exported=True).name}" + self._maybe(0.3, "--drop")

    def resize(self):
        volume = self._volume(exported=True)
        size = (volume.size >> 20) + self._pick((-4, 4, 8))
        yield self._command(f"resize {volume.name} {size}M", run_dir=False)

    def list(self):
        yield self._command("list")

    def sessions(self):
        yield self._command("sessions" + self._maybe(0.5, self._volume(exported=True).name))

    def connect_script(self):
        volume = self._volume(exported=True)
        words = f"connect-script {volume.name} --for {self._pick(('windows', 'linux'))}"
        for name in self.state.target_of(volume).paths:
            words += self._maybe(0.5, f"--address {name}={{{self.state.gateways[name].machine}}}")
        if account := self.state.target_of(volume).chap:
            words += f" --chap {account[0]}"
        yield self._command(words, run_dir=False)

    def _host(self):
        return self._maybe(0.4, "--host-name renamed", "--host-name moved")

    def up(self):
        words = self._maybe(0.85, "--iscsi") + self._maybe(0.4, "--kill")
        yield f"one up{words}{self._maybe(0.15, '--read-only')}{self._host()}"

    def stop(self):
        yield "two stop" + self._maybe(0.6, "--kill")

    def serve(self):
        if not self.state.local_gateway("one"):
            yield f"one up --iscsi{self._host()}"
        if not self.state.local_gateway("two"):
            yield (
                f"two serve{self._host()}"
                + self._maybe(0.3, f"--gateway {self.state.installed['two']}")
                + self._maybe(0.3, "--timeout 10", "--timeout forever")
                + self._maybe(0.3, f"--metrics {LOOPBACK}:6790")
                + self._maybe(0.3, "--run-dir {run_dir}")
            )

    def replace(self):
        old = self.state.installed["two"]
        yield f"two install g{len(self.state.gateways) + 1}"
        for target in [t for t in self.state.targets.values() if old in t.paths]:
            volume = self.state.volumes[self._pick(target.luns.values()).uid]
            removal = self._command(f"unexport {volume.name} --gateway {old}")
            if len(target.paths) > 1 and self._chance(0.8):  # its group's number is used again
                yield removal
                yield from self.add_gateway(self.state.targets[target.iqn])
            else:
                yield from self.add_gateway(target)
                yield removal

    def crash(self):
        yield f"{self._pick(('one', 'two'))} crash"

    def outage(self):
        pool = self._pick({"fast", "ceph"} & {self._volume(exported=True).pool})
        yield f"admin outage {pool}" + self._maybe(0.5, "--takeover")

    def recover(self):
        yield f"admin recover {self._pick(sorted(self.state.down))}"

    def blocklist(self):
        yield f"admin blocklist {self._volume(exported=True).name}"

    def nbd(self):
        volume = self._volume(exported=self._chance(0.8) or None)
        if volume.nbd:
            yield f"admin disconnect {volume.name}" + self._maybe(0.3, "--kill")
        else:
            force = self._maybe(0.4 * self.state.has_host(volume), "--force")
            yield f"admin connect {volume.name}{force}"

    def create(self, name=None):
        pool = self._pick(("default", "fast", "ceph"))
        yield f"admin create {name or self._pick(_NAMES)} --pool {pool}"

    def copy(self):
        source = self._volume()
        name = self._pick(_NAMES) if source.is_snapshot else f"{source.name}@s"
        yield f"admin {'clone' if source.is_snapshot else 'snapshot'} {source.name} {name}"
        yield self._command(f"export {name} --iqn {self._pick(self.state.targets)}")

    def rename(self):
        """The manual asks to stop the volume's gateways. A new volume often gets the old name."""
        volume = self._volume()
        targets = filter(None, map(self.state.target_of, self.state.family(volume)))
        for machine in sorted({g.machine for t in targets for g in self.state.serving(t)}):
            yield "one up" if machine == "one" else "two stop"
        yield f"admin rename {volume.name} {self._pick(_NAMES)}"
        yield from self.serve()
        if not self.state.find(volume.name) and self._chance(0.7):
            yield from self.create(volume.name)
            yield self._command(f"export {volume.name}{self._settings(1)}")

    def delete(self):
        name = self._volume().name
        yield f"admin delete {name}"
        if not self.state.find(name):
            yield from self.create(name)
