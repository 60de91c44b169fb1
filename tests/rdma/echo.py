# SPDX-License-Identifier: BSD-3-Clause
"""Drives tests/c/rpc/echo_rpc.c."""

import json
import os
import subprocess
from types import SimpleNamespace

from support.tools import ROOT
from support.waiting import LIMIT_S, wait_until

PROGRAM = ROOT / "build/c/tests/c/rpc/echo_rpc"
EAUTH = 1004


class Echo:
    """One process. `wrapper` is a command that executes it, and `env` adds variables."""

    def __init__(self, *wrapper, **env):
        env = os.environ | {"COPYGATE_RDMA": "on", "COPYGATE_IDENTITY": "none"} | env
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen([*wrapper, PROGRAM], env=env, text=True, bufsize=1, **pipes)
        self.pid = self.process.pid
        self.commands, self.answers = self.process.stdin, self.process.stdout

    def send(self, *words):
        self.commands.write(" ".join(map(str, words)) + "\n")

    def answer(self):
        line = self.answers.readline()
        assert line.endswith("\n"), f"echo_rpc exited with {self.process.wait()}"
        return SimpleNamespace(**json.loads(line))

    def ask(self, *words):
        self.send(*words)
        return self.answer()

    def begin(self, count, size, depth=1, timeout_s=LIMIT_S):
        """Starts echoes. answer() waits for their result."""
        self.send("echo", count, size, depth, int(timeout_s * 1000))

    def echo(self, count=1, size=100, depth=1):
        """Every call must return its data."""
        self.begin(count, size, depth)
        result = self.answer()
        assert result.right == count, result

    def wait_for(self, **expected):
        """Waits until the report has these values, and returns it."""
        reports = []

        def matches():
            reports.append(self.ask("report"))
            return expected.items() <= vars(reports[-1]).items()

        try:
            wait_until(matches, interval=0.05)
        except TimeoutError:
            raise AssertionError(f"expected {expected}, but the report is {reports[-1]}") from None
        return reports[-1]

    def close(self):
        """Unless the test has killed it, it must exit cleanly."""
        if self.process.returncode is None:
            try:
                self.process.communicate("exit\n", LIMIT_S)
            finally:
                self.process.kill()
            assert self.process.returncode == 0
