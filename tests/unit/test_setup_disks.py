# SPDX-License-Identifier: BSD-3-Clause
"""The plans of `copygate disk replace` and `disk remove`."""

from dataclasses import replace

import pytest
from support import setup_facts
from support.surveys import survey

from gateway.api import copysets
from gateway.errors import BusyError, ConfigError, ExistsError, NotFoundError
from gateway.health.status import Device
from gateway.setup.disk import plan as disk_plan
from gateway.setup.disk.actions import DiskFacts
from gateway.setup.model import Applied, Disk, Machine, Request

PATH, OLD, NEW = "/mnt/d1", 11, 60
DISKS = (Disk(1, "/mnt/d1/copygate"), Disk(2, "/mnt/d2/copygate"))
NODE1 = Machine("node1", "10.0.0.1", "u1", DISKS, is_done=True)
REST = ["retire", "drain", "record_replacement", "forget"]


def facts(found=None, place=None, **changes):
    found, applied = found or survey(down=[OLD]), Applied(tuple(disk.unit for disk in DISKS))
    general = setup_facts.blank(applied=applied, places=setup_facts.disk(**place or {}))
    described = [*map(copysets.describe, found.copysets)]
    return DiskFacts(general, NODE1, found.status, described, **changes)


def with_servers(before, *servers):
    """Replaces the chunkservers at PATH."""
    status = replace(before.status, chunkservers=(*servers, *before.status.chunkservers[1:]))
    return replace(before, status=status)


def started(**old_changes):
    """The unit runs on the new disk, and has the address of the old one."""
    before = facts(place={"has_data": True}, mounted=NEW)
    old = before.status.chunkservers[0]
    return with_servers(
        before, replace(old, address="", **old_changes), replace(old, id=NEW, online=True)
    )


def replacement(found, path=PATH):
    steps = disk_plan.plan_replacement(path, Request(), found)
    assert all(step.arguments == (OLD,) for step in steps if step.name in ("retire", "forget"))
    return [step.name for step in steps]


def removal(found):
    return [step.name for step in disk_plan.plan_removal(PATH, found)]


@pytest.mark.parametrize("down", [[OLD], []], ids=["dead", "still running"])
def test_empty_disk_is_started_and_gets_the_replicas(down):
    assert replacement(facts(survey(down=down))) == ["start_anew", *REST]


def test_replacement_resumes_at_each_stage():
    assert replacement(facts(place={"has_data": True}, is_unregistered=True))[0] == "start_anew"
    assert replacement(started()) == replacement(started(retiring=True)) == REST
    assert replacement(started(retiring=True, copysets=0)) == REST[2:]
    done = with_servers(started(), started().status.chunkservers[1])
    done = with_servers(facts(mounted=NEW, last_replacement=NEW), done.status.chunkservers[0])
    assert replacement(done) == []
    failing = (Device("/dev/sda", "Model", "S1", "failing", "why", None),)
    with pytest.raises(ExistsError, match="S1"):
        replacement(with_servers(done, replace(done.status.chunkservers[0], devices=failing)))


@pytest.mark.parametrize(
    ("found", "error"),
    [
        pytest.param(facts(survey(), mounted=OLD), ExistsError, id="not exchanged"),
        pytest.param(replace(started(retiring=True), mounted=OLD), ExistsError, id="put back"),
        pytest.param(facts(place={"has_data": True}), ExistsError, id="another cluster's"),
        pytest.param(facts(place={"has_data": True}, mounted=12), ExistsError, id="of /mnt/d2"),
        pytest.param(facts(place={"mount_point": "/"}), ConfigError, id="not mounted"),
        pytest.param(facts(survey(down=[OLD, 21])), BusyError, id="second loss"),
        pytest.param(facts(survey(down=[21])), BusyError, id="needed for the majority"),
        pytest.param(facts(survey(placement=[(OLD,)])), BusyError, id="only replica"),
    ],
)
def test_replacement_is_refused(found, error):
    with pytest.raises(error):
        replacement(found)


def test_unknown_mount_point_is_refused():
    with pytest.raises(NotFoundError, match="/mnt/d2"):
        replacement(facts(), "/mnt/d3")


@pytest.mark.parametrize("found", [survey(), survey(down=[OLD]), survey(placement=[(OLD,)])])
def test_disk_is_stopped_only_after_its_replicas_have_moved(found):
    assert removal(facts(found)) == ["retire", "drain", "disable", "forget", "release"]


def test_removal_resumes_at_each_stage():
    before = facts(survey(placement=[]))
    empty = replace(before.status.chunkservers[0], retiring=True)
    assert removal(with_servers(before, empty)) == ["disable", "forget", "release"]
    assert removal(with_servers(before)) == ["disable", "release"]


def test_disk_whose_directory_was_changed_by_hand_is_still_emptied():
    before = facts(survey())
    moved = replace(before.status.chunkservers[0], data="/elsewhere")
    assert removal(with_servers(before, moved))[0] == "retire"


@pytest.mark.parametrize(
    ("found", "word"),
    [
        (survey(down=[OLD], placement=[(OLD,)]), "lose data"),
        (survey(down=[OLD, 21]), "lose data"),
        (survey(down=[12, 4, 5]), "no other disk"),
    ],
)
def test_removal_is_refused(found, word):
    with pytest.raises(BusyError, match=word):
        removal(facts(found))


def test_new_disk_takes_the_number_of_a_removed_one():
    before = setup_facts.finish(*setup_facts.LIVES["first"])
    units = tuple(unit.replace("disk1", "disk2") for unit in before.applied.units)
    machine, applied = (
        replace(before.machine, disks=DISKS[1:]),
        replace(before.applied, units=units),
    )
    after = setup_facts.finish(setup_facts.FIRST, replace(before, machine=machine, applied=applied))
    assert after.machine.disks == DISKS[::-1]
    assert DISKS[0].unit in after.applied.units
