# SPDX-License-Identifier: BSD-3-Clause
"""Two mounts against a local directory, while mounts, the service and chunkservers are killed."""

import contextlib
import random
import re
import time

import pytest
from support.fs import Shares, needs_fuse
from support.fs_campaign import SEED, start_worker
from support.process import tail
from support.swift import Swift, is_installed
from support.tools import run
from support.waiting import LIMIT_S, wait_until

pytestmark = [needs_fuse, pytest.mark.timeout(5 * LIMIT_S)]

OPERATIONS_BETWEEN = 120
NEEDS_SWIFT = pytest.mark.skipif(not is_installed(), reason="no python3-swift")
CASES = [
    pytest.param("volume", 1, id="volume"),
    pytest.param("volume", 3, id="volume-long"),
    pytest.param("s3", 3, id="s3", marks=NEEDS_SWIFT),
]


@pytest.mark.parametrize(("place", "kills_of_each"), CASES)
def test_nothing_closed_or_synced_is_lost(stack_factory, tmp_path, place, kills_of_each):
    stack = stack_factory(replicas=3 if place == "volume" else 1)
    rng, reference, log = random.Random(SEED), tmp_path / "reference", tmp_path / "operations"
    reference.mkdir()
    with contextlib.ExitStack() as exits:
        options = []
        if place == "s3":
            swift = exits.enter_context(Swift(tmp_path / "swift"))
            swift.make_bucket("files")
            stack.env |= swift.environment
            options = ["--data", "s3://files/data"]
        shares = exits.enter_context(Shares(stack))
        service = shares.service("--lease", "15s").start()
        shares.fs("create", "shared", "--trash", "none", *options)
        points = [shares.mount("shared", "--cache-size", "16M") for _ in range(2)]
        worker = start_worker(exits, log, "fs_model", SEED, reference, *points)

        def operations():
            assert worker.poll() is None, tail(log)
            return log.read_text().count("\n")

        victims = [service, *shares.mounts.values()] * kills_of_each + stack.chunkservers[1:]
        for victim in rng.sample(victims, len(victims)):
            goal = operations() + OPERATIONS_BETWEEN
            wait_until(lambda goal=goal: operations() > goal, "operations", interval=0.05)
            time.sleep(rng.random() / 20)
            victim.kill()
            victim.start()
        worker.communicate(timeout=LIMIT_S)
        assert worker.returncode == 0, tail(log)
        assert "interrupted" in log.read_text()
        shares.assert_clean("shared")

        run("find", points[0], "-mindepth", "1", "-delete")
        shares.wait_for("shared", files=1, live_bytes=0, reclaimable_bytes=0)

        def others():
            names = swift.objects("files", "data")
            return [name for name in names if not re.search("/filesystem$|/claims/", name)]

        if place == "s3":
            wait_until(lambda: not others(), "deletion", interval=0.3)
        shares.assert_clean("shared")
