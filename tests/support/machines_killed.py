# SPDX-License-Identifier: BSD-3-Clause
"""A `copygate` that is killed after the first step of setup that no earlier run has made."""

KILLED = """
import os
from pathlib import Path
from gateway.cli.main import main
from gateway.setup.step import Step
run, made = Step.run, Path("/run/steps")
made.touch()
def dying(step, actions):
    run(step, actions)
    if (line := f"{step.name}{step.arguments!r}") not in (before := made.read_text()):
        made.write_text(before + line)
        os.kill(os.getpid(), 9)
Step.run = dying
main()
"""
