# SPDX-License-Identifier: BSD-3-Clause
"""Logins and SCSI commands with libiscsi, and a host that watches the LUNs during a step."""

import contextlib
import itertools
import threading

from support import scsi
from support.libiscsi import UNANSWERED, Answer, IscsiError, Session

BLOCK = 4096
NOT_SUPPORTED = 0x2500
_isids = itertools.count(1)


def login(site, machine, address, iqn, credentials):
    """Returns a session, or None if the login fails. Without `iqn`, it is a discovery session."""
    initiator, chap, mutual = credentials
    accounts = {"chap": site.account(chap), "mutual": site.account(mutual)}
    with site.on(machine), contextlib.suppress(IscsiError):
        return Session(
            site.expand(address), iqn, initiator=initiator, isid=next(_isids), **accounts
        )
    return None


def admitted(target):
    return target.initiators[0]


def rightful_login(site, machine, address, target, initiator=None):
    credentials = initiator or admitted(target), target.chap, target.mutual
    return login(site, machine, address, target.iqn, credentials)


def log_out(session):
    with contextlib.suppress(IscsiError):
        session.logout()
    session.drop()


def execute(session, lun, cdb, data=b"", in_length=0):
    """Repeats the command after a unit attention. A lost connection gives UNANSWERED."""
    with contextlib.suppress(IscsiError):
        for _ in range(20):
            answer = session.execute(cdb, data, in_length=in_length, lun=lun)
            if answer.key != scsi.UNIT_ATTENTION:
                return answer
    return Answer(UNANSWERED)


def read(session, lun, volume):
    """Reads the second 4 KiB, which a wrong block size would miss."""
    blocks = BLOCK // volume.block_size
    return execute(session, lun, scsi.read16(blocks, blocks), in_length=BLOCK)


def write(session, lun, volume, data):
    blocks = BLOCK // volume.block_size
    return execute(session, lun, scsi.write16(blocks, blocks), data)


def queue_writes(session, lun, volume, count):
    """Sends writes beside the block that is compared, and does not wait for them."""
    blocks = BLOCK // volume.block_size
    with contextlib.suppress(IscsiError):
        cdbs = (scsi.write16((2 + n) * blocks, blocks) for n in range(count))
        commands = [session.submit(cdb, bytes(BLOCK), lun=lun) for cdb in cdbs]
        session.pump(0.05)
        return commands
    return []


def activation(group):
    """The command and the data that make a port group active."""
    groups = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, group)])
    return scsi.set_target_port_groups(len(groups)), groups


@contextlib.contextmanager
def watching(site, before, after):
    """Fails if a LUN that is exported before and after the body is missing in between."""
    paths = [
        (gateway, address, target, numbers)
        for target in after.targets.values()
        if (old := before.targets.get(target.iqn))
        for numbers in [[n for n in target.luns if n in old.luns]]
        for gateway in after.serving(target)
        if gateway.name in old.paths
        for address in after.addresses(target, gateway)[:1]
    ]
    done, sessions, problems = threading.Event(), {}, []

    def poll(index, gateway, address, target, numbers):
        machine = gateway.machine
        session = sessions.pop(index, None) or rightful_login(site, machine, address, target)
        if session is None:
            return
        for number in numbers:
            answer = execute(session, number, scsi.test_unit_ready())
            assert answer.code != NOT_SUPPORTED, (
                f"LUN {number} of {target.iqn} was missing on {gateway.name} during the step"
            )
            if answer.status == UNANSWERED:
                session.drop()
                return
        sessions[index] = session

    def watch():
        try:
            for rounds in itertools.count():
                for index, path in enumerate(paths):
                    poll(index, *path)
                if done.wait(0.02 if rounds < 50 else 0.2):
                    return
        except Exception as problem:  # noqa: BLE001 - raised below
            problems.append(problem)

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        for session in sessions.values():
            session.drop()
    if problems:
        raise problems[0]
