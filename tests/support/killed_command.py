# SPDX-License-Identifier: BSD-3-Clause
"""Runs `copygate ARGUMENTS`, and kills it with SIGKILL before a step.

    python killed_command.py STEP ARGUMENTS

A step is a request to the MDS or to a backup target. STEP is its number, from 1, or a regular
expression for the names of the steps so far, such as "MarkRollback.*MarkRollback".
"""

import os
import re
import signal
import sys

from gateway.backup.target import Target
from gateway.base.session import Session
from gateway.cli.main import main

steps = []


def watch(owner, method, last):
    original = getattr(owner, method)

    def step(self, subject, *others, **options):
        about = subject if isinstance(subject, str) else type(subject).__name__
        steps.append(f"{method} {about}")
        if last == str(len(steps)) if last.isdigit() else re.search(last, ", ".join(steps)):
            os.kill(os.getpid(), signal.SIGKILL)
        return original(self, subject, *others, **options)

    setattr(owner, method, step)


if __name__ == "__main__":
    last = sys.argv.pop(1)
    for owner, methods in ((Session, "_call run"), (Target, "get put delete")):
        for method in methods.split():
            watch(owner, method, last)
    main()
