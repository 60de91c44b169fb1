# SPDX-License-Identifier: BSD-3-Clause
"""Hosts that use every LUN after each step, and stay logged in during the next step."""

import contextlib
import itertools
import struct
import time

from support import libnbd, scsi
from support.libiscsi import IscsiError
from support.libnbd import nbd
from support.waiting import wait_until

from chaos.exports import initiators
from chaos.exports.access import discover
from chaos.exports.caches import Caches
from chaos.exports.initiators import BLOCK, NOT_SUPPORTED, admitted, execute, read, write
from chaos.exports.site import IOPS
from chaos.exports.state import FLOATING_PORTAL

_FORBIDDEN = b"forbidden".ljust(BLOCK, b".")
_OUTAGE_S = 12
"""Longer than a gateway needs to notice that a pool is down, or to give up a takeover."""


class NotYetError(AssertionError):
    """A condition that must hold eventually. Any other failed assertion is a fault at once."""


def expect(condition, problem):
    if not condition:
        raise NotYetError(problem)


def eventually(check, tolerated=NotYetError, interval=0.25):
    """Repeats `check` and returns its result, or raises its last problem at the time limit."""
    problems, results = [], []

    def holds():
        try:
            results.append(check())
        except tolerated as problem:
            problems.append(problem)
            return False
        return True

    try:
        wait_until(holds, interval=interval)
    except TimeoutError as timeout:
        raise (problems[-1] if problems else timeout) from None
    return results[0]


def holder_of(site, state):
    """The gateway that has the floating address, or None if no gateway may have it."""
    found, possible = site.holders(), state.possible_holders()
    is_right = len(found) == bool(possible) and {*found} <= possible.keys()
    expect(is_right, f"{found} have the floating address, not one of {[*possible]}")
    return possible[found[0]] if found else None


class Hosts:
    def __init__(self, site):
        self._site = site
        self._stamps = itertools.count(1)
        self._contents = {}  # by volume: the last acknowledged write, and the failed ones since
        self._active = {}  # by volume and epoch: the gateway's name and run
        self._caches = Caches()
        self.sessions = {}  # by target name and gateway name
        self.states = {}  # by target name, gateway name and LUN

    def close(self):
        while self.sessions:
            self.sessions.popitem()[1].drop()

    def _end_sessions(self, target, *, log_out=True):
        for key in [key for key in self.sessions if key[0] == target.iqn]:
            session = self.sessions.pop(key)
            initiators.log_out(session) if log_out else session.drop()
        if log_out:
            self._caches.log_out(target, admitted(target))

    def _sessions_of(self, state, volume):
        """The volume's LUN, and its sessions by gateway name."""
        target = state.target_of(volume)
        found = {g: s for (iqn, g), s in self.sessions.items() if target and iqn == target.iqn}
        return target and target.number_of(volume), found

    def load(self, state, volume):
        """Queues writes that the volume's IO limit delays for about a second."""
        number, sessions = self._sessions_of(state, volume)
        for session in sessions.values() if not state.is_down(volume.uid) else ():
            initiators.queue_writes(session, number, volume, 2 * IOPS)

    def activate(self, step, state):
        volume, name = state.volume(step.name), state.installed[step.machine]
        number, sessions = self._sessions_of(state, volume)
        group = state.target_of(volume).paths[name].group
        answer = execute(sessions[name], number, *initiators.activation(group))
        assert answer.status == scsi.GOOD, f"SET TARGET PORT GROUPS: {answer}"

    def handover(self, step, state):
        """The host logs out, or with --drop only loses its connections. Another one then writes."""
        volume = state.volume(step.name)
        target = state.target_of(volume)
        self._end_sessions(target, log_out="--drop" not in step)

        def use():
            with self._second_host(state, target) as sessions:
                self._check_second_writer(target, volume, sessions)

        eventually(use)

    def connect(self, step, state):
        """An NBD client gets the volume once the host has logged out, or with --force."""
        volume = state.volume(step.name)
        if "--force" in step:
            self._site.take_over(volume.name)
            self._caches.displace(volume.uid, None)
        elif state.has_host(volume):
            with contextlib.suppress(nbd.Error):
                client = libnbd.connect(self._site.serve_nbd(volume))
                try:
                    client.pwrite(_FORBIDDEN, BLOCK)
                finally:
                    libnbd.close(client)
                raise AssertionError(f"an NBD client has taken {volume.name} from its host")
            self._site.end_nbd(volume.uid)
            self._end_sessions(state.target_of(volume))
        self._site.nbd_clients[volume.uid] = libnbd.connect(self._site.serve_nbd(volume))

    def suffer_outage(self, step, state):
        """Writes to the pool that is down. With --takeover, then tries to activate the standby."""
        paths = [
            (session, number, state.volumes[lun.uid], state.targets[iqn].paths[name].group)
            for (iqn, name), session in self.sessions.items()
            for number, lun in state.targets[iqn].luns.items()
            if state.volumes[lun.uid].pool == step.name and not state.volumes[lun.uid].nbd
        ]
        self._await([c for path in paths for c in initiators.queue_writes(*path[:3], 1)])
        commands = []
        for session, number, _, group in paths if "--takeover" in step else ():
            with contextlib.suppress(IscsiError):
                execute(session, number, scsi.test_unit_ready())
                commands.append(session.submit(*initiators.activation(group), lun=number))
        self._await(commands)

    def _await(self, commands):
        deadline = time.monotonic() + _OUTAGE_S
        while any(c.answer is None for c in commands) and time.monotonic() < deadline:
            for session in self.sessions.values():
                session.pump()
            time.sleep(0.1)

    def check_withdrawals(self, before, state):
        """Sessions from before the step must not write where they have lost the right."""
        for (iqn, name), session in self.sessions.items():
            old, target = before.targets[iqn], state.targets.get(iqn)
            stays = target and name in target.paths and target.admits(admitted(old))
            for number, lun in old.luns.items():
                now = target.luns.get(number) if stays else None
                if now is None or now.read_only:
                    try:
                        answer = write(session, number, before.volumes[lun.uid], _FORBIDDEN)
                    except TimeoutError:
                        assert old.floating and not state.possible_holders()
                        break  # the address has gone before the session was closed
                    assert answer.status != scsi.GOOD, (
                        f"an old session still writes to LUN {number} of {iqn} on {name}"
                    )

    def add_volumes(self, state):
        """A new snapshot or clone has its source's data. Call this before the next write."""
        for uid, volume in state.volumes.items():
            self._contents.setdefault(uid, set(self._contents.get(volume.source, [bytes(BLOCK)])))

    def check_nbd(self, state):
        for uid, client in list(self._site.nbd_clients.items()):
            volume = state.volumes[uid]
            if state.is_down(uid):
                continue
            data = self._stamp(volume)
            try:
                client.pwrite(data, BLOCK)
            except nbd.Error as error:
                assert not volume.nbd, f"the NBD client has lost {volume.name}: {error}"
                self._site.end_nbd(uid)
            else:
                assert volume.nbd, f"the NBD client still writes to {volume.name}"
                self._contents[uid] = {data}
                self._caches.displace(uid, None)

    def note_block_sizes(self, before, state):
        """A host that has not logged out would address the wrong blocks."""
        for uid in before.volumes.keys() & state.volumes.keys():
            if before.volumes[uid].block_size != state.volumes[uid].block_size:
                self._caches.displace(uid, None)

    def check_service(self, state):
        self.close()
        self.states = {}
        for volume in state.volumes.values():
            if not state.has_host(volume):
                self._caches.doubt(volume.uid)
        for target in state.targets.values():
            eventually(lambda target=target: self._check_target(state, target))

    def _stamp(self, volume):
        return f"write {next(self._stamps)} to volume {volume.uid}".encode().ljust(BLOCK, b".")

    def _paths(self, state, target):
        """Each gateway, and from which machine a host reaches it at which addresses."""
        if target.floating:
            return [(holder_of(self._site, state), "admin", [FLOATING_PORTAL])]
        return [(one, one.machine, state.addresses(target, one)) for one in state.serving(target)]

    def _check_target(self, state, target):
        may_reject = state.may_reject(target)
        sessions = {}
        self._caches.log_in(target, admitted(target))
        for gateway, machine, addresses in self._paths(state, target):
            for address in addresses:
                if old := self.sessions.pop((target.iqn, gateway.name), None):
                    old.drop()
                session = initiators.rightful_login(self._site, machine, address, target)
                where = f"{target.iqn} at {address} on {gateway.name}"
                if session is None:
                    expect(may_reject, f"no login to {where}")
                    sessions.pop(gateway.name, None)
                    continue
                sessions[gateway.name] = self.sessions[target.iqn, gateway.name] = session
                _check_inventory(session, target, where, in_outage=bool(state.down))
                credentials = admitted(target), target.chap
                listed = discover(self._site, machine, address, *credentials)
                expect(target.iqn in listed or may_reject, f"discovery does not list {where}")
                if target.floating:
                    portals = listed[target.iqn]
                    assert portals == [self._site.expand(f"{address},1")], f"{where}: {portals}"
        numbers = [
            number
            for number, lun in target.luns.items()
            if state.serving(target) and not state.is_down(lun.uid)
        ]
        self._check_outdated(state, target, numbers, sessions)
        for number in numbers:
            self._check_lun(state, target, number, sessions)
        if len(target.initiators) > 1 and not may_reject:
            self._check_second_host(state, target, numbers)

    def _check_outdated(self, state, target, numbers, sessions):
        """A host that has missed another's write is refused. It then logs out, as advised."""
        host, is_refused = admitted(target), False
        for number in numbers:
            volume = state.volumes[target.luns[number].uid]
            what = f"LUN {number} of {target.iqn} ({volume.name})"
            statuses = {read(session, number, volume).status for session in sessions.values()}
            if self._caches.is_outdated(volume.uid, host):
                assert scsi.GOOD not in statuses, f"{what} serves {host} after another's write"
            if scsi.RESERVATION_CONFLICT in statuses:
                is_refused = True
                assert self._caches.may_be_outdated(volume.uid, host), f"{what} refuses {host}"
        if is_refused:
            self._end_sessions(target)
            raise NotYetError(f"{target.iqn} still refuses {host} after a logout")

    @contextlib.contextmanager
    def _second_host(self, state, target):
        """Yields its sessions by gateway name, and logs it out afterwards."""
        host, sessions = target.initiators[1], {}
        self._caches.log_in(target, host)
        try:
            for gateway, machine, addresses in self._paths(state, target):
                for address in addresses[:1]:
                    session = initiators.rightful_login(self._site, machine, address, target, host)
                    expect(session, f"{host} cannot log in to {target.iqn} on {gateway.name}")
                    sessions[gateway.name] = session
            yield sessions
        finally:
            for session in sessions.values():
                initiators.log_out(session)
            self._caches.log_out(target, host)

    def _check_second_host(self, state, target, numbers):
        """Beside the first host, it can use only the shared and the read-only LUNs."""
        with self._second_host(state, target) as sessions:
            for number in numbers:
                lun = target.luns[number]
                volume = state.volumes[lun.uid]
                if lun.read_only:
                    for answer in (read(session, number, volume) for session in sessions.values()):
                        expect(answer.status == scsi.GOOD, f"a second reader gets {answer}")
                elif not volume.nbd:
                    check = _check_refused if lun.is_exclusive else self._check_second_writer
                    check(target, volume, sessions)

    def _check_second_writer(self, target, volume, sessions):
        number, host = target.number_of(volume), target.initiators[1]
        what = f"LUN {number} of {target.iqn} ({volume.name}) for {host}"
        answers = [(session, read(session, number, volume)) for session in sessions.values()]
        active = [(session, answer) for session, answer in answers if answer.status == scsi.GOOD]
        expect(len(active) == 1, f"{what}: reads give {[str(answer) for _, answer in answers]}")
        [(session, answer)] = active
        assert answer.data in self._contents[volume.uid], f"{what} has {answer.data[:32]}"
        self._write(session, target, volume, host)

    def _write(self, session, target, volume, host):
        data, is_exclusive = self._stamp(volume), target.lun_of(volume).is_exclusive
        self._contents[volume.uid].add(data)
        answer = write(session, target.number_of(volume), volume, data)
        expect(answer.status == scsi.GOOD, f"a write of {host} to {volume.name} gives {answer}")
        self._contents[volume.uid] = {data}
        self._caches.write(volume.uid, host, is_exclusive=is_exclusive)

    def _check_lun(self, state, target, number, sessions):
        lun = target.luns[number]
        volume = state.volumes[lun.uid]
        what = f"LUN {number} of {target.iqn} ({volume.name})"
        answers = {name: read(session, number, volume) for name, session in sessions.items()}
        seen = f"{what}: reads give { {name: str(answer) for name, answer in answers.items()} }"
        active = [name for name, answer in answers.items() if answer.status == scsi.GOOD]
        for name in active:
            _check_identity(sessions[name], number, volume, what)
            data = answers[name].data
            assert data in self._contents[lun.uid], f"{what} has other data on {name}: {data[:32]}"
        assert all(answer.code != NOT_SUPPORTED for answer in answers.values()), seen
        if lun.read_only:
            expect(sessions and len(active) == len(sessions), f"not all are active: {seen}")
        else:
            expect(len(active) == (not volume.nbd), f"{len(active)} paths are active: {seen}")
            expect(
                all(a.key == scsi.NOT_READY for n, a in answers.items() if n not in active), seen
            )
        for name, session in sessions.items():
            optimized = target.paths if lun.read_only else active
            _check_groups(session, number, target, optimized, f"{what} on {name}")
            if not target.floating:  # a slow holder may lose the address at any time
                self.states[target.iqn, name, number] = "active" if name in active else "standby"
            if lun.read_only or name not in active:
                answer = write(session, number, volume, _FORBIDDEN)
                assert answer.status != scsi.GOOD, f"{what} takes a write on {name}"
            else:
                if not target.floating:
                    self._check_writer(state, volume, state.gateways[name], what)
                self._write(session, target, volume, admitted(target))

    def _check_writer(self, state, volume, gateway, what):
        """A gateway that still runs keeps the volume until a step releases it."""
        holder = self._active.get((volume.uid, volume.epoch), volume.taken_by)
        may_move = state.may_reject(state.target_of(volume))
        if holder and state.gateways[holder[0]].run == holder[1] and not may_move:
            assert gateway.name == holder[0], f"{what} has moved from {holder[0]} to {gateway.name}"
        self._active[volume.uid, volume.epoch] = gateway.name, gateway.run


def _check_refused(target, volume, sessions):
    number = target.number_of(volume)
    for name, session in sessions.items():
        for answer in (read(session, number, volume), write(session, number, volume, _FORBIDDEN)):
            problem = f"LUN {number} of {target.iqn} gives a second host {answer} on {name}"
            assert answer.status != scsi.GOOD, problem
            expect(answer.status == scsi.RESERVATION_CONFLICT, problem)


def _check_inventory(session, target, where, *, in_outage):
    answer = execute(session, 0, scsi.report_luns(), in_length=4096)
    expect(answer.status == scsi.GOOD, f"REPORT LUNS of {where}: {answer}")
    end = 8 + int.from_bytes(answer.data[:4], "big")
    numbers = set(answer.data[9:end:8])
    # A removed LUN stays listed until its storage has settled its last writes, but serves nothing.
    for number in numbers - {0, *target.luns} if in_outage else ():
        answer = execute(session, number, scsi.read_capacity16(), in_length=32)
        expect(answer.code == NOT_SUPPORTED, f"the removed LUN {number} of {where}: {answer}")
        numbers.remove(number)
    # Without a volume, LUN 0 is tgtd's controller.
    expect(numbers == {0, *target.luns}, f"{where} has the LUNs {sorted(numbers)}")


def _check_identity(session, number, volume, what):
    answer = execute(session, number, scsi.read_capacity16(), in_length=32)
    expect(answer.status == scsi.GOOD, f"{what}: READ CAPACITY gives {answer}")
    last, block_size = struct.unpack_from(">QI", answer.data)
    assert block_size == volume.block_size, f"{what} has blocks of {block_size} bytes"
    expect((last + 1) * block_size == volume.size, f"{what} has {last + 1} blocks")


def _check_groups(session, number, target, active, what):
    """Every gateway lists each group of the export once, and knows which of them are active."""
    answer = execute(session, number, scsi.report_target_port_groups(), in_length=4096)
    expect(answer.status == scsi.GOOD, f"{what}: REPORT TARGET PORT GROUPS gives {answer}")
    groups = scsi.port_groups_of(answer.data)
    seen = f"{what} has the port groups {[(one.group, one.state) for one in groups]}"
    numbers = sorted(one.group for one in groups)
    assert len(set(numbers)) == len(numbers), seen
    expect(numbers == sorted({path.group for path in target.paths.values()}), seen)
    if active:  # while an NBD client writes, a standby still names the last active gateway
        optimized = {one.group for one in groups if one.state == scsi.ACTIVE_OPTIMIZED}
        expect(optimized == {target.paths[name].group for name in active}, seen)
