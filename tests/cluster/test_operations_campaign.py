# SPDX-License-Identifier: BSD-3-Clause
"""Short runs of the operations campaign; `make operations` runs a long one."""

import re
import sys

import pytest
from chaos import network
from support.tools import CLEAN_ENV, ROOT, run
from support.waiting import LIMIT_S

pytestmark = [
    pytest.mark.timeout(10 * LIMIT_S),
    pytest.mark.skipif(network.missing() is not None, reason=network.missing() or ""),
]


def campaign(folder, *options):
    argv = [sys.executable, "-P", "-m", "chaos.operations.campaign", "--folder", folder / "run"]
    env = {**CLEAN_ENV, "PYTHONPATH": str(ROOT / "tests")}
    return run(*argv, *options, env=env, timeout=9 * LIMIT_S).stdout


def test_overlapping_operations_match_the_model(data_folder):
    printed = campaign(data_folder, "--seed=1", "--rounds=1", "--steps=12", "--without=kill")
    assert "match the model; nothing remains" in printed


def test_round_with_kills_and_a_recovery_matches_the_model(data_folder):
    # Every step of the operator kills a daemon. This seed has etcd and a recovery under load.
    only_kills = "--without=replicas,retire,pool-limit,dead-gateway"
    printed = campaign(data_folder, "--seed=6", "--rounds=1", "--steps=9", only_kills)
    assert "match the model; nothing remains" in printed
    assert "recovery 1" in printed
    assert re.search(r"(kill-\w+|after-kill) [1-9]", printed)


def test_operations_survive_kills_and_the_loss_of_the_metadata(data_folder):
    printed = campaign(data_folder, "--seed=4", "--rounds=2")
    assert printed.count("match the model; nothing remains") == 2
    assert "recovery 1" in printed
