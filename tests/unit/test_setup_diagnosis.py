# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate recover` advises, and how a pending operation is stored."""

import json
from dataclasses import replace

import pytest
from support.advice import commands_in
from support.setup_facts import member, remote

from gateway.cli import main, recover
from gateway.cli.app import App
from gateway.setup import layout, state
from gateway.setup.diagnosis import Diagnosis, Found, of_member, of_new_machine
from gateway.setup.model import Pending, Stage
from gateway.setup.survey import Peers

BOTH = ("node1", "node2")
KEEP = "recover last-server --keep-disks"


def advised(found, units=(layout.ETCD, layout.MDS)):
    facts = replace(member(remote(3)), remote=None, active_units=frozenset(units))
    return commands_in("\n".join(of_member(facts, facts.machine, facts.cached, found).next))


@pytest.mark.parametrize(
    ("found", "commands"),
    [
        (Found(peers=Peers(BOTH)), [KEEP, "recover last-server"]),
        (Found(peers=Peers(BOTH), has_link=False), ["status"]),
        (Found(has_etcd_log=False), ["recover etcd"]),
        (Found(peers=Peers(with_quorum=BOTH)), []),
        (Found(peers=Peers(("node1",), ("node2",))), []),
    ],
)
def test_advice_without_a_metadata_server(found, commands):
    assert advised(found) == commands


def test_no_server_is_given_up_while_the_own_services_are_stopped():
    assert advised(Found(peers=Peers(BOTH)), units=[layout.MDS]) == []


@pytest.mark.parametrize("problems", [(), ("a disk is lost",)])
def test_command_fails_while_it_reports_a_problem(monkeypatch, problems):
    monkeypatch.setattr(recover, "diagnose", lambda: Diagnosis(problems))
    assert main._run(["recover"], App()) == len(problems)


def test_reinstalled_machine_is_told_all_its_disks():
    steps = of_new_machine("node1", ["/mnt/a", "/mnt/b"]).next
    with_disks = [one for one in commands_in("\n".join(steps)) if "--disk" in one]
    assert with_disks == [
        f"{command} --disk /mnt/a --disk /mnt/b"
        for command in ("machine replace node1", "recover from-disks")
    ]


def test_move_is_stored_as_in_earlier_releases(tmp_path, monkeypatch):
    monkeypatch.setattr(state, "DIRECTORY", tmp_path)
    machine = member(remote(3)).machine.at(Pending.SET_ADDRESS, Stage.SWITCHED, "fd00::1")
    state.save(state.MACHINE, machine)
    stored = json.loads((tmp_path / state.MACHINE).read_text())
    assert (stored["pending"], stored["stage"]) == ("--address fd00::1", 1)
    assert state.load().machine == machine
