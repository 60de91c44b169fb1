# SPDX-License-Identifier: BSD-3-Clause
"""The shortcuts of the test suite: forked commands and shared clusters."""

import json
import os
import signal
import subprocess

import pytest
from support import deadlines, forked
from support.shared_stack import SharedStack
from support.tools import CLEAN_ENV, run

DESCRIBE = """
import json, os, signal, sys
print(json.dumps({
    "preloaded": "gateway.mds.server" in sys.modules,
    "parent": os.getppid(),
    "descriptors": os.listdir("/proc/self/fd"),
    "directory": os.getcwd(),
    "umask": os.umask(0),
    "variables": [os.environ.get(name) for name in ("GIVEN", "HOME")],
    "input": sys.stdin.read(),
    "handlers": [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGPIPE)],
}))
"""


@pytest.fixture(autouse=True)
def _forking(monkeypatch):
    monkeypatch.setenv(forked.VARIABLE, "yes")


def describe(**env):
    done = run(*forked.copygate_after(DESCRIBE), "voluem", status=2, stdin=b"in", env=env)
    return {**json.loads(done.stdout), "error": done.stderr}


@pytest.mark.parametrize(
    "seconds", [deadlines.LONG_S, pytest.param(3, marks=pytest.mark.real_deadlines)]
)
def test_deadlines_are_long_unless_they_are_the_subject(seconds):
    show = "from gateway.daemon import metrics; print(metrics.PART_TIMEOUT_S); raise SystemExit"
    assert float(run(*forked.copygate_after(show)).stdout) == seconds


def test_forked_command_is_like_an_executed_one(monkeypatch, tmp_path):
    assert describe()["preloaded"]
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(CLEAN_ENV, "HOME", raising=False)
    found = describe(GIVEN="1")
    monkeypatch.setenv(forked.VARIABLE, "no")
    assert found == describe(GIVEN="1") | {"preloaded": True}
    assert found["parent"] == os.getpid()


def test_command_is_executed_with_a_variable_that_python_reads():
    assert not describe(PYTHONUTF8="1")["preloaded"]


def test_forked_command_reports_its_signal():
    argv = forked.copygate_after("input()")
    with forked.Popen(argv, stdin=subprocess.PIPE, start_new_session=True) as process:
        os.killpg(process.pid, signal.SIGTERM)
        assert process.wait() == -signal.SIGTERM


def test_shared_cluster_is_emptied_and_replaced_after_a_kill(tmp_path_factory, request):
    shared = SharedStack(lambda: tmp_path_factory.mktemp("shared"))
    request.addfinalizer(shared.close)
    with shared.borrowed(lambda: False) as first:
        first.create_volume("disk", "1G")
        first.gateway("disk")
    with shared.borrowed(lambda: False) as second:
        assert second is first
        second.create_volume("disk", "1G")
        second.chunkserver.kill()
    with shared.borrowed(lambda: False) as third:
        assert third.chunkserver.running
